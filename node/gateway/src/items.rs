//! Items: metadata, take-down, deletion, and reading them back.

use crate::batch;
use crate::catalog::CatalogView;
use crate::gateway::Gateway;
use crate::recommend::hydrate;
use crate::route::Repeat;
use crate::route::scatter::Question;
use crate::schema::new_values;
use crate::users::unfitting;
use docent_proto::internal::Service;
use docent_proto::internal::shard::{Read, Request, Response, TallyPart, What};
use docent_runtime::Deadline;
use docent_types::command::{ItemCommand, ItemOutcome};
use docent_types::item::{Item, ItemChange, ItemState};
use docent_types::sabotage::{Bug, is};
use docent_types::schema::check_attributes;
use docent_types::{Error, ItemId, Kind, NodeId, Position, Result, ShardId, TenantId, codec};
use futures::future::join_all;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// Between two looks at how far the replicas are; a heartbeat carries the commit to them at the latest after 250 ms.
const APPLIED_POLL: Duration = Duration::from_millis(20);

/// The question for one item's metadata.
fn metadata(tenant: TenantId, shard: ShardId, item_id: &ItemId) -> Request {
    Request::Read(Read { tenant, what: What::Metadata, shards: vec![(shard, vec![item_id.clone()])] })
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
        batch::check("items", items.len())?;
        let (view, tenant, deadline) = (self.view()?, self.tenant(), self.write_deadline());
        for (i, item) in items.iter().enumerate() {
            let is_right = || check_attributes(&view.catalog.schema.attributes.items, &item.attributes);
            item.validate().and_then(|()| is_right()).map_err(|error| error.at(&format!("items[{i}]")))?;
        }
        let groups = view.by_item_shard(&tenant, items, |item| &item.item_id)?;
        let writes = groups.into_iter().map(|(shard, items)| {
            let tenant = tenant.clone();
            async move {
                // One after the other: of two items under one id the last is to stay.
                for items in batch::split(items) {
                    let ids: Vec<ItemId> = items.iter().map(|item| item.item_id.clone()).collect();
                    let command = ItemCommand::Put { tenant: tenant.clone(), items };
                    let (position, _, holders) = self.write_items_once(shard, command, deadline).await?;
                    self.shared.freshness.items.offer((position, holders));
                    self.shared.known.insert(&ids);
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
            batch::check("items", changes.len())?;
            let (view, tenant, deadline) = (self.view()?, self.tenant(), self.write_deadline());
            for (i, (_, change)) in changes.iter().enumerate() {
                let new = new_values(&change.attributes);
                check_attributes(&view.catalog.schema.attributes.items, new)
                    .map_err(|error| error.at(&format!("items[{i}]")))?;
            }
            let groups = view.by_item_shard(&tenant, changes, |(item_id, _)| item_id)?;
            let writes = groups.into_iter().map(|(shard, changes)| {
                let tenant = tenant.clone();
                async move {
                    let mut missing = Vec::new();
                    let mut parts = VecDeque::from(batch::split(changes));
                    while let Some(changes) = parts.pop_front() {
                        let ids: Vec<ItemId> = changes.iter().map(|(item_id, _)| item_id.clone()).collect();
                        let command = ItemCommand::Change { tenant: tenant.clone(), changes: changes.clone() };
                        match self.write_items_once(shard, command, deadline).await?.1 {
                            ItemOutcome::LeftOut(places) => {
                                missing.extend(places.iter().filter_map(|place| ids.get(*place as usize).cloned()));
                            }
                            // Only the changes before this place fit into one write, and nothing was applied.
                            ItemOutcome::Rejected(place @ 1.., error) if error.kind == Kind::Overloaded => {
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
            batch::check("items", items.len())?;
            let (view, tenant, deadline) = (self.view()?, self.tenant(), self.write_deadline());
            for (i, state) in items.iter().enumerate() {
                state.item.validate().map_err(|error| error.at(&format!("items[{i}]")))?;
            }
            let groups = view.by_item_shard(&tenant, items, |state| &state.item.item_id)?;
            let writes = groups.into_iter().map(|(shard, items)| {
                let (tenant, view) = (tenant.clone(), &view);
                async move {
                    let mut left_out = Vec::new();
                    for items in batch::split(items) {
                        let ids: Vec<ItemId> = items.iter().map(|state| state.item.item_id.clone()).collect();
                        let hides = items.iter().any(|state| state.is_taken_down);
                        let command = ItemCommand::Import { tenant: tenant.clone(), items, restore_deleted };
                        let (position, outcome, holders) = self.write_items_once(shard, command, deadline).await?;
                        if let ItemOutcome::LeftOut(places) = outcome {
                            left_out.extend(batch::at(&ids, &places));
                        }
                        if hides {
                            self.wait_everywhere(view, position, holders, deadline).await?;
                        }
                        self.shared.known.insert(&ids);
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
            let view = self.view()?;
            self.find_item(&view, &item_id, self.deadline(0)).await
        };
        self.admit("get_item", work).await
    }

    pub(crate) async fn find_item(
        &self,
        view: &CatalogView,
        item_id: &ItemId,
        deadline: Deadline,
    ) -> Result<ItemState> {
        let tenant = self.tenant();
        let shard = view.item_shard(&tenant, item_id)?;
        let leader = self.shared.route.leaders.get(shard);
        let question = Question {
            shards: vec![shard],
            request: &|_| metadata(tenant.clone(), shard, item_id),
            parts: hydrate::found,
            prefers: &|_, node| Some(node) == leader,
        };
        let first = self.shared.route.gather(view, &question, self.shared.ids.salt(), deadline).await;
        let found = match (first.parts.get(&shard), first.missing.get(&shard)) {
            (Some(part), _) => part.value.first().cloned().flatten(),
            (None, error) => {
                let silent = || Error::new(Kind::Unavailable, format!("no replica of shard {shard} answered"));
                return Err(error.cloned().unwrap_or_else(silent));
            }
        };
        match found {
            Some(state) => Ok(state),
            // A follower may be a moment behind: what one lacks another may have.
            None => self.ask_every_replica(view, shard, item_id, deadline).await.ok_or_else(no_such_item),
        }
    }

    async fn ask_every_replica(
        &self,
        view: &CatalogView,
        shard: ShardId,
        item_id: &ItemId,
        deadline: Deadline,
    ) -> Option<ItemState> {
        let request = metadata(self.tenant(), shard, item_id);
        let body = codec::encode(&request);
        let within = deadline.at_most(Duration::from_millis(self.settings().late_after_ms));
        let calls = view.replicas(shard).into_iter().map(|node| {
            let call = self.shared.route.caller.call(node, Service::Shard, body.clone(), within);
            async move {
                within
                    .bound("the item", call)
                    .await
                    .and_then(|bytes| codec::decode::<Response>("the shard's answer", &bytes))
            }
        });
        let answers = join_all(calls).await.into_iter().flatten();
        answers.filter_map(hydrate::found).flatten().filter_map(|(_, items)| items.ok()).flatten().flatten().next()
    }

    /// Removes an item. When this returns, no node shows it, and only [`Gateway::put_items`] brings it back.
    ///
    /// # Errors
    /// `NotFound`, also where it was deleted before; no node shows it then either. `Unknown` where it is removed, but a replica that answers had
    /// not applied that in time: repeat it, or wait.
    pub async fn delete_item(&self, item_id: ItemId) -> Result<()> {
        let command = ItemCommand::Delete { tenant: self.tenant(), item_id: item_id.clone() };
        self.admit_write("delete_item", self.write_everywhere(&item_id, command)).await
    }

    /// Takes an item down, or shows it again. When this returns, that holds on every node.
    ///
    /// # Errors
    /// `NotFound`; `Unknown` where it is committed, but a replica that answers had not applied it in time: repeat it.
    pub async fn take_down(&self, item_id: ItemId, is_taken_down: bool) -> Result<()> {
        let command = ItemCommand::SetTakenDown { tenant: self.tenant(), item_id: item_id.clone(), is_taken_down };
        self.admit_write("take_down_item", self.write_everywhere(&item_id, command)).await
    }

    /// Commits, then waits as [`Gateway::wait_everywhere`].
    pub(crate) async fn write_everywhere(&self, item_id: &ItemId, command: ItemCommand) -> Result<()> {
        let view = self.view()?;
        let shard = view.item_shard(&self.tenant(), item_id)?;
        let deadline = self.write_deadline();
        let guarded = if let ItemCommand::If { command, .. } = &command { command } else { &command };
        let is_deletion = matches!(guarded, ItemCommand::Delete { .. });
        let (position, outcome, holders) = self.write_items_once(shard, command, deadline).await?;
        if let ItemOutcome::Rejected(_, error) = outcome {
            return Err(error);
        }
        let is_absent = outcome == ItemOutcome::NotFound;
        // A deletion that is repeated may have been unknown, and a replica may show the item still.
        if !is_absent || is_deletion {
            self.wait_everywhere(&view, position, holders, deadline).await?;
        }
        if is_absent { Err(no_such_item()) } else { Ok(()) }
    }

    /// Until every replica has applied `position`; those that cannot be reached refuse to show anything by themselves soon.
    pub(crate) async fn wait_everywhere(
        &self,
        view: &CatalogView,
        position: Position,
        holders: Vec<NodeId>,
        deadline: Deadline,
    ) -> Result<()> {
        if is(Bug::TakeDownAckedEarly) {
            return Ok(());
        }
        let silence = self.silence();
        // A late commit leaves no less time than an unreachable replica takes.
        let deadline = deadline.max(silence);
        // Some gateways still ask by an older map, and others by a newer one than this.
        let nodes: BTreeSet<NodeId> = view.replicas(position.shard).into_iter().chain(holders).collect();
        let waits = nodes.into_iter().map(|node| self.wait_applied(node, position, silence, deadline));
        join_all(waits).await.into_iter().collect()
    }

    /// A replica that says nothing from now until then shows nothing any more.
    fn silence(&self) -> Deadline {
        Deadline::after(Duration::from_millis(self.settings().staleness_ms_max))
    }

    /// Until `node` has applied `position`. One that cannot be reached or refuses is waited for until `silence` is over. One that answers
    /// that it is behind hears from its leader and may show the item still: it is waited for until `deadline`, and a silence counts from its
    /// last answer.
    ///
    /// # Errors
    /// `Unknown` when `deadline` is over and the replica may show the item still.
    async fn wait_applied(
        &self,
        node: NodeId,
        position: Position,
        mut silence: Deadline,
        deadline: Deadline,
    ) -> Result<()> {
        loop {
            let is_last = deadline.is_over();
            match self.applied(node, position.shard, deadline).await {
                Ok(index) if index >= position.index => return Ok(()),
                Ok(_) => silence = self.silence(),
                // Its replica is gone; one that comes anew begins with what its leader has.
                Err(Kind::WrongShard) => return Ok(()),
                Err(_) if silence.is_over() => return Ok(()),
                Err(_) => {}
            }
            if is_last {
                let shard = position.shard;
                let message =
                    format!("node {node} has not applied the write to shard {shard} yet and may show the item");
                return Err(Error::new(Kind::Unknown, message));
            }
            tokio::time::sleep(APPLIED_POLL.min(deadline.remaining())).await;
        }
    }

    /// The index that `node` has applied of `shard`; what kind of error it is if it cannot be reached or refuses.
    async fn applied(&self, node: NodeId, shard: ShardId, deadline: Deadline) -> std::result::Result<u64, Kind> {
        let body = codec::encode(&Request::Applied { shards: vec![shard] });
        let within = deadline.at_most(Duration::from_millis(self.settings().late_after_ms));
        let call = self.shared.route.caller.call(node, Service::Shard, body, within);
        let answer = within.bound("the applied index", call).await.map_err(|error| error.kind)?;
        match codec::decode::<Response>("the shard's answer", &answer).map_err(|error| error.kind)? {
            Response::Applied(shards) => {
                let found = shards.into_iter().find(|(answered, _)| *answered == shard);
                found.map_or(Err(Kind::Internal), |(_, applied)| applied.map_err(|error| error.kind))
            }
            _ => Err(Kind::Internal),
        }
    }

    /// Fetches the popularity tallies of a user shard that differ from `known`, which holds a digest for each virtual
    /// worker of items.
    ///
    /// # Errors
    /// `Unavailable` where the shard has no leader; `DeadlineExceeded` while it is counting.
    pub async fn tallies(&self, shard: ShardId, known: Vec<(u16, u64)>, deadline: Deadline) -> Result<Vec<TallyPart>> {
        let request = Request::Tallies { shard, known };
        match self.shared.route.leader(shard, &request, Repeat::Read, deadline).await? {
            Response::Tallies(parts) => Ok(parts),
            _ => Err(unfitting(shard)),
        }
    }

    /// Numbered, so that the next leader can be asked when this one gives no answer.
    pub(crate) async fn write_items_once(
        &self,
        shard: ShardId,
        command: ItemCommand,
        deadline: Deadline,
    ) -> Result<(Position, ItemOutcome, Vec<NodeId>)> {
        let command = ItemCommand::Once { write: self.shared.ids.salt(), command: Box::new(command) };
        self.write_items(shard, command, deadline).await
    }

    /// A command that does nothing when it comes again.
    async fn write_items(
        &self,
        shard: ShardId,
        command: ItemCommand,
        deadline: Deadline,
    ) -> Result<(Position, ItemOutcome, Vec<NodeId>)> {
        let request = Request::WriteItems { shard, command };
        match self.shared.route.leader(shard, &request, Repeat::Deduplicated, deadline).await? {
            Response::WroteItems { position, outcome, holders } => Ok((position, outcome, holders)),
            _ => Err(unfitting(shard)),
        }
    }
}

pub(crate) fn no_such_item() -> Error {
    Error { field: Some("item_id".to_owned()), ..Error::new(Kind::NotFound, "there is no such item") }
}
