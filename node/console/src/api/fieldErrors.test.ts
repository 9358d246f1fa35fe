// Tests that the server's objections become sentences about their field.

import { ApiError } from "@docent/client";
import { expect, test } from "vitest";
import { describeMistake } from "./fieldErrors";

const invalid = (field: string, message: string) => new ApiError(400, { kind: "invalid", field, message });

test.each([
  ["draft.n", "n is 5000; it must be at most 1000", "The length is 5000; it must be at most 1000."],
  [
    "home.caps[1].max",
    "invalid type: floating point `1.5`, expected i64 at line 1 column 77",
    "The limit of cap 2 must be a whole number.",
  ],
  ["arms[0].name", "missing field `name` at line 1 column 9", "The name of arm 1 is required."],
  ["every", '"soon" is not a duration', 'Check the interval: "soon" is not a duration.'],
])("an objection to %s names that field", (field, message, sentence) => {
  expect(describeMistake(invalid(field, message))).toBe(sentence);
});

test("a message that is shown at its field keeps its beginning, which locates a mistake in a filter", () => {
  expect(describeMistake(invalid("filter", "column 5: expected and"), { isAtField: true })).toBe(
    "Column 5: expected and.",
  );
});
