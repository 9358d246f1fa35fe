// How many days each metric needs to show a difference, and what it would prove.

import type { MetricForecast } from "@docent/client";
import { formatCount, NO_VALUE } from "@/lib/format";
import { type Column, Table } from "@/ui";
import { metricLabel } from "./wording";

export function ForecastTable({ forecasts }: { forecasts: MetricForecast[] }) {
  const lifts = new Set(forecasts.flatMap(({ durations }) => durations.map(({ lift }) => lift)));
  if (lifts.size === 0) {
    return null;
  }
  const columns: Column<MetricForecast>[] = [
    {
      header: "Days until a difference shows",
      cell: ({ metric, interpretation }) => (
        <>
          <strong>{metricLabel(metric)}</strong>
          <div className="muted small">{interpretation}</div>
        </>
      ),
    },
    ...Array.from(lifts, liftColumn),
  ];
  return <Table label="Days for each metric" columns={columns} rows={forecasts} rowKey={({ metric }) => metric} />;
}

function liftColumn(lift: number): Column<MetricForecast> {
  return {
    header: `${Math.round(100 * lift)}%`,
    kind: "number",
    cell: ({ durations }) => {
      const days = durations.find((duration) => duration.lift === lift)?.days;
      return days === undefined ? NO_VALUE : formatCount(Math.max(days, 1));
    },
  };
}
