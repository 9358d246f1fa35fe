//! What a job's schema says about the type of each training event.

use docent_feedback::attribution::AttributionWindow;
use docent_train::timeline::TimelineEvent;
use docent_types::DAY_MS;
use docent_types::schema::{HidePolicy, Schema};

/// What training needs to know about a positive event type.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventTypeTraits {
    pub(crate) is_purchase: bool,
    pub(crate) is_goal: bool,
    pub(crate) counts_as_popular: bool,
    /// Whether its likes count for the trends that the ranker reads.
    pub(crate) makes_trends: bool,
    /// The probability that such a like leads to the goal, above 0 and at most 1.
    pub(crate) goal_weight: f32,
    hides: HidePolicy,
}

/// The schema's event types, in the order by which training events refer to them.
#[derive(Clone, Debug)]
pub(crate) struct EventTypeTable(Vec<EventTypeTraits>);

impl EventTypeTable {
    /// Returns the table in which every type is the goal.
    pub(crate) fn new(schema: &Schema) -> EventTypeTable {
        let types = schema.types.iter().map(|(name, declared)| EventTypeTraits {
            is_purchase: schema.is_purchase(name),
            is_goal: true,
            counts_as_popular: declared.counts_as_popular,
            makes_trends: declared.counts_as_popular,
            goal_weight: 1.0,
            hides: declared.hides,
        });
        EventTypeTable(types.collect())
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut EventTypeTraits> {
        self.0.iter_mut()
    }

    pub(crate) fn goal_weights(&self) -> Vec<f32> {
        self.0.iter().map(|traits| traits.goal_weight).collect()
    }

    /// Returns how much a like counts: as much as the best that `events` show its user to have done with the item
    /// since.
    pub(crate) fn goal_weight_of(&self, like: &TimelineEvent, events: &[TimelineEvent]) -> f32 {
        let own_weight = self.of(like).goal_weight;
        if own_weight == 1.0 {
            return own_weight;
        }
        let of_item = events.iter().filter(|event| event.item == like.item);
        let later = of_item.filter(|event| AttributionWindow::DEFAULT.covers(like.timestamp_ms, event.timestamp_ms));
        later.map(|event| self.of(event).goal_weight).fold(own_weight, f32::max)
    }

    /// Returns the traits of an event's type.
    pub(crate) fn of(&self, event: &TimelineEvent) -> EventTypeTraits {
        let unknown = EventTypeTraits {
            is_purchase: false,
            is_goal: true,
            counts_as_popular: true,
            makes_trends: true,
            goal_weight: 1.0,
            hides: HidePolicy::Never,
        };
        self.0.get(usize::from(event.details.event_type)).copied().unwrap_or(unknown)
    }

    /// Returns true if an event still hides its item from its user at `now_ms`.
    pub(crate) fn hides_at(&self, event: &TimelineEvent, now_ms: i64) -> bool {
        match self.of(event).hides {
            HidePolicy::Never => false,
            HidePolicy::Always => true,
            HidePolicy::Days(days) => now_ms < event.timestamp_ms.saturating_add(i64::from(days) * DAY_MS),
        }
    }
}
