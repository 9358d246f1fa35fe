// Judges the cluster's health from an overview.

import type { Member, Overview, Shard } from "@docent/client";

export type NodeCondition = "up" | "down" | "draining" | "removed";

/** `degraded`: some replica is down, but a majority is up. `unavailable`: no majority is up. */
export type ShardCondition = "healthy" | "degraded" | "leaderless" | "unavailable";

/** The condition of each node by its id. */
export type NodeConditions = ReadonlyMap<number, NodeCondition>;

export interface ClusterTotals {
  /** Nodes that have not been removed. */
  nodeCount: number;
  nodesUp: number;
  coordinatorCount: number;
  /** Undefined while the coordinators are unreachable, because only they know which of them are up. */
  coordinatorsUp: number | undefined;
  shardCount: number;
  shardsHealthy: number;
  shardsUnavailable: number;
}

export function areCoordinatorsUnreachable({ cluster }: Overview): boolean {
  return cluster.problems.some(({ kind }) => kind === "coordinators_unreachable" || kind === "coordinators_foreign");
}

/** Returns a node's condition. Whether it answered just now counts for more than heartbeats, which are seen later. */
function nodeCondition(node: Member, overview: Overview): NodeCondition {
  if (node.state === "removed") {
    return "removed";
  }
  if (overview.unreachable_nodes.includes(node.id)) {
    return "down";
  }
  // Without coordinators, `is_alive` keeps the value that it last had.
  if (!node.is_alive && !areCoordinatorsUnreachable(overview)) {
    return "down";
  }
  return node.state === "draining" ? "draining" : "up";
}

export function nodeConditions(overview: Overview): NodeConditions {
  return new Map(overview.cluster.nodes.map((node) => [node.id, nodeCondition(node, overview)]));
}

export function isRunning(condition: NodeCondition | undefined): boolean {
  return condition === "up" || condition === "draining";
}

export function countRunningReplicas(shard: Shard, conditions: NodeConditions): number {
  return shard.nodes.filter((node) => isRunning(conditions.get(node))).length;
}

export function shardCondition(shard: Shard, conditions: NodeConditions): ShardCondition {
  const runningCount = countRunningReplicas(shard, conditions);
  if (runningCount * 2 <= shard.nodes.length) {
    return "unavailable";
  }
  if (shard.leader == null || !isRunning(conditions.get(shard.leader))) {
    return "leaderless";
  }
  return runningCount < shard.nodes.length ? "degraded" : "healthy";
}

export function clusterTotals(overview: Overview): ClusterTotals {
  const { coordinators, shards } = overview.cluster;
  const conditions = nodeConditions(overview);
  const memberConditions = [...conditions.values()].filter((condition) => condition !== "removed");
  const shardConditions = shards.map((shard) => shardCondition(shard, conditions));
  const aliveCoordinators = coordinators.filter((coordinator) => coordinator.is_alive);
  return {
    nodeCount: memberConditions.length,
    nodesUp: memberConditions.filter(isRunning).length,
    coordinatorCount: coordinators.length,
    coordinatorsUp: areCoordinatorsUnreachable(overview) ? undefined : aliveCoordinators.length,
    shardCount: shards.length,
    shardsHealthy: shardConditions.filter((condition) => condition === "healthy").length,
    shardsUnavailable: shardConditions.filter((condition) => condition === "unavailable").length,
  };
}
