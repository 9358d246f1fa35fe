// What the forms of the playground and of experiments offer. Each list is empty if the viewer may not read it.

import type { ListScenariosResponse, Model, Scenario } from "@docent/client";
import { client } from "./client";
import { useIsAllowed } from "./queries";
import { type Polled, usePolled } from "./usePolled";

/** Reads the scenarios, for a view that also shows whether they have arrived. */
export function useScenarioListing(): Polled<ListScenariosResponse> {
  const isEnabled = useIsAllowed("list_scenarios");
  return usePolled(["scenarios"], (signal) => client.scenarios.list({ signal }), { isEnabled });
}

/** Reads the scenarios, by name. */
export function useScenarios(): Map<string, Scenario> {
  return new Map(Object.entries(useScenarioListing().data?.scenarios ?? {}));
}

/** Reads the names of the training schedules. */
export function useScheduleNames(): string[] {
  const isEnabled = useIsAllowed("list_schedules");
  const { data } = usePolled(["schedules"], (signal) => client.schedules.list({ signal }), { isEnabled });
  return data?.schedules.map(({ name }) => name) ?? [];
}

/** Reads the model versions that can serve a list, newest first: the live one, its predecessor and the staged ones. */
export function useServableModels(): Model[] {
  const isEnabled = useIsAllowed("list_models");
  const { data } = usePolled(["servable-models"], (signal) => client.models.list({ signal }), { isEnabled });
  return data?.models.filter(({ state }) => ["live", "staged", "retired"].includes(state)).reverse() ?? [];
}
