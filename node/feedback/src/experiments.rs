//! Counts experiments from the users' enrollments and events (decision 0076).
//!
//! Nothing is accumulated, so erasures, retries, late events and shard splits need no correction.

use crate::attribution::{AttributableEvent, EventRole, attribute, user_totals};
use crate::orders::{OrderReference, add_early_refunds};
use docent_placement::ExperimentHasher;
use docent_shard::layout::key::{self, RecordKind};
use docent_shard::layout::record::{EventRecord, UserRecord, check_stored_id, decode};
use docent_shard::users::enrollments::{FULL_CONSENT, scan_enrollments};
use docent_shard::{StateView, UserShard};
use docent_types::experiment::results::{ArmCounts, ExperimentCounts, PerMetric};
use docent_types::experiment::traffic::TrafficSample;
use docent_types::experiment::{AttributionRules, CountRequest};
use docent_types::schema::Schema;
use docent_types::{ItemId, Result, Slot, SlotRange, UserId};
use std::ops::ControlFlow;

const HOUR_MS: i64 = 3_600_000;
/// A sample of traffic ends with the slot in which it has read this many users and events.
const MAX_SAMPLED_RECORDS: usize = 200_000;

/// What gives events their meaning in a count.
#[derive(Clone, Copy)]
pub struct CountContext<'a> {
    pub request: &'a CountRequest,
    pub schema: &'a Schema,
    /// The time that the counts report as theirs, in milliseconds since 1970.
    pub counted_at_ms: i64,
    /// Returns the product of a variant, and any other item unchanged.
    pub product_id: &'a dyn Fn(ItemId) -> ItemId,
}

/// A user's events that may matter to an experiment, by how far it trusts them.
#[derive(Default)]
struct EventsByTrust {
    trusted: Vec<AttributableEvent>,
    untrusted: Vec<AttributableEvent>,
    /// The number of stored events that were read to find these.
    read_count: usize,
}

impl EventsByTrust {
    /// Adds the user to a sample, as if they had been enrolled at the start of its period.
    fn add_to_sample(mut self, rules: &AttributionRules, sample: &mut TrafficSample) {
        let start_ms = sample.start_ms();
        for event in self.trusted.iter_mut().chain(&mut self.untrusted) {
            if event.recommendation_id.is_some() {
                sample.first_click_ms = sample.first_click_ms.min(event.timestamp_ms);
            }
            if event.role == EventRole::Purchase && event.value.is_some_and(|price| price > 0.0) {
                sample.first_revenue_ms = sample.first_revenue_ms.min(event.timestamp_ms);
            }
            if event.timestamp_ms < start_ms {
                event.recommendation_id = None;
            }
        }
        let trusted = [self.trusted.as_slice(), self.untrusted.as_slice()].concat();
        let with_browsers = EventsByTrust { trusted, ..EventsByTrust::default() };
        sample.with_browsers.add_user(0, with_browsers.into_totals(rules, start_ms));
        sample.backend.add_user(0, self.into_totals(rules, start_ms));
    }

    /// Returns the user's totals. An untrusted click is not counted, but it credits a trusted purchase: only the page
    /// sees the click, and a stranger gains nothing by it without paying.
    fn into_totals(self, rules: &AttributionRules, enrolled_ms: i64) -> PerMetric<f64> {
        let EventsByTrust { mut trusted, untrusted, .. } = self;
        let window_ms = i64::from(rules.window_hours) * HOUR_MS;
        let total_revenue = revenue_since(&trusted, enrolled_ms);
        if untrusted.is_empty() {
            return PerMetric { total_revenue, ..user_totals(trusted, window_ms) };
        }
        let clicks = user_totals(trusted.clone(), window_ms).clicks;
        trusted.extend(untrusted.into_iter().filter(|event| event.role == EventRole::Click));
        PerMetric { clicks, total_revenue, ..user_totals(trusted, window_ms) }
    }
}

/// Returns the value of all purchases from `start_ms` on, less their refunds.
///
/// Earlier purchases are matched too, so that their refunds are not subtracted from later ones.
fn revenue_since(events: &[AttributableEvent], start_ms: i64) -> f64 {
    let mut orders: Vec<_> = events.iter().filter(|event| event.role != EventRole::Click).cloned().collect();
    let mut revenue = 0.0;
    for purchase in attribute(&mut orders, 0).purchases {
        if purchase.event.timestamp_ms >= start_ms {
            revenue += purchase.net_revenue();
        }
    }
    revenue
}

/// Counts an experiment over the users of `slots`, and returns the counts of each arm. It reads all events of the
/// enrolled users, and nothing of other users or of items.
///
/// # Errors
/// Fails if the store cannot be read or a record is corrupt.
pub fn count_experiment(
    shard: &UserShard,
    view: &dyn StateView,
    slots: SlotRange,
    context: CountContext<'_>,
) -> Result<ExperimentCounts> {
    let request = context.request;
    let hasher = ExperimentHasher::new(shard.hasher(), request.id);
    let mut counts = ExperimentCounts::new(context.counted_at_ms, vec![ArmCounts::default(); request.arm_count]);
    scan_enrollments(view, slots, |user_id, enrollments| {
        let enrollment = enrollments.iter().find(|enrollment| enrollment.experiment == request.id);
        let Some(enrollment) = enrollment.filter(|enrollment| enrollment.arm < request.arm_count) else {
            return Ok(());
        };
        let events = match shard.user_record(view, &user_id)? {
            None => EventsByTrust::default(),
            // A visitor who is being merged is counted with the account.
            Some(user) if user.consent != FULL_CONSENT || user.redirects_writes() => return Ok(()),
            Some(_) => attributable_events(shard, view, &user_id, context, Some(&hasher))?,
        };
        counts.untrusted_event_count += events.untrusted.len() as u64;
        counts.add_user(enrollment.arm, events.into_totals(&request.attribution, enrollment.enrolled_ms));
        Ok(())
    })?;
    Ok(counts)
}

/// Counts the recent events of the users of the first of `slots`, as if all lists had been part of an experiment.
/// The context's request comes from [`CountRequest::for_sample`].
///
/// # Errors
/// Fails if the store cannot be read or a record is corrupt.
pub fn sample_traffic(
    shard: &UserShard,
    view: &dyn StateView,
    slots: SlotRange,
    context: CountContext<'_>,
) -> Result<TrafficSample> {
    let mut sample = TrafficSample::new(context.counted_at_ms);
    let mut read_count = 0;
    for slot in slots.first..slots.end {
        let prefix = key::prefix(Slot(slot), RecordKind::User);
        view.scan_prefix(&prefix, &mut |key, value| {
            read_count += 1;
            let user: UserRecord = decode("user", value)?;
            if user.consent == FULL_CONSENT && !user.redirects_writes() {
                let (user_id, _) = key::split_id(&key[prefix.len()..])?;
                let user_id = check_stored_id(UserId::new(user_id))?;
                let events = attributable_events(shard, view, &user_id, context, None)?;
                read_count += events.read_count;
                events.add_to_sample(&context.request.attribution, &mut sample);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        sample.slot_count += 1;
        if read_count >= MAX_SAMPLED_RECORDS {
            break;
        }
    }
    Ok(sample)
}

/// Reads a user's purchases and refunds, and their positive events on the lists that `hasher` has marked, or
/// without one on all lists.
fn attributable_events(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    CountContext { request, schema, product_id, .. }: CountContext<'_>,
    hasher: Option<&ExperimentHasher>,
) -> Result<EventsByTrust> {
    let AttributionRules { purchase_types, refund_types, .. } = &request.attribution;
    let mut events = EventsByTrust::default();
    view.scan_prefix(&shard.key(RecordKind::Event, user_id), &mut |_, value| {
        events.read_count += 1;
        let event: EventRecord<'_> = decode("event", value)?;
        // In a sample, an import without dates would look like the traffic of a single day.
        if hasher.is_none() && event.trusted_time_ms().is_none() {
            return Ok(ControlFlow::Continue(()));
        }
        let recommendation_id = event.recommendation_id.filter(|id| hasher.is_none_or(|hasher| hasher.has_mark(id)));
        let role = if purchase_types.iter().any(|name| name == event.event_type) {
            EventRole::Purchase
        } else if refund_types.iter().any(|name| name == event.event_type) {
            EventRole::Refund
        } else if recommendation_id.is_some() && schema.signal(event.event_type, event.value) > 0.0 {
            EventRole::Click
        } else {
            return Ok(ControlFlow::Continue(()));
        };
        let is_trusted = request.attribution.trust_browsers || !event.is_from_browser();
        let group = if is_trusted { &mut events.trusted } else { &mut events.untrusted };
        let item_id = check_stored_id(ItemId::new(event.item_id))?;
        group.push(AttributableEvent {
            timestamp_ms: event.timestamp_ms,
            role,
            product_id: product_id(item_id.clone()),
            item_id,
            recommendation_id: recommendation_id.map(str::to_owned),
            value: event.value,
            order: OrderReference::from_event(&event),
        });
        Ok(ControlFlow::Continue(()))
    })?;
    add_early_refunds(shard, view, user_id, &mut events.trusted)?;
    Ok(events)
}
