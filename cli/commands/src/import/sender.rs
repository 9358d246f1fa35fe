//! Sends one batch to the cluster over gRPC.

use crate::import::change_filter::ChangeFilter;
use crate::import::packed_event::PackedEvent;
use crate::import::reconciliation::LineTracker;
use crate::import::registry::ActiveImport;
use docent_client::{ClusterClient, GrpcClient};
use docent_ingest::batch::{BatchResult, RecordOutcome, group_by_user, parse_record_path};
use docent_ingest::row::{EntityUpdate, RejectReason, list_store_items};
use docent_ingest::type_mapping::TypeRule;
use docent_proto::event_columns::{EventColumnsWriter, OUTCOME_NAMES};
use docent_proto::v1;
use docent_types::schema::orders::OrderSettings;
use docent_types::{Error, ErrorKind};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// One attempt to send a batch.
#[derive(Clone, Copy, Debug)]
pub struct SendAttempt {
    /// The index of the node that is tried first.
    pub node: usize,
    /// The number by which shards recognize the retries of a batch of events. It is never 0.
    pub batch_key: u64,
    /// Whether an earlier attempt had an unknown outcome.
    pub may_be_applied: bool,
}

impl SendAttempt {
    /// Starts a new batch, with a random key.
    pub fn first(node: usize) -> SendAttempt {
        SendAttempt { node, batch_key: RandomState::new().hash_one(node).max(1), may_be_applied: false }
    }
}

/// Sends batches of one kind of record.
pub trait BatchSender<T>: Send + Sync {
    /// Sends `batch`, and returns an outcome for each record. An error applies to the whole batch.
    fn send_batch<'a>(&'a self, attempt: SendAttempt, batch: &'a [T]) -> BoxFuture<'a, Result<BatchResult, Error>>;
}

/// The destination cluster and the delivery options.
#[derive(Clone, Copy)]
pub struct ImportTarget<'a> {
    pub cluster: &'a ClusterClient,
    /// Whether deleted items and erased users are restored instead of skipped.
    pub restore_deleted: bool,
    /// Removes the fields of items and users that their lines do not mention.
    pub replace: bool,
    /// Set for the files of an export. Items and users are stored exactly as given, and ids that appear only in events
    /// are treated as deleted.
    pub is_export: bool,
    /// Creates the items that the lines of stores name, which is meant for an empty catalog.
    pub lists_store_items: bool,
    /// Sends nothing, and counts every valid record as accepted.
    pub is_dry_run: bool,
    /// Deletes events instead of adding them. Deleted events count as accepted, and the others as duplicates.
    pub is_undo: bool,
    /// The import's registry entry, whose number is stored with its events and item changes.
    pub registry_entry: Option<&'a ActiveImport<'a>>,
    /// The rules for event types that the configuration of the source's system gives.
    pub type_rules: &'a [TypeRule],
    /// Set for a connector's poll. Events and updates that would change nothing are not sent, and count as duplicates.
    pub changes: Option<&'a ChangeFilter>,
    /// Set for a connector's poll, whose lines get its mark.
    pub lines: Option<&'a LineTracker>,
    /// What the command says about orders, which takes the place of what the collection remembers.
    pub answers: Option<&'a OrderSettings>,
}

/// The maximum number of users whose events are deleted concurrently.
const MAX_CONCURRENT_UNDO_USERS: usize = 8;

impl<'a> ImportTarget<'a> {
    /// Creates a target with all options off.
    pub fn new(cluster: &'a ClusterClient) -> ImportTarget<'a> {
        ImportTarget {
            cluster,
            restore_deleted: false,
            replace: false,
            is_export: false,
            lists_store_items: false,
            is_dry_run: false,
            is_undo: false,
            registry_entry: None,
            type_rules: &[],
            changes: None,
            lines: None,
            answers: None,
        }
    }

    /// Returns the import's number, or 0 if it has none.
    pub(crate) async fn import_number(&self) -> u32 {
        match self.registry_entry {
            Some(entry) => entry.number().await,
            None => 0,
        }
    }

    /// Turns the response to a batch of `count` updates into their outcomes.
    fn to_update_result(
        self,
        response: Result<v1::ImportUpdatesResponse, Error>,
        count: usize,
    ) -> Result<BatchResult, Error> {
        match response {
            Ok(response) => BatchResult::for_updates(response, count, self.replace),
            Err(error) => reject_invalid_record(error, "updates", count),
        }
    }

    async fn store_events(&self, attempt: SendAttempt, columns: EventColumnsWriter<'_>) -> Result<BatchResult, Error> {
        let request = v1::IngestEventColumnsRequest {
            import: self.import_number().await,
            is_export: self.is_export,
            batch_key: attempt.batch_key,
            ..columns.finish()
        };
        let event_count = request.presence.len();
        match self.cluster.call_idempotent_at(attempt.node, GrpcClient::ingest_event_columns, request).await {
            Ok(response) => to_event_batch_result(response, event_count),
            // A node gives no message for a method that it does not know.
            Err(error) if error.kind == ErrorKind::Unsupported && error.message.is_empty() => {
                let message = "a node is older than this program and cannot take its events; upgrade all nodes first, \
                               or use the program of their release";
                Err(Error::new(ErrorKind::Unsupported, message))
            }
            Err(error) => Err(error),
        }
    }

    /// Deletes the events of a batch. The cluster returns only the number deleted for each user, so the first that many
    /// of the user's records are marked as accepted.
    async fn delete_events(&self, node: usize, batch: &[v1::Event]) -> Result<BatchResult, Error> {
        let mut indexes_by_user: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, event) in batch.iter().enumerate() {
            indexes_by_user.entry(&event.user_id).or_default().push(index);
        }
        let deletions: Vec<_> =
            indexes_by_user.into_values().map(|indexes| self.delete_user_events(node, batch, indexes)).collect();
        let deleted: Vec<Vec<usize>> =
            futures::stream::iter(deletions).buffer_unordered(MAX_CONCURRENT_UNDO_USERS).try_collect().await?;

        let mut outcomes = vec![RecordOutcome::Duplicate; batch.len()];
        for index in deleted.into_iter().flatten() {
            outcomes[index] = RecordOutcome::Accepted;
        }
        Ok(outcomes.into())
    }

    /// Deletes the events at `indexes`, which belong to one user, and returns as many of the indexes as were deleted.
    async fn delete_user_events(
        &self,
        node: usize,
        batch: &[v1::Event],
        mut indexes: Vec<usize>,
    ) -> Result<Vec<usize>, Error> {
        // One request names the items of the whole batch, so that each item shard gets a single write.
        let mut item_ids = BTreeSet::new();
        if indexes[0] == 0 {
            item_ids.extend(batch.iter().filter_map(|event| docent_types::ItemId::new(event.item_id.as_str()).ok()));
        }
        let request = v1::DeleteUserEventsRequest {
            user_id: batch[indexes[0]].user_id.clone(),
            event_ids: indexes.iter().map(|index| batch[*index].event_id.clone()).collect(),
            item_id: String::new(),
            undo: true,
            undone_item_ids: item_ids.into_iter().map(String::from).collect(),
        };
        let deleted_count = match self.cluster.call_idempotent_at(node, GrpcClient::delete_user_events, request).await {
            Ok(response) => response.events,
            Err(error) if error.kind == ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
        indexes.truncate(deleted_count as usize);
        Ok(indexes)
    }
}

impl BatchSender<v1::Event> for ImportTarget<'_> {
    fn send_batch<'a>(
        &'a self,
        attempt: SendAttempt,
        batch: &'a [v1::Event],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if let Some(lines) = self.lines {
                let marked: Vec<v1::Event> = batch.iter().map(|event| lines.mark(event.clone())).collect();
                let target = ImportTarget { lines: None, ..*self };
                return target.send_batch(attempt, marked.as_slice()).await;
            }
            if let Some(changes) = self.changes {
                let unfiltered = ImportTarget { changes: None, ..*self };
                return changes.send_changes::<v1::Event>(&unfiltered, attempt, batch).await;
            }
            if self.is_dry_run {
                return Ok(vec![RecordOutcome::Accepted; batch.len()].into());
            }
            if self.is_undo {
                return self.delete_events(attempt.node, batch).await;
            }
            let mut rows: Vec<(usize, &v1::Event)> = batch.iter().enumerate().collect();
            if !self.is_export {
                group_by_user(&mut rows, |(_, event)| Some(*event));
            }
            let mut columns = EventColumnsWriter::default();
            for (_, event) in &rows {
                columns.push_event(event);
            }
            let result = self.store_events(attempt, columns).await?;
            let mut outcomes = vec![RecordOutcome::Accepted; batch.len()];
            for ((index, _), outcome) in rows.into_iter().zip(result.outcomes) {
                outcomes[index] = outcome;
            }
            Ok(BatchResult { outcomes, ..result })
        }
        .boxed()
    }
}

/// Stores or deletes sorted events. Dry runs and polls do not sort theirs.
impl BatchSender<PackedEvent> for ImportTarget<'_> {
    fn send_batch<'a>(
        &'a self,
        attempt: SendAttempt,
        batch: &'a [PackedEvent],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if self.is_undo {
                let events = batch.iter().map(to_event_ids).collect::<Result<Vec<_>, Error>>()?;
                return self.delete_events(attempt.node, &events).await;
            }
            let mut columns = EventColumnsWriter::default();
            for event in batch {
                let fields = event.unpack(|key, value| columns.push_context(key, value)).ok_or_else(damaged_event)?;
                columns.push_fields(fields);
            }
            self.store_events(attempt, columns).await
        }
        .boxed()
    }
}

/// Returns an event with only the ids by which it is deleted.
fn to_event_ids(event: &PackedEvent) -> Result<v1::Event, Error> {
    let fields = event.unpack(|_, _| {}).ok_or_else(damaged_event)?;
    Ok(v1::Event {
        user_id: String::from_utf8_lossy(fields.user_id).into_owned(),
        event_id: String::from_utf8_lossy(fields.event_id).into_owned(),
        item_id: String::from_utf8_lossy(fields.item_id).into_owned(),
        ..v1::Event::default()
    })
}

fn damaged_event() -> Error {
    Error::new(ErrorKind::Corrupt, "an event was damaged in a temporary file")
}

/// Derives outcomes from the response to a batch of events.
pub fn to_event_batch_result(
    response: v1::IngestEventColumnsResponse,
    event_count: usize,
) -> Result<BatchResult, Error> {
    if response.outcomes.len() != event_count {
        let message = format!("the cluster returned {} results for {event_count} events", response.outcomes.len());
        return Err(Error::new(ErrorKind::Internal, message));
    }
    let mut errors = response.errors.into_iter().peekable();
    let mut outcomes = Vec::with_capacity(event_count);
    for (index, code) in response.outcomes.iter().enumerate() {
        let name = OUTCOME_NAMES.get(usize::from(*code)).copied().unwrap_or("unknown");
        let error = errors.next_if(|error| error.index as usize == index).and_then(|error| error.error);
        outcomes.push(RecordOutcome::for_event(name, error.map(Error::from)));
    }
    Ok(BatchResult {
        outcomes,
        warnings: response.warnings.into_iter().map(|warning| (warning.message, warning.events)).collect(),
        remembering_shards: response.remembering_shards,
    })
}

/// Derives outcomes from the response to a batch of items or users, which lists only the ids that were skipped.
pub fn to_entity_batch_result(
    left_out: Result<Vec<String>, Error>,
    list_field: &str,
    ids: &[&String],
) -> Result<BatchResult, Error> {
    let left_out = match left_out {
        Ok(left_out) => left_out,
        Err(error) => return reject_invalid_record(error, list_field, ids.len()),
    };
    let left_out: BTreeSet<&String> = left_out.iter().collect();
    let mut outcomes = Vec::with_capacity(ids.len());
    for id in ids {
        outcomes.push(if left_out.contains(*id) { RecordOutcome::Deleted } else { RecordOutcome::Accepted });
    }
    Ok(outcomes.into())
}

/// If an error names one record, as in `items[3].title`, rejects that record and has the others sent again. Any other
/// error fails the whole batch.
fn reject_invalid_record(error: Error, list_field: &str, record_count: usize) -> Result<BatchResult, Error> {
    if error.kind != ErrorKind::Invalid {
        return Err(error);
    }
    let invalid_record = error.field.as_deref().and_then(|field| parse_record_path(field, list_field));
    let Some((index, field)) = invalid_record.filter(|(index, _)| *index < record_count) else { return Err(error) };
    let mut outcomes =
        vec![RecordOutcome::Retry { after: Some(Duration::ZERO), reason: error.message.clone() }; record_count];
    outcomes[index] = RecordOutcome::Rejected(RejectReason { field, message: error.message });
    Ok(outcomes.into())
}

impl BatchSender<v1::Item> for ImportTarget<'_> {
    fn send_batch<'a>(
        &'a self,
        attempt: SendAttempt,
        batch: &'a [v1::Item],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if self.is_dry_run {
                return Ok(vec![RecordOutcome::Accepted; batch.len()].into());
            }
            let restore_deleted = self.restore_deleted;
            let request = v1::ImportItemsRequest { items: batch.to_vec(), restore_deleted, deleted_items: Vec::new() };
            let response = self.cluster.call_idempotent_at(attempt.node, GrpcClient::import_items, request).await;
            let ids: Vec<&String> = batch.iter().map(|item| &item.item_id).collect();
            to_entity_batch_result(response.map(|response| response.left_out), "items", &ids)
        }
        .boxed()
    }
}

impl BatchSender<v1::User> for ImportTarget<'_> {
    fn send_batch<'a>(
        &'a self,
        attempt: SendAttempt,
        batch: &'a [v1::User],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if self.is_dry_run {
                return Ok(vec![RecordOutcome::Accepted; batch.len()].into());
            }
            let restore_deleted = self.restore_deleted;
            let request = v1::ImportUsersRequest { users: batch.to_vec(), restore_deleted };
            let response = self.cluster.call_idempotent_at(attempt.node, GrpcClient::import_users, request).await;
            let ids: Vec<&String> = batch.iter().map(|user| &user.user_id).collect();
            to_entity_batch_result(response.map(|response| response.left_out), "users", &ids)
        }
        .boxed()
    }
}

impl BatchSender<EntityUpdate<v1::Item>> for ImportTarget<'_> {
    fn send_batch<'a>(
        &'a self,
        attempt: SendAttempt,
        batch: &'a [EntityUpdate<v1::Item>],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if let Some(changes) = self.changes {
                let unfiltered = ImportTarget { changes: None, ..*self };
                return changes.send_changes::<EntityUpdate<v1::Item>>(&unfiltered, attempt, batch).await;
            }
            if self.is_dry_run || self.is_export {
                return self.send_batch(attempt, &complete_records(batch)).await;
            }
            let listed = if self.lists_store_items { list_store_items(batch.iter()) } else { Vec::new() };
            if !listed.is_empty() {
                let target = ImportTarget { replace: false, ..*self };
                target.send_batch(attempt, listed.as_slice()).await?;
            }
            let updates = batch.iter().cloned().map(v1::ItemUpdate::from);
            let import = self.import_number().await;
            let ImportTarget { replace, restore_deleted, .. } = *self;
            let request = v1::ImportItemUpdatesRequest { updates: updates.collect(), replace, restore_deleted, import };
            let response =
                self.cluster.call_idempotent_at(attempt.node, GrpcClient::import_item_updates, request).await;
            self.to_update_result(response, batch.len())
        }
        .boxed()
    }
}

impl BatchSender<EntityUpdate<v1::User>> for ImportTarget<'_> {
    fn send_batch<'a>(
        &'a self,
        attempt: SendAttempt,
        batch: &'a [EntityUpdate<v1::User>],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if let Some(changes) = self.changes {
                let unfiltered = ImportTarget { changes: None, ..*self };
                return changes.send_changes::<EntityUpdate<v1::User>>(&unfiltered, attempt, batch).await;
            }
            if self.is_dry_run || self.is_export {
                return self.send_batch(attempt, &complete_records(batch)).await;
            }
            let updates = batch.iter().cloned().map(v1::UserUpdate::from);
            let ImportTarget { replace, restore_deleted, .. } = *self;
            let request = v1::ImportUserUpdatesRequest { updates: updates.collect(), replace, restore_deleted };
            let response =
                self.cluster.call_idempotent_at(attempt.node, GrpcClient::import_user_updates, request).await;
            self.to_update_result(response, batch.len())
        }
        .boxed()
    }
}

/// Returns the records without their removals. An export's lines are complete records that replace the stored ones.
fn complete_records<T: Clone>(batch: &[EntityUpdate<T>]) -> Vec<T> {
    batch.iter().map(|update| update.record.clone()).collect()
}
