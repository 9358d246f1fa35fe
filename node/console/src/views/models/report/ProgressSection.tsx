// How a job's training went: the time of each step, and charts of its epochs.

import type { Job } from "@docent/client";
import { formatDuration, formatMillis } from "@/lib/format";
import { BarList, Card } from "@/ui";
import { LineChart } from "@/ui/chart/LineChart";
import { buildProgressCharts, secondsByStep } from "./progressCharts";

export function ProgressSection({ job, likeCount }: { job: Job; likeCount: number | undefined }) {
  const history = job.progress_history ?? [];
  if (history.length === 0) {
    return (
      job.state === "succeeded" && <p className="muted">Only the latest ten jobs keep the history of their progress.</p>
    );
  }
  return (
    <>
      <Card title="Time per step">
        <div className="step-times">
          <BarList bars={secondsByStep(history)} formatValue={formatSeconds} />
        </div>
      </Card>
      <div className="progress-charts">
        {buildProgressCharts(history, likeCount).map(({ title, description, spec }) => (
          <Card key={title} title={title} description={description}>
            <LineChart label={title} height={180} {...spec} />
          </Card>
        ))}
      </div>
    </>
  );
}

function formatSeconds(seconds: number): string {
  return seconds < 90 ? formatMillis(seconds * 1000) : formatDuration(seconds);
}
