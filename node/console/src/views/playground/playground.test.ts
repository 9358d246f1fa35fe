// Tests the playground's logic that needs no browser.

import { execFileSync } from "node:child_process";
import { expect, test } from "vitest";
import { toApplicationRequest, toCurlCommand } from "./curlCommand";
import { locateMistake } from "./filterError";
import { buildQuery, type ListSubject } from "./listRequest";

test("a mistake is found by its line, and by its column in code points", () => {
  const mistake = locateMistake('a and\nb == "🙂" & c', "line 2, column 10: expected and");
  expect(mistake).toEqual({ before: 'b == "🙂" ', at: "&", after: " c" });
});

const SUBJECT: ListSubject = { mode: "user", userId: " ada ", items: [{ id: "mug" }], text: "tea" };

test("a scenario's kind of list, fallback and length reach the server, with what a page would send", () => {
  const rules = { list: "similar", fallback: "popular", n: 3 } as const;
  expect(buildQuery(SUBJECT, { scenarioName: "alike", rules: { ...rules, revision: 2 } })).toEqual({
    draft: rules,
    request: { scenario: "alike", user_id: "ada", item_id: "mug" },
  });
});

test("a list gets no input whose control is hidden, and waits for the one that it needs", () => {
  expect(buildQuery(SUBJECT, { rules: { list: "popular" } })?.request).toEqual({});
  expect(buildQuery({ ...SUBJECT, items: [] }, { rules: { list: "similar" } })).toBe(undefined);
});

test("a command names a scenario only while the rules are the saved ones", () => {
  const saved = { list: "popular", n: 3, revision: 1 } as const;
  const query = buildQuery(SUBJECT, { scenarioName: "top", rules: saved })!;
  expect(toApplicationRequest(query, saved)).toEqual({ scenario: "top", user_id: "ada", item_id: "mug" });
  expect(toApplicationRequest(query, { ...saved, n: 4 })).toBe(undefined);
  const unnamed = buildQuery(SUBJECT, { rules: { list: "similar", n: 5 } })!;
  expect(toApplicationRequest(unnamed, undefined)).toEqual({ list: "similar", n: 5, item_id: "mug" });
});

test("a shell passes the request of a curl command on unchanged", () => {
  const request = { user_id: "o'brien $(id) `id`", filter: "brand == 'Leaf'" };
  const command = toCurlCommand(request, { url: "http://127.0.0.1/v1/recommend", needsKey: true });
  const output = execFileSync("sh", ["-c", `DOCENT_KEY=secret; curl() { printf '%s\\n' "$@"; }; ${command}`]);
  const curlArguments = output.toString().trimEnd().split("\n");
  expect(curlArguments).toContain("Authorization: Bearer secret");
  expect(JSON.parse(curlArguments.at(-1)!)).toEqual(request);
});
