// A web page that shows recommendations to an anonymous visitor, and reports what they see and click.

import { DocentClient } from "@docent/client";
import { RecommendationTracker } from "@docent/client/tracker";

// <nav id="for-you" data-nodes="https://docent.shop.example" data-key="docent_pk_..."></nav>
const row = document.getElementById("for-you")!;
const client = new DocentClient({ nodes: row.dataset.nodes, apiKey: row.dataset.key });
const user_id = (localStorage.visitor ??= crypto.randomUUID());
const session_id = (sessionStorage.visit ??= crypto.randomUUID());

const list = await client.recommend({ user_id, n: 5 });
for (const { id, item } of list.items) {
  const link = row.appendChild(document.createElement("a"));
  link.href = `/products/${encodeURIComponent(id)}`;
  link.textContent = item?.title ?? id;
}
new RecommendationTracker(client, { user_id, session_id }).observeList(list, row.children);
