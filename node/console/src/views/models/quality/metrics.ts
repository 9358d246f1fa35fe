// Reads a model's metrics. `docs/reference/training.md` defines them under "What is measured".

import type { Model } from "@docent/client";
import { formatCount } from "@/lib/format";

export interface Measurement {
  value: number;
  /** The 95% confidence interval. */
  interval?: { low: number; high: number };
}

export interface MainMetric {
  name: string;
  label: string;
  meaning: string;
}

/** The metrics that are explained to the reader, besides the headline. For each, higher is better. */
export const MAIN_METRICS: MainMetric[] = [
  { name: "recall@20", label: "Recall@20", meaning: "The share of the liked items that a list of 20 finds" },
  { name: "recall@10", label: "Recall@10", meaning: "The same for a list of 10" },
  { name: "hr@20", label: "Hit rate@20", meaning: "The share of users whose list has a liked item" },
  { name: "coverage@20", label: "Coverage@20", meaning: "The share of the catalog that is in someone's list" },
  { name: "novelty@20", label: "Novelty@20", meaning: "How little known the listed items are, in bits" },
];

export function readMetric({ metrics }: Pick<Model, "metrics">, name: string): Measurement | undefined {
  const value = metrics[name];
  if (value === undefined) {
    return undefined;
  }
  const low = metrics[`${name}.low`];
  const high = metrics[`${name}.high`];
  return low === undefined || high === undefined ? { value } : { value, interval: { low, high } };
}

/** Returns the names of all metrics but the bounds of intervals. */
export function listMetricNames({ metrics }: Model): string[] {
  return Object.keys(metrics)
    .filter((name) => !/\.(low|high)$/.test(name))
    .sort();
}

/** Formats a count as a whole number, and anything else with four decimals. */
export function formatMetric(value: number): string {
  return Number.isInteger(value) ? formatCount(value) : value.toFixed(4);
}

/** Says how a measurement compares with a reference. A difference is called clear only if the intervals are apart. */
export function compareMeasurements(
  measurement: Measurement,
  reference: Measurement,
): "higher" | "lower" | "unclear" | undefined {
  if (measurement.interval === undefined || reference.interval === undefined) {
    return undefined;
  }
  if (measurement.interval.low > reference.interval.high) {
    return "higher";
  }
  return measurement.interval.high < reference.interval.low ? "lower" : "unclear";
}

export function modelBytes(model: Model): number {
  return model.parts.reduce((sum, part) => sum + part.bytes, model.global.bytes);
}
