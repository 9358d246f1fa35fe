// The tables that compare two model versions.

import type { Model } from "@docent/client";
import { Equal } from "lucide-react";
import { formatChange, NO_VALUE } from "@/lib/format";
import { Badge, type Column, EmptyState, Table } from "@/ui";
import { MetricName } from "../quality/MetricName";
import { compareMeasurements, MAIN_METRICS, type MainMetric, type Measurement, readMetric } from "../quality/metrics";
import { MetricValue } from "../quality/MetricValue";

interface ModelPair {
  candidate: Model;
  reference: Model;
}

const VERDICTS = {
  higher: { label: "Clearly better", tone: "good" },
  lower: { label: "Clearly worse", tone: "danger" },
  unclear: { label: "Not clear", tone: "neutral" },
} as const;

/** The headlines of two algorithms may be measured in different ways, but this is not. */
const NEW_ITEMS_NDCG: MainMetric = {
  name: "ndcg@20",
  label: "NDCG@20 on new items",
  meaning: "How near the top of a list of 20 the liked items are, among those that are new to the user",
};

export function MetricComparison({ candidate, reference }: ModelPair) {
  const columns: Column<MainMetric>[] = [
    { header: "Metric", cell: (metric) => <MetricName metric={metric} /> },
    {
      header: `Version ${candidate.version}`,
      kind: "number",
      cell: ({ name }) => <MetricValue measurement={readMetric(candidate, name)} />,
    },
    {
      header: `Version ${reference.version}`,
      kind: "number",
      cell: ({ name }) => <MetricValue measurement={readMetric(reference, name)} />,
    },
    {
      header: "Difference",
      kind: "number",
      cell: ({ name }) => (
        <Difference measurement={readMetric(candidate, name)} reference={readMetric(reference, name)} />
      ),
    },
  ];
  return (
    <div className="metric-comparison">
      <Table
        label="Metrics of both versions"
        columns={columns}
        rows={[NEW_ITEMS_NDCG, ...MAIN_METRICS]}
        rowKey={({ name }) => name}
      />
    </div>
  );
}

function Difference({ measurement, reference }: { measurement?: Measurement; reference?: Measurement }) {
  if (measurement === undefined || reference === undefined || reference.value === 0) {
    return <span className="muted">{NO_VALUE}</span>;
  }
  const verdict = compareMeasurements(measurement, reference);
  return (
    <>
      {formatChange(measurement.value / reference.value - 1)}
      {verdict && (
        <div>
          <Badge tone={VERDICTS[verdict].tone}>{VERDICTS[verdict].label}</Badge>
        </div>
      )}
    </>
  );
}

export function SettingComparison({ candidate, reference }: ModelPair) {
  const candidateSettings: Record<string, unknown> = candidate.settings;
  const referenceSettings: Record<string, unknown> = reference.settings;
  const allNames = Object.keys({ ...candidateSettings, ...referenceSettings }).sort();
  const differingNames = allNames.filter((name) => candidateSettings[name] !== referenceSettings[name]);
  const columns: Column<string>[] = [
    { header: "Setting", cell: (name) => <code>{name}</code> },
    {
      header: `Version ${candidate.version}`,
      kind: "number",
      cell: (name) => String(candidateSettings[name] ?? NO_VALUE),
    },
    {
      header: `Version ${reference.version}`,
      kind: "number",
      cell: (name) => String(referenceSettings[name] ?? NO_VALUE),
    },
  ];
  const empty = <EmptyState icon={Equal} title="Both were trained with the same settings" />;
  return (
    <Table
      label="Settings that differ"
      columns={columns}
      rows={differingNames}
      rowKey={(name) => name}
      pageSize={10}
      empty={empty}
    />
  );
}
