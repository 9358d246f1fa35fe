// The tokens of a viewer who uses single sign-on. Only this tab holds them, so any node can serve any request.

import { readStored, writeStored } from "@/lib/storage";
import type { SignInSettings, Tokens } from "./provider";

const RENEWAL_RETRY_MS = 15_000;

let tokens: Tokens | undefined = JSON.parse(readStored("sessionStorage", "tokens") ?? "null") ?? undefined;
/** The running renewal. Requests share it, because a provider may accept each refresh token only once. */
let renewal: Promise<void> | undefined;

export function hasTokens(): boolean {
  return tokens !== undefined;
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
  setTokens(result.tokens);
  writeStored("localStorage", "hasSignedOut", undefined);
  location.replace(result.returnUrl);
}

/** Forgets the tokens. If the viewer asked for that, the next person at this browser must authenticate again. */
export function discardTokens({ isRequested }: { isRequested: boolean }): void {
  const discarded = tokens;
  if (discarded === undefined) {
    return;
  }
  setTokens(undefined);
  if (isRequested) {
    writeStored("localStorage", "hasSignedOut", "true");
  }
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
