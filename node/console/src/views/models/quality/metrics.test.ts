// Tests the comparisons of models with each other.

import { expect, test } from "vitest";
import { compareMeasurements, type Measurement } from "./metrics";

function around(value: number): Measurement {
  return { value, interval: { low: value - 0.01, high: value + 0.01 } };
}

test("a difference is clear only if the intervals are apart", () => {
  expect(compareMeasurements(around(0.25), around(0.2))).toBe("higher");
  expect(compareMeasurements(around(0.15), around(0.2))).toBe("lower");
  expect(compareMeasurements(around(0.215), around(0.2))).toBe("unclear");
  expect(compareMeasurements({ value: 0.9 }, around(0.2))).toBeUndefined();
});
