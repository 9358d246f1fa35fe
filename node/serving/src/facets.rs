//! An inverted index of a shard's metadata: for each field its distinct values, and for each value the items that have
//! it.
//!
//! A clause is tested once for each distinct value, not for each item. The index needs no schema, so declaring a type
//! takes effect immediately: every value of an attribute that could be a list of tags is also indexed tag by tag.

use crate::store_index::StoreIndex;
use crate::tag_index::TagIndex;
use crate::title_terms::TitleTermColumn;
use docent_index::Bitmap;
use docent_rules::field::{ItemField, NumericValue};
use docent_rules::filter::{FilterClause, Predicate};
use docent_rules::formula::BatchValue;
use docent_rules::value_kinds::{ValueKind, ValueKinds};
use docent_types::ItemId;
use docent_types::item::Item;
use docent_types::schema::attribute::TAG_SEPARATOR;
use docent_types::store_row::StoreRow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// The filterable metadata of one shard. Items are numbered as they arrive and keep their number, deleted or not.
#[derive(Debug, Default)]
pub(crate) struct FacetIndex {
    item_numbers: HashMap<Arc<str>, u32, foldhash::fast::RandomState>,
    /// The items, by item number.
    items: Vec<IndexedItem>,
    columns: BTreeMap<Arc<ItemField>, FacetColumn>,
    stores: StoreIndex,
    titles: TitleTermColumn,
    /// The numbers of the items that have a date, newest first and then by id.
    by_date: BTreeMap<(Reverse<i64>, ItemId), u32>,
    /// Increases whenever the values of an item change.
    revision: u64,
}

/// What a shard holds of the attributes that a rule names. The gateway turns it into warnings.
#[derive(Debug, Default)]
pub(crate) struct AttributeSummary {
    /// The attributes that no item has, sorted.
    pub(crate) absent_attributes: Vec<String>,
    /// The bits of the [`ValueKinds`] of each attribute that the catalog has.
    pub(crate) value_kinds: Vec<(String, u16)>,
}

#[derive(Debug)]
struct IndexedItem {
    id: ItemId,
    /// The item's field values. It is empty if the item was deleted.
    values: Box<[FacetValue]>,
}

/// One value of one of an item's fields. The field and the text are shared with the field's index (its column).
#[derive(Debug)]
struct FacetValue {
    field: Arc<ItemField>,
    text: Arc<str>,
    /// The text as a number or a time, which saves a formula a cache miss and the parsing. It is NaN for other texts,
    /// because an `Option` would take twice the memory.
    number: f64,
}

impl FacetValue {
    fn new(field: Arc<ItemField>, term: &FacetTerm) -> FacetValue {
        let number = if let NumericValue::Number(number) = term.numeric_value { number } else { f64::NAN };
        FacetValue { field, text: term.text.clone(), number }
    }

    fn to_batch_value(&self, index: usize) -> BatchValue<'_> {
        if self.number.is_nan() {
            BatchValue::from_text(index, &*self.text)
        } else {
            BatchValue::from_number(index, &self.text, self.number)
        }
    }
}

impl PartialEq for FacetValue {
    fn eq(&self, other: &FacetValue) -> bool {
        self.field == other.field && self.text == other.text
    }
}

#[derive(Debug, Default)]
struct FacetColumn {
    terms: Vec<FacetTerm>,
    /// The index of each text in `terms`.
    term_indexes: HashMap<Arc<str>, usize>,
    /// The index of tags, for the values that are [lists](is_list). Any other value counts as a single tag.
    tags: TagIndex,
    /// The number of terms of each [`ValueKind`], by its discriminant.
    terms_by_kind: [usize; ValueKind::ALL.len()],
    /// The revision of the index in which an item last gained or lost a value of this field.
    revision: u64,
}

#[derive(Debug)]
struct FacetTerm {
    text: Arc<str>,
    numeric_value: NumericValue,
    kind: ValueKind,
    /// Whether the text [is a list](is_list).
    is_list: bool,
    /// The numbers of the items that have this value, in ascending order. Never empty.
    postings: Vec<u32>,
}

/// Returns true if parsing the text as a list of tags gives something other than one tag that equals the text.
fn is_list(text: &str) -> bool {
    text.is_empty() || text.contains(TAG_SEPARATOR) || text.trim().len() < text.len()
}

/// Returns the text of an attribute among an item's values if it is a list, and otherwise the empty text.
fn tag_list_value<'a>(values: &'a [FacetValue], attribute: &ItemField) -> &'a str {
    let list = values.iter().find(|value| *value.field == *attribute && is_list(&value.text));
    list.map_or("", |value| &value.text)
}

/// Returns the time of an item's publication, or else the start of its availability.
fn date_ms(values: &[FacetValue]) -> Option<i64> {
    let time_of = |field: ItemField| values.iter().find(|value| *value.field == field)?.text.parse().ok();
    time_of(ItemField::Published).or_else(|| time_of(ItemField::AvailableFrom))
}

impl FacetColumn {
    /// Returns lists of the items for which a clause holds. An item may be in several of them. For
    /// [`Predicate::OnlyTextIn`], they are the items with any of its texts, whose other values remain to be checked.
    fn matching_postings<'a>(&'a self, clause: &'a FilterClause) -> Vec<&'a [u32]> {
        let is_tags = clause.operand.is_tags;
        let mut matches: Vec<&[u32]> = Vec::new();
        match &clause.predicate {
            Predicate::TextIn(texts) | Predicate::OnlyTextIn(texts) => {
                for text in texts {
                    if let Some(&term_index) = self.term_indexes.get(text.as_str()) {
                        let term = &self.terms[term_index];
                        // A list that is read as tags matches through its tags, not through its whole text.
                        if !(is_tags && term.is_list) {
                            matches.push(&term.postings);
                        }
                    }
                    if is_tags {
                        matches.push(self.tags.items_with(text));
                    }
                }
            }
            Predicate::StartsWith(prefix) if is_tags => {
                let single_tags = self.terms.iter().filter(|term| !term.is_list && term.text.starts_with(prefix));
                matches.extend(single_tags.map(|term| &*term.postings));
                matches.extend(self.tags.items_with_prefix(prefix));
            }
            // Tags are never read as numbers or places.
            Predicate::NumberIn(_) | Predicate::Compare(..) | Predicate::Distance(..) if is_tags => {}
            _ => {
                let matching_terms = self.terms.iter().filter(|term| clause.matches(&term.text, term.numeric_value));
                matches.extend(matching_terms.map(|term| &*term.postings));
            }
        }
        matches
    }

    /// Records that an item has this value. Returns the value's term.
    fn add(&mut self, text: &str, item_number: u32) -> &FacetTerm {
        let term_index = match self.term_indexes.get(text) {
            Some(&term_index) => term_index,
            None => self.add_term(text, item_number),
        };
        let term = &mut self.terms[term_index];
        if let Err(offset) = term.postings.binary_search(&item_number) {
            term.postings.insert(offset, item_number);
        }
        term
    }

    /// Creates the term for a value that no other item has. Returns its index in `terms`.
    fn add_term(&mut self, text: &str, item_number: u32) -> usize {
        let numeric_value = NumericValue::parse(text);
        let kind = ValueKind::classify(text, numeric_value);
        let term =
            FacetTerm { text: text.into(), numeric_value, kind, is_list: is_list(text), postings: vec![item_number] };

        let term_index = self.terms.len();
        self.terms_by_kind[kind as usize] += 1;
        self.term_indexes.insert(term.text.clone(), term_index);
        self.terms.push(term);
        term_index
    }

    /// Records that an item no longer has this value, and drops the term if no other item has it.
    fn remove(&mut self, text: &str, item_number: u32) {
        let Some(&term_index) = self.term_indexes.get(text) else { return };
        let postings = &mut self.terms[term_index].postings;
        if let Ok(offset) = postings.binary_search(&item_number) {
            postings.remove(offset);
        }
        if postings.is_empty() {
            self.term_indexes.remove(text);
            let removed = self.terms.swap_remove(term_index);
            self.terms_by_kind[removed.kind as usize] -= 1;
            // `swap_remove` has moved the last term into the gap.
            if let Some(moved) = self.terms.get(term_index) {
                self.term_indexes.insert(moved.text.clone(), term_index);
            }
        }
    }
}

impl FacetIndex {
    /// Returns the number of an item, which gets the next one if it has none.
    fn assign_number(&mut self, id: &ItemId) -> u32 {
        *self.item_numbers.entry(id.as_arc().clone()).or_insert_with(|| {
            self.items.push(IndexedItem { id: id.clone(), values: Box::default() });
            self.items.len() as u32 - 1
        })
    }

    /// Adds, replaces or removes an item's row in a store. It may arrive before the item.
    pub(crate) fn set_store_row(&mut self, row: &StoreRow) {
        let item_number = self.assign_number(&row.item_id);
        self.stores.set_row(item_number, row);
    }

    pub(crate) fn stores(&self) -> &StoreIndex {
        &self.stores
    }

    /// Adds an item, or replaces its values.
    pub(crate) fn upsert_item(&mut self, item: &Item) {
        let item_number = self.assign_number(&item.item_id);
        self.titles.set_title(item_number, item.title.as_deref().unwrap_or_default());

        let mut values = Vec::new();
        for field in ItemField::all_for_item(item) {
            for text in field.text_values(item) {
                let shared_field = match self.columns.get_key_value(&field) {
                    Some((shared_field, _)) => shared_field.clone(),
                    None => Arc::new(field.clone()),
                };
                let column = self.columns.entry(shared_field.clone()).or_default();
                let term = column.add(&text, item_number);
                values.push(FacetValue::new(shared_field, term));
            }
        }
        self.replace_values(item_number, values.into());
    }

    /// Removes an item's values from the index.
    pub(crate) fn remove(&mut self, id: &ItemId) {
        if let Some(item_number) = self.item_number(id.as_str()) {
            self.replace_values(item_number, Box::default());
            self.titles.set_title(item_number, "");
        }
    }

    /// Removes the rows that stores have for the items whose numbers are in `items`.
    pub(crate) fn remove_store_rows(&mut self, items: &Bitmap) {
        self.stores.remove_rows(items);
    }

    /// Stores an item's new values, updates its tags, and takes it out of the postings of the values that it no longer
    /// has. The caller has already added it to the postings of the new values.
    fn replace_values(&mut self, item_number: u32, new_values: Box<[FacetValue]>) {
        let IndexedItem { id, values: old_values } = &mut self.items[item_number as usize];
        if *old_values == new_values {
            return;
        }
        if let Some(old_ms) = date_ms(old_values) {
            self.by_date.remove(&(Reverse(old_ms), id.clone()));
        }
        if let Some(new_ms) = date_ms(&new_values) {
            self.by_date.insert((Reverse(new_ms), id.clone()), item_number);
        }

        for FacetValue { field, text, .. } in old_values.iter().chain(&new_values) {
            let is_tag_list = matches!(**field, ItemField::Attribute(_)) && is_list(text);
            if !is_tag_list {
                continue;
            }
            let old_list = tag_list_value(old_values, field);
            let new_list = tag_list_value(&new_values, field);
            // An attribute that is a list both before and after the change is visited twice. The second update changes
            // nothing.
            if old_list != new_list
                && let Some(column) = self.columns.get_mut(field)
            {
                column.tags.update(item_number, old_list, new_list);
            }
        }

        self.revision += 1;
        for added in new_values.iter().filter(|value| !old_values.contains(value)) {
            if let Some(column) = self.columns.get_mut(&added.field) {
                column.revision = self.revision;
            }
        }
        for FacetValue { field, text, .. } in old_values.iter().filter(|value| !new_values.contains(value)) {
            let Some(column) = self.columns.get_mut(field) else { continue };
            column.revision = self.revision;
            column.remove(text, item_number);
            if column.terms.is_empty() {
                self.columns.remove(field);
            }
        }

        *old_values = new_values;
    }

    /// Returns a number that increases with every change of the field's values, or `None` if no item has the field.
    pub(crate) fn field_revision(&self, field: &ItemField) -> Option<u64> {
        if *field == ItemField::TitleTerms {
            return Some(self.titles.revision());
        }
        self.columns.get(field).map(|column| column.revision)
    }

    /// Returns the number of item numbers in use, including those of deleted items.
    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn item_number(&self, id: &str) -> Option<u32> {
        self.item_numbers.get(id).copied()
    }

    pub(crate) fn item_id(&self, item_number: u32) -> &ItemId {
        &self.items[item_number as usize].id
    }

    /// Iterates over the items among `allowed` that have a date, newest first, each with that date.
    pub(crate) fn newest_items<'a>(&'a self, allowed: Option<&'a Bitmap>) -> impl Iterator<Item = (&'a ItemId, i64)> {
        let dated = self.by_date.iter().filter(move |(_, number)| allowed.is_none_or(|set| set.contains(**number)));
        dated.map(|((Reverse(date_ms), id), _)| (id, *date_ms))
    }

    /// Iterates over an item's values for a field.
    pub(crate) fn values_of<'a>(
        &'a self,
        id: &ItemId,
        field: &'a ItemField,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let values = self.item_number(id.as_str()).map_or(&[][..], |number| &self.items[number as usize].values);
        values.iter().filter(move |value| *value.field == *field).map(|value| &*value.text)
    }

    /// Iterates over the items that have a value for the field, each with that value.
    pub(crate) fn items_with_values(&self, field: &ItemField) -> impl Iterator<Item = (&ItemId, &str)> {
        let terms = self.columns.get(field).map_or(&[][..], |column| &column.terms);
        terms.iter().flat_map(|term| term.postings.iter().map(|number| (self.item_id(*number), &*term.text)))
    }

    /// Returns the kinds of values that items have for the field, or `None` if no item has the field.
    pub(crate) fn value_kinds(&self, field: &ItemField) -> Option<ValueKinds> {
        let column = self.columns.get(field)?;
        Some(ValueKind::ALL.into_iter().filter(|kind| column.terms_by_kind[*kind as usize] > 0).collect())
    }

    /// Summarizes those of `fields` that are attributes.
    pub(crate) fn summarize_attributes(
        &self,
        fields: BTreeSet<&ItemField>,
        store_code: Option<&str>,
    ) -> AttributeSummary {
        let mut summary = AttributeSummary::default();
        for field in fields {
            let ItemField::Attribute(name) = field else { continue };
            match self.value_kinds(field) {
                Some(kinds) => summary.value_kinds.push((name.clone(), kinds.0)),
                None if store_code.is_some_and(|code| self.stores.may_have_field(code, field)) => {}
                None => summary.absent_attributes.push(name.clone()),
            }
        }
        summary
    }

    /// Returns the numbers of a batch of items, and prefetches their values. Reading those is mostly waiting for memory.
    pub(crate) fn look_up_batch(&self, ids: &[ItemId]) -> Vec<Option<u32>> {
        for id in ids {
            docent_index::prefetch(id.as_str());
        }
        let item_numbers: Vec<Option<u32>> = ids.iter().map(|id| self.item_number(id.as_str())).collect();
        let items = item_numbers.iter().flatten().map(|item_number| &self.items[*item_number as usize]);
        for item in items.clone() {
            docent_index::prefetch(&*item.values);
        }
        for value in items.flat_map(|item| &item.values).filter(|value| value.number.is_nan()) {
            docent_index::prefetch(&*value.text);
        }
        item_numbers
    }

    /// Returns the values that a batch of items has for a field, in the catalog or in a store.
    pub(crate) fn batch_values(
        &self,
        item_numbers: &[Option<u32>],
        field: &ItemField,
        store_code: Option<&str>,
    ) -> Vec<BatchValue<'_>> {
        let store_code = store_code.filter(|code| self.stores.may_have_field(code, field));
        let shared_field = self.columns.get_key_value(field).map(|(shared_field, _)| shared_field);
        let mut values = Vec::with_capacity(item_numbers.len());
        for (index, item_number) in item_numbers.iter().enumerate() {
            let Some(item_number) = *item_number else { continue };
            if let Some(text) = store_code.and_then(|code| self.stores.value(code, item_number, field)) {
                values.push(BatchValue::from_text(index, text));
            } else if *field == ItemField::TitleTerms {
                values.push(BatchValue::from_text(index, self.titles.terms_of(item_number)));
            } else if let Some(shared_field) = shared_field {
                let item_values = self.items[item_number as usize].values.iter();
                let of_field = item_values.filter(|value| Arc::ptr_eq(&value.field, shared_field));
                values.extend(of_field.map(|value| value.to_batch_value(index)));
            }
        }
        values
    }

    /// Returns the items, among the first `item_count` numbers, whose metadata satisfies a clause.
    pub(crate) fn matching_items(&self, clause: &FilterClause, item_count: usize) -> Bitmap {
        let field = &clause.operand.field;
        if *field == ItemField::Id {
            return self.evaluate_id_clause(clause, item_count);
        }
        if *field == ItemField::TitleTerms {
            return self.titles.matching_items(clause, item_count);
        }
        let Some(column) = self.columns.get(field) else { return Bitmap::none(item_count) };
        let item_numbers = column.matching_postings(clause).into_iter().flatten().copied();
        let found = Bitmap::from_positions(item_count, item_numbers);
        if !matches!(clause.predicate, Predicate::OnlyTextIn(_)) {
            return found;
        }
        let confirmed = found.positions().filter(|number| {
            let values = self.items[*number as usize].values.iter().filter(|value| *value.field == *field);
            clause.matches_values(values.map(|value| &*value.text))
        });
        Bitmap::from_positions(item_count, confirmed)
    }

    /// Evaluates a clause on the item id, which has no column. Listed ids are looked up; any other predicate is tested
    /// against every id.
    fn evaluate_id_clause(&self, clause: &FilterClause, item_count: usize) -> Bitmap {
        if let Predicate::TextIn(ids) | Predicate::OnlyTextIn(ids) = &clause.predicate {
            return Bitmap::from_positions(item_count, ids.iter().filter_map(|id| self.item_number(id)));
        }
        let item_numbers =
            (0..item_count as u32).filter(|number| clause.matches(self.item_id(*number).as_str(), NumericValue::None));
        Bitmap::from_positions(item_count, item_numbers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_rules::field::FieldOperand;
    use docent_rules::filter::ItemFilter;
    use proptest::prelude::*;

    fn item(number: u32, colours: Option<String>) -> Item {
        let attributes = colours.map(|colours| ("colours".to_owned(), colours)).into_iter().collect();
        Item { attributes, ..Item::stub(ItemId::new(format!("i{number}")).unwrap()) }
    }

    fn colours(is_tags: bool) -> FieldOperand {
        FieldOperand { field: ItemField::from_name("colours"), is_tags }
    }

    #[test]
    fn a_tag_is_looked_up_without_visiting_each_list() {
        let mut facets = FacetIndex::default();
        for number in 0..100 {
            facets.upsert_item(&item(number, Some(format!("red|shade{number}"))));
        }
        let clause = FilterClause { operand: colours(true), predicate: Predicate::TextIn(["red".to_owned()].into()) };
        let matches = facets.columns[&clause.operand.field].matching_postings(&clause);
        assert_eq!(matches.len(), 1);
        assert_eq!(matches[0].len(), 100);
    }

    #[test]
    fn a_clause_on_titles_follows_renamed_and_deleted_items() {
        let titled = |number: u32, title: &str| Item { title: Some(title.to_owned()), ..item(number, None) };
        let operand = FieldOperand { field: ItemField::TitleTerms, is_tags: false };
        let clause = FilterClause { operand, predicate: Predicate::HasWords(["mug".to_owned()].into()) };
        let mut facets = FacetIndex::default();
        for entry in [titled(0, "Red MUG"), titled(1, "Smug cat"), item(2, None)] {
            facets.upsert_item(&entry);
        }
        assert_eq!(Vec::from_iter(facets.matching_items(&clause, 3).positions()), [0]);

        let revision = facets.field_revision(&ItemField::TitleTerms);
        facets.upsert_item(&titled(1, "Cat mug"));
        assert_ne!(facets.field_revision(&ItemField::TitleTerms), revision);
        facets.remove(&item(0, None).item_id);
        assert_eq!(Vec::from_iter(facets.matching_items(&clause, 3).positions()), [1]);
    }

    proptest! {
        #[test]
        fn the_index_agrees_with_the_items_while_their_lists_change(
            writes in prop::collection::vec((0u32..4, prop::option::of("[ab| ]{0,5}")), 1..20),
            literal in "[ab| ]{0,2}",
        ) {
            let mut facets = FacetIndex::default();
            let mut items = BTreeMap::new();
            for (number, list) in writes {
                let item = item(number, list);
                facets.upsert_item(&item);
                items.insert(item.item_id.clone(), item);
            }
            for is_tags in [false, true] {
                let predicates = [
                    Predicate::Exists,
                    Predicate::TextIn([literal.clone()].into()),
                    Predicate::StartsWith(literal.clone()),
                    Predicate::OnlyTextIn([literal.clone(), "a".to_owned()].into()),
                ];
                for predicate in predicates {
                    let filter = ItemFilter::new(colours(is_tags), predicate.clone());
                    let clause = FilterClause { operand: colours(is_tags), predicate };
                    let matching = facets.matching_items(&clause, facets.len());
                    for (id, item) in &items {
                        let number = facets.item_number(id.as_str()).unwrap();
                        prop_assert_eq!(matching.contains(number), filter.allows(item, 0.0), "{:?}", filter);
                    }
                }
            }
            let texts = items.values().flat_map(|item| item.attributes.values());
            let kinds: ValueKinds = texts.map(|text| ValueKind::classify(text, NumericValue::parse(text))).collect();
            prop_assert_eq!(facets.value_kinds(&ItemField::from_name("colours")).unwrap_or_default(), kinds);
        }
    }
}
