// The entry point `@docent/client/tokens`, with which a Node.js backend lets a browser act for one user.

import { Buffer } from "node:buffer";
import { createHmac } from "node:crypto";

const SIGNING_KEY = /^docent_sig_([0-9a-z]+)_[0-9a-f]{64}$/;
const DEFAULT_LIFETIME_MS = 15 * 60 * 1000;
const MIN_LIFETIME_MS = 1000;
const MAX_LIFETIME_MS = 24 * 3600 * 1000;
const MAX_USER_ID_BYTES = 256;

export interface UserTokenOptions {
  /** The token's lifetime in milliseconds, from one second to 24 hours. Default: 15 minutes. */
  expiresInMs?: number | undefined;
  /** If set, each request for a list must name one of these scenarios. */
  scenarios?: readonly string[] | undefined;
}

/**
 * Returns a user token, without calling the cluster: a JSON Web Token (RFC 7519) with the same bytes as that of
 * `docent keys sign`. `signingKey` is what `docent keys create --signing` printed, and must stay on your servers.
 *
 * Throws a `TypeError` for a malformed key or user id, and a `RangeError` for a lifetime that is out of range.
 */
export function createUserToken(signingKey: string, userId: string | number, options: UserTokenOptions = {}): string {
  const key = String(signingKey).trim();
  const keyId = SIGNING_KEY.exec(key)?.[1];
  if (keyId === undefined) {
    throw new TypeError("this is not a signing key; create one with `docent keys create --signing`");
  }
  // All visitors who are not logged in must not share the user "undefined".
  const subject = typeof userId === "string" || Number.isSafeInteger(userId) ? String(userId) : "";
  if (subject === "" || Buffer.byteLength(subject) > MAX_USER_ID_BYTES) {
    throw new TypeError(`the user id must be an integer, or a string of 1 to ${MAX_USER_ID_BYTES} bytes`);
  }
  const { expiresInMs = DEFAULT_LIFETIME_MS, scenarios, ...otherOptions } = options;
  if (!(expiresInMs >= MIN_LIFETIME_MS && expiresInMs <= MAX_LIFETIME_MS)) {
    throw new RangeError(`expiresInMs is ${expiresInMs}; it must be from ${MIN_LIFETIME_MS} to ${MAX_LIFETIME_MS}`);
  }
  // If a misspelled `scenarios` were ignored, the token would allow every scenario.
  const [unknownName] = Object.keys(otherOptions);
  if (unknownName !== undefined) {
    throw new TypeError(`there is no option ${unknownName}; the options are expiresInMs and scenarios`);
  }

  // The fields are in alphabetical order, as the server writes them.
  const header = { alg: "HS256", kid: keyId, typ: "JWT" };
  const claims = { exp: Math.floor((Date.now() + expiresInMs) / 1000), scenarios, sub: subject };
  const signedText = `${encodeJson(header)}.${encodeJson(claims)}`;
  return `${signedText}.${createHmac("sha256", key).update(signedText).digest("base64url")}`;
}

function encodeJson(value: object): string {
  return Buffer.from(JSON.stringify(value)).toString("base64url");
}
