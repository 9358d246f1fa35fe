//! Converts the status of a job into its JSON type and its gRPC message.

use super::JobStatus;
use docent_api::jobs::Job;
use docent_proto::convert::metadata;
use docent_proto::v1;

impl From<JobStatus> for v1::Job {
    fn from(status: JobStatus) -> v1::Job {
        metadata::job_to_proto(&status.job, &status.progress_history, status.waiting_reason)
    }
}

impl From<JobStatus> for Job {
    fn from(JobStatus { job, progress_history, waiting_reason }: JobStatus) -> Job {
        Job { progress_history: progress_history.into_iter().map(Into::into).collect(), waiting_reason, ..job.into() }
    }
}
