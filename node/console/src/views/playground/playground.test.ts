// Tests the playground's logic that needs no browser.

import { execFileSync } from "node:child_process";
import { expect, test } from "vitest";
import { locateMistake } from "./filterError";
import { buildRequest, type ListSubject, toCurlCommand } from "./listRequest";

test("a mistake is found by its line, and by its column in code points", () => {
  const mistake = locateMistake('a and\nb == "🙂" & c', "line 2, column 10: expected and");
  expect(mistake).toEqual({ before: 'b == "🙂" ', at: "&", after: " c" });
});

test("a scenario's kind of list and fallback stay out of the request", () => {
  const subject: ListSubject = { kind: "user", userId: "ada", items: [], window: "", itemCount: 5 };
  expect(buildRequest(subject, { list: "similar", fallback: "popular" })).toEqual({ user_id: "ada", n: 5 });
});

test("a shell passes the request of a curl command on unchanged", () => {
  const request = { user_id: "o'brien $(id) `id`", filter: "brand == 'Leaf'" };
  const command = toCurlCommand(request, { baseUrl: "http://127.0.0.1", needsKey: true, version: undefined });
  const output = execFileSync("sh", ["-c", `DOCENT_KEY=secret; curl() { printf '%s\\n' "$@"; }; ${command}`]);
  const curlArguments = output.toString().trimEnd().split("\n");
  expect(curlArguments).toContain("Authorization: Bearer secret");
  expect(JSON.parse(curlArguments.at(-1)!)).toEqual(request);
});
