// The progress of a job that is queued or running, and why it waits.

import type { Job } from "@docent/client";
import { type ReactNode, useState } from "react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { capitalize, formatDuration, formatPercent } from "@/lib/format";
import { ActionDialog, ApiText, Button, Card, Notice, ProgressBar } from "@/ui";

export function isUnfinished(job: Job): boolean {
  return job.state === "queued" || job.state === "running";
}

export function JobProgressCard({ job, title }: { job: Job; title: ReactNode }) {
  const [isCancelling, setIsCancelling] = useState(false);
  const canCancel = useIsAllowed("cancel_job");
  const share = job.progress?.share ?? 0;
  const remainingSeconds = job.progress?.remaining_seconds;

  async function cancel() {
    await client.jobs.cancel(job.id);
    return `Job ${job.id} was cancelled.`;
  }

  return (
    <Card
      title={title}
      actions={
        canCancel && (
          <Button isSmall onClick={() => setIsCancelling(true)}>
            Cancel job
          </Button>
        )
      }
    >
      <div className="stack tight">
        <div className="row spread">
          <span>{describeStep(job)}</span>
          <span className="muted">
            {formatPercent(share)}
            {remainingSeconds != null && `, about ${formatDuration(remainingSeconds)} left`}
          </span>
        </div>
        <ProgressBar label={`Progress of job ${job.id}`} share={share} />
      </div>
      {job.waiting_reason && (
        <Notice tone="neutral" title="Why it waits">
          <ApiText text={job.waiting_reason} />
        </Notice>
      )}
      {job.error && (
        <Notice tone="warning" title="An earlier attempt failed">
          <ApiText text={job.error} />
        </Notice>
      )}
      {isCancelling && (
        <ActionDialog
          title={`Cancel job ${job.id}?`}
          confirmLabel="Cancel job"
          dismissLabel="Keep it"
          isDangerous
          onConfirm={cancel}
          onClose={() => setIsCancelling(false)}
        >
          <p>Its work so far is lost. The live model is not affected.</p>
        </ActionDialog>
      )}
    </Card>
  );
}

function describeStep({ state, progress }: Job): string {
  if (progress == null) {
    return state === "queued" ? "Queued" : "Starting";
  }
  return `${capitalize(progress.activity)} (step ${progress.step} of ${progress.steps})`;
}
