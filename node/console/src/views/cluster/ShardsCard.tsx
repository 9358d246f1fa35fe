// All shards as a table, those in trouble first.

import type { Overview, Shard } from "@docent/client";
import { useState } from "react";
import { NO_VALUE } from "@/lib/format";
import { countRunningReplicas, nodeConditions, shardCondition, type ShardCondition } from "@/lib/health";
import { hrefTo } from "@/lib/route";
import { Card, type Column, SegmentedControl, Table } from "@/ui";
import { ConditionBadge } from "./ConditionBadge";

interface ShardRow {
  shard: Shard;
  condition: ShardCondition;
  runningCount: number;
}

const WORST_FIRST: ShardCondition[] = ["unavailable", "leaderless", "degraded", "healthy"];

const KEYSPACES = [
  { value: "", label: "All" },
  { value: "users/", label: "Users" },
  { value: "items/", label: "Items" },
];

const COLUMNS: Column<ShardRow>[] = [
  {
    header: "Shard",
    cell: ({ shard }) => (
      <>
        <a href={hrefTo(["cluster"], { shard: shard.id })}>{shard.id}</a>
        {shard.collection && <div className="muted small">{shard.collection}</div>}
      </>
    ),
  },
  { header: "State", cell: ({ condition }) => <ConditionBadge condition={condition} /> },
  {
    header: "Leader",
    isSecondary: true,
    cell: ({ shard, condition }) =>
      condition === "healthy" || condition === "degraded" ? `Node ${shard.leader}` : NO_VALUE,
  },
  { header: "On nodes", isSecondary: true, cell: ({ shard }) => shard.nodes.toSorted((a, b) => a - b).join(", ") },
  {
    header: "Replicas up",
    kind: "number",
    cell: ({ shard, runningCount }) => `${runningCount} of ${shard.nodes.length}`,
  },
  {
    header: "Slots",
    kind: "number",
    isSecondary: true,
    cell: ({ shard }) => `${shard.slot_first}–${shard.slot_end - 1}`,
  },
];

export function ShardsCard({ overview }: { overview: Overview }) {
  const [prefix, setPrefix] = useState("");
  const conditions = nodeConditions(overview);
  const shards = overview.cluster.shards.filter((shard) => shard.id.startsWith(prefix));
  const rows = shards.map((shard) => ({
    shard,
    condition: shardCondition(shard, conditions),
    runningCount: countRunningReplicas(shard, conditions),
  }));
  rows.sort((a, b) => WORST_FIRST.indexOf(a.condition) - WORST_FIRST.indexOf(b.condition));
  return (
    <Card
      title="Shards"
      description="Each id belongs to one of 4,096 slots, and each shard owns a range of slots."
      isFlush
      actions={<SegmentedControl label="Kind of shard" value={prefix} choices={KEYSPACES} onChange={setPrefix} />}
    >
      <Table label="Shards" columns={COLUMNS} rows={rows} rowKey={({ shard }) => shard.id} pageSize={16} />
    </Card>
  );
}
