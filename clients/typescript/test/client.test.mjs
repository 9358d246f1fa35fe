// Tests the compiled client against a real node, and against a scripted server for what a node does not do on demand.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { after, before, describe, it } from "node:test";
import { ApiError, ConnectionError, DocentClient, DocentError, TimeoutError } from "../dist/index.js";
import { LocalCluster } from "../scripts/local-cluster.mjs";
import { GENERATED_FILE, renderTypes } from "../scripts/render-types.mjs";

describe("with a real node", () => {
  let cluster;
  let client;

  before(async () => {
    cluster = await LocalCluster.start({ nodeCount: 1 });
    client = new DocentClient({ baseUrl: cluster.url });
  });
  after(() => cluster?.stop());

  it("the generated types are those of the server's OpenAPI document", async () => {
    const expected = await renderTypes(await client.request("get", "/v1/openapi.json", {}));
    const committed = await readFile(GENERATED_FILE, "utf8");
    assert.ok(committed === expected, "the generated types are stale; run `make typescript-types`");
  });

  it("an id with reserved characters reaches the server unchanged, in a path and in a list", async () => {
    const id = "a/b?c#d%2F e+f,g&é:restore";
    await client.items.put(id, { title: "Lamp" });
    await client.items.takeDown(id);
    const item = await client.items.get(id);
    assert.deepEqual([item.item_id, item.is_taken_down], [id, true]);

    await client.items.restore(id);
    await client.events.send([{ user_id: "ada", item_id: id, type: "like" }]);
    const path = { user: "ben", item: id };
    const query = { exclude_ids: ["other", id], filter: undefined };
    const explanation = await client.request("get", "/v1/explain/{user}/{item}", { path, query });
    assert.equal(explanation.verdict, "excluded");
  });

  it("a rejected request throws an error with its status, kind and field", async () => {
    const call = client.recommend({ user_id: "ada", filter: "price <" });
    await assert.rejects(call, { name: "ApiError", status: 400, kind: "invalid", field: "filter", message: /column/ });
  });
});

describe("with a scripted server", () => {
  /** Serves `handler` while `check` runs with the server's URL. */
  async function withServer(handler, check) {
    const server = createServer(handler).listen(0, "127.0.0.1");
    await once(server, "listening");
    try {
      await check(`http://127.0.0.1:${server.address().port}`);
    } finally {
      server.closeAllConnections();
      server.close();
    }
  }

  const echo = (request, response) => response.end(JSON.stringify([request.url, request.headers.authorization]));
  const stallInBody = (_, response) => response.write("{");

  it("a request keeps the path prefix and carries the current key", () =>
    withServer(echo, async (url) => {
      for (const prefix of ["/a/b", "/a/b/"]) {
        let key = "first";
        const client = new DocentClient({ baseUrl: url + prefix, apiKey: () => key });
        assert.deepEqual(await client.schema.get(), ["/a/b/v1/schema", "Bearer first"]);
        key = "second";
        assert.deepEqual(await client.schema.get(), ["/a/b/v1/schema", "Bearer second"]);
      }
    }));

  it("an id that a URL cannot hold is refused instead of calling another route", () =>
    withServer(echo, async (baseUrl) => {
      for (const id of ["", ".", ".."]) {
        await assert.rejects(new DocentClient({ baseUrl }).items.delete(id), TypeError);
      }
    }));

  it("the timeout covers the response's body", () =>
    withServer(stallInBody, (baseUrl) =>
      assert.rejects(new DocentClient({ baseUrl }).schema.get({ timeoutMs: 200 }), TimeoutError),
    ));

  it("an aborted call rejects with the signal's reason", () => {
    const controller = new AbortController();
    const reason = new Error("the view was closed");
    return withServer(
      () => controller.abort(reason),
      (baseUrl) => assert.rejects(new DocentClient({ baseUrl }).schema.get({ signal: controller.signal }), reason),
    );
  });

  it("a lost connection throws a connection error", () =>
    withServer(
      (request) => request.socket.destroy(),
      (baseUrl) => assert.rejects(new DocentClient({ baseUrl }).schema.get(), ConnectionError),
    ));

  it("a proxy's own pages throw typed errors", async () => {
    const respondWith = (status) => (_, response) => response.writeHead(status).end("<html>");
    const call = (baseUrl) => new DocentClient({ baseUrl }).schema.get();
    const isUnknownOutcome = (error) => error instanceof ApiError && error.kind === "unknown";
    await withServer(respondWith(502), (baseUrl) => assert.rejects(call(baseUrl), isUnknownOutcome));
    await withServer(respondWith(200), (baseUrl) => assert.rejects(call(baseUrl), DocentError));
  });
});
