// All training jobs that the cluster keeps.

import type { Job } from "@docent/client";
import { ListChecks } from "lucide-react";
import { useJobs } from "@/api/queries";
import { formatDuration, NO_VALUE } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { Age, ApiText, Card, type Column, EmptyState, Loaded, ProgressBar, RelativeTime, Table } from "@/ui";
import { describeAlgorithm } from "../origin";
import { JobStateBadge } from "../StateBadges";

const COLUMNS: Column<Job>[] = [
  {
    header: "Job",
    cell: ({ id }) => (
      <a className="nowrap" href={hrefTo(["models", "jobs", id])}>
        Job {id}
      </a>
    ),
  },
  { header: "State", cell: (job) => <JobStateBadge job={job} /> },
  { header: "Result", cell: (job) => <JobResult job={job} /> },
  { header: "Algorithm", isSecondary: true, cell: (job) => describeAlgorithm(job) },
  { header: "Queued", isSecondary: true, cell: (job) => <RelativeTime timeMs={job.created_ms} /> },
  {
    header: "Ran for",
    kind: "number",
    isSecondary: true,
    cell: ({ progress }) => (progress ? formatDuration(progress.seconds) : NO_VALUE),
  },
];

export function JobsTab() {
  const jobs = useJobs();
  const empty = (
    <EmptyState icon={ListChecks} title="No jobs yet">
      Each training run appears here with its progress and its report.
    </EmptyState>
  );
  return (
    <Card title="Training jobs" description="Jobs run one at a time, in order." actions={<Age of={jobs} />} isFlush>
      <Loaded from={jobs}>
        {(rows) => (
          <Table
            label="Training jobs"
            columns={COLUMNS}
            rows={rows}
            rowKey={(job) => job.id}
            pageSize={20}
            empty={empty}
          />
        )}
      </Loaded>
    </Card>
  );
}

function JobResult({ job }: { job: Job }) {
  if (job.version != null) {
    return `Version ${job.version}`;
  }
  const note = job.waiting_reason ?? job.error ?? job.comparison?.report?.summary;
  return (
    <div className="table-note stack tight">
      {job.state === "running" && <ProgressBar label={`Progress of job ${job.id}`} share={job.progress?.share ?? 0} />}
      {note && (
        <span className="muted small">
          <ApiText text={note} />
        </span>
      )}
    </div>
  );
}
