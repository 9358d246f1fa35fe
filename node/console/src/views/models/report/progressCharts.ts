// Computes the charts of a job's report from its progress samples.
//
// The cluster drops samples from long histories, so two consecutive samples may be several epochs apart. Values per
// epoch are therefore averages over the interval between two samples.

import type { ProgressSample } from "@docent/client";
import { capitalize, formatCompact, formatMillis, formatPercent } from "@/lib/format";
import type { Bar } from "@/ui";
import type { ChartSeries, ChartSpec } from "@/ui/chart/chartOptions";

const MIB = 1024 * 1024;

export interface ProgressChart {
  title: string;
  description: string;
  spec: ChartSpec;
}

/** What happened between two consecutive samples. */
interface ProgressInterval {
  /** The sample at the end of the interval. */
  end: ProgressSample;
  /** The number of epochs that finished in the interval. It is 0 in phases without epochs. */
  epochCount: number;
  seconds: number;
}

/** Builds the charts that have enough points for a line. `likeCount` is the number of likes that an epoch processes. */
export function buildProgressCharts(history: ProgressSample[], likeCount: number | undefined): ProgressChart[] {
  const intervals = toIntervals(history);
  const epochs = selectEpochs(intervals);
  const charts: ProgressChart[] = [
    {
      title: "Training loss",
      description: "It should fall and then level off.",
      spec: { ...chartByEpoch(epochs, ({ end }) => end.loss), formatValue: formatLoss, includesZero: false },
    },
    {
      title: "Time per epoch",
      description: "An epoch is one pass over the data.",
      spec: {
        ...chartByEpoch(epochs, ({ seconds, epochCount }) => (1000 * seconds) / epochCount),
        formatValue: formatMillis,
      },
    },
    {
      title: "Throughput",
      description: "Likes processed per second, on all nodes.",
      spec: {
        ...chartByEpoch(epochs, ({ seconds, epochCount }) => likeCount && (likeCount * epochCount) / seconds),
        formatValue: formatCompact,
      },
    },
    {
      title: "Exchanged between nodes",
      description: "The data that nodes have sent each other since the job started.",
      spec: {
        ...chartByTime(intervals, "Exchanged", ({ end }) => end.bytes / MIB),
        formatValue: (mib) => `${formatCompact(mib)} MiB`,
      },
    },
    {
      title: "Waiting for the slowest node",
      description: "The share of the nodes' time that they have spent waiting since the job started.",
      spec: { ...chartByTime(intervals, "Waiting", waitingShare), formatValue: formatPercent },
    },
  ];
  return charts.filter(({ spec }) =>
    spec.series.some(({ values }) => values.filter((value) => value !== null).length > 1),
  );
}

/** Returns the seconds that each step of the job took, in order. */
export function secondsByStep(history: ProgressSample[]): Bar[] {
  const steps = new Map<number, Bar>();
  for (const { end, seconds } of toIntervals(history)) {
    const earlierSeconds = steps.get(end.step)?.value ?? 0;
    steps.set(end.step, { label: capitalize(end.activity), value: earlierSeconds + seconds });
  }
  return [...steps.values()];
}

function toIntervals(history: ProgressSample[]): ProgressInterval[] {
  return history.map((end, index) => {
    const start = history[index - 1];
    const firstEpoch = start?.step === end.step && start.phase === end.phase ? start.epoch : 0;
    const hasEpochs = end.phase.startsWith("train") || end.phase.startsWith("count");
    return {
      end,
      epochCount: hasEpochs ? Math.max(end.epoch - firstEpoch, 0) : 0,
      seconds: Math.max(end.seconds - (start?.seconds ?? 0), 0),
    };
  });
}

/** Returns the epochs of training. Only for a job that has none, it returns the passes that count pairs of items. */
function selectEpochs(intervals: ProgressInterval[]): ProgressInterval[] {
  const passes = intervals.filter((interval) => interval.epochCount > 0);
  const trainingEpochs = passes.filter(({ end }) => end.phase.startsWith("train"));
  return trainingEpochs.length > 0 ? trainingEpochs : passes;
}

type ChartData = Pick<ChartSpec, "x" | "xLabel" | "series">;

/** Returns one series for each step of the job, because the epochs of each are counted from 1. */
function chartByEpoch(
  epochs: ProgressInterval[],
  valueOf: (interval: ProgressInterval) => number | null | undefined,
): ChartData {
  const x = [...new Set(epochs.map(({ end }) => end.epoch))].sort((a, b) => a - b);
  const seriesByStep = new Map<number, ChartSeries>();
  for (const interval of epochs) {
    const { step, activity, epoch } = interval.end;
    const value = valueOf(interval);
    if (value != null && Number.isFinite(value)) {
      const series = seriesByStep.get(step) ?? {
        label: capitalize(activity),
        values: x.map(() => null),
        spansGaps: true,
      };
      series.values[x.indexOf(epoch)] = value;
      seriesByStep.set(step, series);
    }
  }
  return { x, xLabel: "Epoch", series: [...seriesByStep.values()] };
}

function chartByTime(
  intervals: ProgressInterval[],
  label: string,
  valueOf: (interval: ProgressInterval) => number,
): ChartData {
  // A single node neither exchanges data nor waits.
  const shared = intervals.filter(({ end, seconds }) => end.workers > 1 && seconds > 0);
  return {
    x: shared.map(({ end }) => end.seconds),
    xLabel: "Seconds",
    series: [{ label, values: shared.map(valueOf), isFilled: true }],
  };
}

function waitingShare({ end }: ProgressInterval): number {
  return Math.min(end.waited_seconds / (end.workers * end.seconds), 1);
}

function formatLoss(loss: number): string {
  return loss.toLocaleString("en-US", { maximumSignificantDigits: 5 });
}
