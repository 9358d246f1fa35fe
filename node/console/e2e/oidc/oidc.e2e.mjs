// People sign in at a real OpenID Connect provider, and use a cluster behind a load balancer.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe } from "node:test";
import { promisify } from "node:util";
import { decodeJwt, UnsecuredJWT } from "jose";
import { BINARY, LocalCluster } from "../../../../clients/typescript/scripts/local-cluster.mjs";
import { eventually } from "../../../../clients/typescript/test/support.mjs";
import { ConsolePage, launchChromium } from "../console-page.mjs";
import { startProxy } from "../servers.mjs";
import { setUpSuite, stepsIn } from "../suite.mjs";
import { CLIENT_ID, generateKey, TestProvider } from "./provider.mjs";

const GRANTS = `[
  { group = "platform", roles = ["admin"] },
  { group = "books-owners", roles = ["admin"], collections = ["books"] },
  { group = "films-support", roles = ["reasons"], collections = ["films"] },
]`;

describe("single sign-on", () => {
  let scratchDir;
  let provider;
  let cluster;
  let url;
  let browser;
  let tab;
  let page;

  async function start() {
    scratchDir = await mkdtemp(join(tmpdir(), "docent-oidc-"));
    provider = await TestProvider.start(scratchDir);
    provider.groups = { ada: ["books-owners", "films-support"], bob: ["canteen"], eve: ["platform"] };
    const environment = {
      DOCENT_NODE__GATEWAY__DEADLINE_MS_DEFAULT: "30000",
      DOCENT_NODE__GATEWAY__OIDC__ISSUER: provider.issuer,
      DOCENT_NODE__GATEWAY__OIDC__CLIENT_ID: CLIENT_ID,
      DOCENT_NODE__GATEWAY__OIDC__AUDIENCES: "api://docent",
      DOCENT_NODE__GATEWAY__OIDC__CA_FILE: provider.caFile,
      DOCENT_NODE__GATEWAY__OIDC__GROUPS_CLAIM: "realm_access.roles",
      DOCENT_NODE__GATEWAY__OIDC__GRANTS: GRANTS,
    };
    cluster = await LocalCluster.start({ nodeCount: 3, isSecure: true, environment });
    url = await startProxy(cluster, "/docent/");
    provider.consoleUrl = url;
    provider.publish([await generateKey()]);
    for (const name of ["books", "films"]) {
      const response = await call(cluster.adminKey, "POST v1/collections", { name });
      assert.ok(response.ok, await response.text());
    }
    browser = await launchChromium();
    tab = await ConsolePage.open(browser, [url, provider.issuer], { ignoreHTTPSErrors: true });
    page = tab.page;
  }

  async function stop() {
    await browser?.close();
    await cluster?.stop();
    provider?.stop();
    await rm(scratchDir, { recursive: true, force: true });
  }

  setUpSuite(start, stop);
  const step = stepsIn(() => tab);
  const button = (name) => page.getByRole("button", { name, exact: true });
  const storedTokens = () => page.evaluate(() => JSON.parse(sessionStorage.getItem("docent.tokens")));

  function call(token, requestLine, body) {
    const [method, path] = requestLine.split(" ");
    const headers = { Authorization: `Bearer ${token}`, "Content-Type": "application/json" };
    return fetch(url + path, { method, headers, body: JSON.stringify(body) });
  }

  /** Makes a call as often as the load balancer has nodes. */
  async function assertStatus(expected, token, requestLine = "GET v1/caller", body = undefined) {
    for (const response of await Promise.all(cluster.nodeUrls.map(() => call(token, requestLine, body)))) {
      assert.equal(response.status, expected, `${requestLine}: ${await response.text()}`);
    }
  }

  async function logIn(account) {
    await button("Sign in with single sign-on").click();
    await page.getByLabel("Account").fill(account);
    await button("Log in").click();
  }

  step("API keys work although the provider has hung since the start", async () => {
    const token = await provider.sign("eve");
    await assertStatus(503, token);
    assert.match(await (await call(cluster.adminKey, "GET metrics")).text(), /^docent_oidc_provider_up\S* 0$/m);
    provider.isHanging = false;
    await eventually(() => assertStatus(200, token));
  });

  step("a response that this tab did not ask for signs nobody in", async () => {
    await page.goto(`${url}?code=planted&state=planted`);
    await page.getByText("did not begin in this browser tab").waitFor();
    await button("Sign in with single sign-on").waitFor();
    await tab.inspect("single-sign-on");
  });

  step("a person without a role is told so, and another returns to the page of the link", async () => {
    await page.goto(`${url}#/keys`);
    await tab.expectingStatus(403, async () => {
      await logIn("bob");
      await page.getByText("bob@shop.example has no role in this cluster").waitFor();
      await logIn("ada");
    });
    await page.getByText("ada@shop.example").waitFor();
    assert.equal(page.url(), `${url}?collection=books#/keys`);
  });

  step("the console offers each collection with its own roles", async () => {
    const collection = page.getByRole("combobox", { name: "Collection" });
    assert.deepEqual(await collection.getByRole("option").allTextContents(), ["books", "films"]);
    await button("Create key").first().waitFor();
    await collection.selectOption("films");
    await page.getByText("This needs the role admin").waitFor();
  });

  step("the person has exactly the rights of their groups, and the audit log names them", async () => {
    const { idToken } = await storedTokens();
    const request = { user_id: "u1", explain: true };
    await eventually(() => assertStatus(200, idToken, "POST v1/recommend:preview?collection=films", { request }));
    await assertStatus(403, idToken, "DELETE v1/users/u1?collection=films");
    await assertStatus(403, idToken, "GET v1/keys?collection=films");
    await assertStatus(403, idToken, "GET v1/keys?collection=default");
    await assertStatus(403, idToken, "POST v1/collections?collection=books", { name: "mine" });
    await assertStatus(400, idToken, "POST v1/keys", { roles: ["admin"] });
    const { key } = await (await call(idToken, "POST v1/keys?collection=books", { roles: ["admin"] })).json();
    assert.equal(key.collection, "books");
    await eventually(async () => {
      const record = (await cluster.readAuditLog("administration")).find((line) => line.target_key_id === key.id);
      assert.deepEqual([record.person, record.subject, record.collection], ["ada@shop.example", "ada", "books"]);
      const refusals = await cluster.readAuditLog("refusals");
      assert.ok(refusals.some((line) => line.subject === "bob" && line.result === "no_roles"));
    });
  });

  step("tokens that are expired, unsigned, forged, or for another audience or issuer are refused", async () => {
    const valid = await provider.sign("eve", { aud: ["account", "api://docent"] });
    await assertStatus(200, valid);
    const { kid, n } = provider.keys[0];
    for (const token of [
      await provider.sign("eve", { exp: Math.floor(Date.now() / 1000) - 1 }),
      await provider.sign("eve", { aud: "another" }),
      await provider.sign("eve", { iss: "https://another.example/" }),
      await provider.sign("eve", {}, { ...(await generateKey()), kid }),
      await provider.sign("eve", {}, { kty: "oct", k: n, kid }, "HS256"),
      new UnsecuredJWT(decodeJwt(valid)).encode(),
    ]) {
      await assertStatus(401, token);
    }
  });

  step("the command line sends a token with hundreds of groups over gRPC", async () => {
    const roles = [...Array.from({ length: 500 }, () => randomUUID()), "platform"];
    await writeFile(join(scratchDir, "token"), await provider.sign("eve", { realm_access: { roles } }));
    await writeFile(join(scratchDir, "cluster.pem"), cluster.caCertificate);
    const flags = [`--node=${cluster.url}`, "--key-file=token", "--ca-file=cluster.pem"];
    const { stdout } = await promisify(execFile)(BINARY, ["keys", "list", ...flags], { cwd: scratchDir });
    assert.match(stdout, /bootstrap/);
  });

  step("a new key of any algorithm works at once, beside the old one", async () => {
    const { idToken } = await storedTokens();
    const algorithms = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"];
    const keys = await Promise.all(algorithms.map((algorithm) => generateKey(algorithm)));
    const unsupportedKey = await generateKey("ES512");
    await assertStatus(401, await provider.sign("eve", {}, keys[0]));
    provider.publish([...keys, unsupportedKey, ...provider.keys]);
    for (const [index, algorithm] of algorithms.entries()) {
      await assertStatus(200, await provider.sign("eve", {}, keys[index], algorithm));
    }
    await assertStatus(200, idToken);
  });

  step("the session outlasts the withdrawal of its key and the expiry of its token", async () => {
    const first = await storedTokens();
    provider.tokenLifetimeS = 15;
    await tab.expectingStatus(401, async () => {
      provider.publish([await generateKey()]);
      await assertStatus(200, await provider.sign("eve"));
      await eventually(() => assertStatus(401, first.idToken));
      await eventually(async () => assert.notEqual((await storedTokens()).idToken, first.idToken));

      // The next renewal brings the person's new groups.
      provider.tokenLifetimeS = 3600;
      provider.groups.ada = ["platform"];
      await button("Create key").first().waitFor();
    });
  });

  step("the session outlasts a node and an outage of the provider", async () => {
    // The proxy does not repeat a request, so none may be under way.
    await page.goto("about:blank");
    provider.isHanging = true;
    cluster.kill("node-1");
    cluster.nodeUrls.shift();
    await page.goto(`${url}#/keys`);
    await page.getByText("ada@shop.example").waitFor();
    await assertStatus(200, cluster.adminKey);
    provider.isHanging = false;
  });

  step("signing out ends the session in every tab and cached page, and the provider asks again", async () => {
    const { refreshToken } = await storedTokens();
    assert.ok(await provider.findRefreshToken(refreshToken));
    const other = await tab.openSibling([url, provider.issuer]);
    await other.page.goto(url);
    await other.page.getByRole("button", { name: "Sign in with single sign-on" }).click();
    await other.page.getByText("ada@shop.example").waitFor();
    await other.switchCollection("films");
    await other.page.getByRole("button", { name: "Sign out" }).click();
    await other.page.getByRole("heading", { name: "Sign in" }).waitFor();
    assert.doesNotMatch(await other.goBackToCachedPage(), /ada@shop.example/);
    await other.page.close();

    await page.getByRole("heading", { name: "Sign in" }).waitFor();
    assert.equal(await storedTokens(), null);
    await eventually(async () => assert.equal(await provider.findRefreshToken(refreshToken), undefined));
    provider.tokenLifetimeS = 15;
    await logIn("eve");
    await page.getByText("eve@shop.example").waitFor();
  });

  step("a session that the provider has ended expires", async () => {
    await tab.expectingStatus(400, () =>
      tab.expectingStatus(401, async () => {
        delete provider.groups.eve;
        await page.getByText("eve@shop.example has expired").waitFor();
      }),
    );
  });
});
