// Names the item of a user's history to which a list's items are similar.

import type { RecommendResponse } from "@docent/client";
import type { ReactElement } from "react";
import { ItemLink } from "./ItemLink";

export function SourceItemLine({ item }: { item: RecommendResponse["source_item"] }): ReactElement | null {
  if (!item) {
    return null;
  }
  return (
    <p className="muted small">
      Because of <ItemLink id={String(item.item_id)} title={item.title} />
    </p>
  );
}
