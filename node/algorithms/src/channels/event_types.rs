//! What a job's schema says about the type of each training event.

use docent_train::timeline::TimelineEvent;
use docent_types::schema::{HidePolicy, Schema};

const DAY_MS: i64 = 86_400_000;

/// What training needs to know about a positive event type.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventTypeTraits {
    pub(crate) is_purchase: bool,
    pub(crate) counts_as_popular: bool,
    hides: HidePolicy,
}

/// The schema's event types, in the order by which training events refer to them.
#[derive(Clone, Debug)]
pub(crate) struct EventTypeTable(Vec<EventTypeTraits>);

impl EventTypeTable {
    pub(crate) fn new(schema: &Schema) -> EventTypeTable {
        let types = schema.types.iter().map(|(name, declared)| EventTypeTraits {
            is_purchase: schema.is_purchase(name),
            counts_as_popular: declared.counts_as_popular,
            hides: declared.hides,
        });
        EventTypeTable(types.collect())
    }

    /// Returns the traits of an event's type.
    pub(crate) fn of(&self, event: &TimelineEvent) -> EventTypeTraits {
        let unknown = EventTypeTraits { is_purchase: false, counts_as_popular: true, hides: HidePolicy::Never };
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
