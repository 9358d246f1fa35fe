// One node on the map.

import { Server, ServerOff } from "lucide-react";
import { isRunning } from "@/lib/health";
import { hrefTo } from "@/lib/route";
import { ConditionBadge } from "../ConditionBadge";
import { type MapNode, summarizeNode } from "./mapLayout";
import { ReplicaChip } from "./ReplicaChip";

const KEYSPACES = [
  { prefix: "users/", label: "Users" },
  { prefix: "items/", label: "Items" },
];

interface NodeTileProps {
  node: MapNode;
  /** Whether this is the node that the console is connected to. */
  isResponding: boolean;
  hoveredShardId: string | undefined;
  onHoverShard(shardId: string | undefined): void;
}

export function NodeTile({ node, isResponding, hoveredShardId, onHoverShard }: NodeTileProps) {
  const { member, condition } = node;
  return (
    <div className="node-tile" data-condition={condition} role="group" aria-label={`Node ${member.id}`}>
      <div className="node-tile-header">
        {isRunning(condition) ? <Server /> : <ServerOff />}
        <a href={hrefTo(["cluster"], { member: member.id })}>Node {member.id}</a>
        <ConditionBadge condition={condition} />
        <span className="muted truncate">
          {member.query_addr}
          {isResponding && " · serves this page"}
        </span>
      </div>
      {KEYSPACES.map(({ prefix, label }) => {
        const replicas = node.replicas.filter((replica) => replica.shardId.startsWith(prefix));
        return replicas.length === 0 ? null : (
          <div key={prefix} className="replica-row">
            <span className="muted">{label}</span>
            <div>
              {replicas.map((replica) => (
                <ReplicaChip
                  key={replica.shardId}
                  replica={replica}
                  isHighlighted={replica.shardId === hoveredShardId}
                  onHover={onHoverShard}
                />
              ))}
            </div>
          </div>
        );
      })}
      <p className="node-tile-footer muted">{summarizeNode(node)}</p>
    </div>
  );
}
