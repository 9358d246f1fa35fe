//! Makes a purchase, a cancellation, a return or a removal of each row of a file of orders.

use super::frequent_customers::FrequentCustomers;
use super::values::{OrderStatus, is_guest, is_visitor_id, names_credit, parse_number};
use super::{ORDER_FIELDS, OrderLine, OrderRow, ProductReference, into_removal};
use crate::cells;
use crate::columns::{self, ColumnMapping};
use crate::consent_columns::EventConsentColumns;
use crate::csv::CsvDialect;
use crate::currency_column::{CurrencyColumn, set_currency};
use crate::detection::ReadingPlan;
use crate::error::{IngestError, Result};
use crate::events::{EventDefaults, EventFileContext, hash_field};
use crate::file::InputFile;
use crate::messages::shorten_quote;
use crate::object_mapper::ObjectMapper;
use crate::row::{ImportSource, RejectReason, SourceRow};
use crate::table::{RowChange, TableReader, is_missing, simplify};
use crate::warnings::ImportWarnings;
use docent_api::uploads::UploadFormat;
use docent_proto::v1::Event;
use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::currency::CurrencyCode;
use docent_types::event::validate_timestamp;
use docent_types::experiment::SESSION_IS_ORDER;
use docent_types::legacy::reserved_keys::{
    MOVED_TO_OTHER_USER, NO_PRODUCT_ID_KEY, ORDERED_MS_KEY, REMOVED_KEY, REVISION_KEY, STORE_KEY, VISITOR_KEY,
};
use docent_types::limits::{MAX_ID_BYTES, MAX_TEXT_BYTES};
use docent_types::order_line::{CANCELLATION_TYPE, LINE_ID_PREFIX, OrderSource, RETURN_TYPE, UNKNOWN_PRODUCT_ID};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const PURCHASE: &str = "purchase";
const CANCELLATION_WARNING: &str = "a cancellation, because the order or the line is cancelled";
/// The number of different lines of one order whose repeats are told apart. Repeats of further ones replace them.
const MAX_TRACKED_LINES: usize = 5_000;

/// What the adjacent rows of one order share. Many exports fill the order's cells only in its first row.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CurrentOrder {
    order_id: String,
    customer: String,
    time: String,
    status: OrderStatus,
    cancelled: String,
    returned: String,
    refunded: String,
    store: String,
    visitor: String,
    /// Whether a row after the first had a status, which shows that each line has its own.
    has_line_statuses: bool,
    /// How often each hash of a line has occurred in this order, so that lines of one product get different ids.
    uses_by_hash: BTreeMap<String, u64>,
}

/// What the statuses and marks of a row and of its order say about taking the line back.
struct RefundMarks {
    is_cancelled: bool,
    is_returned: bool,
    /// When that happened, in milliseconds since 1970.
    time_ms: Option<i64>,
}

/// Reads the lines of a file of orders.
pub struct OrderLineSource {
    file: EventFileContext,
    table: TableReader,
    format: UploadFormat,
    columns: ColumnMapping,
    /// The number of columns that the plan knows. Later JSON objects may have further keys.
    column_count: usize,
    /// The names and indexes of the columns that are kept as context.
    context_columns: Vec<(String, usize)>,
    consent_columns: EventConsentColumns,
    currency_column: CurrencyColumn,
    frequent_customers: FrequentCustomers,
    /// Whether the column of the time is one that every edit changes.
    is_time_of_change: bool,
    /// An upload carries this from one chunk to the next.
    pub(crate) order: CurrentOrder,
    /// The new state of a changed row, while the removal of its former one is returned.
    pending_row: Option<OrderRow>,
}

impl OrderLineSource {
    /// Opens a file whose plan has orders. The plan must have been applied to `input` and `defaults`.
    ///
    /// # Errors
    /// The file cannot be read, or lacks a column that is mapped or needed.
    pub fn open(
        input: InputFile,
        dialect: &CsvDialect,
        format: UploadFormat,
        plan: &ReadingPlan,
        defaults: EventDefaults,
    ) -> Result<OrderLineSource> {
        let names = plan.order_columns.as_deref().unwrap_or_default();
        let columns = ColumnMapping::from_header(input.name(), names, &ORDER_FIELDS, &[], &plan.map)?;
        for alternatives in [&["item_id", "sku", "title"][..], &["order_id", "user_id"]] {
            if !alternatives.iter().any(|field| columns.has_field(field)) {
                let message = format!("{} has no column for {}", input.name(), alternatives.join(" or "));
                return Err(IngestError::invalid_options(message).with_hint("map one of them to its column"));
            }
        }
        let mut context_columns = Vec::new();
        for name in &dialect.context_columns {
            let Some(index) = names.iter().position(|column| column == name) else {
                let message = format!("{} has no column {name:?} to keep as context", input.name());
                return Err(IngestError::invalid_options(message));
            };
            context_columns.push((name.clone(), index));
        }
        let mut table = TableReader::open(&input, dialect, format)?;
        table.names = names.to_vec();
        let time_column = simplify(columns.column_name("timestamp").unwrap_or_default());
        let is_time_of_change = ["updat", "modif", "tsms"].iter().any(|part| time_column.contains(part));
        let file = EventFileContext::new(input, defaults);
        let warnings = file.warnings.clone();
        table.change_mapper = Some(ObjectMapper { map: plan.map.clone(), warnings, ..ObjectMapper::default() });
        Ok(OrderLineSource {
            consent_columns: EventConsentColumns::find(&columns),
            currency_column: CurrencyColumn::find(&columns),
            frequent_customers: FrequentCustomers::default(),
            file,
            table,
            format,
            columns,
            column_count: names.len(),
            context_columns,
            is_time_of_change,
            order: CurrentOrder::default(),
            pending_row: None,
        })
    }

    /// Returns a field's cell, which is empty if the value is missing.
    fn cell<'a>(&self, cells: &'a [String], field: &str) -> &'a str {
        self.columns.cell(cells, field).filter(|cell| !is_missing(cell)).unwrap_or_default()
    }

    fn has_line_ids(&self) -> bool {
        self.columns.has_field("line_id") || self.columns.has_field("event_id")
    }

    /// Returns true if the row's event id does not depend on its product.
    fn has_key(&self, cells: &[String]) -> bool {
        !self.cell(cells, "line_id").is_empty() || !self.cell(cells, "event_id").is_empty()
    }

    /// Continues the current order with a row, or starts another.
    fn track_order(&mut self, cells: &[String]) -> Result<(), RejectReason> {
        let fields = ["order_id", "user_id", "timestamp", "store", "cancelled", "returned", "refunded"];
        let values = fields.map(|field| self.cell(cells, field));
        let [order_id, customer, time, store, cancelled, returned, refunded] = values;
        if let Some((field, _)) = fields.into_iter().zip(values).find(|(_, value)| value.len() > MAX_ID_BYTES) {
            self.order = CurrentOrder::default();
            return Err(RejectReason::for_field(field, format!("has more than {MAX_ID_BYTES} bytes")));
        }
        let is_continued = if !order_id.is_empty() {
            // Numbers may count from 1 for each customer or store. A row with only another time is a guest's.
            let is_other_customer = customer != self.order.customer
                && (!customer.is_empty() || (!time.is_empty() && time != self.order.time));
            order_id == self.order.order_id && !is_other_customer && (store.is_empty() || store == self.order.store)
        } else if self.order.order_id.is_empty() {
            customer == self.order.customer && time == self.order.time
        } else {
            customer.is_empty() && time.is_empty()
        };
        if !is_continued {
            self.order = CurrentOrder { order_id: order_id.to_owned(), ..CurrentOrder::default() };
        }
        self.check_cell_count(cells, is_continued)?;

        if !customer.is_empty() {
            customer.clone_into(&mut self.order.customer);
        }
        if !time.is_empty() && time != self.order.time {
            // Two guests may have the same order number, and must not share a visitor.
            self.order.visitor.clear();
            time.clone_into(&mut self.order.time);
        }
        if !store.is_empty() {
            store.clone_into(&mut self.order.store);
        }
        let visitor = self.cell(cells, "visitor_id");
        if !visitor.is_empty() {
            self.track_visitor(visitor);
        }
        // Only a row whose status is left empty shares the cancellation of the row before. Otherwise it is the line's.
        let status = self.cell(cells, "status");
        self.order.has_line_statuses |= self.has_line_ids() || (is_continued && !status.is_empty());
        let inherits_status = status.is_empty() && !self.order.has_line_statuses && self.columns.has_field("status");
        if !inherits_status {
            self.order.status = OrderStatus::parse(status);
        }
        let order = &mut self.order;
        for (cell, mark) in
            [(cancelled, &mut order.cancelled), (returned, &mut order.returned), (refunded, &mut order.refunded)]
        {
            if !inherits_status || !cell.is_empty() {
                cell.clone_into(mark);
            }
        }
        Ok(())
    }

    /// A bad cookie must not cost the shop its order, so it rejects no line.
    fn track_visitor(&mut self, cell: &str) {
        let visitor = cell.strip_prefix(VISITOR_ID_PREFIX).unwrap_or(cell);
        if is_visitor_id(visitor) {
            visitor.clone_into(&mut self.order.visitor);
        } else {
            self.order.visitor.clear();
            self.file.warnings.record("the visitor_id is not used, because it is no id of the script tag");
        }
    }

    fn check_cell_count(&self, cells: &[String], is_continued: bool) -> Result<(), RejectReason> {
        if self.format == UploadFormat::Jsonl {
            for (name, cell) in self.table.names.iter().zip(cells).skip(self.column_count) {
                if !cell.is_empty() {
                    self.file.warnings.record(format!("the field {name} is not used, because the first rows lack it"));
                }
            }
            return Ok(());
        }
        // The further rows of an order may end early, but not before or inside a cell that is used.
        let whole_cells = &cells[..cells.len().saturating_sub(1)];
        let is_harmlessly_short = is_continued
            && cells.len() < self.column_count
            && self.file.input.partition().is_empty()
            && self.columns.mapped_fields().iter().all(|(field, _)| self.columns.has_cell(whole_cells, field));
        if is_harmlessly_short { Ok(()) } else { self.columns.check_field_count(cells) }
    }

    fn read_quantity(&self, cells: &[String], field: &str) -> Result<Option<f32>, RejectReason> {
        let cell = self.cell(cells, field);
        if cell.is_empty() {
            return Ok(None);
        }
        match parse_number(cell) {
            Some(quantity) => Ok(Some(quantity)),
            None => Err(RejectReason::for_field(field, format!("{:?} is not a number", shorten_quote(cell)))),
        }
    }

    /// Returns what the whole line costs.
    fn read_amount(&self, cells: &[String], quantity: f32) -> Option<f32> {
        let total = self.cell(cells, "total");
        let cell = if total.is_empty() { self.cell(cells, "price") } else { total };
        if cell.is_empty() {
            return None;
        }
        let Some(number) = parse_number(cell) else {
            self.file.warnings.record("the price is not a number or is ambiguous, so the event has no value");
            return None;
        };
        if !total.is_empty() {
            return Some(number);
        }
        Some(scale_amount(number, f64::from(quantity)))
    }

    /// Returns a row's currency from the currency column, or else from an amount such as `12.50 EUR`.
    fn read_currency(&self, cells: &[String]) -> Option<CurrencyCode> {
        if let Some(currency) = self.currency_column.read(cells) {
            return Some(currency);
        }
        let total = self.cell(cells, "total");
        let amount = if total.is_empty() { self.cell(cells, "price") } else { total };
        if amount.parse::<f32>().is_ok() {
            return None;
        }
        CurrencyCode::parse(cells::parse_price(amount)?.currency)
    }

    fn read_line(&mut self, cells: &[String], line: u64) -> Result<Option<OrderLine>, RejectReason> {
        self.track_order(cells)?;
        self.consent_columns.check(cells)?;
        self.frequent_customers.add_line(&self.order.order_id, &self.order.customer, line);
        let reason = if self.order.status == OrderStatus::NeverPlaced {
            "left out or removed, because the order is a draft or has failed"
        } else if self.read_quantity(cells, "quantity")? == Some(0.0) && !self.is_refund(cells)? {
            "left out or removed, because the quantity is 0"
        } else {
            return self.read_state(cells, line).map(Some);
        };
        self.file.warnings.record(reason);
        Ok(self.read_removal(cells, line).ok())
    }

    /// Returns true if a row with the quantity 0 is a cancellation or a return all the same.
    fn is_refund(&mut self, cells: &[String]) -> Result<bool, RejectReason> {
        self.without_warnings(|source| {
            let mut event = Event::default();
            source.apply_refund(&mut event, cells, 0.0)?;
            Ok(!event.r#type.is_empty() || source.read_amount(cells, 0.0).is_some_and(|amount| amount < 0.0))
        })
    }

    /// Returns the removal of whatever an earlier state of the row has stored.
    fn read_removal(&mut self, cells: &[String], line: u64) -> Result<OrderLine, RejectReason> {
        let state = self.without_warnings(|source| source.read_state(cells, line))?;
        Ok(OrderLine { event: into_removal(state.event), ..state })
    }

    /// Reads something that will not be stored, and that the summary must therefore not count.
    fn without_warnings<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        let warnings = std::mem::take(&mut self.file.warnings);
        let result = read(self);
        self.file.warnings = warnings;
        result
    }

    /// Reads a change record, which shares nothing with its neighbours. If it gives a line another customer or another
    /// id, this returns the removal of the former event, and leaves the new one in `pending_row`.
    fn read_change(
        &mut self,
        cells: &[String],
        change: RowChange,
        line: u64,
    ) -> Result<Option<OrderLine>, RejectReason> {
        self.order = CurrentOrder::default();
        let mut current = if change.is_deleted {
            let removal = self.read_former_row(cells, line)?;
            self.file.warnings.record("removed, because its row was deleted");
            Some(removal)
        } else {
            self.read_line(cells, line)?
        };
        let mut former = change.former_cells.and_then(|cells| self.read_former_row(&cells, line).ok());
        let revision = change.changed_ms.map(|ms| ms.to_string()).unwrap_or_default();
        for state in current.iter_mut().chain(former.iter_mut()) {
            state.event.context.insert(REVISION_KEY.to_owned(), revision.clone());
        }

        let Some(mut former) = former else { return Ok(current) };
        let Some(current) = current else { return Ok(Some(former)) };
        if former.event.event_id == current.event.event_id {
            if former.event.user_id == current.event.user_id {
                return Ok(Some(current));
            }
            former.event.context.insert(REMOVED_KEY.to_owned(), MOVED_TO_OTHER_USER.to_owned());
        }
        self.pending_row = Some(SourceRow { line, record: Ok(Some(current)) });
        Ok(Some(former))
    }

    /// Returns the removal of a row as it was before a change.
    fn read_former_row(&mut self, cells: &[String], line: u64) -> Result<OrderLine, RejectReason> {
        // If only the key is logged, Debezium writes null or 0 for the other columns.
        let lacks = |field: &str| matches!(self.cell(cells, field), "" | "0");
        let lacks_time = self.columns.has_field("timestamp") && lacks("timestamp");
        let lacks_product = !self.has_key(cells) && lacks("item_id") && lacks("sku") && lacks("title");
        if lacks_product || (lacks("user_id") && (lacks("order_id") || lacks_time)) {
            return Err(RejectReason::for_line(
                "the deleted order line is incomplete; have the database log whole rows, as with REPLICA IDENTITY FULL",
            ));
        }
        self.order = CurrentOrder::default();
        self.without_warnings(|source| source.track_order(cells))?;
        self.read_removal(cells, line)
    }

    /// Returns the purchase, the cancellation or the return of a row of the current order.
    fn read_state(&mut self, cells: &[String], line: u64) -> Result<OrderLine, RejectReason> {
        let warnings = &self.file.warnings;
        let quantity = self.read_quantity(cells, "quantity")?.unwrap_or(1.0);
        let amount = self.read_amount(cells, quantity);
        let mut event = self.start_event(cells)?;
        event.value = amount.map(f32::abs);
        set_currency(&mut event, self.read_currency(cells));
        let ordered_ms = event.timestamp_ms;
        let is_negative = quantity < 0.0 || amount.is_some_and(|amount| amount < 0.0);
        if is_negative && self.read_refund_marks(cells).is_cancelled {
            warnings.record(CANCELLATION_WARNING);
            CANCELLATION_TYPE.clone_into(&mut event.r#type);
        } else if is_negative {
            warnings.record("a return, because the quantity or the amount is negative");
            RETURN_TYPE.clone_into(&mut event.r#type);
        } else {
            self.apply_refund(&mut event, cells, quantity)?;
        }

        // A line without a customer and without money corrects the stock. Its text is a remark such as "damaged".
        let is_by_guest = event.user_id.is_empty();
        let is_stock_correction = is_by_guest && amount.map_or(quantity < 0.0, |amount| amount == 0.0);
        let mut product = self.read_product(cells, is_stock_correction);
        let lacks_id = product.id.is_empty() && (self.columns.has_field("item_id") || product.own_id().is_empty());
        if lacks_id && self.has_key(cells) {
            event.context.insert(NO_PRODUCT_ID_KEY.to_owned(), "1".to_owned());
            if product.own_id().is_empty() {
                warnings.record("the line has no product, so it keeps the item that it had, or counts only as revenue");
                UNKNOWN_PRODUCT_ID.clone_into(&mut product.id);
            }
        }
        if product.own_id().is_empty() {
            return Err(RejectReason::for_field("item_id", "the line has no product id, SKU or title, and no line_id"));
        }
        // The event's id is derived before the product is looked up, so that a changed catalog adds nothing twice.
        product.own_id().clone_into(&mut event.item_id);
        event.event_id = self.identify_line(cells, &event, ordered_ms, is_negative);
        event.context.insert(REVISION_KEY.to_owned(), self.read_revision(cells));
        self.add_origin(&mut event, cells);
        let event = self.file.complete_event(event, false, line).record?;
        Ok(OrderLine { event, product, categories: self.cell(cells, "categories").to_owned() })
    }

    /// Adds the visitor, the store, and what [`Self::identify_line`] has derived the event's id from.
    fn add_origin(&self, event: &mut Event, cells: &[String]) {
        let CurrentOrder { store, visitor, .. } = &self.order;
        if !visitor.is_empty() {
            if event.user_id.is_empty() {
                event.user_id = format!("{VISITOR_ID_PREFIX}{visitor}");
            } else {
                event.context.insert(VISITOR_KEY.to_owned(), visitor.clone());
            }
        }
        let has_store = !store.is_empty();
        if has_store {
            event.context.insert(STORE_KEY.to_owned(), store.clone());
        }
        let has_line_id = !self.cell(cells, "line_id").is_empty();
        let source = match (has_store, has_line_id) {
            _ if !self.cell(cells, "event_id").is_empty() => OrderSource::TableWithEventIds,
            (true, true) => OrderSource::TableWithStoresAndLineIds,
            (false, true) => OrderSource::TableWithLineIds,
            (true, false) => OrderSource::TableWithStores,
            (false, false) => OrderSource::Table,
        };
        event.context.extend(source.context_entry());
    }

    /// Returns the value of [`REVISION_KEY`], which is the last change of the line or of its order.
    fn read_revision(&self, cells: &[String]) -> String {
        let line_ms = self.read_change_time(cells, "updated_at");
        let order_ms = self.read_change_time(cells, "header_updated_at");
        line_ms.max(order_ms).map(|time_ms| time_ms.to_string()).unwrap_or_default()
    }

    fn read_change_time(&self, cells: &[String], field: &str) -> Option<i64> {
        let cell = self.cell(cells, field);
        if cell.is_empty() {
            return None;
        }
        // A revision in the far future would keep every later change out.
        let defaults = &self.file.defaults;
        match defaults.timestamp_parser.parse(cell) {
            Ok(time_ms) if validate_timestamp(time_ms, defaults.now_ms).is_ok() => Some(time_ms),
            _ => {
                self.file.warnings.record(format!("{field} is not a past time, so it cannot keep an older state out"));
                None
            }
        }
    }

    /// Returns a purchase with the customer, the order, the time and the context.
    fn start_event(&self, cells: &[String]) -> Result<Event, RejectReason> {
        let defaults = &self.file.defaults;
        let time = Some(self.order.time.as_str()).filter(|time| !time.is_empty());
        if time.is_none() && self.columns.has_field("timestamp") {
            self.file.warnings.record("the line has no timestamp: the event gets the file's default time");
        }
        let mut event = Event {
            user_id: if is_guest(&self.order.customer) { String::new() } else { self.order.customer.clone() },
            r#type: if defaults.event_type.is_empty() { PURCHASE.to_owned() } else { defaults.event_type.clone() },
            timestamp_ms: defaults.timestamp_parser.parse_cell("timestamp", time)?,
            session_id: self.order.order_id.clone(),
            ..Event::default()
        };
        for (name, index) in &self.context_columns {
            if let Some(text) = cells.get(*index).map(|text| text.trim()).filter(|text| !text.is_empty()) {
                event.context.insert(name.clone(), text.to_owned());
            }
        }
        Ok(event)
    }

    fn read_refund_marks(&self, cells: &[String]) -> RefundMarks {
        let mut statuses = vec![self.order.status, OrderStatus::parse(self.cell(cells, "header_status"))];
        let mut time_ms = None;
        let marks = [
            ("cancelled", self.order.cancelled.as_str()),
            ("returned", self.order.returned.as_str()),
            ("refunded", self.order.refunded.as_str()),
            ("header_cancelled", self.cell(cells, "header_cancelled")),
            ("header_returned", self.cell(cells, "header_returned")),
        ];
        for (field, cell) in marks.into_iter().filter(|(_, cell)| !cell.is_empty()) {
            let flag = cells::parse_flag(cell.trim_end_matches(".0"));
            let mut marked_ms = None;
            if flag.is_none() {
                marked_ms = self.file.defaults.timestamp_parser.parse(cell).ok().filter(|time_ms| *time_ms > 0);
            }
            time_ms = time_ms.or(marked_ms);
            if flag == Some(true) || marked_ms.is_some() {
                statuses.push(OrderStatus::of_mark_column(self.columns.column_name(field).unwrap_or(field)));
            } else {
                statuses.push(OrderStatus::parse(cell));
            }
        }
        RefundMarks {
            is_cancelled: statuses.contains(&OrderStatus::Cancelled),
            is_returned: statuses.contains(&OrderStatus::Returned),
            time_ms,
        }
    }

    /// Turns a purchase into a cancellation or a return if its row says that all of it was taken back. If only some
    /// units were, the value becomes that of the others.
    fn apply_refund(&self, event: &mut Event, cells: &[String], quantity: f32) -> Result<(), RejectReason> {
        let marks = self.read_refund_marks(cells);
        let returned_quantity = self.read_quantity(cells, "returned_quantity")?.unwrap_or(0.0).abs();
        let is_taken_back =
            marks.is_cancelled || marks.is_returned || (returned_quantity > 0.0 && returned_quantity >= quantity);
        let warnings = &self.file.warnings;
        if !is_taken_back {
            if returned_quantity > 0.0 {
                let kept_share = f64::from(quantity - returned_quantity) / f64::from(quantity);
                event.value = event.value.map(|value| scale_amount(value, kept_share));
                warnings.record("a purchase of only what was kept, because a part of the line was refunded");
            } else if self.order.status == OrderStatus::PartlyRefunded {
                warnings.record("a purchase, although a part of the order was refunded");
            }
            return Ok(());
        }
        // An order that was paid and then cancelled is marked as refunded too.
        if marks.is_cancelled {
            warnings.record(CANCELLATION_WARNING);
            CANCELLATION_TYPE.clone_into(&mut event.r#type);
        } else {
            warnings.record("a return, because the order or the line is refunded or returned");
            RETURN_TYPE.clone_into(&mut event.r#type);
        }
        if !names_credit(self.cell(cells, "status")) {
            event.context.insert(ORDERED_MS_KEY.to_owned(), event.timestamp_ms.unwrap_or(0).to_string());
        }
        // The purchase may be a row of its own. The refund must be later, and apply to no other order.
        event.timestamp_ms = marks.time_ms.max(event.timestamp_ms.map(|ordered_ms| ordered_ms.saturating_add(1)));
        if !event.session_id.is_empty() {
            let (key, value) = SESSION_IS_ORDER;
            event.context.insert(key.to_owned(), value.to_owned());
        }
        Ok(())
    }

    fn read_product(&self, cells: &[String], is_stock_correction: bool) -> ProductReference {
        let mut id = self.cell(cells, "item_id");
        let sku = self.cell(cells, "sku");
        let mut title = self.cell(cells, "title");
        // WooCommerce gives all deleted products the id 0.
        if id == "0" && !(sku.is_empty() && title.is_empty()) {
            id = "";
        }
        // A shop that exports statuses has real orders only, and the title may be all that finds a free gift.
        let is_remark = is_stock_correction && !self.columns.has_field("status");
        if is_remark && !(id.is_empty() && sku.is_empty()) {
            title = "";
        }
        if title.len() > MAX_TEXT_BYTES {
            self.file.warnings.record(format!("the title is shortened to {MAX_TEXT_BYTES} bytes"));
            title = &title[..title.floor_char_boundary(MAX_TEXT_BYTES)];
        }
        ProductReference { id: id.to_owned(), sku: sku.to_owned(), title: title.to_owned() }
    }

    /// Returns the event id that all states of a line share. Changing what is hashed would store every line again.
    fn identify_line(&mut self, cells: &[String], event: &Event, ordered_ms: Option<i64>, is_negative: bool) -> String {
        let own_id = self.cell(cells, "event_id");
        if !own_id.is_empty() {
            return own_id.to_owned();
        }
        let line_id = self.cell(cells, "line_id");
        let mut hasher = blake3::Hasher::new();
        hash_field(&mut hasher, event.session_id.as_bytes());
        hash_field(&mut hasher, line_id.as_bytes());
        // A partial refund may repeat the id of the line that it refunds.
        hasher.update(&[u8::from(is_negative)]);
        if event.session_id.is_empty() {
            hash_field(&mut hasher, event.user_id.as_bytes());
        } else if !self.order.store.is_empty() {
            hash_field(&mut hasher, self.order.store.as_bytes());
        }
        // Tills start their numbers anew, and exports those of their rows.
        let lacks_order = event.session_id.is_empty();
        let needs_time =
            if self.is_time_of_change { lacks_order && line_id.is_empty() } else { lacks_order || line_id.is_empty() };
        if needs_time {
            hasher.update(&ordered_ms.unwrap_or(-1).to_le_bytes());
        }
        if line_id.is_empty() {
            hash_field(&mut hasher, event.item_id.as_bytes());
            let earlier_count = self.count_line(&hasher.finalize().to_hex()[..16]);
            hasher.update(&earlier_count.to_le_bytes());
        }
        format!("{LINE_ID_PREFIX}{}", &hasher.finalize().to_hex()[..16])
    }

    /// Returns how many earlier lines of the order had this hash. Each of them was paid for.
    fn count_line(&mut self, hash: &str) -> u64 {
        let uses_by_hash = &mut self.order.uses_by_hash;
        let earlier_count = uses_by_hash.get(hash).copied().unwrap_or(0);
        if earlier_count > 0 || uses_by_hash.len() < MAX_TRACKED_LINES {
            uses_by_hash.insert(hash.to_owned(), earlier_count + 1);
        }
        earlier_count
    }
}

/// Multiplies an amount of money. Without rounding, 6 times 2.55 would be 15.299999.
fn scale_amount(amount: f32, factor: f64) -> f32 {
    ((f64::from(amount) * factor * 1e4).round() / 1e4) as f32
}

impl ImportSource for OrderLineSource {
    type Record = Option<OrderLine>;

    fn name(&self) -> &str {
        self.file.input.name()
    }

    fn total_size(&self) -> u64 {
        self.file.input.size_bytes()
    }

    fn position(&self) -> u64 {
        self.file.input.position()
    }

    fn plan_notes(&self) -> Vec<String> {
        let name = self.name();
        let mapping = columns::describe_mapping(&self.columns.mapped_fields());
        let mut notes = vec![format!(
            "{name}: read as orders, with a purchase, a cancellation or a return for each line: {mapping}"
        )];
        if !self.columns.has_field("user_id") {
            notes.push(format!(
                "{name}: no column names the customer, so every order is a guest's; for personal lists, add the \
                 customers to the file or choose the column of user_id"
            ));
        }
        if !self.columns.has_field("timestamp") {
            notes.push(self.file.missing_time_note());
        }
        let mut unused = self.columns.unmapped_columns();
        unused.retain(|column| !self.context_columns.contains(column) && !self.currency_column.is_at(column.1));
        if !unused.is_empty() {
            let unused: Vec<String> = unused.into_iter().map(|(column, _)| column).collect();
            notes.push(format!("{name}: not used: {}", unused.join(", ")));
        }
        notes
    }

    fn warnings(&self) -> ImportWarnings {
        self.file.warnings.clone()
    }

    fn has_more_rows_in_line(&self) -> bool {
        self.pending_row.is_some()
    }

    fn next_row(&mut self) -> Result<Option<OrderRow>> {
        if let Some(row) = self.pending_row.take() {
            return Ok(Some(row));
        }
        let Some(SourceRow { line, record }) = self.table.next_row()? else {
            std::mem::take(&mut self.frequent_customers).report(&self.file.warnings);
            return Ok(None);
        };
        let record = record.and_then(|cells| match self.table.change.take() {
            Some(change) => self.read_change(&cells, change, line),
            None => self.read_line(&cells, line),
        });
        Ok(Some(SourceRow { line, record }))
    }
}
