//! Tells files of events, orders, items, stock and users apart.

use super::names;
use super::sample::TableSample;
use super::stores::STORE_FIELD;
use crate::columns::{EVENT_FIELDS, PROPERTY_FIELDS};
use crate::error::{IngestError, Result};
use crate::messages::shorten_quote;
use crate::orders::{is_order_field, is_reversal, maps_orders, usual_meaning};
use crate::{feeds, ga4};
use docent_api::uploads::{FileContent, UploadFormat};
use docent_types::schema::Schema;
use docent_types::schema::orders::StatusMeaning;
use itertools::Itertools;

/// A table is not taken for users if this number and this share of its rows give an earlier user other values.
const MIN_USER_CONFLICTS: usize = 10;
const MIN_USER_CONFLICT_PERCENT: usize = 3;

impl TableSample {
    /// Decides what the file holds.
    ///
    /// # Errors
    /// The sample leaves it open. The message says why, so that the user can decide.
    pub fn detect_content(&self) -> Result<FileContent> {
        if self.is_ga4_export() {
            return Ok(FileContent::Events);
        }
        if self.has_order_lines() {
            return Ok(FileContent::Orders);
        }
        if self.format == UploadFormat::Csv
            && let Some(feed) = feeds::detect(&self.input, &self.dialect)?
        {
            return Ok(if feed.format.is_stock_file { FileContent::Stock } else { FileContent::Items });
        }
        let item_columns = self.item_columns();
        let has_item = !item_columns.is_empty() || self.given.column_of("item_id").is_some();
        let has_title = self.has_title_column();
        let has_time = self.has_time();
        // A catalog may have a column such as the address of each item's seller.
        let is_like_catalog =
            has_item && has_title && !has_time && self.check_distinct(&item_columns, FileContent::Items).is_ok();
        let has_user = self.has_field(&EVENT_FIELDS, "user_id") || (self.has_named(names::USER) && !is_like_catalog);
        if has_user && has_item {
            return Ok(FileContent::Events);
        }
        if !has_item && self.has_named(names::ORDER) && !self.has_change_records() {
            return Err(IngestError::invalid_options("the rows have order numbers, but no column names a product")
                .with_hint(
                    "export one line for each product of an order, or choose events and the column of item_id",
                ));
        }
        if has_item && self.has_field(&PROPERTY_FIELDS, "property") {
            return Ok(FileContent::Items);
        }
        // These are probably events whose other id has a column with an unusual name. Taking them for items or users
        // would overwrite each one's attributes with every line.
        if has_time && !has_title && (self.has_field(&EVENT_FIELDS, "type") || self.has_field(&EVENT_FIELDS, "value")) {
            return Ok(FileContent::Events);
        }

        let plain_id = self.named("id");
        if !has_user && !has_item && plain_id.is_empty() {
            let header = shorten_quote(&self.names.join(", "));
            return Err(ask_for_kind(&format!("no column has a usual name for the id of a user or an item: {header}")));
        }
        if has_user || (!has_item && self.is_named_after_users()) {
            if self.given.column_of("user_id").is_none() {
                let user_columns = [self.synonyms_of(&EVENT_FIELDS, "user_id"), self.named(names::USER)].concat();
                let id_columns = if user_columns.is_empty() { &plain_id } else { &user_columns };
                self.check_distinct(id_columns, FileContent::Users)?;
            }
            return Ok(FileContent::Users);
        }
        // Stock may have a row for each store, but rows that repeat an item at different times may also be sales.
        let is_stock =
            (!has_title && !self.stock_columns().is_empty()) || self.plan_items().column_of(STORE_FIELD).is_some();
        if (has_time || !is_stock) && self.given.column_of("item_id").is_none() {
            self.check_distinct(&[item_columns, plain_id].concat(), FileContent::Items)?;
        }
        Ok(if is_stock { FileContent::Stock } else { FileContent::Items })
    }

    pub(crate) fn is_feed(&self) -> Result<bool> {
        Ok(self.format == UploadFormat::Csv && feeds::detect(&self.input, &self.dialect)?.is_some())
    }

    /// Returns true if the file has the columns of the feedback that Gorse exports, and nobody has mapped their type.
    pub fn is_gorse_feedback(&self) -> bool {
        let headers =
            [["FeedbackType", "UserId", "ItemId", "Timestamp"], ["feedback_type", "user_id", "item_id", "time_stamp"]];
        let has_header = headers.iter().any(|header| header.iter().all(|name| self.index_of(name).is_some()));
        has_header && self.given.column_of("type").is_none()
    }

    pub(crate) fn is_ga4_export(&self) -> bool {
        self.format == UploadFormat::Jsonl && ga4::is_export_row(&self.keys(), &self.given.map)
    }

    fn has_time(&self) -> bool {
        self.has_field(&EVENT_FIELDS, "timestamp") || self.has_named(names::TIME)
    }

    fn is_named_after_users(&self) -> bool {
        let file_name = self.input.path().file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        ["user", "customer", "member"].iter().any(|word| file_name.contains(word))
    }

    /// Fails if most rows repeat an id, whichever of `id_columns` is taken for it. For users, whose import cannot be
    /// undone, far fewer suffice if their values differ: the start of a large unsorted log repeats few of its users.
    fn check_distinct(&self, id_columns: &[usize], content: FileContent) -> Result<()> {
        let extended = self.read_extended();
        let sample = extended.as_ref().unwrap_or(self);
        let Some(&column) = id_columns.iter().max_by_key(|column| sample.distinct_count(**column)) else {
            return Ok(());
        };
        let row_count = sample.rows.len();
        let repeat_count = sample.values(column).count() - sample.distinct_count(column);
        let copy_count = row_count - sample.rows.iter().unique().count();
        let conflict_count = repeat_count.saturating_sub(copy_count);
        let has_conflicts = conflict_count >= MIN_USER_CONFLICTS.max(row_count * MIN_USER_CONFLICT_PERCENT / 100);
        let is_like_events = 2 * repeat_count > row_count || (content == FileContent::Users && has_conflicts);
        if !is_like_events {
            return Ok(());
        }
        Err(ask_for_kind(&format!(
            "{repeat_count} of the first {row_count} rows repeat their {}, as events do, but no column has a usual \
             name for the other id",
            self.names[column]
        )))
    }

    /// Returns true if each row is a product of an order.
    pub(super) fn has_order_lines(&self) -> bool {
        if maps_orders(&self.given.map) {
            return true;
        }
        let order_fields = self.given.map.iter().filter(|(field, _)| is_order_field(field)).cloned().collect_vec();
        let plan = self.choose_order_columns(super::ReadingPlan::from_map(&order_fields));
        let has_quantity = plan.column_of("quantity").is_some();
        let has_product = ["item_id", "sku", "title"].iter().any(|field| plan.column_of(field).is_some());
        let has_sales = has_quantity && plan.column_of("user_id").is_some() && self.has_time();
        let has_orders =
            plan.column_of("order_id").is_some() || (has_sales && !self.has_field(&EVENT_FIELDS, "session_id"));
        // Reviews and tracked events often name an order too.
        let has_reviews = !has_quantity && self.has_field(&EVENT_FIELDS, "value");
        let is_surely_order = has_quantity
            && plan.column_of("order_id").is_some()
            && !["value", "session_id", "recommendation_id"].iter().any(|field| self.has_field(&EVENT_FIELDS, field));
        let has_event_ids = self.has_field(&EVENT_FIELDS, "event_id") && !is_surely_order;
        let is_flat =
            plan.map.iter().all(|(_, column)| self.index_of(column).is_some_and(|index| !self.is_nested(index)));
        let mut id_columns = [names::USER, names::ITEM, names::SKU].into_iter().flat_map(|names| self.named(names));
        let needs_json_reader =
            !is_flat || id_columns.any(|column| self.is_nested(column)) || self.has_change_records();
        let has_other_events = has_reviews || has_event_ids || self.has_event_types() || self.has_loans();
        has_product && has_orders && !needs_json_reader && !has_other_events
    }

    pub(super) fn has_change_records(&self) -> bool {
        let is_marked = self.named("op after").len() == 2 || self.index_of("__deleted").is_some();
        self.format == UploadFormat::Jsonl && is_marked
    }

    /// Returns true if a column holds event types. In orders, one named `type` may be that of a product or a payment,
    /// or tell sales from returns.
    fn has_event_types(&self) -> bool {
        let known_types = Schema::default().types;
        self.synonyms_of(&EVENT_FIELDS, "type").into_iter().any(|column| {
            let mut known_values = self.values(column).filter(|value| known_types.contains_key(*value));
            let has_statuses = self.values(column).any(|value| usual_meaning(value) == Some(StatusMeaning::Sale));
            (self.simple_names[column] != "type" && !has_statuses) || known_values.any(|value| !is_reversal(value))
        })
    }
}

fn ask_for_kind(reason: &str) -> IngestError {
    IngestError::invalid_options(reason)
        .with_hint("choose whether the rows are events, items or users, and the columns of their ids")
}
