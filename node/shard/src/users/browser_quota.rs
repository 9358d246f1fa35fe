//! Bounds the events that browsers can store for one user.
//!
//! Beyond the quota, old events give way to new ones, so that a loyal visitor's lists stay fresh. Events that a backend
//! reported neither count nor are evicted. Replicas must agree on the limits, so changing one needs a new format.

use crate::events::UserEvents;
use crate::layout::key::RecordKind;
use crate::layout::record::{BrowserUsage, check_stored_id, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::impressions::{EventLocation, delete_located};
use crate::users::purge;
use crate::users::state_machine::UserShard;
use docent_placement::impressions::for_each_event_by_id;
use docent_types::command::UserOutcome;
use docent_types::event_record::{EventRecord, EventSequence};
use docent_types::legacy::reserved_keys::context_bytes;
use docent_types::{EventId, Result, UserId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

const MAX_USAGE: BrowserUsage = BrowserUsage { event_count: 10_000, text_bytes: 2_000_000 };
/// An eviction reads all of the user's events, so it makes room for many new ones.
const MAX_USAGE_AFTER_EVICTION: BrowserUsage = BrowserUsage { event_count: 8_000, text_bytes: 1_600_000 };
/// The leader [trims](UserShard::browser_events_to_trim) a user's events to this amount. Deletions do not lower the
/// counted usage, so it leaves room for the events that arrive until the next eviction counts them anew.
const MAX_USAGE_AFTER_TRIMMING: BrowserUsage = BrowserUsage { event_count: 7_000, text_bytes: 1_400_000 };
/// The quota is divided into this many steps. From [`FIRST_REPORTED_STEP`] on, each one reports the user to the leader.
const QUOTA_STEPS: u64 = 40;
const FIRST_REPORTED_STEP: u64 = 36;
/// The dislikes that arrived first are never evicted, up to this amount, so no flood can bring their items back.
const MAX_PROTECTED_USAGE: BrowserUsage = BrowserUsage { event_count: 4_000, text_bytes: 800_000 };

impl BrowserUsage {
    /// Returns what an event takes of the quota, or `None` if a backend reported it.
    pub(crate) fn for_event(event: &EventRecord<'_>) -> Option<BrowserUsage> {
        if !event.is_from_browser() {
            return None;
        }
        let fields = [Some(event.item_id), Some(event.event_type), event.session_id, event.recommendation_id];
        let field_bytes: usize = fields.into_iter().flatten().map(str::len).sum();
        Some(BrowserUsage { event_count: 1, text_bytes: (field_bytes + context_bytes(event)) as u64 })
    }

    pub(crate) fn is_over_quota(self) -> bool {
        self.exceeds(MAX_USAGE)
    }

    /// Returns true if growing from `earlier` to this usage is a reason to trim the user's events.
    pub(crate) fn has_approached_quota(self, earlier: BrowserUsage) -> bool {
        self.quota_step() >= FIRST_REPORTED_STEP && self.quota_step() > earlier.quota_step()
    }

    fn quota_step(self) -> u64 {
        let by_count = self.event_count / (MAX_USAGE.event_count / QUOTA_STEPS);
        let by_bytes = self.text_bytes / (MAX_USAGE.text_bytes / QUOTA_STEPS);
        by_count.max(by_bytes)
    }

    fn exceeds(self, limit: BrowserUsage) -> bool {
        self.event_count > limit.event_count || self.text_bytes > limit.text_bytes
    }
}

impl AddAssign for BrowserUsage {
    fn add_assign(&mut self, other: BrowserUsage) {
        self.event_count = self.event_count.saturating_add(other.event_count);
        self.text_bytes = self.text_bytes.saturating_add(other.text_bytes);
    }
}

/// A stored event from a browser.
struct EvictionCandidate {
    location: EventLocation,
    event_type: String,
    is_dislike: bool,
    timestamp_ms: i64,
    sequence: EventSequence,
    usage: BrowserUsage,
}

impl UserShard {
    /// Evicts events if the user is over the quota, and returns their number.
    pub(crate) fn enforce_browser_quota(&self, tx: &mut Transaction<'_>, user_id: &UserId) -> Result<u64> {
        let user = self.user_record(tx, user_id)?;
        let Some(mut user) = user.filter(|user| user.browser_usage.is_over_quota()) else { return Ok(0) };

        let events = self.events(user_id);
        let mut running_total = BrowserUsage::default();
        let mut evicted = Vec::new();
        user.browser_usage = running_total;
        for event in events_by_priority(tx, &events)? {
            running_total += event.usage;
            if running_total.exceeds(MAX_USAGE_AFTER_EVICTION) {
                evicted.push(event.location);
            } else {
                user.browser_usage = running_total;
            }
        }
        delete_located(tx, &events, &evicted)?;
        tx.put(self.key(RecordKind::User, user_id), encode(&user));
        // An evicted event never expires, so without a purge it could stay in the files beyond its retention period.
        purge::record_removal(tx, !evicted.is_empty(), &UserOutcome::Done)?;
        Ok(evicted.len() as u64)
    }

    /// Returns the ids of the events that an eviction would take first, so that the leader can delete them while it
    /// keeps their results. The impressions of a list are taken together, because results are kept by record.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn browser_events_to_trim(&self, view: &dyn StateView, user_id: &UserId) -> Result<Vec<EventId>> {
        let events = self.events(user_id);
        let mut running_total = BrowserUsage::default();
        let mut record_ids = BTreeSet::new();
        for event in events_by_priority(view, &events)? {
            running_total += event.usage;
            if running_total.exceeds(MAX_USAGE_AFTER_TRIMMING) {
                record_ids.insert(event.location.record_id);
            }
        }
        let mut event_ids = Vec::new();
        events.for_each(view, |record| {
            if !record_ids.contains(record.event_id) {
                return Ok(());
            }
            for_each_event_by_id(record, |event| {
                event_ids.push(check_stored_id(EventId::new(event.event_id))?);
                Ok(())
            })
        })?;
        Ok(event_ids)
    }
}

/// Returns a user's events from browsers in the order in which they are kept: the protected dislikes, the newest other
/// event of each type, the second newest of each type, and so on. Thousands of impressions thus displace no rating.
fn events_by_priority(view: &dyn StateView, events: &UserEvents) -> Result<Vec<EvictionCandidate>> {
    let mut candidates: Vec<EvictionCandidate> = Vec::new();
    events.for_each(view, |record| {
        record.for_each_event(|event| {
            let Some(usage) = BrowserUsage::for_event(event) else { return Ok(()) };
            let candidate = EvictionCandidate {
                location: EventLocation::new(record, event),
                event_type: event.event_type.to_owned(),
                is_dislike: event.origin.browser.is_some_and(|mark| mark.is_dislike),
                timestamp_ms: event.timestamp_ms,
                sequence: event.sequence,
                usage,
            };
            candidates.push(candidate);
            Ok(())
        })
    })?;

    candidates.sort_by_key(|event| event.sequence);
    let mut protected = Vec::new();
    let mut dislike_usage = BrowserUsage::default();
    let mut by_type: BTreeMap<String, Vec<EvictionCandidate>> = BTreeMap::new();
    for event in candidates {
        if event.is_dislike {
            dislike_usage += event.usage;
        }
        if event.is_dislike && !dislike_usage.exceeds(MAX_PROTECTED_USAGE) {
            protected.push(event);
        } else {
            by_type.entry(event.event_type.clone()).or_default().push(event);
        }
    }

    let mut ranked: Vec<(usize, EvictionCandidate)> = Vec::new();
    for mut events in by_type.into_values() {
        events.sort_by_key(|event| Reverse((event.timestamp_ms, event.sequence)));
        ranked.extend(events.into_iter().enumerate());
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    let others = ranked.into_iter().map(|(_, event)| event);
    Ok(protected.into_iter().chain(others).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::view::InMemoryView;
    use docent_placement::SlotHasher;
    use docent_types::ItemId;
    use docent_types::command::UserCommand;
    use docent_types::event::Event;
    use docent_types::event_source::BrowserMark;

    fn event(timestamp_ms: i64, event_type: &str, is_sent_by_browser: bool) -> Event {
        let mut event = Event {
            event_id: EventId::new(timestamp_ms.to_string()).unwrap(),
            user_id: UserId::new("ann").unwrap(),
            item_id: ItemId::new("lamp").unwrap(),
            event_type: event_type.into(),
            value: None,
            timestamp_ms,
            session_id: None,
            recommendation_id: None,
            position: None,
            context: BTreeMap::new(),
            import: None,
            origin: Default::default(),
            kind: Default::default(),
        };
        if is_sent_by_browser {
            let is_dislike = event_type == "dislike";
            event.set_browser_mark(BrowserMark { is_dislike, is_listed: false, arrival_ms: None });
        }
        event
    }

    #[test]
    fn a_flood_of_dislikes_is_bounded_and_evicts_no_earlier_dislike() {
        let shard = UserShard::new(SlotHasher::new(&[1; 16]));
        let view = InMemoryView::default();
        let mut tx = Transaction::new(&view);
        let events = (0..=10_000).map(|time_ms| event(time_ms, "dislike", true)).collect();
        let command = UserCommand::Append { events, received_ms: 0 };
        assert_eq!(shard.apply(&mut tx, 1, command).unwrap().1.evicted_event_count, 2_001);

        let events = shard.events(&UserId::new("ann").unwrap());
        for (event_id, is_kept) in [("0", true), ("3999", true), ("4000", false), ("10000", true)] {
            assert_eq!(events.contains(&tx, event_id).unwrap(), is_kept, "{event_id}");
        }
    }

    #[test]
    fn steady_events_never_reach_an_eviction_if_the_leader_trims_when_it_is_told() {
        let shard = UserShard::new(SlotHasher::new(&[1; 16]));
        let view = InMemoryView::default();
        let mut tx = Transaction::new(&view);
        let mut trimmed_count = 0;
        for batch in 0..60 {
            let events = (0..250).map(|offset| event(batch * 250 + offset, "view", true)).collect();
            let log_index = 2 * batch as u64 + 1;
            let (_, effects) = shard.apply(&mut tx, log_index, UserCommand::Append { events, received_ms: 0 }).unwrap();
            assert_eq!(effects.evicted_event_count, 0, "batch {batch}");
            for user_id in effects.users_near_quota {
                let event_ids = shard.browser_events_to_trim(&tx, &user_id).unwrap();
                trimmed_count += event_ids.len();
                let events = docent_types::command::EventSelector::Ids(event_ids);
                let deletion = UserCommand::DeleteEvents { user_id, events, reason: None };
                shard.apply(&mut tx, log_index + 1, deletion).unwrap();
            }
        }
        assert!((6_000..=8_000).contains(&trimmed_count), "{trimmed_count} of 15,000 events were trimmed");
    }

    #[test]
    fn a_flood_evicts_its_own_oldest_events_but_no_rare_type_and_no_report_of_the_backend() {
        let shard = UserShard::new(SlotHasher::new(&[1; 16]));
        let view = InMemoryView::default();
        let mut tx = Transaction::new(&view);
        let mut append = |log_index: u64, events: Vec<Event>| {
            let command = UserCommand::Append { events, received_ms: 0 };
            shard.apply(&mut tx, log_index, command).unwrap().1.evicted_event_count
        };
        assert_eq!(append(1, vec![event(0, "view", false), event(1, "dislike", true)]), 0);
        assert_eq!(append(2, (2..=10_000).map(|time_ms| event(time_ms, "view", true)).collect()), 0);
        assert_eq!(append(3, vec![event(10_000, "view", true)]), 0, "a duplicate takes no room");
        assert_eq!(append(4, vec![event(10_001, "view", true)]), 2_001);
        assert_eq!(append(5, vec![event(10_002, "view", true)]), 0);

        let events = shard.events(&UserId::new("ann").unwrap());
        for (event_id, is_kept) in [("0", true), ("1", true), ("2002", false), ("2003", true), ("10001", true)] {
            assert_eq!(events.contains(&tx, event_id).unwrap(), is_kept, "{event_id}");
        }
    }
}
