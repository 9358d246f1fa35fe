// The credential that a request carries: a key, or a user token that is renewed when it expires.

import { ConnectionError, messageOf, TimeoutError } from "../errors.js";
import { isPage } from "../page.js";
import type { Platform } from "../platform.js";
import { waitAtMost, type CallBudget } from "./budget.js";

const PUBLISHABLE_KEY_PREFIX = "docent_pk_";

/** A page renews its token after this share of the token's lifetime. */
const RENEWAL_SHARE = 0.8;
const MIN_RENEWAL_DELAY_MS = 5000;
const MAX_TOKEN_LIFETIME_MS = 24 * 3600 * 1000;

/** How the client proves who it is. Set at most one of these. */
export interface CredentialOptions {
  /**
   * A secret key, or in a browser a publishable key. A function is called again for each request. Default in Node.js:
   * the variable `DOCENT_KEY`.
   */
  apiKey?: string | (() => string | undefined) | undefined;
  /**
   * A user token, or a function that gets one from your backend. The function is called for the first request, after
   * the cluster has refused a token, and in a web page shortly before a token expires.
   */
  userToken?: string | (() => string | Promise<string>) | undefined;
}

export class Credentials {
  readonly #platform: Platform;
  readonly #readKey: () => string | undefined;
  readonly #fetchToken: (() => string | Promise<string>) | undefined;
  #token: string | undefined;
  /** The call of `#fetchToken` that is running, which concurrent requests share. */
  #renewal: Promise<string> | undefined;
  #cancelRenewalTimer: (() => void) | undefined;
  #isClosed = false;

  /** Throws a `TypeError` if both options are set. */
  constructor({ apiKey, userToken }: CredentialOptions, platform: Platform) {
    if (apiKey !== undefined && userToken !== undefined) {
      throw new TypeError("set either apiKey or userToken, not both");
    }
    this.#platform = platform;
    this.#fetchToken = typeof userToken === "function" ? userToken : undefined;
    const key = typeof userToken === "string" ? userToken : (apiKey ?? platform.readVariable("DOCENT_KEY"));
    this.#readKey = typeof key === "function" ? key : () => key;
  }

  /** Whether the cluster applies its limits for browsers. Like the cluster, this recognizes a token by its dots. */
  get isForBrowser(): boolean {
    if (this.#fetchToken) {
      return true;
    }
    try {
      const key = this.#readKey()?.trim() ?? "";
      return key.startsWith(PUBLISHABLE_KEY_PREFIX) || key.includes(".");
    } catch {
      // The request that follows reads the key again, and fails with this error.
      return false;
    }
  }

  /** Returns the text to send as the bearer token, if there is one. */
  async get(budget: CallBudget): Promise<string | undefined> {
    if (!this.#fetchToken) {
      const key = this.#readKey();
      return key ? checkCredential(key) : undefined;
    }
    const token = this.#token ?? (await waitAtMost(this.#renew(this.#fetchToken), budget.remainingMs, budget.signal));
    if (token === undefined) {
      // The next request calls the function again, in case this call of it never returns.
      this.#renewal = undefined;
      throw new TimeoutError(`the function userToken did not return within ${budget.timeoutMs} ms`);
    }
    return token;
  }

  /** Forgets a credential that the cluster has refused. Returns whether `get` can obtain another one. */
  discard(refused: string | undefined): boolean {
    if (this.#token === refused) {
      this.#token = undefined;
    }
    return this.#fetchToken !== undefined;
  }

  /** Stops renewing the token in the background. */
  close(): void {
    this.#isClosed = true;
    this.#cancelRenewalTimer?.();
  }

  #renew(fetchToken: () => string | Promise<string>): Promise<string> {
    this.#renewal ??= this.#fetchAndKeep(fetchToken).finally(() => (this.#renewal = undefined));
    return this.#renewal;
  }

  async #fetchAndKeep(fetchToken: () => string | Promise<string>): Promise<string> {
    let text: string;
    try {
      text = await fetchToken();
    } catch (cause) {
      throw new ConnectionError(`cannot get a user token: ${messageOf(cause)}`, { cause });
    }
    const token = checkCredential(text);
    this.#token = token;

    // A page that is being left cannot wait for a new token, so it needs a valid one at all times.
    const lifetimeMs = remainingLifetimeMs(token);
    this.#cancelRenewalTimer?.();
    if (isPage() && !this.#isClosed && lifetimeMs > 0) {
      const delayMs = Math.max(RENEWAL_SHARE * Math.min(lifetimeMs, MAX_TOKEN_LIFETIME_MS), MIN_RENEWAL_DELAY_MS);
      // If this fails, the first request after the expiry tries again and reports the error.
      const renew = () => void this.#renew(fetchToken).catch(() => {});
      this.#cancelRenewalTimer = this.#platform.startBackgroundTimer(renew, delayMs);
    }
    return token;
  }
}

/** Removes the line break with which a key's file ends. `fetch` would quote a malformed key in its own error. */
function checkCredential(text: string): string {
  if (typeof text !== "string" || !/^[\x21-\x7e]+$/.test(text.trim())) {
    throw new TypeError("an API key or a user token must be one word of printable ASCII characters");
  }
  return text.trim();
}

/** Returns the time until a token expires by this device's clock, or NaN if the token does not say. */
function remainingLifetimeMs(token: string): number {
  try {
    const claims = (token.split(".")[1] ?? "").replaceAll("-", "+").replaceAll("_", "/");
    return JSON.parse(atob(claims)).exp * 1000 - Date.now();
  } catch {
    return NaN;
  }
}
