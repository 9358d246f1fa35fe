//! Items: metadata and take-down.

use crate::attributes::{self, AttributeChange, AttributeValue};
use crate::empty::Empty;
use crate::endpoint::Endpoint;
use crate::path::check_matches_path;
use crate::time::{self, Timestamp};
use crate::{list, read_only};
use docent_types::{Error, ErrorKind, ItemId, Result};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// An item. `GET` answers with all that is known. `PUT` replaces the metadata; what it says of `is_taken_down` and `events` is
/// passed over.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Item {
    /// Id of the item, 1 to 256 bytes. Needed in a batch; else it may be left out or must be that of the path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub item_id: Option<String>,
    /// Title, at most 2,048 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// Categories, at most 64 of 1 to 64 bytes.
    #[serde(default, deserialize_with = "list::bounded")]
    #[schema(max_items = 64)]
    pub categories: Vec<String>,
    /// Description, at most 16,384 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Time of publication; may lie before 1970. Answers have RFC 3339 text.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "time::text")]
    pub published: Option<Timestamp>,
    /// Time from which on the item is recommended. Default: `published`.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "time::text")]
    pub available_from: Option<Timestamp>,
    /// Time from which on the item is recommended no more. Default: never.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "time::text")]
    pub expires_at: Option<Timestamp>,
    /// Attributes, such as the price: at most 64 names of 1 to 64 bytes.
    #[serde(default, deserialize_with = "attributes::texts")]
    #[schema(value_type = BTreeMap<String, AttributeValue>)]
    pub attributes: BTreeMap<String, String>,
    /// Whether the item is taken down: it is recommended to nobody until it is restored.
    #[serde(default, deserialize_with = "read_only::flag", skip_serializing_if = "Option::is_none")]
    pub is_taken_down: Option<bool>,
    /// Number of kept events with the item, as last counted.
    #[serde(default, deserialize_with = "read_only::number", skip_serializing_if = "Option::is_none")]
    pub events: Option<u64>,
}

impl Item {
    /// The item under its own id.
    ///
    /// # Errors
    /// `Invalid` where `item_id` is missing or no id.
    pub fn into_item(mut self) -> Result<docent_types::item::Item> {
        let id = self.item_id.take().ok_or_else(|| Error::invalid("item_id", "item_id is missing"))?;
        self.into_item_with_id(ItemId::new(id)?)
    }

    /// The item of a path.
    ///
    /// # Errors
    /// `Invalid` for another `item_id`, or where `id` is none.
    pub fn into_item_for_path(self, id: &str) -> Result<docent_types::item::Item> {
        check_matches_path("item_id", self.item_id.as_deref(), id)?;
        self.into_item_with_id(ItemId::new(id)?)
    }

    fn into_item_with_id(self, item_id: ItemId) -> Result<docent_types::item::Item> {
        Ok(docent_types::item::Item {
            item_id,
            title: self.title,
            categories: self.categories,
            description: self.description,
            published_ms: self.published.map(|time| time.0),
            available_from_ms: self.available_from.map(|time| time.0),
            expires_ms: self.expires_at.map(|time| time.0),
            attributes: self.attributes,
        })
    }
}

impl From<docent_types::item::Item> for Item {
    fn from(item: docent_types::item::Item) -> Item {
        // A time that has no text is left out rather than refused: it is metadata.
        let [published, available_from, expires_at] = [item.published_ms, item.available_from_ms, item.expires_ms]
            .map(|ms| ms.and_then(Timestamp::from_ms_checked));
        Item {
            item_id: Some(item.item_id.into()),
            title: item.title,
            categories: item.categories,
            description: item.description,
            published,
            available_from,
            expires_at,
            attributes: item.attributes,
            is_taken_down: None,
            events: None,
        }
    }
}

impl From<docent_types::item::ItemState> for Item {
    fn from(state: docent_types::item::ItemState) -> Item {
        Item { is_taken_down: Some(state.is_taken_down), events: Some(state.events), ..state.item.into() }
    }
}

/// Body of `PUT /v1/items`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PutItemsRequest {
    /// Items with their ids, at most 10,000.
    #[serde(deserialize_with = "list::bounded")]
    #[schema(max_items = 10000)]
    pub items: Vec<Item>,
}

/// Change of an item. What it does not name stays as it is, `null` removes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ItemChange {
    /// Id of the item. Needed in a batch; else it may be left out or must be that of the path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub item_id: Option<String>,
    /// New title.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub title: Option<Option<String>>,
    /// New categories: all of them.
    #[serde(default, deserialize_with = "list::change", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<String>>)]
    pub categories: Option<Option<Vec<String>>>,
    /// New description.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub description: Option<Option<String>>,
    /// New time of publication.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Timestamp>)]
    pub published: Option<Option<Timestamp>>,
    /// New time from which on the item is recommended.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Timestamp>)]
    pub available_from: Option<Option<Timestamp>>,
    /// New time from which on the item is recommended no more.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Timestamp>)]
    pub expires_at: Option<Option<Timestamp>>,
    /// New values of attributes; `null` removes one.
    #[serde(default, deserialize_with = "attributes::changes", skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, AttributeChange>)]
    pub attributes: BTreeMap<String, Option<String>>,
}

/// Tells a `null` from what is not there.
fn given<'de, T: Deserialize<'de>, D: Deserializer<'de>>(value: D) -> Result<Option<T>, D::Error> {
    T::deserialize(value).map(Some)
}

impl ItemChange {
    /// The change of the item that it names itself.
    ///
    /// # Errors
    /// `Invalid` where `item_id` is missing or no id.
    pub fn into_change(mut self) -> Result<(ItemId, docent_types::item::ItemChange)> {
        let id = self.item_id.take().ok_or_else(|| Error::invalid("item_id", "item_id is missing"))?;
        Ok((ItemId::new(id)?, self.into_domain()))
    }

    /// The change of the item of a path.
    ///
    /// # Errors
    /// `Invalid` for another `item_id`, or where `id` is none.
    pub fn into_change_for_path(self, id: &str) -> Result<(ItemId, docent_types::item::ItemChange)> {
        check_matches_path("item_id", self.item_id.as_deref(), id)?;
        Ok((ItemId::new(id)?, self.into_domain()))
    }

    fn into_domain(self) -> docent_types::item::ItemChange {
        let time = |given: Option<Option<Timestamp>>| given.map(|time| time.map(|time| time.0));
        docent_types::item::ItemChange {
            title: self.title,
            categories: self.categories.map(Option::unwrap_or_default),
            description: self.description,
            published_ms: time(self.published),
            available_from_ms: time(self.available_from),
            expires_ms: time(self.expires_at),
            attributes: self.attributes,
        }
    }
}

/// Body of `PATCH /v1/items`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeItemsRequest {
    /// Changes with the ids of their items, at most 10,000.
    #[serde(deserialize_with = "list::bounded")]
    #[schema(max_items = 10000)]
    pub items: Vec<ItemChange>,
}

/// Items that a batch of changes did not find.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangeItemsResponse {
    /// Ids of the items.
    pub missing: Vec<String>,
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    const UNKNOWN: &str = "There is no such item";
    let batch = |endpoint: Endpoint| endpoint.body::<PutItemsRequest>().json_response::<Empty>("All items are stored");
    vec![
        batch(Endpoint::put("/v1/items", "put_items", "Write the metadata of several items")),
        batch(Endpoint::post("/v1/items", "post_items", "The same as `PUT`")),
        Endpoint::patch("/v1/items", "patch_items", "Change parts of several items")
            .body::<ChangeItemsRequest>()
            .json_response::<ChangeItemsResponse>("The changes are stored, except for items that do not exist"),
        Endpoint::get("/v1/items/{id}", "get_item", "Read an item")
            .json_response_with_etag::<Item>("The item")
            .error_response(ErrorKind::NotFound, UNKNOWN),
        Endpoint::put("/v1/items/{id}", "put_item", "Write the metadata of an item")
            .description(
                "A new item can be recommended within a second. A deleted item is restored with its event count.",
            )
            .body::<Item>()
            .json_response::<Empty>("The item is stored")
            .with_if_match(),
        Endpoint::patch("/v1/items/{id}", "patch_item", "Change parts of an item")
            .description("Concurrent changes are all applied.")
            .body::<ItemChange>()
            .json_response::<Empty>("The change is stored")
            .with_if_match()
            .error_response(ErrorKind::NotFound, UNKNOWN),
        Endpoint::delete("/v1/items/{id}", "delete_item", "Delete an item")
            .description("Only a `PUT` brings it back; events, imports and models do not.")
            .json_response::<Empty>("The item is gone")
            .with_if_match()
            .error_response(ErrorKind::NotFound, UNKNOWN),
        Endpoint::post("/v1/items/{id}:take-down", "take_down_item", "Take an item down")
            .description("Once this call returns, no node recommends the item. Metadata and events are kept.")
            .json_response::<Empty>("The item is taken down")
            .error_response(ErrorKind::NotFound, UNKNOWN),
        Endpoint::post("/v1/items/{id}:restore", "restore_item", "Restore an item that was taken down")
            .json_response::<Empty>("The item can be recommended again")
            .error_response(ErrorKind::NotFound, UNKNOWN),
    ]
}
