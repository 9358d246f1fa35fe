// Tests bundles of the installed package in Chromium, on a page of another origin than the real node's.

import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { createServer, request as forward } from "node:http";
import { delimiter, join } from "node:path";
import { after, before, describe, it } from "node:test";
import { build } from "esbuild";
import { chromium } from "playwright-core";
import { DocentClient } from "../dist/node.js";
import { createUserToken } from "../dist/tokens.js";
import { LocalCluster } from "../scripts/local-cluster.mjs";
import { DEAD_NODE, eventually, EXAMPLES_DIR, TIMEOUT_MS } from "./support.mjs";

const ITEM_IDS = ["plain", "tall", "invisible", "transparent", "clipped", "below"];
const NEVER_MS = 3_600_000;

/** Each element is named after its item, and after the reason why it is or is not visible at first. */
const LAYOUT = `
  <style>a { display: block; height: 100px; } body { margin: 0; }</style>
  <main style="position: absolute; width: 100px">
    <a id="plain" href="/products/plain"><span onclick="event.stopPropagation()">Plain</span></a>
    <a id="invisible" style="visibility: hidden"></a>
    <div style="opacity: 0"><a id="transparent"></a></div>
    <div style="height: 30px; overflow: hidden"><a id="clipped"></a></div>
  </main>
  <a id="tall" style="height: 5000px; margin-left: 100px"></a>
  <a id="below"></a>`;

/** This fails if anything on the browser's path imports a module of Node.js. */
async function bundle(input) {
  const options = { absWorkingDir: EXAMPLES_DIR, bundle: true, platform: "browser", format: "esm", write: false };
  const { outputFiles } = await build({ ...options, ...input });
  return outputFiles[0].text;
}

async function listen(handler) {
  const server = createServer(handler).listen(0, "127.0.0.1").unref();
  await once(server, "listening");
  return server.address().port;
}

function launchChromium() {
  const candidates = process.env.PATH.split(delimiter).map((directory) => join(directory, "chromium"));
  const executablePath = candidates.find(existsSync);
  assert.ok(executablePath, "chromium is not on the PATH; `make test-web` installs it");
  return chromium.launch({ executablePath, timeout: TIMEOUT_MS });
}

describe("in Chromium", () => {
  const files = new Map();
  let cluster;
  let backend;
  let browser;
  let page;
  let shopOrigin;
  let publishableKey;
  const pageErrors = [];

  before(async () => {
    cluster = await LocalCluster.start({ nodeCount: 1 });
    browser = await launchChromium();
    const shopPort = await listen((request, response) => {
      const type = request.url.endsWith(".js") ? "text/javascript" : "text/html";
      response.writeHead(200, { "Content-Type": type }).end(files.get(request.url) ?? "<h1>A product</h1>");
    });
    shopOrigin = `http://localhost:${shopPort}`;

    backend = new DocentClient({ nodes: cluster.url, timeoutMs: TIMEOUT_MS });
    await backend.items.putMany(ITEM_IDS.map((item_id) => ({ item_id })));
    await backend.events.send(ITEM_IDS.map((item_id) => ({ user_id: "someone", item_id })));
    publishableKey = (await backend.keys.create({ kind: "publishable", origins: [shopOrigin] })).secret;

    const contents = 'export * from "@docent/client"; export * from "@docent/client/tracker";';
    files.set("/docent.js", await bundle({ stdin: { contents, resolveDir: EXAMPLES_DIR } }));
    files.set("/page.js", await bundle({ entryPoints: ["page.ts"] }));
    files.set("/layout", `<!doctype html>${LAYOUT}`);
    const row = `<nav id="for-you" data-nodes="${DEAD_NODE},${cluster.url}" data-key="${publishableKey}"></nav>`;
    files.set("/example", `<!doctype html>${row}<script type="module" src="/page.js"></script>`);

    page = await browser.newPage();
    page.setDefaultTimeout(TIMEOUT_MS);
    page.on("pageerror", (error) => pageErrors.push(error));
  });

  after(async () => {
    await browser?.close();
    await cluster?.stop();
    assert.deepEqual(pageErrors, []);
  });

  async function storedEvents(userId) {
    const { events } = await backend.users.events(userId, { n: 1000 });
    return events.map((event) => `${event.type} ${event.item_id} ${event.recommendation_id} ${event.position}`).sort();
  }

  /** Opens the layout with the globals `client`, `tracker` and `observeAll`, which it calls once. */
  async function openLayout(visitor, clientOptions, trackerOptions) {
    await page.goto(`${shopOrigin}/layout`);
    const options = { nodes: cluster.url, apiKey: publishableKey, ...clientOptions };
    const setUpPage = async ({ visitor, options, trackerOptions, ids }) => {
      const { DocentClient, RecommendationTracker } = await import("/docent.js");
      const list = { recommendation_id: "r1", items: ids.map((id) => ({ id })) };
      window.client = new DocentClient(options);
      window.tracker = new RecommendationTracker(client, { user_id: visitor }, trackerOptions);
      const elements = ids.map((id) => document.getElementById(id));
      window.observeAll = () => tracker.observeList(list, elements, { firstPosition: 11 });
      observeAll();
    };
    await page.evaluate(setUpPage, { visitor, options, trackerOptions, ids: ITEM_IDS });
  }

  it("the example shows a list although a node is dead, and reports its impressions and a click", async () => {
    await eventually(async () => assert.equal((await backend.popular()).items.length, ITEM_IDS.length));
    const isList = (response) => response.url().endsWith("/v1/recommend") && response.request().method() === "POST";
    const listResponse = page.waitForResponse(isList);
    await page.goto(`${shopOrigin}/example`);
    const { items, recommendation_id } = await (await listResponse).json();
    const userId = `publishable:${await page.evaluate("localStorage.visitor")}`;
    const impressions = items.map(({ id }, index) => `impression ${id} ${recommendation_id} ${index + 1}`).sort();
    assert.equal(impressions.length, 5);
    await eventually(async () => assert.deepEqual(await storedEvents(userId), impressions));

    await page.getByRole("link").nth(2).click();
    await page.waitForURL(/products/);
    const click = `click ${items[2].id} ${recommendation_id} 3`;
    await eventually(async () => assert.deepEqual(await storedEvents(userId), [click, ...impressions]));
  });

  it("an item has an impression only when it can be seen, and only once", async () => {
    async function expectImpressions(expected) {
      await page.waitForFunction((count) => client.events.counts.delivered >= count, expected.length);
      await page.evaluate(() => client.events.flush());
      const impressions = expected.map((id) => `impression ${id} r1 ${11 + ITEM_IDS.indexOf(id)}`);
      assert.deepEqual(await storedEvents("publishable:viewer"), impressions.sort());
    }
    await openLayout("viewer", { flushIntervalMs: 10 }, { minVisibleMs: 100 });
    await expectImpressions(["plain", "tall"]);

    await page.evaluate(() => {
      observeAll();
      document.getElementById("invisible").style.visibility = "visible";
    });
    await expectImpressions(["plain", "tall", "invisible"]);
    await page.locator("#below").scrollIntoViewIfNeeded();
    await expectImpressions(["plain", "tall", "invisible", "below"]);
  });

  it("a page defers its packed impressions, and a click does not wait for them", async () => {
    // A deferred request never gets a response.
    await page.route("**/v1/events", (route) => route.request().postDataJSON().defer || route.continue());
    const deferred = page.waitForRequest((request) => request.postDataJSON()?.defer);
    await openLayout("clicker", {}, { minVisibleMs: 100 });
    const { impressions } = (await deferred).postDataJSON();
    assert.deepEqual(impressions[0].item_ids.sort(), ["plain", "tall"]);

    const next = page.waitForRequest("**/v1/events");
    await page.locator("#tall").dispatchEvent("click");
    assert.equal((await next).postDataJSON().defer, undefined);
    const expected = ["click tall r1 12", "impression plain r1 11", "impression tall r1 12"];
    await eventually(async () => assert.deepEqual(await storedEvents("publishable:clicker"), expected));
    await page.unroute("**/v1/events");
  });

  it("a click that leaves the page is stored once, although one node is dead and the other slow", async () => {
    let release;
    const pageIsGone = new Promise((resolve) => (release = resolve));
    // This node answers nothing, not even the preflight, while the page exists.
    const slowPort = await listen(async (request, response) => {
      await pageIsGone;
      const upstream = forward(cluster.url + request.url, { method: request.method, headers: request.headers });
      upstream.on("response", (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers)));
      request.pipe(upstream.on("error", () => response.destroy()));
    });
    const nodes = [DEAD_NODE, `http://127.0.0.1:${slowPort}`];
    await openLayout("leaver", { nodes, flushIntervalMs: NEVER_MS }, { minVisibleMs: NEVER_MS });
    await page.getByText("Plain").click({ button: "right" });
    await page.getByText("Plain").click();
    await page.getByRole("heading", { name: "A product" }).waitFor();
    release();
    const expected = ["click plain r1 11", "impression plain r1 11"];
    await eventually(async () => assert.deepEqual(await storedEvents("publishable:leaver"), expected));
  });

  it("a page renews its user token before it expires, and sends what it tracks while it is left", async () => {
    const signingKey = (await backend.keys.create({ kind: "signing", origins: [shopOrigin] })).secret;
    files.set("/token", createUserToken(signingKey, "ann", { expiresInMs: 600_000 }));
    await page.clock.install();
    await page.goto(`${shopOrigin}/layout`);
    const setUpPage = async ({ nodes, flushIntervalMs }) => {
      const { DocentClient } = await import("/docent.js");
      window.tokenCount = 0;
      const userToken = async () => {
        const token = await (await fetch("/token")).text();
        tokenCount++;
        return token;
      };
      const client = new DocentClient({ nodes, userToken, flushIntervalMs });
      await client.recommend({ user_id: "ann" });
      addEventListener("pagehide", () => client.events.track({ user_id: "ann", item_id: "plain" }));
    };
    await page.evaluate(setUpPage, { nodes: cluster.url, flushIntervalMs: NEVER_MS });
    await page.clock.fastForward(500_000);
    await eventually(async () => assert.equal(await page.evaluate("tokenCount"), 2));

    await page.goto(`${shopOrigin}/products/plain`);
    await eventually(async () => assert.equal((await storedEvents("ann")).length, 1));
  });
});
