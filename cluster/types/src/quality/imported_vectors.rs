//! How well imported vectors cover the catalog, as metrics of the version and in words.

use std::collections::BTreeMap;

/// The number of vectors whose ids are not in the catalog. They are served once their items exist.
pub const VECTORS_WITHOUT_ITEM_METRIC: &str = "import.vectors_without_item";
/// The number of items that have no vector. They are served like new items.
pub const ITEMS_WITHOUT_VECTOR_METRIC: &str = "import.items_without_vector";
/// It is 1 if searches are approximate, and 0 otherwise.
pub const APPROXIMATE_SEARCH_METRIC: &str = "import.approximate_search";

/// Describes the vectors that a job has read from an upload, or returns `None` if it has read none.
pub(super) fn describe(metrics: &BTreeMap<String, f64>) -> Option<String> {
    let search = if *metrics.get(APPROXIMATE_SEARCH_METRIC)? > 0.0 { "approximate" } else { "exact" };
    let items = metrics.get(ITEMS_WITHOUT_VECTOR_METRIC)?;
    let vectors = metrics.get(VECTORS_WITHOUT_ITEM_METRIC)?;
    Some(format!("the search is {search}; items without a vector: {items}, vectors without an item: {vectors}"))
}
