// Runs Segment's unchanged browser SDK in Chromium, on a page of another origin than the collector's.
//
// Usage: browser.mjs visitor|user URL WRITE_KEY. It prints the visitor's id and the numbers of delivered and repeated
// messages as JSON, and fails if the page calls any other address.

import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, readFileSync } from "node:fs";
import { createServer } from "node:http";
import { delimiter, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";

const TIMEOUT_MS = 60_000;
const SDK_FILE = new URL("node_modules/@segment/analytics-next/dist/umd/index.js", import.meta.url);

/** Runs in the page, with a publishable key. After shopping, it tries to act as the known user `ann`. */
async function browseAsVisitor({ writeKey, cdnURL }) {
  const [analytics] = await AnalyticsNext.AnalyticsBrowser.load({ writeKey, cdnURL });
  const anonymousId = analytics.user().anonymousId();
  await analytics.page();
  await analytics.track("Product Viewed", { product_id: "lamp" });
  await analytics.track("Product Added", { product_id: "lamp" });
  await analytics.identify("ann", { country: "forged" });
  await analytics.track("Order Completed", { order_id: "o1", products: [{ sku: "lamp" }, { sku: "sofa" }] });
  await analytics.alias("ann", anonymousId);
  await analytics.alias("mallory", "ann");
  await analytics.track("Product Viewed", { product_id: "sofa" }, { anonymousId: "ann" });
  return { anonymousId, messageCount: 8 };
}

/** Runs in the page, with a token for `bob`. It sends one batch, in which it also tries to act as `ann`. */
async function browseAsUser({ writeKey, cdnURL }) {
  const deliveryStrategy = { strategy: "batching", config: { size: 4 } };
  const options = { integrations: { "Segment.io": { deliveryStrategy } } };
  const [analytics] = await AnalyticsNext.AnalyticsBrowser.load({ writeKey, cdnURL }, options);
  await analytics.identify("bob", { plan: "pro" });
  await analytics.track("Product Viewed", { product_id: "desk" });
  await analytics.identify("ann", { country: "forged" });
  await analytics.track("Product Viewed", { product_id: "desk" });
  return { messageCount: 4 };
}

/** Serves a page that loads the SDK, and returns its origin. */
async function startShop() {
  const server = createServer((request, response) => {
    if (request.url === "/sdk.js") {
      response.writeHead(200, { "Content-Type": "text/javascript" }).end(readFileSync(SDK_FILE));
    } else {
      response.writeHead(200, { "Content-Type": "text/html" }).end('<!doctype html><script src="/sdk.js"></script>');
    }
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

function launchChromium() {
  const candidates = process.env.PATH.split(delimiter).map((directory) => join(directory, "chromium"));
  const executablePath = candidates.find(existsSync);
  assert.ok(executablePath, "chromium is not on the PATH; `make test-collector` installs it");
  return chromium.launch({ executablePath, timeout: TIMEOUT_MS });
}

const [role, cdnURL, writeKey] = process.argv.slice(2);
const shopOrigin = await startShop();
const browser = await launchChromium();
try {
  const page = await browser.newPage();
  // With only a loopback interface, Chromium reports that it is offline, and the SDK then sends nothing.
  await page.addInitScript(() => Object.defineProperty(navigator, "onLine", { value: true }));
  page.on("requestfailed", (request) => console.error(`${request.url()}: ${request.failure().errorText}`));
  const origins = new Set();
  const counts = { delivered: 0, repeated: 0 };
  // Requests are only observed, because Playwright answers preflights by itself if it intercepts them.
  page.on("request", (request) => origins.add(new URL(request.url()).origin));
  page.on("response", (response) => {
    if (response.request().method() === "POST") {
      const messageCount = JSON.parse(response.request().postData()).batch?.length ?? 1;
      counts[response.status() === 200 ? "delivered" : "repeated"] += messageCount;
    }
  });

  await page.goto(shopOrigin, { timeout: TIMEOUT_MS });
  const browse = role === "visitor" ? browseAsVisitor : browseAsUser;
  const { anonymousId, messageCount } = await page.evaluate(browse, { writeKey, cdnURL });
  const deadline = Date.now() + TIMEOUT_MS;
  while (counts.delivered < messageCount) {
    assert.ok(Date.now() < deadline, `only ${counts.delivered} of ${messageCount} messages were delivered`);
    await sleep(100);
  }
  assert.deepEqual(origins, new Set([shopOrigin, cdnURL]));
  console.log(JSON.stringify({ anonymousId, ...counts }));
} finally {
  await browser.close();
}
