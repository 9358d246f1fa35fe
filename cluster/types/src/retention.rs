//! Retention periods of events, and the progress of the passes in which a shard's leader deletes the expired ones.

use crate::DAY_MS;
use crate::click_model::EXPOSURE_DAYS;
use crate::codec::FieldSince35;
use crate::error::{Error, Result};
use crate::experiment::DEFAULT_REFUND_TYPES;
use crate::goal::ATTRIBUTION_WINDOW_MS;
use crate::schema::defaults::{IMPRESSION_TYPES, PURCHASE_TYPES};
use crate::schema::{EventType, FeedbackKind, HidePolicy, Schema};
use crate::shard::SLOTS;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The longest retention period in days: a hundred years.
pub const MAX_KEEP_DAYS: u32 = 36_500;

/// The lifetime of the cookie in which the script tag keeps a visitor's id.
const VISITOR_KEEP_MS: i64 = 180 * DAY_MS;

/// The time from the start of one pass over a shard to the start of the next: six hours.
const PASS_INTERVAL_MS: i64 = DAY_MS / 4;

/// The retention periods of a schema, in days.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRetention {
    /// The event types that have a period of their own.
    pub days_by_type: BTreeMap<String, u32>,
    /// The period of all other types, declared or not.
    pub default_days: Option<u32>,
}

impl EventRetention {
    /// Collects the retention periods of `schema`.
    pub fn from_schema(schema: &Schema) -> EventRetention {
        let periods = schema.types.iter().filter_map(|(name, declared)| Some((name.clone(), declared.keep_days?)));
        EventRetention { days_by_type: periods.collect(), default_days: schema.default_keep_days }
    }

    /// Returns true if events of some type expire.
    pub fn is_enabled(&self) -> bool {
        self.default_days.is_some() || !self.days_by_type.is_empty()
    }

    /// Returns true if an event is older than its type's period at `now_ms`. Both times are in milliseconds since 1970.
    pub fn is_expired(&self, event_type: &str, timestamp_ms: i64, now_ms: i64) -> bool {
        self.keep_days(event_type).is_some_and(|days| timestamp_ms < now_ms.saturating_sub(i64::from(days) * DAY_MS))
    }

    /// Returns true if some type is kept for a shorter time than under `old`.
    pub fn is_shorter_than(&self, old: &EventRetention) -> bool {
        let mut named_types = self.days_by_type.keys().chain(old.days_by_type.keys());
        is_shorter(self.default_days, old.default_days)
            || named_types.any(|name| is_shorter(self.keep_days(name), old.keep_days(name)))
    }

    fn keep_days(&self, event_type: &str) -> Option<u32> {
        self.days_by_type.get(event_type).copied().or(self.default_days)
    }
}

/// What a collection deletes without any retention period: old impressions, anonymous visitors who will not return, and
/// users who have nothing left. It never applies to imported events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutomaticExpiry {
    impression_types: BTreeSet<String>,
    impression_keep_ms: i64,
    /// The types of orders, of the goal, and with a period of their own. One such event keeps its visitor.
    protected_types: BTreeSet<String>,
    visitor_keep_ms: i64,
}

impl AutomaticExpiry {
    /// Returns `None` if the schema has it turned off.
    pub fn from_schema(schema: &Schema) -> Option<AutomaticExpiry> {
        if !schema.has_automatic_expiry {
            return None;
        }
        // Only the built-in names count. Otherwise whoever may change a type's meaning could delete its events.
        let plain_impression = EventType::new(FeedbackKind::Impression, HidePolicy::Never);
        let impression_types = IMPRESSION_TYPES
            .into_iter()
            .filter(|name| schema.types.get(*name).is_none_or(|declared| *declared == plain_impression));
        let read_days = EXPOSURE_DAYS.max(schema.recommendation_keep_days());

        let mut protected_types = BTreeSet::from_iter(schema.purchase_types());
        protected_types.extend(PURCHASE_TYPES.map(str::to_owned));
        protected_types.extend(DEFAULT_REFUND_TYPES.map(str::to_owned));
        protected_types.extend(schema.goal.iter().map(|goal| goal.trim_end_matches(".value").to_owned()));
        protected_types.extend(EventRetention::from_schema(schema).days_by_type.into_keys());
        Some(AutomaticExpiry {
            impression_types: impression_types.map(str::to_owned).collect(),
            impression_keep_ms: i64::from(read_days) * DAY_MS + ATTRIBUTION_WINDOW_MS,
            protected_types,
            visitor_keep_ms: VISITOR_KEEP_MS,
        })
    }

    /// Returns true for an impression that neither click rates, fatigue nor stored lists read at `now_ms`.
    pub fn is_old_impression(&self, event_type: &str, timestamp_ms: i64, now_ms: i64) -> bool {
        timestamp_ms < now_ms.saturating_sub(self.impression_keep_ms) && self.impression_types.contains(event_type)
    }

    /// Returns true if an anonymous visitor with such an event keeps their history at `now_ms`.
    pub fn keeps_visitor(&self, event_type: &str, timestamp_ms: i64, now_ms: i64) -> bool {
        timestamp_ms >= now_ms.saturating_sub(self.visitor_keep_ms) || self.protected_types.contains(event_type)
    }

    fn deletes_more_than(&self, old: &AutomaticExpiry) -> bool {
        !self.impression_types.is_subset(&old.impression_types)
            || self.impression_keep_ms < old.impression_keep_ms
            || !self.protected_types.is_superset(&old.protected_types)
    }
}

impl Schema {
    /// Returns the schema with which a collection begins.
    pub fn for_new_collection() -> Schema {
        Schema { has_automatic_expiry: true, ..Schema::default() }
    }

    /// Returns true if this is still the schema with which its collection began.
    pub fn is_initial(&self) -> bool {
        *self == Schema { has_automatic_expiry: self.has_automatic_expiry, ..Schema::default() }
    }

    /// Returns true if this schema shortens a retention period of `old`, or lets the automatic expiry delete more.
    pub fn expires_more_than(&self, old: &Schema) -> bool {
        let old_expiry = AutomaticExpiry::from_schema(old);
        AutomaticExpiry::from_schema(self).is_some_and(|new| old_expiry.is_none_or(|old| new.deletes_more_than(&old)))
            || EventRetention::from_schema(self).is_shorter_than(&EventRetention::from_schema(old))
    }

    /// Returns true if replacing `old` with this schema needs the permission to change the retention.
    pub fn changes_retention_of(&self, old: &Schema) -> bool {
        EventRetention::from_schema(self) != EventRetention::from_schema(old)
            || self.has_automatic_expiry != old.has_automatic_expiry
            || self.expires_more_than(old)
    }
}

/// Compares two periods, of which `None` is unlimited.
fn is_shorter(new_days: Option<u32>, old_days: Option<u32>) -> bool {
    new_days.unwrap_or(u32::MAX) < old_days.unwrap_or(u32::MAX)
}

/// Checks the retention period in the schema's `field`.
pub(crate) fn validate_keep_days(field: &str, days: Option<u32>) -> Result<()> {
    if days.is_some_and(|days| !(1..=MAX_KEEP_DAYS).contains(&days)) {
        return Err(Error::invalid(field, format!("{field} must be 1 to {MAX_KEEP_DAYS}, or be left out")));
    }
    Ok(())
}

/// One scan of a user shard that deletes the events that had expired at its start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiryPass {
    pub retention: EventRetention,
    /// The start of the pass in milliseconds since 1970, from which the retention periods count back.
    pub started_ms: i64,
    /// The revision of the schema at the start.
    pub schema_revision: u64,
    /// The number of the latest purge at the start.
    pub purge: u64,
    #[serde(with = "FieldSince35::<5>")]
    pub automatic: Option<AutomaticExpiry>,
}

impl ExpiryPass {
    /// Returns true if this pass may go on although a new one would be `current`. A pass that started in the future had
    /// a wrong clock. An automatic pass outlasts newer purges, or frequent ones would keep it from ever finishing.
    pub fn may_continue(&self, current: &ExpiryPass) -> bool {
        self.retention == current.retention
            && self.automatic == current.automatic
            && (self.purge >= current.purge || self.automatic.is_some())
            && self.started_ms <= current.started_ms
    }
}

/// How far a shard's latest pass has come. The shard stores it, so that the next leader, or the children of a split,
/// can resume the pass. It counts slots, because a key would name a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiryProgress {
    pub pass: ExpiryPass,
    /// The first slot that has not been scanned completely, or [`SLOTS`] once the pass is finished.
    pub next_slot: u16,
    /// The highest [`ExpiryPass::purge`] of any finished pass, or 0 if there is none.
    pub finished_purge: u64,
}

impl ExpiryProgress {
    /// Returns the work that is due on a shard: the rest of the `stored` pass, the new pass `current`, or nothing.
    pub fn due(stored: Option<ExpiryProgress>, current: ExpiryPass) -> Option<ExpiryProgress> {
        let finished_purge = stored.as_ref().map_or(0, |stored| stored.finished_purge);
        if let Some(stored) = stored.filter(|stored| stored.pass.may_continue(&current)) {
            if !stored.is_finished() {
                return Some(stored);
            }
            // Under another revision, retention may have been off for a while, and old events may have arrived.
            let is_recent = current.started_ms - stored.pass.started_ms < PASS_INTERVAL_MS;
            if is_recent && stored.pass.purge >= current.purge && stored.pass.schema_revision == current.schema_revision
            {
                return None;
            }
        }
        Some(ExpiryProgress { pass: current, next_slot: 0, finished_purge })
    }

    /// Records that all slots have been scanned.
    pub fn finish(&mut self) {
        self.next_slot = SLOTS;
        self.finished_purge = self.finished_purge.max(self.pass.purge);
    }

    /// Returns true if all slots have been scanned.
    pub fn is_finished(&self) -> bool {
        self.next_slot == SLOTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retention(view_days: Option<u32>, default_days: Option<u32>) -> EventRetention {
        EventRetention { days_by_type: view_days.map(|days| ("view".into(), days)).into_iter().collect(), default_days }
    }

    fn pass(started_ms: i64) -> ExpiryPass {
        ExpiryPass { retention: retention(Some(30), None), started_ms, schema_revision: 2, purge: 4, automatic: None }
    }

    #[test]
    fn an_event_expires_after_the_period_of_its_type_or_else_the_default() {
        assert!(!EventRetention::from_schema(&Schema::default()).is_enabled());
        let periods = retention(Some(30), Some(2));
        assert!(!periods.is_expired("view", 0, 30 * DAY_MS));
        assert!(periods.is_expired("view", 0, 30 * DAY_MS + 1));
        assert!(periods.is_expired("other", 0, 3 * DAY_MS));
        assert!(!retention(Some(30), None).is_expired("other", 0, i64::MAX));
    }

    #[test]
    fn a_period_is_also_shortened_by_falling_back_to_the_default() {
        assert!(retention(Some(30), None).is_shorter_than(&retention(None, None)));
        assert!(retention(None, Some(2)).is_shorter_than(&retention(Some(30), Some(2))));
        assert!(retention(Some(30), Some(1)).is_shorter_than(&retention(Some(30), Some(2))));
        assert!(!retention(Some(30), Some(2)).is_shorter_than(&retention(None, Some(2))));
        assert!(!retention(None, None).is_shorter_than(&retention(Some(30), Some(2))));
    }

    #[test]
    fn an_unfinished_pass_resumes_unless_its_periods_purge_or_clock_are_outdated() {
        let stored = ExpiryProgress { pass: pass(100), next_slot: 7, finished_purge: 3 };
        let much_later = ExpiryPass { schema_revision: 3, ..pass(DAY_MS) };
        assert_eq!(ExpiryProgress::due(Some(stored.clone()), much_later), Some(stored.clone()));

        let longer = ExpiryPass { retention: retention(Some(300), None), ..pass(100) };
        for current in [longer, ExpiryPass { purge: 5, ..pass(100) }, pass(99)] {
            let restarted = ExpiryProgress { pass: current.clone(), next_slot: 0, finished_purge: 3 };
            assert_eq!(ExpiryProgress::due(Some(stored.clone()), current), Some(restarted));
        }
    }

    #[test]
    fn a_finished_pass_is_repeated_after_the_interval_a_purge_or_a_new_schema() {
        let mut stored = ExpiryProgress::due(None, pass(0)).unwrap();
        stored.finish();
        assert_eq!(ExpiryProgress::due(Some(stored.clone()), pass(PASS_INTERVAL_MS - 1)), None);
        let new_schema = ExpiryPass { schema_revision: 4, ..pass(1) };
        for current in [pass(PASS_INTERVAL_MS), ExpiryPass { purge: 5, ..pass(1) }, new_schema] {
            let due = ExpiryProgress::due(Some(stored.clone()), current).unwrap();
            assert_eq!((due.next_slot, due.finished_purge), (0, 4));
        }
    }

    #[test]
    fn impressions_expire_automatically_only_while_they_mean_nothing_else() {
        assert_eq!(AutomaticExpiry::from_schema(&Schema::default()), None);
        let mut schema = Schema::for_new_collection();
        schema.types.insert("view".into(), EventType::new(FeedbackKind::Impression, HidePolicy::Never));
        schema.types.insert("exposure".into(), EventType::new(FeedbackKind::Impression, HidePolicy::Always));
        let expiry = AutomaticExpiry::from_schema(&schema).unwrap();
        assert!(!expiry.is_old_impression("impression", 0, 35 * DAY_MS));
        for (name, is_old) in [("impression", true), ("view", false), ("exposure", false)] {
            assert_eq!(expiry.is_old_impression(name, 0, 35 * DAY_MS + 1), is_old, "{name}");
        }
    }

    #[test]
    fn an_automatic_pass_finishes_before_that_of_a_newer_purge_begins() {
        let automatic = AutomaticExpiry::from_schema(&Schema::for_new_collection());
        let mut stored = ExpiryProgress { pass: ExpiryPass { automatic, ..pass(0) }, next_slot: 7, finished_purge: 3 };
        let newer = ExpiryPass { purge: 5, ..stored.pass.clone() };
        assert_eq!(ExpiryProgress::due(Some(stored.clone()), newer.clone()), Some(stored.clone()));
        stored.finish();
        assert_eq!(ExpiryProgress::due(Some(stored), newer).unwrap().next_slot, 0);
    }

    #[test]
    fn only_ending_a_protection_from_the_automatic_expiry_changes_the_retention() {
        let plain = Schema::for_new_collection();
        let without_types = Schema { types: BTreeMap::new(), ..plain.clone() };
        assert!(!plain.changes_retention_of(&without_types));
        assert!(!without_types.changes_retention_of(&plain));

        let with_goal = Schema { goal: Some("subscribe".into()), ..plain.clone() };
        let mut customized = plain.clone();
        customized.types.insert("impression".into(), EventType::new(FeedbackKind::Impression, HidePolicy::Always));
        for protective in [with_goal, customized] {
            assert!(!protective.changes_retention_of(&plain));
            assert!(plain.changes_retention_of(&protective));
            assert!(without_types.expires_more_than(&protective));
        }
    }
}
