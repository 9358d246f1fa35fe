// The collection that the console shows. It is part of the page's address, so a link keeps it, and a switch loads the
// page again: no cached response, half-filled form or running upload can reach another collection.

/** The collection that the address names. Without one, the key decides. */
export const NAMED_COLLECTION = new URLSearchParams(location.search).get("collection") || undefined;

export const DEFAULT_COLLECTION = "default";

/** Returns the address of the console for a collection, or for none. `route` comes from `hrefTo`. */
export function hrefToCollection(name: string | undefined, route = ""): string {
  const url = new URL(location.href);
  url.search = name === undefined ? "" : `collection=${encodeURIComponent(name)}`;
  url.hash = route;
  return url.href;
}
