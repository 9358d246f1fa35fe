// The quality of a job's model.

import type { Model } from "@docent/client";
import { capitalize } from "@/lib/format";
import { ApiText, Card, type Column, Table } from "@/ui";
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
  const headline = model.quality?.headline;
  const notes = model.comparison?.split("; ") ?? [];
  // A warning that has a semicolon is split into several notes.
  const shownTexts = headline ? [headline.text, ...headline.warnings] : [];
  const furtherNotes = notes.filter((note) => !shownTexts.some((text) => text.includes(note)));
  const otherLists = model.lists?.filter(({ list }) => list !== "recommendations") ?? [];
  return (
    <div className="columns">
      <Card title="Quality">
        <QualitySummary model={model} />
        {otherLists.map(({ list, text }) => (
          <p key={list} className="small">
            {capitalize(text)}
          </p>
        ))}
        {furtherNotes.length > 0 && (
          <details className="evaluation-notes">
            <summary>Notes from the evaluation</summary>
            <ul className="muted small">
              {furtherNotes.map((note) => (
                <li key={note}>
                  <ApiText text={note} />
                </li>
              ))}
            </ul>
          </details>
        )}
      </Card>
      {metrics.length > 0 && (
        <Card title="Other measurements" description="On held-out items that are new to the user." isFlush>
          <Table label="Main metrics" columns={columns} rows={metrics} rowKey={({ name }) => name} />
        </Card>
      )}
    </div>
  );
}
