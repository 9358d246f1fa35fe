//! Reads a user's history for a query: likes, dislikes, hidden items and recent exposure.
//!
//! A history does not depend on the order of the log: the same set of events gives the same history on any cluster.

use crate::context_features::attribute_features;
use crate::exposure::{ExposureEvent, RecentExposureEvents, day_number, window_start_ms};
use crate::fatigue::{self, IgnoredItems};
use crate::signals::{LikeStrengths, aggregate_dislikes};
use docent_placement::hash::fingerprint;
use docent_shard::layout::key::RecordKind;
use docent_shard::layout::record::{EventRecord, check_stored_id, decode};
use docent_shard::{StateView, UserShard};
use docent_types::context::ContextFeature;
use docent_types::error::Result;
use docent_types::query::EventSignal;
use docent_types::schema::{FeedbackKind, Schema};
use docent_types::user::Consent;
use docent_types::visit::EventMoment;
use docent_types::{ItemId, UserId};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The aggregate of a user's events on one item.
#[derive(Clone, Debug, PartialEq)]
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
    /// False if the user has more events than the reader's limit. `hidden`, `positives` and `negatives` are then empty.
    pub is_complete: bool,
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
            is_complete: false,
        }
    }
}

impl UserHistoryView {
    /// Builds a history from events that are not stored.
    pub fn from_signals(signals: &[EventSignal]) -> Result<UserHistoryView> {
        let mut aggregator = HistoryAggregator::default();
        for event in signals {
            let item_id_range = aggregator.push_item_id(event.item_id.as_str());
            aggregator.events.push(HistoryEvent {
                item_id_range,
                signal: event.weight,
                timestamp_ms: event.timestamp_ms,
                session: 0,
                is_purchase: event.is_purchase,
                is_recent_impression: false,
                hidden_until_ms: None,
            });
        }
        aggregator.finish()
    }
}

/// What a reader needs in order to interpret stored events.
#[derive(Clone, Copy, Debug)]
pub struct EventInterpretation<'a> {
    /// The schema, which defines what each event type means.
    pub schema: &'a Schema,
    /// The current time in milliseconds since the Unix epoch. It decides whether an event still hides its item.
    pub now_ms: i64,
}

/// Reads the user data that a query needs, in one scan of the history; `None` if nothing is stored.
pub fn read_history(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    interpretation: EventInterpretation<'_>,
) -> Result<Option<UserHistoryView>> {
    read_bounded_history(shard, view, user_id, interpretation, usize::MAX)
}

/// Like [`read_history`], but stops reading after `max_events` events. A user who has more gets a result without
/// interactions and with [`UserHistoryView::is_complete`] false.
pub fn read_bounded_history(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    interpretation: EventInterpretation<'_>,
    max_events: usize,
) -> Result<Option<UserHistoryView>> {
    let Some(record) = shard.user_record(view, user_id)? else { return Ok(None) };
    let fatigue_threshold = interpretation.schema.fatigue_threshold();
    let mut aggregator = HistoryAggregator { fatigue_threshold, ..HistoryAggregator::default() };
    let mut is_complete = true;
    view.scan_prefix(&shard.key(RecordKind::Event, user_id), &mut |_, value| {
        if aggregator.events.len() >= max_events {
            is_complete = false;
            return Ok(ControlFlow::Break(()));
        }
        aggregator.add(&decode("event", value)?, interpretation);
        Ok(ControlFlow::Continue(()))
    })?;

    let interactions = if is_complete { aggregator.finish()? } else { UserHistoryView::default() };
    Ok(Some(UserHistoryView {
        consent: record.consent,
        merged_into: record.merged_into().cloned(),
        blocks: shard.blocks(view, user_id)?,
        attribute_features: attribute_features(&record.attributes, interpretation.schema),
        attributes: record.attributes,
        is_complete,
        ..interactions
    }))
}

/// Aggregates one user's events by item. Item ids share one buffer, which avoids an allocation for each event.
#[derive(Default)]
struct HistoryAggregator {
    item_id_buffer: String,
    events: Vec<HistoryEvent>,
    strengths: LikeStrengths,
    /// The recent impressions and likes. An item's number is the index of the same event in `events`.
    exposure_events: Vec<ExposureEvent>,
    /// See [`Schema::fatigue_threshold`].
    fatigue_threshold: Option<u32>,
}

struct HistoryEvent {
    item_id_range: std::ops::Range<usize>,
    signal: f32,
    timestamp_ms: i64,
    /// See [`EventMoment::session`].
    session: u32,
    is_purchase: bool,
    /// True for an impression event that is recent enough to count towards fatigue.
    is_recent_impression: bool,
    /// Until when the event hides its item, if it currently does.
    hidden_until_ms: Option<i64>,
}

/// Returns those of an item's likes that are newer than all of its dislikes.
fn unretracted_likes(events: &[HistoryEvent]) -> impl Iterator<Item = LikeEvent> {
    let newest_dislike_ms = events.iter().filter(|event| event.signal < 0.0).map(|event| event.timestamp_ms).max();
    let likes = events.iter().filter(move |event| event.signal > 0.0 && Some(event.timestamp_ms) > newest_dislike_ms);
    likes.map(|event| LikeEvent {
        moment: EventMoment { time_ms: event.timestamp_ms, session: event.session },
        weight: event.signal,
        is_purchase: event.is_purchase,
    })
}

/// Returns the times of the visits in which an item was shown since its newest like, according to its events.
fn ignored_visits(events: &[HistoryEvent], newest_like_ms: Option<i64>) -> Vec<i64> {
    let ignored = events.iter().filter(|event| event.is_recent_impression && Some(event.timestamp_ms) > newest_like_ms);
    let moments = ignored.map(|event| EventMoment { time_ms: event.timestamp_ms, session: event.session });
    fatigue::visits_of_impressions(moments.collect())
}

impl HistoryAggregator {
    /// Appends an item id to the shared buffer and returns its byte range.
    fn push_item_id(&mut self, item_id: &str) -> std::ops::Range<usize> {
        let start = self.item_id_buffer.len();
        self.item_id_buffer.push_str(item_id);
        start..self.item_id_buffer.len()
    }

    fn add(&mut self, event: &EventRecord<'_>, interpretation: EventInterpretation<'_>) {
        let event_type = interpretation.schema.types.get(event.event_type);
        let item_id_range = self.push_item_id(event.item_id);
        let is_impression = event_type.is_some_and(|event_type| event_type.meaning == FeedbackKind::Impression);
        let age_ms = interpretation.now_ms.saturating_sub(event.timestamp_ms);
        if event.timestamp_ms >= window_start_ms(day_number(interpretation.now_ms)) {
            let index = self.events.len() as u32;
            self.exposure_events.extend(ExposureEvent::new(event, index, interpretation.schema));
        }
        self.strengths.add(self.events.len(), event, interpretation.schema);
        self.events.push(HistoryEvent {
            item_id_range,
            signal: event_type.map_or(0.0, |event_type| event_type.signal(event.value)),
            timestamp_ms: event.timestamp_ms,
            session: event.session_id.map_or(0, |id| (fingerprint(id) as u32).max(1)),
            is_purchase: interpretation.schema.is_purchase(event.event_type),
            is_recent_impression: is_impression && age_ms < fatigue::FADE_END_MS,
            hidden_until_ms: event_type
                .and_then(|event_type| event_type.hidden_until(event.value, event.timestamp_ms, interpretation.now_ms)),
        });
    }

    /// Returns a history in which only the likes, dislikes, hidden and ignored items are filled in, sorted by item id.
    fn finish(self) -> Result<UserHistoryView> {
        let HistoryAggregator { item_id_buffer, mut events, strengths, exposure_events, fatigue_threshold } = self;
        for (index, factor) in strengths.into_factors() {
            events[index].signal *= factor;
        }
        let item_id_str = |event: &HistoryEvent| &item_id_buffer[event.item_id_range.clone()];
        let mut history = UserHistoryView::default();
        if exposure_events.iter().any(|event| event.is_impression || event.recommendation != 0) {
            let with_ids = exposure_events.into_iter().map(|event| (item_id_str(&events[event.item as usize]), event));
            history.exposure = RecentExposureEvents::new(with_ids.collect())?;
        }
        events.sort_by(|a, b| {
            let by_item = item_id_str(a).cmp(item_id_str(b));
            by_item.then((a.timestamp_ms, a.session).cmp(&(b.timestamp_ms, b.session)))
        });

        for item_events in events.chunk_by(|a, b| item_id_str(a) == item_id_str(b)) {
            let likes = item_events.iter().filter(|event| event.signal > 0.0);
            let newest_like_ms = likes.map(|event| event.timestamp_ms).max();
            if let Some(threshold) = fatigue_threshold
                && item_events.iter().any(|event| event.is_recent_impression)
            {
                let ignored_items = history.ignored_items.get_or_insert_default();
                let visit_times = ignored_visits(item_events, newest_like_ms);
                // Visits only fade, so an item below the threshold cannot reach it without a new event.
                if visit_times.len() >= threshold as usize {
                    ignored_items.insert(check_stored_id(ItemId::new(item_id_str(&item_events[0])))?, visit_times);
                }
            }

            // A dislike stops hiding its item once a later like has overridden it.
            let hidden_until_ms = item_events
                .iter()
                .filter(|event| event.signal >= 0.0 || Some(event.timestamp_ms) >= newest_like_ms)
                .filter_map(|event| event.hidden_until_ms)
                .max();

            let signals = item_events.iter().map(|event| (event.signal, event.timestamp_ms));
            let dislike = aggregate_dislikes(signals);
            if hidden_until_ms.is_none() && newest_like_ms.is_none() && dislike.is_none() {
                continue;
            }

            let item_id = check_stored_id(ItemId::new(item_id_str(&item_events[0])))?;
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
}
