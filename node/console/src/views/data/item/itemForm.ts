// The values of the form that edits an item, and the change that they make.

import type { AttributeValue, Item, ItemChange } from "@docent/client";
import { isNumber, toApiSpelling } from "@/views/scenarios/clauses";
import { fromLocalText, toLocalText } from "@/views/scenarios/localTime";

export const TIME_FIELDS = ["published", "available_from", "expires_at"] as const;

export interface AttributeRow {
  name: string;
  /** The elements of a list have commas between them. */
  text: string;
}

/** The times are those of a `datetime-local` field. */
export interface ItemForm extends Record<(typeof TIME_FIELDS)[number], string> {
  title: string;
  description: string;
  /** One on each line, because a category may contain a comma. */
  categories: string;
  attributes: AttributeRow[];
}

export function toItemForm(item: Item): ItemForm {
  return {
    title: item.title ?? "",
    description: item.description ?? "",
    categories: item.categories?.join("\n") ?? "",
    published: toLocalText(item.published),
    available_from: toLocalText(item.available_from),
    expires_at: toLocalText(item.expires_at),
    attributes: Object.entries(item.attributes ?? {}).map(([name, value]) => ({
      name,
      text: [value].flat().join(", "),
    })),
  };
}

/**
 * Returns only what the viewer has changed, so that every other value keeps its exact form and a feed's later updates.
 * `types` are the schema's types of item attributes.
 */
export function toItemChange(item: Item, form: ItemForm, types: Record<string, string> = {}): ItemChange {
  const before = toItemForm(item);
  const change: ItemChange = {};
  for (const field of ["title", "description"] as const) {
    if (form[field] !== before[field]) {
      change[field] = form[field].trim() || null;
    }
  }
  if (form.categories !== before.categories) {
    change.categories = splitAt("\n", form.categories);
  }
  for (const field of TIME_FIELDS) {
    if (form[field] !== before[field]) {
      change[field] = fromLocalText(form[field]) ?? null;
    }
  }

  const oldTexts = new Map(before.attributes.map(({ name, text }) => [name, text]));
  const newTexts = new Map(form.attributes.map(({ name, text }) => [name.trim(), text]));
  const attributes = new Map<string, AttributeValue | null>();
  for (const name of new Set([...oldTexts.keys(), ...newTexts.keys()])) {
    const text = newTexts.get(name) ?? "";
    if (newTexts.get(name) !== oldTexts.get(name)) {
      const type = Object.hasOwn(types, name) ? types[name] : guessType(item.attributes?.[name]);
      attributes.set(name, text.trim() === "" ? null : toValue(text.trim(), type));
    }
  }
  return attributes.size === 0 ? change : { ...change, attributes: Object.fromEntries(attributes) };
}

/** Returns the fields and attributes of a change in which somebody else has made `current` differ from `opened`. */
export function findConflicts(change: ItemChange, opened: Item, current: Item): string[] {
  const { attributes = {}, ...fields } = change;
  const differs = (read: (item: Item) => unknown) => JSON.stringify(read(opened)) !== JSON.stringify(read(current));
  return [
    ...Object.keys(fields).filter((field) => differs((item) => item[field as keyof Item])),
    ...Object.keys(attributes).filter((name) => differs((item) => item.attributes?.[name])),
  ];
}

function splitAt(separator: string, text: string): string[] {
  const parts = text.split(separator).map((part) => part.trim());
  return parts.filter((part) => part !== "");
}

/** An undeclared attribute keeps the type of its value. */
function guessType(value: AttributeValue | undefined): string {
  if (Array.isArray(value)) {
    return typeof value[0] === "number" ? "vector" : "tags";
  }
  if (typeof value === "boolean") {
    return "flag";
  }
  return typeof value === "number" || (typeof value === "string" && isNumber(value)) ? "number" : "text";
}

/** Text that does not fit its type is sent as it is, so that the server can say what is wrong with it. */
function toValue(text: string, type = "text"): AttributeValue {
  if (type === "tags") {
    return splitAt(",", text);
  }
  if (type === "place" || type.startsWith("vector")) {
    const numbers = splitAt(",", text).map(Number);
    return numbers.every(Number.isFinite) ? numbers : text;
  }
  return toApiSpelling(text, type);
}
