// A metric with its confidence interval.

import { NO_VALUE } from "@/lib/format";
import { formatMetric, type Measurement } from "./metrics";

export function MetricValue({ measurement }: { measurement: Measurement | undefined }) {
  if (measurement === undefined) {
    return <span className="muted">{NO_VALUE}</span>;
  }
  const { value, interval } = measurement;
  return (
    <>
      {formatMetric(value)}
      {interval && (
        <div className="muted metric-interval" title="95% confidence interval">
          {formatMetric(interval.low)} to {formatMetric(interval.high)}
        </div>
      )}
    </>
  );
}
