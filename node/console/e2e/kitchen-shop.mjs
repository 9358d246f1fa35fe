// A small invented shop with titles, prices, pictures and orders.

import { readFileSync } from "node:fs";
import { listen } from "./servers.mjs";

const DRAWINGS_URL = new URL("../../../cli/commands/src/commands/demo/drawings.svg", import.meta.url);

/** The id, which names a drawing of the demo, then title, category, brand and price. The best seller is first. */
const PRODUCTS = [
  ["twine", "Gift wrapping", "Services", "Hearth", 3.5],
  ["espresso-beans", "House espresso beans, 1 kg", "Coffee", "Morning", 24.9],
  ["filters", "Paper filters, pack of 100", "Coffee", "Morning", 5.9],
  ["drippers", "Ceramic dripper", "Coffee", "Morning", 22],
  ["espresso-machines", "Lever espresso machine", "Coffee", "Forge", 649],
  ["tampers", "Walnut tamper, 58 mm", "Coffee", "Forge", 34],
  ["flour", "Stone-ground rye flour", "Baking", "Hearth", 4.2],
  ["proofing-baskets", "Rattan proofing basket", "Baking", "Hearth", 18.5],
  ["whisks", "Balloon whisk", "Baking", "Forge", 12.9],
  ["chocolate", "Dark baking chocolate", "Baking", "Hearth", 6.4],
  ["flasks", "Insulated flask, 750 ml", "Outdoors", "Trail", 29],
  ["kettles", "Gooseneck kettle", "Coffee", "Copperline", 59],
];

/** Serves the picture of each product at its id. Returns the origin. */
export function startProductPictures() {
  const drawings = /<defs>.*<\/defs>/s.exec(readFileSync(DRAWINGS_URL, "utf8"))[0];
  return listen((request, response) => {
    const id = request.url.slice(1);
    const hue = 47 * PRODUCTS.findIndex(([productId]) => productId === id);
    response.writeHead(200, { "Content-Type": "image/svg+xml" });
    response.end(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="-4 -4 32 32" width="320" height="320">${drawings}
      <path d="M-4-4h32v32H-4z" fill="hsl(${hue} 55% 88%)"/>
      <use href="#${id}" fill="none" stroke="hsl(${hue} 55% 28%)" stroke-linejoin="round"/></svg>`);
  });
}

/** Stores the catalog and yesterday's orders. Returns the number of products. */
export async function importKitchenShop(client, pictureOrigin) {
  const items = [];
  const purchases = [];
  const timestamp = new Date(Date.now() - 86_400_000).toISOString();
  for (const [rank, [item_id, title, category, brand, price]] of PRODUCTS.entries()) {
    const image = `${pictureOrigin}/${item_id}`;
    const attributes = { brand, price: price.toFixed(2), price_currency: "EUR", image };
    items.push({ item_id, title, categories: [category], attributes });
    for (let customer = rank; customer < 20; customer++) {
      purchases.push({ user_id: `customer-${customer}`, item_id, type: "purchase", value: price, timestamp });
    }
  }
  await client.items.putMany(items);
  await client.events.send(purchases);
  return items.length;
}
