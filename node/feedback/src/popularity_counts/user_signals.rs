//! Reads what each user contributes to the counts of likes and of exposure.

use super::{TimedFeedback, UserItemSignal};
use crate::attribution::{AttributableEvent, AttributionWindow, attribute};
use crate::exposure::{ExposureEvent, GoalEvent, UserExposureCounts, window_start_ms};
use crate::meaning::{ClassifiedEvent, OrderTypes};
use crate::orders::{OrderEvent, RefundEffects, UserOrders};
use crate::signals::{DepthEvidence, history_depth};
use crate::user_events::scan_user_events;
use docent_placement::hash::fingerprint;
use docent_shard::layout::key::{self, RecordKind};
use docent_shard::layout::record::{EventRecord, check_stored_id, decode};
use docent_shard::users::early_refunds::EarlyRefunds;
use docent_shard::users::enrollments::FULL_CONSENT;
use docent_shard::{StateView, UserShard};
use docent_types::burst::HistoryDepth;
use docent_types::goal::EventTypeRoles;
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::schema::Schema;
use docent_types::{Keyspace, Result, SlotRange, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// Reads the signals of users. Items are identified by the numbers that the caller's `item_number` assigns to their ids,
/// and the variants of a product must share one.
///
/// All methods fail if the store cannot be read or a record is corrupt.
#[derive(Clone, Copy)]
pub struct SignalReader<'a> {
    pub shard: UserShard,
    pub schema: &'a Schema,
    pub roles: &'a EventTypeRoles,
}

/// One user's signals.
#[derive(Debug, Default)]
pub struct UserSignals {
    /// In ascending order of item number.
    pub items: Vec<(u32, UserItemSignal)>,
    /// False for an alias, and after any opt-out.
    may_count_exposure: bool,
    exposure_events: Vec<ExposureEvent>,
    goals: Vec<GoalEvent>,
}

/// The result of [`SignalReader::read_change`].
#[derive(Debug)]
pub struct SignalChange {
    pub old: UserSignals,
    pub new: UserSignals,
}

/// The result of [`SignalReader::scan`].
#[derive(Debug, Default)]
pub struct ScannedUsers {
    /// The number of users who have events.
    pub user_count: u64,
    /// The users, with or without events, for whom [`UserSignals::into_exposure_counts`] may find something.
    pub with_exposure: BTreeSet<UserId>,
}

impl SignalReader<'_> {
    /// Returns one user's signals.
    pub fn read_user(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        item_number: &mut dyn FnMut(&str) -> u32,
    ) -> Result<UserSignals> {
        let mut user = self.read_events(view, user_id, &mut |event| item_number(event.item_id))?;
        Ok(user.signals_through(u64::MAX))
    }

    /// Returns one user's signals without and with the events whose sequence numbers exceed `old_sequence`, from
    /// a single scan. `item_number` is also told whether the event is one of those.
    pub fn read_change(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        old_sequence: u64,
        item_number: &mut dyn FnMut(&str, bool) -> u32,
    ) -> Result<SignalChange> {
        let mut user = self.read_events(view, user_id, &mut |event| {
            item_number(event.item_id, event.sequence.log_index > old_sequence)
        })?;
        let new = user.signals_through(u64::MAX);
        let old = user.signals_through(old_sequence);
        Ok(SignalChange { old, new })
    }

    fn read_events(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        item_number: &mut dyn FnMut(&EventRecord<'_>) -> u32,
    ) -> Result<CountedUser> {
        let mut user = CountedUser::default();
        let Some(record) = self.shard.user_record(view, user_id)? else { return Ok(user) };
        user.may_count_exposure = record.consent == FULL_CONSENT && record.merged_into().is_none();
        let early_refunds = self.shard.early_refunds(&record);
        scan_user_events(&self.shard, view, user_id, self.schema, usize::MAX, |event| {
            user.orders.add(user.events.len(), OrderEvent::new(event, &early_refunds));
            user.events.push(CountedEvent::new(event, item_number(event.record), self.schema, self.roles));
        })?;
        Ok(user)
    }

    /// Visits each pair of a user in `slots` and an item on which that user has events. Events before
    /// `exposure_since_ms` are no sign of exposure.
    pub fn scan(
        &self,
        view: &dyn StateView,
        slots: SlotRange,
        exposure_since_ms: i64,
        item_number: &mut dyn FnMut(&str) -> u32,
        visit: &mut dyn FnMut(u32, UserItemSignal),
    ) -> Result<ScannedUsers> {
        let mut scanned = ScannedUsers::default();
        let mut user = CurrentUser::default();
        let mut early_refunds_by_user = BTreeMap::new();
        let (from, to) = key::slot_bounds(Keyspace::Users, slots);
        view.scan(&from, Some(&to), &mut |key, value| {
            let Some(parsed) = key::parse(key) else {
                return Ok(ControlFlow::Continue(()));
            };
            match parsed.kind {
                // Within a slot, all user records sort before the first event.
                RecordKind::User => {
                    let early_refunds = self.shard.decode_early_refunds(value)?;
                    if !early_refunds.is_empty() {
                        early_refunds_by_user.insert(parsed.suffix.to_vec(), early_refunds);
                    }
                }
                RecordKind::RecommendationWindow => {
                    scanned.with_exposure.insert(user_of_key(parsed.suffix)?);
                }
                RecordKind::Event => {
                    if user.key.is_empty() || !parsed.suffix.starts_with(&user.key) {
                        user.finish(visit);
                        scanned.user_count += 1;
                        let (_, event_id) = key::split_id(parsed.suffix)?;
                        user.key.extend_from_slice(&parsed.suffix[..parsed.suffix.len() - event_id.len()]);
                        user.early_refunds = early_refunds_by_user.remove(&user.key).unwrap_or_default();
                    }
                    let record: EventRecord<'_> = decode("event", value)?;
                    let event = ClassifiedEvent::new(&record, self.schema, OrderTypes::Preference);
                    let counted = PopularityEvent::new(&event, item_number(record.item_id), self.roles);
                    let shows_exposure = event.is_impression() || counted.list.is_some();
                    if !user.has_exposure && shows_exposure && record.timestamp_ms >= exposure_since_ms {
                        user.has_exposure = true;
                        scanned.with_exposure.insert(user_of_key(parsed.suffix)?);
                    }
                    user.orders.add(user.events.len(), OrderEvent::new(&event, &user.early_refunds));
                    user.events.push(counted);
                }
                _ => {}
            }
            Ok(ControlFlow::Continue(()))
        })?;
        user.finish(visit);
        Ok(scanned)
    }
}

impl UserSignals {
    /// Counts the user's exposure on the day `today`. It is empty for an alias, and after any opt-out. `lists` must be
    /// the user's stored ones since [`window_start_ms`], and `item_number` must number items as it did for the signals.
    pub fn into_exposure_counts(
        self,
        lists: &[StoredRecommendation],
        today: i32,
        item_number: &mut dyn FnMut(&str) -> u32,
    ) -> UserExposureCounts {
        let since_ms = window_start_ms(today);
        let mut recent_events = self.exposure_events.iter().filter(|event| event.time_ms >= since_ms);
        let has_exposure =
            !lists.is_empty() || recent_events.any(|event| event.is_impression || event.recommendation != 0);
        if !has_exposure || !self.may_count_exposure {
            return UserExposureCounts::default();
        }

        // All signals of a user have the same depth.
        let is_established = self.items.first().is_some_and(|(_, signal)| signal.depth == HistoryDepth::Established);
        UserExposureCounts::new(&self.exposure_events, self.goals, lists, is_established, today, item_number)
    }
}

/// The user whom a full scan is reading. The buffers are reused from user to user.
#[derive(Default)]
struct CurrentUser {
    /// The id as encoded in keys. It includes the terminator, so it is not a prefix of any other user's keys.
    key: Vec<u8>,
    early_refunds: EarlyRefunds,
    has_exposure: bool,
    events: Vec<PopularityEvent>,
    orders: UserOrders,
}

impl CurrentUser {
    /// Visits the user's signals, and empties the buffers.
    fn finish(&mut self, visit: &mut dyn FnMut(u32, UserItemSignal)) {
        if self.orders.has_refunds() {
            let refunds = self.orders.match_refunds(&|index| self.events[index].item.into());
            for (index, event) in self.events.iter_mut().enumerate() {
                *event = event.after_refunds(index, &refunds);
            }
        }
        visit_item_signals(&mut self.events, visit);
        self.key.clear();
        self.has_exposure = false;
        self.events.clear();
        self.orders.clear();
    }
}

/// All events of one user, for the counts of likes and of exposure.
#[derive(Default)]
struct CountedUser {
    may_count_exposure: bool,
    events: Vec<CountedEvent>,
    orders: UserOrders,
}

impl CountedUser {
    /// Returns the signals of the events up to a sequence number, which must not rise from call to call.
    fn signals_through(&mut self, max_sequence: u64) -> UserSignals {
        self.orders.retain(|index| self.events[index].sequence <= max_sequence);
        let refunds = self.orders.match_refunds(&|index| self.events[index].popularity.item.into());
        let mut signals = UserSignals { may_count_exposure: self.may_count_exposure, ..UserSignals::default() };
        let mut popularity_events = Vec::with_capacity(self.events.len());
        for (index, event) in self.events.iter().enumerate().filter(|(_, event)| event.sequence <= max_sequence) {
            signals.exposure_events.extend(event.exposure);
            popularity_events.push(event.popularity.after_refunds(index, &refunds));
            if event.is_goal && !refunds.void_events.contains(&index) {
                let net_value = event.goal_value.and_then(|value| refunds.net_value(index, value.into()));
                signals.goals.push(GoalEvent::new(event.popularity.item, event.popularity.timestamp_ms, net_value));
            }
        }
        visit_item_signals(&mut popularity_events, &mut |item, signal| signals.items.push((item, signal)));
        signals
    }
}

/// What one event means for the counts of likes and of exposure.
struct CountedEvent {
    sequence: u64,
    popularity: PopularityEvent,
    exposure: Option<ExposureEvent>,
    is_goal: bool,
    /// The event's value, if values are the goal.
    goal_value: Option<f32>,
}

impl CountedEvent {
    fn new(event: &ClassifiedEvent<'_>, item: u32, schema: &Schema, roles: &EventTypeRoles) -> CountedEvent {
        let record = event.record;
        // A goal needs no signed id, because it counts only after a click that has one.
        let has_goal_type = event.is_like() && roles.is_goal(schema, record.event_type);
        let needs_value = has_goal_type && schema.is_value_goal(record.event_type);
        let goal_value = record.value.filter(|value| needs_value && *value > 0.0);
        CountedEvent {
            sequence: record.sequence.log_index,
            popularity: PopularityEvent::new(event, item, roles),
            exposure: if record.counts_for_rates() { ExposureEvent::new(event, item) } else { None },
            is_goal: if needs_value { goal_value.is_some() } else { has_goal_type },
            goal_value,
        }
    }
}

/// The fields of an event that popularity depends on.
#[derive(Clone, Copy)]
struct PopularityEvent {
    item: u32,
    /// For a purchase or a dislike, the fingerprint of the item's own id. The variants of a product share their `item`.
    variant: u64,
    timestamp_ms: i64,
    /// See [`EventRecord::trusted_time_ms`].
    trusted_time_ms: Option<i64>,
    is_from_browser: bool,
    /// `Some(true)` for a like, `Some(false)` for a dislike, and `None` for an event that counts as neither.
    is_like: Option<bool>,
    /// True for any like or dislike, also of a type that does not count towards popularity.
    is_feedback: bool,
    is_purchase: bool,
    /// See [`ClassifiedEvent::clicked_list`].
    list: Option<u64>,
    /// See [`EventTypeRoles::makes_trends`].
    makes_trends: bool,
}

impl PopularityEvent {
    fn new(event: &ClassifiedEvent<'_>, item: u32, roles: &EventTypeRoles) -> PopularityEvent {
        let record = event.record;
        let is_dislike = event.signal < 0.0;
        let is_like = if is_dislike {
            Some(false)
        } else if event.counts_as_popular() {
            Some(true)
        } else {
            None
        };
        PopularityEvent {
            item,
            variant: if is_dislike || event.is_purchase() { fingerprint(record.item_id) } else { 0 },
            timestamp_ms: record.timestamp_ms,
            trusted_time_ms: record.trusted_time_ms(),
            is_from_browser: record.is_from_browser(),
            is_like,
            is_feedback: is_like.is_some() || event.is_like(),
            is_purchase: event.is_purchase(),
            list: event.clicked_list(),
            makes_trends: roles.makes_trends(record.event_type),
        }
    }

    /// Returns what remains of the event at `index`. One that is no longer feedback may still be a click.
    fn after_refunds(self, index: usize, refunds: &RefundEffects) -> PopularityEvent {
        let is_retracted = self.is_like == Some(true) && refunds.returned_products.contains(&self.item.into());
        if is_retracted || refunds.void_events.contains(&index) {
            return PopularityEvent { is_like: None, is_feedback: false, ..self };
        }
        self
    }

    fn depth_evidence(&self) -> DepthEvidence {
        let PopularityEvent { item, trusted_time_ms, is_feedback, is_from_browser, .. } = *self;
        DepthEvidence { item, trusted_time_ms, is_feedback, is_from_browser }
    }
}

fn user_of_key(suffix: &[u8]) -> Result<UserId> {
    let (user_id, _) = key::split_id(suffix)?;
    check_stored_id(UserId::new(user_id))
}

/// Aggregates one user's events by item, and visits each aggregate.
fn visit_item_signals(events: &mut [PopularityEvent], visit: &mut dyn FnMut(u32, UserItemSignal)) {
    events.sort_unstable_by_key(|event| event.item);
    let depth = history_depth(events, PopularityEvent::depth_evidence);
    for item_events in events.chunk_by(|a, b| a.item == b.item) {
        let signal =
            UserItemSignal { event_count: item_events.len() as u64, feedback: timed_feedback(item_events), depth };
        visit(item_events[0].item, signal);
    }
}

/// Returns the feedback in one user's events on one item.
fn timed_feedback(events: &[PopularityEvent]) -> Option<TimedFeedback> {
    let newest_like_ms = timestamps_ms(events, true).max();
    let newest_dislike_ms = timestamps_ms(events, false).max();
    if newest_like_ms > newest_dislike_ms || keeps_a_variant(events) {
        Some(TimedFeedback::Like {
            first_ms: timestamps_ms(events, true).min()?,
            newest_ms: newest_like_ms?,
            organic_ms: newest_organic_like_ms(events),
        })
    } else {
        Some(TimedFeedback::Dislike { newest_ms: newest_dislike_ms? })
    }
}

/// See [`super::BucketCounts::organic_likes`].
fn newest_organic_like_ms(events: &[PopularityEvent]) -> Option<i64> {
    let mut credited = BTreeSet::new();
    if events.iter().any(|event| event.list.is_some()) {
        let mut attributable = Vec::new();
        for (index, &PopularityEvent { timestamp_ms, is_like, is_purchase, list, .. }) in events.iter().enumerate() {
            if is_like == Some(true) || list.is_some() {
                attributable.push(AttributableEvent { index, product: 0, timestamp_ms, is_purchase, list });
            }
        }
        credited.extend(attribute(attributable, AttributionWindow::DEFAULT).iter().map(|credit| credit.event));
    }
    let likes = events.iter().enumerate().filter(|(_, event)| event.is_like == Some(true) && event.makes_trends);
    likes.filter(|(index, _)| !credited.contains(index)).map(|(_, like)| like.timestamp_ms).max()
}

/// Returns true if the user has bought a variant and has not rejected it since. Whoever dislikes one colour and keeps
/// another likes the product.
fn keeps_a_variant(events: &[PopularityEvent]) -> bool {
    let mut newest_by_variant = BTreeMap::new();
    for event in events {
        let Some(is_like) = event.is_like.filter(|is_like| event.is_purchase || !is_like) else { continue };
        // A dislike wins a tie.
        let time_and_is_dislike = (event.timestamp_ms, !is_like);
        let newest = newest_by_variant.entry(event.variant).or_insert(time_and_is_dislike);
        *newest = time_and_is_dislike.max(*newest);
    }
    newest_by_variant.values().any(|(_, is_dislike)| !is_dislike)
}

/// Returns the times of the likes, or of the dislikes.
fn timestamps_ms(events: &[PopularityEvent], is_like: bool) -> impl Iterator<Item = i64> {
    events.iter().filter(move |event| event.is_like == Some(is_like)).map(|event| event.timestamp_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::popularity_counts::tests::{NOW, time_ms};
    use crate::popularity_counts::{BucketLayout, PopularityCounts};

    /// Counts one user's events, each a period and whether it is a like. Returns the start, likes, dislikes and first
    /// likes of each bucket.
    fn count(events: &[(i32, Option<bool>)]) -> Vec<[i32; 4]> {
        let mut user_events = Vec::new();
        for &(period, is_like) in events {
            user_events.push(PopularityEvent {
                item: 7,
                variant: 0,
                timestamp_ms: time_ms(period),
                trusted_time_ms: Some(time_ms(period)),
                makes_trends: true,
                is_from_browser: false,
                is_like,
                is_feedback: is_like.is_some(),
                is_purchase: false,
                list: None,
            });
        }
        let mut counts = PopularityCounts::default();
        visit_item_signals(&mut user_events, &mut |_, signal| {
            counts.add_signal(signal, BucketLayout::at(time_ms(NOW)))
        });
        assert_eq!(counts.event_count, events.len() as i64);
        counts.buckets.iter().map(|bucket| [bucket.start, bucket.likes, bucket.dislikes, bucket.first_likes]).collect()
    }

    #[test]
    fn a_user_counts_once_per_item_at_the_time_of_the_newest_signal() {
        assert_eq!(count(&[(NOW, Some(true)); 5_000]), [[NOW, 1, 0, 1]]);
        assert_eq!(count(&[(NOW - 3, Some(true)), (NOW, Some(true))]), [[NOW - 3, 0, 0, 1], [NOW, 1, 0, 0]]);
        assert_eq!(count(&[(NOW - 3, Some(true)), (NOW - 1, Some(false))]), [[NOW - 1, 0, 1, 0]]);
        assert_eq!(count(&[(NOW - 1, Some(true)), (NOW - 3, Some(false))]), [[NOW - 1, 1, 0, 1]]);
        assert_eq!(count(&[(NOW, Some(true)), (NOW, Some(false))]), [[NOW, 0, 1, 0]]);
        assert!(count(&[(NOW, None)]).is_empty(), "an impression should count as neither a like nor a dislike");
    }
}
