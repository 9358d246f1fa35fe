// Tests the client and its examples against a real node with TLS and API keys.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { gzipSync } from "node:zlib";
import { DocentClient, TlsError } from "../dist/node.js";
import { createUserToken } from "../dist/tokens.js";
import { logIn } from "../examples/dist/login.cjs";
import { BINARY, LocalCluster } from "../scripts/local-cluster.mjs";
import { GENERATED_FILE, renderTypes } from "../scripts/render-types.mjs";
import { eventually, runNode, startServer, TIMEOUT_MS } from "./support.mjs";

const DAY_MS = 86_400_000;

const idsOf = (list) => list.items.map((item) => item.id);

/** Visitors compare cameras or tents, and every third one buys one, with a memory card or with pegs. */
function* shopEvents() {
  for (let user = 0; user < 60; user++) {
    const [kind, extra] = user % 2 ? ["tent", "pegs"] : ["camera", "card"];
    const visit = { user_id: `u${user}`, session_id: `visit-${user}` };
    const startMs = Date.now() - (1 + (user % 19)) * DAY_MS;
    const itemAt = (step) => `${kind}-${((user >> 1) + step) % 8}`;
    for (let step = 0; step < 5; step++) {
      yield { ...visit, item_id: itemAt(step), timestamp: new Date(startMs + 60_000 * step) };
    }
    for (const item_id of user % 3 === 0 ? [itemAt(0), extra] : []) {
      yield { ...visit, item_id, type: "purchase", timestamp: startMs + 600_000 };
    }
  }
}

describe("with a real node", () => {
  let cluster;
  let client;
  let scratchDir;

  function connect(options) {
    return new DocentClient({ nodes: cluster.url, ca: cluster.caCertificate, timeoutMs: TIMEOUT_MS, ...options });
  }

  before(async () => {
    scratchDir = await mkdtemp(join(tmpdir(), "docent-client-"));
    cluster = await LocalCluster.start({ nodeCount: 1, isSecure: true });
    client = connect({ apiKey: cluster.adminKey });
  });
  after(async () => {
    await cluster?.stop();
    await rm(scratchDir, { recursive: true });
  });

  it("the generated types are those of the server's OpenAPI document", async () => {
    const expected = await renderTypes(await client.request("get", "/v1/openapi.json", {}));
    const committed = await readFile(GENERATED_FILE, "utf8");
    assert.ok(committed === expected, "the generated types are stale; run `make typescript-types`");
  });

  it("an order is replaced by its next state, and an invalid one throws", async () => {
    const order = { order_id: "7", user_id: "olga", timestamp: new Date(), lines: [{ item_id: "card", paid: 9 }] };
    const edited = { ...order, lines: [{ item_id: "card", paid: 7 }] };
    assert.equal(await client.orders.send(order), "added");
    assert.equal(await client.orders.send(edited), "changed");
    assert.equal((await client.orders.get("olga", "7")).lines[0].amount, 7);
    await assert.rejects(client.orders.send({ ...order, lines: [{ item_id: "" }] }), { kind: "invalid" });
    await assert.rejects(client.orders.send({ ...order, lines: [{ item_id: "card", paid: NaN }] }), TypeError);
    await client.users.erase("olga");
  });

  it("a trained model serves every kind of list", async () => {
    await client.events.send(shopEvents());
    const model = await client.train({}, { timeoutMs: TIMEOUT_MS });
    assert.equal(model.state, "live");

    assert.equal((await client.recommend({ user_id: "u1" })).model.version, model.version);
    assert.match(idsOf(await client.similar("tent-1", { n: 1 }))[0], /^tent-/);
    assert.deepEqual(idsOf(await client.boughtTogether(["camera-0", "camera-3"], { n: 1 })), ["card"]);
    assert.deepEqual(idsOf(await client.buyAgain("u0")).sort(), ["camera-0", "card"]);
    await client.events.send([{ user_id: "viewer", item_id: "tent-1", type: "watch", value: 0.5 }]);
    assert.deepEqual(idsOf(await client.recentlyViewed("viewer")), ["tent-1"]);
    assert.equal((await client.unfinished("viewer")).items[0].progress, 0.5);
    assert.equal((await client.becauseYouViewed("viewer")).source_item.item_id, "tent-1");
    await client.items.putMany([{ item_id: "tent-1", published: "2020-01-01T00:00:00Z" }]);
    await eventually(async () => assert.deepEqual(idsOf(await client.latest()), ["tent-1"]));
    await eventually(async () => {
      const lists = [client.popular({ n: 2 }), client.trending({ n: 2, window: "4w" }), client.onboarding({ n: 2 })];
      assert.equal((await Promise.all(lists)).flatMap(idsOf).length, 6);
    });

    const batch = await client.recommendBatch([{ user_id: "u1" }, { user_id: "u2", filter: "price <" }]);
    assert.ok(batch.results[0].answer && batch.results[1].error.kind === "invalid");
    const page = await client.recommendRows({ user_id: "u0", rows: [{ n: 3 }, { list: "popular", n: 3 }] });
    assert.equal(new Set(page.results.flatMap(({ answer }) => idsOf(answer))).size, 6);
    const { users } = await client.audience("tent-1", { n: 3 });
    assert.equal(users.length, 3);
  });

  it("a click is in the results, as JSON and as CSV", async () => {
    const { items, recommendation_id } = await client.recommend({ user_id: "u5" });
    const item_id = items[0].id;
    await client.events.send([{ user_id: "u5", item_id, recommendation_id, type: "click" }]);
    await eventually(async () => {
      const [row] = (await client.results({ by: "item" })).rows;
      assert.deepEqual([row.item_id, row.clicks], [item_id, 1]);
    });
    assert.match(await client.resultsCsv({ by: "item" }), new RegExp(`^,,,${item_id},,0,1,`, "m"));
  });

  it("waiting for a job that was cancelled throws", async () => {
    const job = await client.jobs.start();
    await client.jobs.cancel(job.id);
    await assert.rejects(client.jobs.wait(job.id), /was cancelled/);
  });

  it("the example of a backend runs with its settings in the environment", async () => {
    const caFile = join(scratchDir, "ca.pem");
    await writeFile(caFile, cluster.caCertificate);
    const environment = {
      DOCENT_NODES: new URL(cluster.url).host,
      DOCENT_KEY: cluster.adminKey,
      DOCENT_CA_FILE: caFile,
    };
    const { code, stdout, stderr } = await runNode(["dist/backend.js"], environment);
    assert.deepEqual([code, stderr], [0, ""]);
    assert.match(stdout, /camera|tent/);
    assert.equal((await client.users.events("ada")).events[0].item_id, "sencha");
  });

  it("an id with reserved characters reaches the server unchanged, in a path and in a list", async () => {
    for (const id of ["a/b?c#d%2F e+f,g&é😀:restore", ".", ".."]) {
      await client.items.put(id, { title: "Lamp" });
      await client.items.takeDown(id);
      const item = await client.items.get(id);
      assert.deepEqual([item.item_id, item.is_taken_down], [id, true]);

      await client.items.restore(id);
      await client.events.send([{ user_id: id, item_id: id, event_id: id, type: "like" }]);
      const path = { user: "ben", item: id };
      const query = { exclude_ids: ["other", id], filter: undefined };
      const explanation = await client.request("get", "/v1/explain/{user}/{item}", { path, query });
      assert.equal(explanation.verdict, "excluded");
      assert.deepEqual(await client.events.delete(id, id), { events: 1 });
    }
  });

  it("bulk writes are split, listings are joined, and an error names the caller's index", async () => {
    const items = Array.from({ length: 1200 }, (_, index) => ({ item_id: `bulk-${index}` }));
    await client.items.putMany(items);
    let listedCount = 0;
    for await (const item of client.items.iterate()) {
      listedCount += item.item_id.startsWith("bulk-") ? 1 : 0;
    }
    assert.equal(listedCount, items.length);
    await assert.rejects(client.items.putMany([...items, { item_id: "" }]), { field: /^items\[1200\]/ });
    assert.deepEqual(await client.items.changeMany([{ item_id: "absent", title: "A" }]), { missing: ["absent"] });
  });

  it("items are found by title", async () => {
    await client.items.putMany([{ item_id: "grinder", title: "Salt & Pepper Grinder" }]);
    const { items } = await client.items.list({ title: "salt & peper gr" });
    assert.equal(items.map((item) => item.item_id).join(), "grinder");
  });

  it("a malformed or rejected event is reported, and the rest of its batch is stored", async () => {
    const errors = [];
    const tracking = connect({ apiKey: cluster.adminKey, onError: (error) => errors.push(error) });
    const faults = [{}, { colour: "red" }, {}, { value: "high" }, { item_id: "" }, {}];
    faults.forEach((fault, position) => {
      tracking.events.track({ user_id: "cleo", item_id: "card", position: position + 1, ...fault });
    });
    await tracking.close();
    const positionsOf = (events) => events.map((event) => event.position).sort();
    assert.deepEqual(positionsOf(errors.flatMap((error) => error.unsentEvents)), [2, 4, 5]);
    assert.deepEqual(positionsOf((await client.users.events("cleo")).events), [1, 3, 6]);
  });

  it("a queued event outlasts neither an opt-out nor an erasure", async () => {
    const tracking = connect({ apiKey: cluster.adminKey, flushIntervalMs: TIMEOUT_MS });
    await client.users.putMany([{ user_id: "dan" }, { user_id: "eve" }]);
    tracking.events.track({ user_id: "dan", item_id: "card" });
    tracking.events.track({ user_id: "eve", item_id: "card" });
    await client.users.setConsent("dan", { collect: false, recommend: true, train: true });
    const { receipt_id } = await client.users.erase("eve");
    await tracking.close();

    assert.deepEqual(tracking.events.counts, { queued: 0, delivered: 0, ignored: 2, dropped: 0 });
    assert.deepEqual((await client.users.export("dan")).events, []);
    assert.equal((await client.users.erasureReceipt(receipt_id)).receipt_id, receipt_id);
    await assert.rejects(client.users.get("eve"), { name: "ApiError", status: 404, kind: "not_found" });
  });

  it("a user token has the bytes of the server's, and acts for its user only", async (context) => {
    const signingKey = (await client.keys.create({ kind: "signing" })).secret;
    const keyFile = join(scratchDir, "signing.key");
    await writeFile(keyFile, signingKey, { mode: 0o600 });
    const userId = 'zoë "/\\😀';
    const signFlags = ["keys", "sign", userId, "--signing-key-file", keyFile, "--scenario", "home"];
    const serverToken = execFileSync(BINARY, signFlags, { encoding: "utf8", stdio: "pipe" }).trim();
    const { exp } = JSON.parse(Buffer.from(serverToken.split(".")[1], "base64url"));
    const clock = context.mock.method(Date, "now", () => exp * 1000 - 15 * 60_000);
    assert.equal(createUserToken(`${signingKey}\n`, userId, { scenarios: ["home"] }), serverToken);
    clock.mock.mockImplementation(() => 0);
    const expiredToken = createUserToken(signingKey, "finn");
    clock.mock.restore();

    await client.events.send([{ user_id: "publishable:v1", item_id: "card" }]);
    const tokens = [expiredToken, await logIn(client, signingKey, "finn", "v1")];
    const browser = connect({ userToken: () => tokens.shift() });
    await browser.events.send([{ user_id: "finn", item_id: "pegs" }]);
    assert.equal((await client.users.events("finn")).events.length, 2);
    await assert.rejects(browser.recommend({ user_id: "ada" }), { kind: "permission_denied" });

    assert.throws(() => createUserToken(cluster.adminKey, "finn"), TypeError);
    assert.throws(() => createUserToken(signingKey, undefined), TypeError);
    assert.throws(() => createUserToken(signingKey, "finn", { scenario: "home" }), TypeError);
    assert.throws(() => createUserToken(signingKey, "finn", { expiresInMs: 2 * DAY_MS }), RangeError);
  });

  it("a mistake with TLS or a key fails without retries, and says what to do", async (context) => {
    const withoutLimit = { timeoutMs: Infinity };
    await assert.rejects(connect({ ca: undefined }).popular({}, withoutLimit), { name: "TlsError", message: /set ca/ });
    const plainUrl = (await startServer(context, () => ({}))).url.replace("http:", "https:");
    await assert.rejects(connect({ nodes: plainUrl }).popular({}, withoutLimit), TlsError);
    await assert.rejects(connect({ nodes: cluster.url.replace("https:", "http:") }).popular(), { field: "tls" });
    await assert.rejects(connect({ apiKey: "wrong" }).popular({}, withoutLimit), { kind: "unauthenticated" });
  });

  it("a rejected request throws an error with its status, kind and field", async () => {
    const call = client.recommend({ user_id: "ada", filter: "price <" });
    await assert.rejects(call, { name: "ApiError", status: 400, kind: "invalid", field: "filter", message: /column/ });
  });

  it("a compressed export whose text fills more than one request is uploaded whole", async () => {
    const variants = `shawl,,9,${"x".repeat(100_000)}\n`.repeat(45);
    const packed = gzipSync(`Handle,Title,Variant Price,Unused\nshawl,Shawl,9,\n${variants}shawl,,7,\n`);
    const percentages = [];
    for await (const progress of client.imports.upload(new File([packed], "products.csv.gz"))) {
      percentages.push(progress.percent_done);
    }
    assert.deepEqual(percentages, [0, 100]);
    assert.equal(Number((await client.items.get("shawl")).attributes.price), 7);
    await assert.rejects(client.imports.preview(new File([packed.subarray(0, 99)], "cut.gz")), /cannot be unpacked/);
  });

  it("uploaded vectors become a version that personalizes search hits", async () => {
    const ids = ["camera-0", "tent-0"];
    const { id } = await client.models.startUpload({ kind: "vectors", dim: 2 });
    const data = Buffer.from(Float32Array.of(1, 0, 0, 1).buffer).toString("base64");
    await client.models.putChunk(id, { index: 0, ids, data });
    await client.models.putUserVectors({ vector_set: id, vectors: [{ user_id: "u2", vector: [0, 1] }] });
    const job = await client.models.importUpload(id, { chunks: 1, settings: { holdout: 0, activate: false } });
    const { version } = await client.jobs.wait(job.id);
    await client.models.activate(version, { force: true });
    const hits = await client.recommend({ user_id: "u2", candidates: ids, candidate_scores: [5, 5] });
    assert.deepEqual(idsOf(hits), ["tent-0", "camera-0"]);
  });

  it("a client acts in its collection, from its creation to its drop", async () => {
    assert.throws(() => connect({ collection: "" }), TypeError);
    await client.collections.create({ name: "shop", limits: { requests_per_second: 1000 } });
    const changed = await client.collections.setLimits("shop", { requests_per_second: null, stored_bytes: 1e9 });
    assert.deepEqual(changed.limits, { stored_bytes: 1e9 });

    const shop = connect({ apiKey: cluster.adminKey, collection: "shop" });
    shop.events.track({ user_id: "ada", item_id: "shop-lamp", type: "like" });
    await shop.events.flush();
    await client.collections.drop("shop", { confirm: "shop" });
    assert.equal((await client.collections.get("shop")).state, "dropped");
    await assert.rejects(shop.popular(), { kind: "not_found", field: "collection" });
    await client.collections.undrop("shop");
    await eventually(async () => assert.deepEqual(idsOf(await shop.popular()), ["shop-lamp"]));
    assert.equal((await client.collections.list()).collections.length, 2);
  });
});
