//! Gives each order of a batch one owner before it is written.
//!
//! The gateway asks the directory who has the orders, and reads the copies of other users. It copies what must move,
//! removes the originals, and only then writes the batch. No step leaves a state of its own: after a crash both users
//! have the order, and the client's retry finds that.
//!
//! Nothing locks an order, so a concurrent write under another user may go unseen. Each writer therefore searches again
//! after its write. Both have stored their hints and events by then, so at least the later one finds the other.

mod decision;

use super::{EventIngester, EventResult, IndexedEvents, IndexedResults, IngestOutcome, fail_all};
use crate::data::order_directory::{self, HeldOrders, OrderMatches};
use crate::routing::metadata_view::MetadataView;
use crate::routing::splits::retry_after_splits;
use decision::{OrderCopy, OrderErasure, OwnerKind, OwnerQuestion};
use docent_runtime::Deadline;
use docent_security::pseudonym::IdKind;
use docent_types::append::AppendPolicy;
use docent_types::event::{Event, EventKind};
use docent_types::event_source::{LaterImports, Origin};
use docent_types::experiment::DEFAULT_REFUND_TYPES;
use docent_types::import::CONNECTOR_SOURCE_PREFIX;
use docent_types::order::{Extent, Order, OrderTime};
use docent_types::order_line::{OrderLine, Removal, Revision};
use docent_types::order_owner::{
    HeldOrder, MAX_MATCHES, NamedOrder, OrderHint, OrderHolder, OrderKey, OrderLocation, OrderRead, REPORT_WINDOW_S,
};
use docent_types::{Error, ErrorKind, EventId, ItemId, Result, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a backend's report waits for the other shards. A checkout must not fail because one of them is down.
const MAX_REPORT_SEARCH_WAIT: Duration = Duration::from_millis(500);
/// How long it waits for its hints, which are written at the same time as its events.
const MAX_REPORT_REGISTRATION_WAIT: Duration = Duration::from_millis(250);
/// How often a request moves its orders, while concurrent ones move them too.
pub(super) const MAX_MOVE_ROUNDS: usize = 6;
/// With more holders than this in the window, a number repeats so often that only a precise time identifies an order.
const MAX_NEARBY_HOLDERS: usize = 6;
/// How long before a change that lacks its order's time the order is searched under other users, in seconds. Events
/// look less far, because a batch may have thousands of refunds.
const ORDER_LOOKBACK_S: u64 = 400 * 86_400;
const EVENT_LOOKBACK_S: u64 = 45 * 86_400;

/// Says that a user has an order. It is what a typed order and the events of one have in common.
pub(super) struct OrderClaim<'a> {
    owner: &'a UserId,
    order: NamedOrder<'a>,
    store: Option<&'a str>,
    import: Option<u32>,
    changed_ms: Option<i64>,
    /// True if it states what the order is now, and so may take it from another customer.
    replaces: bool,
    /// False for events that only need their hint, such as those of an export.
    needs_search: bool,
    /// For a refund or another change that lacks its order's time, the earliest and the latest one, in seconds.
    lookback_s: Option<(u64, u64)>,
    lines: Vec<ClaimedLine<'a>>,
    /// True in the search that follows its write.
    is_written: bool,
    /// True for a typed order, which is written again if its owner changes.
    is_reading: bool,
}

struct ClaimedLine<'a> {
    event_id: &'a EventId,
    /// `None` for a line that has lost its product, and for the refund of a whole order.
    item_id: Option<&'a ItemId>,
}

/// Where the order of a claim is stored.
#[derive(Clone, Debug)]
pub(super) enum Ownership {
    Stays,
    /// With the claim's user, who has taken it over.
    Moved,
    Other(UserId),
    /// Nowhere, because these holders were erased with it.
    Erased(Vec<OrderHolder>),
}

/// What must happen before a batch is written.
#[derive(Default)]
pub(super) struct OwnerPlan {
    /// One for each claim.
    pub(super) owners: Vec<Ownership>,
    /// Stored events under their new owners.
    copies: Vec<Event>,
    removals: BTreeMap<(UserId, EventId), Event>,
    /// The hints that are still to be written.
    pub(super) hints: BTreeSet<OrderHint>,
    /// The indexes of the claims whose stored events have changed their user.
    pub(super) moved_claims: BTreeSet<usize>,
    /// True if the directory has not responded to a checkout.
    pub(super) has_search_failed: bool,
}

/// The reads that may find the order of one claim, each with [`OrderHint::is_report`].
type CandidateReads = BTreeMap<OrderRead, bool>;

impl<'a> OrderClaim<'a> {
    /// Returns `None` for an order without a number.
    pub(super) fn from_order(order: &'a Order) -> Option<OrderClaim<'a>> {
        let time_s = u64::try_from(order.time.timestamp_ms() / 1_000).unwrap_or(0);
        let is_undated = matches!(order.time, OrderTime::Unknown(_));
        let ordered_s = if is_undated { 0 } else { time_s };
        let lines = order.lines.iter().map(|line| ClaimedLine {
            event_id: &line.event_id,
            item_id: (!line.lacks_product_id).then_some(&line.item_id),
        });
        let refunds = order.refunds.iter();
        let refunds =
            refunds.map(|refund| ClaimedLine { event_id: &refund.event_id, item_id: refund.item_id.as_ref() });
        Some(OrderClaim {
            owner: &order.owner,
            order: NamedOrder { name: order.number.as_deref()?, ordered_s, is_report: order.is_report },
            store: order.store.as_deref(),
            import: order.import,
            changed_ms: order.changed_ms,
            replaces: !order.is_report || order.extent == Extent::Whole,
            needs_search: true,
            lookback_s: (is_undated && (order.is_report || order.lines.is_empty()))
                .then_some((time_s.saturating_sub(ORDER_LOOKBACK_S), time_s)),
            lines: lines.chain(refunds).collect(),
            is_written: false,
            is_reading: true,
        })
    }

    /// Returns `None` for an event of no order.
    fn from_event(event: &'a Event, should_replace: bool) -> Option<OrderClaim<'a>> {
        let order = NamedOrder::from_event(event)?;
        let line = event.order();
        let is_refund = order.is_report && DEFAULT_REFUND_TYPES.contains(&&*event.event_type);
        let item_id = line.is_none_or(|line| !line.lacks_product_id).then_some(&event.item_id);
        Some(OrderClaim {
            owner: &event.user_id,
            order,
            store: line.and_then(|line| line.store.as_deref()),
            import: event.import,
            changed_ms: line.and_then(OrderLine::changed_ms),
            replaces: should_replace && !is_refund,
            // The session of any other event may be a visit.
            needs_search: (should_replace && event.is_line_state() && !event.is_line_removal())
                || (order.is_report && event.import.is_none()),
            lookback_s: is_refund.then_some((order.ordered_s.saturating_sub(EVENT_LOOKBACK_S), order.ordered_s)),
            lines: vec![ClaimedLine { event_id: &event.event_id, item_id }],
            is_written: false,
            is_reading: false,
        })
    }

    /// Returns the claim of `owner` for the search that follows the write. A write that has changed nothing needs none,
    /// but still shows which users its batch names.
    pub(super) fn after_write(self, owner: &'a UserId, is_changed: bool) -> OrderClaim<'a> {
        OrderClaim { owner, needs_search: self.needs_search && is_changed, is_written: true, ..self }
    }

    /// Returns true if this reading has stored the event, and will do so again under another owner. A copy would also
    /// add a line that a newer reading there has dropped.
    fn will_rewrite(&self, event: &Event) -> bool {
        (self.is_written && self.is_reading)
            && event.user_id == *self.owner
            && event.order().and_then(OrderLine::changed_ms) <= self.changed_ms
            && self.lines.iter().any(|line| *line.event_id == event.event_id)
    }

    /// Returns the times around which the directory is searched.
    fn searched_orders(&self) -> impl Iterator<Item = NamedOrder<'a>> {
        let order = self.order;
        let earlier_times = self
            .lookback_s
            .into_iter()
            .flat_map(|(from_s, until_s)| (from_s..=until_s).rev().step_by(2 * REPORT_WINDOW_S as usize));
        let times = std::iter::once(order.ordered_s).chain(earlier_times);
        let needs_search = self.needs_search;
        times.filter(move |_| needs_search).map(move |ordered_s| NamedOrder { ordered_s, ..order })
    }
}

/// A claim with its place in the directory.
struct LocatedClaim<'a> {
    claim: &'a OrderClaim<'a>,
    hint: OrderHint,
    /// An id that no stored event has, for a claim without lines.
    absent_id: &'a EventId,
}

impl LocatedClaim<'_> {
    /// There are no reads if only the claim's own user has had the order, as is usual.
    fn choose_reads(
        &self,
        matches: &OrderMatches,
        in_batch: &BTreeSet<OrderLocation>,
        held: &HeldOrders,
    ) -> CandidateReads {
        let own = self.hint.location;
        let mut hints = Vec::new();
        for searched in self.claim.searched_orders() {
            let key = OrderKey(own.key.0 - self.claim.order.ordered_s + searched.ordered_s);
            hints.extend(matches.get(&key).into_iter().flatten());
        }
        let holders: BTreeSet<OrderHolder> = hints.iter().map(|hint: &&OrderHint| hint.location.holder).collect();
        if holders.len() > MAX_NEARBY_HOLDERS || hints.len() > MAX_MATCHES {
            hints.retain(|hint| self.claim.order.has_precise_time() && hint.location.key == own.key);
        }
        let mut reads = CandidateReads::new();
        if hints.len() > MAX_MATCHES || holders.iter().all(|holder| *holder == own.holder) {
            return reads;
        }
        let follows_order = self.claim.lookback_s.is_some();
        for hint in hints.into_iter().chain([&self.hint]) {
            let read = self.read_at(hint.location, held);
            // A batch that has a number under two users has two orders.
            let is_other_order = [hint.location, OrderLocation { key: read.key, holder: read.holder }]
                .iter()
                .any(|location| location.holder == own.holder || in_batch.contains(location));
            if follows_order || hint.location == own || !is_other_order {
                reads.insert(read, hint.is_report);
            }
        }
        reads
    }

    /// Returns the read of a location, or that of its account if `held` shows that its holder is an alias.
    fn read_at(&self, OrderLocation { key, holder }: OrderLocation, held: &HeldOrders) -> OrderRead {
        let ordered_s = self.claim.order.ordered_s.wrapping_add(key.0).wrapping_sub(self.hint.location.key.0);
        let event_id = self.claim.lines.first().map_or(self.absent_id, |line| line.event_id).clone();
        let read = OrderRead { holder, key, ordered_s, event_id };
        match held.get(&read) {
            Some(&HeldOrder::Merged(account)) => OrderRead { holder: account, ..read },
            _ => read,
        }
    }
}

impl EventIngester<'_> {
    /// Writes a backend's events, so that each of their orders ends with one owner.
    pub(super) async fn append_with_one_owner(
        self,
        mut events: IndexedEvents,
        policy: AppendPolicy,
        deadline: Deadline,
    ) -> Result<IndexedResults> {
        let mut results = IndexedResults::new();
        if policy != AppendPolicy::FromExport && events.iter().any(|(_, event)| event.order().is_some()) {
            results = Box::pin(self.divert_guest_events(&mut events, deadline)).await?;
        }
        let (claims, claim_indexes) = group_events(&events, policy);
        if claims.is_empty() && results.is_empty() {
            return self.pack_and_append(events, policy, deadline).await;
        }
        let is_checkout = policy != AppendPolicy::FromExport
            && claim_indexes
                .keys()
                .all(|&position| events[position].1.import.is_none() && !events[position].1.is_line_state());
        let settled = Box::pin(self.settle_owners(&claims, is_checkout, deadline)).await;
        let mut searched_events = IndexedEvents::new();
        if settled.as_ref().is_ok_and(|plan| !plan.has_search_failed) && claims.iter().any(|claim| claim.needs_search) {
            searched_events.extend(claim_indexes.keys().map(|&position| events[position].clone()));
        }

        let mut moved_indexes = BTreeSet::new();
        for (position, claim_index) in claim_indexes {
            let (batch_index, event) = &mut events[position];
            match settled.as_ref().map(|plan| &plan.owners[claim_index]) {
                Ok(Ownership::Stays) => {}
                Ok(Ownership::Moved) => moved_indexes.extend([*batch_index]),
                Ok(Ownership::Other(owner)) => event.user_id = owner.clone(),
                Ok(Ownership::Erased(_)) => {
                    results.push((*batch_index, EventResult { outcome: IngestOutcome::Erased, log_position: None }));
                }
                Err(error) => results.extend(fail_all(&[*batch_index], error)),
            }
        }
        let finished_indexes: BTreeSet<usize> = results.iter().map(|(batch_index, _)| *batch_index).collect();
        events.retain(|(batch_index, _)| !finished_indexes.contains(batch_index));

        let registration = self.register_late(settled.map(|plan| plan.hints).unwrap_or_default(), deadline);
        let (appended, ()) = futures::join!(self.pack_and_append(events, policy, deadline), registration);
        for (batch_index, mut result) in appended? {
            // The shard has just received the moved line, but for the client its owner has changed.
            if result.outcome == IngestOutcome::Duplicate && moved_indexes.contains(&batch_index) {
                result.outcome = IngestOutcome::Accepted;
            }
            results.push((batch_index, result));
        }
        if !searched_events.is_empty() {
            let settled =
                Box::pin(self.settle_appended(&searched_events, &results, policy, is_checkout, deadline)).await;
            finish_second_search(settled, is_checkout)?;
        }
        Ok(results)
    }

    /// Joins the orders of accepted events with those that other requests have written meanwhile.
    async fn settle_appended(
        self,
        events: &[(usize, Event)],
        results: &[(usize, EventResult)],
        policy: AppendPolicy,
        is_checkout: bool,
        deadline: Deadline,
    ) -> Result<()> {
        let accepted = results.iter().filter(|(_, result)| result.outcome == IngestOutcome::Accepted);
        let accepted = BTreeSet::from_iter(accepted.map(|(batch_index, _)| *batch_index));
        let (claims, mut claim_indexes) = group_events(events, policy);
        claim_indexes.retain(|position, _| accepted.contains(&events[*position].0));
        let changed_claims = BTreeSet::from_iter(claim_indexes.into_values());
        let claims = Vec::from_iter(claims.into_iter().enumerate().map(|(index, claim)| {
            let owner = claim.owner;
            claim.after_write(owner, changed_claims.contains(&index))
        }));
        for _ in 0..MAX_MOVE_ROUNDS {
            if self.settle_owners(&claims, is_checkout, deadline).await?.moved_claims.is_empty() {
                return Ok(());
            }
        }
        Err(changed_owner_error())
    }

    /// Decides on the owners, registers them and moves the stored events. A checkout that moves nothing leaves its hints
    /// for [`Self::register_late`], and goes on if the directory does not respond.
    pub(super) async fn settle_owners(
        self,
        claims: &[OrderClaim<'_>],
        is_checkout: bool,
        deadline: Deadline,
    ) -> Result<OwnerPlan> {
        let settled = async {
            let mut moved_claims = BTreeSet::new();
            for _ in 0..MAX_MOVE_ROUNDS {
                let search_deadline = if is_checkout { deadline.at_most(MAX_REPORT_SEARCH_WAIT) } else { deadline };
                let mut plan = match self.plan_owners(claims, search_deadline).await {
                    Err(error) if is_checkout => {
                        tracing::warn!(
                            %error,
                            "could not search for other owners of reported orders; they may count twice until their \
                             lines are imported again"
                        );
                        let view = self.gateway.metadata_view()?;
                        let hints =
                            claims.iter().map(|claim| view.hasher().order_hint(claim.order, claim.owner.as_str()));
                        let owners = vec![Ownership::Stays; claims.len()];
                        return Ok(OwnerPlan {
                            owners,
                            hints: hints.collect(),
                            has_search_failed: true,
                            ..OwnerPlan::default()
                        });
                    }
                    plan => plan?,
                };
                if !is_checkout || !plan.removals.is_empty() {
                    order_directory::register(self.gateway, std::mem::take(&mut plan.hints), deadline).await?;
                }
                moved_claims.append(&mut plan.moved_claims);
                if self.move_events(&mut plan, deadline).await? {
                    return Ok(OwnerPlan { moved_claims, ..plan });
                }
            }
            Err(changed_owner_error())
        };
        settled.await.map_err(|error: Error| match error.kind {
            ErrorKind::DeadlineExceeded => Error { kind: ErrorKind::Unavailable, ..error },
            _ => error,
        })
    }

    /// Moves stored events of orders to another user.
    pub(super) async fn give_events_to(self, events: &[Event], owner: &UserId, deadline: Deadline) -> Result<()> {
        let view = self.gateway.metadata_view()?;
        let mut plan = OwnerPlan::default();
        let mut hints = BTreeSet::new();
        for event in events {
            plan.move_event(event, Some(owner), None);
            hints.extend(NamedOrder::from_event(event).map(|order| view.hasher().order_hint(order, owner.as_str())));
        }
        order_directory::register(self.gateway, hints, deadline).await?;
        if self.move_events(&mut plan, deadline).await? { Ok(()) } else { Err(changed_owner_error()) }
    }

    /// Writes the copies of a plan, and removes their originals. Returns false if one of those was no longer there. It
    /// may then live on under a third id, for example after a merge.
    async fn move_events(self, plan: &mut OwnerPlan, deadline: Deadline) -> Result<bool> {
        // As in a merge, events are dropped if their new owner was erased or has opted out.
        let copies = std::mem::take(&mut plan.copies);
        self.write_all(copies.clone(), AppendPolicy::Keep, deadline).await?;
        let removals = std::mem::take(&mut plan.removals).into_values().collect();
        let outcomes = self.write_all(removals, AppendPolicy::Replace, deadline).await?;
        // A request that moves the order the other way may have removed the copies, and nobody would have it.
        self.write_all(copies, AppendPolicy::Keep, deadline).await?;
        Ok(!outcomes.contains(&IngestOutcome::Duplicate))
    }

    /// Writes the hints of a checkout, which does not depend on them.
    pub(super) async fn register_late(self, hints: BTreeSet<OrderHint>, deadline: Deadline) {
        let deadline = deadline.at_most(MAX_REPORT_REGISTRATION_WAIT);
        if let Err(error) = order_directory::register(self.gateway, hints, deadline).await {
            tracing::warn!(%error, "could not register reported orders; if their lines name another user, they may count twice until they are reported again");
        }
    }

    /// Writes events that the client has not sent, and fails unless a shard has decided on each.
    pub(super) async fn write_all(
        self,
        events: Vec<Event>,
        policy: AppendPolicy,
        deadline: Deadline,
    ) -> Result<Vec<IngestOutcome>> {
        let events = events.into_iter().enumerate().collect();
        let mut results = EventIngester::new(self.gateway).append_events(events, policy, deadline).await?;
        if let Some(error) = results.iter().find_map(|(_, result)| result.outcome.error()) {
            return Err(Error { field: None, ..error.clone() });
        }
        results.sort_by_key(|(index, _)| *index);
        Ok(results.into_iter().map(|(_, result)| result.outcome).collect())
    }

    /// Decides on the owners, and writes nothing.
    pub(super) async fn plan_owners(self, claims: &[OrderClaim<'_>], deadline: Deadline) -> Result<OwnerPlan> {
        retry_after_splits(|| self.try_plan_owners(claims, deadline)).await
    }

    async fn try_plan_owners(self, claims: &[OrderClaim<'_>], deadline: Deadline) -> Result<OwnerPlan> {
        let view = self.gateway.metadata_view()?;
        let hint_of = |order, owner: &UserId| view.hasher().order_hint(order, owner.as_str());
        let absent_id = &EventId::new("none")?;
        let located = Vec::from_iter(claims.iter().map(|claim| LocatedClaim {
            claim,
            hint: hint_of(claim.order, claim.owner),
            absent_id,
        }));
        let in_batch = located.iter().map(|located| located.hint.location).collect();
        let searched = Vec::from_iter(claims.iter().flat_map(OrderClaim::searched_orders));
        let matches = order_directory::search(self.gateway, &searched, deadline).await?;

        // The second round reads the accounts of the holders that have turned out to be aliases.
        let mut held = HeldOrders::new();
        for _ in 0..2 {
            let reads = located.iter().flat_map(|claim| claim.choose_reads(&matches, &in_batch, &held).into_keys());
            let reads: BTreeSet<OrderRead> = reads.filter(|read| !held.contains_key(read)).collect();
            if reads.is_empty() {
                break;
            }
            held.extend(order_directory::read(self.gateway, reads, deadline).await?);
        }

        let mut plan = OwnerPlan::default();
        for located in &located {
            let claim = located.claim;
            let reads = located.choose_reads(&matches, &in_batch, &held);
            let question = self.gather_copies(&view, located, &reads, &held)?;
            let (ownership, displaced) =
                question.as_ref().map_or((Ownership::Stays, Vec::new()), OwnerQuestion::decide);
            let owner = match &ownership {
                Ownership::Stays | Ownership::Moved => Some(claim.owner),
                Ownership::Other(owner) => Some(owner),
                Ownership::Erased(_) => None,
            };
            for event in displaced {
                plan.moved_claims.insert(plan.owners.len());
                let is_rewritten = owner != Some(claim.owner) && claim.will_rewrite(event);
                plan.move_event(event, owner.filter(|_| !is_rewritten), claim.import);
            }
            if let Some(owner) = owner.filter(|_| claim.needs_search || !claim.is_written) {
                plan.hints.insert(if owner == claim.owner { located.hint } else { hint_of(claim.order, owner) });
            }
            plan.owners.push(ownership);
        }
        let copied =
            plan.copies.iter().filter_map(|event| Some(hint_of(NamedOrder::from_event(event)?, &event.user_id)));
        plan.hints.extend(copied);
        plan.hints.retain(|hint| !matches.get(&hint.location.key).is_some_and(|known| known.contains(hint)));
        Ok(plan)
    }

    /// Returns what the shards hold under the number of a claim, or `None` if nothing had to be read.
    fn gather_copies<'c>(
        self,
        view: &MetadataView,
        &LocatedClaim { claim, hint, .. }: &LocatedClaim<'c>,
        reads: &CandidateReads,
        held: &'c HeldOrders,
    ) -> Result<Option<OwnerQuestion<'c>>> {
        if reads.is_empty() {
            return Ok(None);
        }
        let mut ids = self.gateway.id_translator();
        let mut kind_of =
            |user_id: &UserId| ids.reveal(IdKind::User, user_id.as_str()).map(|id| OwnerKind::from_plain_id(&id));
        let mut copies = Vec::new();
        let mut erasures = Vec::new();
        let mut is_with_account = false;
        for (read, &is_report) in reads {
            let OrderRead { holder, ordered_s, .. } = *read;
            match held.get(read) {
                // The events of an alias are forwarded to its account anyway.
                Some(HeldOrder::Stored(stored)) if stored.other_ids.contains(&hint.location.holder) => {
                    is_with_account = true
                }
                Some(HeldOrder::Stored(stored)) => {
                    let mut events = Vec::from_iter(&stored.events);
                    events.retain(|event| {
                        let store = event.order().and_then(|line| line.store.as_deref());
                        claim.store.zip(store).is_none_or(|(own, other)| own == other)
                    });
                    let Some(first) = events.first() else { continue };
                    let is_report = NamedOrder::from_event(first).is_some_and(|order| order.is_report)
                        || (first.import.is_none() && first.order().is_none());
                    let user_id = &stored.user_id;
                    copies.push(OrderCopy { user_id, owner_kind: kind_of(user_id)?, events, is_report, ordered_s });
                }
                // The claim's own user is read without a hint, so only a listed event shows that they have had it.
                Some(&HeldOrder::Erased { has_event, lists_all_events })
                    if has_event || holder != hint.location.holder =>
                {
                    erasures.push(OrderErasure { holder, has_event, lists_all_events, is_report, ordered_s });
                }
                _ => {}
            }
        }
        if is_with_account {
            erasures.clear();
        }
        let is_from_file = claim.import.is_some_and(|number| is_file_import(view, number));
        Ok(Some(OwnerQuestion { claim, owner_kind: kind_of(claim.owner)?, is_from_file, copies, erasures }))
    }
}

impl OwnerPlan {
    /// Both halves of a move belong to the import that causes it, so that its undo moves the event back. An event that
    /// has no owner any more was erased, and must not come back.
    fn move_event(&mut self, event: &Event, owner: Option<&UserId>, import: Option<u32>) {
        let line = OrderLine {
            revision: Some(Revision::Unknown),
            removal: Some(Removal::MovedToOtherUser),
            ..OrderLine::default()
        };
        let removal = Event {
            context: BTreeMap::new(),
            recommendation_id: None,
            import: import.filter(|_| owner.is_some()),
            origin: Origin::default(),
            kind: EventKind::Order(Box::new(line)),
            ..event.clone()
        };
        let is_first_claim = self.removals.insert((event.user_id.clone(), event.event_id.clone()), removal).is_none();
        if is_first_claim && let Some(owner) = owner {
            let mut copy = Event { user_id: owner.clone(), ..event.clone() };
            if import.is_some() {
                copy.import = import;
                copy.origin.later_imports = LaterImports::default();
                // The import has not read the line, and so may still replace it.
                copy.kind.change_order(|line| line.marks.is_whole = false);
            }
            self.copies.push(copy);
        }
    }
}

/// Returns a claim for the events with the same user, order and store, and for each of their positions its index.
fn group_events(events: &[(usize, Event)], policy: AppendPolicy) -> (Vec<OrderClaim<'_>>, BTreeMap<usize, usize>) {
    let mut claims: Vec<OrderClaim<'_>> = Vec::new();
    let mut indexes_by_order = BTreeMap::new();
    let mut claim_indexes = BTreeMap::new();
    for (position, (_, event)) in events.iter().enumerate() {
        let Some(mut claim) = OrderClaim::from_event(event, policy == AppendPolicy::Replace) else { continue };
        claim.needs_search &= policy != AppendPolicy::FromExport;
        let key = (claim.order, claim.owner, claim.store, claim.needs_search, claim.lookback_s);
        let index = *indexes_by_order.entry(key).or_insert(claims.len());
        claim_indexes.insert(position, index);
        match claims.get_mut(index) {
            Some(first) => {
                first.changed_ms = first.changed_ms.max(claim.changed_ms);
                first.lines.append(&mut claim.lines);
            }
            None => claims.push(claim),
        }
    }
    (claims, claim_indexes)
}

/// Says what the failure of the search after a write means for its request. A checkout does not depend on that search.
pub(super) fn finish_second_search(result: Result<()>, is_checkout: bool) -> Result<()> {
    match result {
        Err(error) if !is_checkout || error == changed_owner_error() => {
            let message =
                format!("the orders are stored, but another user may have them too; send them again: {error}");
            Err(Error::new(ErrorKind::Unknown, message))
        }
        Err(error) => {
            tracing::warn!(
                %error,
                "could not move reported orders to their owners; they may count twice until their lines are imported \
                 again"
            );
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}

pub(super) fn changed_owner_error() -> Error {
    Error::new(ErrorKind::Unavailable, "an order changed its owner during this request; try again")
}

/// Returns false for a connector. Only a connector runs for so long that the registry forgets it.
fn is_file_import(view: &MetadataView, number: u32) -> bool {
    let imports = &view.collection.imports;
    match imports.get(&number) {
        Some(import) => !import.source.starts_with(CONNECTOR_SOURCE_PREFIX),
        None => imports.range(number..).next().is_none(),
    }
}
