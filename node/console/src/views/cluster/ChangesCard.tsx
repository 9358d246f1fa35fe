// The replica moves and shard splits that are under way.

import type { Shard } from "@docent/client";
import { hrefTo } from "@/lib/route";
import { Card, type Column, LinkButton, ProgressBar, Table } from "@/ui";
import { describeMove, describeMoveStatus, describeSplit, describeSplitStatus } from "./placementText";

const COLUMNS: Column<Shard>[] = [
  {
    header: "Change",
    cell: (shard) =>
      shard.move ? describeMove(shard.move, [shard]) : shard.split && describeSplit(shard.split, [shard]),
  },
  { header: "Status", cell: (shard) => <ChangeStatus shard={shard} /> },
  {
    header: "Actions",
    kind: "actions",
    cell: ({ id }) => (
      <LinkButton href={hrefTo(["cluster"], { shard: id })} isSmall aria-label={`Manage ${id}`}>
        Manage
      </LinkButton>
    ),
  },
];

export function ChangesCard({ shards }: { shards: Shard[] }) {
  const changingShards = shards.filter((shard) => shard.move || shard.split);
  if (changingShards.length === 0) {
    return null;
  }
  return (
    <Card title="Moves and splits" description="The cluster keeps serving while these run." isFlush>
      <Table
        label="Moves and splits"
        columns={COLUMNS}
        rows={changingShards}
        rowKey={(shard) => shard.id}
        pageSize={8}
      />
    </Card>
  );
}

function ChangeStatus({ shard: { id, move, split } }: { shard: Shard }) {
  if (move || !split) {
    return <span className="muted">{move && describeMoveStatus(move)}</span>;
  }
  const isCopying = split.step === "copying";
  return (
    <div className="split-progress muted">
      {describeSplitStatus(split)}
      {isCopying && `, ${split.copied_percent}%`}
      {isCopying && <ProgressBar label={`Split of ${id}`} share={split.copied_percent / 100} />}
    </div>
  );
}
