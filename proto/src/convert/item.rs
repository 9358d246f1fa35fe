//! Converts items. Clients send metadata, and get it back with the take-down flag and the event count.

use super::absent_if_empty;
use crate::v1;
use docent_types::event::validate_name;
use docent_types::item::{DeletedItem, Item, ItemState};
use docent_types::product::ProductName;
use docent_types::store_row::{STORE_CODE, StoreRow};
use docent_types::{Error, ItemId};

impl From<Item> for v1::Item {
    fn from(item: Item) -> v1::Item {
        v1::Item {
            item_id: item.item_id.into(),
            title: item.title.unwrap_or_default(),
            categories: item.categories,
            description: item.description.unwrap_or_default(),
            published_ms: item.published_ms,
            available_from_ms: item.available_from_ms,
            expires_ms: item.expires_ms,
            attributes: item.attributes,
            is_taken_down: false,
            taken_down_ms: None,
            events: 0,
        }
    }
}

impl From<DeletedItem> for v1::DeletedItem {
    fn from(item: DeletedItem) -> v1::DeletedItem {
        let (product_attribute, product) = item.product.map(|name| (name.attribute, name.value)).unwrap_or_default();
        v1::DeletedItem {
            item_id: item.item_id.into(),
            is_taken_down: item.is_taken_down,
            is_undone_import: item.is_undone_import,
            product_attribute,
            product,
        }
    }
}

impl TryFrom<v1::DeletedItem> for DeletedItem {
    type Error = Error;

    /// Checks the id, and the name of the product's attribute.
    fn try_from(item: v1::DeletedItem) -> Result<DeletedItem, Error> {
        let product = ProductName::new(&item.product_attribute, &item.product);
        if product.is_some() {
            validate_name("product_attribute", &item.product_attribute)?;
        }
        Ok(DeletedItem {
            item_id: ItemId::new(item.item_id)?,
            is_taken_down: item.is_taken_down,
            is_undone_import: item.is_undone_import,
            product,
        })
    }
}

impl From<ItemState> for v1::Item {
    fn from(state: ItemState) -> v1::Item {
        v1::Item { is_taken_down: state.is_taken_down, events: state.events, ..state.item.into() }
    }
}

impl From<StoreRow> for v1::StoreRow {
    fn from(StoreRow { item_id, store_code, mut attributes }: StoreRow) -> v1::StoreRow {
        attributes.remove(STORE_CODE);
        v1::StoreRow { item_id: item_id.into(), store_code, attributes }
    }
}

impl TryFrom<v1::Item> for Item {
    type Error = Error;

    /// Validates every field. The take-down flag and the counts are not metadata, and are ignored.
    fn try_from(item: v1::Item) -> Result<Item, Error> {
        let item = Item {
            item_id: ItemId::new(item.item_id)?,
            title: absent_if_empty(item.title),
            categories: item.categories,
            description: absent_if_empty(item.description),
            published_ms: item.published_ms,
            available_from_ms: item.available_from_ms,
            expires_ms: item.expires_ms,
            attributes: item.attributes,
            text_embeddings: Vec::new(),
        };
        item.validate()?;
        Ok(item)
    }
}

impl TryFrom<v1::Item> for ItemState {
    type Error = Error;

    /// Checks every field.
    fn try_from(item: v1::Item) -> Result<ItemState, Error> {
        let is_taken_down = item.is_taken_down;
        let events = item.events;
        Ok(ItemState { events, ..ItemState::new(item.try_into()?, is_taken_down) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn an_item_round_trips_through_its_message() {
        let item = Item {
            item_id: ItemId::new("i").unwrap(),
            title: Some("Heat (1995)".to_owned()),
            categories: vec!["crime".to_owned()],
            description: None,
            published_ms: Some(-1),
            available_from_ms: Some(5),
            expires_ms: Some(6),
            attributes: BTreeMap::from([("year".to_owned(), "1995".to_owned())]),
            text_embeddings: Vec::new(),
        };
        let state = ItemState { events: 12, ..ItemState::new(item, true) };
        assert_eq!(ItemState::try_from(v1::Item::from(state.clone())).unwrap(), state);
    }
}
