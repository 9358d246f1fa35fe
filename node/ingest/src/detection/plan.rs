//! Chooses the column of each field that the user has not mapped.

use super::category_lists::CategorySplitter;
use super::names;
use super::sample::TableSample;
use crate::catalog::Meaning;
use crate::columns::{ATTRIBUTE_PREFIX, EVENT_FIELDS, FieldSynonyms};
use crate::convert::is_flag_word;
use crate::csv::CsvDialect;
use crate::events::EventDefaults;
use crate::file::{InputFile, PartitionColumn};
use crate::item_lists::IMPRESSIONS_FIELD;
use crate::multi_item::MultiItemFormat;
use crate::orders::{is_order_field, maps_orders};
use crate::plausibility::{AlternativeIds, CatalogProbe, DoubtfulReading};
use crate::reversals::TypeColumn;
use crate::sql_names::{quote_name, table_name};
use docent_api::uploads::UploadFormat;
use docent_types::codec::FieldSince36;
use itertools::Itertools;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An id column gives way to a flawless one if it serves fewer than this percentage of the sampled rows. A few bad
/// rows must not change which ids a nightly import uses.
const MIN_USABLE_ID_PERCENT: usize = 90;

/// How a file is read: the user's map, completed by what its sample shows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReadingPlan {
    /// `(field, column)` pairs. Except in orders, further fields find their columns by synonyms.
    pub map: Vec<(String, String)>,
    /// The names and values of the columns that are added to every row.
    pub(crate) constants: Vec<(String, String)>,
    /// The formats of dates in an upload that an older release has begun.
    pub(crate) time_formats: Vec<String>,
    /// The names of all columns, if the rows are order lines.
    pub(crate) order_columns: Option<Vec<String>>,
    pub(crate) category_splitter: Option<CategorySplitter>,
    /// The type of events that have none, unless the user gives one.
    pub(crate) event_type: Option<String>,
    /// The columns of a catalog whose values show another meaning than their names suggest.
    #[serde(with = "FieldSince36::<7>")]
    pub(crate) meanings: BTreeMap<String, Meaning>,
    /// The unmapped columns of order lines that have nothing but numbers in the sample.
    #[serde(with = "FieldSince36::<10>")]
    pub numeric_columns: Vec<String>,
    /// Why the plan probably misreads the file.
    #[serde(skip)]
    pub doubt: Option<DoubtfulReading>,
    #[serde(skip)]
    pub(crate) alternative_ids: Vec<AlternativeIds>,
    #[serde(skip)]
    pub(crate) type_column: Option<Box<TypeColumn>>,
    /// Set if only the catalog can show whether a table of items has the rows of stores.
    #[serde(skip)]
    pub(crate) store_probe: Option<Box<CatalogProbe>>,
    /// What the user should know about the choices. They do not name the file.
    #[serde(skip)]
    pub notes: Vec<String>,
}

impl ReadingPlan {
    /// Creates the plan of a user's map, in which a column of the form `=TEXT` is a constant.
    pub fn from_map(map: &[(String, String)]) -> ReadingPlan {
        let mut plan = ReadingPlan::default();
        for (field, column) in map {
            let Some(value) = column.strip_prefix('=') else {
                plan.map.push((field.clone(), column.clone()));
                continue;
            };
            let name = field.strip_prefix(ATTRIBUTE_PREFIX).unwrap_or(field);
            plan.constants.push((name.to_owned(), value.to_owned()));
            plan.map.push((field.clone(), name.to_owned()));
            plan.notes.push(format!("{name} is {value:?} in every row"));
        }
        plan
    }

    /// Returns true if the file is to be read by [`crate::orders::OrderRowSource`].
    pub fn has_orders(&self) -> bool {
        self.order_columns.is_some()
    }

    /// Returns true if a column lists the items that were shown with each event.
    pub(crate) fn has_impression_lists(&self) -> bool {
        self.column_of(IMPRESSIONS_FIELD).is_some()
    }

    /// Ignores when order lines were last changed, for a source whose rows are always the current ones.
    #[must_use]
    pub fn without_revisions(mut self) -> ReadingPlan {
        self.map.retain(|(field, _)| field != "updated_at" && field != "header_updated_at");
        self
    }

    /// Adds the constant columns to an input.
    pub fn input(&self, input: InputFile) -> InputFile {
        let mut columns = input.partition().to_vec();
        for (name, value) in &self.constants {
            columns.push(PartitionColumn { name: name.clone(), value: Some(value.clone()) });
        }
        input.with_partition(columns)
    }

    /// Returns the dialect with the plan's map.
    pub fn dialect(&self, given: &CsvDialect) -> CsvDialect {
        CsvDialect { map: self.map.clone(), ..given.clone() }
    }

    /// Adds the detected type to the defaults.
    pub fn event_defaults(&self, mut given: EventDefaults) -> EventDefaults {
        given.timestamp_parser.formats.extend(self.time_formats.iter().cloned());
        if given.event_type.is_empty() {
            given.event_type = self.event_type.clone().unwrap_or_default();
        }
        given
    }

    pub(crate) fn column_of(&self, field: &str) -> Option<&str> {
        self.map.iter().find(|(mapped, _)| mapped == field).map(|(_, column)| column.as_str())
    }
}

impl TableSample {
    /// Plans the import of the file as events, which may turn out to be order lines.
    pub fn plan_events(&self, defaults: &EventDefaults) -> ReadingPlan {
        let mut plan = self.given.clone();
        if self.is_ga4_export() {
            return plan;
        }
        if self.has_order_lines() {
            if !self.is_described_as_events(defaults) {
                plan = self.choose_order_columns(plan);
                plan.order_columns = Some(self.names.clone());
                self.choose_time(&mut plan, defaults);
                self.choose(&mut plan, "updated_at", self.named(names::UPDATED));
                self.choose_further_order_columns(&mut plan);
                plan.doubt = self.check_returns(&plan);
                return plan;
            }
            plan.notes.push(
                "the rows look like orders, but the options describe plain events, so returns and titles are not \
                 recognized; leave out the event type and the mapping to read them as orders"
                    .to_owned(),
            );
        }
        if self.is_gorse_feedback() {
            let note = "this is feedback of Gorse, where read means shown and not liked; `docent import dataset gorse \
                        DIR` declares that in the schema";
            plan.notes.push(note.to_owned());
        }
        self.choose_event_ids(&mut plan);
        self.choose_impressions(&mut plan);
        self.choose_time(&mut plan, defaults);
        self.choose_outcome(&mut plan, defaults);
        self.choose_verdict(&mut plan, defaults);
        if let Some(column) = self.event_column(&plan, "type") {
            let table = quote_name(&table_name(self.input.path()));
            plan.type_column = Some(Box::new(TypeColumn { table, column: self.quoted(column) }));
        }
        plan.doubt = self.check_unused_columns(&plan, defaults);
        plan.alternative_ids = self.find_alternative_ids(&plan);
        plan
    }

    /// Chooses the column that lists the items that were shown. One with such a name may also hold a count or a flag.
    fn choose_impressions(&self, plan: &mut ReadingPlan) {
        if self.format != UploadFormat::Csv {
            return;
        }
        // With Amazon Personalize's exact names, the first lists may come after the sample.
        let is_personalize =
            ["USER_ID", "ITEM_ID", "TIMESTAMP", "IMPRESSION"].iter().all(|name| self.index_of(name).is_some());
        let mut lists = self.named("impression impressions");
        lists.retain(|column| !self.is_context(*column));
        lists.retain(|column| is_personalize || self.values(*column).any(|cell| cell.contains(['|', '['])));
        self.choose(plan, IMPRESSIONS_FIELD, lists);
    }

    pub(super) fn choose_event_ids(&self, plan: &mut ReadingPlan) {
        // An empty user id may be a visitor's, so a fuller column is no reason to take another.
        if !self.has_field(&EVENT_FIELDS, "user_id") {
            self.choose(plan, "user_id", self.named(names::USER));
        }
        self.choose_id(plan, &EVENT_FIELDS, "item_id", &[names::ITEM, names::SKU], false);
    }

    /// Returns true for a column of `Yes` and `No`, which says whether there is a loyalty card or a store, not which.
    pub(super) fn has_flag_words(&self, column: usize) -> bool {
        self.distinct_count(column) > 0 && self.values(column).all(is_flag_word)
    }

    /// Returns true for numbers under a name such as `warehouse`, which may be the quantity that is there.
    pub(super) fn may_have_counts(&self, column: usize) -> bool {
        let name = names::spell_out(&self.names[column]);
        let is_named_as_id = ["id", "code", "number"].iter().any(|suffix| name.ends_with(suffix));
        !is_named_as_id && self.values(column).all(|cell| cell.parse::<f64>().is_ok())
    }

    /// Returns true if the options describe the rows as plain events. They are then not read as orders, whose event ids
    /// differ, so that repeating an earlier import stores nothing twice.
    fn is_described_as_events(&self, defaults: &EventDefaults) -> bool {
        if maps_orders(&self.given.map) {
            return false;
        }
        let has_ids = self.has_field(&EVENT_FIELDS, "user_id") && self.has_field(&EVENT_FIELDS, "item_id");
        (has_ids && !defaults.event_type.is_empty())
            || self.given.map.iter().any(|(field, _)| !is_order_field(field))
            || self.dialect.multi_item != MultiItemFormat::default()
    }

    /// Maps a field that has no column yet to the first unused candidate that has values, or else to the first unused.
    pub(super) fn choose(&self, plan: &mut ReadingPlan, field: &str, mut candidates: Vec<usize>) {
        if plan.column_of(field).is_some() {
            return;
        }
        candidates.retain(|column| self.is_available(plan, *column));
        let filled = candidates.iter().find(|column| self.values(**column).next().is_some());
        if let Some(&column) = filled.or(candidates.first()) {
            plan.map.push((field.to_owned(), self.names[column].clone()));
        }
    }

    /// Returns the column from which a source will read `field`.
    pub(super) fn planned_column(&self, plan: &ReadingPlan, fields: &[FieldSynonyms], field: &str) -> Option<usize> {
        match plan.column_of(field) {
            Some(name) => self.index_of(name),
            None => self.synonyms_of(fields, field).first().copied().filter(|column| self.is_available(plan, *column)),
        }
    }

    pub(super) fn is_available(&self, plan: &ReadingPlan, column: usize) -> bool {
        !self.is_nested(column) && !plan.map.iter().any(|(_, mapped)| self.index_of(mapped) == Some(column))
    }

    /// Chooses the id column with the best name, unless it has many gaps or repeats and another has none.
    pub(super) fn choose_id(
        &self,
        plan: &mut ReadingPlan,
        fields: &[FieldSynonyms],
        field: &str,
        further_names: &[&str],
        must_be_distinct: bool,
    ) {
        if plan.column_of(field).is_some() || self.names.iter().any(|name| name == field) {
            return;
        }
        let mut candidates = self.synonyms_of(fields, field);
        let default = candidates.first().copied();
        candidates.extend(further_names.iter().flat_map(|names| self.named(names)));
        candidates.retain(|column| Some(*column) == default || self.is_available(plan, *column));
        let Some(&first) = candidates.first() else { return };

        let row_count = self.rows.len();
        let usable_count = self.usable_id_count(first, must_be_distinct);
        let mut chosen = first;
        if 100 * usable_count < MIN_USABLE_ID_PERCENT * row_count
            && let Some(better) =
                candidates.into_iter().find(|column| self.usable_id_count(*column, must_be_distinct) == row_count)
        {
            chosen = better;
            plan.notes.push(format!(
                "{field} is {} and not {}, which is empty, repeated or a formula in {} of the first {row_count} rows",
                self.names[better],
                self.names[first],
                row_count - usable_count
            ));
        }
        if Some(chosen) != default {
            plan.map.push((field.to_owned(), self.names[chosen].clone()));
        }
    }

    fn usable_id_count(&self, column: usize, must_be_distinct: bool) -> usize {
        let ids = self.values(column).filter(|id| !id.starts_with("=\""));
        if must_be_distinct { ids.unique().count() } else { ids.count() }
    }

    /// Chooses the column of the time by its name or else by its values.
    fn choose_time(&self, plan: &mut ReadingPlan, defaults: &EventDefaults) {
        let synonyms = self.synonyms_of(&EVENT_FIELDS, "timestamp");
        if plan.has_orders() {
            self.choose(plan, "timestamp", [self.named(names::TIME), synonyms.clone()].concat());
        }
        if synonyms.is_empty() && plan.column_of("timestamp").is_none() && defaults.timestamp_ms.is_none() {
            let mut named = self.named(names::TIME);
            named.retain(|column| !self.is_context(*column));
            self.choose(plan, "timestamp", named);
            if plan.column_of("timestamp").is_none() {
                self.choose_time_by_values(plan);
            }
            // This column may also be the outcome, so it need not be available.
            if plan.column_of("timestamp").is_none()
                && let Some(&column) = self.action_time_columns().first()
            {
                plan.map.push(("timestamp".to_owned(), self.names[column].clone()));
            }
        }
    }

    fn choose_time_by_values(&self, plan: &mut ReadingPlan) {
        let mut dates = self.date_columns();
        dates.retain(|&column| self.is_available(plan, column) && !self.is_context(column));
        match dates[..] {
            [] => {}
            [column] => {
                plan.notes.push(format!("timestamp is {}, the only column of dates", self.names[column]));
                self.choose(plan, "timestamp", dates);
            }
            [first, second, ..] => plan.notes.push(format!(
                "both {} and {} hold dates; choose the column of timestamp",
                self.names[first], self.names[second]
            )),
        }
    }
}
