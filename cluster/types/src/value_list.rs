//! Lists of values, such as the categories, authors or brands for a user. Each value can bring a row of items.

use crate::error::Result;
use crate::event::validate_name;
use crate::id::ItemId;
use crate::item::validate_category;
use crate::limits::MAX_ROWS;
use crate::rules::check_range;

/// The most items in the row of one value. Only the first [`MAX_ROWS`] values get a row.
pub const MAX_ITEMS_PER_VALUE: u32 = 100;

/// Asks for the values of a field in the place of a list's items. The request's `n` is then the number of values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValuesRequest {
    /// The name of an item attribute, or `category`.
    pub by: String,
    /// A value of that field. The list then has the values that are related to it.
    pub related_to: Option<String>,
    /// The length of each value's row, or 0 for no rows.
    pub items_per_value: u32,
}

impl ValuesRequest {
    /// Checks sizes and ranges.
    ///
    /// # Errors
    /// `Invalid`, naming the field: `values.by`.
    pub fn validate(&self) -> Result<()> {
        validate_name("values.by", &self.by)?;
        check_range("values.items_per_value", self.items_per_value, 0..=MAX_ITEMS_PER_VALUE)?;
        self.related_to.iter().try_for_each(|value| validate_category("values.related_to", value))
    }

    /// Returns the most items in all rows of a list of `value_count` values.
    pub fn max_item_count(&self, value_count: u32) -> u32 {
        value_count.min(MAX_ROWS as u32) * self.items_per_value
    }
}

/// One value of a response.
#[derive(Clone, Debug, PartialEq)]
pub struct RecommendedValue {
    pub value: String,
    /// It is comparable only within one response.
    pub score: f32,
    /// The value's row, best first. The response's `items` has these items.
    pub item_ids: Vec<ItemId>,
}
