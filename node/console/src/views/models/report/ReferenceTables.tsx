// Every setting of a job, and every metric of its model.

import type { Model, TrainSettings } from "@docent/client";
import { Card, type Column, Table } from "@/ui";
import { listMetricNames, readMetric } from "../quality/metrics";
import { MetricValue } from "../quality/MetricValue";

/** The tables are not divided into pages, so that the browser's search finds any row. */
const PAGE_SIZE = 1000;

const SETTING_COLUMNS: Column<[string, unknown]>[] = [
  { header: "Setting", cell: ([name]) => <code>{name}</code> },
  { header: "Value", kind: "number", cell: ([, value]) => String(value) },
];

export function ReferenceTables({ settings, model }: { settings: TrainSettings; model: Model | undefined }) {
  return (
    <details>
      <summary>All settings and metrics</summary>
      <div className="columns reference-tables">
        <Card title="Settings" isFlush>
          <Table
            label="Settings"
            columns={SETTING_COLUMNS}
            rows={Object.entries(settings)}
            rowKey={([name]) => name}
            pageSize={PAGE_SIZE}
          />
        </Card>
        {model && <AllMetrics model={model} />}
      </div>
    </details>
  );
}

function AllMetrics({ model }: { model: Model }) {
  const columns: Column<string>[] = [
    { header: "Metric", cell: (name) => <code>{name}</code> },
    { header: "Value", kind: "number", cell: (name) => <MetricValue measurement={readMetric(model, name)} /> },
  ];
  return (
    <Card
      title="All metrics"
      description="Those that begin with “replay” come from replayed requests. The others rank only items that are new to the user."
      isFlush
    >
      <Table
        label="All metrics"
        columns={columns}
        rows={listMetricNames(model)}
        rowKey={(name) => name}
        pageSize={PAGE_SIZE}
      />
    </Card>
  );
}
