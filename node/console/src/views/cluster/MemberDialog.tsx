// The details of a node or a coordinator, and what an operator can do with it.

import type { Member, Overview } from "@docent/client";
import { useState } from "react";
import { useIsAllowed } from "@/api/queries";
import { formatDuration } from "@/lib/format";
import { areCoordinatorsUnreachable, type NodeCondition, nodeConditions } from "@/lib/health";
import { Button, Dialog, Facts } from "@/ui";
import { ConditionBadge, coordinatorCondition } from "./ConditionBadge";
import { drainNode, type PlacementAction, removeNode, resumeNode } from "./placementActions";
import { PlacementDialog } from "./PlacementDialog";
import { ProblemNotices } from "./problems/ProblemNotices";

export function MemberDialog({ member, overview, onClose }: { member: Member; overview: Overview; onClose(): void }) {
  const [chosenAction, setChosenAction] = useState<PlacementAction>();
  const mayChangePlacement = useIsAllowed("change_placement");
  if (chosenAction !== undefined) {
    return <PlacementDialog action={chosenAction} onClose={onClose} />;
  }

  const nodeCondition = nodeConditions(overview).get(member.id);
  const isNode = nodeCondition !== undefined;
  const shownCount = overview.cluster.shards.filter((shard) => shard.nodes.includes(member.id)).length;
  const replicaCount = member.replica_count ?? shownCount;
  const secondsSinceSeen = member.seconds_since_last_seen;
  const actions = isNode && mayChangePlacement ? availableActions(member, nodeCondition, replicaCount) : [];
  return (
    <Dialog title={`${isNode ? "Node" : "Coordinator"} ${member.id}`} onClose={onClose}>
      <Facts
        facts={[
          {
            label: "State",
            value: <ConditionBadge condition={nodeCondition ?? coordinatorCondition(member, overview)} />,
          },
          {
            label: "Last seen",
            value: secondsSinceSeen == null ? undefined : `${formatDuration(secondsSinceSeen)} ago`,
          },
          { label: "Replicas", value: isNode ? replicaCount : undefined },
          { label: "Of those on this page", value: replicaCount === shownCount ? undefined : shownCount },
          { label: "Zone", value: member.zone || undefined },
          { label: "Client address", value: member.query_addr },
          { label: "Internal address", value: member.internal_addr },
        ]}
      />
      <ProblemNotices problems={overview.cluster.problems.filter((problem) => problem.member === member.id)} />
      {actions.length > 0 && (
        <div className="row end">
          {actions.map((action) => (
            <Button
              key={action.label}
              disabled={areCoordinatorsUnreachable(overview)}
              onClick={() => setChosenAction(action)}
            >
              {action.label}…
            </Button>
          ))}
        </div>
      )}
    </Dialog>
  );
}

function availableActions({ id, state }: Member, condition: NodeCondition, replicaCount: number): PlacementAction[] {
  if (condition === "removed") {
    return [];
  }
  const actions = [state === "draining" ? resumeNode(id) : drainNode(id)];
  if (condition === "down" || replicaCount === 0) {
    actions.push(removeNode(id));
  }
  return actions;
}
