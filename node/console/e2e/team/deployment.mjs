// The cluster, the proxy and the browser that the team's tests share, and the tabs in which people work.

import assert from "node:assert/strict";
import { it } from "node:test";
import { DocentClient } from "../../../../clients/typescript/dist/node.js";
import { LocalCluster } from "../../../../clients/typescript/scripts/local-cluster.mjs";
import { ConsolePage, launchChromium } from "../console-page.mjs";
import { startProxy } from "../servers.mjs";
import { eventually, failAfterTimeout } from "../suite.mjs";
import { generateEvents, generateItems } from "./shop.mjs";

const PROXY_POLICY = "default-src 'self'; object-src 'none'; require-trusted-types-for 'script'";
const CALL_TIMEOUT_MS = 180_000;

export class Deployment {
  cluster;
  /** The console's address at the proxy, which sends each request to another node. */
  url;
  /** An admin's client, which calls the first node directly. */
  backend;
  #browser;
  #tabs = [];
  #keysByRoles = new Map();

  async start() {
    const environment = { DOCENT_NODE__GATEWAY__DEADLINE_MS_DEFAULT: "30000" };
    this.cluster = await LocalCluster.start({ nodeCount: 4, coordinatorCount: 3, isSecure: true, environment });
    this.url = await startProxy(this.cluster, "/tools/docent/", { hasTls: true, policy: PROXY_POLICY });
    this.backend = this.connect();
    const schema = await this.backend.schema.get();
    await this.backend.schema.put({ ...schema, item_attributes: { price: "number", in_stock: "flag" } });
    await this.backend.items.putMany(generateItems());
    await this.backend.events.send(generateEvents());
    [this.#browser] = await Promise.all([launchChromium(), this.backend.train({ sequence_budget: 0 })]);
  }

  async stop() {
    await this.#browser?.close();
    await this.cluster?.stop();
  }

  connect(options = {}) {
    const { url, adminKey, caCertificate } = this.cluster;
    return new DocentClient({
      nodes: url,
      apiKey: adminKey,
      ca: caCertificate,
      timeoutMs: CALL_TIMEOUT_MS,
      ...options,
    });
  }

  /** Waits until `check` passes with a client of each node, because the proxy may ask any of them next. */
  async waitOnAllNodes(check, options = {}) {
    for (const nodes of this.cluster.nodeUrls) {
      const client = this.connect({ nodes, ...options });
      await eventually(() => check(client));
    }
  }

  /** Returns the secret of a new key that every node knows. */
  async createKey(request) {
    const { key, secret } = await this.backend.keys.create(request);
    await this.waitOnAllNodes(async (client) =>
      assert.ok((await client.keys.list()).keys.some(({ id }) => id === key.id)),
    );
    return secret;
  }

  /** Saves scenarios, given by name, and waits until every node has them. */
  async putScenarios(scenarios) {
    for (const [name, scenario] of Object.entries(scenarios)) {
      const { revision } = await this.backend.scenarios.put(name, scenario);
      await this.waitOnAllNodes(async (client) => assert.equal((await client.scenarios.get(name)).revision, revision));
    }
  }

  /** Declares a test. It also fails on the problems that its tabs have recorded. */
  test(name, action) {
    it(name, async () => {
      try {
        await Promise.race([action(), failAfterTimeout()]);
        for (const tab of this.#tabs) {
          tab.assertNoProblems();
        }
      } catch (error) {
        console.log(await this.#tabs.at(-1)?.describeState());
        throw error;
      } finally {
        await Promise.all(this.#tabs.splice(0).map((tab) => tab.page.context().close()));
      }
    });
  }

  /** Opens a route in a new browser profile, signed in with `key`, or else with a key that has `roles`. */
  async open(route, { roles = ["admin"], key, collection, url = this.url, ...contextOptions } = {}) {
    const tab = await ConsolePage.open(this.#browser, [url], { ignoreHTTPSErrors: true, ...contextOptions });
    this.#tabs.push(tab);
    const { page } = tab;
    await page.addInitScript(
      (secret) => sessionStorage.setItem("docent.apiKey", secret),
      key ?? (await this.keyWith(roles)),
    );
    const base = collection === undefined ? url : `${url}?collection=${collection}`;
    await page.goto(`${base}#/${route}`);

    const dialog = page.getByRole("dialog");
    const button = (name, scope = page) => scope.getByRole("button", { name, exact: true });
    return {
      tab,
      page,
      dialog,
      button,
      region: (name) => page.getByRole("region", { name, exact: true }),
      toasts: page.getByRole("log", { name: "Notifications" }),
      /** Goes to another route without loading the page again. */
      go: (next) => page.evaluate((hash) => (location.hash = hash), `#/${next}`),
      /** Confirms the open dialog, and waits until its action has succeeded. */
      async confirm(label) {
        await button(label, dialog).click();
        await dialog.waitFor({ state: "detached" });
      },
    };
  }

  async keyWith(roles) {
    const name = roles.join("-");
    if (!this.#keysByRoles.has(name)) {
      this.#keysByRoles.set(name, await this.createKey({ name, roles }));
    }
    return this.#keysByRoles.get(name);
  }
}
