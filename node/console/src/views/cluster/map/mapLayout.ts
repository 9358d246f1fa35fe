// Turns the placement of shards into what the map draws: zones of nodes, each with its replicas.

import type { Member, Overview, Shard } from "@docent/client";
import { formatDuration, pluralize } from "@/lib/format";
import { isRunning, type NodeCondition, nodeConditions, type NodeConditions, shardCondition } from "@/lib/health";

export type ReplicaRole = "leader" | "follower" | "offline";
export type ReplicaChange = "arriving" | "leaving" | "splitting";

export interface MapReplica {
  /** Such as `users/3`. */
  shardId: string;
  collection?: string | null;
  role: ReplicaRole;
  change: ReplicaChange | undefined;
  /** Whether the shard has lost its majority. */
  isShardUnavailable: boolean;
}

export interface MapNode {
  member: Member;
  condition: NodeCondition;
  /** Those of the collections that the page shows. */
  replicas: MapReplica[];
  /** Whether too few active nodes are left to hold all replicas of a shard. */
  lacksSpareNode: boolean;
}

export interface MapZone {
  name: string;
  nodes: MapNode[];
}

/** Returns the zones by name. A removed node is on the map only while it still has replicas. */
export function layOutMap(overview: Overview): MapZone[] {
  const conditions = nodeConditions(overview);
  const activeCount = [...conditions.values()].filter((condition) => condition === "up").length;
  const replicasPerShard = overview.cluster.shards.reduce((most, shard) => Math.max(most, shard.nodes.length), 0);
  const lacksSpareNode = activeCount < Math.min(replicasPerShard, overview.cluster.replication);
  const nodes: MapNode[] = [];
  for (const member of overview.cluster.nodes) {
    const shards = overview.cluster.shards.filter(
      (shard) => shard.nodes.includes(member.id) || shard.move?.to === member.id,
    );
    const replicas = shards.map((shard) => describeReplica(shard, member.id, conditions));
    const condition = conditions.get(member.id) ?? "down";
    if (condition !== "removed" || (member.replica_count ?? replicas.length) > 0) {
      nodes.push({ member, condition, replicas, lacksSpareNode });
    }
  }
  const zoneNames = [...new Set(nodes.map((node) => node.member.zone))].sort();
  return zoneNames.map((name) => ({ name, nodes: nodes.filter((node) => node.member.zone === name) }));
}

function describeReplica(shard: Shard, node: number, conditions: NodeConditions): MapReplica {
  const isShardUnavailable = shardCondition(shard, conditions) === "unavailable";
  // The responding node remembers the last leader of a shard that can no longer have one.
  const runningRole = shard.leader === node && !isShardUnavailable ? "leader" : "follower";
  const role = isRunning(conditions.get(node)) ? runningRole : "offline";
  return {
    shardId: shard.id,
    collection: shard.collection,
    role,
    change: replicaChange(shard, node),
    isShardUnavailable,
  };
}

function replicaChange({ move, split }: Shard, node: number): ReplicaChange | undefined {
  if (move?.to === node) {
    return move.is_cancelled ? "leaving" : "arriving";
  }
  if (move?.from === node && !move.is_cancelled) {
    return "leaving";
  }
  return split ? "splitting" : undefined;
}

/** Says what a node holds or, while it is being emptied, what is left on it in all collections. */
export function summarizeNode({ member, condition, replicas, lacksSpareNode }: MapNode): string {
  const shown = pluralize(replicas.length, "replica");
  const total = member.replica_count;
  const left = total == null ? `${shown} of this collection left` : `${pluralize(total, "replica")} left`;
  const obstacle = lacksSpareNode ? ", but no node can take them: add a node" : "";
  switch (condition) {
    case "up":
      return `${shown}, leader of ${replicas.filter((replica) => replica.role === "leader").length}`;
    case "draining":
      return total === 0 ? "Drained: it can be stopped and removed" : `${left} to move${obstacle}`;
    case "removed":
      return `${left} to replace${obstacle}`;
    case "down": {
      const seconds = member.seconds_since_last_seen;
      return `${seconds == null ? "Not answering" : `Last seen ${formatDuration(seconds)} ago`}, ${shown} offline`;
    }
  }
}
