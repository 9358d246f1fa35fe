//! Holds back the orders whose status or amount has no meaning yet, while the records after them are stored.
//!
//! A partition's commit stays at its first such record, so a restart or a rebalance loses none. When the schema's
//! answers change, the partition is read again from there, which also leaves each line in its latest state.

use super::offsets::{PartitionId, PartitionOffsets};
use docent_types::schema::orders::OrderSettings;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The held records of this member's partitions. All threads of the connector share it.
#[derive(Default)]
pub(super) struct HeldOrders(Mutex<BTreeMap<PartitionId, PartitionHold>>);

struct PartitionHold {
    first_offset: i64,
    /// The answers that left the record in doubt, or `None` once it is about to be read again.
    settings: Option<OrderSettings>,
    /// The offset before which all other records are stored.
    passed_offset: i64,
}

impl HeldOrders {
    /// Notes a record that was read with `settings`.
    pub(super) fn record_read(
        &self,
        topic: &str,
        partition: i32,
        offset: i64,
        is_held: bool,
        settings: &OrderSettings,
    ) {
        let mut holds = self.0.lock();
        holds.retain(|id, hold| hold.settings.is_some() || id.partition != partition || id.topic != topic);
        if is_held {
            holds.entry(PartitionId { topic: topic.to_owned(), partition }).or_insert_with(|| PartitionHold {
                first_offset: offset,
                settings: Some(settings.clone()),
                passed_offset: offset,
            });
        }
    }

    /// Returns the offsets that may be committed once everything before `position` is delivered.
    pub(super) fn limit(&self, position: &PartitionOffsets) -> PartitionOffsets {
        let holds = self.0.lock();
        let limited = |id, offset: i64| holds.get(id).map_or(offset, |hold| hold.first_offset.min(offset));
        position.iter().map(|(id, offset)| (id.clone(), limited(id, *offset))).collect()
    }

    /// Notes that everything before `position` is delivered or held.
    pub(super) fn record_delivery(&self, position: &PartitionOffsets) {
        for (id, hold) in self.0.lock().iter_mut() {
            hold.passed_offset = position.get(id).copied().unwrap_or(hold.passed_offset);
        }
    }

    /// Returns the offset before which a partition with held records has stored all others.
    pub(super) fn passed_offset(&self, id: &PartitionId) -> Option<i64> {
        self.0.lock().get(id).map(|hold| hold.passed_offset)
    }

    /// Calls `seek` for each partition whose records were held under other answers than `current`. It returns true if
    /// the partition's next record will be the one at this offset.
    pub(super) fn rewind_answered(&self, current: &OrderSettings, seek: impl Fn(&PartitionId, i64) -> bool) {
        for (id, hold) in self.0.lock().iter_mut() {
            hold.settings.take_if(|settings| settings != current && seek(id, hold.first_offset));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Forgets the partitions of an assignment. Their next reader starts at the held records.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::schema::orders::StatusMeaning;

    fn at(offset: i64) -> PartitionOffsets {
        [(PartitionId { topic: "orders".into(), partition: 0 }, offset)].into()
    }

    #[test]
    fn the_commit_stays_at_the_first_record_that_is_still_in_doubt() {
        let held = HeldOrders::default();
        let unanswered = OrderSettings::default();
        for (offset, is_held) in [(0, false), (1, true), (2, true), (3, false)] {
            held.record_read("orders", 0, offset, is_held, &unanswered);
        }
        held.rewind_answered(&unanswered, |_, _| panic!("nothing was answered"));
        assert_eq!(held.limit(&at(4)), at(1));

        let answered = OrderSettings { statuses: [("ready".into(), StatusMeaning::Sale)].into(), ..unanswered };
        held.rewind_answered(&answered, |_, _| false);
        held.record_read("orders", 0, 4, false, &answered);
        assert_eq!(held.limit(&at(5)), at(1), "a failed seek must not end the hold");
        held.rewind_answered(&answered, |_, offset| offset == 1);
        assert_eq!(held.limit(&at(5)), at(1));
        held.record_read("orders", 0, 1, false, &answered);
        held.record_read("orders", 0, 2, true, &answered);
        assert_eq!(held.limit(&at(5)), at(2));
    }
}
