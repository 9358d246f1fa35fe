//! The unit tests of `src/commands/diversity_metrics.rs`.

use docent_commands::commands::diversity_metrics::ItemAudiences;
use std::collections::{BTreeMap, BTreeSet};

#[test]
fn both_metrics_match_a_manual_calculation() {
    // Each item is one letter, and each user is named after the items that they like.
    let mut likes: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for user in ["h", "ha", "ab", "b"] {
        likes.insert(user.to_owned(), user.chars().map(String::from).collect());
    }
    // The cosine is 1/2 between a and b and between a and h, and 0 between b and h.
    let result = ItemAudiences::new(&likes).evaluate_list(&["a", "b"].map(String::from), &likes["h"]).unwrap();
    assert!((result.intra_list_distance - 0.5).abs() < 1e-9, "{result:?}");
    assert!((result.unexpectedness - 0.75).abs() < 1e-9, "{result:?}");
}
