// Looks up an item of which a view knows only the id.

import type { Item } from "@docent/client";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";

/** Returns undefined until the item is read, and for good if it is deleted or the viewer may not read the catalog. */
export function useItem(id: string): Item | undefined {
  const isEnabled = useIsAllowed("get_item");
  return usePolled(["item", id], (signal) => client.items.get(id, { signal }), { intervalMs: false, isEnabled }).data;
}
