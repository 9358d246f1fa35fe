// A link to an item's page.

import "./catalog.css";
import { hrefTo } from "@/lib/route";

/** Shows the title, or the id if there is none. `bdi` keeps a right-to-left title from reordering its neighbours. */
export function ItemLink({ id, title }: { id: string; title?: string | null }) {
  return (
    <a className="item-link" href={hrefTo(["data", "items", id])} title={title || id}>
      <bdi>{title || id}</bdi>
    </a>
  );
}
