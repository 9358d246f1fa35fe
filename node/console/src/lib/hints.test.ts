// Tests that hints name controls instead of flags.

import { readdirSync, readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { nameControls } from "./hints";

const READER_SOURCES = new URL("../../../../node/ingest/src/", import.meta.url);

test("a mapping is named by its field", () => {
  expect(nameControls("override with --map timestamp=NAME or --timestamp")).toBe("override with the field “Timestamp”");
  expect(nameControls("as in --map 'item_id=Variant SKU'")).toBe("as in Variant SKU as “Item id”");
});

test("a command stays if the console cannot do its work", () => {
  const message = "to store one, declare it in `[user_attributes]` with `docent schema apply`";
  expect(nameControls(message)).toBe(message);
});

test("no message of the file readers keeps a flag", () => {
  const paths = readdirSync(READER_SOURCES, { recursive: true, encoding: "utf8" });
  const messages = paths.filter((path) => path.endsWith(".rs") && !path.includes("tests")).flatMap(readFlagMessages);
  expect(messages.length).toBeGreaterThan(10);
  // A hint follows its message after a semicolon.
  const rewritten = messages.map((message) => nameControls(`; ${message}`));
  expect(rewritten.filter((text) => /--[a-z]/.test(text))).toEqual([]);
});

/** Returns the string literals of a Rust file that name a flag, with a word in place of each argument. */
function readFlagMessages(path: string): string[] {
  const [source = ""] = readFileSync(new URL(path, READER_SOURCES), "utf8").split("mod tests {");
  const code = source.replace(/^\s*\/\/.*$/gm, "").replace(/\\\n\s*/g, "");
  const literals = Array.from(code.matchAll(/"([^"\n]*--[a-z][^"\n]*)"/g), (match) => match[1]!);
  return literals.map((literal) => literal.replace(/\{[^}]*\}/g, "word"));
}
