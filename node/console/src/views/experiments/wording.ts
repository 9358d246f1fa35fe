// The words and numbers in which experiments are described. The server decides every verdict; this only names it.

import type { Experiment, ExperimentArm, ExperimentMetric } from "@docent/client";
import { formatCompact, formatName } from "@/lib/format";
import type { Choice, Tone } from "@/ui";

const METRIC_LABELS: Record<ExperimentMetric, string> = {
  goal: "Goal",
  total_revenue: "Total revenue",
  revenue: "Attributed revenue",
  clicks: "Clicks",
  purchases: "Purchases",
};

export const METRIC_HINTS: Record<ExperimentMetric, string> = {
  goal: "since users joined, with or without a click",
  total_revenue: "all that users bought since they joined, less refunds",
  revenue: "after a click on the item, less refunds",
  clicks: "on recommended items",
  purchases: "after a click on the item",
};

/** Names a metric. The goal has the name of its event type, if that is known. */
export function metricLabel(metric: ExperimentMetric, goal?: string | null): string {
  return metric === "goal" && goal ? formatName(goal.replace(".", " ")) : METRIC_LABELS[metric];
}

/** Returns choices for these metrics, in the console's order. */
export function metricChoices(metrics: ExperimentMetric[], goal?: string | null): Choice<ExperimentMetric>[] {
  const ordered = (Object.keys(METRIC_LABELS) as ExperimentMetric[]).filter((metric) => metrics.includes(metric));
  return ordered.map((value) => ({ value, label: metricLabel(value, goal) }));
}

/** Returns choices for the metrics that say something about an experiment. */
export function shownMetrics({ shown_metrics = [], goal }: Experiment): Choice<ExperimentMetric>[] {
  return metricChoices(shown_metrics, goal);
}

export function summarizeVerdict({ verdict, state, arms }: Experiment): { headline: string; tone: Tone } {
  switch (verdict.outcome) {
    case "winner":
      return verdict.winner === arms[0]?.name
        ? { headline: "The control wins", tone: "accent" }
        : { headline: `“${verdict.winner}” wins`, tone: "good" };
    case "invalid":
      return { headline: "Not trustworthy", tone: "danger" };
    case "undecided":
      return { headline: state === "running" ? "No winner yet" : "No winner", tone: "neutral" };
  }
}

export function describeArmModel({ version, schedule, serving_version }: ExperimentArm): string {
  if (version != null) {
    return `Version ${version}`;
  }
  const source = schedule == null ? "Live version" : `Schedule ${schedule}`;
  return serving_version == null ? source : `${source} (now ${serving_version})`;
}

/** Formats a difference with its sign, as in "+0.05". */
export function formatDifference(difference: number): string {
  if (difference === 0) {
    return "0";
  }
  return `${difference < 0 ? "−" : "+"}${formatCompact(Math.abs(difference))}`;
}
