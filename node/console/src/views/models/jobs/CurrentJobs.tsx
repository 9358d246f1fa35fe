// The job that is running or next, or else the latest one if it failed.

import { useJobs } from "@/api/queries";
import { hrefTo } from "@/lib/route";
import { ApiText, LinkButton, Notice } from "@/ui";
import { isUnfinished, JobProgressCard } from "./JobProgressCard";

export function CurrentJobs() {
  const jobs = useJobs().data ?? [];
  const unfinishedJobs = jobs.filter(isUnfinished);
  const currentJob = unfinishedJobs.find((job) => job.state === "running") ?? unfinishedJobs.at(-1);
  if (currentJob !== undefined) {
    const queuedCount = unfinishedJobs.length - 1;
    const title = (
      <>
        <a href={hrefTo(["models", "jobs", currentJob.id])}>Job {currentJob.id}</a> is {currentJob.state}
        {queuedCount > 0 && `, with ${queuedCount} more queued`}
      </>
    );
    return <JobProgressCard key={currentJob.id} job={currentJob} title={title} />;
  }

  const [latestJob] = jobs;
  if (latestJob?.state !== "failed") {
    return null;
  }
  const reportLink = (
    <LinkButton isSmall href={hrefTo(["models", "jobs", latestJob.id])}>
      Open job {latestJob.id}
    </LinkButton>
  );
  return (
    <Notice tone="danger" title="The latest training job failed" action={reportLink}>
      {latestJob.error && <ApiText text={latestJob.error} />}
    </Notice>
  );
}
