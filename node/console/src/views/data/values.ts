// Formats the values of items, users and events.

import type { AttributeValue, Timestamp } from "@docent/client";
import { formatDay, formatPrice, formatTime, NO_VALUE } from "@/lib/format";

/** An attribute can hold an embedding of over a thousand numbers. */
const MAX_SHOWN_ELEMENTS = 12;

/** The context entries with this prefix are Docent's own. Those that hold the shop's data are shown without it. */
const INTERNAL_PREFIX = "docent.";
const SHOWN_INTERNAL_KEYS = ["docent.currency", "docent.store"];

const DAY_MS = 86_400_000;
const PRICE_NAME = /(^|_)price$/;

export function formatAttribute(name: string, value: AttributeValue): string {
  if (!Array.isArray(value)) {
    return PRICE_NAME.test(name) ? formatPrice(value) : String(value);
  }
  const shown = value.slice(0, MAX_SHOWN_ELEMENTS).join(", ");
  return value.length > MAX_SHOWN_ELEMENTS ? `${shown} and ${value.length - MAX_SHOWN_ELEMENTS} more` : shown;
}

/** Formats several attributes on one line, as in "price: 9.50 · brand: Leaf". */
export function formatAttributes(attributes: Record<string, AttributeValue> = {}): string {
  const pairs = Object.entries(attributes).map(([name, value]) => `${name}: ${formatAttribute(name, value)}`);
  return pairs.join(" · ") || NO_VALUE;
}

/** Formats an event's context without Docent's own marks. */
export function formatContext(context: Record<string, AttributeValue> = {}): string {
  const shown = Object.entries(context).filter(
    ([name]) => !name.startsWith(INTERNAL_PREFIX) || SHOWN_INTERNAL_KEYS.includes(name),
  );
  return formatAttributes(Object.fromEntries(shown.map(([name, value]) => [name.replace(/^docent\./, ""), value])));
}

/**
 * Formats a time of the API, which is RFC 3339 text or milliseconds since 1970. A date without a time is stored as
 * midnight in UTC, which in America would be shown as the day before.
 */
export function formatTimestamp(timestamp: Timestamp | null | undefined): string | undefined {
  if (timestamp == null) {
    return undefined;
  }
  const timeMs = new Date(timestamp).getTime();
  return timeMs % DAY_MS === 0 ? formatDay(timeMs) : formatTime(timeMs);
}
