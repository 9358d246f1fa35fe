// Tests what the map shows for failures and moves.

import type { Member, Overview, Shard } from "@docent/client";
import { expect, test } from "vitest";
import { layOutMap, summarizeNode } from "./mapLayout";

interface Situation {
  unreachableNodes?: number[];
  nodesWithoutHeartbeat?: number[];
  areCoordinatorsDown?: boolean;
  move?: Shard["move"];
}

/** Lays out four nodes and one shard, which has replicas on the first three and its leader on the first. */
function layOutNodes({ unreachableNodes = [], nodesWithoutHeartbeat = [], areCoordinatorsDown, move }: Situation) {
  const nodes = [101, 102, 103, 104].map((id): Member => ({
    id,
    internal_addr: "",
    zone: "a",
    state: "active",
    is_alive: !nodesWithoutHeartbeat.includes(id),
  }));
  const shard = { id: "users/0", nodes: [101, 102, 103], leader: 101, move };
  const problems = areCoordinatorsDown ? [{ kind: "coordinators_unreachable" }] : [];
  const overview = {
    unreachable_nodes: unreachableNodes,
    cluster: { nodes, shards: [shard], problems, replication: 3 },
  } as Overview;
  return layOutMap(overview).flatMap((zone) => zone.nodes);
}

test("a node that does not answer is down before the coordinators notice", () => {
  const nodes = layOutNodes({ unreachableNodes: [101] });
  expect(nodes.map((node) => node.condition)).toEqual(["down", "up", "up", "up"]);
  expect(nodes.map((node) => node.replicas[0]?.role)).toEqual(["offline", "follower", "follower", undefined]);
});

test("heartbeats are ignored while the coordinators are down", () => {
  expect(layOutNodes({ nodesWithoutHeartbeat: [101] })[0]?.condition).toBe("down");
  expect(layOutNodes({ nodesWithoutHeartbeat: [101], areCoordinatorsDown: true })[0]?.condition).toBe("up");
});

test("a shard without a majority shows no leader", () => {
  const [survivor] = layOutNodes({ unreachableNodes: [102, 103] });
  expect(survivor?.replicas[0]).toMatchObject({ role: "follower", isShardUnavailable: true });
});

test("a move shows on its source and its target, and turns back when it is cancelled", () => {
  const move = { shard: "users/0", from: 102, to: 104, cause: "drain" } as const;
  const running = layOutNodes({ move });
  expect(running.map((node) => node.replicas[0]?.change)).toEqual([undefined, "leaving", undefined, "arriving"]);
  const cancelled = layOutNodes({ move: { ...move, is_cancelled: true } });
  expect(cancelled.map((node) => node.replicas[0]?.change)).toEqual([undefined, undefined, undefined, "leaving"]);
});

test("a node is drained only when no collection has a replica on it", () => {
  const emptyHere = layOutNodes({})[3]!;
  const summarize = (replica_count?: number) =>
    summarizeNode({ ...emptyHere, condition: "draining", member: { ...emptyHere.member, replica_count } });
  expect(summarize(24)).toBe("24 replicas left to move");
  expect(summarize(undefined)).toBe("0 replicas of this collection left to move");
  expect(summarize(0)).toMatch(/^Drained/);
});

test("a removed node says if no other can take its replicas", () => {
  const summarize = (unreachableNodes: number[]) =>
    summarizeNode({ ...layOutNodes({ unreachableNodes })[2]!, condition: "removed" });
  expect(summarize([103])).not.toContain("add a node");
  expect(summarize([103, 104])).toContain("add a node");
});
