// Describes replica moves and shard splits in words.

import type { ReplicaMove, ShardSplit } from "@docent/client";
import { formatList } from "@/lib/format";

const MOVE_CAUSES: Record<ReplicaMove["cause"], string> = {
  command: "Requested by an operator",
  repair: "Replacing a lost replica",
  drain: "Draining the node",
  balance: "Balancing the nodes",
};

const SPLIT_STEPS: Record<ShardSplit["step"], string> = {
  queued: "Waiting for a training job, a move or other splits",
  starting: "Opening the new shards",
  copying: "Copying the records",
  loading: "Loading the models",
  switching: "Switching to the new shards",
  cancelling: "Being cancelled",
};

export function describeMove({ shard, from, to }: ReplicaMove): string {
  return from == null ? `${shard} gains a replica on node ${to}` : `${shard} moves from node ${from} to node ${to}`;
}

export function describeMoveStatus(move: ReplicaMove): string {
  return move.is_cancelled ? "Being cancelled" : MOVE_CAUSES[move.cause];
}

export function describeSplit({ shard, children }: ShardSplit): string {
  return `${shard} splits into ${formatList(children.map((child) => child.id))}`;
}

export function describeSplitStatus(split: ShardSplit): string {
  return SPLIT_STEPS[split.step];
}
