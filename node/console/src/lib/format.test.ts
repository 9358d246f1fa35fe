// Tests the formatting of numbers, times and messages.

import { expect, test } from "vitest";
import { formatBytes, formatRelativeTime, toSentence } from "./format";

test("a message becomes a sentence without changing a name that it starts with", () => {
  expect(toSentence("node 103 is down")).toBe("Node 103 is down.");
  expect(toSentence("users/3 has no leader.")).toBe("users/3 has no leader.");
  expect(toSentence("http://127.0.0.1 does not answer")).toBe("http://127.0.0.1 does not answer.");
  expect(toSentence("user_id: too long")).toBe("user_id: too long.");
});

test("a clock that is slightly ahead does not put a figure in the future", () => {
  expect(formatRelativeTime(103_000, 100_000)).toBe("just now");
  expect(formatRelativeTime(55_000, 100_000)).toBe("45 s ago");
  expect(formatRelativeTime(3 * 86_400_000, 0)).toBe("in 3 days");
});

test("sizes use binary units", () => {
  expect([0, 1023, 1536, 3 * 2 ** 30].map(formatBytes)).toEqual(["0 B", "1023 B", "1.5 KiB", "3.0 GiB"]);
});
