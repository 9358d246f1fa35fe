//! Sends one batch to the cluster over gRPC.

use crate::import::change_filter::ChangeFilter;
use crate::import::reconciliation::LineTracker;
use crate::import::registry::ActiveImport;
use docent_client::{ClusterClient, GrpcClient};
use docent_ingest::batch::{BatchResult, RecordOutcome, parse_record_path};
use docent_ingest::row::{EntityUpdate, RejectReason, list_store_items};
use docent_ingest::type_mapping::TypeRule;
use docent_proto::v1;
use docent_types::{Error, ErrorKind};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Sends batches of one kind of record.
pub trait BatchSender<T>: Send + Sync {
    /// Sends `batch`, starting at the node with index `node`, and returns an outcome for each record. An error applies
    /// to the whole batch.
    fn send_batch<'a>(&'a self, node: usize, batch: &'a [T]) -> BoxFuture<'a, Result<BatchResult, Error>>;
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
    fn send_batch<'a>(&'a self, node: usize, batch: &'a [v1::Event]) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if let Some(lines) = self.lines {
                let marked: Vec<v1::Event> = batch.iter().map(|event| lines.mark(event.clone())).collect();
                let target = ImportTarget { lines: None, ..*self };
                return target.send_batch(node, marked.as_slice()).await;
            }
            if let Some(changes) = self.changes {
                let unfiltered = ImportTarget { changes: None, ..*self };
                return changes.send_changes::<v1::Event>(&unfiltered, node, batch).await;
            }
            if self.is_dry_run {
                return Ok(vec![RecordOutcome::Accepted; batch.len()].into());
            }
            if self.is_undo {
                return self.delete_events(node, batch).await;
            }
            let import = self.import_number().await;
            let events = batch.iter().map(|event| v1::Event { import, ..event.clone() });
            let request = v1::IngestEventsRequest { events: events.collect(), replace: true, ..Default::default() };
            let method = if self.is_export { GrpcClient::import_events } else { GrpcClient::ingest_events };
            let response = self.cluster.call_idempotent_at(node, method, request).await?;
            to_event_batch_result(response, batch.len())
        }
        .boxed()
    }
}

fn to_event_batch_result(response: v1::IngestEventsResponse, event_count: usize) -> Result<BatchResult, Error> {
    if response.results.len() != event_count {
        let message = format!("the cluster returned {} results for {event_count} events", response.results.len());
        return Err(Error::new(ErrorKind::Internal, message));
    }
    let outcomes = response.results.into_iter().map(to_record_outcome).collect();
    Ok(BatchResult {
        outcomes,
        warnings: response.warnings.into_iter().map(|warning| (warning.message, warning.events)).collect(),
    })
}

pub fn to_record_outcome(result: v1::EventResult) -> RecordOutcome {
    RecordOutcome::for_event(&result.outcome, result.error.map(Error::from))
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
    fn send_batch<'a>(&'a self, node: usize, batch: &'a [v1::Item]) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if self.is_dry_run {
                return Ok(vec![RecordOutcome::Accepted; batch.len()].into());
            }
            let restore_deleted = self.restore_deleted;
            let request = v1::ImportItemsRequest { items: batch.to_vec(), restore_deleted, deleted_items: Vec::new() };
            let response = self.cluster.call_idempotent_at(node, GrpcClient::import_items, request).await;
            let ids: Vec<&String> = batch.iter().map(|item| &item.item_id).collect();
            to_entity_batch_result(response.map(|response| response.left_out), "items", &ids)
        }
        .boxed()
    }
}

impl BatchSender<v1::User> for ImportTarget<'_> {
    fn send_batch<'a>(&'a self, node: usize, batch: &'a [v1::User]) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if self.is_dry_run {
                return Ok(vec![RecordOutcome::Accepted; batch.len()].into());
            }
            let restore_deleted = self.restore_deleted;
            let request = v1::ImportUsersRequest { users: batch.to_vec(), restore_deleted };
            let response = self.cluster.call_idempotent_at(node, GrpcClient::import_users, request).await;
            let ids: Vec<&String> = batch.iter().map(|user| &user.user_id).collect();
            to_entity_batch_result(response.map(|response| response.left_out), "users", &ids)
        }
        .boxed()
    }
}

impl BatchSender<EntityUpdate<v1::Item>> for ImportTarget<'_> {
    fn send_batch<'a>(
        &'a self,
        node: usize,
        batch: &'a [EntityUpdate<v1::Item>],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if let Some(changes) = self.changes {
                let unfiltered = ImportTarget { changes: None, ..*self };
                return changes.send_changes::<EntityUpdate<v1::Item>>(&unfiltered, node, batch).await;
            }
            if self.is_dry_run || self.is_export {
                return self.send_batch(node, &complete_records(batch)).await;
            }
            let listed = if self.lists_store_items { list_store_items(batch.iter()) } else { Vec::new() };
            if !listed.is_empty() {
                let target = ImportTarget { replace: false, ..*self };
                target.send_batch(node, listed.as_slice()).await?;
            }
            let updates = batch.iter().cloned().map(v1::ItemUpdate::from);
            let import = self.import_number().await;
            let ImportTarget { replace, restore_deleted, .. } = *self;
            let request = v1::ImportItemUpdatesRequest { updates: updates.collect(), replace, restore_deleted, import };
            let response = self.cluster.call_idempotent_at(node, GrpcClient::import_item_updates, request).await;
            self.to_update_result(response, batch.len())
        }
        .boxed()
    }
}

impl BatchSender<EntityUpdate<v1::User>> for ImportTarget<'_> {
    fn send_batch<'a>(
        &'a self,
        node: usize,
        batch: &'a [EntityUpdate<v1::User>],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            if let Some(changes) = self.changes {
                let unfiltered = ImportTarget { changes: None, ..*self };
                return changes.send_changes::<EntityUpdate<v1::User>>(&unfiltered, node, batch).await;
            }
            if self.is_dry_run || self.is_export {
                return self.send_batch(node, &complete_records(batch)).await;
            }
            let updates = batch.iter().cloned().map(v1::UserUpdate::from);
            let ImportTarget { replace, restore_deleted, .. } = *self;
            let request = v1::ImportUserUpdatesRequest { updates: updates.collect(), replace, restore_deleted };
            let response = self.cluster.call_idempotent_at(node, GrpcClient::import_user_updates, request).await;
            self.to_update_result(response, batch.len())
        }
        .boxed()
    }
}

/// Returns the records without their removals. An export's lines are complete records that replace the stored ones.
fn complete_records<T: Clone>(batch: &[EntityUpdate<T>]) -> Vec<T> {
    batch.iter().map(|update| update.record.clone()).collect()
}
