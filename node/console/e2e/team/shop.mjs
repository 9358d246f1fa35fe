// The data of the team's shop. Each customer buys wares of one color, so a model has something to learn.

import { seededRandom } from "../movielens.mjs";

const COLORS = ["Blue", "Green", "Yellow", "Purple", "Silver", "Orange"];
const WARES = ["teapot", "saucer", "plate", "napkin", "candle", "basket", "apron", "kettle", "spoon", "lantern"];
const CUSTOMER_COUNT = 90;
const HOUR_MS = 3_600_000;

/** A customer with purchases, views, and a video that they have begun. */
export const CUSTOMER = "c0";
export const TEAPOT = { id: "p0", title: "Blue teapot" };

/** These two were bought together exactly once. */
export const RARE_PAIR = [
  { item_id: "whisk", title: "Copper whisk" },
  { item_id: "sieve", title: "Copper sieve" },
];

const random = seededRandom();

export function generateItems() {
  const items = [];
  for (const color of COLORS) {
    for (const ware of WARES) {
      const number = items.length;
      const published = new Date(Date.now() - (number + 30) * 24 * HOUR_MS).toISOString();
      const attributes = { price: 5.5 + number, in_stock: number % 7 !== 3 };
      items.push({ item_id: `p${number}`, title: `${color} ${ware}`, categories: [color], published, attributes });
    }
  }
  return [...items, ...RARE_PAIR];
}

/** Returns the purchases of `count` orders with three lines each, which end now. */
export function generatePurchases(name, count, intervalMs = HOUR_MS) {
  const events = [];
  for (let order = 0; order < count; order++) {
    const firstWare = Math.floor(random() * WARES.length);
    const timestamp = Date.now() - (count - order) * intervalMs;
    for (let line = 0; line < 3; line++) {
      const item_id = `p${(order % COLORS.length) * WARES.length + ((firstWare + line) % WARES.length)}`;
      const user_id = `c${order % CUSTOMER_COUNT}`;
      events.push({ user_id, item_id, type: "purchase", session_id: `${name}-${order}`, timestamp });
    }
  }
  return events;
}

export function generateEvents() {
  const timestamp = Date.now() - 200 * HOUR_MS;
  const rareOrder = RARE_PAIR.map(({ item_id }) => ({ user_id: "c1", item_id, session_id: "rare", timestamp }));
  const views = ["p11", "p22", "p33", "p44"].map((item_id) => ({ user_id: CUSTOMER, item_id, value: 0.5 }));
  return [
    ...generatePurchases("order", 180),
    ...rareOrder.map((line) => ({ ...line, type: "purchase" })),
    ...views.map((view, index) => ({ ...view, type: "view", timestamp: Date.now() - (index + 1) * HOUR_MS })),
  ];
}
