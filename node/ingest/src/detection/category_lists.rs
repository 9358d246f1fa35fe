//! Tells lists of categories such as `Action, Horror` from single names such as `Home, Garden & Tools`.

use super::sample::TableSample;
use docent_types::limits::{MAX_CATEGORIES, MAX_NAME_BYTES};
use itertools::Itertools;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The most names that a plan remembers. Every cursor of an upload repeats them.
const MAX_KNOWN_NAMES: usize = 200;
const CONJUNCTIONS: [&str; 7] = ["& ", " and ", " und ", " et ", " y ", " e ", " и "];

/// Splits the cells of a column in which commas or semicolons separate categories.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CategorySplitter {
    separator: char,
    /// Whether no list of the sample has spaces after its commas, so that a cell with them is one name.
    has_only_bare_lists: bool,
    /// The names that occur in several different cells of the sample.
    known_names: BTreeSet<String>,
}

impl CategorySplitter {
    /// Replaces a single text by the categories that it lists.
    pub(crate) fn split(&self, categories: &mut Vec<String>) {
        let [cell] = &categories[..] else { return };
        if self.has_only_bare_lists && cell.contains(", ") && !has_bare_comma(cell) {
            return;
        }
        let parts = split_cell(cell, self.separator);
        if !is_phrase(cell, self.separator) || parts.iter().any(|part| self.known_names.contains(*part)) {
            *categories = parts.into_iter().map(str::to_owned).collect();
        }
    }
}

impl TableSample {
    /// Returns a splitter if at least half of a column's different cells that have a separator look like lists.
    pub(super) fn detect_category_lists(&self, column: usize) -> Option<CategorySplitter> {
        let cells: BTreeSet<&str> = self.values(column).collect();
        let has_other_lists = cells.iter().any(|cell| cell.contains('|') || cell.starts_with(['[', '{']));
        if has_other_lists || self.names[column].ends_with(":token_seq") {
            return None;
        }
        let has_semicolons = cells.iter().any(|cell| split_cell(cell, ';').len() > 1);
        let separator = if has_semicolons { ';' } else { ',' };
        let mut cell_counts = cells.iter().flat_map(|cell| split_cell(cell, separator)).counts();
        cell_counts.retain(|name, count| *count > 1 && name.len() <= MAX_NAME_BYTES);

        let expects_lists = has_semicolons || self.named("genre genres tags labels").contains(&column);
        let mut divisible_count = 0;
        let mut list_count = 0;
        let mut has_only_bare_lists = !has_semicolons;
        for cell in &cells {
            let parts = split_cell(cell, separator);
            if parts.len() < 2 {
                continue;
            }
            let is_recombined = parts.iter().filter(|part| cell_counts.contains_key(**part)).count() >= 2;
            let is_like_list = expects_lists || has_bare_comma(cell) || parts.iter().any(|part| cells.contains(*part));
            divisible_count += 1;
            if is_recombined || (is_like_list && !is_phrase(cell, separator)) {
                list_count += 1;
                has_only_bare_lists &= has_bare_comma(cell);
            }
        }
        let known_names = cell_counts.into_keys().sorted().take(MAX_KNOWN_NAMES).map(str::to_owned).collect();
        let splitter = CategorySplitter { separator, has_only_bare_lists, known_names };
        (list_count > 0 && 2 * list_count >= divisible_count).then_some(splitter)
    }
}

/// Returns true for a text of the form `A, B & C`.
fn is_phrase(cell: &str, separator: char) -> bool {
    let end = cell.rsplit(',').next().unwrap_or_default();
    separator == ',' && !has_bare_comma(cell) && CONJUNCTIONS.iter().any(|word| end.contains(word))
}

/// Returns true if a comma has no space after it, as programs write lists and people do not write names.
fn has_bare_comma(cell: &str) -> bool {
    cell.split(',').skip(1).any(|rest| rest.starts_with(char::is_alphabetic))
}

/// Returns the different parts of a cell, but no more than it takes to have the item rejected.
fn split_cell(cell: &str, separator: char) -> Vec<&str> {
    let keeps_spaced_commas = separator == ',' && has_bare_comma(cell);
    let has_words = cell.contains(char::is_alphabetic);
    let mut parts = Vec::new();
    let mut start = 0;
    for (index, _) in cell.match_indices(separator) {
        let before = &cell[start..index];
        let after = &cell[index + 1..];
        let is_in_number = has_words && before.ends_with(char::is_numeric) && after.starts_with(char::is_numeric);
        let is_in_name = is_in_number || before.ends_with("&amp") || (keeps_spaced_commas && after.starts_with(' '));
        if !is_in_name && parts.len() < MAX_CATEGORIES {
            parts.push(before.trim());
            start = index + 1;
        }
    }
    parts.push(cell[start..].trim());
    let parts = parts.into_iter().filter(|part| !part.is_empty()).unique().collect_vec();
    // In `Food, Drink > Tea`, the comma belongs to a level of the path.
    let is_one_path = separator == ',' && cell.contains('>') && !parts.iter().all(|part| part.contains('>'));
    if is_one_path { vec![cell] } else { parts }
}
