// A metric's name with its meaning.

import type { MainMetric } from "./metrics";

export function MetricName({ metric }: { metric: MainMetric }) {
  return (
    <>
      {metric.label}
      <div className="muted small">{metric.meaning}</div>
    </>
  );
}
