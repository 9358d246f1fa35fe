//! An inverted index of a shard's metadata: for each field its distinct values, and for each value the items that have it.
//!
//! A clause is tested once for each distinct value, not for each item. The index needs no schema, so declaring a type takes
//! effect at once.

use docent_index::Bitmap;
use docent_steering::field::{Field, Quantity};
use docent_steering::filter::Clause;
use docent_types::ItemId;
use docent_types::item::Item;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The filterable metadata of one shard. Items are numbered as they arrive and keep their number, deleted or not.
#[derive(Debug, Default)]
pub(crate) struct Facets {
    numbers: HashMap<Arc<str>, u32>,
    /// By number.
    items: Vec<(ItemId, Box<[Entry]>)>,
    columns: BTreeMap<Arc<Field>, Column>,
    revision: u64,
}

/// A value of an item; both parts are shared with the column.
type Entry = (Arc<Field>, Arc<str>);

#[derive(Debug, Default)]
struct Column {
    terms: Vec<Term>,
    /// The place of each text in `terms`.
    places: HashMap<Arc<str>, usize>,
}

#[derive(Debug)]
struct Term {
    text: Arc<str>,
    quantity: Quantity,
    /// Numbers of the items, ascending; never empty.
    postings: Vec<u32>,
}

impl Column {
    fn add(&mut self, text: &str, number: u32) -> Arc<str> {
        let place = self.places.get(text).copied().unwrap_or_else(|| {
            let term = Term { text: text.into(), quantity: Quantity::of(text), postings: vec![number] };
            self.places.insert(term.text.clone(), self.terms.len());
            self.terms.push(term);
            self.terms.len() - 1
        });
        let term = &mut self.terms[place];
        if let Err(at) = term.postings.binary_search(&number) {
            term.postings.insert(at, number);
        }
        term.text.clone()
    }

    fn remove(&mut self, text: &str, number: u32) {
        let Some(&place) = self.places.get(text) else { return };
        let postings = &mut self.terms[place].postings;
        if let Ok(at) = postings.binary_search(&number) {
            postings.remove(at);
        }
        if postings.is_empty() {
            self.places.remove(text);
            self.terms.swap_remove(place);
            self.places.extend(self.terms.get(place).map(|moved| (moved.text.clone(), place)));
        }
    }
}

impl Facets {
    /// Enters an item, or replaces its values.
    pub(crate) fn set(&mut self, item: &Item) {
        let number = *self.numbers.entry(item.item_id.as_arc().clone()).or_insert_with(|| {
            self.items.push((item.item_id.clone(), Box::default()));
            self.revision += 1;
            self.items.len() as u32 - 1
        });
        let mut entries: Vec<Entry> = Vec::new();
        for field in Field::all_of(item) {
            for text in field.texts(item) {
                let known = self.columns.get_key_value(&field).map(|(field, _)| field.clone());
                let field = known.unwrap_or_else(|| Arc::new(field.clone()));
                entries.push((field.clone(), self.columns.entry(field).or_default().add(&text, number)));
            }
        }
        self.replace(number, entries.into());
    }

    /// Forgets an item's values.
    pub(crate) fn remove(&mut self, id: &ItemId) {
        if let Some(number) = self.number(id.as_str()) {
            self.replace(number, Box::default());
        }
    }

    /// Forgets all values.
    pub(crate) fn clear(&mut self) {
        self.items.iter_mut().for_each(|(_, entries)| *entries = Box::default());
        self.columns.clear();
        self.revision += 1;
    }

    /// Takes an item out of the postings of the values that it no longer has.
    fn replace(&mut self, number: u32, new: Box<[Entry]>) {
        let old = &mut self.items[number as usize].1;
        if *old == new {
            return;
        }
        for (field, text) in old.iter().filter(|entry| !new.contains(entry)) {
            let Some(column) = self.columns.get_mut(field) else { continue };
            column.remove(text, number);
            if column.terms.is_empty() {
                self.columns.remove(field);
            }
        }
        *old = new;
        self.revision += 1;
    }

    /// Rises with every change.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// One more than the highest number.
    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn number(&self, id: &str) -> Option<u32> {
        self.numbers.get(id).copied()
    }

    pub(crate) fn id(&self, number: u32) -> &ItemId {
        &self.items[number as usize].0
    }

    /// Whether any item has a value for the field.
    pub(crate) fn has(&self, field: &Field) -> bool {
        self.columns.contains_key(field)
    }

    /// The items, of the first `len`, for which a clause on their metadata holds.
    pub(crate) fn matching(&self, clause: &Clause, len: usize) -> Bitmap {
        let field = &clause.operand.field;
        let postings = |terms: &mut dyn Iterator<Item = &Term>| {
            Bitmap::from_positions(len, terms.flat_map(|term| term.postings.iter().copied()))
        };
        match (field, self.columns.get(field), clause.keys()) {
            (Field::Id, _, Some(ids)) => Bitmap::from_positions(len, ids.iter().filter_map(|id| self.number(id))),
            (Field::Id, _, None) => Bitmap::from_positions(
                len,
                (0..len as u32).filter(|at| clause.holds(self.id(*at).as_str(), Quantity::None)),
            ),
            (_, None, _) => Bitmap::none(len),
            (_, Some(column), Some(keys)) => {
                postings(&mut keys.iter().filter_map(|key| Some(&column.terms[*column.places.get(key.as_str())?])))
            }
            (_, Some(column), None) => {
                postings(&mut column.terms.iter().filter(|term| clause.holds(&term.text, term.quantity)))
            }
        }
    }
}
