// The details of a shard, and what an operator can do with it.

import type { Overview, Shard } from "@docent/client";
import { useState } from "react";
import { useIsAllowed } from "@/api/queries";
import {
  areCoordinatorsUnreachable,
  isRunning,
  nodeConditions,
  type NodeConditions,
  shardCondition,
} from "@/lib/health";
import { Button, type Choice, type Column, Dialog, Facts, Notice, SelectField, Table } from "@/ui";
import { ConditionBadge } from "./ConditionBadge";
import { cancelChange, moveReplica, type PlacementAction, splitShard } from "./placementActions";
import { PlacementDialog } from "./PlacementDialog";
import { describeMove, describeMoveStatus, describeSplit, describeSplitStatus, nameShard } from "./placementText";
import { ProblemNotices } from "./problems/ProblemNotices";

export function ShardDialog({ shard, overview, onClose }: { shard: Shard; overview: Overview; onClose(): void }) {
  const [chosenAction, setChosenAction] = useState<PlacementAction>();
  const mayChangePlacement = useIsAllowed("change_placement");
  if (chosenAction !== undefined) {
    return <PlacementDialog action={chosenAction} onClose={onClose} />;
  }

  const { id, move, split } = shard;
  const conditions = nodeConditions(overview);
  const isChanging = move != null || split != null;
  const mainAction = isChanging ? cancelChange(shard, split ? "split" : "move") : splitShard(shard);
  return (
    <Dialog title={`Shard ${nameShard(shard)}`} onClose={onClose}>
      <Facts
        facts={[
          { label: "State", value: <ConditionBadge condition={shardCondition(shard, conditions)} /> },
          { label: "Holds", value: id.startsWith("users/") ? "Users and events" : "Items" },
          { label: "Slots", value: `${shard.slot_first}–${shard.slot_end - 1}` },
        ]}
      />
      <ReplicaTable shard={shard} conditions={conditions} />
      {move && <Notice title={describeMove(move, [shard])}>{describeMoveStatus(move)}.</Notice>}
      {split && <Notice title={describeSplit(split, [shard])}>{describeSplitStatus(split)}.</Notice>}
      <ProblemNotices problems={overview.cluster.problems.filter((problem) => problem.shard === id)} />
      <fieldset className="stack" disabled={!mayChangePlacement || areCoordinatorsUnreachable(overview)}>
        {!isChanging && <MoveForm shard={shard} conditions={conditions} onChoose={setChosenAction} />}
        <div className="row end">
          <Button onClick={() => setChosenAction(mainAction)}>{mainAction.label}…</Button>
        </div>
      </fieldset>
    </Dialog>
  );
}

function ReplicaTable({ shard, conditions }: { shard: Shard; conditions: NodeConditions }) {
  function describeRole(node: number): string {
    if (!isRunning(conditions.get(node))) {
      return "Offline";
    }
    return node === shard.leader ? "Leader" : "Follower";
  }

  const columns: Column<number>[] = [
    { header: "Replica on", cell: (node) => `Node ${node}` },
    { header: "Role", cell: describeRole },
    { header: "State of the node", cell: (node) => <ConditionBadge condition={conditions.get(node) ?? "removed"} /> },
  ];
  return <Table label="Replicas" columns={columns} rows={shard.nodes} rowKey={(node) => node} />;
}

interface MoveFormProps {
  shard: Shard;
  conditions: NodeConditions;
  onChoose(action: PlacementAction): void;
}

/** Is left out if every node that is up already has a replica. */
function MoveForm({ shard, conditions, onChoose }: MoveFormProps) {
  const [chosenSource, setChosenSource] = useState<string>();
  const [chosenTarget, setChosenTarget] = useState<string>();
  const targets = [...conditions.keys()].filter((node) => conditions.get(node) === "up" && !shard.nodes.includes(node));
  if (targets.length === 0) {
    return null;
  }

  const source = chosenSource ?? String(shard.nodes[0]);
  const target = chosenTarget ?? String(targets[0]);
  return (
    <div className="move-form">
      <SelectField label="Move from" value={source} choices={shard.nodes.map(nodeChoice)} onChange={setChosenSource} />
      <SelectField label="To" value={target} choices={targets.map(nodeChoice)} onChange={setChosenTarget} />
      <Button onClick={() => onChoose(moveReplica(shard, Number(source), Number(target)))}>Move…</Button>
    </div>
  );
}

function nodeChoice(node: number): Choice {
  return { value: String(node), label: `Node ${node}` };
}
