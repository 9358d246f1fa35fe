// Tests the delivery of events against scripted servers: retries, the queue, and the end of a process.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { inspect } from "node:util";
import { DeliveryError, DocentClient, TimeoutError } from "../dist/node.js";
import { acceptAll, DEAD_NODE, eventually, failWith, runNode, startServer } from "./support.mjs";

const NEVER_MS = 3_600_000;

const view = (item_id) => ({ user_id: "ada", item_id });
const views = (count) => Array.from({ length: count }, (_, index) => view(`i${index}`));
const itemsOf = (events) => events.map((event) => event.item_id);
const failedResult = (outcome, kind, field) => ({ outcome, error: { kind, message: `scripted ${kind}`, field } });

/** Returns a client, and the list to which its errors are added. */
function connect(nodes, options) {
  const errors = [];
  return { client: new DocentClient({ nodes, onError: (error) => errors.push(error), ...options }), errors };
}

describe("tracked impressions", { concurrency: true }, () => {
  const origin = { user_id: "ada", session_id: "s1", recommendation_id: "r1" };
  const impression = (item_id, position, fields) => ({ ...origin, type: "impression", item_id, position, ...fields });

  /** Tracks events, expects that all are delivered, and returns the bodies of the requests. */
  async function deliver(context, events, script) {
    const server = await startServer(context, script);
    const { client, errors } = connect(server.url, { flushIntervalMs: 1 });
    events.forEach((event) => client.events.track(event));
    await eventually(() => assert.equal(client.events.counts.queued, 0));
    assert.deepEqual([client.events.counts.delivered, errors], [events.length, []]);
    return server.requests.map((request) => request.body);
  }

  it("are packed by list unless that loses a field, and a backend defers nothing", async (context) => {
    const plain = [view("v"), impression("d", 4, { event_id: "e" }), impression("e", 5, { context: { a: 1 } })];
    const events = [impression("a", 1), ...plain, impression("b", 2, { user_id: "ben" }), impression("c", 3)];
    const [body] = await deliver(context, events, acceptAll);
    assert.deepEqual([itemsOf(body.events), body.defer], [["v", "d", "e"], undefined]);
    const [first, second] = body.impressions;
    assert.deepEqual(first, { ...origin, item_ids: ["a", "c"], positions: [1, 3], timestamp: first.timestamp });
    assert.deepEqual([second.user_id, second.item_ids], ["ben", ["b"]]);
  });

  it("are repeated packed after an unknown outcome, and as events after a rejection", async (context) => {
    const responses = [
      [{ outcome: "accepted" }, failedResult("unknown", "unknown")],
      [failedResult("rejected", "invalid")],
    ];
    const script = (request) => (responses[0] ? { results: responses.shift(), warnings: [] } : acceptAll(request));
    const [first, second, third] = await deliver(context, [impression("a", 1), view("v"), impression("b", 2)], script);
    assert.deepEqual(second, { events: [], impressions: first.impressions });
    assert.deepEqual(itemsOf(third.events), ["a", "b"]);
  });

  it("are repeated as events after a refusal, so that the next error names the invalid one", async (context) => {
    const script = (request, response) =>
      request.body.impressions ? failWith(response, 400, "invalid", { field: "impressions[0]" }) : acceptAll(request);
    const [, second] = await deliver(context, [impression("a", 1), view("v")], script);
    assert.deepEqual(itemsOf(second.events), ["a", "v"]);
  });
});

describe("sending events", { concurrency: true }, () => {
  it("retries have the same ids and times, and only the events without a final outcome", async (context) => {
    const responses = [
      undefined,
      [failedResult("unknown", "unknown"), { outcome: "accepted" }, failedResult("rejected", "unavailable")],
      [{ outcome: "duplicate" }, failedResult("rejected", "invalid", "events[1].type")],
    ];
    const server = await startServer(context, (request) => {
      const results = responses.shift();
      return results ? { results, warnings: [] } : void request.socket.destroy();
    });
    const events = views(3);
    const { results } = await new DocentClient({ nodes: server.url }).events.send(events);

    const [first, second, third] = server.requests.map((request) => request.body.events);
    assert.equal(new Set(first.map((event) => event.event_id)).size, 3);
    assert.ok(first.every((event) => event.timestamp > 0));
    assert.deepEqual([second, third], [first, [first[0], first[2]]]);
    const rejected = failedResult("rejected", "invalid", "events[2].type");
    assert.deepEqual(results, [{ outcome: "duplicate" }, { outcome: "accepted" }, rejected]);
    assert.deepEqual(events, views(3), "the caller's objects are unchanged");
  });

  it("batches stay within a node's limits, and within those for browsers", async (context) => {
    const large = views(3).map((event) => ({ ...event, context: { text: "é".repeat(800_000) } }));
    const cases = [
      { apiKey: "docent_sk_1", events: views(1001), sizes: [1000, 1] },
      { apiKey: "docent_pk_1", events: views(101), sizes: [100, 1] },
      { apiKey: "docent_sk_1", events: large, sizes: [2, 1] },
      { apiKey: "docent_sk_1", events: [], sizes: [] },
    ];
    for (const { apiKey, events, sizes } of cases) {
      const server = await startServer(context, acceptAll);
      await new DocentClient({ nodes: server.url, apiKey }).events.send(events);
      const sentSizes = server.requests.map((request) => request.body.events.length);
      assert.deepEqual(sentSizes, sizes);
    }
  });

  it("an error has the unconfirmed events with their ids, and does not print them", async (context) => {
    const results = [{ outcome: "accepted" }, failedResult("unknown", "unknown")];
    const server = await startServer(context, () => ({ results, warnings: [] }));
    const client = new DocentClient({ nodes: server.url, maxAttempts: 1 });
    const error = await client.events.send(views(2)).catch((failure) => failure);
    assert.deepEqual(error.unsentEvents, server.requests[0].body.events.slice(1));
    assert.ok(error.isOutcomeUnknown && !inspect(error).includes('"ada"') && !inspect(error).includes("'ada'"));
  });

  it("a success that is not from a node confirms nothing", async (context) => {
    const { url } = await startServer(context, () => ({ ok: true }));
    await assert.rejects(new DocentClient({ nodes: url }).events.send(views(1)), /lacks the outcomes/);
  });
});

describe("the queue", { concurrency: true }, () => {
  it("sends a full batch at once, and any other after the interval", async (context) => {
    const cases = [{ batchSize: 2, flushIntervalMs: NEVER_MS }, { flushIntervalMs: 20 }];
    for (const options of cases) {
      const server = await startServer(context, acceptAll);
      const { client } = connect(server.url, options);
      const event = view("first");
      client.events.track(event);
      event.item_id = "second";
      client.events.track(event);
      await eventually(() =>
        assert.deepEqual(client.events.counts, { queued: 0, delivered: 2, ignored: 0, dropped: 0 }),
      );
      assert.deepEqual(itemsOf(server.requests[0].body.events), ["first", "second"]);
    }
  });

  it("keeps its events through an outage that is longer than a call, and is bounded", async (context) => {
    let isDown = true;
    const server = await startServer(context, (request, response) =>
      isDown ? failWith(response, 503, "unavailable") : acceptAll(request),
    );
    const { client, errors } = connect(server.url, { maxAttempts: 1, maxQueuedEvents: 2 });
    const wasQueued = views(4).map((event) => client.events.track(event));
    assert.deepEqual(wasQueued, [true, true, false, false]);
    await assert.rejects(client.events.flush({ timeoutMs: 50 }), TimeoutError);
    await assert.rejects(client.events.trackOrWait(view("impatient"), { timeoutMs: 50 }), TimeoutError);
    await eventually(() => assert.ok(server.requests.length >= 2));

    isDown = false;
    await Promise.all(["a", "b", "c"].map((item) => client.events.trackOrWait(view(item))));
    await client.close();
    assert.deepEqual(client.events.counts, { queued: 0, delivered: 5, ignored: 0, dropped: 2 });
    assert.deepEqual(itemsOf(errors.flatMap((error) => error.unsentEvents)), ["i2", "i3"]);
    assert.throws(() => client.events.track(view("late")), /closed/);
  });

  it("drops a batch that has been retried for too long", async () => {
    const { client, errors } = connect(DEAD_NODE, { maxAttempts: 1, maxRetryMs: 100 });
    client.events.track(view("lamp"));
    await client.events.flush();
    assert.match(errors[0].message, /^dropped 1 event: cannot reach/);
  });

  it("goes on after onError has failed", async (context) => {
    const { url } = await startServer(context, (_, response) => failWith(response, 403, "permission_denied"));
    const client = new DocentClient({ nodes: url, batchSize: 1, onError: () => Promise.reject(new Error("expected")) });
    views(2).forEach((event) => client.events.track(event));
    await client.close();
    assert.equal(client.events.counts.dropped, 2);
  });

  it("close throws what it could not deliver if there is no onError", async () => {
    const client = new DocentClient({ nodes: DEAD_NODE });
    client.events.track(view("lamp"));
    const error = await client.close({ timeoutMs: 100 }).catch((failure) => failure);
    assert.ok(error instanceof DeliveryError);
    assert.deepEqual(itemsOf(error.unsentEvents), ["lamp"]);
  });

  it("refuses at once what JSON would change or cannot hold", () => {
    const { client } = connect(DEAD_NODE);
    for (const fields of [{ value: NaN }, { timestamp: new Date("never") }, { item_id: 1n }]) {
      assert.throws(() => client.events.track({ ...view("lamp"), ...fields }), TypeError);
    }
  });
});

describe("a process that does not close its client", { concurrency: true }, () => {
  function trackAndEnd(options, ending = "") {
    const program = `
      const client = new (require("@docent/client").DocentClient)(${JSON.stringify(options)});
      client.events.track({ user_id: "ada", item_id: "lamp" });
      ${ending}`;
    return runNode(["--input-type=commonjs", "--eval", program]);
  }

  it("delivers its events, and exits", async (context) => {
    const server = await startServer(context, acceptAll);
    const { code, stderr } = await trackAndEnd({ nodes: server.url, flushIntervalMs: NEVER_MS });
    assert.deepEqual([code, stderr, server.requests.length], [0, "", 1]);
  });

  it("exits although the cluster is dead or hangs, and says what was lost", async (context) => {
    for (const nodes of [DEAD_NODE, (await startServer(context, () => undefined)).url]) {
      const { code, stderr } = await trackAndEnd({ nodes, timeoutMs: 200 });
      assert.equal(code, 0);
      assert.match(stderr, /dropped 1 event: the process ended/);
    }
  });

  it("says what process.exit has lost", async () => {
    const { stderr } = await trackAndEnd({ nodes: DEAD_NODE }, "process.exit()");
    assert.match(stderr, /dropped 1 event: the process exited/);
  });
});
