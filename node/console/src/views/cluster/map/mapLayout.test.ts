// Tests what the map shows for failures and moves.

import type { Member, Overview, Shard } from "@docent/client";
import { expect, test } from "vitest";
import { layOutMap } from "./mapLayout";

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
  const overview = { unreachable_nodes: unreachableNodes, cluster: { nodes, shards: [shard], problems } } as Overview;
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
