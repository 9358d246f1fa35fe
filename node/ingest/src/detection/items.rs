//! Plans the import of a table of items or users.

use super::plan::ReadingPlan;
use super::sample::TableSample;
use super::stores::STORE_FIELD;
use crate::catalog::{Meaning, find_meaning, judge_meaning};
use crate::columns::{ITEM_FIELDS, USER_FIELDS};
use crate::entities::CONTENT_FIELDS;
use crate::names;
use docent_types::store_row::STORE_CODE;

/// A column whose values are longer than this on average holds prose, and not labels such as the body of a car.
const MAX_LABEL_BYTES: usize = 64;

impl TableSample {
    /// Plans the import of the file as items. It is not for a shop's feed, which has rules of its own.
    pub fn plan_items(&self) -> ReadingPlan {
        let mut plan = self.start_entity_plan();
        self.choose_id(&mut plan, &ITEM_FIELDS, "item_id", &[names::ITEM, names::SKU], true);
        let mut descriptions = self.named(names::DESCRIPTION);
        descriptions.retain(|column| {
            self.values(*column).map(str::len).sum::<usize>() > MAX_LABEL_BYTES * self.values(*column).count()
        });
        // Amazon Personalize has these names. Elsewhere, a product's description may be a remark in a stock file.
        let personalize_categories = self.named("categoryl1");
        if !personalize_categories.is_empty() {
            descriptions = self.named("productdescription");
        }
        let categories = [self.named(names::CATEGORY), personalize_categories].concat();
        for (field, columns) in CONTENT_FIELDS.into_iter().zip([self.named(names::TITLE), categories, descriptions]) {
            if !self.has_field(&ITEM_FIELDS, field) {
                self.choose(&mut plan, field, columns);
            }
        }
        self.choose_store(&mut plan);
        self.separate_stores(&mut plan);
        if let Some(column) = self.planned_column(&plan, &ITEM_FIELDS, "categories")
            && let Some(splitter) = self.detect_category_lists(column)
        {
            let name = &self.names[column];
            plan.notes.push(format!("a cell of {name} may list several categories, which are stored separately"));
            plan.category_splitter = Some(splitter);
        }
        for (column, name) in self.names.iter().enumerate() {
            // A map may give the column another name, and thus another meaning.
            let mut attributes = plan.map.iter().filter(|(_, mapped)| mapped == name);
            let name = attributes.find_map(|(field, _)| field.strip_prefix("attributes.")).unwrap_or(name);
            let (suggested, _) = find_meaning(name);
            let meaning = judge_meaning(suggested, &self.values(column).collect());
            if meaning != suggested && name != "published" {
                plan.meanings.insert(name.to_owned(), meaning);
            }
        }
        plan
    }

    /// Plans the import of the file as users.
    pub fn plan_users(&self) -> ReadingPlan {
        let mut plan = self.start_entity_plan();
        self.choose_id(&mut plan, &USER_FIELDS, "user_id", &[names::USER], true);
        plan
    }

    fn start_entity_plan(&self) -> ReadingPlan {
        let mut plan = self.given.clone();
        if self.has_order_lines() {
            let note = "the rows look like orders, so each would overwrite an earlier one; import them as events, \
                        which also gives the items their titles";
            plan.notes.push(note.to_owned());
        }
        plan
    }

    /// Keeps the stores of a stock table apart, whose rows would otherwise overwrite each other.
    fn choose_store(&self, plan: &mut ReadingPlan) {
        let has_content =
            CONTENT_FIELDS.iter().any(|field| plan.column_of(field).is_some() || self.has_field(&ITEM_FIELDS, field));
        if has_content || self.stock_columns().is_empty() || self.index_of(STORE_CODE).is_some() {
            return;
        }
        let mut stores = self.named(names::STORE);
        stores.retain(|column| !self.has_flag_words(*column) && !self.may_have_counts(*column));
        self.choose(plan, STORE_FIELD, stores);
        if let Some(column) = plan.column_of(STORE_FIELD) {
            plan.notes.push(format!("a row sets the stock of one {column}, which only requests for that store see"));
            self.choose(plan, "attributes.quantity", self.named(names::STOCK_COUNT));
        }
    }

    /// Returns the columns whose names suggest that they say what is in stock.
    pub(super) fn stock_columns(&self) -> Vec<usize> {
        let meanings = [Meaning::Stock, Meaning::InStock, Meaning::Availability, Meaning::IsAvailable];
        (0..self.names.len()).filter(|column| meanings.contains(&find_meaning(&self.names[*column]).0)).collect()
    }
}
