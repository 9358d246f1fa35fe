// Names and colours for the conditions of members and shards.

import type { Member, Overview } from "@docent/client";
import { areCoordinatorsUnreachable, type NodeCondition, type ShardCondition } from "@/lib/health";
import { Badge, type Tone } from "@/ui";

/** A coordinator's condition is unknown while the coordinators have no leader. */
export type MemberCondition = NodeCondition | "unknown";

const CONDITIONS: Record<MemberCondition | ShardCondition, { label: string; tone: Tone }> = {
  up: { label: "Up", tone: "good" },
  down: { label: "Down", tone: "danger" },
  draining: { label: "Draining", tone: "warning" },
  removed: { label: "Removed", tone: "neutral" },
  unknown: { label: "Unknown", tone: "warning" },
  healthy: { label: "Healthy", tone: "good" },
  degraded: { label: "Under-replicated", tone: "warning" },
  leaderless: { label: "No known leader", tone: "warning" },
  unavailable: { label: "Unavailable", tone: "danger" },
};

export function coordinatorCondition(coordinator: Member, overview: Overview): MemberCondition {
  if (areCoordinatorsUnreachable(overview)) {
    return "unknown";
  }
  return coordinator.is_alive ? "up" : "down";
}

export function ConditionBadge({ condition }: { condition: MemberCondition | ShardCondition }) {
  const { label, tone } = CONDITIONS[condition];
  return (
    <Badge tone={tone} hasDot>
      {label}
    </Badge>
  );
}
