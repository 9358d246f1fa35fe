//! Chooses a comparison's split and its test users. Both follow from the collection's own schema, so no candidate can
//! change what it is judged on.

use super::snapshot_reads::{LikeTimes, TestUser, sampling_key};
use super::worker_client::WorkerClient;
use crate::training::snapshot::snapshot_positions;
use docent_placement::hash::fingerprint;
use docent_proto::internal::comparison::ComparisonAction;
use docent_train::VIRTUAL_WORKERS;
use docent_train::time_split::TimeCut;
use docent_types::collection::CollectionState;
use docent_types::comparison::{CandidateModel, Comparison, EventSplit};
use docent_types::metadata::RegisteredModel;
use docent_types::opt_out_periods::format_time;
use docent_types::schema::Schema;
use docent_types::{Error, ItemId, Result};
use std::sync::Arc;

/// The share of the events that the default cut holds out.
const HELD_OUT_SHARE: f32 = 0.1;
/// A virtual worker samples twice its share of the users and this many more, so that chance hardly ever limits it.
const SPARE_SAMPLED_USERS: u32 = 32;

/// What all candidates of a comparison are judged on.
pub(super) struct TestSet {
    pub(super) split: EventSplit,
    /// The users of each virtual worker.
    pub(super) users: Vec<Vec<TestUser>>,
    /// The ancillary items, which are neither listed nor wanted.
    pub(super) ignored_items: Vec<ItemId>,
    pub(super) warnings: Vec<String>,
}

/// Builds a [`TestSet`].
pub(super) struct TestSetBuilder<'a> {
    pub(super) workers: WorkerClient<'a>,
    pub(super) comparison: &'a Comparison,
    pub(super) collection: &'a CollectionState,
    /// The collection's schema when the job was queued.
    pub(super) schema: &'a Arc<Schema>,
}

impl TestSetBuilder<'_> {
    /// # Errors
    /// `Invalid` if nothing can be held out, or if a stored version has been trained on likes after the given cut.
    pub(super) async fn build(&self) -> Result<TestSet> {
        let mut versions = Vec::new();
        for candidate in &self.comparison.candidates {
            if let CandidateModel::Stored(version) = candidate.model {
                versions.push(stored_version(self.collection, version, self.schema)?);
            }
        }
        let split = if versions.is_empty() { self.split_by_time().await? } else { self.split_after(&versions).await? };

        let ignored_items = self.collection.ancillary_ids(0);
        let users_max = self.comparison.users_max;
        let sample_users = |virtual_worker| ComparisonAction::SampleUsers {
            virtual_worker,
            schema: self.schema.clone(),
            split: split.clone(),
            ignored_items: ignored_items.iter().map(|id| fingerprint(id.as_str())).collect(),
            limit: 2 * users_max.div_ceil(VIRTUAL_WORKERS.into()) + SPARE_SAMPLED_USERS,
        };
        let mut users: Vec<Vec<TestUser>> = self.workers.call_virtual_workers(&sample_users).await?;
        if users.iter().all(Vec::is_empty) {
            return Err(no_users_error(&split, &versions));
        }

        let mut warnings = Vec::new();
        if keep_sample(&mut users, users_max as usize) {
            warnings.push(format!("the figures are those of a sample of {users_max} users; users_max sets its size"));
        }
        if split.cut_ms.is_none() {
            warnings.push("the events have no usable times, so a random tenth of the likes was held out".to_owned());
        }
        Ok(TestSet { split, users, ignored_items, warnings })
    }

    async fn sample_times(&self, split: &EventSplit) -> Result<Vec<LikeTimes>> {
        let action = |virtual_worker| ComparisonAction::SampleTimes {
            virtual_worker,
            schema: self.schema.clone(),
            split: split.clone(),
        };
        self.workers.call_virtual_workers(&action).await
    }

    /// Returns the split at the given cut, or else at the one that a job would choose.
    async fn split_by_time(&self) -> Result<EventSplit> {
        let mut cut_ms = self.comparison.cut_ms;
        if cut_ms.is_none() {
            let times = self.sample_times(&EventSplit { cut_ms: Some(i64::MAX), read_positions: Vec::new() }).await?;
            let samples = Vec::from_iter(times.into_iter().map(|times| times.sample));
            cut_ms = TimeCut::choose(&samples, HELD_OUT_SHARE, &[]).map(|cut| cut.cut_ms);
        }
        Ok(EventSplit { cut_ms, read_positions: Vec::new() })
    }

    /// Returns a split whose held-out events have arrived after the `versions` were trained, and are dated after what
    /// those have read. Arrival alone would not do, because a merge or a repeated import stores an old event anew.
    async fn split_after(&self, versions: &[&RegisteredModel]) -> Result<EventSplit> {
        let mut read_positions = vec![0; usize::from(VIRTUAL_WORKERS)];
        let mut newest = versions[0];
        for version in versions {
            let Some(positions) = snapshot_positions(self.collection, version) else {
                let message = format!("it is not known which events version {} was trained on", version.version);
                return Err(Error::invalid("version", message));
            };
            for (latest, position) in read_positions.iter_mut().zip(positions) {
                *latest = position.max(*latest);
            }
            if version.version > newest.version {
                newest = version;
            }
        }

        let unread = EventSplit { cut_ms: Some(i64::MIN), read_positions };
        let newest_read_ms = self.sample_times(&unread).await?.iter().filter_map(|times| times.newest_ms).max();
        // The likes of an undone import are gone, but the versions may know them.
        let oldest_created_ms = versions.iter().map(|version| version.created_ms).min().unwrap_or(i64::MIN);
        let has_lost_likes = self.collection.imports.values().any(|import| {
            import.started_ms <= newest.created_ms && import.undone_ms.is_some_and(|ms| ms >= oldest_created_ms)
        });
        let mut earliest_cut_ms = newest.created_ms;
        if let Some(newest_read_ms) = newest_read_ms.filter(|_| !has_lost_likes) {
            earliest_cut_ms = earliest_cut_ms.min(newest_read_ms + 1);
        }
        for version in versions {
            earliest_cut_ms = earliest_cut_ms.max(version.settings.imports.trained_until_ms().unwrap_or(i64::MIN));
        }

        let cut_ms = self.comparison.cut_ms.unwrap_or(earliest_cut_ms);
        if cut_ms < earliest_cut_ms {
            let message = format!(
                "a stored version may have been trained on the likes before {}, so it cannot be judged on them; give \
                 a later cut, or none",
                format_time(earliest_cut_ms)
            );
            return Err(Error::invalid("cut", message));
        }
        Ok(EventSplit { cut_ms: Some(cut_ms), ..unread })
    }
}

/// Returns a candidate's version. The error is `Invalid`, because another attempt would not find it either.
pub(super) fn stored_version<'a>(
    collection: &'a CollectionState,
    version: u64,
    schema: &Schema,
) -> Result<&'a RegisteredModel> {
    collection.comparable_version(version, schema).map_err(|error| Error::invalid("version", error.message))
}

fn no_users_error(split: &EventSplit, versions: &[&RegisteredModel]) -> Error {
    let mut message = match split.cut_ms {
        Some(cut_ms) => format!("no user has likes from {} on that a list could predict", format_time(cut_ms)),
        None => "no user has enough likes to hold one out".to_owned(),
    };
    if let Some(version) = versions.iter().map(|model| model.version).max() {
        message += &format!(
            "; version {version} was trained on the earlier ones, so wait for new events, or give its settings as a \
             candidate"
        );
    }
    Error::invalid("candidates", message)
}

/// Keeps the `limit` users with the lowest sampling keys. Returns true if there were more.
fn keep_sample(users: &mut [Vec<TestUser>], limit: usize) -> bool {
    let mut keys = Vec::from_iter(users.iter().flatten().map(|user| sampling_key(&user.user_id)));
    keys.sort_unstable();
    let Some(first_dropped) = keys.get(limit) else { return false };
    for of_virtual_worker in users {
        of_virtual_worker.retain(|user| sampling_key(&user.user_id) < *first_dropped);
    }
    true
}
