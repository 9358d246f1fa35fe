// Whether an experiment is running.

import type { Experiment } from "@docent/client";
import { Badge } from "@/ui";

export function StateBadge({ state }: Pick<Experiment, "state">) {
  return state === "running" ? (
    <Badge tone="accent" hasDot>
      Running
    </Badge>
  ) : (
    <Badge hasDot>Ended</Badge>
  );
}
