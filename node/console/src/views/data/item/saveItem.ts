// Stores an edit of an item without overwriting what somebody else has changed.

import { ApiError, type Item, type ItemChange } from "@docent/client";
import { client, createConditionalClient } from "@/api/client";
import { fetchItem, fitsInPath } from "@/catalog/useItem";
import { formatList } from "@/lib/format";
import { findConflicts } from "./itemForm";

/** A feed may change other fields at any moment, and each such change fails one attempt. */
const MAX_ATTEMPTS = 5;

/** `seen` is the version that `change` was made from. Fails if one of the changed fields is no longer as it was there. */
export async function saveItem(seen: Item, change: ItemChange): Promise<void> {
  const id = String(seen.item_id);
  if (!fitsInPath(id)) {
    // Only the route for several items takes such an id, and it has no condition.
    refuseConflicts(change, seen, await fetchItem(id));
    const { missing } = await client.items.changeMany([{ ...change, item_id: id }]);
    if (missing.length > 0) {
      throw new ApiError(404, { kind: "not_found", message: "the item has been deleted meanwhile" });
    }
    return;
  }
  for (let attempt = 1; ; attempt += 1) {
    const { items } = createConditionalClient();
    refuseConflicts(change, seen, await items.get(id));
    try {
      await items.change(id, change);
      return;
    } catch (error) {
      if (!(error instanceof ApiError && error.status === 412) || attempt === MAX_ATTEMPTS) {
        throw error;
      }
    }
  }
}

function refuseConflicts(change: ItemChange, seen: Item, current: Item): void {
  const conflicts = findConflicts(change, seen, current);
  if (conflicts.length > 0) {
    const message = `somebody else has changed ${formatList(conflicts)} meanwhile; cancel, and edit the item again`;
    throw new ApiError(409, { kind: "conflict", message });
  }
}
