// Looks up an item of which a view knows only the id.

import { ApiError, type Item } from "@docent/client";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";

const MAX_LISTED_ITEMS = 1000;

/** Browsers remove the ids `.` and `..` from a path. */
export function fitsInPath(id: string): boolean {
  return id !== "." && id !== "..";
}

/** Reads an item. An id that does not fit in a path is looked for in the listing. */
export async function fetchItem(id: string, signal?: AbortSignal): Promise<Item> {
  if (fitsInPath(id)) {
    return client.items.get(id, { signal });
  }
  const { items } = await client.items.list({ prefix: id, limit: MAX_LISTED_ITEMS }, { signal });
  const item = items.find(({ item_id }) => item_id === id);
  if (item === undefined) {
    throw new ApiError(404, { kind: "not_found", message: `there is no item ${id}` });
  }
  return item;
}

/** Returns undefined until the item is read, and for good if it is deleted or the viewer may not read the catalog. */
export function useItem(id: string): Item | undefined {
  const isEnabled = useIsAllowed("get_item");
  return usePolled(["item", id], (signal) => fetchItem(id, signal), { intervalMs: false, isEnabled }).data;
}
