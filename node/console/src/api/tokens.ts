// The tokens of a viewer who uses single sign-on. Only this tab holds them, so any node can serve any request.

import { readStored, writeStored } from "@/lib/storage";
import type { SignInSettings, Tokens } from "./provider";
import { markSignIn } from "./signOutMark";

const RENEWAL_RETRY_MS = 15_000;

let tokens = readStoredTokens();
/** The running renewal. Requests share it, because a provider may accept each refresh token only once. */
let renewal: Promise<void> | undefined;

export function hasTokens(): boolean {
  return tokens !== undefined;
}

function readStoredTokens(): Tokens | undefined {
  return JSON.parse(readStored("sessionStorage", "tokens") ?? "null") ?? undefined;
}

/** Takes over the tokens that another page of this tab has stored. Returns true if they are still the same person's. */
export function reloadTokens(): boolean {
  const stored = readStoredTokens();
  const isSamePerson = stored?.subject === tokens?.subject;
  // A running renewal is discarded if the object changes.
  if (stored?.idToken !== tokens?.idToken) {
    tokens = stored;
  }
  return isSamePerson;
}

function setTokens(value: Tokens | undefined): void {
  tokens = value;
  writeStored("sessionStorage", "tokens", value && JSON.stringify(value));
}

/** Returns null if the cluster has no single sign-on. */
export async function fetchSignInSettings(signal: AbortSignal): Promise<SignInSettings | null> {
  const response = await fetch("sign-in.json", { signal });
  if (!response.ok) {
    throw new Error(`the node responded with status ${response.status}`);
  }
  return response.json();
}

export async function startSingleSignOn(settings: SignInSettings): Promise<void> {
  // A viewer who still has tokens was refused, and may want to use another account.
  const mustAuthenticate = hasTokens() || readStored("localStorage", "hasSignedOut") !== undefined;
  const { redirectToProvider } = await import("./provider");
  await redirectToProvider(settings, mustAuthenticate);
}

/** Returns true if the provider has sent the viewer back to this page. */
export function isReturnFromProvider(): boolean {
  const parameters = new URLSearchParams(location.search);
  return parameters.has("state") && (parameters.has("code") || parameters.has("error"));
}

/** Gets the tokens, and loads the page at which the sign-in began. */
export async function finishSingleSignOn(): Promise<void> {
  const { redeemCode } = await import("./provider");
  const result = await redeemCode(new URLSearchParams(location.search));
  markSignIn();
  setTokens(result.tokens);
  writeStored("localStorage", "hasSignedOut", undefined);
  location.replace(result.returnUrl);
}

/** Has the provider ask the next person at this browser who they are, although it still knows the last one. */
export function requireAuthentication(): void {
  writeStored("localStorage", "hasSignedOut", "true");
}

/** Forgets the tokens, and revokes the refresh token. */
export function discardTokens(): void {
  const discarded = tokens;
  if (discarded === undefined) {
    return;
  }
  setTokens(undefined);
  import("./provider")
    .then(({ revoke }) => revoke(discarded))
    .catch((error) => console.warn("cannot revoke the refresh token", error));
}

/** Works like `fetch`, and adds the viewer's token, if any. A request whose token is refused gets a new one once. */
export async function fetchWithToken(url: RequestInfo | URL, options?: RequestInit): Promise<Response> {
  if (tokens === undefined) {
    return fetch(url, options);
  }
  const { idToken, renewAtMs } = tokens;
  if (Date.now() >= renewAtMs) {
    // The token is probably still valid, so a slow provider need not delay this request.
    void renew();
  }
  const response = await fetch(url, withToken(options, idToken));
  if (response.status !== 401) {
    return response;
  }
  if (tokens?.idToken === idToken) {
    await renew();
  }
  if (tokens === undefined || tokens.idToken === idToken) {
    return response;
  }
  return fetch(url, withToken(options, tokens.idToken));
}

function withToken(options: RequestInit | undefined, token: string): RequestInit {
  const headers = new Headers(options?.headers);
  headers.set("Authorization", `Bearer ${token}`);
  return { ...options, headers };
}

function renew(): Promise<void> {
  renewal ??= replaceTokens().finally(() => (renewal = undefined));
  return renewal;
}

async function replaceTokens(): Promise<void> {
  const previous = tokens;
  if (previous?.refreshToken === undefined) {
    return;
  }
  let next: Tokens;
  try {
    const { refresh } = await import("./provider");
    next = await refresh(previous, previous.refreshToken);
  } catch (error) {
    console.warn("cannot renew the session", error);
    next = { ...previous, renewAtMs: Date.now() + RENEWAL_RETRY_MS };
  }
  // The viewer may have signed out meanwhile.
  if (tokens === previous) {
    setTokens(next);
  }
}
