//! Groups records into requests, classifies the cluster's answer for each record, and counts the outcomes.
//!
//! `docent import`, the Kafka connector and uploads all use this module, so a line has the same outcome however it
//! arrives. They differ in how a request reaches the shards, and in who repeats it.

use crate::row::{ImportRecord, MAX_BATCH_BYTES, RejectReason};
use docent_api::imports::ImportCounts;
use docent_proto::v1;
use docent_types::{Error, ErrorKind};
use std::time::Duration;

/// The records of one request, each with the number by which its rejection is reported.
pub struct NumberedRecords<T> {
    pub numbers: Vec<u64>,
    pub records: Vec<T>,
    bytes: usize,
}

impl<T> Default for NumberedRecords<T> {
    fn default() -> Self {
        NumberedRecords { numbers: Vec::new(), records: Vec::new(), bytes: 0 }
    }
}

impl<T: ImportRecord> NumberedRecords<T> {
    pub fn push(&mut self, number: u64, record: T) {
        self.bytes += record.size_bytes();
        self.numbers.push(number);
        self.records.push(record);
    }

    /// Returns true if there are `batch_size` records, or a further one might not fit into the request.
    pub fn is_full(&self, batch_size: usize) -> bool {
        self.records.len() >= batch_size || self.bytes >= MAX_BATCH_BYTES
    }
}

/// Sorts rows stably by the users of their events, because a shard stores a user's events more cheaply together. If
/// there are order lines, which may move between users, the rows stay as they are.
pub fn group_by_user<T>(rows: &mut [T], event_of: impl Fn(&T) -> Option<&v1::Event>) {
    if rows.iter().filter_map(&event_of).all(|event| event.ordering_key().is_none()) {
        rows.sort_by(|a, b| event_of(a).map(user_or_session).cmp(&event_of(b).map(user_or_session)));
    }
}

fn user_or_session(event: &v1::Event) -> &str {
    if event.user_id.is_empty() { &event.session_id } else { &event.user_id }
}

/// The result of sending one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordOutcome {
    /// Stored durably.
    Accepted,
    /// Already stored.
    Duplicate,
    /// The user does not allow collection.
    NotCollected,
    /// Skipped because the item was deleted or the user erased.
    Deleted,
    /// Skipped because the event is older than its type's retention period.
    Expired,
    /// Invalid, so a retry cannot succeed.
    Rejected(RejectReason),
    /// The record was not applied, or its outcome is unknown. Sending it again under the same id is safe.
    Retry {
        /// The retry delay, if the cluster gave one.
        after: Option<Duration>,
        /// The cause, reported if retries time out.
        reason: String,
    },
}

impl RecordOutcome {
    /// Classifies the result of an event, given the name that its outcome has in the API.
    pub fn for_event(outcome: &str, error: Option<Error>) -> RecordOutcome {
        match (outcome, error) {
            ("accepted", _) => RecordOutcome::Accepted,
            ("duplicate", _) => RecordOutcome::Duplicate,
            ("not_collected", _) => RecordOutcome::NotCollected,
            ("expired", _) => RecordOutcome::Expired,
            ("erased", _) => RecordOutcome::Deleted,
            ("rejected", Some(mut error)) if is_fault_of_record(error.kind) => {
                // The event's index in the request means nothing to the user.
                if let Some((_, field)) = error.field.as_deref().and_then(|path| parse_record_path(path, "events")) {
                    error.field = field;
                }
                RecordOutcome::Rejected(error.into())
            }
            // The rest are `unknown`, transient rejections, and outcomes of a newer server.
            (_, Some(error)) => {
                let after = error.retry_after_ms.map(|ms| Duration::from_millis(u64::from(ms)));
                RecordOutcome::Retry { after, reason: error.message }
            }
            (_, None) => RecordOutcome::Retry { after: None, reason: format!("an event has the outcome {outcome:?}") },
        }
    }
}

/// Returns false for the errors of a busy or failing shard. They say nothing about a record, which must not be reported
/// as bad.
fn is_fault_of_record(kind: ErrorKind) -> bool {
    let is_transient = kind.is_retryable() || matches!(kind, ErrorKind::Unknown | ErrorKind::DeadlineExceeded);
    let is_cluster_fault = matches!(kind, ErrorKind::Internal | ErrorKind::Corrupt | ErrorKind::Unsupported);
    !is_transient && !is_cluster_fault
}

/// Splits a path such as `items[3].title` into the record's index and its field.
pub fn parse_record_path(path: &str, list_field: &str) -> Option<(usize, Option<String>)> {
    let (index, rest) = path.strip_prefix(list_field)?.strip_prefix('[')?.split_once(']')?;
    Some((index.parse().ok()?, rest.strip_prefix('.').map(str::to_owned)))
}

/// The result of sending a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchResult {
    /// One outcome per record, in the order of the batch.
    pub outcomes: Vec<RecordOutcome>,
    /// The cluster's warnings about accepted records, each with a record count.
    pub warnings: Vec<(String, u64)>,
    /// The number of shards that would give a retry of the batch these outcomes again, or 0 if none would.
    pub remembering_shards: u32,
}

impl From<Vec<RecordOutcome>> for BatchResult {
    fn from(outcomes: Vec<RecordOutcome>) -> BatchResult {
        BatchResult { outcomes, ..BatchResult::default() }
    }
}

impl BatchResult {
    /// Classifies the response to `count` updates of items or users. `replace` is the option that they were sent with.
    ///
    /// # Errors
    /// `Internal` if the response names an update that the batch does not have.
    pub fn for_updates(response: v1::ImportUpdatesResponse, count: usize, replace: bool) -> Result<BatchResult, Error> {
        let mut outcomes = vec![RecordOutcome::Accepted; count];
        for index in response.left_out {
            set_outcome(&mut outcomes, index as usize, RecordOutcome::Deleted)?;
        }
        for update in response.rejected {
            let error = Error::from(update.error.unwrap_or_default());
            set_outcome(&mut outcomes, update.index as usize, RecordOutcome::Rejected(error.into()))?;
        }
        let mut warnings = Vec::new();
        if response.removals > 0 {
            let cause = if replace { "replacing records" } else { "an empty cell or a null" };
            warnings.push((format!("{cause} removed stored values"), u64::from(response.removals)));
        }
        Ok(BatchResult { outcomes, warnings, ..BatchResult::default() })
    }
}

/// Sets the outcome at an index that the cluster returned, and fails if the batch has no such index.
fn set_outcome(outcomes: &mut [RecordOutcome], index: usize, outcome: RecordOutcome) -> Result<(), Error> {
    if index >= outcomes.len() {
        let message = format!("the cluster returned a result for update {index} of a batch of {}", outcomes.len());
        return Err(Error::new(ErrorKind::Internal, message));
    }
    outcomes[index] = outcome;
    Ok(())
}

/// The final outcomes of some rows.
#[derive(Debug, Default)]
pub struct SendOutcome {
    pub counts: ImportCounts,
    /// The rows that the reader or the cluster rejected, by their numbers.
    pub rejected: Vec<(u64, RejectReason)>,
    /// The cluster's warnings, each with a record count.
    pub warnings: Vec<(String, u64)>,
}

impl SendOutcome {
    /// Counts the outcome of one row. [`RecordOutcome::Retry`] is not final: the caller must resend the row, or fail.
    pub fn count(&mut self, number: u64, outcome: RecordOutcome) {
        match outcome {
            RecordOutcome::Accepted => self.counts.accepted += 1,
            RecordOutcome::Duplicate => self.counts.duplicate += 1,
            RecordOutcome::NotCollected => self.counts.not_collected += 1,
            RecordOutcome::Deleted => self.counts.deleted += 1,
            RecordOutcome::Expired => self.counts.expired += 1,
            RecordOutcome::Rejected(reason) => self.reject(number, reason),
            RecordOutcome::Retry { .. } => {}
        }
    }

    pub fn reject(&mut self, number: u64, reason: RejectReason) {
        self.counts.rejected += 1;
        self.rejected.push((number, reason));
    }

    /// Adds the outcomes of other rows.
    pub fn add(&mut self, other: SendOutcome) {
        self.counts.add(other.counts);
        self.rejected.extend(other.rejected);
        self.warnings.extend(other.warnings);
    }
}
