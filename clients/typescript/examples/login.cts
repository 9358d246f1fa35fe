// A CommonJS module that logs a visitor in: it merges their events into the account, and makes a token for the browser.

import { DocentClient } from "@docent/client";
import { createUserToken } from "@docent/client/tokens";

export async function logIn(client: DocentClient, signingKey: string, userId: string, visitorId: string) {
  await client.users.merge(userId, { from: `publishable:${visitorId}` });
  return createUserToken(signingKey, userId, { expiresInMs: 15 * 60_000 });
}
