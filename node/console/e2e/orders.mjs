// Generates a small shop's order lines, with guests and returns.

import { seededRandom } from "./movielens.mjs";

const COLORS = ["Blue", "Green", "Yellow", "Purple", "Silver", "Orange"];
const WARES = ["teapot", "saucer", "plate", "napkin", "candle", "basket", "apron", "kettle", "spoon", "lantern"];
const CUSTOMER_COUNT = 90;
const ORDER_COUNT = 330;
const LINES_PER_ORDER = 3;
const HOUR_MS = 3_600_000;

/** Each customer buys wares of one color. There is an order every hour until now. */
export function generateOrders() {
  const random = seededRandom();
  const lines = ["InvoiceNo,StockCode,Description,Quantity,InvoiceDate,UnitPrice,CustomerID"];
  for (let order = 0; order < ORDER_COUNT; order++) {
    const color = order % COLORS.length;
    const customer = order % 47 === 0 ? "" : `c${order % CUSTOMER_COUNT}`;
    const quantity = order % 50 === 49 ? -1 : 2;
    const time = new Date(Date.now() - (ORDER_COUNT - order) * HOUR_MS).toISOString();
    const firstWare = Math.floor(random() * WARES.length);
    for (let line = 0; line < LINES_PER_ORDER; line++) {
      const ware = (firstWare + line) % WARES.length;
      const product = `P${color * WARES.length + ware},${COLORS[color]} ${WARES[ware]}`;
      lines.push(`${1000 + order},${product},${quantity},${time},4.5,${customer}`);
    }
  }
  return { text: lines.join("\n"), lineCount: lines.length - 1 };
}
