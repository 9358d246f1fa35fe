//! The unit tests of `src/import/whole_catalog.rs`.

use docent_commands::import::whole_catalog::{CatalogCounts, MAX_HIDDEN_PERCENT, ShownCounts};

/// The arguments are the numbers of listed and missing items.
fn needs_confirmation(described: [u64; 2], stubs: [u64; 2]) -> bool {
    let [described, stubs] = [described, stubs].map(|[listed, missing]| ShownCounts { listed, missing });
    CatalogCounts { described, stubs }.hides_more_than(MAX_HIDDEN_PERCENT)
}

#[test]
fn hiding_more_than_half_of_the_described_items_needs_confirmation() {
    assert!(!needs_confirmation([0, 0], [0, 0]));
    assert!(!needs_confirmation([50, 50], [0, 0]));
    assert!(needs_confirmation([49, 51], [0, 0]));
    assert!(needs_confirmation([49, 51], [1_000, 0]));
}

#[test]
fn a_few_stray_ids_need_no_confirmation_but_a_file_with_other_ids_than_the_events_does() {
    assert!(!needs_confirmation([1, 1], [0, 1]));
    assert!(needs_confirmation([0, 0], [0, 3]));
    assert!(needs_confirmation([100, 0], [0, 500]));
}
