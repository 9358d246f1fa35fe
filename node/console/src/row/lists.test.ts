// Tests in which calls the rows of a page get their lists.

import { beforeEach, expect, it, vi } from "vitest";
import { post } from "./api";
import { loadLists } from "./lists";

vi.mock("./api", () => ({ post: vi.fn() }));

function query(key: string, scenario: string, cart = "") {
  const connection = { scriptUrl: "", key, visitorId: "ada" };
  return { options: { key, scenario, cart }, connection, userId: "ada", onList: vi.fn(), onError: vi.fn() };
}

// In this node, lists hold their scenario's name.
beforeEach(() => {
  vi.mocked(post).mockReset();
  vi.mocked(post).mockImplementation(async (_connection, _path, body) => {
    const { rows } = body as { rows: { scenario: string }[] };
    if (rows.some((row) => row.scenario === "private")) {
      throw new Error("not allowed", { cause: 403 });
    }
    return { results: rows.map((row) => ({ answer: { items: [{ id: row.scenario }] } })) };
  });
});

it("rows share a call for each key, and a later call excludes the items of earlier ones", async () => {
  await loadLists([query("one", "a"), query("two", "b"), query("one", "c")], { shownIds: [] });
  expect(vi.mocked(post).mock.calls.map((call) => call[2])).toMatchObject([
    { rows: [{ scenario: "a" }, { scenario: "c" }] },
    { rows: [{ scenario: "b", exclude_ids: ["a", "c"] }] },
  ]);
});

it.each([query("one", "private"), query("one", "b", "[")])("a row with wrong options fails alone", async (wrong) => {
  const right = query("one", "a");
  await loadLists([wrong, right], { shownIds: [] });
  expect(wrong.onError).toHaveBeenCalledOnce();
  expect(right.onList).toHaveBeenCalledOnce();
});
