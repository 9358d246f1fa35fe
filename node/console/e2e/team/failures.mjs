// The console stays truthful while replicas move and members fail. Its pages come from the first node, because the
// proxy would go on asking the failed ones.

import assert from "node:assert/strict";
import { eventually } from "../suite.mjs";

const COORDINATORS = ["coordinator-1", "coordinator-2", "coordinator-3"];
const FAILED_REQUEST = /status of 50\d|net::ERR_/;

export function testFailures(deployment) {
  const open = (route, options) => deployment.open(route, { url: `${deployment.cluster.url}/`, ...options });

  async function waitUntilSettled() {
    return eventually(async () => {
      const cluster = await deployment.backend.cluster.get();
      assert.ok(cluster.shards.every((shard) => !shard.move));
      return cluster;
    });
  }

  async function createCollection(name) {
    await deployment.backend.collections.create({ name });
    return deployment.connect({ collection: name });
  }

  deployment.test("a move that balancing would take back has a warning, and names the shard's collection", async () => {
    await createCollection("outlet");
    const { nodes, shards } = await waitUntilSettled();
    // Taking a replica from the emptiest node unbalances the cluster, wherever it goes.
    const [emptiest] = nodes.toSorted((first, second) => first.replica_count - second.replica_count);
    const shard = shards.find((candidate) => candidate.nodes.includes(emptiest.id));
    const { button, dialog } = await open(`cluster?shard=${encodeURIComponent(shard.id)}`, { roles: ["operate"] });
    await dialog.getByLabel("Move from").selectOption(String(emptiest.id));
    await button("Move…").click();
    await dialog.getByText("the cluster will move this replica back").waitFor();
    await dialog.getByRole("heading", { name: `Move a replica of ${shard.id} of ${shard.collection}?` }).waitFor();
  });

  deployment.test("a node is not drained while another collection has replicas on it", async () => {
    const outlet = await createCollection("outlet");
    await waitUntilSettled();
    const { nodes, shards } = await outlet.cluster.get();
    const { page } = await open("cluster", { collection: "outlet" });
    // A real drain would end at any moment, so the report is stopped where only other collections are left.
    const [{ id, replica_count }] = nodes;
    await page.route("**/v1/overview", async (route) => {
      const overview = await outlet.overview();
      overview.cluster.nodes[0].state = "draining";
      overview.cluster.shards = shards.map((shard) => ({ ...shard, nodes: shard.nodes.filter((node) => node !== id) }));
      await route.fulfill({ json: overview });
    });
    await page
      .getByRole("group", { name: `Node ${id}` })
      .getByText(`${replica_count} replicas left to move`)
      .waitFor();
    await page.unrouteAll({ behavior: "ignoreErrors" });
  });

  deployment.test("a view that is first opened during an outage appears when that ends", async () => {
    const { tab, page, go } = await open("keys");
    tab.tolerate(/net::ERR_|Failed to fetch dynamically|Unable to preload/);
    await page.getByRole("table", { name: "API keys" }).waitFor();
    await page.route("**", (route) => route.abort());
    await go("models");
    await page.getByText("This page could not be shown").waitFor();
    await page.getByText("The node that serves this page does not answer").waitFor();
    await page.unrouteAll();
    await page.getByRole("table", { name: "Model versions" }).waitFor();
  });

  deployment.test(
    "a key's outcome is reported although its dialog was closed while the coordinators hung",
    async () => {
      await deployment.createKey({ name: "leaked", roles: ["query"] });
      const { tab, page, button, dialog, toasts, go } = await open("keys");
      tab.tolerate(FAILED_REQUEST);
      await button("Revoke leaked").click();
      await deployment.cluster.whilePaused(COORDINATORS, async () => {
        await button("Revoke key").click();
        await button("Close", dialog).click();
        await button("Create key").click();
        await dialog.getByLabel("query").check();
        await button("Create key", dialog).click();
        await button("Close", dialog).click();
        await toasts.getByText(/“Revoke key” (failed|was not confirmed)/).waitFor();
        await toasts.getByText(/“Create key” (failed|was not confirmed.*its secret is lost)/).waitFor();
      });

      // A key that is confirmed late waits for the viewer, wherever they have gone.
      await eventually(() => deployment.backend.keys.create({ roles: ["query"] }));
      const viewerHasLeft = Promise.withResolvers();
      await button("Create key").click();
      await dialog.getByLabel("Name").fill("late");
      await dialog.getByLabel("query").check();
      await page.route("**/v1/keys", (route) => viewerHasLeft.promise.then(() => route.continue()));
      await button("Create key", dialog).click();
      await go("data/schema");
      await page.getByRole("heading", { level: 1, name: "Data" }).waitFor();
      viewerHasLeft.resolve();
      await toasts.getByText("The key late was created").waitFor();
      await go("keys");
      await dialog.getByText(/^docent_sk_/).waitFor();
    },
  );

  deployment.test("a node that hangs is shown as down, with links to the others for every role", async () => {
    const { cluster } = deployment;
    const url = `${cluster.nodeUrls[3]}/`;
    await deployment.waitOnAllNodes(async (client) => assert.equal((await client.caller()).other_nodes?.length, 3));
    const operator = await open("cluster", { url, roles: ["operate"] });
    const merchandiser = await open("data/items", { url, roles: ["catalog"] });
    const ownTile = operator.page.getByRole("group", { name: /^Node \d+$/ }).filter({ hasText: "serves this page" });
    await ownTile.getByText("Up", { exact: true }).waitFor();
    await merchandiser.page.getByRole("table", { name: "Items" }).waitFor();
    await cluster.whilePaused(["node-4"], async () => {
      await ownTile.getByText("Down", { exact: true }).waitFor();
      await operator.page.getByText("Health unknown").waitFor();
      const link = merchandiser.page.getByRole("alert").getByRole("link", { name: new URL(cluster.url).host });
      assert.equal(await link.getAttribute("href"), `${cluster.url}/#/data/items`);
      await merchandiser.tab.inspect("node-hangs");
    });
    operator.tab.tolerate(FAILED_REQUEST);
    merchandiser.tab.tolerate(FAILED_REQUEST);
  });

  deployment.test("a dead coordinator gets advice about coordinators", async () => {
    deployment.cluster.kill("coordinator-3");
    const { tab, page } = await open("cluster", { roles: ["operate"] });
    tab.tolerate(FAILED_REQUEST);
    const problem = page.getByRole("listitem").filter({ hasText: "one more failure will stop repairs" });
    const text = await problem.innerText();
    assert.match(text, /Restart the coordinators/);
    assert.doesNotMatch(text, /stop writes|add a node/);
  });
}
