// Offers users to look at, for a viewer who knows no ids.

import type { User } from "@docent/client";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { type Polled, usePolled } from "@/api/usePolled";

const SAMPLE_SIZE = 20;

/** Reads one page of users, and orders them by their number of events, most first. */
export function useExampleUsers(): Polled<User[]> {
  return usePolled(["example-users"], fetchExampleUsers, { intervalMs: false, isEnabled: useIsAllowed("list_users") });
}

async function fetchExampleUsers(signal: AbortSignal): Promise<User[]> {
  const { users } = await client.users.list({ limit: SAMPLE_SIZE }, { signal });
  return users.toSorted((first, second) => (second.events ?? 0) - (first.events ?? 0));
}
