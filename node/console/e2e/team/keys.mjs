// The pages of keys and collections say what exists, and what state it is in.

import assert from "node:assert/strict";
import { eventually } from "../suite.mjs";

export function testKeys(deployment) {
  async function listKeysNamed(name) {
    return (await deployment.backend.keys.list()).keys.filter((key) => key.name === name);
  }

  deployment.test("a collection's name cannot be used twice", async () => {
    await deployment.backend.collections.create({ name: "outlet" });
    await deployment.waitOnAllNodes((client) => client.collections.get("outlet"));
    const { button, dialog } = await deployment.open("cluster/collections", { roles: ["operate"] });
    await button("Create collection").click();
    await dialog.getByLabel("Name").fill("outlet");
    await button("Create", dialog).click();
    await dialog.getByText("A collection named outlet exists already").waitFor();
  });

  deployment.test("the keys of `default` include the cluster's keys for web pages", async () => {
    await deployment.createKey({ name: "storefront", kind: "publishable" });
    const { page, button, dialog, confirm } = await deployment.open("keys", { collection: "default" });
    await button("Create key").click();
    await dialog.getByLabel("Name").fill("app");
    await dialog.getByRole("radio", { name: "Publishable" }).check();
    await button("Create key", dialog).click();
    await button("Done").click();
    await button("Revoke app").waitFor();
    await button("Revoke storefront").click();
    assert.equal(await page.getByRole("row", { name: "bootstrap" }).count(), 0);
    await confirm("Revoke key");
    await eventually(async () => assert.equal((await listKeysNamed("storefront"))[0].state, "revoked"));
  });

  deployment.test("the key of a dropped collection is not active", async () => {
    const { backend } = deployment;
    await backend.collections.create({ name: "closed" });
    await deployment.connect({ collection: "closed" }).keys.create({ name: "closed-shop", roles: ["query"] });
    await backend.collections.drop("closed", { confirm: "closed" });
    const { page } = await deployment.open("keys", { url: `${deployment.cluster.url}/` });
    await page.getByRole("row", { name: "closed-shop" }).getByText("Collection dropped").waitFor();
  });

  deployment.test("a double click creates one key, after a warning about an unknown scenario", async () => {
    const { page, button, dialog } = await deployment.open("keys");
    const creations = [];
    page.on("request", (request) => request.method() === "POST" && creations.push(request.url()));
    await button("Create key").click();
    await dialog.getByLabel("Name").fill("twice");
    await dialog.getByRole("radio", { name: "Publishable" }).check();
    await dialog.getByLabel("Scenarios").fill("hoem");
    await dialog.getByText("No scenario is named hoem").waitFor();
    await button("Create key", dialog).evaluate((element) => [element.click(), element.click()]);
    await page.getByText("The key twice is ready").waitFor();
    assert.equal(creations.length, 1);
  });

  deployment.test("keys of one long name can be told apart, also on a phone", async () => {
    const name = "backend".repeat(9);
    await deployment.backend.keys.create({ name, roles: ["query"] });
    await deployment.createKey({ name, roles: ["ingest"] });
    const { tab, button, dialog } = await deployment.open("keys");
    const newest = button(`Revoke ${name}`).first();
    assert.ok(await tab.fitsOnPhone(newest));
    await newest.click();
    await dialog.getByText((await listKeysNamed(name)).at(-1).id).waitFor();
    await tab.inspect("keys-revoke");
  });

  deployment.test("a rate limit is named as that, and not as an outage", async () => {
    const key = await deployment.createKey({ roles: ["catalog"], rate_limit: 1 });
    const url = `${deployment.cluster.url}/`;
    const { tab, page } = await deployment.open("keys", { key, url });
    tab.tolerate(/status of 429/);
    await page.getByText("This needs the role admin").waitFor();
    // Before each of the console's own calls, another program uses the key's allowance up.
    const rival = deployment.connect({ apiKey: key, maxAttempts: 1 });
    await page.route("**/v1/caller", async (route) => {
      await Promise.allSettled([rival.caller(), rival.caller(), rival.caller()]);
      await route.continue();
    });
    await page.getByText("A limit has been reached").waitFor();
    assert.equal(await page.getByText("does not answer").count(), 0);
    await page.unrouteAll({ behavior: "ignoreErrors" });
  });
}
