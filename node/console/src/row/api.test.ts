// Tests in which calls a row reports its events.

import { afterEach, beforeEach, expect, it, vi } from "vitest";
import { EventReporter } from "./api";

vi.mock("./visitor", () => ({ readVisitorId: () => "ada", randomId: () => "id" }));

const ORIGIN = { user_id: "ada", recommendation_id: "r1" };
const IMPRESSION = { ...ORIGIN, type: "impression", item_id: "lamp", position: 1 };

let reporter: EventReporter;
let accepted: object[];

beforeEach(() => {
  reporter = new EventReporter({ scriptUrl: "https://docent.example/row.js", key: "key", visitorId: "ada" });
  accepted = [];
  const page = new EventTarget();
  vi.useFakeTimers();
  vi.stubGlobal("document", page);
  vi.stubGlobal("addEventListener", page.addEventListener.bind(page));
  vi.stubGlobal("removeEventListener", page.removeEventListener.bind(page));
  vi.stubGlobal("fetch", async (_: URL, request: { body: string }) => {
    accepted.push(JSON.parse(request.body));
    return Response.json({});
  });
});

afterEach(() => {
  vi.useRealTimers();
  vi.unstubAllGlobals();
});

it("items that come into view one after the other share one deferred call", () => {
  reporter.track(IMPRESSION);
  vi.advanceTimersByTime(300);
  reporter.track({ ...IMPRESSION, item_id: "rug", position: 3 });
  vi.runAllTimers();
  const impressions = [{ ...ORIGIN, session_id: "ada", item_ids: ["lamp", "rug"], positions: [1, 3] }];
  expect(accepted).toEqual([{ events: [], impressions, defer: true }]);
});

it.each(["click", "pagehide", "visibilitychange"])("%s sends everything at once, in one call", (cause) => {
  const events = cause === "click" ? [{ ...IMPRESSION, type: "click" }] : [];
  [IMPRESSION, ...events].forEach((event) => reporter.track(event));
  document.dispatchEvent(new Event(cause));
  expect(accepted).toMatchObject([{ events, impressions: [{ item_ids: ["lamp"] }], defer: false }]);
});
