//! Looks for signs that a plan misreads a table: an unused outcome, loans as returns, or events as users or items.

use super::names;
use super::plan::ReadingPlan;
use super::sample::TableSample;
use crate::cells::parse_flag;
use crate::columns::{EVENT_FIELDS, is_rating_column};
use crate::consent_columns::is_consent_column;
use crate::events::EventDefaults;
use crate::item_lists::CSV_EVENT_FIELDS;
use crate::messages::shorten_quote;
use crate::names::{has_stem, simplify};
use crate::orders::maps_orders;
use crate::outcome::{NEGATIVE_STEMS, parse_outcome};
use crate::plausibility::{AlternativeIds, DoubtfulReading, ReadingCorrection};
use docent_types::schema::Schema;
use std::collections::BTreeSet;

/// Values alone say too little about a table with fewer rows.
pub(super) const MIN_JUDGED_ROWS: usize = 20;
pub(super) const MAX_JUDGED_COLUMNS: usize = 200;
/// The numbers of other columns, and of the values of each, that are looked up in the catalog.
const MAX_ALTERNATIVE_COLUMNS: usize = 5;
const IDS_PER_ALTERNATIVE: usize = 5;

impl TableSample {
    pub(super) fn event_column(&self, plan: &ReadingPlan, field: &str) -> Option<usize> {
        self.planned_column(plan, &EVENT_FIELDS, field)
    }

    /// Takes a column of clicks for the outcome if nothing else says what the rows mean, and names the type of a yes.
    pub(super) fn choose_outcome(&self, plan: &mut ReadingPlan, defaults: &EventDefaults) {
        let has_ratings =
            self.event_column(plan, "value").is_some_and(|column| is_rating_column(&self.names[column], false));
        if !self.has_types(defaults) && !has_ratings {
            let unused = self.unused_columns(plan);
            let mut clicks = self.named(names::CLICKED);
            clicks.retain(|column| unused.contains(column) && self.has_outcomes(*column));
            self.choose(plan, "outcome", clicks);
        }
        if let Some(name) = plan.column_of("outcome").map(str::to_owned) {
            plan.event_type = Some(outcome_type(&name).to_owned());
            plan.notes.push(format!("a row is only an impression if {name} says that the user passed the item over"));
        }
    }

    pub(super) fn has_types(&self, defaults: &EventDefaults) -> bool {
        self.has_field(&EVENT_FIELDS, "type") || !defaults.event_type.is_empty() || self.dialect.multi_item.has_types()
    }

    /// Returns true for a column of flags or of small counts. Larger numbers are rather ids or times.
    fn has_outcomes(&self, column: usize) -> bool {
        let has_other_numbers = self.numbers(column).any(|number| number > 100.0 || number.fract() != 0.0);
        !has_other_numbers
            && self.values(column).next().is_some()
            && self.values(column).all(|cell| parse_outcome(cell).is_some())
    }

    fn numbers(&self, column: usize) -> impl Iterator<Item = f32> {
        self.values(column).filter_map(|cell| cell.parse::<f32>().ok())
    }

    pub(super) fn unused_columns(&self, plan: &ReadingPlan) -> Vec<usize> {
        let used: Vec<usize> =
            CSV_EVENT_FIELDS.iter().filter_map(|(field, _)| self.event_column(plan, field)).collect();
        let mut unused: Vec<usize> = (0..self.names.len().min(MAX_JUDGED_COLUMNS)).collect();
        unused.retain(|column| {
            let name = &self.names[*column];
            // The context in Docent's own export is nested, so it is read although it is no planned column.
            let is_read = used.contains(column) || name == "context" || is_consent_column(name);
            !is_read && !name.is_empty() && !self.dialect.context_columns.contains(name)
        });
        unused
    }

    /// Doubts a plan of events that leaves out a column which says what the user thought of the item.
    pub(super) fn check_unused_columns(&self, plan: &ReadingPlan, defaults: &EventDefaults) -> Option<DoubtfulReading> {
        let has_several_types = self.event_column(plan, "type").is_some_and(|column| self.distinct_count(column) > 1);
        if has_several_types || plan.column_of("outcome").is_some() {
            return None;
        }
        if let Some(column) = self.event_column(plan, "value")
            && self.named(names::CLICKED).contains(&column)
        {
            return Some(self.doubt_column(column, "outcome", "is read as a value, but says whether the user clicked"));
        }
        let is_value_mapped = plan.column_of("value").is_some();
        let is_explained = self.has_types(defaults) || is_value_mapped || self.has_field(&EVENT_FIELDS, "value");
        if !is_explained && let Some(column) = self.find_action_time_with_gaps() {
            let finding = "is often empty, which seems to say that the user passed the item over";
            return Some(self.doubt_column(column, "outcome", finding));
        }
        if self.unused_columns(plan).is_empty() {
            return None;
        }
        let extended = self.read_extended();
        let sample = extended.as_ref().unwrap_or(self);
        let mut unused = sample.unused_columns(plan);
        if is_explained {
            // A type or a value says what the rows mean, and only the plainest names speak against it.
            let labels = [sample.named(names::CLICKED), sample.named("label outcome")].concat();
            unused.retain(|column| labels.contains(column));
        }
        unused.sort_by_key(|column| !sample.is_named_as_outcome(*column));
        let doubt = unused.into_iter().find_map(|column| sample.check_unused_column(plan, column));
        let value_name = self.event_column(plan, "value").map(|column| &self.names[column]);
        if doubt.is_some() || value_name.is_some_and(|name| is_rating_column(name, is_value_mapped)) {
            return doubt;
        }
        sample.unused_columns(plan).into_iter().find_map(|column| sample.check_verdict(plan, column))
    }

    /// Returns the fullest column such as `clicked_at` if over a tenth of it is empty. Fewer gaps may be lost times.
    fn find_action_time_with_gaps(&self) -> Option<usize> {
        let column = self.action_time_columns().into_iter().max_by_key(|column| self.values(*column).count())?;
        (10 * self.values(column).count() < 9 * self.rows.len()).then_some(column)
    }

    fn is_named_as_outcome(&self, column: usize) -> bool {
        let name = &self.simple_names[column];
        let has_outcome_stem = has_stem(name, names::OUTCOME_STEMS) || has_stem(name, NEGATIVE_STEMS);
        (has_outcome_stem && !self.is_named_as_context(column)) || self.named(names::VERDICT).contains(&column)
    }

    pub(super) fn is_named_as_context(&self, column: usize) -> bool {
        let name = &self.simple_names[column];
        has_stem(name, names::CONTEXT_STEMS) || name.ends_with("id")
    }

    fn check_unused_column(&self, plan: &ReadingPlan, column: usize) -> Option<DoubtfulReading> {
        if self.is_named_as_context(column) {
            return None;
        }
        let name = &self.simple_names[column];
        let distinct_count = self.distinct_count(column);
        let value_count = self.values(column).count();
        let is_about_event = self.rows.len() >= MIN_JUDGED_ROWS
            && distinct_count > 1
            && !self.is_property_of(column, self.event_column(plan, "user_id"))
            && !self.is_property_of(column, self.event_column(plan, "item_id"));

        let has_small_numbers = self.numbers(column).filter(|number| number.abs() <= 100.0).count() == value_count;
        if is_about_event && has_small_numbers && has_stem(name, names::RATING_STEMS) {
            return Some(self.doubt_column(column, "value", "is not used, but looks like a rating"));
        }
        let is_negative = has_stem(name, NEGATIVE_STEMS);
        // Some logs mark only a yes, and leave the other cells empty.
        let has_empty_misses = !is_negative && value_count < self.rows.len() && self.is_named_as_outcome(column);
        let has_misses = has_empty_misses || self.values(column).any(|cell| parse_outcome(cell) == Some(is_negative));
        let is_unknown_flag =
            is_about_event && distinct_count == 2 && !name.starts_with("is") && !name.starts_with("has");
        if has_misses && self.has_outcomes(column) && (is_unknown_flag || self.is_named_as_outcome(column)) {
            let finding = "is not used, but seems to say whether the user acted on the item or passed it over";
            return Some(self.doubt_column(column, "outcome", finding));
        }
        let known_types = Schema::default().types;
        let type_count = self.values(column).filter(|cell| known_types.contains_key(&cell.to_lowercase())).count();
        let has_types = is_about_event && 3 * type_count > value_count;
        has_types.then(|| self.doubt_column(column, "type", "is not used, but holds types of events"))
    }

    /// Returns true if the ids in a column recur, and each always comes with the same value of `column`.
    pub(super) fn is_property_of(&self, column: usize, id_column: Option<usize>) -> bool {
        let Some(id_column) = id_column else { return false };
        let id_count = self.combination_count([id_column]);
        self.combination_count([id_column, column]) == id_count && id_count + MIN_JUDGED_ROWS / 2 <= self.rows.len()
    }

    pub(super) fn doubt_column(&self, column: usize, field: &str, finding: &str) -> DoubtfulReading {
        let name = &self.names[column];
        let mut correction = ReadingCorrection::default().with_column(field, name);
        correction.event_type = (field == "outcome").then(|| outcome_type(name));
        DoubtfulReading {
            reason: format!("the column {} {finding}", shorten_quote(name)),
            correction: Some(correction),
        }
    }

    /// Returns true for the table of a library or a rental, in which bringing an item back is no complaint.
    pub(super) fn has_loans(&self) -> bool {
        // An invoice has a due date too.
        let has_sales = [names::QUANTITY, names::PRICE, names::LINE_TOTAL].iter().any(|names| self.has_named(names));
        self.has_named(names::LOAN) || (self.has_named(names::DUE) && !has_sales && self.count_returned() > 0)
    }

    /// Returns the number of rows whose item came back, which leaves out cancellations and refunds.
    fn count_returned(&self) -> usize {
        let marks = self.named(names::RETURNED);
        let mut most: usize = 0;
        for column in 0..self.names.len().min(MAX_JUDGED_COLUMNS) {
            let is_mark = marks.contains(&column);
            let returned = self.values(column).filter(|cell| {
                let is_date = cell.contains(|digit: char| ('1'..='9').contains(&digit));
                cell.eq_ignore_ascii_case("returned") || (is_mark && parse_flag(cell).unwrap_or(is_date))
            });
            most = most.max(returned.count());
        }
        most
    }

    /// Doubts a plan of orders of which most came back.
    pub(super) fn check_returns(&self, plan: &ReadingPlan) -> Option<DoubtfulReading> {
        let returned_count = self.count_returned();
        if maps_orders(&self.given.map) || self.rows.len() < MIN_JUDGED_ROWS || 2 * returned_count <= self.rows.len() {
            return None;
        }
        let reason = format!(
            "{returned_count} of the first {} rows would be returns, which are dislikes, so they are probably loans",
            self.rows.len()
        );
        let item = ["item_id", "sku", "title"].iter().find_map(|field| plan.column_of(field));
        let as_loans = ReadingCorrection { event_type: Some("rent"), ..ReadingCorrection::default() };
        let ids = plan.column_of("user_id").zip(item);
        let correction = ids.map(|(user, item)| as_loans.with_column("user_id", user).with_column("item_id", item));
        Some(DoubtfulReading { reason, correction })
    }

    /// Lists the columns that may hold the catalog's ids if the planned one does not. The last is that of the user.
    pub(super) fn find_alternative_ids(&self, plan: &ReadingPlan) -> Vec<AlternativeIds> {
        let Some(item_column) = self.event_column(plan, "item_id") else { return Vec::new() };
        let user_column = self.event_column(plan, "user_id");
        let mut columns = self.unused_columns(plan);
        columns.retain(|column| 2 * self.distinct_count(*column) >= self.distinct_count(item_column));
        columns.sort_by_key(|column| !has_stem(&self.simple_names[*column], names::ID_STEMS));
        columns.truncate(MAX_ALTERNATIVE_COLUMNS);
        // Users and items that are both numbered from 1 match by chance.
        columns.extend(user_column.filter(|column| self.numbers(*column).next().is_none()));
        let mut alternatives = Vec::new();
        for column in columns {
            let mut correction = ReadingCorrection::default().with_column("item_id", &self.names[column]);
            if Some(column) == user_column {
                correction = correction.with_column("user_id", &self.names[item_column]);
            }
            let values: BTreeSet<&str> = self.values(column).collect();
            let ids = values.into_iter().take(IDS_PER_ALTERNATIVE).map(str::to_owned).collect();
            alternatives.push(AlternativeIds { ids, correction });
        }
        alternatives
    }

    /// Guesses how to read the rows as events, if only one of their two ids has a usual name.
    pub fn guess_missing_id(&self) -> Option<ReadingCorrection> {
        // A table of orders without products needs a join, and none of its columns will do.
        if self.has_named(names::ORDER) && !self.has_loans() {
            return None;
        }
        let extended = self.read_extended();
        let sample = extended.as_ref().unwrap_or(self);
        let mut plan = sample.given.clone();
        sample.choose_event_ids(&mut plan);
        let (field, known) = match (sample.event_column(&plan, "user_id"), sample.event_column(&plan, "item_id")) {
            (Some(user), None) => ("item_id", user),
            (None, Some(item)) => ("user_id", item),
            _ => return None,
        };
        let mut candidates = sample.unused_columns(&plan);
        candidates.retain(|&column| {
            let is_amount = sample.numbers(column).any(|number| number.fract() != 0.0);
            !is_amount && !sample.has_only_dates(column) && !sample.is_property_of(column, Some(known))
        });
        let best = candidates.into_iter().max_by_key(|&column| {
            let distinct_count = sample.distinct_count(column);
            let recurs = (3..sample.rows.len()).contains(&distinct_count);
            let is_text = sample.numbers(column).next().is_none();
            (recurs, is_text || has_stem(&sample.simple_names[column], names::ID_STEMS), distinct_count)
        })?;
        Some(ReadingCorrection::default().with_column(field, &sample.names[best]))
    }
}

/// Returns the type of the events whose user acted, by the name of the outcome's column.
fn outcome_type(column: &str) -> &'static str {
    let name = simplify(column);
    let types = [(NEGATIVE_STEMS, "view"), ("purchas bought buy", "purchase"), ("like", "like"), ("watch", "watch")];
    types.into_iter().find(|(stems, _)| has_stem(&name, stems)).map_or("click", |(_, event_type)| event_type)
}
