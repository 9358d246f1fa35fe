// Describes replica moves and shard splits in words.

import type { ReplicaMove, Shard, ShardSplit } from "@docent/client";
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

/** Names a shard with its collection, which it has once the cluster has several, as in "users/0@5 of shop". */
export function nameShard({ id, collection }: Pick<Shard, "id" | "collection">): string {
  return collection == null ? id : `${id} of ${collection}`;
}

function nameShardAmong(shards: Shard[], id: string): string {
  return nameShard(shards.find((shard) => shard.id === id) ?? { id });
}

/** `shards` are those whose collections are known. */
export function describeMove({ shard: id, from, to }: ReplicaMove, shards: Shard[]): string {
  const shard = nameShardAmong(shards, id);
  return from == null ? `${shard} gains a replica on node ${to}` : `${shard} moves from node ${from} to node ${to}`;
}

export function describeMoveStatus(move: ReplicaMove): string {
  return move.is_cancelled ? "Being cancelled" : MOVE_CAUSES[move.cause];
}

export function describeSplit({ shard, children }: ShardSplit, shards: Shard[]): string {
  return `${nameShardAmong(shards, shard)} splits into ${formatList(children.map((child) => child.id))}`;
}

export function describeSplitStatus(split: ShardSplit): string {
  return SPLIT_STEPS[split.step];
}
