// Two people act on the same model, scenario and experiment, and one signs out of a browser with several pages.

import assert from "node:assert/strict";
import { afterEach, describe, it } from "node:test";
import { DocentClient } from "../../../clients/typescript/dist/node.js";
import { LocalCluster } from "../../../clients/typescript/scripts/local-cluster.mjs";
import { eventually } from "../../../clients/typescript/test/support.mjs";
import { ConsolePage, launchChromium, TIMEOUT_MS } from "./console-page.mjs";
import { startProxy } from "./servers.mjs";
import { setUpSuite } from "./suite.mjs";

const SETTINGS = { algorithm: "graph", holdout: 0 };
const PINS = [{ item_id: "i7", position: 1 }];

const button = (tab, name) => tab.page.getByRole("button", { name, exact: true });
const dialog = (tab) => tab.page.getByRole("dialog");
const signInHeading = (tab) => tab.page.getByRole("heading", { name: "Sign in" });

/** Presses a button of the open dialog, and returns the status with which the cluster answers the change. */
async function submit(tab, label) {
  const isChange = (response) => response.request().method() !== "GET" && !response.url().includes("/recommend");
  const [response] = await Promise.all([
    tab.page.waitForResponse(isChange),
    dialog(tab).getByRole("button", { name: label, exact: true }).click(),
  ]);
  return response.status();
}

async function assertRefused(tab, label, reason) {
  await tab.expectingStatus(409, async () => {
    assert.equal(await submit(tab, label), 409);
    await dialog(tab).getByText(reason).waitFor();
  });
}

describe("two people", () => {
  let cluster;
  let url;
  let client;
  let browser;
  const tabs = [];

  async function start() {
    const environment = { DOCENT_NODE__GATEWAY__DEADLINE_MS_DEFAULT: "30000" };
    cluster = await LocalCluster.start({ nodeCount: 1, isSecure: true, environment });
    url = await startProxy(cluster, "/docent/");
    client = new DocentClient({ nodes: url, apiKey: cluster.adminKey, timeoutMs: TIMEOUT_MS });
    await client.collections.create({ name: "outlet" });
    const like = (index) => ({ user_id: `u${index % 30}`, item_id: `i${index % 23}`, type: "click" });
    await client.events.send(Array.from({ length: 150 }, (_, index) => like(index)));
    browser = await launchChromium();
  }

  async function stop() {
    await browser?.close();
    await cluster?.stop();
  }

  setUpSuite(start, stop);

  afterEach(async () => {
    const used = tabs.splice(0);
    await Promise.all(used.map((tab) => tab.page.close()));
    for (const tab of used) {
      tab.assertNoProblems();
    }
  });

  /** Signs in at a route, in a browser profile of its own or beside `sibling`. */
  async function signIn(route, sibling) {
    const tab = await (sibling?.openSibling([url]) ?? ConsolePage.open(browser, [url]));
    tabs.push(tab);
    await tab.expectingStatus(401, async () => {
      await tab.page.goto(`${url}#/${route}`);
      await tab.page.getByLabel("API key").fill(cluster.adminKey);
      await button(tab, "Sign in").click();
      await button(tab, "Sign out").waitFor();
    });
    return tab;
  }

  const liveVersion = async () => (await client.cluster.get()).live_version;

  async function train({ activate }) {
    const job = await client.jobs.start({ ...SETTINGS, activate });
    return eventually(async () => {
      const model = (await client.models.list()).models.find((listed) => listed.job === job.id);
      assert.equal(model?.state, activate ? "live" : "staged");
      return model.version;
    });
  }

  /** Starts an experiment on the scenario `name`, and lets users click until the arm with `name-short` has won. */
  async function runExperiment(name) {
    await client.scenarios.put(name, { list: "popular", n: 5 });
    await client.scenarios.put(`${name}-short`, { n: 2 });
    const arms = [{ name: "control" }, { name: "short", scenario: `${name}-short` }];
    await client.experiments.start({ name, scenario: name, arms });
    async function visit(index) {
      const user_id = `${name}${index}`;
      const { items, experiment, recommendation_id } = await client.recommend({ user_id, scenario: name });
      if (index % 10 < (experiment.arm === "control" ? 1 : 9)) {
        await client.events.send([{ user_id, item_id: items[0].id, recommendation_id, type: "click" }]);
      }
    }
    for (let first = 0; first < 240; first += 10) {
      await Promise.all(Array.from({ length: 10 }, (_, offset) => visit(first + offset)));
    }
    await eventually(async () => assert.equal((await client.experiments.get(name)).verdict.winner, "short"));
  }

  /** Has another person save a scenario in the playground, with a filter. */
  async function saveFilter(name, filter) {
    const tab = await signIn("playground");
    await tab.page.getByLabel("Start from a scenario").selectOption(name);
    await tab.page.getByLabel("Filter", { exact: true }).fill(filter);
    await button(tab, "Save as scenario").click();
    assert.equal(await submit(tab, "Replace scenario"), 200);
  }

  it("the second of two rollbacks is refused, and both see that updates are paused", async () => {
    const good = await train({ activate: true });
    await train({ activate: true });
    const [ada, ben] = [await signIn("models"), await signIn("models")];
    await button(ada, "Roll back").click();
    await button(ben, "Roll back").click();
    assert.equal(await submit(ada, "Roll back"), 200);
    await ben.page.getByText(`Live model: version ${good}`).waitFor();
    await assertRefused(ben, "Roll back", "live version has changed");
    assert.equal(await liveVersion(), good);
    await ada.page.getByText(`rollback to version ${good} holds`).waitFor();
    await ada.inspect("models-rolled-back");
  });

  it("an activation does not replace a version that a colleague has just activated", async () => {
    const [first, second] = [await train({ activate: false }), await train({ activate: false })];
    const [ada, ben] = [await signIn("models"), await signIn("models")];
    await button(ada, `Activate version ${first}`).click();
    await button(ben, `Activate version ${second}`).click();
    assert.equal(await submit(ada, "Activate"), 200);
    await assertRefused(ben, "Activate", "live version has changed");
    assert.equal(await liveVersion(), first);
  });

  it("the playground keeps what a colleague has saved since the rules were copied", async () => {
    await client.scenarios.put("home", { n: 4 });
    const ada = await signIn("playground");
    await ada.page.getByLabel("Start from a scenario").selectOption("home");
    await ada.page.getByLabel("Filter", { exact: true }).fill('id != "i1"');
    await client.scenarios.put("home", { n: 4, pins: PINS });
    await button(ada, "Save as scenario").click();
    await assertRefused(ada, "Replace scenario", "was changed while you were editing it");
    await ada.inspect("playground-conflict");
    await button(ada, "Keep my changes").click();
    assert.equal(await submit(ada, "Replace scenario"), 200);
    const { pins, filter } = await client.scenarios.get("home");
    assert.deepEqual([pins.length, filter], [1, 'id != "i1"']);
  });

  it("a new name does not replace the scenario that a colleague has just given it", async () => {
    const [ada, ben] = [await signIn("playground"), await signIn("playground")];
    await ada.page.getByLabel("Filter", { exact: true }).fill('id != "i2"');
    for (const tab of [ada, ben]) {
      await button(tab, "Save as scenario").click();
      await dialog(tab).getByLabel("Name").fill("sale");
    }
    assert.equal(await submit(ada, "Save scenario"), 200);
    await assertRefused(ben, /^(Save|Replace) scenario$/, "has changed");
    assert.equal((await client.scenarios.get("sale")).filter, 'id != "i2"');
  });

  it("a roll-out is refused if the winner's rules change while its dialog is open", async () => {
    await runExperiment("front");
    const ada = await signIn("experiments/front");
    await button(ada, "Roll out the winner").click();
    await saveFilter("front-short", 'id != "i3"');
    await assertRefused(ada, "Roll out", "has changed since you read");
    assert.equal((await client.scenarios.get("front")).n, 5);
  });

  it("rules that were edited after the end are rolled out only on purpose", async () => {
    await runExperiment("cart");
    await client.experiments.end("cart");
    await saveFilter("cart-short", 'id != "i4"');
    const ada = await signIn("experiments/cart");
    await button(ada, "Roll out the winner").click();
    await assertRefused(ada, "Roll out", "has changed since experiment cart ended");
    await ada.inspect("experiment-untested");
    await dialog(ada).getByLabel("Roll out the rules as they are now").check();
    assert.equal(await submit(ada, "Roll out"), 200);
    assert.equal((await client.scenarios.get("cart")).filter, 'id != "i4"');
  });

  it("Back does not undo Sign out", async () => {
    const ada = await signIn("keys");
    await ada.page.getByText("bootstrap").first().waitFor();
    await ada.switchCollection("outlet");
    await button(ada, "Sign out").click();
    await signInHeading(ada).waitFor();
    // The restored page may repeat its last reads, which no longer carry the key.
    await ada.expectingStatus(401, async () => {
      const text = await ada.goBackToCachedPage();
      await ada.page.close();
      assert.doesNotMatch(text, /bootstrap/);
      assert.match(text, /Sign in/);
    });
  });

  it("Sign out reaches the other tabs, also one that is on another page just then", async () => {
    const first = await signIn("keys");
    const [open, away] = [await signIn("keys", first), await signIn("keys", first)];
    // A tab that opens without a key is asked for one, which signs nobody out.
    assert.equal(await signInHeading(first).count(), 0);
    await away.page.goto("about:blank");
    await button(first, "Sign out").click();
    await away.page.goto(`${url}#/keys`);
    assert.equal(await away.page.evaluate(() => sessionStorage.getItem("docent.apiKey")), null);
    await signInHeading(away).waitFor();
    await signInHeading(open).waitFor();
  });
});
