//! The attributes that an item has in one store or market, such as its stock and its price.
//! See `node/serving/README.md#why-a-stores-row-is-a-record`.

use crate::error::{Error, Result};
use crate::event::{validate_attributes, validate_name};
use crate::id::ItemId;
use crate::item::ItemChange;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The attribute in which every row has the code of its store. Removing it removes the row.
pub const STORE_CODE: &str = "store_code";
/// The limit on the names and values of one row together. Replicas keep all rows in memory.
pub const MAX_STORE_ROW_BYTES: usize = 1_024;

/// The attributes that replace the catalog's for one item in one store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoreRow {
    pub item_id: ItemId,
    pub store_code: String,
    /// Includes [`STORE_CODE`]. It is empty if the store no longer lists the item.
    pub attributes: BTreeMap<String, String>,
}

/// Checks the limits of a row.
pub fn validate_store_row(store_code: &str, attributes: &BTreeMap<String, String>) -> Result<()> {
    validate_name(STORE_CODE, store_code)?;
    validate_attributes("attributes", attributes)?;
    let bytes: usize = attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > MAX_STORE_ROW_BYTES {
        let message = format!("a store's attributes have {bytes} bytes; at most {MAX_STORE_ROW_BYTES} are allowed");
        return Err(Error::invalid("attributes", message));
    }
    Ok(())
}

impl ItemChange {
    /// Checks that a change for one store has a valid code, and nothing but attributes.
    pub fn validate_store(&self) -> Result<()> {
        let Some(store_code) = &self.store_code else { return Ok(()) };
        let has_text = self.title.is_some() || self.categories.is_some() || self.description.is_some();
        let has_time = self.published_ms.is_some() || self.available_from_ms.is_some() || self.expires_ms.is_some();
        if has_text || has_time {
            return Err(Error::invalid(STORE_CODE, "only attributes can differ by store"));
        }
        validate_name(STORE_CODE, store_code)
    }
}
