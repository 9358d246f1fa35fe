// Converts between the API's times and the text of a `datetime-local` field, which is in the viewer's time zone.

import type { Timestamp } from "@docent/client";

export function toLocalText(timestamp: Timestamp | null | undefined): string {
  const time = new Date(timestamp ?? NaN);
  const shifted = new Date(time.getTime() - time.getTimezoneOffset() * 60_000);
  return Number.isNaN(shifted.getTime()) ? "" : shifted.toISOString().slice(0, 16);
}

export function fromLocalText(text: string): string | undefined {
  const time = new Date(text);
  return Number.isNaN(time.getTime()) ? undefined : time.toISOString();
}

/** Returns 23:59 of a local day. Midnight would show the date of the day after. */
export function endOfDay(daysAhead: number, now = new Date()): string {
  return new Date(now.getFullYear(), now.getMonth(), now.getDate() + daysAhead, 23, 59).toISOString();
}
