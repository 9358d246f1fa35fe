// One card each for the live model, the cluster and the data. Each links to the view with the details.

import type { Model, Overview } from "@docent/client";
import { Boxes } from "lucide-react";
import type { ReactNode } from "react";
import { formatCount, formatList } from "@/lib/format";
import { clusterTotals } from "@/lib/health";
import { hrefTo } from "@/lib/route";
import { Age, Card, EmptyState, Notice, ProgressBar, RelativeTime } from "@/ui";
import { QualitySummary } from "@/views/models/quality/QualitySummary";

export function LiveModelCard({ model, cluster }: { model: Model | undefined; cluster: Overview["cluster"] }) {
  const updates = cluster.model_updates_reason != null && (
    <p className="small">
      Updates are {cluster.model_updates}: {cluster.model_updates_reason}
    </p>
  );
  const link = (
    <a className="small" href={hrefTo(["models"])}>
      All models
    </a>
  );
  if (model === undefined) {
    return (
      <Card title="Live model" actions={link}>
        <EmptyState icon={Boxes} title="No model is live">
          Until one is, users get the most popular items.
        </EmptyState>
        {updates}
      </Card>
    );
  }
  const description = (
    <>
      Version {model.version}, {model.settings.algorithm}, trained <RelativeTime timeMs={model.created_ms} />
    </>
  );
  return (
    <Card title="Live model" description={description} actions={link}>
      <QualitySummary model={model} isBrief />
      {updates}
    </Card>
  );
}

export function ClusterCard({ overview }: { overview: Overview }) {
  const totals = clusterTotals(overview);
  const { replication } = overview.cluster;
  const description =
    replication === 1 ? "The data is stored once, on one node" : `Each shard has ${replication} replicas`;
  return (
    <Card
      title="Cluster"
      description={description}
      actions={
        <a className="small" href={hrefTo(["cluster"])}>
          Cluster map
        </a>
      }
    >
      <dl className="summary-rows">
        <ShareRow label="Nodes up" count={totals.nodesUp} total={totals.nodeCount} />
        <ShareRow label="Coordinators up" count={totals.coordinatorsUp} total={totals.coordinatorCount} />
        <ShareRow label="Healthy shards" count={totals.shardsHealthy} total={totals.shardCount} />
      </dl>
    </Card>
  );
}

export function DataCard({ counts }: { counts: Overview["counts"] }) {
  const age = <Age of={{ updatedMs: counts.counted_at_ms ?? undefined, error: undefined }} verb="Counted" />;
  return (
    <Card
      title="Data"
      description={counts.counted_at_ms == null ? "Not counted yet" : age}
      actions={
        <a className="small" href={hrefTo(["data", "items"])}>
          Browse data
        </a>
      }
    >
      <dl className="summary-rows">
        <SummaryRow label="Events">{formatCount(counts.events)}</SummaryRow>
        <SummaryRow label="Users with events">{formatCount(counts.users)}</SummaryRow>
        <SummaryRow label="Items">{formatCount(counts.items)}</SummaryRow>
      </dl>
      {counts.missing_shards.length > 0 && (
        <Notice tone="warning">These counts lack {formatList(counts.missing_shards)}.</Notice>
      )}
    </Card>
  );
}

function SummaryRow({ label, children }: { label: string; children: ReactNode }) {
  return (
    <div>
      <dt>{label}</dt>
      <dd>{children}</dd>
    </div>
  );
}

function ShareRow({ label, count, total }: { label: string; count: number | undefined; total: number }) {
  if (count === undefined) {
    return <SummaryRow label={label}>Unknown</SummaryRow>;
  }
  return (
    <SummaryRow label={label}>
      {count} of {total}
      <ProgressBar label={label} share={count / Math.max(total, 1)} tone={count === total ? "good" : "warning"} />
    </SummaryRow>
  );
}
