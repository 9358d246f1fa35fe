//! Writes, reads, takes down and deletes items.
//!
//! Any replica of an item shard serves queries. A write that hides an item therefore returns only when every replica
//! has applied it or has stopped serving.

use crate::admin::schema::assigned_attributes;
use crate::data::attribute_check::check_changed_attributes;
use crate::gateway::Gateway;
use crate::pseudonyms::IdTranslator;
use crate::recommend::hydrate;
use crate::routing::batch;
use crate::routing::concurrent::join_all;
use crate::routing::metadata_view::MetadataView;
use crate::routing::router::scatter::ScatterRequest;
use crate::routing::router::{RetryPolicy, unexpected_shard_response};
use crate::routing::splits::{WrittenProposal, retry_after_splits};
use docent_api::operations::Operation;
use docent_placement::hash::item_revision;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ItemReadRequest, PopularityCountsChunk, ReadKind, ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::command::{ItemCommand, ItemOutcome};
use docent_types::item::{Item, ItemChange, ItemState};
use docent_types::schema::check_attributes;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, LogPosition, NodeId, Result, ShardId, TenantId, codec};
use std::collections::BTreeSet;
use std::time::Duration;

/// Interval between polls of a replica's applied index. A follower learns of a commit with the next heartbeat, within
/// 250 ms.
const APPLIED_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A committed write to an item shard.
pub(crate) struct WrittenItems {
    pub(crate) position: LogPosition,
    pub(crate) outcome: ItemOutcome,
    /// The nodes that, according to the shard's leader, may serve its items.
    pub(crate) holders: Vec<NodeId>,
}

/// Builds the request for one item's metadata.
fn item_metadata_request(tenant: TenantId, shard: ShardId, item_id: &ItemId) -> ShardRequest {
    ShardRequest::ReadItems(ItemReadRequest {
        tenant,
        kind: ReadKind::Metadata,
        shards: vec![(shard, vec![item_id.clone()])],
    })
}

impl Gateway {
    /// Creates items or replaces their metadata. Deleted items are recreated. The whole batch is validated before
    /// anything is written.
    ///
    /// # Errors
    /// `Invalid`, naming the item; otherwise the error of the first shard that failed. Other items may have been
    /// stored, and it is safe to retry the whole batch.
    pub async fn put_items(&self, mut items: Vec<Item>) -> Result<()> {
        let work = async {
            batch::check_size("items", items.len())?;
            let view = self.metadata_view()?;
            let deadline = self.write_deadline();
            let mut ids = self.id_translator();
            for (index, item) in items.iter_mut().enumerate() {
                self.prepare_item(&mut ids, &view, item, deadline)
                    .await
                    .map_err(|error| error.with_field_prefix(&format!("items[{index}]")))?;
            }

            let write = |shard, items| self.put_items_in_shard(shard, items, deadline);
            self.write_in_proposals(Keyspace::Items, items, |item| item.item_id.as_str(), write).await.map(drop)
        };
        self.admit(Operation::PutItems, work).await
    }

    /// Replaces the user ids in an item that replaces the stored one, and validates it with the types of its attributes.
    pub(crate) async fn prepare_item(
        &self,
        ids: &mut IdTranslator,
        view: &MetadataView,
        item: &mut Item,
        deadline: Deadline,
    ) -> Result<()> {
        ids.pseudonymize_item(item, &view.cluster_metadata.collection.schema.attributes.items)?;
        item.validate()?;
        let read_stored = async { Ok(self.find_item(&item.item_id, deadline).await?.item.attributes) };
        check_changed_attributes(
            &view.cluster_metadata.collection.schema.attributes.items,
            &item.attributes,
            read_stored,
        )
        .await
    }

    async fn put_items_in_shard(
        &self,
        shard: ShardId,
        items: Vec<Item>,
        deadline: Deadline,
    ) -> Result<WrittenProposal<()>> {
        let item_ids: Vec<ItemId> = items.iter().map(|item| item.item_id.clone()).collect();
        let command = ItemCommand::Put { tenant: self.tenant(), items };
        let written = self.write_items_idempotently(shard, command, deadline).await?;
        self.inner.freshness.items.offer((written.position, written.holders));
        self.inner.known_items.insert(&item_ids);
        Ok(WrittenProposal::whole(()))
    }

    /// Changes the given fields of items, preserving concurrent changes to other fields. Returns the ids of the items
    /// that do not exist.
    ///
    /// # Errors
    /// `Invalid` if an item would become invalid. Its shard is then unchanged, unless the batch was large enough to be
    /// written in several proposals. Otherwise the error of the first shard that failed. Items on other shards may have
    /// been changed.
    pub async fn change_items(&self, mut changes: Vec<(ItemId, ItemChange)>) -> Result<Vec<ItemId>> {
        let work = async {
            batch::check_size("items", changes.len())?;
            let view = self.metadata_view()?;
            let deadline = self.write_deadline();
            let attribute_types = &view.cluster_metadata.collection.schema.attributes.items;
            let mut ids = self.id_translator();
            for (index, (_, change)) in changes.iter_mut().enumerate() {
                ids.pseudonymize_item_change(change, attribute_types)
                    .and_then(|()| check_attributes(attribute_types, assigned_attributes(&change.attributes)))
                    .map_err(|error| error.with_field_prefix(&format!("items[{index}]")))?;
            }

            let write = |shard, changes| self.change_items_in_shard(shard, changes, deadline);
            let missing =
                self.write_in_proposals(Keyspace::Items, changes, |(item_id, _)| item_id.as_str(), write).await?;
            Ok(missing.concat())
        };
        self.admit(Operation::ChangeItems, work).await
    }

    /// Changes as many of the first items as fit into one write, and returns the ids of those that do not exist.
    async fn change_items_in_shard(
        &self,
        shard: ShardId,
        mut changes: Vec<(ItemId, ItemChange)>,
        deadline: Deadline,
    ) -> Result<WrittenProposal<Vec<ItemId>>> {
        let item_ids: Vec<ItemId> = changes.iter().map(|(item_id, _)| item_id.clone()).collect();
        loop {
            let command = ItemCommand::Change { tenant: self.tenant(), changes: changes.clone() };
            let missing = match self.write_items_idempotently(shard, command, deadline).await?.outcome {
                ItemOutcome::Skipped(indexes) => batch::select_by_index(&item_ids, &indexes),
                // The changed items were too large for one write, and nothing was applied.
                ItemOutcome::Rejected(fitting_count @ 1.., error) if error.kind == ErrorKind::Overloaded => {
                    changes.truncate(fitting_count as usize);
                    continue;
                }
                ItemOutcome::Rejected(index, error) => {
                    let item_id = item_ids.get(index as usize).map(ItemId::as_str).unwrap_or_default();
                    return Err(Error { message: format!("item {item_id}: {}", error.message), ..error });
                }
                _ => Vec::new(),
            };
            return Ok(WrittenProposal { result: missing, entry_count: changes.len() });
        }
    }

    /// Imports the items of an export. Returns the ids of those that were skipped, because they were deleted in this
    /// cluster and `restore_deleted` is false.
    ///
    /// An item that is taken down in either cluster stays taken down. Attributes are not checked against the schema,
    /// because they may predate it.
    ///
    /// # Errors
    /// The same as [`Gateway::put_items`], or `Unknown` if a replica did not apply a take-down in time. It is safe to
    /// retry the whole batch.
    pub async fn import_items(&self, mut items: Vec<ItemState>, restore_deleted: bool) -> Result<Vec<ItemId>> {
        let work = async {
            batch::check_size("items", items.len())?;
            let view = self.metadata_view()?;
            let deadline = self.write_deadline();
            let mut ids = self.id_translator();
            for (index, state) in items.iter_mut().enumerate() {
                ids.pseudonymize_item(&mut state.item, &view.cluster_metadata.collection.schema.attributes.items)
                    .and_then(|()| state.item.validate())
                    .map_err(|error| error.with_field_prefix(&format!("items[{index}]")))?;
            }

            let write = |shard, items| self.import_items_into_shard(&view, shard, items, restore_deleted, deadline);
            let skipped =
                self.write_in_proposals(Keyspace::Items, items, |state| state.item.item_id.as_str(), write).await?;
            Ok(skipped.concat())
        };
        self.admit(Operation::ImportItems, work).await
    }

    /// Imports one proposal of items, and returns the ids of those that were skipped.
    async fn import_items_into_shard(
        &self,
        view: &MetadataView,
        shard: ShardId,
        items: Vec<ItemState>,
        restore_deleted: bool,
        deadline: Deadline,
    ) -> Result<WrittenProposal<Vec<ItemId>>> {
        let mut skipped = Vec::new();
        let item_ids: Vec<ItemId> = items.iter().map(|state| state.item.item_id.clone()).collect();
        let has_take_down = items.iter().any(|state| state.is_taken_down);
        let command = ItemCommand::Import { tenant: self.tenant(), items, restore_deleted };
        let written = self.write_items_idempotently(shard, command, deadline).await?;
        if let ItemOutcome::Skipped(indexes) = written.outcome {
            skipped.extend(batch::select_by_index(&item_ids, &indexes));
        }
        if has_take_down {
            self.wait_for_all_replicas(view, written.position, written.holders, deadline).await?;
        }
        self.inner.known_items.insert(&item_ids);
        Ok(WrittenProposal::whole(skipped))
    }

    /// Reads an item. It prefers the presumed leader of the shard, so that a client sees its own writes, and falls back
    /// to any replica.
    ///
    /// # Errors
    /// `NotFound` if there is no such item; `Unavailable` if no replica responded.
    pub async fn get_item(&self, item_id: ItemId) -> Result<ItemState> {
        Ok(self.get_item_with_revision(item_id).await?.0)
    }

    /// Like [`Gateway::get_item`], but also returns the revision that conditional writes compare.
    ///
    /// # Errors
    /// The same as [`Gateway::get_item`].
    pub async fn get_item_with_revision(&self, item_id: ItemId) -> Result<(ItemState, u64)> {
        let mut state = self.admit(Operation::GetItem, self.find_item(&item_id, self.query_deadline(0))).await?;
        let revision = item_revision(state.clone());
        self.id_translator().present_item(&mut state.item);
        Ok((state, revision))
    }

    pub(crate) async fn find_item(&self, item_id: &ItemId, deadline: Deadline) -> Result<ItemState> {
        retry_after_splits(|| self.find_item_in_current_shard(item_id, deadline)).await
    }

    async fn find_item_in_current_shard(&self, item_id: &ItemId, deadline: Deadline) -> Result<ItemState> {
        let view = &self.metadata_view()?;
        let tenant = self.tenant();
        let shard = view.item_shard(&tenant, item_id)?;
        let leader = self.inner.router.leaders.get(shard);
        let request = ScatterRequest {
            shards: vec![shard],
            build_request: &|_| item_metadata_request(tenant.clone(), shard, item_id),
            extract_results: hydrate::extract_item_states,
            is_preferred: &|_, node| Some(node) == leader,
        };
        let results =
            self.inner.router.scatter_gather(view, &request, self.inner.id_generator.next_u64(), deadline).await;
        let found = match (results.by_shard.get(&shard), results.missing.get(&shard)) {
            (Some(result), _) => result.value.first().cloned().flatten(),
            (None, error) => {
                let no_response =
                    || Error::new(ErrorKind::Unavailable, format!("no replica of shard {shard} answered"));
                return Err(error.cloned().unwrap_or_else(no_response));
            }
        };
        match found {
            Some(state) => Ok(state),
            // The replica may be a lagging follower, so ask all replicas before reporting that the item is missing.
            None => self.find_item_on_any_replica(view, shard, item_id, deadline).await,
        }
    }

    async fn find_item_on_any_replica(
        &self,
        view: &MetadataView,
        shard: ShardId,
        item_id: &ItemId,
        deadline: Deadline,
    ) -> Result<ItemState> {
        let request = item_metadata_request(self.tenant(), shard, item_id);
        let body = codec::encode(&request);
        let call_deadline = deadline.at_most(Duration::from_millis(self.settings().force_hedge_after_ms));
        let calls = view.replica_nodes(shard).into_iter().map(|node| {
            let call = self.inner.router.peer_client.call(node, ServiceId::Shard, body.clone(), call_deadline);
            async move {
                call_deadline
                    .run_with_timeout("the item", call)
                    .await
                    .and_then(|bytes| codec::decode::<ShardResponse>("the call to the shard", &bytes))
            }
        });
        for response in join_all(calls).await.into_iter().flatten() {
            for (_shard, states) in hydrate::extract_item_states(response).unwrap_or_default() {
                if states.as_ref().is_err_and(Error::is_shard_retired) {
                    self.inner.router.view_after_split(shard, deadline).await?;
                    return Err(Error::shard_retired(shard));
                }
                if let Some(state) = states.unwrap_or_default().into_iter().flatten().next() {
                    return Ok(state);
                }
            }
        }
        Err(no_such_item())
    }

    /// Deletes an item. Once this returns, no node recommends it, and only [`Gateway::put_items`] recreates it.
    ///
    /// # Errors
    /// `NotFound` if the item does not exist or was already deleted; the guarantee holds in that case too. `Unknown` if
    /// the deletion is committed but a reachable replica did not apply it in time. Retry, or wait.
    pub async fn delete_item(&self, item_id: ItemId) -> Result<()> {
        let command = ItemCommand::Delete { tenant: self.tenant(), item_id: item_id.clone() };
        self.admit(Operation::DeleteItem, self.write_and_wait_for_replicas(&item_id, command)).await
    }

    /// Takes an item down or restores it. Once this returns, the change applies on every node.
    ///
    /// # Errors
    /// `NotFound` if there is no such item. `Unknown` if the change is committed but a reachable replica did not apply
    /// it in time, in which case the client should retry.
    pub async fn set_taken_down(&self, item_id: ItemId, is_taken_down: bool) -> Result<()> {
        // A take-down must also work during an upgrade, so it goes without its time until that is finalized.
        let has_time = is_taken_down && self.routing_metadata().format() >= codec::NUMBERED_FIELDS_FORMAT;
        let taken_down_ms = has_time.then(|| self.inner.clock.now_ms());
        let command =
            ItemCommand::SetTakenDown { tenant: self.tenant(), item_id: item_id.clone(), is_taken_down, taken_down_ms };
        self.admit(Operation::TakeDownItem, self.write_and_wait_for_replicas(&item_id, command)).await
    }

    /// Commits a command for one item, and then calls [`Gateway::wait_for_all_replicas`].
    pub(crate) async fn write_and_wait_for_replicas(&self, item_id: &ItemId, command: ItemCommand) -> Result<()> {
        let view = self.metadata_view()?;
        let shard = view.item_shard(&self.tenant(), item_id)?;
        let deadline = self.write_deadline();
        let inner_command = if let ItemCommand::IfRevision { command, .. } = &command { command } else { &command };
        let is_deletion = matches!(inner_command, ItemCommand::Delete { .. });
        let WrittenItems { position, outcome, holders } =
            self.write_items_idempotently(shard, command, deadline).await?;
        if let ItemOutcome::Rejected(_, error) = outcome {
            return Err(error);
        }
        let is_absent = outcome == ItemOutcome::NotFound;
        // This may be the retry of a deletion with an unknown outcome, so a replica may still serve the item.
        if !is_absent || is_deletion {
            self.wait_for_all_replicas(&view, position, holders, deadline).await?;
        }
        if is_absent { Err(no_such_item()) } else { Ok(()) }
    }

    /// Waits until every replica has either applied `position` or been unreachable for so long that it has stopped
    /// serving.
    pub(crate) async fn wait_for_all_replicas(
        &self,
        view: &MetadataView,
        position: LogPosition,
        holders: Vec<NodeId>,
        deadline: Deadline,
    ) -> Result<()> {
        let stale_at = self.staleness_deadline();
        // Even after a slow commit, there must be enough time for an unreachable replica to stop serving.
        let deadline = deadline.max(stale_at);
        // During a replica move, other gateways may route by an older or newer placement than `view`.
        let nodes: BTreeSet<NodeId> = view.replica_nodes(position.shard).into_iter().chain(holders).collect();

        // A replica of the shard's parent serves its copy of the item until it learns that it has retired. No index is
        // high enough for it, so the wait ends only when it has stopped serving.
        let parents =
            self.undeleted_ancestors(position.shard).into_iter().map(|shard| LogPosition { shard, index: u64::MAX });
        let mut waits = Vec::new();
        for position in parents.chain([position]) {
            waits.extend(nodes.iter().map(|node| self.wait_until_applied(*node, position, stale_at, deadline)));
        }
        join_all(waits).await.into_iter().collect()
    }

    /// Returns the ancestors of a shard of which some node may still have a replica.
    fn undeleted_ancestors(&self, shard: ShardId) -> Vec<ShardId> {
        let metadata = self.inner.router.cluster_metadata.borrow().clone();
        let mut ancestors = metadata.ancestors(shard);
        ancestors.retain(|ancestor| {
            metadata.collection.shards.contains_key(ancestor)
                || metadata.pending_deletions.values().any(|deletion| deletion.shard == *ancestor)
        });
        ancestors
    }

    /// Returns the time at which a replica that stays unreachable from now on will have stopped serving.
    fn staleness_deadline(&self) -> Deadline {
        Deadline::after(Duration::from_millis(self.settings().staleness_ms_max))
    }

    /// Polls `node` until it has applied `position`.
    ///
    /// A node that is unreachable or returns errors is waited for until `stale_at`. A node that reports that it is
    /// lagging is still in contact with its leader and may still serve the item, so each such report moves `stale_at`
    /// forward.
    ///
    /// # Errors
    /// `Unknown` if `deadline` passes while the replica may still serve the item.
    async fn wait_until_applied(
        &self,
        node: NodeId,
        position: LogPosition,
        mut stale_at: Deadline,
        deadline: Deadline,
    ) -> Result<()> {
        loop {
            let is_last_poll = deadline.has_passed();
            match self.fetch_applied_index(node, position.shard, deadline).await {
                Ok(index) if index >= position.index => return Ok(()),
                Ok(_) => stale_at = self.staleness_deadline(),
                // The replica is gone or retired. A new replica would start from its leader's state.
                Err(ErrorKind::WrongShard) => return Ok(()),
                Err(_) if stale_at.has_passed() => return Ok(()),
                Err(_) => {}
            }
            if is_last_poll {
                let shard = position.shard;
                let message =
                    format!("node {node} has not applied the write to shard {shard} yet and may show the item");
                return Err(Error::new(ErrorKind::Unknown, message));
            }
            tokio::time::sleep(APPLIED_POLL_INTERVAL.min(deadline.remaining())).await;
        }
    }

    /// Fetches the log index up to which `node` has applied `shard`, or returns the kind of the error.
    async fn fetch_applied_index(
        &self,
        node: NodeId,
        shard: ShardId,
        deadline: Deadline,
    ) -> std::result::Result<u64, ErrorKind> {
        let body = codec::encode(&ShardRequest::GetAppliedIndexes { shards: vec![shard] });
        let call_deadline = deadline.at_most(Duration::from_millis(self.settings().force_hedge_after_ms));
        let call = self.inner.router.peer_client.call(node, ServiceId::Shard, body, call_deadline);
        let response = call_deadline.run_with_timeout("the applied index", call).await.map_err(|error| error.kind)?;
        match codec::decode::<ShardResponse>("the call to the shard", &response).map_err(|error| error.kind)? {
            ShardResponse::AppliedIndexes(shards) => {
                let found = shards.into_iter().find(|(reported_shard, _)| *reported_shard == shard);
                found.map_or(Err(ErrorKind::Internal), |(_, applied)| applied.map_err(|error| error.kind))
            }
            _ => Err(ErrorKind::Internal),
        }
    }

    /// Fetches a user shard's popularity counts. `known_digests` has a digest for each virtual worker of items, and
    /// only the chunks whose digest differs are returned.
    ///
    /// # Errors
    /// `Unavailable` if the shard has no leader; `DeadlineExceeded` while it is still counting.
    pub async fn fetch_popularity_counts(
        &self,
        shard: ShardId,
        known_digests: Vec<(u16, u64)>,
        deadline: Deadline,
    ) -> Result<Vec<PopularityCountsChunk>> {
        let request = ShardRequest::GetPopularityCounts { shard, known_digests };
        match self.inner.router.call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
            ShardResponse::PopularityCounts(chunks) => Ok(chunks),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    /// Commits a command under a new idempotency key, so that it can be retried on the next leader if this one does not
    /// respond.
    pub(crate) async fn write_items_idempotently(
        &self,
        shard: ShardId,
        command: ItemCommand,
        deadline: Deadline,
    ) -> Result<WrittenItems> {
        let idempotency_key = self.inner.id_generator.next_u64();
        let command = ItemCommand::Idempotent { idempotency_key, command: Box::new(command) };
        let request = ShardRequest::WriteItems { shard, command };
        match self.inner.router.call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await? {
            ShardResponse::WroteItems { position, outcome, holders } => Ok(WrittenItems { position, outcome, holders }),
            _ => Err(unexpected_shard_response(shard)),
        }
    }
}

pub(crate) fn no_such_item() -> Error {
    Error { field: Some("item_id".to_owned()), ..Error::new(ErrorKind::NotFound, "there is no such item") }
}
