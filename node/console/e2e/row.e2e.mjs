// Tests `row.js` as a real node serves it, in a shop's page of another origin that has a strict security policy.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import axe from "axe-core";
import { DocentClient } from "../../../clients/typescript/dist/node.js";
import { LocalCluster } from "../../../clients/typescript/scripts/local-cluster.mjs";
import { eventually } from "../../../clients/typescript/test/support.mjs";
import { ConsolePage, launchChromium, TIMEOUT_MS } from "./console-page.mjs";
import { listen, startPictureHost } from "./servers.mjs";
import { setUpSuite } from "./suite.mjs";

const MARKUP = '<img src=x onerror="alert(1)">';
const HOSTILE_ID = '../"?#';
const ITEM_IDS = ["lamp", HOSTILE_ID, "rug", "vase"];

describe("a row in a page of another origin", () => {
  let cluster;
  let backend;
  let browser;
  let shopOrigin;
  let key;
  let body;

  async function start() {
    cluster = await LocalCluster.start({ nodeCount: 1 });
    browser = await launchChromium();
    const sources = `default-src ${cluster.url}; style-src 'nonce-shop'; img-src *`;
    const policy = `${sources}; require-trusted-types-for 'script'`;
    const address = await listen((request, response) => {
      response.writeHead(200, { "Content-Type": "text/html; charset=utf-8", "Content-Security-Policy": policy });
      response.end(`<!doctype html><html lang="en"><title>Shop</title>
        <style nonce="shop">body { color: rgb(0, 0, 99) }</style>
        <main><h1>Shop</h1>${request.url === "/" ? body : ""}</main>`);
    });
    shopOrigin = address.replace("127.0.0.1", "localhost");

    backend = new DocentClient({ nodes: cluster.url, timeoutMs: TIMEOUT_MS });
    const image = await startPictureHost();
    const lamp = { image, link: "/lamp", price: 19.5, regular_price: 25, price_currency: "EUR" };
    const hostile = { image: "data:,", link: " java\tscript:alert(1)", price: 1, price_currency: MARKUP };
    await backend.items.putMany([
      { item_id: "lamp", title: "Lamp", attributes: lamp },
      { item_id: HOSTILE_ID, title: MARKUP, attributes: hostile },
      { item_id: "rug", title: "Rug".repeat(500) },
      { item_id: "vase" },
    ]);
    const pins = ITEM_IDS.map((item_id, index) => ({ item_id, position: index + 1 }));
    await backend.scenarios.put("home", { list: "popular", pins });
    await backend.scenarios.put("one-item", { list: "popular", pins: pins.slice(0, 1), n: 1 });
    await backend.scenarios.put("no-row", { list: "none" });
    const attributes = [...Object.keys(lamp), "docent.reason"];
    key = (await backend.keys.create({ kind: "publishable", origins: [shopOrigin], attributes })).secret;
    await eventually(async () => assert.equal((await backend.popular()).items.length, ITEM_IDS.length));
  }

  async function stop() {
    await browser?.close();
    await cluster?.stop();
  }

  setUpSuite(start, stop);

  function scriptTag(options = "") {
    const common = `data-key="${key}" data-scenario="home" data-link="/products/{id}"`;
    return `<script async src="${cluster.url}/row.js" ${common} ${options}></script>`;
  }

  /** Opens a page on a new visitor's phone. `posts` collects the bodies that it sends. */
  async function openShop(html) {
    body = html;
    const page = await browser.newPage({ viewport: { width: 375, height: 700 } });
    page.setDefaultTimeout(TIMEOUT_MS);
    const posts = [];
    page.on("request", (request) => request.method() === "POST" && posts.push(request.postDataJSON()));
    await page.goto(shopOrigin);
    return { page, posts };
  }

  function waitForState(page, state) {
    return page.locator(`docent-row[data-state="${state}"]`).waitFor({ state: "attached" });
  }

  async function setConsent(page, consent) {
    await page.evaluate((value) => (document.documentElement.dataset.docentConsent = value), consent);
    await waitForState(page, "ready");
  }

  /** Reads the events of the user for whom the shop's backend would send an order. */
  async function storedEvents(page) {
    const [cookie] = await page.context().cookies(shopOrigin);
    assert.equal(cookie.name, "docent_visitor");
    const { events } = await backend.users.events(`publishable:${cookie.value}`);
    assert.ok(events.every((event) => event.recommendation_id));
    return events.map((event) => `${event.type} ${event.position}`).sort();
  }

  it("shows the catalog as text in the page's style, without a violation of axe-core", async () => {
    const { page } = await openShop(scriptTag('data-heading="For you" data-reasons'));
    const row = page.getByRole("region", { name: "For you" });
    await row.getByRole("link", { name: "Lamp €19.50 €25.00 Featured" }).waitFor();
    await row.getByText(MARKUP, { exact: true }).waitFor();
    assert.equal(await row.locator("img").count(), 1);
    const paths = await row.getByRole("link").evaluateAll((links) => links.map((link) => link.pathname));
    assert.deepEqual(paths, ["/lamp", "/products/..%2F%22%3F%23", "/products/rug", "/products/vase"]);
    assert.equal(await row.getByText("Lamp").evaluate((title) => getComputedStyle(title).color), "rgb(0, 0, 99)");
    assert.equal(await page.evaluate("document.documentElement.scrollWidth"), 375);
    await page.evaluate(axe.source);
    assert.deepEqual((await page.evaluate("axe.run({ preload: false })")).violations, []);
  });

  it("stores and reports nothing before consent, and after it is withdrawn", async () => {
    const { page, posts } = await openShop(scriptTag());
    await page.evaluate(() => addEventListener("click", (event) => event.preventDefault()));
    async function expectAnonymousClick() {
      await page.getByText("Lamp").click();
      assert.deepEqual(await page.context().cookies(), []);
      assert.equal(await page.evaluate("localStorage.length + sessionStorage.length"), 0);
      assert.deepEqual(posts.at(-1), { rows: [{ scenario: "home", explain: false }] });
    }
    await expectAnonymousClick();
    assert.equal(posts.length, 1);

    await setConsent(page, "granted");
    // The other items are beyond the edge of the screen.
    await eventually(async () => assert.deepEqual(await storedEvents(page), ["impression 1", "impression 2"]));
    assert.equal(posts.at(-1).defer, true);
    assert.deepEqual(posts.at(-1).impressions[0].positions.sort(), [1, 2]);
    await setConsent(page, "denied");
    await expectAnonymousClick();

    // A withdrawal in another tab only deletes the cookie.
    await setConsent(page, "granted");
    await page.context().clearCookies();
    const warning = page.waitForEvent("console", (message) => message.text().includes("consent has changed"));
    await page.getByText("Lamp").click();
    await warning;
    assert.ok(!JSON.stringify(posts).includes("click"));
  });

  it("reports a choice by keyboard that leaves the page", async () => {
    const { page } = await openShop(scriptTag('data-consent="granted"'));
    await waitForState(page, "ready");
    for (const name of ["Tab", "Tab", "Tab", "Tab", "Enter"]) {
      await page.keyboard.press(name);
    }
    await page.waitForURL("**/products/vase");
    await eventually(async () => assert.ok((await storedEvents(page)).includes("click 4")));
  });

  it("fills the rows of a page in one request without an item twice, and reports one view after consent", async () => {
    const tag = scriptTag('data-item="vase"');
    const { page, posts } = await openShop(`<div hidden>${tag}</div>${tag.replace('"home"', '"one-item"')}${tag}`);
    async function expectRows(requestCount) {
      await page.locator('docent-row[data-state="ready"]').nth(1).waitFor();
      const paths = await page.getByRole("link").evaluateAll((links) => links.map((link) => link.pathname));
      assert.deepEqual(paths.sort(), ["/lamp", "/products/..%2F%22%3F%23", "/products/rug"]);
      assert.equal(posts.filter((post) => post.rows).length, requestCount);
    }
    await expectRows(1);
    assert.equal(posts.length, 1);
    await page.evaluate(() => (document.documentElement.dataset.docentConsent = "granted"));
    await expectRows(2);
    await page.locator('docent-row[data-scenario="one-item"]').evaluate((row) => (row.dataset.cart = "vase"));
    await expectRows(3);

    assert.equal(posts.flatMap((post) => post.events ?? []).filter((event) => event.type === "view").length, 1);
    const [cookie] = await page.context().cookies(shopOrigin);
    await eventually(async () => {
      const { events } = await backend.users.events(`publishable:${cookie.value}`);
      assert.equal(events.find((event) => event.type === "view")?.item_id, "vase");
    });
  });

  it("goes on as a new visitor after a merge", async () => {
    const { page } = await openShop(scriptTag('data-consent="granted"'));
    await eventually(async () => assert.ok((await storedEvents(page)).includes("impression 1")));
    const [merged] = await page.context().cookies(shopOrigin);
    await backend.users.merge("customer", { from: `publishable:${merged.value}` });
    await page.reload();
    await eventually(async () => {
      const [cookie] = await page.context().cookies(shopOrigin);
      assert.notEqual(cookie.value, merged.value);
      assert.ok((await storedEvents(page)).includes("impression 1"));
    });
  });

  it("shows the page's fallback if Docent cannot answer, but not for a scenario without a row", async () => {
    const element = `<docent-row data-key="${key}" data-scenario="no-row"><p>Our offers</p></docent-row>`;
    const { page } = await openShop(`<script src="${cluster.url}/row.js"></script>${element}`);
    await waitForState(page, "empty");
    assert.ok(await page.getByText("Our offers").isHidden());

    await page.route("**/v1/recommend:rows", (route) => route.abort());
    const row = page.locator("docent-row");
    await row.evaluate((host) => (host.dataset.scenario = "home"));
    await page.getByText("Our offers").waitFor();
    await row.evaluate((host) => host.replaceChildren());
    assert.equal(await row.boundingBox(), null);
  });

  it("works with the snippet of a new key in the console", async () => {
    const tab = await ConsolePage.open(browser, [cluster.url]);
    await tab.page.goto(cluster.url);
    await tab.openView("API keys");
    await tab.page.getByRole("button", { name: "Create key" }).click();
    const dialog = tab.page.getByRole("dialog");
    await dialog.getByRole("radio", { name: "Publishable" }).check();
    await dialog.getByRole("button", { name: "Create key" }).click();
    await dialog.getByLabel("Heading").fill('Our "best"');
    const snippet = await dialog.getByText('data-scenario="home"').innerText();
    await tab.inspect("keys-snippet");
    tab.assertNoProblems();

    const { page } = await openShop(snippet);
    await page.getByRole("region", { name: 'Our "best"' }).getByRole("link", { name: "Lamp €19.50" }).waitFor();
  });

  it("shows how far a visitor has come, and names in its heading the item that a row is about", async () => {
    await backend.scenarios.put("resume", { list: "continue" });
    await backend.scenarios.put("because", { list: "because_you_viewed" });
    const readers = Array.from({ length: 30 }, (_, number) => `reader-${number}`);
    await backend.events.send(
      readers.flatMap((user_id) => [HOSTILE_ID, "lamp"].map((id) => ({ user_id, item_id: id }))),
    );
    await backend.train({}, { timeoutMs: TIMEOUT_MS });

    const tag = scriptTag('data-consent="granted" data-heading="More like {title}"');
    const { page } = await openShop(tag.replace('"home"', '"resume"') + tag.replace('"home"', '"because"'));
    await page.locator('docent-row[data-state="empty"]').nth(1).waitFor({ state: "attached" });
    const [cookie] = await page.context().cookies(shopOrigin);
    await backend.events.send([
      { user_id: `publishable:${cookie.value}`, item_id: HOSTILE_ID, type: "view", value: 0.5 },
    ]);
    await page.reload();
    assert.equal(await page.getByRole("progressbar").evaluate((bar) => bar.value), 0.5);
    await page
      .getByRole("region", { name: `More like ${MARKUP}` })
      .getByText("Lamp")
      .waitFor();
  });
});
