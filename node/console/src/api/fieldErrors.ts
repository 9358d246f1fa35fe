// Turns the server's objection to a field, which is written for programmers, into a sentence about a form's field.

import { ApiError } from "@docent/client";
import { toSentence } from "@/lib/format";
import { nameControls } from "@/lib/hints";

/** The fields whose controls have another name than the API's. */
const FIELD_NOUNS = new Map([
  ["n", "length"],
  ["list", "kind of list"],
  ["window", "period"],
  ["at", "date"],
  ["max", "limit"],
  ["count", "number of places"],
  ["within", "range"],
  ["by", "attribute"],
  ["every", "interval"],
  ["after_events", "number of new events"],
  ["from", "start"],
  ["until", "end"],
  ["published", "date of publication"],
  ["available_from", "start of availability"],
  ["expires_at", "expiry"],
  ["stored_bytes", "limit on stored data"],
  ["model_bytes", "limit on a model’s size"],
  ["requests_per_second", "limit on requests"],
]);

/** What the JSON parser's names of types ask of a value. */
const EXPECTED_VALUES: [RegExp, string][] = [
  [/^u(\d+|size)$/, "a whole number that is neither negative nor too large"],
  [/^i\d+$/, "a whole number"],
  [/^f\d+$/, "a number"],
  [/^a boolean$/, "yes or no"],
  [/^a string$/, "text"],
  [/^a sequence$/, "a list"],
];

/** Names a field by its path, as in "the position of pin 1" for `draft.pins[0].position`. */
function nameField(path: string): string {
  const attribute = /(?:^|\.)attributes\.(.+)/.exec(path)?.[1];
  if (attribute !== undefined) {
    return `the attribute ${attribute}`;
  }
  const entries = Array.from(path.matchAll(/(\w+)\[(\d+)\]/g), ([, list = "", index]) => {
    return `${list.replace(/ies$/, "y").replace(/s$/, "").replaceAll("_", " ")} ${Number(index) + 1}`;
  });
  const leaf = path.split(".").at(-1) ?? "";
  const own = leaf.endsWith("]") ? [] : [`the ${FIELD_NOUNS.get(leaf) ?? leaf.replaceAll("_", " ")}`];
  return [...own, ...entries.reverse()].join(" of ");
}

/** Returns the message with the field's name as its subject, or undefined if it has another subject. */
function restate(message: string, path: string): string | undefined {
  const name = nameField(path);
  const expected = /^(?:invalid (?:type|value)|unknown variant).*, expected (.+)$/s.exec(message)?.[1];
  if (expected !== undefined) {
    return `${name} must be ${EXPECTED_VALUES.find(([type]) => type.test(expected))?.[1] ?? expected}`;
  }
  if (message.startsWith("missing field")) {
    return `${name} is required`;
  }
  // A message may begin with the whole path, or with any end of it.
  const [subject = "", ...predicate] = message.split(" ");
  const isAboutField = `.${path}`.endsWith(`.${subject}`) && /^(is|has|must|needs)$/.test(predicate[0] ?? "");
  return isAboutField ? [name, ...predicate].join(" ") : undefined;
}

/** Returns an error's message as a sentence. Unless it is shown at its field, it names the field. */
export function describeMistake(error: Error, { isAtField = false } = {}): string {
  // This position is in the request, which the viewer never sees.
  const message = nameControls(error.message.replace(/ at line \d+ column \d+$/, ""));
  const path = error instanceof ApiError && error.kind === "invalid" ? error.field : undefined;
  if (path === undefined || path === "body") {
    return toSentence(message);
  }
  const name = nameField(path);
  const needsName = !isAtField && !message.includes(name.replace(/^the /, ""));
  return toSentence(restate(message, path) ?? (needsName ? `check ${name}: ${message}` : message));
}

export interface FieldError {
  /** Within the scenario, such as `pins[0].position`. */
  path: string;
  message: string;
}

/** `prefix` is what the server may put before the path: `draft.` in a preview, and the name with a dot in a save. */
export function toFieldError(error: Error | undefined, prefix: string): FieldError | undefined {
  if (!(error instanceof ApiError) || error.field === undefined) {
    return undefined;
  }
  const path = error.field.startsWith(prefix) ? error.field.slice(prefix.length) : error.field;
  return { path, message: describeMistake(error, { isAtField: true }) };
}
