// Converts between a filter's text and the comparisons that the form shows. The text is what is stored, so a filter
// that is more than comparisons joined by `and` is never rewritten.

/** An operator that ends in `item` compares with the same field of the page's product, and takes no value. */
export const OPERATOR_LABELS = {
  "==": "is",
  "!=": "is not",
  "<": "is below",
  "<=": "is at most",
  ">=": "is at least",
  ">": "is above",
  under: "is within",
  contains: "has the words",
  "not contains": "lacks the words",
  "== item": "is that of the page’s product",
  "!= item": "is not that of the page’s product",
  "< item": "is below that of the page’s product",
  "> item": "is above that of the page’s product",
};

export type Operator = keyof typeof OPERATOR_LABELS;

export interface Clause {
  /** As a filter names it, with any backticks. */
  field: string;
  operator: Operator;
  /** As a filter writes it, with any quotes. While it is empty, the server refuses the filter. */
  literal: string;
}

const FIELD = /(?:item\.|user\.)?(?:`[^`]+`|[A-Za-z_]\w*)/.source;
const OPERATOR = /[=!<>]=|[<>]|\b(?:under|contains|not contains)\b/.source;
const NUMBER = /-?\d+(?:\.\d+)?/.source;
const QUOTED = /"(?:[^"\\]|\\["\\])+"|'(?:[^'\\]|\\['\\])+'/.source;
const LITERAL = `${QUOTED}|${NUMBER}|true|false|item\\.${FIELD}`;
const CLAUSE = new RegExp(`^(${FIELD})(?:\\s*(${OPERATOR})\\s*(${LITERAL})?)?(?:\\s+and\\s+|$)`);

/** Returns undefined for a filter that can only be edited as text. */
export function parseClauses(text: string): Clause[] | undefined {
  const clauses: Clause[] = [];
  let rest = text.trim();
  while (rest !== "") {
    const match = CLAUSE.exec(rest);
    if (match === null) {
      return undefined;
    }
    const [matched, field = "", operator, literal = ""] = match;
    if (operator === undefined) {
      clauses.push({ field, operator: "==", literal: "true" });
    } else if (!literal.startsWith("item.")) {
      clauses.push({ field, operator: operator as Operator, literal });
    } else if (literal === `item.${field}` && `${operator} item` in OPERATOR_LABELS) {
      clauses.push({ field, operator: `${operator} item` as Operator, literal: "" });
    } else {
      return undefined;
    }
    rest = rest.slice(matched.length);
  }
  return clauses;
}

export function takesValue(operator: Operator): boolean {
  return !operator.endsWith("item");
}

export function lacksValue({ operator, literal }: Clause): boolean {
  return takesValue(operator) && literal === "";
}

export function formatClauses(clauses: Clause[]): string {
  return clauses.map(formatClause).join(" and ");
}

function formatClause({ field, operator, literal }: Clause): string {
  return takesValue(operator) ? `${field} ${operator} ${literal}`.trim() : `${field} ${operator}.${field}`;
}

export function isNumber(text: string): boolean {
  return new RegExp(`^${NUMBER}$`).test(text);
}

export function isFlag(text: string): boolean {
  return text === "true" || text === "false";
}

const FLAG_WORDS = new Map([
  ["yes", "true"],
  ["true", "true"],
  ["no", "false"],
  ["false", "false"],
]);

/** Reads "9,50" and "yes" as people mean them. A comma before three digits may separate thousands, so it stays. */
export function toApiSpelling(text: string, type: string): string {
  if (type === "number") {
    return text.trim().replace(/^(-?\d+),(\d{1,2})$/, "$1.$2");
  }
  return type === "flag" ? (FLAG_WORDS.get(text.trim().toLowerCase()) ?? text) : text;
}

/** Writes a typed value as a literal for a field with a type of the schema, such as `number`. */
export function toLiteral(text: string, type: string): string {
  const value = toApiSpelling(text, type);
  const isBare = value === "" || (type === "number" && isNumber(value)) || (type === "flag" && isFlag(value));
  return isBare ? value : `"${value.replace(/["\\]/g, "\\$&")}"`;
}

export function fromLiteral(literal: string): string {
  return /^["']/.test(literal) ? literal.slice(1, -1).replace(/\\(.)/g, "$1") : literal;
}
