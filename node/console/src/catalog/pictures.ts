// Finds an item's picture among its attributes, and decides whether the browser may load it.

import type { Item } from "@docent/client";
import { reloadKeepingForms } from "@/lib/reload";
import { PICTURE_ATTRIBUTES } from "@/row/attributes";

/** The node adds the origins in this cookie to the page's content security policy, up to the same limit. */
const ORIGINS_COOKIE = "docent_picture_origins=";
const MAX_VIEWER_ORIGINS = 16;

/** The origins that the viewer had allowed when the page was loaded, and so received its policy. */
export const VIEWER_ORIGINS = readViewerOrigins();

function readViewerOrigins(): string[] {
  const cookie = document.cookie.split("; ").find((entry) => entry.startsWith(ORIGINS_COOKIE));
  return cookie?.slice(ORIGINS_COOKIE.length).split("|") ?? [];
}

/** Allows pictures from these origins until the browser is closed. A policy changes only when its page is reloaded. */
export function allowOriginsAndReload(origins: string[]): void {
  // A URL's host may have a semicolon, by which an item could set the cookie's attributes.
  const plainOrigins = origins.filter((origin) => !origin.includes(";"));
  const allowed = [...plainOrigins, ...readViewerOrigins()].slice(0, MAX_VIEWER_ORIGINS);
  document.cookie = `${ORIGINS_COOKIE}${allowed.join("|")}; SameSite=Lax`;
  reloadKeepingForms();
}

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
