//! Stores the arm of each user in each experiment, and counts experiments from these records and the events (decision
//! 0076).
//!
//! Nothing is accumulated, so erasures, retries, late events and shard splits need no correction. An enrollment does
//! not make its user *known*, so it changes nothing about the user's lists.

use crate::attribution::{AttributableEvent, EventRole, attribute, user_totals};
use crate::key::{self, RecordKind};
use crate::orders::OrderReference;
use crate::record::{EventRecord, UserRecord, check_stored_id, decode, encode};
use crate::user::UserShard;
use crate::view::{StateView, Transaction};
use docent_placement::ExperimentHasher;
use docent_types::experiment::results::{ArmCounts, ExperimentCounts, PerMetric};
use docent_types::experiment::traffic::TrafficSample;
use docent_types::experiment::{AttributionRules, CountRequest, Enrollment, EnrollmentStatus, ExperimentId};
use docent_types::schema::Schema;
use docent_types::user::Consent;
use docent_types::{ItemId, Result, Slot, SlotRange, UserId};
use std::ops::ControlFlow;

const HOUR_MS: i64 = 3_600_000;
/// A sample of traffic ends with the slot in which it has read this many users and events.
const MAX_SAMPLED_RECORDS: usize = 200_000;
/// Only users without any opt-out are enrolled and counted.
const FULL_CONSENT: Consent = Consent { collect: true, recommend: true, train: true };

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

impl UserShard {
    /// Returns a user's enrollments, in the order in which they were stored.
    pub(crate) fn enrollments(&self, view: &dyn StateView, user_id: &UserId) -> Result<Vec<Enrollment>> {
        match view.get(&self.key(RecordKind::Enrollments, user_id))? {
            Some(bytes) => decode("list of enrollments", &bytes),
            None => Ok(Vec::new()),
        }
    }

    /// Returns a user's standing in an experiment for a list that is served at `now_ms`. A user who was erased is
    /// ineligible until a write makes them known again, because a mere query must not store their id.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn enrollment_status(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        experiment: ExperimentId,
        now_ms: i64,
    ) -> Result<EnrollmentStatus> {
        let status = self.status_in_log(view, user_id, experiment, now_ms)?;
        let is_still_erased = status == EnrollmentStatus::Eligible
            && !view.contains(&self.key(RecordKind::User, user_id))?
            && self.erasures(view, user_id)?.latest_ms().is_some();
        Ok(if is_still_erased { EnrollmentStatus::Ineligible } else { status })
    }

    /// Returns the standing that decides whether a logged enrollment is stored. Replicas of every release must agree on
    /// it, so it excludes only enrollments from before an erasure.
    fn status_in_log(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        experiment: ExperimentId,
        now_ms: i64,
    ) -> Result<EnrollmentStatus> {
        let enrollments = self.enrollments(view, user_id)?;
        if let Some(enrollment) = enrollments.iter().find(|enrollment| enrollment.experiment == experiment) {
            return Ok(EnrollmentStatus::Enrolled(enrollment.arm));
        }
        let user = match self.user_record(view, user_id)? {
            Some(user) => user,
            None => self.erasures(view, user_id)?.initial_record(),
        };
        let is_erased = self.last_erased_ms(view, user_id, &user)?.is_some_and(|erased_ms| now_ms <= erased_ms);
        let is_eligible = user.consent == FULL_CONSENT && !user.redirects_writes() && !is_erased;
        Ok(if is_eligible { EnrollmentStatus::Eligible } else { EnrollmentStatus::Ineligible })
    }

    /// Stores an enrollment, unless the user has an arm in that experiment already or may not be enrolled.
    pub(crate) fn enroll(&self, tx: &mut Transaction<'_>, user_id: &UserId, enrollment: Enrollment) -> Result<()> {
        let status = self.status_in_log(tx, user_id, enrollment.experiment, enrollment.enrolled_ms)?;
        if status == EnrollmentStatus::Eligible {
            let mut enrollments = self.enrollments(tx, user_id)?;
            enrollments.push(enrollment);
            tx.put(self.key(RecordKind::Enrollments, user_id), encode(&enrollments));
        }
        Ok(())
    }

    /// Moves an account's enrollment back to the time of its visitor's, so that the purchases in between still count.
    /// The arms need not match, because that would favour the arm with the largest share of users.
    pub(crate) fn backdate_enrollment(
        &self,
        tx: &mut Transaction<'_>,
        account: &UserId,
        visitor: &Enrollment,
    ) -> Result<()> {
        let mut enrollments = self.enrollments(tx, account)?;
        if let Some(own) = enrollments.iter_mut().find(|own| own.experiment == visitor.experiment) {
            own.enrolled_ms = own.enrolled_ms.min(visitor.enrolled_ms);
            tx.put(self.key(RecordKind::Enrollments, account), encode(&enrollments));
        }
        Ok(())
    }

    /// Removes a user's enrollments in `experiments`.
    pub(crate) fn remove_enrollments(
        &self,
        tx: &mut Transaction<'_>,
        user_id: &UserId,
        experiments: &[ExperimentId],
    ) -> Result<()> {
        let mut enrollments = self.enrollments(tx, user_id)?;
        enrollments.retain(|enrollment| !experiments.contains(&enrollment.experiment));
        let key = self.key(RecordKind::Enrollments, user_id);
        if enrollments.is_empty() {
            tx.delete(key);
        } else {
            tx.put(key, encode(&enrollments));
        }
        Ok(())
    }

    /// Removes all of a user's enrollments.
    pub(crate) fn clear_enrollments(&self, tx: &mut Transaction<'_>, user_id: &UserId) -> Result<()> {
        let key = self.key(RecordKind::Enrollments, user_id);
        if tx.contains(&key)? {
            tx.delete(key);
        }
        Ok(())
    }

    /// Counts an experiment over the users of `slots`, and returns the counts of each arm. It reads all events of the
    /// enrolled users, and nothing of other users or of items.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn count_experiment(
        &self,
        view: &dyn StateView,
        slots: SlotRange,
        context: CountContext<'_>,
    ) -> Result<ExperimentCounts> {
        let request = context.request;
        let hasher = ExperimentHasher::new(&self.hasher, request.id);
        let mut counts = ExperimentCounts::new(context.counted_at_ms, vec![ArmCounts::default(); request.arm_count]);
        scan_enrollments(view, slots, |user_id, enrollments| {
            let enrollment = enrollments.iter().find(|enrollment| enrollment.experiment == request.id);
            let Some(enrollment) = enrollment.filter(|enrollment| enrollment.arm < request.arm_count) else {
                return Ok(());
            };
            let events = match self.user_record(view, &user_id)? {
                None => EventsByTrust::default(),
                // A visitor who is being merged is counted with the account.
                Some(user) if user.consent != FULL_CONSENT || user.redirects_writes() => return Ok(()),
                Some(_) => self.attributable_events(view, &user_id, context, Some(&hasher))?,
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
        &self,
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
                    let events = self.attributable_events(view, &user_id, context, None)?;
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
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        CountContext { request, schema, product_id, .. }: CountContext<'_>,
        hasher: Option<&ExperimentHasher>,
    ) -> Result<EventsByTrust> {
        let AttributionRules { purchase_types, refund_types, .. } = &request.attribution;
        let mut events = EventsByTrust::default();
        view.scan_prefix(&self.key(RecordKind::Event, user_id), &mut |_, value| {
            events.read_count += 1;
            let event: EventRecord<'_> = decode("event", value)?;
            // In a sample, an import without dates would look like the traffic of a single day.
            if hasher.is_none() && event.trusted_time_ms().is_none() {
                return Ok(ControlFlow::Continue(()));
            }
            let recommendation_id =
                event.recommendation_id.filter(|id| hasher.is_none_or(|hasher| hasher.has_mark(id)));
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
        self.add_early_refunds(view, user_id, &mut events.trusted)?;
        Ok(events)
    }
}

/// Visits the users of `slots` who are enrolled in any experiment.
///
/// # Errors
/// Fails if the store cannot be read, a record is corrupt, or `visit` fails.
pub fn scan_enrollments(
    view: &dyn StateView,
    slots: SlotRange,
    mut visit: impl FnMut(UserId, Vec<Enrollment>) -> Result<()>,
) -> Result<()> {
    for slot in slots.first..slots.end {
        let prefix = key::prefix(Slot(slot), RecordKind::Enrollments);
        view.scan_prefix(&prefix, &mut |key, value| {
            let (user_id, _) = key::split_id(&key[prefix.len()..])?;
            visit(check_stored_id(UserId::new(user_id))?, decode("list of enrollments", value)?)?;
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(())
}
