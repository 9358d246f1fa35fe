// The current route, and navigation from code. Links are plain `<a>` elements.

import { parseRoute, type Route } from "./route";
import { createStore, useStore } from "./store";

const currentRoute = createStore(parseRoute(location.hash));
addEventListener("hashchange", () => currentRoute.set(parseRoute(location.hash)));

export function useRoute(): Route {
  return useStore(currentRoute);
}

/** Goes to an `href` from `hrefTo`. With `replace`, the browser's history gets no new entry. */
export function navigate(href: string, { replace = false } = {}): void {
  if (replace) {
    location.replace(href);
  } else {
    location.assign(href);
  }
}
