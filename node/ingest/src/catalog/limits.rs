//! Shortens what is too long for an item, with a warning, where the rest is still of use.

use crate::warnings::ImportWarnings;
use docent_proto::v1::Item;
use docent_types::limits::{MAX_CATEGORIES, MAX_CATEGORY_BYTES, MAX_DESCRIPTION_BYTES, MAX_TEXT_BYTES};
use std::collections::HashSet;

/// Cuts the description and long paths. A long category without levels is left to be rejected, because its column
/// probably holds something else.
pub(super) fn fit_content(item: &mut Item, warnings: &ImportWarnings) {
    shorten("description", &mut item.description, MAX_DESCRIPTION_BYTES, warnings);
    fit_categories(item, warnings, |path| path.contains(['>', '/']));
}

/// Cuts the title and all categories too, because a shop cannot change its export.
pub(super) fn fit_feed_item(item: &mut Item, warnings: &ImportWarnings) {
    shorten("title", &mut item.title, MAX_TEXT_BYTES, warnings);
    fit_categories(item, warnings, |_| true);
    if item.categories.len() > MAX_CATEGORIES {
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

/// Replaces each long category that `is_path` accepts by its start and its end, and drops repetitions.
fn fit_categories(item: &mut Item, warnings: &ImportWarnings, is_path: impl Fn(&str) -> bool) {
    let mut seen = HashSet::new();
    if item.categories.iter().all(|category| category.len() <= MAX_CATEGORY_BYTES && seen.insert(category)) {
        return;
    }
    let mut seen = HashSet::new();
    for category in std::mem::take(&mut item.categories) {
        let is_long_path = category.len() > MAX_CATEGORY_BYTES && is_path(&category);
        let parts = if is_long_path { split_long_path(&category, warnings) } else { vec![category] };
        item.categories.extend(parts.into_iter().filter(|part| !part.is_empty() && seen.insert(part.clone())));
    }
}

/// Returns the first and the last levels of a path that fit into a category each; either may be empty. Filters can then
/// still ask for a department with `under`, and models still see the most specific level.
fn split_long_path(path: &str, warnings: &ImportWarnings) -> Vec<String> {
    warnings.record(format!("a category of more than {MAX_CATEGORY_BYTES} bytes is stored as its start and its end"));
    let separator = if path.contains('>') { '>' } else { '/' };
    let mut starts = path.rmatch_indices(separator).map(|(index, _)| path[..index].trim_end());
    let start = starts.find(|start| start.len() <= MAX_CATEGORY_BYTES);
    let start = start.unwrap_or(&path[..path.floor_char_boundary(MAX_CATEGORY_BYTES)]);
    let mut ends = path.match_indices(separator).map(|(index, _)| path[index + 1..].trim_start());
    let end = ends.find(|end| end.len() <= MAX_CATEGORY_BYTES).unwrap_or_default();
    vec![start.to_owned(), end.to_owned()]
}
