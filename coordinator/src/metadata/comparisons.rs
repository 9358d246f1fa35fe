//! The job of a comparison. Each attempt judges one candidate and then returns the job to the queue, so that other jobs
//! can run in between.

use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput, JobAttempt, conflict};
use docent_types::Error;
use docent_types::comparison::{Comparison, ComparisonProgress};
use docent_types::metadata::JobState;
use docent_types::training::TrainSettings;

impl CollectionEditor<'_> {
    pub(super) fn queue_comparison(
        &mut self,
        settings: TrainSettings,
        comparison: Box<Comparison>,
        now_ms: i64,
    ) -> ApplyResult {
        self.queue_job(settings, now_ms)?;
        let job = self.job_mut(self.last_job_id)?;
        job.comparison = Some(comparison);
        Ok(CommandEffect::Changed(CommandOutput::Job(Box::new(job.clone()))))
    }

    pub(super) fn advance_comparison(&mut self, attempt: JobAttempt, progress: ComparisonProgress) -> ApplyResult {
        self.job_for_attempt(attempt)?;
        self.bookkeeping.job_failure_counts.remove(&attempt.job);
        let job = self.job_mut(attempt.job)?;
        let Some(comparison) = &mut job.comparison else {
            return Err(conflict(format!("job {} is not a comparison", attempt.job)));
        };
        job.error = None;
        match progress {
            ComparisonProgress::Next(index) => {
                let candidate = comparison.candidates.get(index as usize);
                let candidate = candidate.ok_or_else(|| Error::invalid("candidates", "there is no such candidate"))?;
                if let Some(settings) = candidate.settings() {
                    job.settings = settings.clone();
                    job.requested_algorithm = None;
                }
                comparison.current = index;
                job.state = JobState::Queued;
                job.driver = None;
                job.progress = None;
            }
            ComparisonProgress::Finished(report) => {
                comparison.report = Some(report);
                job.state = JobState::Succeeded;
            }
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }
}
