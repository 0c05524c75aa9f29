// Tasks of a reader that need the browser's scripts, keyboard or cookies.

const assert = require("node:assert/strict");

/** @typedef {import("./session").BrowserSession} BrowserSession */

/** @param {BrowserSession} session */
async function useKeyboard({ page }) {
  const focus = () => page.evaluate(() => document.activeElement?.id || document.activeElement?.textContent);
  await page.goto("/groups");
  await page.keyboard.press("Tab");
  assert.equal(await focus(), "To the content");
  await page.keyboard.press("Enter");
  assert.equal(await focus(), "main");
  await page.keyboard.press("/");
  assert.equal(await focus(), "go");
  await page.keyboard.type("orders");
  await page.keyboard.press("Enter");
  await page.waitForURL("/topics/topic?name=orders");
}

/** @param {BrowserSession} session */
async function switchPreferences(session) {
  const { page } = session;
  const choose = (/** @type {string} */ name) => session.press(page.locator(".preferences a", { hasText: name }));
  const paper = () => page.evaluate(() => getComputedStyle(document.documentElement).backgroundColor);
  await page.goto("/timeline");
  const light = await paper();
  assert.match((await page.locator("main time").first().getAttribute("title")) ?? "", /Europe\/Berlin \(.* UTC\)$/);
  for (const name of ["UTC", "Dark", "中文"]) await choose(name);
  assert.equal(new URL(page.url()).pathname, "/timeline");
  assert.match((await page.locator("main time").first().getAttribute("title")) ?? "", /\d UTC$/);
  assert.notEqual(await paper(), light);
  assert.equal(await page.evaluate(() => document.cookie), "");
  for (const name of ["自动", "English", "Europe/Berlin"]) await choose(name);
  assert.equal(await paper(), light);
}

/**
 * Deletes the topic `doomed`, after a mistake in its name.
 * @param {BrowserSession} session
 */
async function deleteTopic(session) {
  const { page } = session;
  await page.goto("/topics/topic?name=doomed");
  await session.press(page.getByRole("link", { name: /^Delete/ }).first());
  const confirm = async (/** @type {string} */ name) => {
    await page.getByLabel("to confirm").fill(name);
    await session.press(page.locator("button.danger"));
  };
  await confirm("domed");
  assert.match(await page.getByRole("alert").innerText(), /The name does not match/);
  await session.check("delete-mistyped");
  await confirm("doomed");
  assert.match(await page.locator(".flash").innerText(), /Deleted/);
  await session.check("delete-done");
}

/**
 * Finds a hostile record. Then starts a search that only its button can end, and stops it.
 * @param {BrowserSession} session
 */
async function searchAndStop(session) {
  const { page } = session;
  const button = (/** @type {string} */ name) => page.getByRole("button", { name, exact: true });
  await page.goto("/messages?topic=orders");
  await page.locator("main input[name=q]").fill("alert(1)");
  await session.press(button("Search"));
  await page.locator("#search-rows", { hasText: "<script>alert(1)</script>" }).waitFor();
  await session.check("search-found");

  const stream = page.waitForResponse(/\/messages\/stream/);
  await session.press(button("Follow"));
  const request = (await stream).request();
  await session.check("search-running");
  await Promise.all([page.waitForEvent("requestfailed", (ended) => ended === request), button("Stop").click()]);
  await button("Stop").waitFor({ state: "hidden" });
  await session.check("search-stopped");
}

/**
 * A value from a file keeps its bytes, which the preview's command shows.
 * @param {BrowserSession} session
 */
async function takeValueFromFile(session) {
  const { page } = session;
  for (const [bytes, expected] of [
    ["one\ntwo\n", String.raw`"value":"one\ntwo\n"`],
    ["one\r\ntwo\n", String.raw`"value":"one\r\ntwo\n"`],
    ["K\xf6ln", '"value_hex":"4bf66c6e"'],
  ]) {
    await page.goto("/messages/produce?topic=orders");
    await page.locator("select[name=value_as]").selectOption("text");
    const file = { name: "value.txt", mimeType: "text/plain", buffer: Buffer.from(bytes, "latin1") };
    await page.locator("input[type=file]").setInputFiles(file);
    await page.waitForFunction(() => document.querySelector("textarea")?.value);
    await session.press(page.getByRole("button", { name: "Preview" }));
    const shown = (await page.locator("main").textContent()) ?? "";
    assert.ok(shown.includes(expected), shown);
  }
}

/**
 * Each page of the present state renews itself, but not under the reader's hands, and admits when it cannot.
 * @param {BrowserSession} session
 */
async function stayFresh({ page }) {
  const renewal = () => page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));
  const spoil = () => page.locator("#answer, #content").evaluateAll((all) => all.forEach((one) => one.append(document.createElement("s"))));
  const pages = ["/", "/topics/topic?name=orders", "/groups", "/groups/group?name=billing", "/transactions", "/cluster"];
  for (const path of [...pages, "/cluster/broker?id=1", "/alarms", "/timeline", "/topics?q=orders"]) {
    await page.goto(path);
    assert.match(await page.locator("#age").innerText(), /^read \d.* ago$/);
    await spoil();
    await renewal();
    await page.locator("#content > s").waitFor({ state: "detached" });
  }
  const box = page.getByRole("checkbox", { name: "orders", exact: true });
  await box.check();
  await spoil();
  await renewal();
  await page.locator("#held").waitFor();
  assert.deepEqual([await box.isChecked(), await page.locator("#answer > s").count()], [true, 0]);
  await page.route(page.url(), (route) => route.fulfill({ body: "a proxy's page" }));
  await renewal();
  await page.locator("#stale").waitFor();
  await page.unrouteAll();
}

/**
 * Spoils a page, to show that the checks notice each kind of fault.
 * @param {BrowserSession} session
 */
async function noticeFaults(session) {
  await session.page.goto("/go?q=nothing");
  const before = session.faults.length;
  await session.page.locator("main").evaluate((main) => {
    main.insertAdjacentHTML("beforeend", `<p style="color: red">red</p><input><svg width="900"></svg>`);
  });
  await session.checkWidth();
  await session.checkAccessibility();
  const noticed = session.faults.splice(before).join("\n");
  for (const fault of [/violates style-src/, /scrolls sideways/, /axe: label/]) assert.match(noticed, fault);
}

module.exports = {
  journeys: [useKeyboard, switchPreferences, deleteTopic, searchAndStop, takeValueFromFile, stayFresh, noticeFaults],
};
