// The people of docs/guide/teams.md, who sign in at Keycloak in Chromium. CHROMIUM names the program.
//
//   teams.js login USER URL    as the browser that `odradek login` opens
//   teams.js console ORIGIN    each person signs in to the console, and looks at both teams' topics

const { BrowserSession, launch } = require("./session");

const PEOPLE = [
  { name: "alice", own: "payments.orders", record: "paid", other: "shipping.parcels", secret: "parcel-7" },
  { name: "bob", own: "shipping.parcels", record: "parcel-7", other: "payments.orders", secret: "paid" },
];
const TIMEOUT_MS = 120_000;

/**
 * Fills in Keycloak's form.
 * @param {import("playwright-core").Page} page
 * @param {string} user
 */
async function signIn(page, user) {
  await page.locator("#username").fill(user);
  await page.locator("#password").fill(`${user}-password`);
  await page.locator("#kc-login").click();
}

/**
 * @param {import("playwright-core").Browser} browser
 * @param {string} origin
 * @param {(typeof PEOPLE)[number]} person
 */
async function visitConsole(browser, origin, { name, own, record, other, secret }) {
  const place = { locale: "en-GB", timezoneId: "UTC" };
  const page = await browser.newPage({ ...place, baseURL: origin, viewport: { width: 1400, height: 900 } });
  page.setDefaultTimeout(TIMEOUT_MS);
  const session = new BrowserSession(page, { ...place, name, colorScheme: "light", usesPhone: false }, origin);
  let callback = "";
  page.on("request", (request) => {
    if (request.url().startsWith(`${origin}/login/callback`)) callback = request.url();
  });
  const text = () => page.locator("body").innerText();

  await page.goto("/topics", { waitUntil: "networkidle" });
  await session.check("sign-in");
  await page.getByRole("link", { name: "Sign in with single sign-on" }).click();
  await signIn(page, name);
  await page.waitForURL(`${origin}/topics`);
  await page.getByRole("link", { name: own }).first().waitFor();
  if ((await text()).includes(other)) session.fault(`the list shows ${other}`);
  await session.check("team-topics");

  await page.goto(`/messages?topic=${own}`);
  await page.locator("main").getByText(record).first().waitFor();
  for (const path of [`/messages?topic=${other}`, `/topics/topic?name=${other}`]) {
    const status = (await page.goto(path))?.status() ?? 0;
    const shown = await text();
    if (status < 400 || status >= 500 || shown.includes(secret)) session.fault(`status ${status}: ${shown}`);
  }
  await session.check("other-team");

  await session.press(page.getByRole("button", { name: "Log out" }));
  const status = (await page.goto(callback))?.status();
  if (status !== 400 || !(await text()).includes("was used already")) session.fault(`a used state got status ${status}`);
  await session.check("used-state");
  if ((await page.goto("/topics"))?.status() !== 401) session.fault("a used state has signed in");

  console.log([`${name}: ${session.faults.length} faults`, ...session.faults].join("\n"));
  if (session.faults.length > 0) process.exitCode = 1;
}

/** @param {string[]} words */
async function main([task, ...words]) {
  const browser = await launch(process.env.CHROMIUM ?? "chromium");
  try {
    if (task === "console") {
      for (const person of PEOPLE) await visitConsole(browser, words[0], person);
    } else {
      const page = await browser.newPage();
      page.setDefaultTimeout(TIMEOUT_MS);
      await page.goto(words[1]);
      await signIn(page, words[0]);
      await page.getByText("You can close this tab").waitFor();
    }
  } finally {
    await browser.close();
  }
}

void main(process.argv.slice(2));
