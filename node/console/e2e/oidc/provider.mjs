// A real OpenID Connect provider behind a private CA, whose keys and availability a test controls.

import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { exportJWK, generateKeyPair, importJWK, SignJWT } from "jose";
import Provider from "oidc-provider";
import { createMemoryAdapter } from "oidc-provider/lib/adapters/memory_adapter.js";

export const CLIENT_ID = "docent";

const LOGIN_PAGE = `<!doctype html><link rel="icon" href="data:,">
  <main><form method="post"><label>Account <input name="account"></label><button>Log in</button></form></main>`;

/** Returns a private JSON Web Key. Like those of Entra ID, it does not name its algorithm. */
export async function generateKey(algorithm = "RS256") {
  const { privateKey } = await generateKeyPair(algorithm, { extractable: true });
  return { ...(await exportJWK(privateKey)), kid: randomUUID() };
}

function createCertificates(directory) {
  const common = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1";
  const extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
  for (const flags of [
    "-subj /CN=authority -keyout ca.key -out ca.pem",
    `-subj /CN=provider -keyout tls.key -out tls.pem -CA ca.pem -CAkey ca.key ${extensions}`,
  ]) {
    execFileSync("openssl", `${common} ${flags}`.split(" "), { cwd: directory, stdio: "pipe" });
  }
  return { key: readFileSync(join(directory, "tls.key")), cert: readFileSync(join(directory, "tls.pem")) };
}

export class TestProvider {
  issuer;
  caFile;
  consoleUrl;
  /** The groups of each account. */
  groups = {};
  /** The published keys. The first one signs. */
  keys;
  /** While this is set, the provider accepts requests and never responds. */
  isHanging = true;
  tokenLifetimeS = 3600;
  #server;
  #provider;
  #adapter = createMemoryAdapter();

  static async start(directory) {
    const provider = new TestProvider();
    const server = createServer(createCertificates(directory), (request, response) =>
      provider.#serve(request, response),
    );
    await once(server.listen(0, "127.0.0.1"), "listening");
    provider.#server = server;
    // Like that of Auth0, the issuer ends with a slash.
    provider.issuer = `https://127.0.0.1:${server.address().port}/`;
    provider.caFile = join(directory, "ca.pem");
    return provider;
  }

  stop() {
    this.#server.close();
    this.#server.closeAllConnections();
  }

  /** Replaces the keys. Sessions and refresh tokens remain, because the new provider has the same storage. */
  publish(keys) {
    this.keys = keys;
    const client = {
      client_id: CLIENT_ID,
      token_endpoint_auth_method: "none",
      grant_types: ["authorization_code", "refresh_token"],
      redirect_uris: [this.consoleUrl],
    };
    this.#provider = new Provider(this.issuer, {
      adapter: this.#adapter,
      clients: [client],
      jwks: { keys },
      claims: { email: ["email"], profile: ["realm_access"] },
      conformIdTokenClaims: false,
      cookies: { keys: [this.caFile] },
      features: { devInteractions: { enabled: false }, revocation: { enabled: true } },
      pkce: { required: () => true },
      clientBasedCORS: (_, origin) => origin === new URL(this.consoleUrl).origin,
      issueRefreshToken: () => true,
      findAccount: (_, accountId) => this.groups[accountId] && { accountId, claims: () => this.#claimsOf(accountId) },
      ttl: {
        IdToken: () => this.tokenLifetimeS,
        AccessToken: 3600,
        RefreshToken: 3600,
        Grant: 3600,
        Interaction: 3600,
        Session: 3600,
      },
    });
  }

  /** Signs a token for an account without a log-in. `changes` replace its claims. */
  async sign(account, changes = {}, key = this.keys[0], alg = "RS256") {
    const exp = Math.floor(Date.now() / 1000) + 3600;
    const claims = { iss: this.issuer, aud: CLIENT_ID, exp, ...this.#claimsOf(account), ...changes };
    return new SignJWT(claims).setProtectedHeader({ alg, kid: key.kid }).sign(await importJWK(key, alg));
  }

  findRefreshToken(token) {
    return this.#provider.RefreshToken.find(token);
  }

  /** Like Keycloak, this provider nests the groups in another claim. */
  #claimsOf(account) {
    return { sub: account, email: `${account}@shop.example`, realm_access: { roles: this.groups[account] } };
  }

  async #serve(request, response) {
    if (this.isHanging) {
      return;
    }
    if (request.url === "/favicon.ico") {
      response.writeHead(204).end();
    } else if (!request.url.startsWith("/interaction/")) {
      await this.#provider.callback()(request, response);
    } else if (request.method === "GET") {
      response.writeHead(200, { "Content-Type": "text/html" }).end(LOGIN_PAGE);
    } else {
      const accountId = new URLSearchParams(await text(request)).get("account");
      const grant = new this.#provider.Grant({ accountId, clientId: CLIENT_ID });
      grant.addOIDCScope("openid profile email");
      const result = { login: { accountId }, consent: { grantId: await grant.save() } };
      await this.#provider.interactionFinished(request, response, result);
    }
  }
}
