// Each metric of each arm per user, and its difference from the control with the interval.

import type { ArmMetric, DifferenceDirection, Experiment, ExperimentArm, ExperimentMetric } from "@docent/client";
import { formatAmount, formatChange, formatCompact, formatCount, formatCurrency, NO_VALUE } from "@/lib/format";
import { Badge, Card, type Column, Table, type Tone } from "@/ui";
import { formatDifference, METRIC_HINTS, metricLabel, shownMetrics } from "./wording";

const DIRECTIONS: Record<DifferenceDirection, { label: string; tone: Tone }> = {
  higher: { label: "Higher", tone: "good" },
  lower: { label: "Lower", tone: "danger" },
  undecided: { label: "Not clear", tone: "neutral" },
};

export function ResultsCard({ experiment }: { experiment: Experiment }) {
  const otherMetrics = shownMetrics(experiment)
    .map(({ value }) => value)
    .filter((metric) => metric !== experiment.metric);
  return (
    <Card
      title="Results per user"
      description="The true difference from the control lies within the interval with 95% confidence, however often you look. It allows for what users did before they joined."
      isFlush
    >
      {[experiment.metric, ...otherMetrics].map((metric) => (
        <MetricResults key={metric} experiment={experiment} metric={metric} />
      ))}
    </Card>
  );
}

function MetricResults({ experiment, metric }: { experiment: Experiment; metric: ExperimentMetric }) {
  const { arms } = experiment;
  const label = metricLabel(metric, experiment.goal);
  // Only the goal can be absent, and then it is not shown.
  const figures = (arm: ExperimentArm) => arm[metric]!;
  const bounds = arms.flatMap((arm) => Object.values(figures(arm).comparison?.interval ?? {}) as number[]);
  const axisLimit = Math.max(...bounds.map(Math.abs));
  const isTrustworthy = experiment.verdict.outcome !== "invalid";
  const isRevenue = metric === "revenue" || metric === "total_revenue";
  const isComparable = !isRevenue || experiment.is_revenue_comparable;
  const formatTotal = isRevenue ? formatAmount : formatCount;
  const paidColumns = isRevenue ? currencyColumns(arms, metric) : [];
  const comparisonColumns: Column<ExperimentArm>[] = [
    { header: "Total", kind: "number", isSecondary: true, cell: (arm) => formatTotal(figures(arm).total) },
    {
      header: "Per user",
      kind: "number",
      cell: (arm) => (arm.users === 0 ? NO_VALUE : <strong>{formatCompact(figures(arm).per_user)}</strong>),
    },
    { header: "Difference", kind: "number", cell: (arm) => <Difference comparison={figures(arm).comparison} /> },
    {
      header: "Interval",
      isSecondary: true,
      cell: (arm) => (
        <IntervalBar comparison={figures(arm).comparison} axisLimit={axisLimit} isTrustworthy={isTrustworthy} />
      ),
    },
    {
      header: "Result",
      kind: "number",
      cell: (arm) => (
        <DirectionBadge
          comparison={figures(arm).comparison}
          isControl={arm === arms[0]}
          isTrustworthy={isTrustworthy}
        />
      ),
    },
  ];
  const columns: Column<ExperimentArm>[] = [
    { header: "Arm", cell: (arm) => <div className="arm-name">{arm.name}</div> },
    ...paidColumns.map((column) => ({ ...column, isSecondary: isComparable })),
    ...(isComparable ? comparisonColumns : []),
  ];
  const unit = isRevenue && isComparable && experiment.currency ? ` (${experiment.currency})` : "";
  return (
    <div className="metric-results">
      <div className="row">
        <h3>{label + unit}</h3>
        <span className="muted small">{METRIC_HINTS[metric]}</span>
        {metric === experiment.metric && <Badge tone="accent">Decides the verdict</Badge>}
        {metric === experiment.guardrail && <Badge>Guardrail</Badge>}
        {!isComparable && <Badge tone="warning">Not comparable without rates</Badge>}
      </div>
      <Table label={label} columns={columns} rows={arms} rowKey={(arm) => arm.name} />
    </div>
  );
}

/** Returns a column for each currency in which the arms have sold, unless there is only one. */
function currencyColumns(arms: ExperimentArm[], metric: "revenue" | "total_revenue"): Column<ExperimentArm>[] {
  const currencies = new Set(arms.flatMap((arm) => (arm.by_currency ?? []).map((part) => part.currency)));
  return [...currencies].map((currency) => ({
    header: `Paid in ${formatCurrency(currency)}`,
    kind: "number",
    cell: (arm) => formatAmount(arm.by_currency?.find((part) => part.currency === currency)?.[metric] ?? 0),
  }));
}

/** Shows the relative change where it has an interval, and otherwise the absolute one. Neither is shown without. */
function Difference({ comparison }: Pick<ArmMetric, "comparison">) {
  if (comparison?.interval == null) {
    return <span className="muted">{NO_VALUE}</span>;
  }
  const { difference, interval, lift, lift_interval } = comparison;
  const absolute = `${formatDifference(difference)} per user (${formatDifference(interval.low)} to ${formatDifference(interval.high)})`;
  const isRelative = lift != null && lift_interval != null;
  const format = isRelative ? formatChange : formatDifference;
  const { low, high } = isRelative ? lift_interval : interval;
  return (
    <div title={absolute}>
      <strong>{isRelative ? formatChange(lift) : `${formatDifference(difference)} per user`}</strong>
      <div className="muted small">
        {format(low)} to {format(high)}
      </div>
    </div>
  );
}

interface IntervalBarProps extends Pick<ArmMetric, "comparison"> {
  /** The difference at the right end of the axis. Zero is in the middle. */
  axisLimit: number;
  isTrustworthy: boolean;
}

function IntervalBar({ comparison, axisLimit, isTrustworthy }: IntervalBarProps) {
  if (comparison?.interval == null) {
    return null;
  }
  const { difference, interval, direction } = comparison;
  const percentOf = (value: number) => 50 + (50 * value) / axisLimit;
  const label = `From ${formatDifference(interval.low)} to ${formatDifference(interval.high)} per user`;
  return (
    <div
      className="interval-bar"
      data-tone={isTrustworthy ? DIRECTIONS[direction].tone : "neutral"}
      role="img"
      aria-label={label}
      title={label}
    >
      <span
        className="interval-range"
        style={{ left: `${percentOf(interval.low)}%`, right: `${100 - percentOf(interval.high)}%` }}
      />
      <span className="interval-estimate" style={{ left: `${percentOf(difference)}%` }} />
    </div>
  );
}

interface DirectionBadgeProps extends Pick<ArmMetric, "comparison"> {
  isControl: boolean;
  isTrustworthy: boolean;
}

function DirectionBadge({ comparison, isControl, isTrustworthy }: DirectionBadgeProps) {
  if (isControl) {
    return <span className="muted small">Control</span>;
  }
  if (comparison?.interval == null) {
    return <Badge>Too little data</Badge>;
  }
  if (!isTrustworthy) {
    return <Badge tone="warning">Unreliable</Badge>;
  }
  const { label, tone } = DIRECTIONS[comparison.direction];
  return <Badge tone={tone}>{label}</Badge>;
}
