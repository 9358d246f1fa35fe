// Runs the scan for an item's audience to its end. `docs/reference/http.md#audiences` describes the steps.

import { splitIntoBatches } from "../batches.js";
import type * as api from "../generated/openapi.js";
import type { RouteCaller } from "../routes.js";
import type { CallOptions } from "../transport/budget.js";

const DEFAULT_AUDIENCE_SIZE = 100;
const MAX_AUDIENCE_SIZE = 1_000_000;
/** The time for which each request scans. */
const SCAN_MS = 2000;
/** The most users that one request checks. Their ids have at most 256 bytes, so they always fit into a request. */
const CHECK_LIMITS = { maxCount: 10_000, maxBytes: Infinity };

export interface AudienceOptions extends CallOptions {
  /** The number of users, up to 1,000,000. Default: 100. */
  n?: number | undefined;
}

/** Returns the last response of the scan with the best users of all responses. */
export async function scanAudience(
  routes: RouteCaller,
  itemId: string,
  { n = DEFAULT_AUDIENCE_SIZE, ...options }: AudienceOptions,
): Promise<api.AudienceResponse> {
  if (!Number.isInteger(n) || n < 1 || n > MAX_AUDIENCE_SIZE) {
    throw new RangeError(`n is ${n}; it must be a whole number from 1 to ${MAX_AUDIENCE_SIZE}`);
  }
  // The extra users replace those who stop being eligible during the scan.
  const keptCount = Math.min(n + Math.floor(n / 10) + 10, MAX_AUDIENCE_SIZE);
  const path = { id: itemId };

  let bestUsers: api.AudienceMember[] = [];
  let response: api.AudienceResponse;
  let cursor: string | null | undefined;
  do {
    const query = { n: keptCount, scan_ms: SCAN_MS, ...(cursor && { cursor }) };
    response = await routes.json("get", "/v1/items/{id}/users", { path, query }, options);
    bestUsers = bestUsers.concat(response.users).sort((a, b) => b.score - a.score);
    bestUsers = bestUsers.slice(0, keptCount);
    cursor = response.next_cursor;
  } while (cursor);

  const eligibleUsers: api.AudienceMember[] = [];
  for (const users of splitIntoBatches(bestUsers, CHECK_LIMITS, () => 0)) {
    const body = { user_ids: users.map((user) => user.user_id) };
    const checked = await routes.json("post", "/v1/items/{id}/users:check", { path, body }, options);
    const eligibleIds = new Set(checked.user_ids);
    eligibleUsers.push(...users.filter((user) => eligibleIds.has(user.user_id)));
  }
  return { ...response, users: eligibleUsers.slice(0, n) };
}
