//! Counts what lists have earned. See `docs/design/feedback-and-orders.md#results`.
//!
//! A shard's results are the sum of two parts. This module derives one from the stored events into a [`ResultTable`].
//! The shard stores the part that no event can tell: the served lists, and the contributions of events that have expired
//! or were erased.

mod erased_orders;
mod impressions;
mod role;
mod table;

pub(crate) use impressions::{ImpressionKey, earliest_report_ms};
pub(crate) use role::ResultRole;
pub use table::{ResultTable, add_stored_results};

use crate::activity::{ActivityEvent, UserActivity};
use crate::attribution::AttributionWindow;
use crate::meaning::OrderTypes;
use crate::sales::goals::{ReachedGoal, reached_goals};
use crate::sales::{SalesEvent, UserSales};
use crate::unchosen::OrderIdentity;
use docent_placement::hash::fingerprint;
use docent_shard::events::{Scanned, scan_with_events};
use docent_shard::layout::key::{self, RecordKind};
use docent_shard::layout::record::check_stored_id;
use docent_shard::users::early_refunds::EarlyRefunds;
use docent_shard::{StateView, UserShard};
use docent_types::command::{EventSelector, UserCommand};
use docent_types::event_record::{EventRecord, EventSequence};
use docent_types::packed_impressions::packed_record_id;
use docent_types::results::{OriginId, REVENUE_SCALE, ResultCounts, ResultKey, UserContribution, day_of};
use docent_types::schema::Schema;
use docent_types::{EventId, ItemId, Result, Slot, SlotRange, UserId};
use impressions::{ImpressionReports, SelectedReport};
use std::collections::BTreeSet;
use std::ops::{ControlFlow, RangeInclusive};

/// The most that one purchase adds to the revenue. It keeps sums far from the end of their range.
const MAX_PURCHASE_VALUE: f64 = 1e12;
/// The most counts that one erasure keeps. With the longest ids they have under 2.5 MB, and fit into its log entry.
const MAX_KEPT_COUNTS: usize = 8_000;

/// Derives results from events.
#[derive(Clone, Copy)]
pub struct ResultCounter<'a> {
    pub shard: &'a UserShard,
    pub schema: &'a Schema,
    /// Returns the product of a variant, and any other item unchanged.
    pub product_id: &'a dyn Fn(ItemId) -> ItemId,
}

/// An event with a [`role::DependentRole`].
struct DependentEvent {
    sequence: EventSequence,
    event: SalesEvent,
    item_id: ItemId,
    origin: Option<OriginId>,
    /// Whether the event is among those whose contribution is wanted.
    is_selected: bool,
}

/// What the results need of any event.
#[derive(Clone, Copy)]
struct ResultEvent<'a> {
    sequence: EventSequence,
    timestamp_ms: i64,
    item_id: &'a str,
    /// The fingerprint of the recommendation id, or 0 without one.
    list: u64,
    role: &'a ResultRole,
}

/// The dependent events and the impressions of the user who is being read.
#[derive(Default)]
struct DependentEvents {
    user_id: String,
    /// Read at the first purchase or refund, which most users do not have.
    early_refunds: Option<EarlyRefunds>,
    events: Vec<DependentEvent>,
    impressions: ImpressionReports,
}

impl DependentEvents {
    fn new(user_id: &str) -> DependentEvents {
        DependentEvents { user_id: user_id.to_owned(), ..DependentEvents::default() }
    }

    /// Adds to `table` the difference that the selected events make.
    fn count_selected(&mut self, table: &mut ResultTable) {
        self.impressions.count_selected(table);
        // Clicks on other products change nothing, and a regular visitor has many.
        let relevant = self.events.iter().filter(|event| event.is_selected || event.event.order_event.is_some());
        let products = BTreeSet::from_iter(relevant.map(|dependent| dependent.event.product));
        if self.events.iter().any(|event| event.is_selected) {
            self.events.retain(|dependent| products.contains(&dependent.event.product));
            // Simultaneous events must count alike, whether they were read from the store or from an activity.
            self.events.sort_by_key(|dependent| dependent.sequence);
            table.add_table(count_sales(&self.events));
            self.events.retain(|event| !event.is_selected);
            table.subtract_table(count_sales(&self.events));
        }
    }
}

impl ResultCounter<'_> {
    /// Counts all events of `slots`.
    ///
    /// # Errors
    /// This and the other methods fail if the store cannot be read or a record is corrupt.
    pub fn count_slots(&self, view: &dyn StateView, slots: SlotRange) -> Result<ResultTable> {
        let mut table = ResultTable::default();
        for slot in slots.first..slots.end {
            let prefix = key::prefix(Slot(slot), RecordKind::Event);
            let mut user = DependentEvents::default();
            scan_with_events(view, &prefix, key::successor(&prefix).as_deref(), &mut |scanned| {
                let Scanned::Events(run) = scanned else { return Ok(ControlFlow::Continue(())) };
                if run.is_first {
                    user.count_selected(&mut table);
                    user = DependentEvents::new(run.user_id()?.as_str());
                }
                run.records.iter().try_for_each(|record| self.read_event(view, record, true, &mut user, &mut table))?;
                Ok(ControlFlow::Continue(()))
            })?;
            user.count_selected(&mut table);
        }
        Ok(table)
    }

    /// Adds all of a user's results to `table`.
    pub fn count_user(&self, view: &dyn StateView, user_id: &UserId, table: &mut ResultTable) -> Result<()> {
        self.count_contribution(view, user_id, &mut |_, _| true, table)
    }

    /// Adds to `table` the difference that the events with these sequence numbers have made.
    pub fn count_added(
        &self,
        activity: &UserActivity,
        sequences: RangeInclusive<u64>,
        table: &mut ResultTable,
    ) -> Result<()> {
        let is_added = |event: &ActivityEvent| sequences.contains(&event.sequence.log_index);
        let added = activity.events().iter().filter(|event| is_added(event));
        let has_dependent_event = added.clone().any(|event| event.result.is_dependent());
        let reported_lists =
            BTreeSet::from_iter(added.filter(|event| event.is_impression).map(|event| event.recommendation));
        let affects_added = |event: &ActivityEvent| match event.result {
            ResultRole::Impression(_) => reported_lists.contains(&event.recommendation),
            _ => has_dependent_event,
        };
        let mut user = DependentEvents::default();
        for event in activity.events() {
            if is_added(event) || (event.sequence.log_index < *sequences.start() && affects_added(event)) {
                let ActivityEvent { sequence, timestamp_ms, recommendation: list, .. } = *event;
                let counted =
                    ResultEvent { sequence, timestamp_ms, item_id: activity.item_id(event), list, role: &event.result };
                self.count_event(counted, is_added(event), &mut user, table)?;
            }
        }
        for report in &user.impressions.selected {
            if let Some(timestamp_ms) = activity.trimmed_impression_ms(report.key) {
                user.impressions.others.push((report.key, timestamp_ms));
            }
        }
        user.count_selected(table);
        Ok(())
    }

    /// Returns a command with the same effect that leaves the results unchanged, if `command` is an erasure, an
    /// expiry or a deletion without a reason, which makes room in a browser's quota. Other deletions correct
    /// mistakes, so their events stop counting.
    pub fn keep_results(&self, view: &dyn StateView, slots: SlotRange, command: UserCommand) -> Result<UserCommand> {
        let mut contributions: Vec<UserContribution> = Vec::new();
        match command.innermost() {
            UserCommand::DeleteUser { user_id, .. } => {
                contributions.extend(self.contribution_to_keep(view, user_id, &|_| true)?);
                // No history may be too long to be erased. An expiry takes smaller steps instead.
                limit_counts(&mut contributions, MAX_KEPT_COUNTS);
                self.divide_among_orders(view, &mut contributions)?;
            }
            UserCommand::ExpireEvents { events, .. } => {
                for (user_id, event_ids) in events {
                    let expired: BTreeSet<&str> = event_ids.iter().map(EventId::as_str).collect();
                    contributions.extend(self.contribution_to_keep(view, user_id, &|id| expired.contains(id))?);
                }
            }
            UserCommand::DeleteEvents { user_id, events: EventSelector::Ids(event_ids), reason: None } => {
                let event_ids = event_ids.iter().map(EventId::as_str);
                let record_ids: BTreeSet<&str> = event_ids.map(|id| packed_record_id(id).unwrap_or(id)).collect();
                contributions.extend(self.contribution_to_keep(view, user_id, &|id| record_ids.contains(id))?);
                limit_counts(&mut contributions, MAX_KEPT_COUNTS);
            }
            _ => {}
        }
        if contributions.is_empty() {
            return Ok(command);
        }
        Ok(UserCommand::KeepResults { slot: Slot(slots.first), contributions, command: Box::new(command) })
    }

    fn contribution_to_keep(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        is_deleted: &dyn Fn(&str) -> bool,
    ) -> Result<Option<UserContribution>> {
        // The events of a visitor who is being merged count with the account.
        if self.shard.user_record(view, user_id)?.is_none_or(|user| user.redirects_writes()) {
            return Ok(None);
        }
        let mut table = ResultTable::default();
        let mut oldest_ms = i64::MAX;
        let mut oldest_id = String::new();
        let mut select = |event_id: &str, event: &EventRecord<'_>| {
            let is_selected = is_deleted(event_id);
            if is_selected && event.timestamp_ms <= oldest_ms {
                oldest_ms = event.timestamp_ms;
                event_id.clone_into(&mut oldest_id);
            }
            is_selected
        };
        self.count_contribution(view, user_id, &mut select, &mut table)?;
        let counts: Vec<_> = table.into_counts().collect();
        if counts.is_empty() {
            return Ok(None);
        }
        let event_id = check_stored_id(EventId::new(oldest_id))?;
        Ok(Some(UserContribution { user_id: user_id.clone(), event_id, counts }))
    }

    /// Adds to `table` a user's results less those that they would have without the selected events.
    fn count_contribution(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        select: &mut dyn FnMut(&str, &EventRecord<'_>) -> bool,
        table: &mut ResultTable,
    ) -> Result<()> {
        let mut user = DependentEvents::new(user_id.as_str());
        self.shard.events(user_id).for_each(view, |record| {
            self.read_event(view, record, select(record.event_id, record), &mut user, table)
        })?;
        user.count_selected(table);
        Ok(())
    }

    /// Counts the events of a stored record.
    fn read_event(
        &self,
        view: &dyn StateView,
        record: &EventRecord<'_>,
        is_selected: bool,
        user: &mut DependentEvents,
        table: &mut ResultTable,
    ) -> Result<()> {
        if user.early_refunds.is_none()
            && record.session_id.is_some()
            && OrderTypes::Revenue.role(record, self.schema).is_some()
        {
            let user_id = check_stored_id(UserId::new(user.user_id.as_str()))?;
            let user_record = self.shard.user_record(view, &user_id)?.unwrap_or_default();
            user.early_refunds = Some(self.shard.early_refunds(&user_record));
        }
        let no_refunds = EarlyRefunds::default();
        record.for_each_event(|event| {
            let role =
                ResultRole::new(self.shard, self.schema, event, user.early_refunds.as_ref().unwrap_or(&no_refunds));
            let EventRecord { sequence, timestamp_ms, item_id, .. } = *event;
            let list = event.recommendation_id.map_or(0, fingerprint);
            self.count_event(
                ResultEvent { sequence, timestamp_ms, item_id, list, role: &role },
                is_selected,
                user,
                table,
            )
        })
    }

    /// Adds an event whose effect depends on others to `user`. Any other event is counted at once, if it is selected.
    fn count_event(
        &self,
        event: ResultEvent<'_>,
        is_selected: bool,
        user: &mut DependentEvents,
        table: &mut ResultTable,
    ) -> Result<()> {
        let ResultEvent { sequence, timestamp_ms, item_id, list, role } = event;
        let uncounted = total_key(timestamp_ms, OriginId::UNCOUNTED);
        let zero = ResultCounts::default();
        match role {
            ResultRole::Dependent(role) => {
                let item_id = check_stored_id(ItemId::new(item_id))?;
                let product = fingerprint((self.product_id)(item_id.clone()).as_str());
                let event = SalesEvent {
                    timestamp_ms,
                    log_index: sequence.log_index,
                    product,
                    list: role.list,
                    order_event: role.order_event,
                    goal: role.goal,
                };
                user.events.push(DependentEvent { sequence, event, item_id, origin: role.origin, is_selected });
            }
            ResultRole::Impression(origin) => {
                let key = ImpressionKey::new(list, item_id, *origin);
                if is_selected {
                    let item_id = check_stored_id(ItemId::new(item_id))?;
                    user.impressions.selected.push(SelectedReport { key, timestamp_ms, item_id, origin: *origin });
                } else {
                    user.impressions.others.push((key, timestamp_ms));
                }
            }
            _ if !is_selected => {}
            ResultRole::Ignored => {}
            ResultRole::UncountedClick => table.add(uncounted, ResultCounts { clicks: 1, ..zero }),
            ResultRole::UncountedOrder => table.add(uncounted, ResultCounts { purchases: 1, ..zero }),
        }
        Ok(())
    }
}

/// Counts the clicks, the sales and the goal among the events of one user.
fn count_sales(events: &[DependentEvent]) -> ResultTable {
    let sales_events = Vec::from_iter(events.iter().map(|dependent| dependent.event));
    let UserSales { clicks, sales, credited_clicks } = UserSales::new(&sales_events, AttributionWindow::DEFAULT);

    let mut table = ResultTable::default();
    for click in clicks {
        for key in click_keys(&events[click], events[click].event.timestamp_ms) {
            table.add(key, ResultCounts { clicks: 1, ..ResultCounts::default() });
        }
    }
    for ReachedGoal { index, amount } in reached_goals(&sales_events) {
        let timestamp_ms = sales_events[index].timestamp_ms;
        let counts = ResultCounts { goal: (amount * REVENUE_SCALE).round() as i64, ..ResultCounts::default() };
        let credited = credited_clicks[index].into_iter().flat_map(|click| click_keys(&events[click], timestamp_ms));
        for key in credited.chain([total_key(timestamp_ms, OriginId::SHOP)]) {
            table.add(key, counts);
        }
    }
    let mut counted_orders = BTreeSet::new();
    for sale in sales {
        let timestamp_ms = sale.purchase.timestamp_ms;
        let mut keys = vec![total_key(timestamp_ms, OriginId::SHOP)];
        if sale.purchase.value.is_none() && sale.revenue == 0.0 {
            keys.push(total_key(timestamp_ms, OriginId::UNPRICED));
        }
        if let Some(click) = sale.click {
            keys.extend(click_keys(&events[click], timestamp_ms));
        }
        let revenue = (sale.revenue.min(MAX_PURCHASE_VALUE) * REVENUE_SCALE).round() as i64;
        for key in keys {
            let is_new_order = counted_orders.insert((key.clone(), OrderIdentity::of(&sale.purchase)));
            let orders = i64::from(is_new_order);
            let key = ResultKey { currency: sale.purchase.currency, ..key };
            table.add(key, ResultCounts { orders, purchases: 1, revenue, ..ResultCounts::default() });
        }
    }
    table
}

/// Returns the keys under which a click or its sale counts. They name the variant that was clicked, which is the one shown.
fn click_keys(click: &DependentEvent, timestamp_ms: i64) -> impl Iterator<Item = ResultKey> {
    click.origin.map(|origin| list_keys(timestamp_ms, origin, &click.item_id)).into_iter().flatten()
}

/// Keeps at most `limit` counts. The totals of all users come before any count of a single item.
fn limit_counts(contributions: &mut [UserContribution], limit: usize) {
    let all_counts = contributions.iter().flat_map(|contribution| &contribution.counts);
    let mut remaining_totals = all_counts.filter(|(key, _)| key.item_id.is_none()).count().min(limit);
    let mut remaining_items = limit - remaining_totals;
    for contribution in contributions {
        contribution.counts.retain(|(key, _)| {
            let remaining = if key.item_id.is_none() { &mut remaining_totals } else { &mut remaining_items };
            let is_kept = *remaining > 0;
            *remaining = remaining.saturating_sub(1);
            is_kept
        });
    }
}

fn total_key(timestamp_ms: i64, origin: OriginId) -> ResultKey {
    ResultKey::total(day_of(timestamp_ms), origin)
}

/// Returns the keys under which something counts that happened to an item of a list.
fn list_keys(timestamp_ms: i64, origin: OriginId, item_id: &ItemId) -> [ResultKey; 3] {
    let item_key = ResultKey { item_id: Some(item_id.clone()), ..total_key(timestamp_ms, origin) };
    [total_key(timestamp_ms, OriginId::ALL_LISTS), total_key(timestamp_ms, origin), item_key]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_items_of_one_user_do_not_displace_the_totals_of_the_next() {
        let keys = list_keys(0, OriginId(16), &ItemId::new("lamp").unwrap());
        for (limit, expected) in [(6, [3, 3]), (5, [3, 2]), (4, [2, 2]), (3, [2, 1])] {
            let mut contributions = ["ann", "bob"].map(|name| UserContribution {
                user_id: UserId::new(name).unwrap(),
                event_id: EventId::new("click").unwrap(),
                counts: keys.iter().map(|key| (key.clone(), ResultCounts::default())).collect(),
            });
            limit_counts(&mut contributions, limit);
            assert_eq!(contributions.map(|contribution| contribution.counts.len()), expected, "{limit}");
        }
    }
}
