//! The rows of each store in one shard, for filters.
//!
//! A clause is tested against each row of one store, so its cost does not depend on the number of stores. An inverted
//! index for each store would take several times the memory, because few of a store's items share a price.

use docent_index::Bitmap;
use docent_rules::field::{ItemField, NumericValue};
use docent_rules::filter::{FilterClause, Predicate};
use docent_types::store_row::{STORE_CODE, StoreRow};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The rows of all stores, by the item numbers of the facet index.
#[derive(Debug, Default)]
pub(crate) struct StoreIndex {
    stores: HashMap<String, IndexedStore>,
    /// The distinct values that rows have, by the attribute's name and then by their text.
    values: HashMap<String, HashMap<String, Arc<StoreValue>>>,
    /// Increases with every change.
    revision: u64,
}

#[derive(Debug, Default)]
struct IndexedStore {
    rows: BTreeMap<u32, Box<[Arc<StoreValue>]>>,
    /// The revision of the index in which a row was last written.
    revision: u64,
}

/// A value of an attribute, which all rows that have it share.
#[derive(Debug)]
struct StoreValue {
    name: Box<str>,
    text: Box<str>,
    numeric_value: NumericValue,
}

impl StoreIndex {
    /// Adds or replaces a row, or removes it if it has no attributes.
    pub(crate) fn set_row(&mut self, item_number: u32, row: &StoreRow) {
        let values: Box<[_]> = row.attributes.iter().map(|(name, text)| self.share_value(name, text)).collect();
        let store = self.stores.entry(row.store_code.clone()).or_default();
        let old_values =
            if values.is_empty() { store.rows.remove(&item_number) } else { store.rows.insert(item_number, values) };
        self.revision += 1;
        store.revision = self.revision;
        if store.rows.is_empty() {
            self.stores.remove(&row.store_code);
        }
        for value in old_values.unwrap_or_default() {
            self.release_value(value);
        }
    }

    fn share_value(&mut self, name: &str, text: &str) -> Arc<StoreValue> {
        if let Some(value) = self.values.get(name).and_then(|by_text| by_text.get(text)) {
            return value.clone();
        }
        let value =
            Arc::new(StoreValue { name: name.into(), text: text.into(), numeric_value: NumericValue::parse(text) });
        self.values.entry(name.to_owned()).or_default().insert(text.to_owned(), value.clone());
        value
    }

    /// Forgets a value if its only other reference is that in `self.values`.
    fn release_value(&mut self, value: Arc<StoreValue>) {
        if Arc::strong_count(&value) == 2
            && let Some(by_text) = self.values.get_mut(&*value.name)
        {
            by_text.remove(&*value.text);
            if by_text.is_empty() {
                self.values.remove(&*value.name);
            }
        }
    }

    /// Removes the rows of the items whose numbers are in `items`.
    pub(crate) fn remove_rows(&mut self, items: &Bitmap) {
        self.revision += 1;
        for store in self.stores.values_mut() {
            store.rows.retain(|item_number, _| !items.contains(*item_number));
            store.revision = self.revision;
        }
        self.stores.retain(|_, store| !store.rows.is_empty());
        for by_text in self.values.values_mut() {
            by_text.retain(|_, value| Arc::strong_count(value) > 1);
        }
        self.values.retain(|_, by_text| !by_text.is_empty());
    }

    /// Returns a number that increases with every change of a store's rows, or `None` if it has none.
    pub(crate) fn store_revision(&self, store_code: &str) -> Option<u64> {
        self.stores.get(store_code).map(|store| store.revision)
    }

    /// Returns false if it is certain that no row of the store has the field.
    pub(crate) fn may_have_field(&self, store_code: &str, field: &ItemField) -> bool {
        match field {
            ItemField::Attribute(name) if name == STORE_CODE => self.stores.contains_key(store_code),
            ItemField::Attribute(name) => self.values.contains_key(name),
            _ => false,
        }
    }

    /// Returns the value that an item has in a store in place of the catalog's, if any.
    pub(crate) fn value(&self, store_code: &str, item_number: u32, field: &ItemField) -> Option<&str> {
        let ItemField::Attribute(name) = field else { return None };
        let values = self.stores.get(store_code)?.rows.get(&item_number)?;
        values.iter().find(|value| *value.name == **name).map(|value| &*value.text)
    }

    /// Corrects the items that match a clause in the catalog, for those that have a value of their own in a store.
    pub(crate) fn override_matches(&self, store_code: &str, clause: &FilterClause, matching: &mut Bitmap) {
        let ItemField::Attribute(name) = &clause.operand.field else { return };
        let Some(store) = self.stores.get(store_code) else { return };
        for (&item_number, values) in store.rows.range(..matching.len() as u32) {
            let Some(value) = values.iter().find(|value| *value.name == **name) else { continue };
            let is_match = match clause.predicate {
                Predicate::OnlyTextIn(_) => clause.matches_values(std::iter::once(&*value.text)),
                _ => clause.matches(&value.text, value.numeric_value),
            };
            if is_match {
                matching.set(item_number);
            } else {
                matching.clear(item_number);
            }
        }
    }
}
