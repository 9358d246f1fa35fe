// A browser tab with the console in it. It records everything that must never happen there: errors in the browser's
// console, violations of the content security policy, and requests to other addresses.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import axe from "axe-core";
import { chromium } from "playwright-core";

/** The limit for any one wait. It is generous because the machine may be slow and busy. */
export const TIMEOUT_MS = Number(process.env.DOCENT_BROWSER_TIMEOUT_MS ?? 180_000);

const WIDE = { width: 1360, height: 860 };
const NARROW = { width: 390, height: 800 };

/** The themes have the same markup, so the dark one needs only the rules that depend on colours. */
const COLOR_RULES = ["color-contrast", "link-in-text-block"];

/** If set, every inspected view is also saved there as pictures. */
const SCREENSHOT_DIR = process.env.DOCENT_SCREENSHOTS;

/** If set, the console's files come from this folder instead of the binary, which spares a build of that. */
const BUNDLE_DIR = process.env.DOCENT_BUNDLE;

export function findBrowser(name) {
  const candidates = process.env.PATH.split(delimiter).map((directory) => join(directory, name));
  const path = candidates.find(existsSync);
  assert.ok(path, `${name} is not on the PATH; \`make test-web\` installs it`);
  return path;
}

export function launchChromium() {
  const executablePath = findBrowser("chromium");
  // People's browsers keep the pages that they leave, with everything in their memory. Playwright turns that off.
  return chromium.launch({ executablePath, timeout: TIMEOUT_MS, ignoreDefaultArgs: ["--disable-back-forward-cache"] });
}

async function serveBundle(context) {
  // Chromium takes a page that it has not loaded itself for a public one, which may not load pictures from loopback.
  await context.grantPermissions(["local-network-access"]);
  await context.route(/\/assets\/[^/]+$/, (route) =>
    route.fulfill({ path: join(BUNDLE_DIR, "assets", route.request().url().split("/").at(-1)) }),
  );
  // The page keeps the node's headers, and with them its content security policy.
  await context.route(/\/(\?[^/]*)?$/, async (route) =>
    route.fulfill({ response: await route.fetch(), path: join(BUNDLE_DIR, "index.html") }),
  );
}

export class ConsolePage {
  /** Playwright's page. */
  page;
  #problems = [];
  #expectedStatuses = new Set();
  #toleratedPatterns = [];
  #pendingRequests = new Set();

  /** Opens a blank tab that may request only URLs that begin with one of `allowedPrefixes`. */
  static async open(browser, allowedPrefixes, contextOptions = {}) {
    const context = await browser.newContext({
      viewport: WIDE,
      reducedMotion: "reduce",
      timezoneId: "UTC",
      ...contextOptions,
    });
    context.setDefaultTimeout(TIMEOUT_MS);
    if (BUNDLE_DIR !== undefined) {
      await serveBundle(context);
    }
    const tab = new ConsolePage();
    tab.page = await context.newPage();
    await tab.#watch(allowedPrefixes);
    return tab;
  }

  /** Opens another blank tab in the same browser profile. */
  async openSibling(allowedPrefixes) {
    const tab = new ConsolePage();
    tab.page = await this.page.context().newPage();
    await tab.#watch(allowedPrefixes);
    return tab;
  }

  /** Chooses another collection, which loads a new page and leaves this one in the back/forward cache. */
  async switchCollection(name) {
    await this.page.evaluate(() => addEventListener("pageshow", (event) => (window.isRestored = event.persisted)));
    await this.page.getByRole("combobox", { name: "Collection" }).selectOption(name);
    await this.page.waitForURL((url) => url.searchParams.get("collection") === name);
  }

  /** Presses Back after `switchCollection`, and returns the text of the page once the cache has restored it. */
  async goBackToCachedPage() {
    // Playwright waits for a page to load, which a restored one does not, so this uses the debugger's protocol.
    const devTools = await this.page.context().newCDPSession(this.page);
    const evaluate = async (expression) => (await devTools.send("Runtime.evaluate", { expression })).result.value;
    await evaluate("history.back()");
    const deadlineMs = Date.now() + TIMEOUT_MS;
    while (!(await evaluate("window.isRestored").catch(() => false))) {
      assert.ok(Date.now() < deadlineMs, "the page did not come from the back/forward cache");
      await sleep(100);
    }
    return evaluate("document.body.innerText");
  }

  async #watch(allowedPrefixes) {
    this.page.on("pageerror", (error) => this.#problems.push(`uncaught ${error.stack}`));
    this.page.on("console", (message) => {
      // Chromium logs every response with an error status, also one that the console handles.
      const status = /^Failed to load resource: .* status of (\d+)/.exec(message.text())?.[1];
      if (message.type() === "error" && !this.#expectedStatuses.has(Number(status))) {
        this.#problems.push(`console error: ${message.text()} (${message.location().url})`);
      }
    });
    this.page.on("requestfinished", (request) => this.#pendingRequests.delete(request));
    this.page.on("requestfailed", (request) => this.#pendingRequests.delete(request));
    this.page.on("request", (request) => {
      this.#pendingRequests.add(request);
      // A blob is a file that the page has made itself.
      if (!["blob:", ...allowedPrefixes].some((prefix) => request.url().startsWith(prefix))) {
        this.#problems.push(`request to ${request.url()}`);
      }
    });
    await this.page.addInitScript(() => {
      addEventListener("securitypolicyviolation", (event) => {
        console.error(`${event.violatedDirective} blocked ${event.blockedURI}`);
      });
    });
  }

  /** Lets responses have an error status while `action` runs, because it provokes them. */
  async expectingStatus(status, action) {
    this.#expectedStatuses.add(status);
    await action();
    this.#expectedStatuses.delete(status);
  }

  /** Lets the tab have the problems that match `pattern` from now on, because the test provokes them. */
  tolerate(pattern) {
    this.#toleratedPatterns.push(pattern);
  }

  /** Fails if anything forbidden has happened since the last call. */
  assertNoProblems() {
    const isTolerated = (problem) => this.#toleratedPatterns.some((pattern) => pattern.test(problem));
    assert.deepEqual(
      this.#problems.splice(0).filter((problem) => !isTolerated(problem)),
      [],
    );
  }

  /** Describes the problems so far and the content of the page, to explain a failure in a log. */
  async describeState() {
    const content = await this.page.getByRole("main").ariaSnapshot({ timeout: 10_000 }).catch(String);
    return [...this.#problems, "The page shows:", content].join("\n");
  }

  /** Follows a link of the main navigation, and waits for the view. */
  async openView(name) {
    await this.page.getByRole("navigation", { name: "Main" }).getByRole("link", { name }).click();
    await this.page.getByRole("heading", { level: 1, name }).waitFor();
  }

  /** Drops a file or a folder on an element, as the operating system does at the end of a drag. */
  async drop(path, locator) {
    await locator.scrollIntoViewIfNeeded();
    const box = await locator.boundingBox();
    const position = { x: box.x + box.width / 2, y: box.y + box.height / 2 };
    const data = { items: [], files: [path], dragOperationsMask: 1 };
    const devTools = await this.page.context().newCDPSession(this.page);
    for (const type of ["dragEnter", "dragOver", "drop"]) {
      await devTools.send("Input.dispatchDragEvent", { type, data, ...position });
    }
  }

  /** Types into an item picker, and chooses the first suggestion whose title or id matches `name`. */
  async pickItem(text, name, label = "Item", scope = this.page) {
    await scope.getByRole("combobox", { name: label, exact: true }).fill(text);
    await this.page.getByRole("listbox").getByRole("option", { name }).first().click();
  }

  /** Waits until no part of the view shows its placeholder. */
  async waitUntilLoaded() {
    await this.page.getByRole("status", { name: "Loading" }).first().waitFor({ state: "detached" });
  }

  /** Waits until the view has been drawn with the responses to all its requests. */
  async waitUntilQuiet() {
    do {
      await this.#waitForFrames();
      await this.waitUntilLoaded();
      await this.#waitForFrames();
    } while (this.#pendingRequests.size > 0);
  }

  /** Checks the current view with axe-core in both themes, and checks that it names no flag and fits on a phone. */
  async inspect(name) {
    await this.waitUntilLoaded();
    const flag = /.*\s--[a-z].*/.exec(await this.page.locator("body").innerText())?.[0];
    if (flag !== undefined && !flag.includes("docent up")) {
      this.#problems.push(`${name} names a flag of the command line: ${flag}`);
    }
    for (const theme of ["dark", "light"]) {
      await this.page.emulateMedia({ colorScheme: theme });
      await this.page.locator(`html[data-theme="${theme}"]`).waitFor();
      const findings = await this.#findSeriousViolations(theme === "dark" ? { runOnly: COLOR_RULES } : {});
      this.#problems.push(...findings.map((finding) => `${name}, ${theme}: ${finding}`));
      await this.#saveScreenshots(`${name}-${theme}`);
    }
    await this.#resize(NARROW);
    const width = await this.page.evaluate(() => document.documentElement.scrollWidth);
    if (width > NARROW.width) {
      this.#problems.push(`${name} is ${width} pixels wide on a screen of ${NARROW.width}`);
    }
    await this.#resize(WIDE);
  }

  /** Returns true if all of an element is within the width of a phone's screen. */
  async fitsOnPhone(locator) {
    await this.#resize(NARROW);
    const { x, width } = await locator.boundingBox();
    await this.#resize(WIDE);
    return x + width <= NARROW.width;
  }

  /** Returns the number of lines that the text of an element takes on a phone. */
  async countLinesOnPhone(locator) {
    await this.#resize(NARROW);
    const lineCount = await locator.evaluate((element) => {
      const range = document.createRange();
      range.selectNodeContents(element);
      return range.getClientRects().length;
    });
    await this.#resize(WIDE);
    return lineCount;
  }

  async #findSeriousViolations(options) {
    // The policy does not apply to a script that the debugger evaluates, so the page runs under its real policy.
    if (await this.page.evaluate(() => window.axe === undefined)) {
      await this.page.evaluate(axe.source);
    }
    const allOptions = { ...options, preload: false, resultTypes: ["violations"] };
    const violations = await this.page.evaluate(async (all) => (await window.axe.run(all)).violations, allOptions);
    return violations
      .filter(({ impact }) => impact === "serious" || impact === "critical")
      .flatMap(({ id, nodes }) => nodes.map((node) => `${id} at ${node.target}: ${node.failureSummary}`));
  }

  async #saveScreenshots(name) {
    if (SCREENSHOT_DIR === undefined) {
      return;
    }
    const fullPage = (await this.page.getByRole("dialog").count()) === 0;
    for (const [size, viewport] of Object.entries({ narrow: NARROW, wide: WIDE })) {
      await this.#resize(viewport);
      await this.page.evaluate(() => scrollTo(0, 0));
      const path = join(SCREENSHOT_DIR, `${name}-${size}.png`);
      await this.page.screenshot({ path, fullPage, caret: "initial" });
    }
  }

  /** Waits for two frames, in which charts adapt to their new width. */
  async #resize(viewport) {
    await this.page.setViewportSize(viewport);
    await this.#waitForFrames();
  }

  async #waitForFrames() {
    await this.page.evaluate(() => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done))));
  }
}
