// The report on one training job: its progress, its model's quality, how the training went, and its settings.

import type { Job, Model } from "@docent/client";
import { ArchiveX } from "lucide-react";
import { useJobs, useModels } from "@/api/queries";
import { formatBytes, formatCount, formatDuration } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { Age, ApiText, Card, EmptyState, Facts, Loaded, Notice, Page, RelativeTime } from "@/ui";
import { importFacts } from "../origin";
import { isUnfinished, JobProgressCard } from "../jobs/JobProgressCard";
import { modelBytes } from "../quality/metrics";
import { JobStateBadge } from "../StateBadges";
import { ModelOutcome } from "./ModelOutcome";
import { ProgressSection } from "./ProgressSection";
import { QualitySection } from "./QualitySection";
import { ReferenceTables } from "./ReferenceTables";

const PARENT = { label: "Models", href: hrefTo(["models"]) };

export function JobReportPage({ jobId }: { jobId: number }) {
  const jobs = useJobs();
  const job = jobs.data?.find(({ id }) => id === jobId);
  // The cluster may keep a model for longer than its job, or the other way round.
  const model = useModels().data?.find((model) => model.job === jobId);
  return (
    <Page
      title={Number.isInteger(jobId) ? `Training job ${jobId}` : "Training job"}
      parent={PARENT}
      badge={job && <JobStateBadge job={job} />}
      actions={<Age of={jobs} />}
    >
      <Loaded from={jobs}>{() => (job || model ? <Report job={job} model={model} /> : <UnknownJob />)}</Loaded>
    </Page>
  );
}

function Report({ job, model }: { job: Job | undefined; model: Model | undefined }) {
  return (
    <>
      {job && isUnfinished(job) && <JobProgressCard job={job} title="Progress" />}
      {job?.state === "failed" && (
        <Notice tone="danger" title="The job failed">
          {job.error && <ApiText text={job.error} />}
        </Notice>
      )}
      {model && <ModelOutcome model={model} />}
      {job?.full_run_reason && (
        <Notice tone="neutral" title="Trained from scratch">
          <ApiText text={job.full_run_reason} />
        </Notice>
      )}
      <Card>
        <div className="job-facts">
          <JobFacts job={job} model={model} />
        </div>
      </Card>
      {model && <QualitySection model={model} />}
      {job && <ProgressSection job={job} likeCount={model?.metrics.positives} />}
      <ReferenceTables settings={model?.settings ?? job?.settings ?? {}} model={model} />
    </>
  );
}

function JobFacts({ job, model }: { job: Job | undefined; model: Model | undefined }) {
  const { users, items, positives } = model?.metrics ?? {};
  const progress = job?.progress;
  return (
    <Facts
      facts={[
        { label: "Algorithm", value: (job ?? model)?.settings.algorithm },
        ...importFacts(model ?? job),
        { label: "Queued", value: job && <RelativeTime timeMs={job.created_ms} /> },
        { label: "Ran for", value: progress && formatDuration(progress.seconds) },
        { label: "Attempt", value: job && job.attempt > 1 ? job.attempt : undefined },
        { label: "Nodes", value: job?.progress_history?.at(-1)?.workers },
        { label: "Exchanged", value: progress && formatBytes(progress.bytes) },
        { label: "Model size", value: model && formatBytes(modelBytes(model)) },
        { label: "Trained users", value: users && formatCount(users) },
        { label: "Trained items", value: items && formatCount(items) },
        { label: "Likes", value: positives && formatCount(positives) },
      ]}
    />
  );
}

function UnknownJob() {
  return (
    <Card>
      <EmptyState icon={ArchiveX} title="The cluster does not know this job">
        It keeps the latest 100 finished jobs.
      </EmptyState>
    </Card>
  );
}
