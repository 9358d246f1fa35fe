//! Starts offline comparisons. Their progress and their reports are read as those of jobs.

use super::TrainingHandlers;
use docent_api::operations::Operation;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_types::comparison::{Candidate, Comparison, ComparisonInput, parse_candidate_settings};
use docent_types::metadata::TrainingJob;
use docent_types::training::RawSettings;
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, Result};
use futures::future::BoxFuture;

impl<'a> TrainingHandlers<'a> {
    /// Queues the job of a comparison.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Conflict` if a version or an event type does not exist, and during an upgrade.
    pub fn start_comparison(self, input: ComparisonInput) -> BoxFuture<'a, Result<TrainingJob>> {
        let work = async move {
            let comparison = Comparison::parse(input, self.gateway.algorithms())?;
            if !self.gateway.newest_metadata().supports(Feature::Comparisons) {
                let message = "comparisons need the upgrade to be finalized; see `docent upgrade status`";
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            comparison.check_in(&self.gateway.collection())?;
            for settings in comparison.candidates.iter().filter_map(Candidate::settings) {
                self.check_job_can_run(settings)?;
            }
            // Every job has settings, even one that trains nothing.
            let settings = match comparison.candidates.iter().find_map(Candidate::settings) {
                Some(first) => first.clone(),
                None => parse_candidate_settings(RawSettings::default(), self.gateway.algorithms())?,
            };
            self.change_job(CoordinatorRequest::StartComparison { settings, comparison: Box::new(comparison) }).await
        };
        self.gateway.admit(Operation::StartComparison, work)
    }
}
