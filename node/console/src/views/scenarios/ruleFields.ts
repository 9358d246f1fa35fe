// The fields that rules can name, with the operators and values that the form suggests for each.

import type { ItemFieldsResponse } from "@docent/client";
import { formatName } from "@/lib/format";
import { isFlag, isNumber, type Operator, takesValue, toLiteral } from "./clauses";

export interface RuleField {
  /** As a filter names it. */
  name: string;
  /** A type of the schema, or `id`, `title` or `category`. */
  type: string;
  values: string[];
}

const BUILT_IN_NAME = /^(id|item_id|title|category|categories|published|available_from|expires_at|popularity)$/;
const KEYWORD = /^(and|or|not|in|has|all|distance|history|now|true|false)$/i;
const MAX_COMPLETIONS = 50;

function quoteName(name: string): string {
  const isPlain = /^[a-z_]\w*$/i.test(name) && !BUILT_IN_NAME.test(name) && !KEYWORD.test(name);
  return isPlain ? name : `\`${name}\``;
}

function guessType(values: string[]): string {
  if (values.length === 0) {
    return "text";
  }
  if (values.every(isFlag)) {
    return "flag";
  }
  return values.every(isNumber) ? "number" : "text";
}

function isComparable({ type }: RuleField): boolean {
  return type !== "place" && !type.startsWith("vector");
}

/** Lists the fields of the listed items. Without a sample, there are only the built-in ones. */
export function listItemFields(sample: ItemFieldsResponse | undefined): RuleField[] {
  const attributes = (sample?.attributes ?? []).map(({ name, declared_type, values }) => ({
    name: quoteName(name),
    type: declared_type ?? guessType(values),
    values,
  }));
  return [
    { name: "category", type: "category", values: sample?.categories ?? [] },
    { name: "title", type: "title", values: [] },
    { name: "id", type: "id", values: [] },
    ...attributes.filter(isComparable),
    { name: "published", type: "time", values: [] },
  ];
}

/** Lists the fields of the page's product and of the user. `userTypes` are the schema's user attributes. */
export function listConditionFields(itemFields: RuleField[], userTypes: Record<string, string> = {}): RuleField[] {
  const fields = itemFields
    .filter(({ type }) => type !== "title")
    .map((field) => ({ ...field, name: `item.${field.name}` }));
  for (const [name, type] of Object.entries(userTypes)) {
    fields.push({ name: `user.${quoteName(name)}`, type, values: [] });
  }
  return fields.filter(isComparable);
}

/** Turns a field's name into a label, as in "Page’s category". */
export function labelField(name: string): string {
  const withProduct = name.replace(/^(item\.)?id$/, "$1product");
  const withOwner = withProduct.replace(/^item\./, "page’s ").replace(/^user\./, "user’s ");
  return formatName(withOwner.replaceAll("`", ""));
}

/** Labels each field differently. A catalog with variants has an attribute `product`, for example, beside the id. */
export function listFieldChoices(fields: RuleField[]): { value: string; label: string }[] {
  const labels = fields.map(({ name }) => labelField(name));
  return fields.map(({ name }, index) => {
    const label = labels[index]!;
    const isTaken = labels.indexOf(label) < index;
    return { value: name, label: isTaken ? `${label} (attribute ${name})` : label };
  });
}

const TEXT_OPERATORS: Operator[] = ["==", "!=", "== item", "!= item"];
const OPERATORS_BY_TYPE: Record<string, Operator[]> = {
  id: ["==", "!="],
  flag: ["==", "!="],
  title: ["contains", "not contains"],
  category: ["==", "!=", "under", "== item", "!= item"],
  number: ["<", "<=", ">=", ">", "==", "!=", "< item", "> item"],
  time: [">=", "<", "< item", "> item"],
};

/** Returns at least one operator. The first is the default. */
export function listOperators({ name, type }: RuleField): Operator[] {
  const operators = OPERATORS_BY_TYPE[type] ?? TEXT_OPERATORS;
  return /^(item|user)\./.test(name) ? operators.filter(takesValue) : operators;
}

/** Returns the texts that complete the last word of an expression: a value after `==` or `!=`, or else a field. */
export function completeExpression(text: string, fields: RuleField[]): string[] {
  const comparison = /([\w.]+)\s*[=!]=\s*("[^"]*|\w*)$/.exec(text);
  const compared = fields.find(({ name }) => name === comparison?.[1]);
  const begun = comparison?.[2] ?? /[\w.]*$/.exec(text)![0];
  const words = compared?.values.map((value) => toLiteral(value, compared.type)) ?? fields.map(({ name }) => name);
  const before = text.slice(0, text.length - begun.length);
  const matches = words.filter((word) => word.startsWith(begun) && word !== begun);
  return matches.slice(0, MAX_COMPLETIONS).map((word) => before + word);
}
