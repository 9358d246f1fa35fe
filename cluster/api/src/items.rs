//! Items and changes to their metadata.

use crate::attributes::{self, AttributeChange, AttributeValue, Attributes};
use crate::path::check_matches_path;
use crate::time::{self, Timestamp};
use crate::{ids, list, read_only};
use docent_types::schema::AttributeTypes;
use docent_types::{Error, ItemId, Result};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// An item. `GET` returns all stored fields. `PUT` replaces the metadata, and ignores the read-only fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({
    "item_id": "i7",
    "title": "Heat",
    "categories": ["crime", "thriller"],
    "published": "1995-12-15T00:00:00Z",
    "attributes": {"price": 9.5, "in_stock": true}
})))]
pub struct Item {
    /// Id of the item. Required in a batch. Otherwise it is optional and must match the path.
    #[serde(default, deserialize_with = "ids::optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<ids::Id>)]
    pub item_id: Option<String>,
    /// Title, at most 2,048 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// Categories, at most 64 of 1 to 256 bytes.
    #[serde(default, deserialize_with = "list::bounded")]
    pub categories: Vec<String>,
    /// Description, at most 262,144 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Time of publication, which may be before 1970. Responses give it in RFC 3339 format.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "time::text")]
    pub published: Option<Timestamp>,
    /// Time from which the item may be recommended. Default: `published`.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "time::text")]
    pub available_from: Option<Timestamp>,
    /// Time from which the item is no longer recommended. Default: never.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "time::text")]
    pub expires_at: Option<Timestamp>,
    /// Attributes, such as the price: at most 1,000 names of 1 to 64 bytes.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, AttributeValue>)]
    pub attributes: Attributes,
    /// Whether the item is taken down, which hides it from all recommendations until it is restored.
    #[serde(default, deserialize_with = "read_only::flag", skip_serializing_if = "Option::is_none")]
    #[schema(read_only)]
    pub is_taken_down: Option<bool>,
    /// Time of the take-down, in RFC 3339 format. Only a read of a single item has it, and only if a take-down call hid
    /// the item, not an import.
    #[serde(default, deserialize_with = "read_only::text", skip_serializing_if = "Option::is_none")]
    #[schema(read_only)]
    pub taken_down_at: Option<String>,
    /// Number of stored events for the item, as last counted.
    #[serde(default, deserialize_with = "read_only::number", skip_serializing_if = "Option::is_none")]
    #[schema(read_only)]
    pub events: Option<u64>,
}

impl Item {
    /// Converts an entry of a batch, which carries its own id.
    ///
    /// # Errors
    /// `Invalid` if `item_id` is missing or malformed.
    pub fn into_item(mut self) -> Result<docent_types::item::Item> {
        let id = self.item_id.take().ok_or_else(|| Error::invalid("item_id", "item_id is missing"))?;
        Ok(self.into_item_with_id(ItemId::new(id)?))
    }

    /// Converts the body of a request whose path has the item's `id`.
    ///
    /// # Errors
    /// `Invalid` if `item_id` differs from `id`, or if `id` is malformed.
    pub fn into_item_for_path(self, id: &str) -> Result<docent_types::item::Item> {
        check_matches_path("item_id", self.item_id.as_deref(), id)?;
        Ok(self.into_item_with_id(ItemId::new(id)?))
    }

    fn into_item_with_id(self, item_id: ItemId) -> docent_types::item::Item {
        docent_types::item::Item {
            item_id,
            title: self.title,
            categories: self.categories,
            description: self.description,
            published_ms: self.published.map(|time| time.0),
            available_from_ms: self.available_from.map(|time| time.0),
            expires_ms: self.expires_at.map(|time| time.0),
            attributes: self.attributes.into_texts(),
            text_embeddings: Vec::new(),
        }
    }

    /// Converts an item's metadata for a response. `types` are the schema's item attributes.
    pub fn from_metadata(item: docent_types::item::Item, types: &AttributeTypes) -> Item {
        // A time outside the range of RFC 3339 is omitted, so that it cannot make the whole item unreadable.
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
            attributes: Attributes::new(item.attributes, types),
            is_taken_down: None,
            taken_down_at: None,
            events: None,
        }
    }

    /// Converts an item with its status for a response. `types` are the schema's item attributes.
    pub fn from_state(state: docent_types::item::ItemState, types: &AttributeTypes) -> Item {
        let metadata = Item::from_metadata(state.item, types);
        Item { is_taken_down: Some(state.is_taken_down), events: Some(state.events), ..metadata }
    }

    /// Adds the time of the take-down, which is given in milliseconds since 1970.
    #[must_use]
    pub fn with_take_down_time(self, taken_down_ms: Option<i64>) -> Item {
        let time = taken_down_ms.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        Item { taken_down_at: time.map(|time| time.to_string()), ..self }
    }
}

/// A page of items.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListItemsResponse {
    /// Items, in a fixed but arbitrary order, or sorted by id if the request has a `prefix`.
    pub items: Vec<Item>,
    /// Value of `cursor` for the next page. It is absent on the last page, and only there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// Body of `PUT /v1/items`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"items": [{"item_id": "i7", "title": "Heat", "attributes": {"price": 9.5}}]})))]
pub struct PutItemsRequest {
    /// Items with their ids, at most 10,000.
    #[serde(deserialize_with = "list::bounded")]
    pub items: Vec<Item>,
}

/// A partial update of an item. Omitted fields stay unchanged, and `null` removes a field.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"attributes": {"price": 7.5, "stock": null}, "expires_at": "2027-01-31T00:00:00Z"})))]
pub struct ItemChange {
    /// Id of the item. Required in a batch. Otherwise it is optional and must match the path.
    #[serde(default, deserialize_with = "ids::optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<ids::Id>)]
    pub item_id: Option<String>,
    /// New title.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub title: Option<Option<String>>,
    /// New categories, which replace all previous ones.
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
    /// New time from which the item may be recommended.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Timestamp>)]
    pub available_from: Option<Option<Timestamp>>,
    /// New time from which the item is no longer recommended.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Timestamp>)]
    pub expires_at: Option<Option<Timestamp>>,
    /// New values of attributes; `null` removes one.
    #[serde(default, deserialize_with = "attributes::changes", skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, AttributeChange>)]
    pub attributes: BTreeMap<String, Option<String>>,
    /// Code of a store or market. The change then lists the item there, and sets only that store's `attributes`, which
    /// may have 1,024 bytes. Removing the attribute `store_code` removes the item from the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_code: Option<String>,
}

/// Parses a field that is present, so that `null` (`Some(None)`) can be distinguished from an omitted field (`None`).
pub(crate) fn given<'de, T: Deserialize<'de>, D: Deserializer<'de>>(value: D) -> Result<Option<T>, D::Error> {
    T::deserialize(value).map(Some)
}

impl ItemChange {
    /// Converts an entry of a batch, which carries its own id.
    ///
    /// # Errors
    /// `Invalid` if `item_id` is missing or malformed, or if a field breaks its limit.
    pub fn into_change(mut self) -> Result<(ItemId, docent_types::item::ItemChange)> {
        let id = self.item_id.take().ok_or_else(|| Error::invalid("item_id", "item_id is missing"))?;
        self.into_change_of(ItemId::new(id)?)
    }

    /// Converts the body of a request whose path has the item's `id`.
    ///
    /// # Errors
    /// `Invalid` if `item_id` differs from `id`, if `id` is malformed, or if a field breaks its limit.
    pub fn into_change_for_path(self, id: &str) -> Result<(ItemId, docent_types::item::ItemChange)> {
        check_matches_path("item_id", self.item_id.as_deref(), id)?;
        self.into_change_of(ItemId::new(id)?)
    }

    fn into_change_of(self, item_id: ItemId) -> Result<(ItemId, docent_types::item::ItemChange)> {
        self.validate_each_field(&item_id)?;
        let change = self.into_domain();
        change.validate_store()?;
        Ok((item_id, change))
    }

    /// Checks the limits that do not depend on the stored item. The changed item is validated as a whole later, but
    /// only if it exists, and without the attributes that are removed.
    fn validate_each_field(&self, item_id: &ItemId) -> Result<()> {
        let stub = docent_types::item::Item::stub(item_id.clone());
        let with_texts = docent_types::item::Item {
            title: self.title.clone().flatten(),
            categories: self.categories.clone().flatten().unwrap_or_default(),
            description: self.description.clone().flatten(),
            ..stub.clone()
        };
        with_texts.validate()?;
        for (name, value) in &self.attributes {
            let attributes = BTreeMap::from([(name.clone(), value.clone().unwrap_or_default())]);
            docent_types::item::Item { attributes, ..stub.clone() }.validate()?;
        }
        Ok(())
    }

    fn into_domain(self) -> docent_types::item::ItemChange {
        let time = |change: Option<Option<Timestamp>>| change.map(|time| time.map(|time| time.0));
        docent_types::item::ItemChange {
            title: self.title,
            categories: self.categories.map(Option::unwrap_or_default),
            description: self.description,
            published_ms: time(self.published),
            available_from_ms: time(self.available_from),
            expires_ms: time(self.expires_at),
            attributes: self.attributes,
            store_code: self.store_code,
        }
    }
}

/// Body of `PATCH /v1/items`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"items": [{"item_id": "i7", "attributes": {"in_stock": false}}]})))]
pub struct ChangeItemsRequest {
    /// Changes with the ids of their items, at most 10,000.
    #[serde(deserialize_with = "list::bounded")]
    pub items: Vec<ItemChange>,
}

/// The result of changing several items.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(examples(json!({"missing": ["i8"]})))]
pub struct ChangeItemsResponse {
    /// Ids of the items that do not exist and were skipped.
    pub missing: Vec<String>,
}
