// Warns that a change of a scenario also changes what a running experiment measures.

import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { Notice } from "@/ui";

/** Shows nothing to a viewer who may not list experiments. */
export function RunningExperimentsNotice({ scenarioName }: { scenarioName: string }) {
  // Each call counts the experiments' results.
  const listing = usePolled(["experiments-of-scenarios"], (signal) => client.experiments.list({ signal }), {
    isReadOnce: true,
    isEnabled: useIsAllowed("list_experiments"),
  });
  const running = listing.data?.experiments.filter(({ state }) => state === "running") ?? [];
  const affected = running.filter(
    ({ scenario, arms }) => scenario === scenarioName || arms.some((arm) => arm.scenario === scenarioName),
  );
  return affected.map(({ name }) => (
    <Notice key={name} tone="warning" title={`The running experiment ${name} uses this scenario`}>
      After a change, its results mix the old rules with the new ones. End the experiment first to keep them apart.
    </Notice>
  ));
}
