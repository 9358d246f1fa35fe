// Tests which change the form of an item makes.

import { expect, test } from "vitest";
import { findConflicts, toItemChange, toItemForm } from "./itemForm";

const ITEM = {
  title: "Mug",
  categories: ["Cups, large"],
  published: "2026-03-01T10:20:30Z",
  attributes: { price: 9.5, colors: ["red, dark", "blue"], sizes: ["S"], code: "007" },
};

test("an untouched form changes nothing, not even what it cannot show exactly", () => {
  expect(toItemChange(ITEM, toItemForm(ITEM))).toEqual({});
});

test("attributes are changed, added and removed, and keep their types", () => {
  const attributes = [
    { name: "price", text: "12,50" },
    { name: "colors", text: "red, dark, blue" },
    { name: "sizes", text: "S, M" },
    { name: " in_stock", text: "yes" },
  ];
  expect(toItemChange(ITEM, { ...toItemForm(ITEM), published: "", attributes }, { in_stock: "flag" })).toEqual({
    published: null,
    attributes: { price: "12.50", sizes: ["S", "M"], code: null, in_stock: "true" },
  });
});

test("only a field that both have changed is a conflict", () => {
  const current = { ...ITEM, title: "Cup", attributes: { ...ITEM.attributes, price: 8 } };
  expect(findConflicts({ description: "Big", attributes: { price: "7", code: null } }, ITEM, current)).toEqual([
    "price",
  ]);
});
