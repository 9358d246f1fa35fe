// Judges the cluster's health from an overview.

import type { Member } from "@docent/client";
import type { Overview } from "@/api/pending";

export type NodeCondition = "up" | "down" | "draining" | "removed";

export function areCoordinatorsUnreachable({ cluster }: Overview): boolean {
  return cluster.problems.some((problem) => (problem.kind as string) === "coordinators_unreachable");
}

/** Returns a node's condition. Whether it answered just now counts for more than heartbeats, which are seen later. */
export function nodeCondition(node: Member, overview: Overview): NodeCondition {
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
