// What the forms of the playground and of experiments offer. Each list is empty if the viewer may not read it.

import type { Model, Scenario } from "@docent/client";
import { client } from "./client";
import { useIsAllowed } from "./queries";
import { usePolled } from "./usePolled";

/** Reads the scenarios, by name. */
export function useScenarios(): Map<string, Scenario> {
  const isEnabled = useIsAllowed("list_scenarios");
  const { data } = usePolled(["scenarios"], (signal) => client.scenarios.list({ signal }), { isEnabled });
  return new Map(Object.entries(data?.scenarios ?? {}));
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
