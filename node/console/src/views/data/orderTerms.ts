// The labels of what a collection is told about its orders: statuses, columns of amounts, and the time zone.

import type { OrderQuestion, UploadOptions } from "@docent/client";
import type { Choice } from "@/ui";

export const STATUS_MEANINGS: Choice[] = [
  { value: "sale", label: "A sale" },
  { value: "unpaid", label: "Not paid" },
  { value: "cancelled", label: "Cancelled" },
  { value: "returned", label: "Returned" },
];

export const AMOUNT_MEANINGS: Choice[] = [
  { value: "price", label: "The price of one unit" },
  { value: "line_total", label: "The line’s total before discounts" },
  { value: "line_paid", label: "What was paid for the line" },
  { value: "line_discount", label: "The line’s discount" },
  { value: "discount_percent", label: "A discount in percent" },
  { value: "order_discount", label: "The order’s discount" },
  { value: "order_paid", label: "What was paid for the order’s goods" },
  { value: "order_total", label: "The order’s total with shipping and tax" },
  { value: "shipping", label: "Shipping" },
  { value: "tax", label: "Tax" },
  { value: "refund", label: "A refund" },
  { value: "ignore", label: "Nothing that counts" },
];

export function findLabel(choices: Choice[], value: string): string {
  return choices.find((choice) => choice.value === value)?.label ?? value;
}

/** Lists the time zones, starting with the chosen one and the viewer's own. */
export function timeZoneChoices(chosen: string): Choice[] {
  const ownZone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  const zones = new Set([chosen, ownZone, "UTC", ...Intl.supportedValuesOf("timeZone")]);
  return [...zones].filter(Boolean).map((zone) => ({ value: zone, label: zone }));
}

export function isSameQuestion(first: OrderQuestion, second: Pick<OrderQuestion, "kind" | "subject">): boolean {
  return first.kind === second.kind && first.subject === second.subject;
}

/** Returns an empty text if the options do not answer the question. */
export function readAnswer({ kind, subject }: OrderQuestion, options: UploadOptions): string {
  if (kind === "time_zone") {
    return options.time_zone ?? "";
  }
  const answers = (kind === "status" ? options.statuses : options.amounts) ?? {};
  return new Map(Object.entries(answers)).get(subject) ?? "";
}
