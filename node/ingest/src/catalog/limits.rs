//! Shortens what is too long for an item, with a warning, where the rest is still of use.

use crate::warnings::ImportWarnings;
use docent_proto::v1::Item;
use docent_types::limits::{MAX_CATEGORIES, MAX_CATEGORY_BYTES, MAX_DESCRIPTION_BYTES, MAX_TEXT_BYTES};
use itertools::Itertools;

/// Cuts the description, replaces each long path by its start and its end, and drops repeated categories.
///
/// A long category without levels is left to be rejected, because its column probably holds something else. In a feed
/// it is cut too, like the title and the list of categories, because a shop cannot change its export.
pub(super) fn fit(item: &mut Item, is_feed: bool, warnings: &ImportWarnings) {
    shorten("description", &mut item.description, MAX_DESCRIPTION_BYTES, warnings);
    if is_feed {
        shorten("title", &mut item.title, MAX_TEXT_BYTES, warnings);
    }
    let parts = std::mem::take(&mut item.categories).into_iter().flat_map(|category| {
        let is_long_path = category.len() > MAX_CATEGORY_BYTES && (is_feed || category.contains(['>', '/']));
        if is_long_path { split_long_path(&category, warnings) } else { vec![category] }
    });
    item.categories = parts.filter(|part| !is_feed || !part.is_empty()).unique().collect();
    if is_feed && item.categories.len() > MAX_CATEGORIES {
        warnings.record(format!("only the first {MAX_CATEGORIES} categories are kept"));
        item.categories.truncate(MAX_CATEGORIES);
    }
}

fn shorten(field: &str, text: &mut String, max_bytes: usize, warnings: &ImportWarnings) {
    if text.len() > max_bytes {
        warnings.record(format!("the {field} is cut to {max_bytes} bytes"));
        text.truncate(text.floor_char_boundary(max_bytes));
    }
}

/// Returns the first and the last levels of a path that fit into a category each. Filters can then still ask for a
/// department with `under`, and models still see the most specific level.
fn split_long_path(path: &str, warnings: &ImportWarnings) -> Vec<String> {
    warnings.record(format!("a category of more than {MAX_CATEGORY_BYTES} bytes is stored as its start and its end"));
    let separator = if path.contains('>') { '>' } else { '/' };
    let mut starts = path.rmatch_indices(separator).map(|(index, _)| path[..index].trim_end());
    let start = starts.find(|start| start.len() <= MAX_CATEGORY_BYTES);
    let start = start.unwrap_or(&path[..path.floor_char_boundary(MAX_CATEGORY_BYTES)]);
    let mut ends = path.match_indices(separator).map(|(index, _)| path[index + 1..].trim_start());
    let end = ends.find(|end| end.len() <= MAX_CATEGORY_BYTES).unwrap_or_default();
    [start, end].into_iter().filter(|part| !part.is_empty()).map(str::to_owned).collect()
}
