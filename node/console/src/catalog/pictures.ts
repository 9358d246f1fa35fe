// Finds an item's picture among its attributes, and decides whether the browser may load it.

import type { Item } from "@docent/client";
import { PICTURE_ATTRIBUTES } from "@/row/attributes";

/** Returns the URL of an item's picture, if it has one with the scheme HTTP or HTTPS. */
export function findPictureUrl(item: Item | null | undefined): URL | undefined {
  for (const name of PICTURE_ATTRIBUTES) {
    const [value] = [item?.attributes?.[name]].flat();
    if (typeof value === "string" && /^https?:\/\//i.test(value) && URL.canParse(value)) {
      return new URL(value);
    }
  }
  return undefined;
}

/** Returns the origins of the items' pictures that are not among `allowedOrigins`. */
export function findBlockedOrigins(items: (Item | null | undefined)[], allowedOrigins: string[]): string[] {
  const origins = items.flatMap((item) => findPictureUrl(item)?.origin ?? []);
  return [...new Set(origins)].filter((origin) => !allowedOrigins.includes(origin));
}
