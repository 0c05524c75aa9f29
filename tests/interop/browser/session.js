// One reader's browser window, and the checks that every page must pass.

const fs = require("node:fs");
const path = require("node:path");
const { chromium } = require("playwright-core");

const AXE = fs.readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");
const WIDE = { width: 1440, height: 900 };
const PHONE = { width: 390, height: 800 };
/** The rows of a long list share one template, and axe needs a second for a hundred of them. */
const ROWS_FOR_AXE = 6;
const SCREENSHOT_HEIGHT_MAX = 1800;

/**
 * @typedef {object} ReaderProfile
 * @property {string} name
 * @property {string} locale
 * @property {string} timezoneId
 * @property {"light" | "dark"} colorScheme
 * @property {boolean} usesPhone
 */

class BrowserSession {
  /**
   * @param {import("playwright-core").Page} page
   * @param {ReaderProfile} profile
   * @param {string} origin
   */
  constructor(page, profile, origin) {
    this.page = page;
    this.profile = profile;
    this.origin = origin;
    /** @type {string[]} */
    this.faults = [];
    this.checked = 0;
  }

  /**
   * @param {import("playwright-core").Browser} browser
   * @param {ReaderProfile} profile
   * @param {string} origin
   */
  static async open(browser, profile, origin) {
    const { locale, timezoneId, colorScheme } = profile;
    const options = { locale, timezoneId, colorScheme, baseURL: origin, viewport: profile.usesPhone ? PHONE : WIDE };
    const context = await browser.newContext({ ...options, acceptDownloads: false, reducedMotion: "reduce" });
    context.setDefaultTimeout(60_000);
    await context.addInitScript(() => {
      addEventListener("securitypolicyviolation", (event) => console.error(`violates ${event.violatedDirective}`));
    });
    const session = new BrowserSession(await context.newPage(), profile, origin);
    session.listen();
    // The first page reports the zone, and is loaded again with it.
    await session.page.goto("/", { waitUntil: "commit" });
    await session.page.locator(".preferences b", { hasText: timezoneId }).waitFor();
    return session;
  }

  listen() {
    const { page } = this;
    page.on("pageerror", (error) => this.fault(`a script failed: ${error.message}`));
    page.on("dialog", (dialog) => {
      this.fault(`a dialog opened: ${dialog.message()}`);
      void dialog.dismiss();
    });
    page.on("request", (request) => {
      if (new URL(request.url()).origin !== this.origin) this.fault(`a request to ${request.url()}`);
    });
    page.on("response", (response) => {
      const isPart = !response.request().isNavigationRequest();
      if (response.status() >= (isPart ? 400 : 500)) this.fault(`status ${response.status()} of ${response.url()}`);
    });
    page.on("console", (message) => {
      // The listener above judges statuses: a form with a mistake has status 400.
      const isStatus = message.text().includes("the server responded with a status of");
      if (message.type() === "error" && !isStatus) this.fault(`the browser's console shows: ${message.text()}`);
    });
  }

  /** @param {string} text */
  fault(text) {
    this.faults.push(`${this.profile.name} ${this.page.url().replace(this.origin, "").slice(0, 120)}: ${text}`);
  }

  /**
   * Clicks, and waits for the next page.
   * @param {import("playwright-core").Locator} control
   */
  async press(control) {
    await Promise.all([this.page.waitForEvent("load"), control.click()]);
  }

  /**
   * Checks the present page. Shortens its long lists.
   * @param {string} name of its screenshots
   */
  async check(name) {
    const { page, profile } = this;
    this.checked += 1;
    const language = await page.locator("html").getAttribute("lang");
    if (!language?.startsWith(profile.locale.slice(0, 2))) this.fault(`the language is ${language}`);
    const directory = process.env.ODRADEK_SCREENSHOTS;
    if (directory) {
      const clip = { x: 0, y: 0, width: WIDE.width, height: SCREENSHOT_HEIGHT_MAX };
      await page.screenshot({ path: path.join(directory, `${name}.${profile.name}.png`), fullPage: true, clip });
    }
    await this.checkWidth();
    await page.evaluate((kept) => {
      for (const row of document.querySelectorAll(`:is(tbody, .timeline) > :nth-child(n + ${kept + 1})`)) row.remove();
    }, ROWS_FOR_AXE);
    await this.checkAccessibility();
  }

  async checkWidth() {
    const { page, profile } = this;
    await page.setViewportSize(WIDE);
    for (const clipped of await page.evaluate(findClippedCells)) this.fault(`at a width of ${WIDE.width} px, ${clipped}`);
    await page.setViewportSize(PHONE);
    const excess = await page.locator("html").evaluate((root) => root.scrollWidth - root.clientWidth);
    if (excess > 0) this.fault(`the page scrolls sideways by ${excess} px at a width of ${PHONE.width} px`);
    for (const action of await page.evaluate(findHiddenActions)) this.fault(`at a width of ${PHONE.width} px, ${action}`);
    if (!profile.usesPhone) await page.setViewportSize(WIDE);
  }

  async checkAccessibility() {
    // The debugger's evaluation is exempt from the page's content policy.
    await this.page.evaluate(AXE);
    /** @type {import("axe-core").Result[]} */
    const violations = await this.page.evaluate(
      `axe.run({ preload: false, resultTypes: ["violations"] }).then((results) => results.violations)`,
    );
    for (const { id, nodes } of violations) {
      const summary = nodes[0].failureSummary?.replace(/\s+/g, " ").slice(0, 300);
      this.fault(`axe: ${id} (${nodes.length} times) at ${nodes[0].html.slice(0, 160)}: ${summary}`);
    }
  }
}

/**
 * Runs in the page, and describes the first clipped cell of each table. Only a summary may be shortened, which opens in place.
 * @returns {string[]}
 */
function findClippedCells() {
  /** @param {Element} element */
  const hidesText = (element) => element.scrollWidth > element.clientWidth + 1 && getComputedStyle(element).overflowX !== "visible";
  return [...document.querySelectorAll("main table")].flatMap((table) => {
    const edge = Math.min(innerWidth, table.parentElement?.getBoundingClientRect().right ?? innerWidth);
    const parts = [...table.querySelectorAll("td, th, td :not(summary, summary *, .hidden, svg, svg *, input, select)")];
    const clipped = parts.find((part) => part.getBoundingClientRect().right > edge + 1 || hidesText(part));
    return clipped ? [`this cell is cut off: ${clipped.outerHTML.slice(0, 200)}`] : [];
  });
}

/**
 * Runs in the page, and describes the first action of each table that can only be reached by scrolling sideways.
 * @returns {string[]}
 */
function findHiddenActions() {
  return [...document.querySelectorAll("main table")].flatMap((table) => {
    const actions = [...table.querySelectorAll("td > :is(.button, .action)")];
    const hidden = actions.find((action) => action.getBoundingClientRect().right > innerWidth);
    return hidden ? [`this action is out of sight: ${hidden.outerHTML.slice(0, 200)}`] : [];
  });
}

/** @param {string} executablePath */
function launch(executablePath) {
  return chromium.launch({
    executablePath,
    // The sandbox refuses to run as root.
    chromiumSandbox: process.getuid?.() !== 0,
    // No request may leave this machine, not even one of a faulty page.
    args: ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server", "--disable-gpu"],
  });
}

exports.BrowserSession = BrowserSession;
exports.launch = launch;
