// The visitor's consent and id. The id is in a cookie of the shop, so that its backend receives it with an order.

const COOKIE_NAME = "docent_visitor";
const COOKIE_LIFETIME_SECONDS = 180 * 24 * 3600;
const COOKIE_PATTERN = new RegExp(`(?:^|; )${COOKIE_NAME}=([0-9a-f]{32})(?:;|$)`);

/** These are called when the page has stated the visitor's consent, and when the id was renewed. */
export const consentListeners = new Set<() => void>();

/** Returns 128 random bits in hexadecimal. `crypto.randomUUID` is missing on pages without HTTPS. */
export function randomId(): string {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** Returns the visitor's id, which exists only with consent. It is not cached, because another tab may delete it. */
export function readVisitorId(): string | undefined {
  try {
    return COOKIE_PATTERN.exec(document.cookie)?.[1];
  } catch {
    // A sandboxed frame has no cookies.
    return undefined;
  }
}

/** Replaces an id under which Docent stores nothing more, unless another tab or a withdrawal of consent came first. */
export function renewVisitorId(mergedId: string): void {
  if (readVisitorId() === mergedId) {
    writeCookie(randomId(), COOKIE_LIFETIME_SECONDS);
  }
  consentListeners.forEach((listener) => listener());
}

/** Applies `<html data-docent-consent>` now and whenever it is set. Without the attribute, the last choice stands. */
export function followConsent(): void {
  applyConsent();
  new MutationObserver(applyConsent).observe(document.documentElement, { attributeFilter: ["data-docent-consent"] });
}

function applyConsent(): void {
  const consent = document.documentElement.dataset.docentConsent;
  if (consent === undefined) {
    return;
  }
  if (consent !== "granted") {
    writeCookie("", 0);
  } else if (readVisitorId() === undefined) {
    writeCookie(randomId(), COOKIE_LIFETIME_SECONDS);
  }
  consentListeners.forEach((listener) => listener());
}

function writeCookie(value: string, lifetimeSeconds: number): void {
  const secure = location.protocol === "https:" ? "; Secure" : "";
  try {
    document.cookie = `${COOKIE_NAME}=${value}; Max-Age=${lifetimeSeconds}; Path=/; SameSite=Lax${secure}`;
  } catch {
    // Without cookies, the visitor stays anonymous.
  }
}
