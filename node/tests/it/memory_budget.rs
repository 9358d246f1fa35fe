//! Tests how a node divides its memory budget.

use docent_node::NodeSettings;
use docent_node::memory_budget::{MemoryParts, apply_budget, fair_limit};

const MIB: u64 = 1 << 20;

fn with_budget(mib: u64) -> NodeSettings {
    NodeSettings { memory_budget_bytes: Some(mib * MIB), ..NodeSettings::default() }
}

#[test]
fn the_parts_take_less_than_half_of_any_valid_budget() {
    assert!(with_budget(511).validate().is_err());
    for mib in [512, 768, 2_048, 65_536] {
        let mut settings = with_budget(mib);
        settings.serving.user_cache_bytes = u64::MAX;
        settings.store.memtable_bytes = u64::MAX;
        let limits = apply_budget(&mut settings);
        settings.validate().unwrap();
        assert!(limits.by_name().iter().map(|(_, bytes)| bytes).sum::<u64>() < mib * MIB / 2, "{limits:?}");
        assert_eq!(settings.serving.user_cache_bytes, limits.users);
        assert_eq!(settings.store.memtable_bytes, limits.memtables / 10);
    }
}

#[test]
fn no_part_exceeds_its_own_setting() {
    assert_eq!(MemoryParts::limits(&with_budget(65_536)), MemoryParts::limits(&NodeSettings::default()));
    let mut settings = with_budget(768);
    settings.store.memtable_bytes = MIB;
    settings.train.history_cache_bytes_max = 0;
    apply_budget(&mut settings);
    assert_eq!((settings.store.memtable_bytes, settings.train.history_cache_bytes_max), (MIB, 0));
}

#[test]
fn large_caches_divide_what_small_ones_leave() {
    assert_eq!(fair_limit(100, [0, 0, 0]), 100);
    assert_eq!(fair_limit(100, [500, 1, 1]), 98);
    assert_eq!(fair_limit(100, [90, 10, 60]), 45);
}
