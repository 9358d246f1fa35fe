// The map: a tile for each node, with a chip for each of its replicas.

import "./map.css";
import type { Overview } from "@docent/client";
import { useState } from "react";
import { hrefTo } from "@/lib/route";
import { Card } from "@/ui";
import { ConditionBadge, coordinatorCondition } from "../ConditionBadge";
import { layOutMap, type MapNode } from "./mapLayout";
import { NodeTile } from "./NodeTile";
import { MapLegend } from "./ReplicaChip";

/** With more nodes, their tiles do not fit on a screen. */
const MAX_NODES_AT_A_GLANCE = 8;

export function ClusterMap({ overview }: { overview: Overview }) {
  const [hoveredShardId, setHoveredShardId] = useState<string>();
  const zones = layOutMap(overview);
  const nodes = zones.flatMap((zone) => zone.nodes);
  return (
    <Card
      title="Cluster map"
      description="Point at a replica to see the others of its shard. Select a node or a replica to manage it."
    >
      {nodes.length > MAX_NODES_AT_A_GLANCE && <NodeIndex nodes={nodes} />}
      {zones.map((zone) => (
        <div key={zone.name} className="stack tight">
          {zones.length > 1 && <h3>Zone {zone.name}</h3>}
          <div className="node-tiles">
            {zone.nodes.map((node) => (
              <NodeTile
                key={node.member.id}
                node={node}
                isResponding={node.member.id === overview.cluster.node}
                hoveredShardId={hoveredShardId}
                onHoverShard={setHoveredShardId}
              />
            ))}
          </div>
        </div>
      ))}
      <Coordinators overview={overview} />
      <MapLegend />
    </Card>
  );
}

/** One small mark for each node, so that a failure is visible without scrolling. */
function NodeIndex({ nodes }: { nodes: MapNode[] }) {
  return (
    <ul className="node-index plain-list" aria-label="All nodes">
      {nodes
        .toSorted((a, b) => a.member.id - b.member.id)
        .map(({ member: { id }, condition }) => (
          <li key={id}>
            <a href={hrefTo(["cluster"], { member: id })} data-condition={condition} tabIndex={-1}>
              {id}
              {condition !== "up" && ` ${condition}`}
            </a>
          </li>
        ))}
    </ul>
  );
}

function Coordinators({ overview }: { overview: Overview }) {
  return (
    <ul className="row plain-list" aria-label="Coordinators">
      {overview.cluster.coordinators.map((coordinator) => (
        <li key={coordinator.id} className="coordinator-tile">
          <a href={hrefTo(["cluster"], { member: coordinator.id })}>Coordinator {coordinator.id}</a>
          <ConditionBadge condition={coordinatorCondition(coordinator, overview)} />
        </li>
      ))}
    </ul>
  );
}
