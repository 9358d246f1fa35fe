// Saves scenarios without overwriting a colleague's change.

import type { ListScenariosResponse, Scenario } from "@docent/client";
import { client } from "./client";
import { queryClient } from "./queryClient";

/** Throws `conflict` unless `replaced` is the current version, or is undefined and there is none. */
export async function saveScenario(
  name: string,
  scenario: Scenario,
  replaced: Scenario | undefined,
): Promise<Scenario> {
  const saved = await client.scenarios.put(name, scenario, { ifRevision: replaced?.revision ?? 0 });
  // Otherwise a form would show the replaced version until the next poll, and an edit would start from it.
  queryClient.setQueryData<ListScenariosResponse>(["scenarios"], (listing) => {
    return listing && { scenarios: { ...listing.scenarios, [name]: saved } };
  });
  return saved;
}
