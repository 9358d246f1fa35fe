// Finds items by the words of their titles and by the beginning of their ids.

import type { Item } from "@docent/client";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { type Polled, usePolled } from "@/api/usePolled";

export interface ItemMatches {
  /** The text that was searched for. It lags behind the field while the viewer types. */
  text: string;
  /** The item with exactly this id, then the matches by title, and then the other matches by id. */
  items: Item[];
  /** Why only ids were searched. */
  titleError?: Error;
}

/** Searches for `text`, unless it is empty or the viewer may not list items. */
export function useItemSearch(text: string, limit: number): Polled<ItemMatches> {
  return usePolled(["item-search", text, limit], (signal) => searchItems(text, limit, signal), {
    intervalMs: false,
    isEnabled: useIsAllowed("list_items") && text !== "",
    keepsPreviousData: text !== "",
  });
}

async function searchItems(text: string, limit: number, signal: AbortSignal): Promise<ItemMatches> {
  const [byId, byTitle] = await Promise.all([
    client.items.list({ prefix: text, limit }, { signal }),
    client.items.list({ title: text, limit }, { signal }).catch((error: Error) => error),
  ]);
  if (byTitle instanceof Error) {
    return { text, items: byId.items, titleError: byTitle };
  }
  const matches = [...byId.items.filter((item) => item.item_id === text), ...byTitle.items, ...byId.items];
  const distinct = new Map(matches.map((item) => [item.item_id, item]));
  return { text, items: [...distinct.values()].slice(0, limit) };
}
