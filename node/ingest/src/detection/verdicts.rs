//! Finds a column of two values that says whether the user liked the item, in any language.
//!
//! People agree on which items are good, so a verdict differs between items by more than chance, whereas a circumstance
//! such as the device does not. Values cannot show which of the two is the praise, so only a known name settles it.

use super::doubts::MIN_JUDGED_ROWS;
use super::names;
use super::plan::ReadingPlan;
use super::sample::TableSample;
use crate::events::EventDefaults;
use crate::messages::shorten_quote;
use crate::outcome::parse_outcome;
use crate::plausibility::{DoubtfulReading, ReadingCorrection};
use crate::sql_names::{quote_name, quote_text, table_name};
use itertools::Itertools;
use std::collections::BTreeMap;

/// A value that is rarer than this changes few lists, and makes the test unreliable.
const MIN_VALUE_SHARE: f64 = 0.03;
/// The items must explain this share of the column's variance, and exceed chance by this many standard deviations.
const MIN_EXPLAINED_SHARE: f64 = 0.1;
const MIN_DEVIATIONS: f64 = 5.0;

/// The number of an item's users, and of those among them who have one of the two values.
#[derive(Default)]
struct ValueCounts {
    users: f64,
    matches: f64,
}

impl TableSample {
    /// Takes a column such as `is_recommended` for a rating if nothing else says what the rows mean. Its values must
    /// confirm the name, which may also mean that the user came from a recommendation.
    pub(super) fn choose_verdict(&self, plan: &mut ReadingPlan, defaults: &EventDefaults) {
        let has_meaning = ["value", "outcome"].iter().any(|field| self.event_column(plan, field).is_some());
        if has_meaning || self.has_types(defaults) || !self.has_named(names::VERDICT) {
            return;
        }
        let extended = self.read_extended();
        let sample = extended.as_ref().unwrap_or(self);
        let unused = sample.unused_columns(plan);
        let mut columns = sample.named(names::VERDICT);
        columns.retain(|column| unused.contains(column) && sample.has_yes_and_no(*column));
        columns.retain(|column| sample.varies_like_verdict(plan, *column));
        sample.choose(plan, "value", columns);
        if let Some(name) = plan.column_of("value") {
            plan.notes.push(format!("{name} is read as a rating, in which a yes is a like and a no is a dislike"));
        }
    }

    /// Doubts a plan that leaves out `column`, if its values behave like verdicts.
    pub(super) fn check_verdict(&self, plan: &ReadingPlan, column: usize) -> Option<DoubtfulReading> {
        let is_known = self.is_named_as_context(column)
            || (self.has_loans() && self.named(names::STATUS).contains(&column))
            || [names::QUANTITY, names::STORE].iter().any(|names| self.named(names).contains(&column));
        if is_known || !self.varies_like_verdict(plan, column) || self.has_only_dates(column) {
            return None;
        }
        let finding = "is not used, but its two values differ between items as likes and dislikes do";
        if self.has_yes_and_no(column) {
            return Some(self.doubt_column(column, "outcome", finding));
        }
        let (commoner, _) = self.values(column).counts().into_iter().max_by_key(|(value, count)| (*count, *value))?;
        let name = &self.names[column];
        let reason = format!(
            "the column {} {finding}; the correction guesses that {:?} is the like, so check that",
            shorten_quote(name),
            shorten_quote(commoner)
        );
        let query = format!(
            "SELECT *, trim({}) IS {} AS user_liked FROM {}",
            self.quoted(column),
            quote_text(commoner),
            quote_name(&table_name(self.input.path()))
        );
        let correction =
            ReadingCorrection { query: Some(query), event_type: Some("like"), ..ReadingCorrection::default() };
        Some(DoubtfulReading { reason, correction: Some(correction.with_column("outcome", "user_liked")) })
    }

    fn has_yes_and_no(&self, column: usize) -> bool {
        [true, false].into_iter().all(|flag| self.values(column).any(|cell| parse_outcome(cell) == Some(flag)))
    }

    /// Returns true for a column of two values, or of one and gaps, on which the users of an item tend to agree.
    fn varies_like_verdict(&self, plan: &ReadingPlan, column: usize) -> bool {
        let Some(user_column) = self.event_column(plan, "user_id") else { return false };
        let Some(item_column) = self.event_column(plan, "item_id") else { return false };
        let Some(first_value) = self.values(column).next() else { return false };
        if self.distinct_count(column) > 2
            || self.is_property_of(column, Some(user_column))
            || self.is_property_of(column, Some(item_column))
        {
            return false;
        }
        let mut counts_by_item: BTreeMap<Option<&String>, ValueCounts> = BTreeMap::new();
        // A user who repeats an item in the same circumstances would look like several who agree.
        for row in self.rows.iter().unique_by(|&row| (row.get(user_column), row.get(item_column))) {
            let counts = counts_by_item.entry(row.get(item_column)).or_default();
            counts.users += 1.0;
            if row.get(column).is_some_and(|cell| cell.trim() == first_value) {
                counts.matches += 1.0;
            }
        }
        let items: Vec<ValueCounts> = counts_by_item.into_values().filter(|counts| counts.users > 1.0).collect();
        differs_between_items(&items)
    }
}

/// Applies Pearson's chi-squared test of homogeneity, and requires a large effect too.
fn differs_between_items(items: &[ValueCounts]) -> bool {
    let row_count: f64 = items.iter().map(|item| item.users).sum();
    if items.len() < 2 || row_count < MIN_JUDGED_ROWS as f64 {
        return false;
    }
    let share = items.iter().map(|item| item.matches).sum::<f64>() / row_count;
    if share.min(1.0 - share) < MIN_VALUE_SHARE {
        return false;
    }
    let mut chi_squared = 0.0;
    for item in items {
        let expected = item.users * share;
        chi_squared += (item.matches - expected).powi(2) / (expected * (1.0 - share));
    }
    let degrees_of_freedom = (items.len() - 1) as f64;
    let excess = chi_squared - degrees_of_freedom;
    excess > MIN_DEVIATIONS * (2.0 * degrees_of_freedom).sqrt()
        && excess > MIN_EXPLAINED_SHARE * (row_count - degrees_of_freedom)
}
