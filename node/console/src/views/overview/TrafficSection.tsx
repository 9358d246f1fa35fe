// The traffic of the last minutes: totals, rates and response times.

import type { Overview, TrafficFigures } from "@docent/client";
import { Activity } from "lucide-react";
import {
  formatCompact,
  formatCount,
  formatDuration,
  formatList,
  formatMillis,
  formatPercent,
  NO_VALUE,
} from "@/lib/format";
import { Card, EmptyState, Stat } from "@/ui";
import { type ChartSeries, LineChart } from "@/ui/chart/LineChart";

const CHART_HEIGHT = 170;

export function TrafficSection({ overview }: { overview: Overview }) {
  const { total, intervals } = overview.traffic;
  const missingNodes = overview.unreachable_nodes;
  // The last interval has only begun, so its rates would jump.
  const finishedIntervals = intervals.slice(0, -1);
  return (
    <>
      <div className="row spread section-heading">
        <h2>Traffic in the last {formatDuration(total.duration_ms / 1000)}</h2>
        {missingNodes.length > 0 && (
          <span className="muted small">
            Without the traffic of {missingNodes.length === 1 ? "node" : "nodes"} {formatList(missingNodes)}, which did
            not answer
          </span>
        )}
      </div>
      <TrafficTotals total={total} />
      <div className="columns">
        <RateChart intervals={finishedIntervals} />
        <LatencyChart intervals={finishedIntervals} />
      </div>
    </>
  );
}

function perSecond(count: number, { duration_ms }: TrafficFigures): number {
  return duration_ms > 0 ? (count * 1000) / duration_ms : 0;
}

function describeAverage(count: number, period: TrafficFigures): string {
  const rate = perSecond(count, period);
  return rate < 1 ? `${formatCount(rate * 60)} per minute` : `${formatCompact(rate)} per second`;
}

function TrafficTotals({ total }: { total: TrafficFigures }) {
  const { queries, writes, events, errors, rejected, latency, freshness } = total;
  const requestCount = queries + writes;
  return (
    <div className="columns narrow traffic-totals">
      <Stat label="Lists requested" value={formatCount(queries)} detail={describeAverage(queries, total)} />
      <Stat label="Events stored" value={formatCount(events)} detail={describeAverage(events, total)} />
      <Stat
        label="Latency, p95"
        value={latency ? formatMillis(latency.p95_ms) : NO_VALUE}
        detail={latency ? `Median ${formatMillis(latency.p50_ms)}` : "No lists were served"}
      />
      <Stat
        label="Freshness, p95"
        value={freshness ? formatMillis(freshness.p95_ms) : NO_VALUE}
        detail={freshness ? "From a write to its effect" : "Measured while writes arrive"}
      />
      <Stat
        label="Failed requests"
        value={formatCount(errors)}
        unit={errors > 0 ? formatPercent(errors / requestCount, 2) : undefined}
        tone={errors > 0 ? "danger" : undefined}
        detail={`${formatCount(rejected)} rejected as invalid`}
      />
    </div>
  );
}

function RateChart({ intervals }: { intervals: TrafficFigures[] }) {
  const series: ChartSeries[] = [
    { label: "Lists", isFilled: true, values: intervals.map((interval) => perSecond(interval.queries, interval)) },
    { label: "Writes", values: intervals.map((interval) => perSecond(interval.writes, interval)) },
  ];
  if (intervals.some((interval) => interval.errors > 0)) {
    series.push({
      label: "Failed",
      color: "danger",
      values: intervals.map((interval) => perSecond(interval.errors, interval)),
    });
  }
  return (
    <Card title="Requests per second">
      <LineChart
        label="Requests per second"
        x={intervals.map((interval) => interval.start_ms)}
        series={series}
        formatValue={formatCompact}
        height={CHART_HEIGHT}
      />
    </Card>
  );
}

function LatencyChart({ intervals }: { intervals: TrafficFigures[] }) {
  const series: ChartSeries[] = [
    { label: "Median", isFilled: true, values: intervals.map(({ latency }) => latency?.p50_ms ?? null) },
    { label: "p95", values: intervals.map(({ latency }) => latency?.p95_ms ?? null) },
    { label: "p99", values: intervals.map(({ latency }) => latency?.p99_ms ?? null) },
  ];
  return (
    <Card title="Time to serve a list">
      {intervals.some((interval) => interval.latency) ? (
        <LineChart
          label="Time to serve a list"
          x={intervals.map((interval) => interval.start_ms)}
          series={series}
          formatValue={formatMillis}
          height={CHART_HEIGHT}
        />
      ) : (
        <EmptyState icon={Activity} title="No lists were served recently">
          Response times appear once your application requests recommendations. The playground's lists are not counted.
        </EmptyState>
      )}
    </Card>
  );
}
