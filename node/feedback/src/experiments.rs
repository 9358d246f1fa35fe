//! Counts experiments from the users' enrollments and events.
//!
//! Nothing is accumulated, so erasures, retries, late events and shard splits need no correction.

mod units;

use crate::EventInterpretation;
use crate::activity::UserActivity;
use crate::attribution::AttributionWindow;
use crate::meaning::{ClassifiedEvent, OrderTypes};
use crate::orders::OrderEvent;
use crate::sales::goals::{GoalAmount, ReachedGoal, reached_goals};
use crate::sales::{SalesEvent, UserSales};
use docent_placement::ExperimentHasher;
use docent_placement::hash::fingerprint;
use docent_shard::layout::key::{self, RecordKind};
use docent_shard::layout::record::{UserRecord, check_stored_id, decode};
use docent_shard::users::enrollments::{FULL_CONSENT, scan_enrollments};
use docent_shard::{StateView, UserShard};
use docent_types::experiment::results::{ArmCounts, ExperimentCounts, PerMetric};
use docent_types::experiment::traffic::TrafficSample;
use docent_types::experiment::{AttributionRules, CountRequest, EARLIER_OUTCOME_DAYS, EarlierOutcome, Enrollment};
use docent_types::results::REVENUE_SCALE;
use docent_types::schema::Schema;
use docent_types::{DAY_MS, ItemId, Result, Slot, SlotRange, UserId};
use std::ops::ControlFlow;
use units::ExperimentUnits;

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
    trusted: Vec<SalesEvent>,
    untrusted: Vec<SalesEvent>,
    /// The number of stored events that were read to find these.
    read_count: usize,
}

impl EventsByTrust {
    /// Adds the user to a sample, as if they had been enrolled at the start of its period.
    fn add_to_sample(self, context: CountContext<'_>, has_covariate: bool, sample: &mut TrafficSample) {
        let rules = &context.request.attribution;
        for event in self.trusted.iter().chain(&self.untrusted) {
            if event.list.is_some() {
                sample.first_click_ms = sample.first_click_ms.min(event.timestamp_ms);
            }
            if event.as_purchase().is_some_and(|purchase| purchase.value > Some(0.0)) {
                sample.first_revenue_ms = sample.first_revenue_ms.min(event.timestamp_ms);
            }
            if event.goal.is_some() {
                sample.first_goal_ms = sample.first_goal_ms.into_iter().chain([event.timestamp_ms]).min();
            }
        }
        let trusted = [self.trusted.as_slice(), self.untrusted.as_slice()].concat();
        let with_browsers = EventsByTrust { trusted, ..EventsByTrust::default() };
        let start_ms = sample.start_ms();
        for (mut events, counts) in [(with_browsers, &mut sample.with_browsers), (self, &mut sample.backend)] {
            let mut earlier_outcome = EarlierOutcome::default();
            if has_covariate {
                earlier_outcome = outcome_before(events.trusted.iter().copied(), rules, context.schema, start_ms);
            }
            for event in events.trusted.iter_mut().chain(&mut events.untrusted) {
                if event.timestamp_ms < start_ms {
                    event.list = None;
                }
            }
            let enrollment = Enrollment { enrolled_ms: start_ms, earlier_outcome, ..Enrollment::default() };
            events.add_to_counts(ExperimentUnits(&[enrollment]), context, counts);
        }
    }

    /// Adds a person to the counts, once for each of their enrollments. An untrusted click is not counted, but it credits
    /// a trusted purchase: only the page sees the click, and a stranger gains nothing by it without paying.
    fn add_to_counts(self, units: ExperimentUnits<'_>, context: CountContext<'_>, counts: &mut ExperimentCounts) {
        let EventsByTrust { trusted: mut events, untrusted, .. } = self;
        let window = AttributionWindow::from_hours(context.request.attribution.window_hours);
        let mut user = UserSales::new(&events, window);
        let mut totals = vec![PerMetric::<f64>::default(); units.0.len()];
        for &click in &user.clicks {
            totals[units.of_click(&events[click])].clicks += 1.0;
        }
        let goals = reached_goals(&events);
        if !untrusted.is_empty() {
            events.extend(untrusted.into_iter().filter(|event| event.order_event.is_none()));
            user = UserSales::new(&events, window);
        }
        for ReachedGoal { index, amount } in goals {
            let unit = units.of_outcome(index, user.credited_clicks[index], &events);
            if events[index].timestamp_ms >= units.0[unit].enrolled_ms {
                totals[unit].goal += amount;
            }
        }
        for sale in user.sales {
            let counted = context.schema.convert(sale.paid());
            if let Some(click) = sale.click {
                let unit = units.of_click(&events[click]);
                totals[unit].purchases += 1.0;
                totals[unit].revenue += counted.amount;
                counts.currencies.add_attributed(units.0[unit].arm, sale.paid(), counted.currency);
            }
            let unit = units.of_outcome(sale.index, sale.click, &events);
            if sale.purchase.timestamp_ms >= units.0[unit].enrolled_ms {
                totals[unit].total_revenue += counted.amount;
                counts.currencies.add_to_total(units.0[unit].arm, sale.paid(), counted.currency);
            }
        }
        for (enrollment, totals) in units.0.iter().zip(totals) {
            counts.add_user(enrollment.arm, totals, enrollment.earlier_outcome);
        }
        if context.request.attribution.goal().is_none() {
            counts.drop_goal();
        }
    }
}

/// Returns the outcome with which a user is enrolled at the interpretation's time, in an experiment with these rules.
pub fn earlier_outcome(
    activity: &UserActivity,
    rules: &AttributionRules,
    interpretation: EventInterpretation<'_>,
) -> EarlierOutcome {
    let mut events = Vec::new();
    for event in activity.events_for_lists() {
        let list = event.clicked_list();
        let order_event = event.order_event();
        let is_trusted = rules.trust_browsers || !event.is_from_browser;
        if is_trusted && (list.is_some() || order_event.is_some()) {
            let product = interpretation.products.product_of(activity.item_id(event));
            events.push(SalesEvent {
                timestamp_ms: event.timestamp_ms,
                log_index: event.sequence.log_index,
                product,
                list,
                order_event,
                goal: None,
            });
        }
    }
    outcome_before(events, rules, interpretation.schema, interpretation.now_ms)
}

fn outcome_before(
    events: impl IntoIterator<Item = SalesEvent>,
    rules: &AttributionRules,
    schema: &Schema,
    end_ms: i64,
) -> EarlierOutcome {
    let period = end_ms - EARLIER_OUTCOME_DAYS * DAY_MS..end_ms;
    let events = Vec::from_iter(events.into_iter().filter(|event| period.contains(&event.timestamp_ms)));
    let user = UserSales::new(&events, AttributionWindow::from_hours(rules.window_hours));
    let amounts = user.sales.iter().map(|sale| schema.convert(sale.paid()));
    let currency = amounts.clone().filter_map(|money| money.currency).min();
    let comparable = amounts.filter(|money| money.currency.is_none() || money.currency == currency);
    let revenue: f64 = comparable.map(|money| money.amount).sum();
    EarlierOutcome {
        click_count: user.clicks.len() as u32,
        purchase_count: user.sales.len() as u32,
        scaled_revenue: (revenue * REVENUE_SCALE).round() as u64,
    }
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
    scan_enrollments(view, slots, |user_id, mut enrollments| {
        enrollments.retain(|enrollment| enrollment.experiment == request.id && enrollment.arm < request.arm_count);
        if enrollments.is_empty() {
            return Ok(());
        }
        let events = match shard.user_record(view, &user_id)? {
            None => EventsByTrust::default(),
            // A visitor who is being merged is counted with the account.
            Some(user) if user.consent != FULL_CONSENT || user.redirects_writes() => return Ok(()),
            Some(user) => read_sales_events(shard, view, &user_id, &user, context, Some(&hasher))?,
        };
        counts.untrusted_event_count += events.untrusted.len() as u64;
        events.add_to_counts(ExperimentUnits(&enrollments), context, &mut counts);
        Ok(())
    })?;
    counts.drop_incomparable_revenue();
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
    // An enrollment knows only the schema's purchases.
    let has_covariates = context.request.attribution.purchase_types == context.schema.purchase_types();
    for slot in slots.first..slots.end {
        let prefix = key::prefix(Slot(slot), RecordKind::User);
        view.scan_prefix(&prefix, &mut |key, value| {
            read_count += 1;
            let user: UserRecord = decode("user", value)?;
            if user.consent == FULL_CONSENT && !user.redirects_writes() {
                let (user_id, _) = key::split_id(&key[prefix.len()..])?;
                let user_id = check_stored_id(UserId::new(user_id))?;
                let events = read_sales_events(shard, view, &user_id, &user, context, None)?;
                read_count += events.read_count;
                // Somebody who has come as a visitor may be enrolled before they log in, and so without their history.
                let has_covariate = has_covariates && user.visitors.is_empty();
                events.add_to_sample(context, has_covariate, &mut sample);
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

/// Reads a user's purchases, refunds and events of the goal, and their positive events on the lists that `hasher` has
/// marked, or without one on all lists.
fn read_sales_events(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    user: &UserRecord,
    CountContext { request, schema, product_id, .. }: CountContext<'_>,
    hasher: Option<&ExperimentHasher>,
) -> Result<EventsByTrust> {
    let order_types = OrderTypes::Experiment(&request.attribution);
    let early_refunds = shard.early_refunds(user);
    let mut events = EventsByTrust::default();
    shard.events(user_id).for_each(view, |stored| {
        stored.for_each_event(|record| {
            events.read_count += 1;
            // In a sample, an import without dates would look like the traffic of a single day.
            if hasher.is_none() && record.trusted_time_ms().is_none() {
                return Ok(());
            }
            let is_marked = record.recommendation_id.is_some_and(|id| hasher.is_none_or(|hasher| hasher.has_mark(id)));
            let event = ClassifiedEvent::new(record, schema, order_types);
            let list = event.clicked_list().filter(|_| is_marked);
            let order_event = OrderEvent::new(&event, &early_refunds);
            let goal = GoalAmount::of(&event, request.attribution.goal());
            if list.is_none() && order_event.is_none() && goal.is_none() {
                return Ok(());
            }
            let product = fingerprint(product_id(check_stored_id(ItemId::new(record.item_id))?).as_str());
            let is_trusted = request.attribution.trust_browsers || !record.is_from_browser();
            let group = if is_trusted { &mut events.trusted } else { &mut events.untrusted };
            group.push(SalesEvent {
                timestamp_ms: record.timestamp_ms,
                log_index: record.sequence.log_index,
                product,
                list,
                order_event,
                goal,
            });
            Ok(())
        })
    })?;
    Ok(events)
}
