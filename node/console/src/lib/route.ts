// Converts between routes and URL fragments. The route is in the fragment, so it works under any path prefix.

/** A location in the console. `#/models/jobs/7?tab=x` has the segments `models`, `jobs` and `7`. */
export interface Route {
  segments: string[];
  params: URLSearchParams;
}

export type RouteParams = Record<string, string | number | undefined>;

export function parseRoute(fragment: string): Route {
  const [path = "", ...query] = fragment.replace(/^#/, "").split("?");
  const segments = path.split("/").filter((segment) => segment !== "");
  return { segments: segments.map(decodeSegment), params: new URLSearchParams(query.join("?")) };
}

function decodeSegment(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/** Returns the `href` of a route. Segments may be any text, such as an item's id. Undefined parameters are left out. */
export function hrefTo(segments: readonly (string | number)[], params: RouteParams = {}): string {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(params)) {
    if (value !== undefined) {
      query.set(name, String(value));
    }
  }
  const path = `#/${segments.map(encodeURIComponent).join("/")}`;
  return query.size === 0 ? path : `${path}?${query}`;
}
