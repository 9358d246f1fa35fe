// Calls the OpenID Connect provider as a public client, with an authorization code and PKCE. Only
// viewers who use single sign-on load this file.

import * as oauth from "oauth4webapi";
import { readStored, writeStored } from "@/lib/storage";

const TIMEOUT_MS = 10_000;
/** A token is renewed after this share of its lifetime. */
const RENEWAL_SHARE = 0.75;
/** Nodes judge a token's expiry, so a wrong clock in the viewer's computer need not prevent a sign-in. */
const CLOCK_TOLERANCE_S = 24 * 3600;

/** The content of a node's `sign-in.json`. */
export interface SignInSettings {
  client_id: string;
  scopes: string[];
  provider: oauth.AuthorizationServer;
}

export interface Tokens {
  settings: SignInSettings;
  subject: string;
  idToken: string;
  refreshToken: string | undefined;
  /** By this computer's clock, in milliseconds since 1970. */
  renewAtMs: number;
}

/** What this tab remembers while the viewer is at the provider. */
interface PendingSignIn {
  settings: SignInSettings;
  state: string;
  nonce: string;
  verifier: string;
  redirectUri: string;
  returnUrl: string;
}

/** Goes to the provider. With `mustAuthenticate`, it asks who the viewer is even if it knows. */
export async function redirectToProvider(settings: SignInSettings, mustAuthenticate: boolean): Promise<void> {
  if (!isSecureContext) {
    throw new Error("single sign-on works only if the console's address begins with https");
  }
  if (settings.provider.authorization_endpoint === undefined) {
    throw new Error("the provider has no page for signing in");
  }
  const pending: PendingSignIn = {
    settings,
    state: oauth.generateRandomState(),
    nonce: oauth.generateRandomNonce(),
    verifier: oauth.generateRandomCodeVerifier(),
    redirectUri: new URL(".", location.href).href,
    returnUrl: location.href,
  };
  const parameters = {
    client_id: settings.client_id,
    response_type: "code",
    redirect_uri: pending.redirectUri,
    scope: [...new Set(["openid", ...settings.scopes])].join(" "),
    state: pending.state,
    nonce: pending.nonce,
    code_challenge: await oauth.calculatePKCECodeChallenge(pending.verifier),
    code_challenge_method: "S256",
    ...(mustAuthenticate && { prompt: "login" }),
  };
  const url = new URL(settings.provider.authorization_endpoint);
  for (const [name, value] of Object.entries(parameters)) {
    url.searchParams.set(name, value);
  }
  writeStored("sessionStorage", "pendingSignIn", JSON.stringify(pending));
  location.assign(url);
}

/** Exchanges the code in the provider's response. Also returns the address at which the sign-in began. */
export async function redeemCode(parameters: URLSearchParams): Promise<{ tokens: Tokens; returnUrl: string }> {
  const stored = readStored("sessionStorage", "pendingSignIn");
  writeStored("sessionStorage", "pendingSignIn", undefined);
  if (stored === undefined) {
    throw new Error("this sign-in did not begin in this browser tab; try again");
  }
  const { settings, state, nonce, verifier, redirectUri, returnUrl }: PendingSignIn = JSON.parse(stored);
  const { provider } = settings;
  const client = clientOf(settings);
  try {
    const response = await oauth.authorizationCodeGrantRequest(
      provider,
      client,
      oauth.None(),
      oauth.validateAuthResponse(provider, client, parameters, state),
      redirectUri,
      verifier,
      requestOptions(),
    );
    const result = await oauth.processAuthorizationCodeResponse(provider, client, response, { expectedNonce: nonce });
    return { tokens: readTokens(settings, result), returnUrl };
  } catch (error) {
    if (error instanceof oauth.AuthorizationResponseError || error instanceof oauth.ResponseBodyError) {
      throw new Error(`the provider refused the sign-in: ${error.error_description ?? error.error}`);
    }
    throw new Error(`the sign-in failed (${error}); the provider needs a public client that allows ${location.origin}`);
  }
}

/** Returns new tokens for the same person. */
export async function refresh({ settings, subject }: Tokens, token: string): Promise<Tokens> {
  const { provider } = settings;
  const client = clientOf(settings);
  const response = await oauth.refreshTokenGrantRequest(provider, client, oauth.None(), token, requestOptions());
  const renewed = readTokens(settings, await oauth.processRefreshTokenResponse(provider, client, response));
  if (renewed.subject !== subject) {
    throw new Error("the renewed token is for another person");
  }
  return { ...renewed, refreshToken: renewed.refreshToken ?? token };
}

/** Revokes the refresh token, if the provider offers that. */
export async function revoke({ settings, refreshToken }: Tokens): Promise<void> {
  const { provider } = settings;
  if (refreshToken !== undefined && provider.revocation_endpoint !== undefined) {
    const response = await oauth.revocationRequest(
      provider,
      clientOf(settings),
      oauth.None(),
      refreshToken,
      requestOptions(),
    );
    await oauth.processRevocationResponse(response);
  }
}

function clientOf({ client_id }: SignInSettings): oauth.Client {
  return { client_id, [oauth.clockTolerance]: CLOCK_TOLERANCE_S };
}

function requestOptions() {
  // The node passes on an endpoint without TLS only if it is on loopback.
  return { signal: AbortSignal.timeout(TIMEOUT_MS), [oauth.allowInsecureRequests]: true };
}

function readTokens(settings: SignInSettings, result: oauth.TokenEndpointResponse): Tokens {
  const claims = oauth.getValidatedIdTokenClaims(result);
  if (claims === undefined || result.id_token === undefined) {
    throw new Error("the provider sent no ID token");
  }
  return {
    settings,
    subject: claims.sub,
    idToken: result.id_token,
    refreshToken: result.refresh_token,
    renewAtMs: Date.now() + RENEWAL_SHARE * (claims.exp - claims.iat) * 1000,
  };
}
