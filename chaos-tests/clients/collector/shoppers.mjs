// Sends the calls of one shopper after another through an unchanged Node.js SDK, until standard input is closed.
//
// Usage: shoppers.mjs SDK URL WRITE_KEY. It then prints the number of shoppers and the SDK's errors as JSON.

import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const PAUSE_MS = 200;

const require = createRequire(import.meta.url);
const [sdk, url, writeKey] = process.argv.slice(2);
const errors = [];

function createClient() {
  if (sdk === "segment-node") {
    const { Analytics } = require("@segment/analytics-node");
    const client = new Analytics({ writeKey, host: url });
    client.on("error", (error) => errors.push(String(error.reason)));
    return client;
  }
  const Analytics = require("@rudderstack/rudder-sdk-node");
  return new Analytics(writeKey, { dataPlaneUrl: url, errorHandler: (error) => errors.push(String(error)) });
}

/** Returns a promise for each call, which resolves when the SDK has delivered it or given up. */
function sendShopper(client, userId) {
  const anonymousId = `visitor-${userId}`;
  const products = [
    { product_id: "lamp", price: 40 },
    // This name ends with half of an emoji, which strict JSON parsers refuse.
    { product_id: "bulb", price: 4.5, quantity: 2, name: "Bulb \u{1F4A1}".slice(0, 6) },
  ];
  const calls = [
    ["page", { anonymousId, name: "Home" }],
    ["track", { anonymousId, event: "Product Viewed", properties: { product_id: "lamp" } }],
    ["identify", { userId, anonymousId, traits: { plan: "pro", email: "ann@shop.example" } }],
    ["track", { userId, event: "Product Added", properties: { product_id: "lamp" } }],
    ["track", { userId, event: "Order Completed", properties: { order_id: `order-${userId}`, products } }],
  ];
  return calls.map(([method, message]) => new Promise((resolve) => client[method](message, resolve)));
}

const client = createClient();
const deliveries = [];
let shoppers = 0;
process.stdin.resume();
while (!process.stdin.readableEnded) {
  deliveries.push(...sendShopper(client, `${sdk}-${shoppers}`));
  shoppers += 1;
  await sleep(PAUSE_MS);
}
await client.flush();
await Promise.all(deliveries);
console.log(JSON.stringify({ shoppers, errors }));
