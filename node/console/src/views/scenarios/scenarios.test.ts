// Tests the conversions behind the scenario editor.

import { afterEach, expect, test, vi } from "vitest";
import { findChangedOptions, reapplyChanges } from "./changes";
import { formatClauses, fromLiteral, parseClauses, toLiteral } from "./clauses";
import { endOfDay, fromLocalText, toLocalText } from "./localTime";
import { completeExpression, listConditionFields, listFieldChoices, listItemFields } from "./ruleFields";

afterEach(() => {
  vi.unstubAllEnvs();
});

test("comparisons keep their text, also while a value is missing", () => {
  const text = "brand == and price < item.price and `best before` >= '2030-01-01' and title not contains";
  expect(parseClauses(text)?.length).toBe(4);
  expect(formatClauses(parseClauses(text)!)).toBe(text);
});

test("a filter that the lists cannot express is left as text", () => {
  for (const text of ["a or b", "not sold", "price < item.price * 2", "price < item.cost", 'a != ""', "a < 1e3"]) {
    expect(parseClauses(text)).toBe(undefined);
  }
});

test("a value cannot break out of its quotes, and a numeric id stays text", () => {
  const value = '12" \\" and id != "x';
  const clauses = parseClauses(`size == ${toLiteral(value, "number")}`)!;
  expect(clauses.map(({ literal }) => fromLiteral(literal))).toEqual([value]);
  expect(toLiteral("007", "id")).toBe('"007"');
});

test("a decimal comma and a yes are understood, but a comma that may separate thousands is not guessed", () => {
  expect([toLiteral("9,50", "number"), toLiteral("Yes", "flag")]).toEqual(["9.50", "true"]);
  expect([toLiteral("1,000", "number"), toLiteral("yes", "text")]).toEqual(['"1,000"', '"yes"']);
});

test("text is completed with attributes and with their values", () => {
  const attributes = [{ name: "brand", item_count: 2, values: ["Leaf", "Forge"] }];
  const fields = listItemFields({ categories: [], attributes, sampled_items: 2, is_complete: true });
  expect(completeExpression("a or br", fields)).toEqual(["a or brand"]);
  expect(completeExpression('a or brand == "L', fields)).toEqual(['a or brand == "Leaf"']);
});

test("no two fields have the same label", () => {
  const attributes = ["product", "Product", "category"].map((name) => ({ name, item_count: 1, values: ["a"] }));
  const itemFields = listItemFields({ categories: [], attributes, sampled_items: 1, is_complete: true });
  for (const fields of [itemFields, listConditionFields(itemFields)]) {
    expect(new Set(listFieldChoices(fields).map(({ label }) => label)).size).toBe(fields.length);
  }
});

test("dates are local, also across a change of the clocks", () => {
  vi.stubEnv("TZ", "Europe/Berlin");
  const until = endOfDay(1, new Date("2026-03-28T12:00:00Z"));
  expect(until).toBe("2026-03-29T21:59:00.000Z");
  expect(toLocalText(until)).toBe("2026-03-29T23:59");
  expect(fromLocalText("2026-03-29T23:59")).toBe(until);
});

test("kept changes leave a colleague's other changes in place", () => {
  const merged = reapplyChanges({ n: 4, filter: "a" }, { n: 6 }, { n: 5, filter: "a", diversity: 0.5, revision: 2 });
  expect(findChangedOptions(merged, { n: 6, diversity: 0.5 })).toEqual([]);
});
