// Tests the comparisons of models with baselines and with each other.

import { expect, test } from "vitest";
import { compareMeasurements, gainOverBaselines, type Measurement } from "./metrics";

function around(value: number): Measurement {
  return { value, interval: { low: value - 0.01, high: value + 0.01 } };
}

function gainOf(value: number, baselineValues: number[]): number | undefined {
  const baselines = baselineValues.map((value) => ({ metric: "", description: "", value }));
  return gainOverBaselines({ metric: "ndcg@20", value, baselines });
}

test("a difference is clear only if the intervals are apart", () => {
  expect(compareMeasurements(around(0.25), around(0.2))).toBe("higher");
  expect(compareMeasurements(around(0.15), around(0.2))).toBe("lower");
  expect(compareMeasurements(around(0.215), around(0.2))).toBe("unclear");
  expect(compareMeasurements({ value: 0.9 }, around(0.2))).toBeUndefined();
});

test("the gain is over the best baseline", () => {
  expect(gainOf(0.3, [0.1, 0.2])).toBeCloseTo(0.5);
  expect(gainOf(0.3, [0])).toBeUndefined();
});

test("a part of the model is not a simple baseline", () => {
  const baselines = [
    { metric: "graph.standalone.ndcg@20", description: "graph alone", value: 0.4 },
    { metric: "popularity.ndcg@20", description: "the most popular items", value: 0.2 },
  ];
  expect(gainOverBaselines({ metric: "ndcg@20", value: 0.3, baselines })).toBeCloseTo(0.5);
});
