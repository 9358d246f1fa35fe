// The quality of a job's model.

import type { Model } from "@docent/client";
import { Card, type Column, Table } from "@/ui";
import { MetricName } from "../quality/MetricName";
import { MAIN_METRICS, type MainMetric, readMetric } from "../quality/metrics";
import { MetricValue } from "../quality/MetricValue";
import { QualitySummary } from "../quality/QualitySummary";

export function QualitySection({ model }: { model: Model }) {
  const metrics = MAIN_METRICS.filter(({ name }) => name in model.metrics);
  const columns: Column<MainMetric>[] = [
    { header: "Metric", cell: (metric) => <MetricName metric={metric} /> },
    {
      header: "Value, 95% interval",
      kind: "number",
      cell: ({ name }) => <MetricValue measurement={readMetric(model, name)} />,
    },
  ];
  return (
    <div className="columns">
      <Card title="Compared with baselines">
        <QualitySummary model={model} />
        {model.comparison && (
          <div className="evaluation-notes">
            <h3>Notes from the evaluation</h3>
            <ul className="muted small">
              {model.comparison.split("; ").map((note) => (
                <li key={note}>{note}</li>
              ))}
            </ul>
          </div>
        )}
      </Card>
      {metrics.length > 0 && (
        <Card title="On held-out data" isFlush>
          <Table label="Main metrics" columns={columns} rows={metrics} rowKey={({ name }) => name} />
        </Card>
      )}
    </div>
  );
}
