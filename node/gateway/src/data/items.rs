//! Items: metadata, take-down, deletion, and reading them back.

use crate::admin::schema::assigned_attributes;
use crate::data::users::unexpected_shard_response;
use crate::gateway::Gateway;
use crate::recommend::hydrate;
use crate::routing::batch;
use crate::routing::metadata_view::MetadataView;
use crate::routing::router::RetryPolicy;
use crate::routing::router::scatter::ScatterRequest;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ItemReadRequest, PopularityCountsChunk, ReadKind, ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::command::{ItemCommand, ItemOutcome};
use docent_types::item::{Item, ItemChange, ItemState};
use docent_types::sabotage::{Bug, is_active};
use docent_types::schema::check_attributes;
use docent_types::{Error, ErrorKind, ItemId, LogPosition, NodeId, Result, ShardId, TenantId, codec};
use futures::future::join_all;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// Between two looks at how far the replicas are; a heartbeat carries the commit to them at the latest after 250 ms.
const APPLIED_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The question for one item's metadata.
fn item_metadata_request(tenant: TenantId, shard: ShardId, item_id: &ItemId) -> ShardRequest {
    ShardRequest::ReadItems(ItemReadRequest {
        tenant,
        kind: ReadKind::Metadata,
        shards: vec![(shard, vec![item_id.clone()])],
    })
}

impl Gateway {
    /// Creates items or replaces their metadata; deleted ones come back. All are checked before the first is written.
    ///
    /// # Errors
    /// The first shard's that failed; items of other shards, and the first ones of that shard, may be stored then. Putting all again is
    /// safe.
    pub async fn put_items(&self, items: Vec<Item>) -> Result<()> {
        self.admit_write("put_items", self.put_items_admitted(items)).await
    }

    async fn put_items_admitted(&self, items: Vec<Item>) -> Result<()> {
        batch::check_size("items", items.len())?;
        let (view, tenant, deadline) = (self.metadata_view()?, self.tenant(), self.write_deadline());
        for (i, item) in items.iter().enumerate() {
            let is_right = || check_attributes(&view.cluster_metadata.schema.attributes.items, &item.attributes);
            item.validate()
                .and_then(|()| is_right())
                .map_err(|error| error.with_field_prefix(&format!("items[{i}]")))?;
        }
        let groups = view.group_by_item_shard(&tenant, items, |item| &item.item_id)?;
        let writes = groups.into_iter().map(|(shard, items)| {
            let tenant = tenant.clone();
            async move {
                // One after the other: of two items under one id the last is to stay.
                for items in batch::split_into_proposals(items) {
                    let ids: Vec<ItemId> = items.iter().map(|item| item.item_id.clone()).collect();
                    let command = ItemCommand::Put { tenant: tenant.clone(), items };
                    let (position, _, holders) = self.write_items_idempotently(shard, command, deadline).await?;
                    self.inner.freshness.items.offer((position, holders));
                    self.inner.known_items.insert(&ids);
                }
                Ok(())
            }
        });
        join_all(writes).await.into_iter().collect()
    }

    /// Changes parts of items' metadata and leaves the rest, whoever else changes them at the same moment. Returns those that are not there.
    ///
    /// # Errors
    /// `Invalid` where an item would not be valid: nothing of its shard is changed then, unless the batch is so
    /// large that it is written in parts. The first shard's that failed; items of others may be changed.
    pub async fn change_items(&self, changes: Vec<(ItemId, ItemChange)>) -> Result<Vec<ItemId>> {
        let work = async {
            batch::check_size("items", changes.len())?;
            let (view, tenant, deadline) = (self.metadata_view()?, self.tenant(), self.write_deadline());
            for (i, (_, change)) in changes.iter().enumerate() {
                let new = assigned_attributes(&change.attributes);
                check_attributes(&view.cluster_metadata.schema.attributes.items, new)
                    .map_err(|error| error.with_field_prefix(&format!("items[{i}]")))?;
            }
            let groups = view.group_by_item_shard(&tenant, changes, |(item_id, _)| item_id)?;
            let writes = groups.into_iter().map(|(shard, changes)| {
                let tenant = tenant.clone();
                async move {
                    let mut missing = Vec::new();
                    let mut parts = VecDeque::from(batch::split_into_proposals(changes));
                    while let Some(changes) = parts.pop_front() {
                        let ids: Vec<ItemId> = changes.iter().map(|(item_id, _)| item_id.clone()).collect();
                        let command = ItemCommand::Change { tenant: tenant.clone(), changes: changes.clone() };
                        match self.write_items_idempotently(shard, command, deadline).await?.1 {
                            ItemOutcome::Skipped(places) => {
                                missing.extend(places.iter().filter_map(|place| ids.get(*place as usize).cloned()));
                            }
                            // Only the changes before this place fit into one write, and nothing was applied.
                            ItemOutcome::Rejected(place @ 1.., error) if error.kind == ErrorKind::Overloaded => {
                                for part in changes.chunks(place as usize).rev() {
                                    parts.push_front(part.to_vec());
                                }
                            }
                            ItemOutcome::Rejected(place, error) => {
                                let whose = ids.get(place as usize).map(ItemId::as_str).unwrap_or_default();
                                return Err(Error { message: format!("item {whose}: {}", error.message), ..error });
                            }
                            _ => {}
                        }
                    }
                    Ok(missing)
                }
            });
            let missing: Result<Vec<Vec<ItemId>>> = join_all(writes).await.into_iter().collect();
            Ok(missing?.concat())
        };
        self.admit_write("change_items", work).await
    }

    /// Takes in items of an export: what is taken down there or here is shown by no node when this returns. Returns those that were left out,
    /// because they were deleted here and `restore_deleted` is not set. Attributes are kept as they are: they may be older than what the schema says.
    ///
    /// # Errors
    /// As [`Gateway::put_items`]; `Unknown` where a replica had not applied a take-down in time: import all again.
    pub async fn import_items(&self, items: Vec<ItemState>, restore_deleted: bool) -> Result<Vec<ItemId>> {
        let work = async {
            batch::check_size("items", items.len())?;
            let (view, tenant, deadline) = (self.metadata_view()?, self.tenant(), self.write_deadline());
            for (i, state) in items.iter().enumerate() {
                state.item.validate().map_err(|error| error.with_field_prefix(&format!("items[{i}]")))?;
            }
            let groups = view.group_by_item_shard(&tenant, items, |state| &state.item.item_id)?;
            let writes = groups.into_iter().map(|(shard, items)| {
                let (tenant, view) = (tenant.clone(), &view);
                async move {
                    let mut left_out = Vec::new();
                    for items in batch::split_into_proposals(items) {
                        let ids: Vec<ItemId> = items.iter().map(|state| state.item.item_id.clone()).collect();
                        let hides = items.iter().any(|state| state.is_taken_down);
                        let command = ItemCommand::Import { tenant: tenant.clone(), items, restore_deleted };
                        let (position, outcome, holders) =
                            self.write_items_idempotently(shard, command, deadline).await?;
                        if let ItemOutcome::Skipped(places) = outcome {
                            left_out.extend(batch::select_by_index(&ids, &places));
                        }
                        if hides {
                            self.wait_for_all_replicas(view, position, holders, deadline).await?;
                        }
                        self.inner.known_items.insert(&ids);
                    }
                    Ok(left_out)
                }
            });
            let left_out: Result<Vec<Vec<ItemId>>> = join_all(writes).await.into_iter().collect();
            Ok(left_out?.concat())
        };
        self.admit_write("import_items", work).await
    }

    /// An item, from the presumed leader of its shard (so that a client sees its own writes) or, without it, from any replica.
    ///
    /// # Errors
    /// `NotFound`; `Unavailable` when no replica answered.
    pub async fn get_item(&self, item_id: ItemId) -> Result<ItemState> {
        let work = async {
            let view = self.metadata_view()?;
            self.find_item(&view, &item_id, self.query_deadline(0)).await
        };
        self.admit_query("get_item", work).await
    }

    pub(crate) async fn find_item(
        &self,
        view: &MetadataView,
        item_id: &ItemId,
        deadline: Deadline,
    ) -> Result<ItemState> {
        let tenant = self.tenant();
        let shard = view.item_shard(&tenant, item_id)?;
        let leader = self.inner.router.leaders.get(shard);
        let question = ScatterRequest {
            shards: vec![shard],
            build_request: &|_| item_metadata_request(tenant.clone(), shard, item_id),
            extract_results: hydrate::extract_item_states,
            is_preferred: &|_, node| Some(node) == leader,
        };
        let first =
            self.inner.router.scatter_gather(view, &question, self.inner.id_generator.next_u64(), deadline).await;
        let found = match (first.by_shard.get(&shard), first.missing.get(&shard)) {
            (Some(part), _) => part.value.first().cloned().flatten(),
            (None, error) => {
                let silent = || Error::new(ErrorKind::Unavailable, format!("no replica of shard {shard} answered"));
                return Err(error.cloned().unwrap_or_else(silent));
            }
        };
        match found {
            Some(state) => Ok(state),
            // A follower may be a moment behind: what one lacks another may have.
            None => self.find_item_on_any_replica(view, shard, item_id, deadline).await.ok_or_else(no_such_item),
        }
    }

    async fn find_item_on_any_replica(
        &self,
        view: &MetadataView,
        shard: ShardId,
        item_id: &ItemId,
        deadline: Deadline,
    ) -> Option<ItemState> {
        let request = item_metadata_request(self.tenant(), shard, item_id);
        let body = codec::encode(&request);
        let within = deadline.at_most(Duration::from_millis(self.settings().force_hedge_after_ms));
        let calls = view.replica_nodes(shard).into_iter().map(|node| {
            let call = self.inner.router.peer_client.call(node, ServiceId::Shard, body.clone(), within);
            async move {
                within
                    .run_with_timeout("the item", call)
                    .await
                    .and_then(|bytes| codec::decode::<ShardResponse>("the shard's answer", &bytes))
            }
        });
        let answers = join_all(calls).await.into_iter().flatten();
        answers
            .filter_map(hydrate::extract_item_states)
            .flatten()
            .filter_map(|(_, items)| items.ok())
            .flatten()
            .flatten()
            .next()
    }

    /// Removes an item. When this returns, no node shows it, and only [`Gateway::put_items`] brings it back.
    ///
    /// # Errors
    /// `NotFound`, also where it was deleted before; no node shows it then either. `Unknown` where it is removed, but a replica that answers had
    /// not applied that in time: repeat it, or wait.
    pub async fn delete_item(&self, item_id: ItemId) -> Result<()> {
        let command = ItemCommand::Delete { tenant: self.tenant(), item_id: item_id.clone() };
        self.admit_write("delete_item", self.write_and_wait_for_replicas(&item_id, command)).await
    }

    /// Takes an item down, or shows it again. When this returns, that holds on every node.
    ///
    /// # Errors
    /// `NotFound`; `Unknown` where it is committed, but a replica that answers had not applied it in time: repeat it.
    pub async fn set_taken_down(&self, item_id: ItemId, is_taken_down: bool) -> Result<()> {
        let command = ItemCommand::SetTakenDown { tenant: self.tenant(), item_id: item_id.clone(), is_taken_down };
        self.admit_write("take_down_item", self.write_and_wait_for_replicas(&item_id, command)).await
    }

    /// Commits, then waits as [`Gateway::wait_everywhere`].
    pub(crate) async fn write_and_wait_for_replicas(&self, item_id: &ItemId, command: ItemCommand) -> Result<()> {
        let view = self.metadata_view()?;
        let shard = view.item_shard(&self.tenant(), item_id)?;
        let deadline = self.write_deadline();
        let guarded = if let ItemCommand::IfRevision { command, .. } = &command { command } else { &command };
        let is_deletion = matches!(guarded, ItemCommand::Delete { .. });
        let (position, outcome, holders) = self.write_items_idempotently(shard, command, deadline).await?;
        if let ItemOutcome::Rejected(_, error) = outcome {
            return Err(error);
        }
        let is_absent = outcome == ItemOutcome::NotFound;
        // A deletion that is repeated may have been unknown, and a replica may show the item still.
        if !is_absent || is_deletion {
            self.wait_for_all_replicas(&view, position, holders, deadline).await?;
        }
        if is_absent { Err(no_such_item()) } else { Ok(()) }
    }

    /// Until every replica has applied `position`; those that cannot be reached refuse to show anything by themselves soon.
    pub(crate) async fn wait_for_all_replicas(
        &self,
        view: &MetadataView,
        position: LogPosition,
        holders: Vec<NodeId>,
        deadline: Deadline,
    ) -> Result<()> {
        if is_active(Bug::TakeDownAckedEarly) {
            return Ok(());
        }
        let silence = self.staleness_deadline();
        // A late commit leaves no less time than an unreachable replica takes.
        let deadline = deadline.max(silence);
        // Some gateways still ask by an older map, and others by a newer one than this.
        let nodes: BTreeSet<NodeId> = view.replica_nodes(position.shard).into_iter().chain(holders).collect();
        let waits = nodes.into_iter().map(|node| self.wait_until_applied(node, position, silence, deadline));
        join_all(waits).await.into_iter().collect()
    }

    /// A replica that says nothing from now until then shows nothing any more.
    fn staleness_deadline(&self) -> Deadline {
        Deadline::after(Duration::from_millis(self.settings().staleness_ms_max))
    }

    /// Until `node` has applied `position`. One that cannot be reached or refuses is waited for until `silence` is over. One that answers
    /// that it is behind hears from its leader and may show the item still: it is waited for until `deadline`, and a silence counts from its
    /// last answer.
    ///
    /// # Errors
    /// `Unknown` when `deadline` is over and the replica may show the item still.
    async fn wait_until_applied(
        &self,
        node: NodeId,
        position: LogPosition,
        mut silence: Deadline,
        deadline: Deadline,
    ) -> Result<()> {
        loop {
            let is_last = deadline.has_passed();
            match self.fetch_applied_index(node, position.shard, deadline).await {
                Ok(index) if index >= position.index => return Ok(()),
                Ok(_) => silence = self.staleness_deadline(),
                // Its replica is gone; one that comes anew begins with what its leader has.
                Err(ErrorKind::WrongShard) => return Ok(()),
                Err(_) if silence.has_passed() => return Ok(()),
                Err(_) => {}
            }
            if is_last {
                let shard = position.shard;
                let message =
                    format!("node {node} has not applied the write to shard {shard} yet and may show the item");
                return Err(Error::new(ErrorKind::Unknown, message));
            }
            tokio::time::sleep(APPLIED_POLL_INTERVAL.min(deadline.remaining())).await;
        }
    }

    /// The index that `node` has applied of `shard`; what kind of error it is if it cannot be reached or refuses.
    async fn fetch_applied_index(
        &self,
        node: NodeId,
        shard: ShardId,
        deadline: Deadline,
    ) -> std::result::Result<u64, ErrorKind> {
        let body = codec::encode(&ShardRequest::GetAppliedIndexes { shards: vec![shard] });
        let within = deadline.at_most(Duration::from_millis(self.settings().force_hedge_after_ms));
        let call = self.inner.router.peer_client.call(node, ServiceId::Shard, body, within);
        let answer = within.run_with_timeout("the applied index", call).await.map_err(|error| error.kind)?;
        match codec::decode::<ShardResponse>("the shard's answer", &answer).map_err(|error| error.kind)? {
            ShardResponse::AppliedIndexes(shards) => {
                let found = shards.into_iter().find(|(answered, _)| *answered == shard);
                found.map_or(Err(ErrorKind::Internal), |(_, applied)| applied.map_err(|error| error.kind))
            }
            _ => Err(ErrorKind::Internal),
        }
    }

    /// Fetches the popularity tallies of a user shard that differ from `known`, which holds a digest for each virtual
    /// worker of items.
    ///
    /// # Errors
    /// `Unavailable` where the shard has no leader; `DeadlineExceeded` while it is counting.
    pub async fn fetch_popularity_counts(
        &self,
        shard: ShardId,
        known: Vec<(u16, u64)>,
        deadline: Deadline,
    ) -> Result<Vec<PopularityCountsChunk>> {
        let request = ShardRequest::GetPopularityCounts { shard, known_digests: known };
        match self.inner.router.call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
            ShardResponse::PopularityCounts(parts) => Ok(parts),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    /// Numbered, so that the next leader can be asked when this one gives no answer.
    pub(crate) async fn write_items_idempotently(
        &self,
        shard: ShardId,
        command: ItemCommand,
        deadline: Deadline,
    ) -> Result<(LogPosition, ItemOutcome, Vec<NodeId>)> {
        let command =
            ItemCommand::Idempotent { idempotency_key: self.inner.id_generator.next_u64(), command: Box::new(command) };
        self.write_items(shard, command, deadline).await
    }

    /// A command that does nothing when it comes again.
    async fn write_items(
        &self,
        shard: ShardId,
        command: ItemCommand,
        deadline: Deadline,
    ) -> Result<(LogPosition, ItemOutcome, Vec<NodeId>)> {
        let request = ShardRequest::WriteItems { shard, command };
        match self.inner.router.call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await? {
            ShardResponse::WroteItems { position, outcome, holders } => Ok((position, outcome, holders)),
            _ => Err(unexpected_shard_response(shard)),
        }
    }
}

pub(crate) fn no_such_item() -> Error {
    Error { field: Some("item_id".to_owned()), ..Error::new(ErrorKind::NotFound, "there is no such item") }
}
