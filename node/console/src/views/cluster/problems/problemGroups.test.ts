// Tests where the links of problems lead.

import { expect, test, vi } from "vitest";

test("a problem is fixed in its own collection", async () => {
  vi.stubGlobal("location", new URL("http://node/"));
  const { groupProblems } = await import("./problemGroups");
  const problem = { kind: "undeclared_types", message: "", fix: "" } as const;
  const groups = groupProblems(["default", "shop", "shop"].map((collection) => ({ ...problem, collection })));
  expect(groups.map(({ link }) => link.href)).toEqual(["#/data/schema", "http://node/?collection=shop#/data/schema"]);
});
