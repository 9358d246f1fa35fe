// A backend that reports a purchase and asks for recommendations.

import { DocentClient } from "@docent/client";

const client = new DocentClient(); // reads DOCENT_NODES, DOCENT_KEY and DOCENT_CA_FILE

await client.items.put("sencha", { title: "Sencha", attributes: { price: 9.5 } });
client.events.track({ user_id: "ada", item_id: "sencha", type: "purchase" }); // sent in the background

const { items } = await client.recommend({ user_id: "ben", n: 5 });
console.log(items.map((item) => item.id));
await client.close(); // once, when the process ends
