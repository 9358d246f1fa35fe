// Tests the charts of a job's report.

import type { ProgressSample } from "@docent/client";
import { expect, test } from "vitest";
import { buildProgressCharts, secondsByStep } from "./progressCharts";

function sample(step: number, phase: string, epoch: number, seconds: number): ProgressSample {
  const activity = `step ${step}`;
  return {
    step,
    steps: 3,
    phase,
    activity,
    epoch,
    epochs: 4,
    loss: 10 - epoch,
    seconds,
    bytes: 0,
    waited_seconds: 0,
    workers: 1,
  };
}

const HISTORY = [
  sample(1, "load", 0, 1),
  sample(2, "train", 1, 3),
  sample(2, "train", 4, 12),
  sample(3, "train", 1, 13),
];

test("dropped samples are averaged, and each step counts its own epochs", () => {
  const chart = buildProgressCharts(HISTORY, 100).find(({ title }) => title === "Time per epoch");
  expect(chart?.spec.x).toEqual([1, 4]);
  expect(chart?.spec.series.map(({ values }) => values)).toEqual([
    [2000, 3000],
    [1000, null],
  ]);
});

test("charts without data are left out", () => {
  expect(buildProgressCharts(HISTORY, undefined).map(({ title }) => title)).toEqual([
    "Training loss",
    "Time per epoch",
  ]);
  expect(buildProgressCharts([], 100)).toEqual([]);
});

test("the times of the steps add up to that of the job", () => {
  expect(secondsByStep(HISTORY).map(({ value }) => value)).toEqual([1, 11, 1]);
});
