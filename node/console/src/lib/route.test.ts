// Tests the conversion between routes and URL fragments.

import { expect, test } from "vitest";
import { hrefTo, parseRoute } from "./route";

test("any id survives as a segment and as a parameter", () => {
  const id = "a/b?c#d %é&=";
  const route = parseRoute(hrefTo(["data", id], { user: id, absent: undefined }));
  expect(route.segments).toEqual(["data", id]);
  expect([...route.params]).toEqual([["user", id]]);
});

test("a malformed fragment is still a route", () => {
  expect(parseRoute("#/data/%E0%").segments).toEqual(["data", "%E0%"]);
  expect(parseRoute("").segments).toEqual([]);
});
