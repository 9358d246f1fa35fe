//! Reads a user's history for a query: likes, dislikes, hidden items and recent exposure.
//!
//! A history does not depend on the order of the log: the same set of events gives the same history on any cluster.

use crate::activity::{ActivityEvent, UserActivity};
use crate::context_features::attribute_features;
use crate::exposure::{ImpressionReport, RecentExposureEvents, day_number, window_start_ms};
use crate::fatigue::{self, IgnoredItems};
use crate::meaning::OrderRole;
use crate::signals::aggregate_dislikes;
use crate::user_events::{UserEvent, UserEvents};
use docent_shard::layout::record::check_stored_id;
use docent_shard::{StateView, UserShard};
use docent_types::context::ContextFeature;
use docent_types::error::Result;
use docent_types::query::{EventSignal, HidingEnd, HidingEvent};
use docent_types::schema::Schema;
use docent_types::user::Consent;
use docent_types::visit::EventMoment;
use docent_types::{ItemId, UserId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The aggregate of a user's events on one item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Interaction {
    pub item_id: ItemId,
    /// The weight of the strongest event; always positive.
    pub confidence: f32,
    /// The time of the newest event, in milliseconds since the Unix epoch.
    pub last_ms: i64,
    /// The [session](EventMoment::session) of the newest like.
    pub session: u32,
    /// True if one of the likes is a [purchase](Schema::is_purchase).
    pub is_purchased: bool,
    /// The likes before the newest one, oldest first. There are at most [`Interaction::MAX_EARLIER_LIKES`].
    pub earlier_likes: Vec<EventMoment>,
}

impl Interaction {
    /// The number of an item's earlier likes that are kept. Older ones say little about when the next will come.
    pub const MAX_EARLIER_LIKES: usize = 63;

    /// Returns the interaction of a single event without a session.
    pub fn new(item_id: ItemId, confidence: f32, last_ms: i64) -> Interaction {
        Interaction { item_id, confidence, last_ms, session: 0, is_purchased: false, earlier_likes: Vec::new() }
    }

    /// Aggregates the likes of one item, which must be in chronological order. Returns `None` if there are none.
    pub fn from_likes(item_id: ItemId, likes: impl IntoIterator<Item = LikeEvent>) -> Option<Interaction> {
        let mut likes = likes.into_iter();
        let first = likes.next()?;
        let mut interaction = Interaction::new(item_id, first.weight, first.moment.time_ms);
        interaction.session = first.moment.session;
        interaction.is_purchased = first.is_purchase;
        for like in likes {
            interaction.earlier_likes.push(interaction.newest_moment());
            interaction.confidence = interaction.confidence.max(like.weight);
            interaction.last_ms = like.moment.time_ms;
            interaction.session = like.moment.session;
            interaction.is_purchased |= like.is_purchase;
        }
        let excess = interaction.earlier_likes.len().saturating_sub(Self::MAX_EARLIER_LIKES);
        interaction.earlier_likes.drain(..excess);
        interaction.earlier_likes.shrink_to_fit();
        Some(interaction)
    }

    /// Returns the time and the session of the newest event.
    pub fn newest_moment(&self) -> EventMoment {
        EventMoment { time_ms: self.last_ms, session: self.session }
    }
}

/// One positive event on an item.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LikeEvent {
    pub moment: EventMoment,
    /// The event's [signal](Schema::signal), above 0.
    pub weight: f32,
    pub is_purchase: bool,
}

/// The user data needed for recommendations and fold-in.
#[derive(Clone, Debug, PartialEq)]
pub struct UserHistoryView {
    /// The user's consent flags. The caller must enforce them, because the other fields are filled in regardless.
    pub consent: Consent,
    /// The account that this id is an alias of. The account's history must be used instead of this one.
    pub merged_into: Option<UserId>,
    /// Blocked items, sorted.
    pub blocks: Vec<ItemId>,
    /// Items that the user's events currently exclude from recommendations, sorted.
    pub hidden: Vec<ItemId>,
    /// When the first of the `hidden` items becomes visible again, in milliseconds since the Unix epoch; `i64::MAX` if
    /// never.
    pub hidden_until_ms: i64,
    /// The user's attributes as they are stored.
    pub attributes: BTreeMap<String, String>,
    /// The user's attributes as models use them.
    pub attribute_features: Vec<ContextFeature>,
    /// Likes, sorted by item.
    pub positives: Vec<Interaction>,
    /// Dislikes, sorted by item.
    pub negatives: Vec<Interaction>,
    /// The items that the user's impression events may make fatigued. It is `None` if fatigue is off, or if the user
    /// has no impression event that still counts.
    pub ignored_items: Option<IgnoredItems>,
    /// Empty unless the user has a recent impression event, or a recent like with a recommendation id.
    pub exposure: RecentExposureEvents,
    /// True if the user has refunds, removals or copies of an order. Only then does the history depend on
    /// [`EventInterpretation::products`].
    pub has_refunds: bool,
}

impl Default for UserHistoryView {
    fn default() -> UserHistoryView {
        UserHistoryView {
            consent: Consent::default(),
            merged_into: None,
            blocks: Vec::new(),
            hidden: Vec::new(),
            hidden_until_ms: i64::MAX,
            attributes: BTreeMap::new(),
            attribute_features: Vec::new(),
            positives: Vec::new(),
            negatives: Vec::new(),
            ignored_items: None,
            exposure: RecentExposureEvents::default(),
            has_refunds: false,
        }
    }
}

impl UserHistoryView {
    /// Returns the part of a history that does not come from events, or `None` if the user is unknown.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn read_profile(
        shard: &UserShard,
        view: &dyn StateView,
        user_id: &UserId,
        schema: &Schema,
    ) -> Result<Option<UserHistoryView>> {
        let Some(record) = shard.user_record(view, user_id)? else { return Ok(None) };
        Ok(Some(UserHistoryView {
            consent: record.consent,
            merged_into: record.merged_into().cloned(),
            blocks: shard.blocks(view, user_id)?,
            attribute_features: attribute_features(&record.attributes, schema),
            attributes: record.attributes,
            ..UserHistoryView::default()
        }))
    }

    /// Builds the part of a history that comes from events.
    pub fn from_activity(activity: &UserActivity, interpretation: EventInterpretation<'_>) -> Result<UserHistoryView> {
        let EventInterpretation { schema, now_ms, products } = interpretation;
        let fatigue_threshold = schema.fatigue_threshold();
        let exposure_start_ms = window_start_ms(day_number(now_ms));
        let mut user = UserEvents::new();
        let mut exposure_events = Vec::new();
        for event in activity.events_for_lists() {
            if event.timestamp_ms >= exposure_start_ms
                && let Some(exposure) = event.as_exposure(0)
            {
                exposure_events.push((activity.item_id(event), exposure));
            }
            let fields = HistoryEventFields::new(event, now_ms);
            if !event.is_impression || fatigue_threshold.is_some() || fields.hidden_until_ms.is_some() {
                user.add_from(activity, event, schema, fields);
            }
        }
        user.correct_signals(&|item_id| products.product_of(item_id));

        let mut history = aggregate_by_item(user, fatigue_threshold)?;
        if exposure_events.iter().any(|(_, event)| event.is_impression || event.recommendation != 0) {
            history.exposure = RecentExposureEvents::new(exposure_events)?;
        }
        Ok(history)
    }

    /// Builds a history from events that are not stored.
    pub fn from_signals(signals: &[EventSignal]) -> Result<UserHistoryView> {
        let mut user = UserEvents::new();
        for event in signals {
            let fields = HistoryEventFields {
                order_role: event.is_purchase.then_some(OrderRole::Purchase),
                ..HistoryEventFields::default()
            };
            user.add_signal(event.item_id.as_str(), event.timestamp_ms, event.weight, fields);
        }
        aggregate_by_item(user, None)
    }
}

/// Tells which items are variants of one product. A function implements it, and `fingerprint` is the one for a catalog
/// without variants.
pub trait ProductLookup: Sync {
    /// Returns the fingerprint of the item's product, or of the item itself if it is no variant.
    fn product_of(&self, item_id: &str) -> u64;
}

impl<F: Fn(&str) -> u64 + Sync> ProductLookup for F {
    fn product_of(&self, item_id: &str) -> u64 {
        self(item_id)
    }
}

/// What a reader needs in order to interpret stored events.
#[derive(Clone, Copy)]
pub struct EventInterpretation<'a> {
    /// The schema, which defines what each event type means.
    pub schema: &'a Schema,
    /// The current time in milliseconds since the Unix epoch. It decides whether an event still hides its item.
    pub now_ms: i64,
    /// It decides whether a user who returned one item has kept another of the same product.
    pub products: &'a dyn ProductLookup,
}

/// Reads the user data that a query needs, in one scan of the history; `None` if nothing is stored.
pub fn read_history(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    interpretation: EventInterpretation<'_>,
) -> Result<Option<UserHistoryView>> {
    let Some(profile) = UserHistoryView::read_profile(shard, view, user_id, interpretation.schema)? else {
        return Ok(None);
    };
    let activity = UserActivity::read_all(shard, view, user_id, interpretation.schema)?;
    let history = UserHistoryView::from_activity(&activity, interpretation)?;
    let UserHistoryView { consent, merged_into, blocks, attributes, attribute_features, .. } = profile;
    Ok(Some(UserHistoryView { consent, merged_into, blocks, attributes, attribute_features, ..history }))
}

/// Returns the event that hides an item for the longest time. An event on any variant hides the whole product.
pub fn find_hiding_event(
    activity: &UserActivity,
    item_id: &ItemId,
    interpretation: EventInterpretation<'_>,
) -> Result<Option<HidingEvent>> {
    let EventInterpretation { schema, now_ms, products } = interpretation;
    let product = products.product_of(item_id.as_str());
    let mut user = UserEvents::new();
    let mut event_types = Vec::new();
    for event in activity.events_for_lists() {
        if products.product_of(activity.item_id(event)) == product {
            user.add_from(activity, event, schema, HistoryEventFields::new(event, now_ms));
            event_types.push(activity.event_type(event).to_owned());
        }
    }
    user.correct_signals(&|_| product);

    let mut newest_likes_ms = BTreeMap::new();
    for like in user.events.iter().filter(|event| event.signal > 0.0) {
        let newest_ms = newest_likes_ms.entry(user.item_ids.of(like)).or_insert(like.timestamp_ms);
        *newest_ms = like.timestamp_ms.max(*newest_ms);
    }
    let mut hiding = Vec::new();
    for (event, event_type) in user.events.iter().zip(event_types) {
        let variant = user.item_ids.of(event);
        let until = match hides_until(event, newest_likes_ms.get(variant).copied()) {
            None => continue,
            Some(i64::MAX) if event.fields.order_role == Some(OrderRole::Return) => HidingEnd::Purchase,
            Some(i64::MAX) if event.signal < 0.0 || schema.is_removal(&event_type) => HidingEnd::Like,
            Some(i64::MAX) => HidingEnd::Never,
            Some(until_ms) => HidingEnd::Time(until_ms),
        };
        let item_id = check_stored_id(ItemId::new(variant))?;
        hiding.push(HidingEvent { item_id, event_type, timestamp_ms: event.timestamp_ms, until });
    }
    Ok(hiding.into_iter().max_by_key(|event| (event.until, event.timestamp_ms)))
}

type HistoryEvent = UserEvent<HistoryEventFields>;

#[derive(Default)]
struct HistoryEventFields {
    /// See [`EventMoment::session`].
    session: u32,
    order_role: Option<OrderRole>,
    /// True for an impression event that is recent enough to count towards fatigue.
    is_recent_impression: bool,
    /// `None` unless the event is an impression.
    report: Option<ImpressionReport>,
    /// Until when the event hides its item, if its type currently does.
    hidden_until_ms: Option<i64>,
}

impl HistoryEventFields {
    fn new(event: &ActivityEvent, now_ms: i64) -> HistoryEventFields {
        let age_ms = now_ms.saturating_sub(event.timestamp_ms);
        HistoryEventFields {
            session: event.session,
            order_role: event.order_role(),
            is_recent_impression: event.is_impression && age_ms < fatigue::FADE_END_MS,
            report: event.is_impression.then_some(ImpressionReport {
                list: event.recommendation,
                time_ms: event.timestamp_ms,
                is_from_browser: event.is_from_browser,
            }),
            hidden_until_ms: event.hidden_until(now_ms),
        }
    }
}

/// Returns until when an event hides its item, given the time of the item's newest like.
fn hides_until(event: &HistoryEvent, newest_like_ms: Option<i64>) -> Option<i64> {
    let is_overridden = event.signal < 0.0 && Some(event.timestamp_ms) < newest_like_ms;
    event.fields.hidden_until_ms.filter(|_| !event.is_void && !is_overridden)
}

/// Returns those of an item's likes that are newer than all of its dislikes.
fn unretracted_likes(events: &[HistoryEvent]) -> impl Iterator<Item = LikeEvent> {
    let newest_dislike_ms = events.iter().filter(|event| event.signal < 0.0).map(|event| event.timestamp_ms).max();
    let likes = events.iter().filter(move |event| event.signal > 0.0 && Some(event.timestamp_ms) > newest_dislike_ms);
    likes.map(|event| LikeEvent {
        moment: EventMoment { time_ms: event.timestamp_ms, session: event.fields.session },
        weight: event.signal,
        is_purchase: event.fields.order_role == Some(OrderRole::Purchase),
    })
}

/// Returns the times of the visits in which an item was shown since its newest like, according to its events.
fn ignored_visits(events: &[HistoryEvent], newest_like_ms: Option<i64>) -> Vec<i64> {
    let mut impressions = Vec::from_iter(events.iter().filter_map(|event| Some((event.fields.report?, event))));
    impressions.sort_by_key(|(report, _)| *report);
    impressions.dedup_by(|(later, _), (earlier, _)| later.repeats(earlier));
    let showings = impressions.into_iter().map(|(_, event)| event);
    let ignored =
        showings.filter(|event| event.fields.is_recent_impression && Some(event.timestamp_ms) > newest_like_ms);
    let moments = ignored.map(|event| EventMoment { time_ms: event.timestamp_ms, session: event.fields.session });
    fatigue::visits_of_impressions(moments.collect())
}

/// Returns a history in which only the likes, dislikes, hidden and ignored items are filled in, sorted by item id.
fn aggregate_by_item(user: UserEvents<HistoryEventFields>, fatigue_threshold: Option<u32>) -> Result<UserHistoryView> {
    let mut history = UserHistoryView { has_refunds: user.has_refunds(), ..UserHistoryView::default() };
    let UserEvents { item_ids, mut events, .. } = user;
    events.sort_by(|a, b| {
        let by_item = item_ids.of(a).cmp(item_ids.of(b));
        by_item.then((a.timestamp_ms, a.fields.session).cmp(&(b.timestamp_ms, b.fields.session)))
    });

    for item_events in events.chunk_by(|a, b| item_ids.of(a) == item_ids.of(b)) {
        let likes = item_events.iter().filter(|event| event.signal > 0.0);
        let newest_like_ms = likes.map(|event| event.timestamp_ms).max();
        if let Some(threshold) = fatigue_threshold
            && item_events.iter().any(|event| event.fields.is_recent_impression)
        {
            let ignored_items = history.ignored_items.get_or_insert_default();
            let visit_times = ignored_visits(item_events, newest_like_ms);
            // Visits only fade, so an item below the threshold cannot reach it without a new event.
            if visit_times.len() >= threshold as usize {
                ignored_items.insert(check_stored_id(ItemId::new(item_ids.of(&item_events[0])))?, visit_times);
            }
        }

        let hidden_until_ms = item_events.iter().filter_map(|event| hides_until(event, newest_like_ms)).max();
        let signals = item_events.iter().map(|event| (event.signal, event.timestamp_ms));
        let dislike = aggregate_dislikes(signals);
        if hidden_until_ms.is_none() && newest_like_ms.is_none() && dislike.is_none() {
            continue;
        }

        let item_id = check_stored_id(ItemId::new(item_ids.of(&item_events[0])))?;
        history.positives.extend(Interaction::from_likes(item_id.clone(), unretracted_likes(item_events)));
        if let Some((confidence, last_ms)) = dislike {
            history.negatives.push(Interaction::new(item_id.clone(), confidence, last_ms));
        }
        if let Some(until_ms) = hidden_until_ms {
            history.hidden_until_ms = history.hidden_until_ms.min(until_ms);
            history.hidden.push(item_id);
        }
    }
    Ok(history)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::DAY_MS;

    fn impression(list: u64, time_ms: i64, is_from_browser: bool) -> HistoryEvent {
        let report = Some(ImpressionReport { list, time_ms, is_from_browser });
        let fields = HistoryEventFields { is_recent_impression: true, report, ..HistoryEventFields::default() };
        HistoryEvent {
            item_id_range: 0..0,
            timestamp_ms: time_ms,
            signal: 0.0,
            is_void: false,
            type_number: None,
            is_purchase: false,
            fields,
        }
    }

    #[test]
    fn a_list_adds_one_visit_to_fatigue_whoever_reports_it() {
        let reports = [impression(7, 0, true), impression(7, 10, true), impression(7, DAY_MS, false)];
        assert_eq!(ignored_visits(&reports, None), [0]);
        assert!(ignored_visits(&reports, Some(5)).is_empty(), "a report after the click is no new visit");
        assert_eq!(ignored_visits(&[impression(7, 0, true), impression(8, 10, false)], None), [0, 10]);
    }
}
