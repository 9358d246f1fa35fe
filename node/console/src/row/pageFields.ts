// The fields in which a request describes its page. The tag sends them, and the console's previews send the same.

import type { RecommendRequest } from "@docent/client";

/** The server's limit. */
const MAX_CART_ITEMS = 200;

export interface PageProducts {
  /** The product that the page is about. */
  itemId?: string;
  /** Oldest first. */
  cart?: string[];
}

export function toPageFields({ itemId, cart = [] }: PageProducts): Pick<RecommendRequest, "item_id" | "item_ids"> {
  return { item_id: itemId || undefined, item_ids: cart.length > 0 ? cart.slice(-MAX_CART_ITEMS) : undefined };
}
