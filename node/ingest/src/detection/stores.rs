//! Tells the rows of stores from those of a catalog where the header alone cannot.

use super::doubts::MAX_JUDGED_COLUMNS;
use super::names;
use super::plan::ReadingPlan;
use super::sample::TableSample;
use crate::columns::{ATTRIBUTE_PREFIX, ITEM_FIELDS, PROPERTY_FIELDS, strip_type_suffix};
use crate::entities::CONTENT_FIELDS;
use crate::numbers::parse_price;
use crate::plausibility::{CatalogProbe, ReadingCorrection, SuspectedStores};
use docent_types::store_row::STORE_CODE;
use std::collections::BTreeSet;

pub(super) const STORE_FIELD: &str = "attributes.store_code";

impl TableSample {
    /// Keeps the prices and stock of stores from overwriting the catalog's. If the table alone does not show that it
    /// has those, the plan gets a probe, because a marketplace's catalog names each item's store too.
    pub(super) fn separate_stores(&self, plan: &mut ReadingPlan) {
        let has_content = CONTENT_FIELDS.iter().any(|field| self.planned_column(plan, &ITEM_FIELDS, field).is_some());
        let has_store = plan.column_of(STORE_FIELD).is_some() || self.index_of(STORE_CODE).is_some();
        let is_mapped_as_catalog = CONTENT_FIELDS.iter().any(|field| self.given.column_of(field).is_some());
        let is_other_table = self.has_change_records() || self.has_field(&PROPERTY_FIELDS, "property");
        if (has_store && !has_content) || is_mapped_as_catalog || is_other_table {
            return;
        }
        let Some(id_column) = self.planned_column(plan, &ITEM_FIELDS, "item_id") else { return };
        // A table that is sorted by store repeats no item in its first rows.
        let extended = self.read_extended();
        let sample = extended.as_ref().unwrap_or(self);

        let attributes = sample.attribute_columns(plan);
        let mut named = [sample.named(names::STORE), sample.named(names::MARKET)].concat();
        named.retain(|column| attributes.contains(column) && sample.may_have_store_codes(*column));
        let mapped = plan.column_of(STORE_FIELD).and_then(|name| sample.index_of(name));
        named.extend(mapped);
        let second_key = sample.find_second_key(id_column, &[named.as_slice(), attributes.as_slice()].concat());
        let Some(store_column) = mapped.or(second_key).or(named.first().copied()) else { return };
        if !attributes.iter().any(|column| *column != store_column && sample.has_prices_or_stock(*column)) {
            return;
        }

        let name = &sample.names[store_column];
        let store_reading = sample.map_as_store_rows(store_column, id_column);
        // Under an unknown name, the second key may also be a size or a language.
        let is_read_as_stores = second_key == Some(store_column) && named.contains(&store_column);
        let correction = if is_read_as_stores { sample.map_as_catalog(plan) } else { store_reading.clone() };
        if is_read_as_stores {
            plan.map.retain(|(_, column)| store_reading.map.iter().all(|(_, remapped)| remapped != column));
            plan.map.extend(store_reading.map);
            plan.notes.push(format!(
                "items have a row for each {name}, which only requests for that store see; the catalog keeps its \
                 values, unless you map a column to title"
            ));
            if !has_content {
                return;
            }
        }
        let mut codes: BTreeSet<String> = sample.values(store_column).map(str::to_owned).collect();
        codes.extend(plan.constants.iter().filter(|(constant, _)| constant == name).map(|(_, code)| code.clone()));
        let stores = SuspectedStores {
            attribute: if mapped.is_some() { STORE_CODE } else { strip_type_suffix(name) }.to_owned(),
            codes,
            is_read_as_stores,
            correction,
        };
        plan.store_probe = Some(Box::new(CatalogProbe::for_stores(sample.values(id_column), stores)));
    }

    fn attribute_columns(&self, plan: &ReadingPlan) -> Vec<usize> {
        let fields: Vec<usize> =
            ITEM_FIELDS.iter().filter_map(|(field, _)| self.planned_column(plan, &ITEM_FIELDS, field)).collect();
        let mut columns: Vec<usize> = (0..self.names.len().min(MAX_JUDGED_COLUMNS)).collect();
        columns.retain(|column| !fields.contains(column) && self.is_available(plan, *column));
        columns
    }

    fn may_have_store_codes(&self, column: usize) -> bool {
        self.values(column).count() == self.rows.len()
            && !self.has_flag_words(column)
            && !self.may_have_counts(column)
            && !self.has_only_dates(column)
    }

    fn has_prices_or_stock(&self, column: usize) -> bool {
        let Some(cell) = self.values(column).next() else { return false };
        let is_amount = cell.replace(',', ".").parse::<f64>().is_ok() || parse_price(cell).is_some();
        is_amount || self.stock_columns().contains(&column)
    }

    /// If a quarter of the rows repeat an id, returns the first candidate whose recurring values tell nearly all apart.
    fn find_second_key(&self, id_column: usize, candidates: &[usize]) -> Option<usize> {
        let row_count = self.rows.len();
        let repeat_count = self.values(id_column).count() - self.distinct_count(id_column);
        if 4 * repeat_count < row_count {
            return None;
        }
        candidates.iter().copied().find(|&column| {
            let pair_count = self.combination_count([id_column, column]);
            let recurs = 3 * self.distinct_count(column) <= 2 * row_count;
            recurs && 20 * pair_count >= 19 * row_count && self.may_have_store_codes(column)
        })
    }

    /// A table whose content the user has mapped is always read as a catalog.
    fn map_as_catalog(&self, plan: &ReadingPlan) -> ReadingCorrection {
        let mut correction = ReadingCorrection::default();
        for field in CONTENT_FIELDS {
            if let Some(column) = self.planned_column(plan, &ITEM_FIELDS, field) {
                correction = correction.with_column(field, &self.names[column]);
            }
        }
        correction
    }

    /// Only attributes can differ by store, so a column such as `title` becomes the attribute `local_title`.
    fn map_as_store_rows(&self, store_column: usize, id_column: usize) -> ReadingCorrection {
        let mut content = [self.named(names::TITLE), self.named(names::CATEGORY)].concat();
        content.extend(CONTENT_FIELDS.iter().flat_map(|field| self.synonyms_of(&ITEM_FIELDS, field)));
        let mut correction = ReadingCorrection::default();
        if self.given.column_of(STORE_FIELD).is_none() {
            correction = correction.with_column(STORE_FIELD, &self.names[store_column]);
        }
        for (column, name) in self.names.iter().enumerate() {
            if column != id_column && content.contains(&column) {
                let field = format!("{ATTRIBUTE_PREFIX}local_{}", self.simple_names[column]);
                correction = correction.with_column(&field, name);
            }
        }
        if let Some(&column) = self.named(names::STOCK_COUNT).first() {
            correction = correction.with_column("attributes.quantity", &self.names[column]);
        }
        correction
    }
}
