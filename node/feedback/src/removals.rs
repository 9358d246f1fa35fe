//! Applies a user's removals from carts, wish lists and the like.
//!
//! A removal undoes the earlier additions of its item to its own list, and is no dislike. It hides the item only until
//! the next like, and not at all if the user has bought the product: shops remove what was bought.

use docent_types::schema::Schema;
use std::collections::{BTreeMap, BTreeSet};

/// The event types that a reader has met, with what each undoes.
#[derive(Default)]
pub(crate) struct RemovalRules(Vec<TypeRule>);

struct TypeRule {
    name: String,
    /// For a removal, the types of its additions.
    additions: Option<Vec<String>>,
}

/// What removals need to know of an event.
#[derive(Clone, Copy)]
pub(crate) struct ListEvent<'a> {
    pub(crate) item_id: &'a str,
    pub(crate) timestamp_ms: i64,
    /// See [`RemovalRules::type_number`].
    pub(crate) type_number: Option<usize>,
    /// True for a like that no refund has taken back.
    pub(crate) is_like: bool,
    pub(crate) is_purchase: bool,
}

impl RemovalRules {
    /// Returns the number by which events name their type. All calls must have the same schema.
    pub(crate) fn type_number(&mut self, name: &str, schema: &Schema) -> usize {
        if let Some(number) = self.0.iter().position(|rule| rule.name == name) {
            return number;
        }
        let undone_types = || schema.types.keys().filter(|addition| schema.undoes(name, addition)).cloned().collect();
        self.0.push(TypeRule { name: name.to_owned(), additions: schema.is_removal(name).then(undone_types) });
        self.0.len() - 1
    }

    pub(crate) fn is_removal(&self, type_number: Option<usize>) -> bool {
        type_number.is_some_and(|number| self.0[number].additions.is_some())
    }

    /// Returns the indexes of the additions that were undone, and of the removals that hide nothing. `product_of`
    /// returns a number that the variants of a product share.
    pub(crate) fn void_events(&self, events: &[ListEvent<'_>], product_of: &dyn Fn(usize) -> u64) -> Vec<usize> {
        let mut removals_by_item: BTreeMap<&str, ItemRemovals> = BTreeMap::new();
        for event in events {
            if let Some(number) = event.type_number.filter(|_| self.is_removal(event.type_number)) {
                let item = removals_by_item.entry(event.item_id).or_default();
                let newest_ms = item.newest_ms.entry(number).or_insert(event.timestamp_ms);
                *newest_ms = event.timestamp_ms.max(*newest_ms);
            }
        }

        let mut void_events = Vec::new();
        let mut bought_products = BTreeSet::new();
        for (index, like) in events.iter().enumerate().filter(|(_, event)| event.is_like) {
            if like.is_purchase {
                bought_products.insert(product_of(index));
            }
            let Some(item) = removals_by_item.get_mut(like.item_id) else { continue };
            let mut later_removals = item.newest_ms.iter().filter(|(_, removed_ms)| **removed_ms >= like.timestamp_ms);
            if later_removals.any(|(removal, _)| self.undoes(*removal, like.type_number)) {
                void_events.push(index);
            } else {
                item.newest_like_ms = item.newest_like_ms.max(Some(like.timestamp_ms));
            }
        }
        for (index, removal) in events.iter().enumerate().filter(|(_, event)| self.is_removal(event.type_number)) {
            let newest_like_ms = removals_by_item.get(removal.item_id).and_then(|item| item.newest_like_ms);
            if newest_like_ms > Some(removal.timestamp_ms) || bought_products.contains(&product_of(index)) {
                void_events.push(index);
            }
        }
        void_events
    }

    fn undoes(&self, removal: usize, addition: Option<usize>) -> bool {
        addition.is_some_and(|addition| {
            self.0[removal].additions.iter().flatten().any(|name| *name == self.0[addition].name)
        })
    }
}

#[derive(Default)]
struct ItemRemovals {
    /// The time of the newest removal of each type.
    newest_ms: BTreeMap<usize, i64>,
    /// The time of the newest like that stands.
    newest_like_ms: Option<i64>,
}
