//! Gives each order of a batch one owner before its events are written (decision 0175).
//!
//! The gateway asks all user shards who has the orders, and reads the copies of other users. It copies what must move,
//! removes the originals, and only then writes the batch. No step leaves a state of its own: after a crash both users
//! have the order, and the client's retry finds that.

mod decision;

use super::{
    EventIngester, EventResult, IndexedEvents, IndexedResults, IngestMode, IngestOutcome, IngestParams, fail_all,
};
use crate::identity::pseudonyms::IdTranslator;
use crate::routing::concurrent::try_join_all;
use crate::routing::metadata_view::MetadataView;
use crate::routing::router::RetryPolicy;
use crate::routing::shard_map::ShardMap;
use crate::routing::splits::retry_after_splits;
use decision::{IncomingOrder, OrderCopy, OrderErasure, OwnerKind, store_of};
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_security::pseudonym::IdKind;
use docent_types::codec::encoded_len;
use docent_types::event::Event;
use docent_types::experiment::ORDER_ID_KEY;
use docent_types::import::CONNECTOR_SOURCE_PREFIX;
use docent_types::order_line::{LINE_ID_PREFIX, MOVED_TO_OTHER_USER, REMOVED_KEY, REVISION_KEY};
use docent_types::order_owner::{
    HeldOrder, MAX_EXACT_MATCHES, MAX_NEARBY_MATCHES, NamedOrder, ORDER_OWNERS_FORMAT, OrderKey, OrderLocation,
    OrderMatch, OrderRead,
};
use docent_types::{Error, ErrorKind, EventId, Keyspace, Result, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a backend's report waits for the other shards. A checkout must not fail because one of them is down.
const MAX_REPORT_SEARCH_WAIT: Duration = Duration::from_millis(500);
/// The most orders that one call reads.
const MAX_READS_PER_CALL: usize = 256;
/// The most bytes of stored orders that one batch may read.
const MAX_HELD_BYTES: usize = 64 << 20;

/// The events of a batch that have the same user, order and store.
struct OrderGroup {
    /// Their positions among the batch's valid events; at least one.
    positions: Vec<usize>,
    /// Where the events are stored if they stay with their user.
    location: OrderLocation,
    has_precise_time: bool,
    /// The order's key where a session names it, as in lines, and where a context does, as in a backend's reports.
    session_key: OrderKey,
    context_key: OrderKey,
}

/// What must happen before a batch is written. Its events are named by their positions.
#[derive(Default)]
struct OwnerChanges {
    /// Stored events under their new owners.
    copies: Vec<Event>,
    removals: BTreeMap<(UserId, EventId), Event>,
    /// The events whose order stays with another user.
    redirected: BTreeMap<usize, UserId>,
    /// The events whose order moves to their user.
    moved: BTreeSet<usize>,
    erased: BTreeSet<usize>,
}

impl EventIngester<'_> {
    /// Writes a backend's batch, so that each of its orders ends with one owner.
    pub(super) async fn append_with_one_owner(
        self,
        mut events: IndexedEvents,
        params: IngestParams,
        deadline: Deadline,
    ) -> Result<IndexedResults> {
        let groups = self.group_orders(&mut events, params.mode)?;
        if groups.is_empty() {
            return self.pack_and_append(events, params, deadline).await;
        }

        let mut results = IndexedResults::new();
        let mut moved_indexes = BTreeSet::new();
        match Box::pin(self.change_owners(&events, &groups, params, deadline)).await {
            Ok(changes) => {
                for (position, owner) in changes.redirected {
                    events[position].1.user_id = owner;
                }
                moved_indexes.extend(changes.moved.iter().map(|&position| events[position].0));
                for position in changes.erased {
                    let result = EventResult { outcome: IngestOutcome::Erased, log_position: None };
                    results.push((events[position].0, result));
                }
            }
            Err(mut error) => {
                if error.kind == ErrorKind::DeadlineExceeded {
                    error.kind = ErrorKind::Unavailable;
                }
                for group in &groups {
                    let batch_indexes: Vec<usize> =
                        group.positions.iter().map(|&position| events[position].0).collect();
                    results.extend(fail_all(&batch_indexes, &error));
                }
            }
        }
        let finished_indexes: BTreeSet<usize> = results.iter().map(|(batch_index, _)| *batch_index).collect();
        events.retain(|(batch_index, _)| !finished_indexes.contains(batch_index));

        for (batch_index, mut result) in self.pack_and_append(events, params, deadline).await? {
            // The shard has just received the moved line, but for the client its owner has changed.
            if result.outcome == IngestOutcome::Duplicate && moved_indexes.contains(&batch_index) {
                result.outcome = IngestOutcome::Accepted;
            }
            results.push((batch_index, result));
        }
        Ok(results)
    }

    /// Returns the orders whose other owners must be searched.
    fn group_orders(self, events: &mut IndexedEvents, mode: IngestMode) -> Result<Vec<OrderGroup>> {
        let view = self.gateway.metadata_view()?;
        let may_have_copies = match mode {
            IngestMode::Replace => true,
            // A shop that has never imported anything has no lines that its reports could repeat.
            IngestMode::Append => !view.collection.imports.is_empty(),
            IngestMode::FromExport => false,
        };
        if !may_have_copies
            || view.cluster_metadata.format() < ORDER_OWNERS_FORMAT
            || !events.iter().any(|(_, event)| claimed_order(event, mode).is_some())
        {
            return Ok(Vec::new());
        }
        let mut ids = self.gateway.id_translator();
        if mode == IngestMode::Replace {
            keep_former_owners(events, &mut ids)?;
        }

        let mut claims = Vec::with_capacity(events.len());
        for (position, (_, event)) in events.iter().enumerate() {
            if let Some(order) = claimed_order(event, mode) {
                claims.push(((order, &event.user_id, store_of(event)), position));
            }
        }
        // The lines of an order are mostly adjacent, so the map is searched about once for each order.
        let mut positions_by_order: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for run in claims.chunk_by(|a, b| a.0 == b.0) {
            positions_by_order.entry(run[0].0).or_default().extend(run.iter().map(|(_, position)| *position));
        }

        let hasher = view.hasher();
        let mut groups = Vec::with_capacity(positions_by_order.len());
        for ((order, user_id, _), positions) in positions_by_order {
            let key = hasher.order_key(order);
            let mut session_key = key;
            let mut context_key = key;
            if !events[positions[0]].1.context.contains_key(ORDER_ID_KEY) {
                let order_id = ids.reveal(IdKind::Session, order.name)?;
                context_key = hasher.order_key(NamedOrder { name: &order_id, ordered_s: order.ordered_s });
            } else if let Ok(session_id) = ids.pseudonymize_session_id(order.name) {
                session_key = hasher.order_key(NamedOrder { name: &session_id, ordered_s: order.ordered_s });
            }
            let location = OrderLocation { key, holder: hasher.order_holder(user_id.as_str()) };
            let has_precise_time = order.has_precise_time();
            groups.push(OrderGroup { positions, location, has_precise_time, session_key, context_key });
        }
        Ok(groups)
    }

    /// Moves the stored events, and returns what remains to be done to the batch.
    async fn change_owners(
        self,
        events: &IndexedEvents,
        groups: &[OrderGroup],
        params: IngestParams,
        deadline: Deadline,
    ) -> Result<OwnerChanges> {
        let is_report = params.mode == IngestMode::Append;
        let search_deadline = if is_report { deadline.at_most(MAX_REPORT_SEARCH_WAIT) } else { deadline };
        let planned = retry_after_splits(|| self.plan_changes(events, groups, params.mode, search_deadline)).await;
        let mut changes = match planned {
            Err(error) if is_report => {
                tracing::warn!(%error, "could not search for other owners of reported orders; they may count twice until their lines are imported again");
                return Ok(OwnerChanges::default());
            }
            planned => planned?,
        };

        // As in a merge, events are dropped if their new owner was erased or has opted out.
        let copies = std::mem::take(&mut changes.copies);
        self.write_all(copies, IngestParams { mode: IngestMode::Append, ..params }, deadline).await?;
        let removals: Vec<Event> = std::mem::take(&mut changes.removals).into_values().collect();
        let results = self.write_all(removals, IngestParams { mode: IngestMode::Replace, ..params }, deadline).await?;
        // An event that was no longer there may live on under a third id, for example after a merge.
        if results.iter().any(|(_, result)| result.outcome == IngestOutcome::Duplicate) {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "an order changed its owner during this request; try again",
            ));
        }
        Ok(changes)
    }

    /// Writes events that the client has not sent, and fails unless a shard has decided on each.
    async fn write_all(self, events: Vec<Event>, params: IngestParams, deadline: Deadline) -> Result<IndexedResults> {
        let events: IndexedEvents = events.into_iter().enumerate().collect();
        let results = self.with_deferral(false).append_events(events, params, deadline).await?;
        if let Some(error) = results.iter().find_map(|(_, result)| result.outcome.error()) {
            return Err(Error { field: None, ..error.clone() });
        }
        Ok(results)
    }

    async fn plan_changes(
        self,
        events: &IndexedEvents,
        groups: &[OrderGroup],
        mode: IngestMode,
        deadline: Deadline,
    ) -> Result<OwnerChanges> {
        let view = self.gateway.metadata_view()?;
        let matches = self.search_orders(&view, groups, deadline).await?;
        let batch_locations: BTreeSet<OrderLocation> = groups.iter().map(|group| group.location).collect();
        let mut reads_by_group = Vec::with_capacity(groups.len());
        let mut all_reads = BTreeSet::new();
        for group in groups {
            let reads = group.choose_reads(&events[group.positions[0]].1, &matches, &batch_locations);
            all_reads.extend(reads.iter().cloned());
            reads_by_group.push(reads);
        }
        let held = self.read_orders(&view, all_reads, deadline).await?;

        let mut planner = OwnerPlanner {
            view: &view,
            ids: self.gateway.id_translator(),
            events,
            held: &held,
            should_replace: mode == IngestMode::Replace,
            changes: OwnerChanges::default(),
        };
        for (group, reads) in groups.iter().zip(&reads_by_group) {
            if !reads.is_empty() {
                planner.add_order(group, reads)?;
            }
        }
        Ok(planner.changes)
    }

    /// Returns the locations near each key of `groups`, on all user shards.
    async fn search_orders(
        self,
        view: &MetadataView,
        groups: &[OrderGroup],
        deadline: Deadline,
    ) -> Result<BTreeMap<OrderKey, Vec<OrderLocation>>> {
        let mut keys: Vec<OrderKey> = groups.iter().flat_map(|group| [group.session_key, group.context_key]).collect();
        keys.sort_unstable();
        keys.dedup();
        let mut calls = Vec::new();
        for shard in view.shards(Keyspace::Users) {
            let request = ShardRequest::SearchOrders { shard, keys: keys.clone() };
            calls.push(async move {
                match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                    ShardResponse::OrderMatches(matches) => Ok(matches),
                    _ => Err(unexpected_shard_response(shard)),
                }
            });
        }
        let responses: Vec<Vec<OrderMatch>> = try_join_all(calls).await?;
        let mut locations: BTreeMap<OrderKey, Vec<OrderLocation>> = BTreeMap::new();
        for OrderMatch { searched, location } in responses.into_iter().flatten() {
            locations.entry(searched).or_default().push(location);
        }
        Ok(locations)
    }

    async fn read_orders(
        self,
        view: &MetadataView,
        reads: BTreeSet<OrderRead>,
        deadline: Deadline,
    ) -> Result<BTreeMap<OrderRead, HeldOrder>> {
        let mut reads_by_shard: ShardMap<Vec<OrderRead>> = ShardMap::default();
        for read in reads {
            reads_by_shard.push(view.shard_for_slot(Keyspace::Users, read.holder.slot)?, read);
        }
        let mut held = BTreeMap::new();
        let mut held_bytes = 0;
        for (shard, mut remaining) in reads_by_shard {
            while !remaining.is_empty() {
                let count = remaining.len().min(MAX_READS_PER_CALL);
                let request = ShardRequest::ReadOrders { shard, reads: remaining[..count].to_vec() };
                let response = self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await?;
                let orders = match response {
                    ShardResponse::HeldOrders(orders) if (1..=count).contains(&orders.len()) => orders,
                    _ => return Err(unexpected_shard_response(shard)),
                };
                held_bytes += encoded_len(&orders);
                if held_bytes > MAX_HELD_BYTES {
                    let message = "other users have too many events of these orders; send fewer orders in one batch";
                    return Err(Error::invalid("order_id", message));
                }
                held.extend(remaining.drain(..orders.len()).zip(orders));
            }
        }
        Ok(held)
    }
}

impl OrderGroup {
    /// Returns the locations that may have this order. There are none if only its own user has it, as is usual.
    fn choose_reads(
        &self,
        first_event: &Event,
        matches: &BTreeMap<OrderKey, Vec<OrderLocation>>,
        batch_locations: &BTreeSet<OrderLocation>,
    ) -> Vec<OrderRead> {
        let mut locations: Vec<OrderLocation> = Vec::new();
        for key in [self.session_key, self.context_key] {
            let mut found = matches.get(&key).cloned().unwrap_or_default();
            if found.len() > MAX_NEARBY_MATCHES {
                found.retain(|location| self.has_precise_time && location.key == key);
            }
            if found.len() <= MAX_EXACT_MATCHES {
                locations.append(&mut found);
            }
        }
        let has_own_copy = locations.contains(&self.location);
        // A batch that has a number under two users has two orders, or a change record that removes one of them.
        locations.retain(|location| location.holder != self.location.holder && !batch_locations.contains(location));
        if locations.is_empty() || is_moved_line(first_event) {
            return Vec::new();
        }
        if has_own_copy {
            locations.push(self.location);
        }
        let mut reads = Vec::with_capacity(locations.len());
        for OrderLocation { key, holder } in locations {
            reads.push(OrderRead { holder, key, event_id: holder.is_erased.then(|| first_event.event_id.clone()) });
        }
        reads
    }
}

/// Turns what the shards hold into the changes for one batch.
struct OwnerPlanner<'a> {
    view: &'a MetadataView,
    ids: IdTranslator,
    events: &'a IndexedEvents,
    held: &'a BTreeMap<OrderRead, HeldOrder>,
    should_replace: bool,
    changes: OwnerChanges,
}

impl OwnerPlanner<'_> {
    fn add_order(&mut self, group: &OrderGroup, reads: &[OrderRead]) -> Result<()> {
        let batch = self.events;
        let held = self.held;
        let first = &batch[group.positions[0]].1;
        let order = IncomingOrder {
            events: group.positions.iter().map(|&position| &batch[position].1).collect(),
            owner_kind: owner_kind(&mut self.ids, &first.user_id)?,
            should_replace: self.should_replace,
            is_from_file: first.import.is_some_and(|number| is_file_import(self.view, number)),
        };
        let store = store_of(first);
        let mut copies = Vec::new();
        let mut erasures = Vec::new();
        for read in reads {
            let has_same_time = read.key == group.session_key || read.key == group.context_key;
            match held.get(read) {
                // The events of an alias are forwarded to its account anyway.
                Some(HeldOrder::Stored(stored)) if !stored.other_ids.contains(&group.location.holder) => {
                    let mut events: Vec<&Event> = stored.events.iter().collect();
                    events.retain(|event| store.zip(store_of(event)).is_none_or(|(own, other)| own == other));
                    let Some(&event) = events.first() else { continue };
                    let is_report = event.import.is_none()
                        && !event.is_line_state()
                        && !self.ids.reveal(IdKind::Event, event.event_id.as_str())?.starts_with(LINE_ID_PREFIX);
                    let owner_kind = owner_kind(&mut self.ids, &stored.user_id)?;
                    copies.push(OrderCopy { user_id: &stored.user_id, owner_kind, events, is_report, has_same_time });
                }
                Some(&HeldOrder::Erased { has_event, lists_all_events }) => {
                    let is_report =
                        read.key.0.abs_diff(group.context_key.0) <= read.key.0.abs_diff(group.session_key.0);
                    erasures.push(OrderErasure { has_event, lists_all_events, is_report, has_same_time });
                }
                _ => {}
            }
        }

        let decision = order.decide(copies, &erasures);
        let positions = group.positions.iter().copied();
        match decision.owner {
            None => self.changes.erased.extend(positions),
            Some(owner) if *owner != first.user_id => {
                self.changes.redirected.extend(positions.map(|position| (position, owner.clone())));
            }
            Some(_) if !decision.displaced.is_empty() => self.changes.moved.extend(positions),
            Some(_) => {}
        }
        for event in decision.displaced {
            let stored_id = (event.user_id.clone(), event.event_id.clone());
            let is_first_claim = self.changes.removals.insert(stored_id, to_removal(event)).is_none();
            if is_first_claim && let Some(owner) = decision.owner {
                self.changes.copies.push(Event { user_id: owner.clone(), ..event.clone() });
            }
        }
        Ok(())
    }
}

/// Returns the order of a line or of a backend's report. The session of any other event may be a visit.
fn claimed_order(event: &Event, mode: IngestMode) -> Option<NamedOrder<'_>> {
    let is_line = mode == IngestMode::Replace && event.is_line_state();
    if is_line || (event.import.is_none() && event.context.contains_key(ORDER_ID_KEY)) {
        return NamedOrder::from_event(event);
    }
    None
}

/// A change record removes a line from its former owner by itself. If the line has only lost its customer, this gives
/// its new state back to them, so that their erasure covers it.
fn keep_former_owners(events: &mut IndexedEvents, ids: &mut IdTranslator) -> Result<()> {
    let mut former_owners: BTreeMap<EventId, UserId> = BTreeMap::new();
    for (_, event) in events.iter_mut() {
        if is_moved_line(event) {
            former_owners.insert(event.event_id.clone(), event.user_id.clone());
        } else if let Some(former) = former_owners.get(&event.event_id)
            && claimed_order(event, IngestMode::Replace).is_some()
            && owner_kind(ids, &event.user_id)? < owner_kind(ids, former)?
        {
            event.user_id = former.clone();
        }
    }
    Ok(())
}

fn is_moved_line(event: &Event) -> bool {
    event.context.get(REMOVED_KEY).is_some_and(|reason| reason == MOVED_TO_OTHER_USER)
}

fn to_removal(event: &Event) -> Event {
    let context = [(REVISION_KEY.to_owned(), String::new()), (REMOVED_KEY.to_owned(), MOVED_TO_OTHER_USER.to_owned())];
    Event { context: context.into(), recommendation_id: None, ..event.clone() }
}

fn owner_kind(ids: &mut IdTranslator, user_id: &UserId) -> Result<OwnerKind> {
    Ok(OwnerKind::from_plain_id(&ids.reveal(IdKind::User, user_id.as_str())?))
}

/// Returns false for a connector, which sends later states of an order under the same number. Only a connector runs for
/// so long that the registry forgets it.
fn is_file_import(view: &MetadataView, number: u32) -> bool {
    let imports = &view.collection.imports;
    match imports.get(&number) {
        Some(import) => !import.source.starts_with(CONNECTOR_SOURCE_PREFIX),
        None => imports.range(number..).next().is_none(),
    }
}
