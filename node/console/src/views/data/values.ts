// Formats the values of items, users and events.

import type { AttributeValue, Timestamp } from "@docent/client";
import { formatTime, NO_VALUE } from "@/lib/format";

/** An attribute can hold an embedding of over a thousand numbers. */
const MAX_SHOWN_ELEMENTS = 12;

const ORDER_MARKS = ["docent.line", "docent.revision"];

export function formatAttribute(value: AttributeValue): string {
  if (!Array.isArray(value)) {
    return String(value);
  }
  const shown = value.slice(0, MAX_SHOWN_ELEMENTS).join(", ");
  return value.length > MAX_SHOWN_ELEMENTS ? `${shown} and ${value.length - MAX_SHOWN_ELEMENTS} more` : shown;
}

/** Formats several attributes on one line, as in "price: 9.5 · brand: Leaf". */
export function formatAttributes(attributes: Record<string, AttributeValue> = {}): string {
  const pairs = Object.entries(attributes).map(([name, value]) => `${name}: ${formatAttribute(value)}`);
  return pairs.join(" · ") || NO_VALUE;
}

/** Formats an event's context without the marks by which Docent tells the copies of an order apart. */
export function formatContext({
  "docent.currency": currency,
  ...context
}: Record<string, AttributeValue> = {}): string {
  const own = Object.fromEntries(Object.entries(context).filter(([name]) => !ORDER_MARKS.includes(name)));
  return formatAttributes(currency === undefined ? own : { currency, ...own });
}

/** Formats a time of the API, which is RFC 3339 text or milliseconds since 1970. */
export function formatTimestamp(timestamp: Timestamp | null | undefined): string | undefined {
  return timestamp == null ? undefined : formatTime(new Date(timestamp).getTime());
}
