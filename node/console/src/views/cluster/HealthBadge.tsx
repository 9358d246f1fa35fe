// The cluster's health in a word or two.

import type { Overview } from "@docent/client";
import type { Polled } from "@/api/usePolled";
import { clusterTotals } from "@/lib/health";
import { Badge, type Tone } from "@/ui";
import { groupProblems } from "./problems/problemGroups";

export function HealthBadge({ overview: { data, error } }: { overview: Polled<Overview> }) {
  if (data === undefined) {
    return null;
  }
  const { label, tone } = error === undefined ? summarizeHealth(data) : UNKNOWN_HEALTH;
  return (
    <Badge tone={tone} hasDot>
      {label}
    </Badge>
  );
}

interface HealthSummary {
  label: string;
  tone: Tone;
}

const UNKNOWN_HEALTH: HealthSummary = { label: "Health unknown", tone: "neutral" };

function summarizeHealth(overview: Overview): HealthSummary {
  const { problems, is_ready } = overview.cluster;
  const totals = clusterTotals(overview);
  if (totals.shardsUnavailable > 0 || problems.some((problem) => problem.kind === "no_writes")) {
    return { label: "Partly unavailable", tone: "danger" };
  }
  // The coordinators report a dead node only after a timeout, but the overview has noticed it already.
  const hasFailure = totals.nodesUp < totals.nodeCount || totals.shardsHealthy < totals.shardCount;
  if (hasFailure || groupProblems(problems).some((group) => group.severity !== "accent")) {
    return { label: "Needs attention", tone: "warning" };
  }
  return is_ready ? { label: "Healthy", tone: "good" } : { label: "Not ready", tone: "warning" };
}
