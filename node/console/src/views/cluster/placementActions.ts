// The changes of the placement that the console offers, each with the words that ask for its confirmation.

import type { ChangePlacementRequest, Shard } from "@docent/client";
import { nameShard } from "./placementText";

export interface PlacementAction {
  request: ChangePlacementRequest;
  /** Names the action in the dialog's title and on its button. */
  label: string;
  consequence: string;
  successMessage: string;
  isIrreversible?: boolean;
}

export function drainNode(node: number): PlacementAction {
  return {
    request: { action: "drain", node },
    label: `Drain node ${node}`,
    consequence:
      "Its leaderships and replicas in all collections move to other nodes. It keeps serving clients, and you can resume it.",
    successMessage: `Node ${node} is draining.`,
  };
}

export function resumeNode(node: number): PlacementAction {
  return {
    request: { action: "resume", node },
    label: `Resume node ${node}`,
    consequence: "The drain ends, and the node can be given replicas again.",
    successMessage: `Node ${node} is back in service.`,
  };
}

export function removeNode(node: number): PlacementAction {
  return {
    request: { action: "remove", node },
    label: `Remove node ${node}`,
    consequence: "It can never rejoin under this id. This affects all collections.",
    successMessage: `Node ${node} was removed.`,
    isIrreversible: true,
  };
}

export function moveReplica(shard: Shard, from: number, to: number): PlacementAction {
  return {
    request: { action: "move", shard: shard.id, from, to },
    label: `Move a replica of ${nameShard(shard)}`,
    consequence: "The old replica is deleted once the new one has caught up.",
    successMessage: `${nameShard(shard)} is moving to node ${to}.`,
  };
}

export function splitShard(shard: Shard): PlacementAction {
  return {
    request: { action: "split", shard: shard.id },
    label: `Split ${nameShard(shard)}`,
    consequence:
      "Two new shards replace it. Until then its nodes hold its data twice. A finished split cannot be undone.",
    successMessage: `${nameShard(shard)} is being split.`,
    isIrreversible: true,
  };
}

export function cancelChange(shard: Shard, change: "move" | "split"): PlacementAction {
  return {
    request: { action: "cancel", shard: shard.id },
    label: `Cancel the ${change} of ${nameShard(shard)}`,
    consequence: "The shard stays as it is, and what has been copied is deleted.",
    successMessage: `The ${change} of ${nameShard(shard)} is being cancelled.`,
  };
}
