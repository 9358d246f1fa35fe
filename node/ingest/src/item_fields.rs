//! Parses the fields of an item that CSV cells and JSON strings write in the same way.

use crate::row::RejectReason;
use crate::warnings::ImportWarnings;
use crate::{cells, messages};
use docent_types::limits::MAX_CATEGORY_BYTES;
use std::collections::HashSet;

/// A cell is split into at most this many categories, which is far more than an item may have.
const MAX_PARSED_CATEGORIES: usize = 10_000;

/// A record with one of these fields describes an item of the catalog, and its `store_code` is an ordinary attribute.
pub(crate) const CONTENT_FIELDS: [&str; 3] = ["title", "categories", "description"];

/// What MovieLens writes for a movie without genres.
const NO_GENRES_MARKER: &str = "(no genres listed)";

pub(crate) const NAMELESS_CATEGORIES_WARNING: &str = "the categories are not used: they are objects without a name";

pub(crate) const PUBLISHED_STATUS_WARNING: &str =
    "published holds a status and not a time, so it is not used and hides nothing; set expires_at to hide an item";

/// Returns true if a column with this name and value says whether an item is published, and not when.
pub(crate) fn is_published_status(column: &str, value: &str) -> bool {
    let is_status = cells::parse_flag(value).is_some() || matches!(value, "-1" | "2");
    is_status && column.eq_ignore_ascii_case("published")
}

/// Reads a printed list, or names separated by `|`. Returns `None` for a list of objects without names.
pub(crate) fn parse_categories(text: &str) -> Option<Vec<String>> {
    let names = match cells::parse_list(text) {
        Some(elements) => cells::element_names(&elements)?,
        None => {
            text.split('|').filter(|name| !name.is_empty()).take(MAX_PARSED_CATEGORIES).map(str::to_owned).collect()
        }
    };
    let names = names.iter().map(|name| name.trim()).filter(|name| !name.is_empty() && *name != NO_GENRES_MARKER);
    Some(names.map(str::to_owned).collect())
}

/// Replaces each path that is too long for a category by its start and its end. A long text without levels is left to
/// be rejected, because it is probably no category.
pub(crate) fn fit_category_paths(categories: &mut Vec<String>, warnings: &ImportWarnings) {
    if !categories.iter().any(|category| is_long_path(category)) {
        return;
    }
    let mut seen = HashSet::new();
    for category in std::mem::take(categories) {
        let parts = if is_long_path(&category) { split_long_path(&category, warnings) } else { vec![category] };
        categories.extend(parts.into_iter().filter(|part| !part.is_empty() && seen.insert(part.clone())));
    }
}

fn is_long_path(category: &str) -> bool {
    category.len() > MAX_CATEGORY_BYTES && category.contains(['>', '/'])
}

/// Returns the first and the last levels of a path that fit into a category each; either may be empty. Filters can then
/// still ask for a department with `under`, and models still see the most specific level.
pub(crate) fn split_long_path(path: &str, warnings: &ImportWarnings) -> Vec<String> {
    warnings.record(format!("a category of more than {MAX_CATEGORY_BYTES} bytes is stored as its start and its end"));
    let separator = if path.contains('>') { '>' } else { '/' };
    let mut starts = path.rmatch_indices(separator).map(|(index, _)| path[..index].trim_end());
    let start = starts.find(|start| start.len() <= MAX_CATEGORY_BYTES);
    let start = start.unwrap_or(&path[..path.floor_char_boundary(MAX_CATEGORY_BYTES)]);
    let mut ends = path.match_indices(separator).map(|(index, _)| path[index + 1..].trim_start());
    let end = ends.find(|end| end.len() <= MAX_CATEGORY_BYTES).unwrap_or_default();
    vec![start.to_owned(), end.to_owned()]
}

/// Parses the flag in an `is_taken_down` cell.
pub(crate) fn parse_taken_down(text: &str) -> Result<bool, RejectReason> {
    cells::parse_flag(text).ok_or_else(|| {
        RejectReason::for_field(
            "is_taken_down",
            format!("{:?} is neither true nor false", messages::shorten_quote(text)),
        )
    })
}
