//! What a driver keeps of its comparisons: the results so far between two attempts, and the users' lists afterwards.
//!
//! Both are personal data. They are therefore only in memory, and end with the next purge after their job.

use super::test_set::TestSet;
use docent_proto::internal::comparison::ComparedUserPage;
use docent_types::comparison::{CandidateList, ComparedUser, KEPT_LISTS_HOURS, UserNdcgs};
use docent_types::listing::PageBudget;
use docent_types::metadata::{ClusterMetadata, JobState};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The number of finished comparisons whose lists a node keeps.
const MAX_KEPT_COMPARISONS: usize = 4;

/// What one candidate has achieved.
#[derive(Default)]
pub(super) struct CandidateResults {
    pub(super) ndcgs: UserNdcgs,
    /// The personal list of discoveries of each test user who has one, in the order of the test set.
    pub(super) lists: Vec<CandidateList>,
    pub(super) warnings: Vec<String>,
}

/// A comparison between two of its attempts.
#[derive(Clone)]
pub(super) struct PartialComparison {
    /// Identifies the training snapshot. Results from different ones cannot be paired.
    pub(super) snapshot_hash: [u8; 32],
    pub(super) test_set: Arc<TestSet>,
    /// Those of the first candidates.
    pub(super) results: Vec<Arc<CandidateResults>>,
}

/// The lists of a finished comparison, which clients can read until they expire.
struct KeptLists {
    job_epoch: u64,
    /// A time of the monotonic clock.
    expires_at: Duration,
    users: Vec<ComparedUser>,
}

/// The comparisons that this node drives or has driven, by job.
#[derive(Default)]
pub struct ComparisonStore {
    partial: Mutex<BTreeMap<u64, PartialComparison>>,
    finished: Mutex<BTreeMap<u64, KeptLists>>,
}

impl ComparisonStore {
    pub(super) fn partial(&self, job: u64) -> Option<PartialComparison> {
        self.partial.lock().get(&job).cloned()
    }

    pub(super) fn set_partial(&self, job: u64, comparison: PartialComparison) {
        self.partial.lock().insert(job, comparison);
    }

    /// Offers the users' lists for reading, in their order. `now` is a time of the monotonic clock.
    pub(super) fn keep_lists(&self, job: u64, job_epoch: u64, users: Vec<ComparedUser>, now: Duration) {
        let expires_at = now + Duration::from_hours(KEPT_LISTS_HOURS);
        let mut finished = self.finished.lock();
        if finished.len() >= MAX_KEPT_COMPARISONS && !finished.contains_key(&job) {
            finished.pop_first();
        }
        finished.insert(job, KeptLists { job_epoch, expires_at, users });
    }

    /// Returns a page of a comparison's users, or `None` if this node does not have them.
    pub(super) fn read_users(
        &self,
        job: u64,
        job_epoch: u64,
        start: u32,
        mut budget: PageBudget,
    ) -> Option<ComparedUserPage> {
        let finished = self.finished.lock();
        let kept = finished.get(&job).filter(|kept| kept.job_epoch == job_epoch)?;
        let mut page = ComparedUserPage { users: Vec::new(), next_start: None };
        for (index, user) in (0..).zip(&kept.users).skip(start as usize) {
            if budget.is_exhausted() {
                page.next_start = Some(index);
                break;
            }
            budget.charge(user);
            page.users.push(user.clone());
        }
        Some(page)
    }

    /// Drops what has expired, and what belongs to jobs that no longer need it. Call it periodically.
    pub(crate) fn release_unused(&self, metadata: &ClusterMetadata, now: Duration) {
        self.partial.lock().retain(|job, _| is_unfinished(metadata, *job));
        self.finished.lock().retain(|job, kept| {
            let has_succeeded = metadata.job(*job).is_some_and(|(_, job)| job.state == JobState::Succeeded);
            now < kept.expires_at && (has_succeeded || is_unfinished(metadata, *job))
        });
    }

    /// Drops everything of finished jobs, because it may include users who have been erased since.
    pub(crate) fn purge(&self, metadata: &ClusterMetadata) {
        self.partial.lock().retain(|job, _| is_unfinished(metadata, *job));
        self.finished.lock().retain(|job, _| is_unfinished(metadata, *job));
    }
}

fn is_unfinished(metadata: &ClusterMetadata, job: u64) -> bool {
    metadata.job(job).is_some_and(|(_, job)| !job.state.is_finished())
}
