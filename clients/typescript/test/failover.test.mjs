// Tests retries, failover and credentials against scripted servers, which fail in ways that a node does not on demand.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { ConnectionError, DocentClient, DocentError, TimeoutError } from "../dist/node.js";
import { DEAD_NODE, eventually, failWith, startServer } from "./support.mjs";

const LIST = { items: [], model: { version: 1 }, session: "01" };
const succeed = () => LIST;
const hang = () => undefined;
const breakConnection = (request) => void request.socket.destroy();
const echo = (request) => [request.url, request.headers.authorization];

/** A short deadline shortens the wait for a node that hangs. */
const QUICK_REQUEST = { user_id: "ada", deadline_ms: 1 };

for (const [name, options] of Object.entries({ "node:http": {}, fetch: { fetch } })) {
  describe(`with ${name}`, { concurrency: true }, () => {
    const connect = (nodes, more) => new DocentClient({ nodes, ...options, ...more });

    it("calls go to all nodes in turn", async (context) => {
      const servers = [await startServer(context, succeed), await startServer(context, succeed)];
      const client = connect(servers.map((server) => server.url));
      for (let call = 0; call < 6; call++) {
        await client.popular();
      }
      assert.deepEqual([servers[0].requests.length, servers[1].requests.length], [3, 3]);
    });

    const faults = {
      hangs: hang,
      "breaks the connection": breakConnection,
      "stops within the body": (_, response) => void response.write("{"),
      "is unavailable": (_, response) => failWith(response, 503, "unavailable"),
      "is behind a proxy that cannot reach it": (_, response) => void response.writeHead(502).end("<html>"),
    };
    for (const [fault, script] of Object.entries(faults)) {
      it(`a node that ${fault} is tried once, and used again when it has recovered`, async (context) => {
        let hasRecovered = false;
        const faulty = await startServer(context, (request, response) => {
          return hasRecovered ? LIST : request.isProbe ? hang() : script(request, response);
        });
        const healthy = await startServer(context, succeed);
        const client = connect([faulty.url, DEAD_NODE, healthy.url]);
        for (let call = 0; call < 6; call++) {
          assert.deepEqual(await client.recommend(QUICK_REQUEST), LIST);
        }
        assert.equal(faulty.requests.length, 1);

        hasRecovered = true;
        await eventually(async () => {
          await client.popular();
          assert.ok(faulty.requests.length > 1);
        });
      });
    }

    it("a node that has not answered one call gets no further ones while another node is idle", async (context) => {
      const [hung, healthy] = [await startServer(context, hang), await startServer(context, succeed)];
      const client = connect([hung.url, healthy.url], { maxAttempts: 1, timeoutMs: Infinity });
      const controller = new AbortController();
      await Promise.any([1, 2].map(() => client.popular({}, { signal: controller.signal })));
      for (let call = 0; call < 4; call++) {
        await client.popular({}, { timeoutMs: 30_000 });
      }
      controller.abort();
    });

    it("a call that must not be repeated passes over nodes that are dead or hang", async (context) => {
      const [hung, healthy] = [await startServer(context, hang), await startServer(context, () => ({ id: 1 }))];
      const client = connect([hung.url, DEAD_NODE, healthy.url]);
      await Promise.all([client.jobs.start(), client.jobs.start(), client.jobs.start()]);
      assert.deepEqual([hung.requests.length, healthy.requests.length], [0, 3]);
    });

    it("a call that must not be repeated is sent once if its outcome is unknown", async (context) => {
      const timeOut = (_, response) => failWith(response, 504, "unknown");
      const failInProxy = (_, response) => void response.writeHead(503).end("<html>");
      for (const fail of [breakConnection, timeOut, failInProxy]) {
        const script = (request, response) => (request.isProbe ? "ok" : fail(request, response));
        const servers = [await startServer(context, script), await startServer(context, script)];
        await assert.rejects(connect(servers.map((server) => server.url)).jobs.start(), { isOutcomeUnknown: true });
        assert.equal(servers[0].requests.length + servers[1].requests.length, 1);
      }
    });

    it("a refused call is repeated after the delay that the node or a proxy asks for", async (context) => {
      const delays = [
        { delayMs: 300, refuse: (response) => failWith(response, 429, "overloaded", { retry_after_ms: 300 }) },
        { delayMs: 1000, refuse: (response) => void response.writeHead(429, { "Retry-After": "1" }).end() },
      ];
      for (const { delayMs, refuse } of delays) {
        let opensAtMs;
        const server = await startServer(context, (_, response) => {
          opensAtMs ??= Date.now() + 0.9 * delayMs;
          return Date.now() < opensAtMs ? refuse(response) : { id: 1 };
        });
        await connect(server.url).jobs.start();
        assert.equal(server.requests.length, 2);
      }
    });

    it("a request keeps the path prefix and carries the current key", async (context) => {
      const { url } = await startServer(context, echo);
      for (const prefix of ["/a/b", "/a/b/"]) {
        let key = "first\n";
        const client = connect(url + prefix, { apiKey: () => key });
        assert.deepEqual(await client.schema.get(), ["/a/b/v1/schema", "Bearer first"]);
        key = "second";
        assert.deepEqual(await client.schema.get(), ["/a/b/v1/schema", "Bearer second"]);
      }
    });

    it("a redirect, a rejection and a page that is not JSON are errors without a retry", async (context) => {
      const redirect = (_, response) => void response.writeHead(307, { Location: "/elsewhere" }).end();
      const reject = (_, response) => failWith(response, 400, "invalid");
      for (const script of [redirect, reject, (_, response) => void response.end("<html>")]) {
        const server = await startServer(context, script);
        await assert.rejects(connect(server.url).schema.get(), DocentError);
        assert.equal(server.requests.length, 1);
      }
    });

    it("a call ends with its timeout or its last attempt, and names every node", async (context) => {
      const [hung, broken] = [await startServer(context, hang), await startServer(context, breakConnection)];
      await assert.rejects(connect(hung.url).schema.get({ timeoutMs: 200 }), TimeoutError);
      const error = await connect([broken.url, DEAD_NODE], { maxAttempts: 4 })
        .schema.get()
        .catch((failure) => failure);
      assert.ok(error instanceof ConnectionError && error.isOutcomeUnknown);
      assert.ok(error.message.includes(broken.url) && error.message.includes(DEAD_NODE), error.message);
      assert.equal(broken.requests.length, 2);
    });

    it("an aborted call rejects with the signal's reason, in a request and between two", async (context) => {
      const askToWait = (_, response) => failWith(response, 429, "overloaded", { retry_after_ms: 3_600_000 });
      for (const script of [hang, askToWait]) {
        const server = await startServer(context, script);
        const controller = new AbortController();
        const call = connect(server.url).schema.get({ signal: controller.signal, timeoutMs: Infinity });
        await eventually(() => assert.equal(server.requests.length, 1));
        controller.abort(new Error("the view was closed"));
        await assert.rejects(call, controller.signal.reason);
      }
    });
  });
}

describe("addresses and options", () => {
  it("an address without a scheme means TLS, except on loopback", () => {
    const { nodes } = new DocentClient({
      nodes: "10.0.0.1:7501, localhost:443,[::1]:1,http://a/b/,localhost.example:1",
    });
    const expected = ["https://10.0.0.1:7501", "http://localhost:443", "http://[::1]:1", "http://a/b"];
    assert.deepEqual(nodes, [...expected, "https://localhost.example:1"]);
  });

  it("a mistake in the options is refused", () => {
    const addresses = ["", [], "docent", "ftp://a:1", "https://ada:secret@a:1", "https://a/?x"];
    const others = [{ node: "a:1" }, { ca: "ca.pem" }, { apiKey: "a", userToken: "b" }, "127.0.0.1:7501"];
    for (const options of [...addresses.map((nodes) => ({ nodes })), ...others]) {
      assert.throws(() => new DocentClient(options), TypeError, JSON.stringify(options));
    }
    assert.throws(() => new DocentClient({ timeoutMs: NaN }), RangeError);
  });

  it("an id that a path cannot hold is refused instead of calling another route", async () => {
    await assert.rejects(new DocentClient({ nodes: DEAD_NODE }).items.delete(""), TypeError);
    for (const id of [".", ".."]) {
      await assert.rejects(new DocentClient({ nodes: DEAD_NODE, fetch }).items.delete(id), TypeError);
    }
  });
});

describe("the state that a client keeps", () => {
  it("a burst of calls waits in the client instead of opening ever more connections", async (context) => {
    let open;
    const opened = new Promise((resolve) => (open = resolve));
    const server = await startServer(context, () => opened);
    const client = new DocentClient({ nodes: server.url, maxAttempts: 1 });
    const calls = Array.from({ length: 140 }, () => client.popular());
    await eventually(() => assert.equal(server.requests.length, 128));
    await assert.rejects(client.popular({}, { timeoutMs: 50 }), { message: /not sent/, isOutcomeUnknown: false });
    assert.equal(server.requests.length, 128);
    open(LIST);
    await Promise.all(calls);
  });

  it("a burst of quick calls shares its connections", async (context) => {
    const server = await startServer(context, succeed);
    const client = new DocentClient({ nodes: server.url });
    await Promise.all(Array.from({ length: 100 }, () => client.popular()));
    const connectionCount = new Set(server.requests.map((request) => request.socket)).size;
    assert.ok(connectionCount < 50, `${connectionCount} connections`);
  });

  it("a deletion whose first response was lost has succeeded", async (context) => {
    const server = await startServer(context, (request, response) =>
      server.requests.length === 1 ? breakConnection(request) : failWith(response, 404, "not_found"),
    );
    const client = new DocentClient({ nodes: server.url });
    await client.scenarios.delete("home");
    await assert.rejects(client.scenarios.delete("home"), { kind: "not_found" });
  });

  it("a refused user token is replaced once for all calls, and not again and again", async (context) => {
    let validToken = "token.2";
    const { url } = await startServer(context, (request, response) =>
      request.headers.authorization === `Bearer ${validToken}` ? LIST : failWith(response, 401, "unauthenticated"),
    );
    let tokenCount = 0;
    const client = new DocentClient({ nodes: url, userToken: async () => `token.${++tokenCount}` });
    await Promise.all([client.popular(), client.popular(), client.popular()]);
    assert.equal(tokenCount, 2);

    validToken = "none";
    await assert.rejects(client.popular(), { kind: "unauthenticated" });
    assert.equal(tokenCount, 3);
  });

  it("each list carries the latest session token, until a node refuses it", async (context) => {
    const server = await startServer(context, ({ body }, response) =>
      body.session === "s3"
        ? failWith(response, 400, "invalid", { field: "session" })
        : { ...LIST, session: `s${server.requests.length}` },
    );
    const client = new DocentClient({ nodes: server.url });
    await client.recommend({ user_id: "ada" });
    await client.similar("lamp");
    await client.popular({ session: "own" });
    await client.trending();
    const tokens = server.requests.map(({ body }) => body.session);
    assert.deepEqual(tokens, [undefined, "s1", "own", "s3", undefined]);
  });

  it("a batch is repeated if the client's session token is refused, but not the caller's", async (context) => {
    const refused = { error: { kind: "invalid", message: "session", field: "queries[0].session" } };
    const server = await startServer(context, ({ body }) => ({
      results: body.queries.map((query) => (query.session ? refused : { answer: LIST })),
    }));
    const client = new DocentClient({ nodes: server.url });
    await client.recommendBatch([{}]);
    assert.deepEqual((await client.recommendBatch([{}])).results, [{ answer: LIST }]);
    assert.deepEqual((await client.recommendBatch([{ session: "own" }])).results, [refused]);
    assert.equal(server.requests.length, 4);
  });

  it("only those queries of a batch are repeated that failed for a passing reason", async (context) => {
    const invalid = { error: { kind: "invalid", message: "n" } };
    const firstResults = [{ answer: LIST }, invalid, { error: { kind: "unavailable", message: "no leader" } }];
    const server = await startServer(context, () => ({
      results: server.requests.length === 1 ? firstResults : [{ answer: LIST }],
    }));
    const queries = [{ user_id: "a" }, { user_id: "b" }, { user_id: "c" }];
    const { results } = await new DocentClient({ nodes: server.url }).recommendBatch(queries);
    assert.deepEqual(results, [{ answer: LIST }, invalid, { answer: LIST }]);
    assert.deepEqual(server.requests[1].body.queries, [{ user_id: "c", session: "01" }]);
  });
});
