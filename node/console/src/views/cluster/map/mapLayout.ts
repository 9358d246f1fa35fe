// Turns the placement of shards into what the map draws: zones of nodes, each with its replicas.

import type { Member, Overview, Shard } from "@docent/client";
import { isRunning, type NodeCondition, nodeConditions, type NodeConditions, shardCondition } from "@/lib/health";

export type ReplicaRole = "leader" | "follower" | "offline";
export type ReplicaChange = "arriving" | "leaving" | "splitting";

export interface MapReplica {
  /** Such as `users/3`. */
  shardId: string;
  role: ReplicaRole;
  change: ReplicaChange | undefined;
  /** Whether the shard has lost its majority. */
  isShardUnavailable: boolean;
}

export interface MapNode {
  member: Member;
  condition: NodeCondition;
  replicas: MapReplica[];
}

export interface MapZone {
  name: string;
  nodes: MapNode[];
}

/** Returns the zones by name. A removed node is on the map only while it still has replicas. */
export function layOutMap(overview: Overview): MapZone[] {
  const conditions = nodeConditions(overview);
  const nodes: MapNode[] = [];
  for (const member of overview.cluster.nodes) {
    const shards = overview.cluster.shards.filter(
      (shard) => shard.nodes.includes(member.id) || shard.move?.to === member.id,
    );
    const replicas = shards.map((shard) => describeReplica(shard, member.id, conditions));
    const condition = conditions.get(member.id) ?? "down";
    if (condition !== "removed" || replicas.length > 0) {
      nodes.push({ member, condition, replicas });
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
  return { shardId: shard.id, role, change: replicaChange(shard, node), isShardUnavailable };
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
