//! Gives each order of a batch one owner before its events are written.
//!
//! The gateway asks the directory who has the orders, and reads the copies of other users. It copies what must move,
//! removes the originals, and only then writes the batch. No step leaves a state of its own: after a crash both users
//! have the order, and the client's retry finds that.

mod decision;

use super::{EventIngester, EventResult, IndexedEvents, IndexedResults, IngestOutcome, fail_all};
use crate::data::order_directory::{self, OrderMatches};
use crate::identity::pseudonyms::IdTranslator;
use crate::routing::metadata_view::MetadataView;
use crate::routing::router::RetryPolicy;
use crate::routing::shard_map::ShardMap;
use crate::routing::splits::retry_after_splits;
use decision::{IncomingOrder, OrderCopy, OrderErasure, OwnerKind, store_of};
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_security::pseudonym::IdKind;
use docent_types::append::AppendPolicy;
use docent_types::codec::encoded_len;
use docent_types::event::{Event, EventKind};
use docent_types::event_source::Origin;
use docent_types::import::CONNECTOR_SOURCE_PREFIX;
use docent_types::order_line::{LINE_ID_PREFIX, OrderLine, Removal, Revision};
use docent_types::order_owner::{
    HeldOrder, MAX_MATCHES, NamedOrder, OrderHint, OrderHolder, OrderKey, OrderLocation, OrderRead,
};
use docent_types::{Error, ErrorKind, EventId, Keyspace, Result, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a backend's report waits for the other shards. A checkout must not fail because one of them is down.
const MAX_REPORT_SEARCH_WAIT: Duration = Duration::from_millis(500);
/// How long it waits for its hints, which are written at the same time as its events.
const MAX_REPORT_REGISTRATION_WAIT: Duration = Duration::from_millis(250);
/// With more holders than this in the window, a number repeats so often that only a precise time identifies an order.
const MAX_NEARBY_HOLDERS: usize = 6;
/// The offsets of all time zones are multiples of this.
const ZONE_OFFSET_STEP_S: u64 = 15 * 60;
/// The most orders that one call reads.
const MAX_READS_PER_CALL: usize = 256;
/// The most bytes of stored orders that one batch may read.
const MAX_HELD_BYTES: usize = 64 << 20;

/// The events of a batch that have the same user, order and store.
struct BatchOrder {
    /// Their positions among the batch's valid events; at least one.
    positions: Vec<usize>,
    /// Where the events are stored if they stay with their user.
    location: OrderLocation,
    has_precise_time: bool,
    ordered_s: u64,
    first_event_id: EventId,
}

type HeldOrders = BTreeMap<OrderRead, HeldOrder>;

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
    /// The hints that are still to be written.
    hints: BTreeSet<OrderHint>,
}

impl OwnerChanges {
    /// Adds the hints that the batch and the copies need, except those in `known`.
    fn with_hints(mut self, view: &MetadataView, events: &IndexedEvents, known: &OrderMatches) -> OwnerChanges {
        let mut orders = Vec::new();
        for (position, (_, event)) in events.iter().enumerate() {
            if !self.erased.contains(&position) && !event.is_line_removal() {
                let owner = self.redirected.get(&position).unwrap_or(&event.user_id);
                orders.extend(NamedOrder::from_event(event).zip(Some(owner)));
            }
        }
        for event in &self.copies {
            orders.extend(NamedOrder::from_event(event).zip(Some(&event.user_id)));
        }
        orders.dedup();
        for (order, owner) in orders {
            let hint = view.hasher().order_hint(order, owner.as_str());
            if !known.get(&hint.location.key).is_some_and(|hints| hints.contains(&hint)) {
                self.hints.insert(hint);
            }
        }
        self
    }
}

impl EventIngester<'_> {
    /// Writes a backend's batch, so that each of its orders ends with one owner.
    pub(super) async fn append_with_one_owner(
        self,
        mut events: IndexedEvents,
        policy: AppendPolicy,
        deadline: Deadline,
    ) -> Result<IndexedResults> {
        let mut order_indexes = Vec::new();
        let mut is_checkout = policy != AppendPolicy::FromExport;
        for (batch_index, event) in &events {
            if NamedOrder::from_event(event).is_some() {
                order_indexes.push(*batch_index);
                is_checkout &= event.import.is_none() && !event.is_line_state();
            }
        }
        if order_indexes.is_empty() {
            return self.pack_and_append(events, policy, deadline).await;
        }
        if policy == AppendPolicy::Replace {
            keep_former_owners(&mut events, &mut self.gateway.id_translator())?;
        }

        let mut results = IndexedResults::new();
        let mut moved_indexes = BTreeSet::new();
        let mut hints = BTreeSet::new();
        match Box::pin(self.change_owners(&events, is_checkout, policy, deadline)).await {
            Ok(changes) => {
                hints = changes.hints;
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
                results = fail_all(&order_indexes, &error);
            }
        }
        let finished_indexes: BTreeSet<usize> = results.iter().map(|(batch_index, _)| *batch_index).collect();
        if !finished_indexes.is_empty() {
            events.retain(|(batch_index, _)| !finished_indexes.contains(batch_index));
        }

        let registration =
            order_directory::register(self.gateway, hints, deadline.at_most(MAX_REPORT_REGISTRATION_WAIT));
        let (appended, registered) = futures::join!(self.pack_and_append(events, policy, deadline), registration);
        if let Err(error) = registered {
            tracing::warn!(%error, "could not register reported orders; if their lines name another user, they may count twice until they are reported again");
        }
        for (batch_index, mut result) in appended? {
            // The shard has just received the moved line, but for the client its owner has changed.
            if result.outcome == IngestOutcome::Duplicate && moved_indexes.contains(&batch_index) {
                result.outcome = IngestOutcome::Accepted;
            }
            results.push((batch_index, result));
        }
        Ok(results)
    }

    /// Moves the stored events, and returns what remains to be done to the batch.
    async fn change_owners(
        self,
        events: &IndexedEvents,
        is_checkout: bool,
        policy: AppendPolicy,
        deadline: Deadline,
    ) -> Result<OwnerChanges> {
        let search_deadline = if is_checkout { deadline.at_most(MAX_REPORT_SEARCH_WAIT) } else { deadline };
        let planned = retry_after_splits(|| self.prepare_changes(events, is_checkout, policy, search_deadline)).await;
        let mut changes = match planned {
            Err(error) if is_checkout => {
                tracing::warn!(%error, "could not search for other owners of reported orders; they may count twice until their lines are imported again");
                let view = self.gateway.metadata_view()?;
                return Ok(OwnerChanges::default().with_hints(&view, events, &OrderMatches::new()));
            }
            planned => planned?,
        };

        // As in a merge, events are dropped if their new owner was erased or has opted out.
        let copies = std::mem::take(&mut changes.copies);
        self.write_all(copies, AppendPolicy::Keep, deadline).await?;
        let removals: Vec<Event> = std::mem::take(&mut changes.removals).into_values().collect();
        let results = self.write_all(removals, AppendPolicy::Replace, deadline).await?;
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
    async fn write_all(self, events: Vec<Event>, policy: AppendPolicy, deadline: Deadline) -> Result<IndexedResults> {
        let events: IndexedEvents = events.into_iter().enumerate().collect();
        let results = EventIngester::new(self.gateway).append_events(events, policy, deadline).await?;
        if let Some(error) = results.iter().find_map(|(_, result)| result.outcome.error()) {
            return Err(Error { field: None, ..error.clone() });
        }
        Ok(results)
    }

    /// Decides on the owners and registers them. Only a checkout that moves nothing leaves its hints for later.
    async fn prepare_changes(
        self,
        events: &IndexedEvents,
        is_checkout: bool,
        policy: AppendPolicy,
        deadline: Deadline,
    ) -> Result<OwnerChanges> {
        let view = self.gateway.metadata_view()?;
        let groups = group_orders(&view, events, policy);
        let batch_locations: BTreeSet<OrderLocation> = groups.iter().map(|group| group.location).collect();
        let orders: Vec<NamedOrder<'_>> =
            groups.iter().filter_map(|group| NamedOrder::from_event(&events[group.positions[0]].1)).collect();
        let matches = order_directory::search(self.gateway, &orders, deadline).await?;

        // The second round reads the accounts of the holders that have turned out to be aliases.
        let mut held = HeldOrders::new();
        for _ in 0..2 {
            let mut reads = BTreeSet::new();
            for group in &groups {
                reads.extend(group.choose_reads(events, &matches, &batch_locations, &held).into_keys());
            }
            reads.retain(|read| !held.contains_key(read));
            let orders = self.read_orders(&view, reads, deadline).await?;
            held.extend(orders);
        }

        let mut changes = {
            let mut planner = OwnerPlanner {
                view: &view,
                ids: self.gateway.id_translator(),
                events,
                held: &held,
                should_replace: policy == AppendPolicy::Replace,
                changes: OwnerChanges::default(),
            };
            for group in &groups {
                let reads = group.choose_reads(events, &matches, &batch_locations, &held);
                if !reads.is_empty() {
                    planner.add_order(group, &reads)?;
                }
            }
            planner.changes.with_hints(&view, events, &matches)
        };
        if !is_checkout || !changes.copies.is_empty() {
            order_directory::register(self.gateway, std::mem::take(&mut changes.hints), deadline).await?;
        }
        Ok(changes)
    }

    async fn read_orders(
        self,
        view: &MetadataView,
        reads: BTreeSet<OrderRead>,
        deadline: Deadline,
    ) -> Result<HeldOrders> {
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

/// Returns the orders whose other owners must be searched.
fn group_orders(view: &MetadataView, events: &IndexedEvents, policy: AppendPolicy) -> Vec<BatchOrder> {
    // A shop that has never imported anything has no lines that its reports could repeat.
    if policy == AppendPolicy::FromExport || (policy == AppendPolicy::Keep && view.collection.imports.is_empty()) {
        return Vec::new();
    }
    let mut claims = Vec::with_capacity(events.len());
    for (position, (_, event)) in events.iter().enumerate() {
        if let Some(order) = claimed_order(event, policy) {
            claims.push(((order, &event.user_id, store_of(event)), position));
        }
    }
    // The lines of an order are mostly adjacent, so the map is searched about once for each order.
    let mut positions_by_order: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for run in claims.chunk_by(|a, b| a.0 == b.0) {
        positions_by_order.entry(run[0].0).or_default().extend(run.iter().map(|(_, position)| *position));
    }

    let mut groups = Vec::with_capacity(positions_by_order.len());
    for ((order, user_id, _), positions) in positions_by_order {
        groups.push(BatchOrder {
            location: view.hasher().order_hint(order, user_id.as_str()).location,
            has_precise_time: order.has_precise_time(),
            ordered_s: order.ordered_s,
            first_event_id: events[positions[0]].1.event_id.clone(),
            positions,
        });
    }
    groups
}

impl BatchOrder {
    /// Returns the reads that may find this order, each with [`OrderHint::is_report`]. There are none if only its own
    /// user has had it, as is usual.
    fn choose_reads(
        &self,
        events: &IndexedEvents,
        matches: &OrderMatches,
        batch_locations: &BTreeSet<OrderLocation>,
        held: &HeldOrders,
    ) -> BTreeMap<OrderRead, bool> {
        let mut hints = matches.get(&self.location.key).cloned().unwrap_or_default();
        let holders: BTreeSet<OrderHolder> = hints.iter().map(|hint| hint.location.holder).collect();
        if holders.len() > MAX_NEARBY_HOLDERS || hints.len() > MAX_MATCHES {
            hints.retain(|hint| self.has_precise_time && hint.location.key == self.location.key);
        }
        let mut reads = BTreeMap::new();
        if hints.len() > MAX_MATCHES || is_moved_line(&events[self.positions[0]].1) {
            return reads;
        }
        // A batch that has a number under two users has two orders, or a change record that removes one of them.
        hints.retain(|hint| hint.location.holder != self.location.holder && !batch_locations.contains(&hint.location));
        for hint in hints {
            let read = self.read_at(hint.location, held);
            let location = OrderLocation { key: read.key, holder: read.holder };
            if location.holder != self.location.holder && !batch_locations.contains(&location) {
                reads.insert(read, hint.is_report);
            }
        }
        if !reads.is_empty() {
            reads.entry(self.read_at(self.location, held)).or_insert(false);
        }
        reads
    }

    fn is_zone_offset_from(&self, key: OrderKey) -> bool {
        self.has_precise_time && key.0.abs_diff(self.location.key.0).is_multiple_of(ZONE_OFFSET_STEP_S)
    }

    /// Returns the read of a location, or that of its account if `held` shows that its holder is an alias.
    fn read_at(&self, OrderLocation { key, holder }: OrderLocation, held: &HeldOrders) -> OrderRead {
        let ordered_s = self.ordered_s.wrapping_add(key.0).wrapping_sub(self.location.key.0);
        let read = OrderRead { holder, key, ordered_s, event_id: self.first_event_id.clone() };
        match held.get(&read) {
            Some(&HeldOrder::Merged(account)) => OrderRead { holder: account, ..read },
            _ => read,
        }
    }
}

/// Turns what the shards hold into the changes for one batch.
struct OwnerPlanner<'a> {
    view: &'a MetadataView,
    ids: IdTranslator,
    events: &'a IndexedEvents,
    held: &'a HeldOrders,
    should_replace: bool,
    changes: OwnerChanges,
}

impl OwnerPlanner<'_> {
    fn add_order(&mut self, group: &BatchOrder, reads: &BTreeMap<OrderRead, bool>) -> Result<()> {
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
        let mut is_with_account = false;
        for (read, &is_hint_of_report) in reads {
            // The line of a deleted customer must find its order also after the source's time zone was corrected.
            let is_in_other_zone = order.owner_kind != OwnerKind::Customer
                && group.is_zone_offset_from(read.key)
                && held.get(read).is_some_and(|copy| has_line(copy, first));
            let has_same_time = read.key == group.location.key || is_in_other_zone;
            match held.get(read) {
                // The events of an alias are forwarded to its account anyway.
                Some(HeldOrder::Stored(stored)) if stored.other_ids.contains(&group.location.holder) => {
                    is_with_account = true;
                }
                Some(HeldOrder::Stored(stored)) => {
                    let mut events: Vec<&Event> = stored.events.iter().collect();
                    events.retain(|event| store.zip(store_of(event)).is_none_or(|(own, other)| own == other));
                    let Some(&event) = events.first() else { continue };
                    let is_report = event.import.is_none()
                        && !event.is_line_state()
                        && !self.ids.reveal(IdKind::Event, event.event_id.as_str())?.starts_with(LINE_ID_PREFIX);
                    let owner_kind = owner_kind(&mut self.ids, &stored.user_id)?;
                    copies.push(OrderCopy { user_id: &stored.user_id, owner_kind, events, is_report, has_same_time });
                }
                // The order's own user is read without a hint, so only a listed event shows that they have had it.
                Some(&HeldOrder::Erased { has_event, lists_all_events })
                    if has_event || read.holder != group.location.holder =>
                {
                    erasures.push(OrderErasure {
                        has_event,
                        lists_all_events,
                        is_report: is_hint_of_report,
                        has_same_time,
                    });
                }
                _ => {}
            }
        }
        if is_with_account {
            erasures.clear();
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
fn claimed_order(event: &Event, policy: AppendPolicy) -> Option<NamedOrder<'_>> {
    let is_line = policy == AppendPolicy::Replace && event.is_line_state();
    if !is_line && event.import.is_some() {
        return None;
    }
    NamedOrder::from_event(event).filter(|order| is_line || order.is_report)
}

/// A change record removes a line from its former owner by itself. If the line has only lost its customer, this gives
/// its new state back to them, so that their erasure covers it.
fn keep_former_owners(events: &mut IndexedEvents, ids: &mut IdTranslator) -> Result<()> {
    let mut former_owners: BTreeMap<EventId, UserId> = BTreeMap::new();
    for (_, event) in events.iter_mut() {
        if is_moved_line(event) {
            former_owners.insert(event.event_id.clone(), event.user_id.clone());
        } else if let Some(former) = former_owners.get(&event.event_id)
            && claimed_order(event, AppendPolicy::Replace).is_some()
            && owner_kind(ids, &event.user_id)? < owner_kind(ids, former)?
        {
            event.user_id = former.clone();
        }
    }
    Ok(())
}

/// `line` must be the event that the read of `order` has named.
fn has_line(order: &HeldOrder, line: &Event) -> bool {
    match order {
        HeldOrder::Stored(stored) => {
            stored.events.iter().any(|event| event.event_id == line.event_id && event.value == line.value)
        }
        HeldOrder::Erased { has_event, .. } => *has_event,
        HeldOrder::Absent | HeldOrder::Merged(_) => false,
    }
}

fn is_moved_line(event: &Event) -> bool {
    event.order().is_some_and(|line| line.removal == Some(Removal::MovedToOtherUser))
}

fn to_removal(event: &Event) -> Event {
    let line = OrderLine {
        revision: Some(Revision::Unknown),
        removal: Some(Removal::MovedToOtherUser),
        ..OrderLine::default()
    };
    Event {
        context: BTreeMap::new(),
        recommendation_id: None,
        origin: Origin::default(),
        kind: EventKind::Order(Box::new(line)),
        ..event.clone()
    }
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
