//! Where a shard's slots are divided when it is split, and which splits lead to a given set of slot ranges.

use crate::initial::{SLOTS_PER_VIRTUAL_WORKER, VIRTUAL_WORKERS, slot_ranges};
use docent_types::SlotRange;

/// Divides a shard's slots at the virtual-worker boundary nearest to their middle. Returns `None` if the shard has only
/// one virtual worker.
pub fn halves(slots: SlotRange) -> Option<[SlotRange; 2]> {
    let virtual_workers = (slots.end - slots.first) / SLOTS_PER_VIRTUAL_WORKER;
    if virtual_workers < 2 {
        return None;
    }
    let middle = slots.first + virtual_workers / 2 * SLOTS_PER_VIRTUAL_WORKER;
    Some([SlotRange { first: slots.first, end: middle }, SlotRange { first: middle, end: slots.end }])
}

/// Returns true if splitting some of `current` any number of times, including none, gives exactly the ranges `wanted`.
pub fn can_reach_by_splits(current: &[SlotRange], wanted: &[SlotRange]) -> bool {
    let counts = current.iter().map(|slots| count_wanted_ranges(*slots, wanted));
    counts.sum::<Option<usize>>() == Some(wanted.len())
}

/// Returns the number of wanted ranges into which `slots` can be split, or `None` if some part would be left over.
fn count_wanted_ranges(slots: SlotRange, wanted: &[SlotRange]) -> Option<usize> {
    if wanted.contains(&slots) {
        return Some(1);
    }
    let [lower, upper] = halves(slots)?;
    Some(count_wanted_ranges(lower, wanted)? + count_wanted_ranges(upper, wanted)?)
}

/// Returns the highest initial shard count from which splits lead to the ranges `wanted`, or `None` if no cluster can
/// have these ranges.
pub fn initial_shard_count(wanted: &[SlotRange]) -> Option<u16> {
    (1..=VIRTUAL_WORKERS).rfind(|count| slot_ranges(*count).is_ok_and(|ranges| can_reach_by_splits(&ranges, wanted)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splitting_every_shard_ends_at_one_shard_for_each_virtual_worker() {
        for count in 1..=VIRTUAL_WORKERS {
            let mut ranges = slot_ranges(count).unwrap();
            while let Some(index) = ranges.iter().position(|slots| halves(*slots).is_some()) {
                ranges.splice(index..=index, halves(ranges[index]).unwrap());
                assert!(initial_shard_count(&ranges) >= Some(count));
            }
            assert_eq!(ranges, slot_ranges(VIRTUAL_WORKERS).unwrap());
        }
    }

    #[test]
    fn only_ranges_that_splits_produce_can_be_reached() {
        let ranges = |count| slot_ranges(count).unwrap();
        assert!(can_reach_by_splits(&ranges(8), &ranges(16)));
        assert!(!can_reach_by_splits(&ranges(16), &ranges(8)));
        assert!(!can_reach_by_splits(&ranges(2), &ranges(3)));
        assert_eq!(initial_shard_count(&ranges(16)), Some(16));
        assert_eq!(initial_shard_count(&ranges(16)[1..]), None);
    }
}
