// How each arm's difference from the control, and its interval, have developed.

import type { Experiment, ExperimentMetric } from "@docent/client";
import { ChartLine } from "lucide-react";
import { useState } from "react";
import { Card, EmptyState, SegmentedControl } from "@/ui";
import { type ChartSeries, LineChart } from "@/ui/chart/LineChart";
import { formatDifference, metricLabel, shownMetrics } from "./wording";

const CHART_HEIGHT = 240;

export function HistoryCard({ experiment }: { experiment: Experiment }) {
  const [metric, setMetric] = useState<ExperimentMetric>(experiment.metric);
  // A difference without its interval would suggest a certainty that is not there.
  const counts = experiment.history.filter(({ arms }) => arms.some((arm) => arm[metric]?.interval != null));
  const series = experiment.arms.slice(1).map(({ name }) => toSeries(counts, name, metric));
  return (
    <Card
      title="Difference from the control over time"
      description="Per user. An arm is clearly better or worse once its band leaves the dashed line."
      actions={
        <SegmentedControl<ExperimentMetric>
          label="Metric"
          choices={shownMetrics(experiment)}
          value={metric}
          onChange={setMetric}
        />
      }
    >
      {counts.length < 2 ? (
        <EmptyState icon={ChartLine} title="Not enough data for a chart">
          It appears once the arms have enough users for an interval, and have been counted twice.
        </EmptyState>
      ) : (
        <LineChart
          label={`${metricLabel(metric, experiment.goal)} per user, less the control's`}
          x={counts.map((count) => count.counted_at_ms)}
          series={series}
          formatValue={formatDifference}
          referenceValue={0}
          height={CHART_HEIGHT}
        />
      )}
    </Card>
  );
}

function toSeries(counts: Experiment["history"], armName: string, metric: ExperimentMetric): ChartSeries {
  const points = counts.map(({ arms }) => arms.find(({ name }) => name === armName)?.[metric]);
  return {
    label: armName,
    values: points.map((point) => (point?.interval ? point.difference : null)),
    band: {
      low: points.map((point) => point?.interval?.low ?? null),
      high: points.map((point) => point?.interval?.high ?? null),
    },
  };
}
