//! Holds the ranker's examples after their job has ended, so that they can be exported.
//!
//! They are personal data. They therefore stay on the worker that read their users, and end with the next purge.

use super::{TrainingSession, TrainingWorker};
use crate::TrainError;
use crate::message::SessionKey;
use docent_types::CollectionId;
use docent_types::ranker_examples::{ExamplePage, ExamplePageRequest, ExamplePosition, KEPT_EXAMPLES_HOURS};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Returns the page at a position, or `None` if another worker has it. May block.
pub type ExamplePageReader = dyn Fn(ExamplePosition) -> Result<Option<ExamplePage>, TrainError> + Send + Sync;

struct JobExamples {
    key: SessionKey,
    /// A time of the monotonic clock.
    expires_at: Duration,
    read_page: Arc<ExamplePageReader>,
}

/// The examples of the newest job of each collection that has kept any.
#[derive(Default)]
pub(super) struct KeptExamples(Mutex<BTreeMap<CollectionId, JobExamples>>);

impl KeptExamples {
    pub(super) fn expire(&self, now: Duration) {
        self.0.lock().retain(|_, examples| now < examples.expires_at);
    }

    pub(super) fn retain_jobs(&self, should_keep: impl Fn(u64) -> bool) {
        self.0.lock().retain(|_, examples| should_keep(examples.key.job));
    }
}

impl TrainingSession {
    /// Offers this worker's examples for export, in place of those of the collection's earlier job.
    pub fn keep_examples(&self, read_page: Arc<ExamplePageReader>) -> Result<(), TrainError> {
        let collection = self.user_input()?.collection();
        let expires_at = self.clock().monotonic() + Duration::from_secs(KEPT_EXAMPLES_HOURS * 3_600);
        let mut kept = self.context.kept_examples.0.lock();
        // A purge stops the session before it takes this lock, so a late request cannot bring the examples back.
        if self.stop.load(Ordering::Relaxed) {
            return Err(TrainError::Cancelled);
        }
        kept.insert(collection, JobExamples { key: self.request.key, expires_at, read_page });
        Ok(())
    }
}

impl TrainingWorker {
    /// Returns a page of a job's examples, or `None` if this worker does not have it. May block.
    ///
    /// # Errors
    /// [`TrainError::Sink`] if its file cannot be read.
    pub fn read_examples(&self, request: ExamplePageRequest) -> Result<Option<ExamplePage>, TrainError> {
        let kept = self.context.kept_examples.0.lock();
        let found = kept.values().find(|kept| kept.key.job == request.job && kept.key.job_epoch == request.job_epoch);
        let Some(read_page) = found.map(|examples| examples.read_page.clone()) else { return Ok(None) };
        drop(kept);
        read_page(request.position)
    }
}
