//! Parses each row of a table of orders, and fills in what it shares with the row before.

use super::ORDER_FIELDS;
use super::amount_columns::AmountColumns;
use super::assembler::OrderAssembler;
use super::frequent_customers::FrequentCustomers;
use super::matcher::ProductReference;
use super::statuses::{mark_meaning, usual_meaning};
use crate::cells::parse_flag;
use crate::column_formats::ColumnFormats;
use crate::columns::{self, ColumnMapping, FieldColumn};
use crate::consent_columns::EventConsentColumns;
use crate::csv::CsvDialect;
use crate::currency_column::CurrencyColumn;
use crate::detection::ReadingPlan;
use crate::error::{IngestError, Result};
use crate::events::{EventDefaults, EventFileContext};
use crate::file::InputFile;
use crate::names::simplify;
use crate::numbers::NumberFormat;
use crate::object_mapper::ObjectMapper;
use crate::row::{ImportRecord, ImportSource, RejectReason, SourceRow, check_id, warn_if_float_id};
use crate::table::{RowChange, TableReader, is_missing};
use crate::time::{self, TimePrecision, TimestampParser};
use crate::warnings::ImportWarnings;
use docent_api::uploads::UploadFormat;
use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::currency::CurrencyCode;
use docent_types::event::{validate_attributes, validate_timestamp};
use docent_types::guest::is_missing_account;
use docent_types::limits::{MAX_ID_BYTES, MAX_TEXT_BYTES};
use docent_types::order::{LineKey, OrderTime};
use docent_types::personal_data::{PersonalFieldKind, PersonalFields};
use docent_types::schema::orders::{OrderSettings, StatusMeaning, find_time_zone};
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};

/// The columns in which a yes or a time takes a line back.
const MARK_FIELDS: &str = "cancelled returned refunded header_cancelled header_returned";
/// If more orders than this have a rejected row, none is taken for whole.
const MAX_DAMAGED_ORDERS: usize = 100_000;

/// What the rows of an order have in common. Many exports fill these cells only in its first row.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct OrderHeader {
    pub(super) number: String,
    pub(super) store: String,
    /// Empty for a guest.
    pub(super) customer: String,
    pub(super) visitor: String,
    pub(super) time: Option<OrderTime>,
    /// The first line of the adjacent rows that this one continues.
    pub(super) first_line: u64,
}

/// One row of a table of orders.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OrderRow {
    pub(crate) line: u64,
    pub(super) header: OrderHeader,
    pub(super) product: ProductReference,
    pub(super) categories: String,
    pub(super) key: LineKey,
    /// The cell of `line_id` or `event_id`.
    pub(super) key_text: String,
    /// The line of the kit to which this one belongs.
    pub(super) parent: String,
    pub(super) quantity: f64,
    pub(super) returned_quantity: f64,
    /// A value for each of the [`AmountColumns`].
    pub(super) amounts: Vec<Option<f64>>,
    pub(super) currency: Option<CurrencyCode>,
    /// The cells of `status` and `header_status`.
    pub(super) statuses: [String; 2],
    pub(super) mark: Option<StatusMeaning>,
    pub(super) reversed_ms: Option<i64>,
    pub(super) changed_ms: Option<i64>,
    pub(super) context: BTreeMap<String, String>,
    pub(super) change: Option<ChangeKind>,
}

/// What a change record says about its row, which shares nothing with its neighbours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ChangeKind {
    Written,
    Deleted,
}

impl OrderRow {
    /// Returns what all rows of an order have in common, and few others.
    pub fn group_key(&self) -> (&str, Option<i64>) {
        let OrderHeader { number, customer, time, .. } = &self.header;
        if number.is_empty() { (customer, time.map(OrderTime::timestamp_ms)) } else { (number, None) }
    }

    /// Returns the first line of the adjacent rows of its order.
    pub(crate) fn first_line(&self) -> u64 {
        self.header.first_line
    }
}

impl ImportRecord for OrderRow {
    fn size_bytes(&self) -> usize {
        let header = &self.header;
        let texts =
            [&header.number, &header.store, &header.customer, &header.visitor, &self.categories, &self.key_text];
        let texts = texts.into_iter().chain(&self.statuses).chain(self.context.values());
        let text_bytes: usize = texts.map(|text| 16 + text.len()).sum();
        size_of::<Self>() + text_bytes + self.product.text_bytes() + size_of_val(self.amounts.as_slice())
    }

    fn personal_fields(&mut self) -> Option<PersonalFields<'_>> {
        let OrderHeader { customer, number, .. } = &self.header;
        let person = if customer.is_empty() { number } else { customer };
        Some(PersonalFields { kind: PersonalFieldKind::Context, person, values: &mut self.context })
    }
}

/// The columns of the fields that every row is asked for.
struct RowColumns {
    /// `order_id`, `user_id`, `timestamp`, `store`, `visitor_id` and `time_of_day`.
    header: [FieldColumn; 6],
    /// `item_id`, `sku`, `title`, `categories`, `event_id`, `line_id` and `parent_line_id`.
    line: [FieldColumn; 7],
    statuses: [FieldColumn; 2],
    quantities: [(&'static str, FieldColumn, NumberFormat); 2],
    times: TimestampParser,
    marks: Vec<(FieldColumn, StatusMeaning, TimestampParser)>,
    change_times: Vec<(&'static str, FieldColumn, TimestampParser)>,
    context: Vec<(String, usize)>,
    consent: EventConsentColumns,
    currency: CurrencyColumn,
}

/// Reads the rows of a table of orders.
pub struct OrderRowSource {
    pub(super) file: EventFileContext,
    table: TableReader,
    format: UploadFormat,
    pub(super) mapping: ColumnMapping,
    columns: RowColumns,
    pub(super) amounts: AmountColumns,
    pub(super) settings: OrderSettings,
    pub(super) zone: Option<TimeZone>,
    /// Whether the source has local times, which were converted from the collection's zone before they got here.
    pub has_converted_times: bool,
    format_notes: Vec<String>,
    frequent_customers: FrequentCustomers,
    current: OrderHeader,
    /// The cells of the current order's customer and time.
    current_cells: [String; 2],
    /// The numbers of the orders that have a rejected row, or `None` if there are too many.
    pub(super) damaged_numbers: Option<HashSet<String>>,
    /// The new state of a changed row, while the deletion of its former one is returned.
    pending_row: Option<SourceRow<OrderRow>>,
}

fn cell(column: FieldColumn, cells: &[String]) -> &str {
    column.cell(cells).filter(|cell| !is_missing(cell)).unwrap_or_default()
}

/// Returns true for what shops write as the customer of an order without an account.
pub(super) fn is_guest(customer: &str) -> bool {
    matches!(customer, "" | "0" | "0.0" | "-1") || is_missing_account(customer)
}

impl OrderRowSource {
    /// Opens a file whose plan has orders. The plan must have been applied to `input` and `defaults`.
    ///
    /// # Errors
    /// The file cannot be read, lacks a column that is mapped or needed, or has an ambiguous one.
    pub fn open(
        input: InputFile,
        dialect: &CsvDialect,
        format: UploadFormat,
        plan: &ReadingPlan,
        defaults: EventDefaults,
        settings: &OrderSettings,
    ) -> Result<OrderRowSource> {
        let names = plan.order_columns.as_deref().unwrap_or_default();
        let mapping = ColumnMapping::from_header(input.name(), names, &ORDER_FIELDS, &[], &plan.map)?;
        for alternatives in [&["item_id", "sku", "title"][..], &["order_id", "user_id"]] {
            if !alternatives.iter().any(|field| mapping.has_field(field)) {
                let message = format!("{} has no column for {}", input.name(), alternatives.join(" or "));
                return Err(IngestError::invalid_options(message).with_hint("map one of them to its column"));
            }
        }
        let mut context = Vec::new();
        for name in &dialect.context_columns {
            let Some(index) = names.iter().position(|column| column == name) else {
                let message = format!("{} has no column {name:?} to keep as context", input.name());
                return Err(IngestError::invalid_options(message));
            };
            context.push((name.clone(), index));
        }

        let formats = ColumnFormats::new(&input, dialect, format);
        formats.check_ids(&mapping)?;
        let given = &defaults.timestamp_parser;
        let times = formats.field_times(&mapping, "timestamp", given)?;
        // A few dates of cancellations may not show their format, which is then that of the orders.
        let times_of = |field| formats.field_times(&mapping, field, given).unwrap_or_else(|_| times.clone());
        let mut marks = Vec::new();
        for field in MARK_FIELDS.split(' ') {
            let meaning = mapping.column_name(field).map(mark_meaning);
            marks.extend(meaning.map(|meaning| (mapping.column(field), meaning, times_of(field))));
        }
        let change_times = ["updated_at", "header_updated_at"].into_iter().filter(|field| mapping.has_field(field));
        let quantity_of =
            |field| formats.field_numbers(&mapping, field).map(|format| (field, mapping.column(field), format));
        let columns = RowColumns {
            header: ["order_id", "user_id", "timestamp", "store", "visitor_id", "time_of_day"]
                .map(|field| mapping.column(field)),
            line: ["item_id", "sku", "title", "categories", "event_id", "line_id", "parent_line_id"]
                .map(|field| mapping.column(field)),
            statuses: [mapping.column("status"), mapping.column("header_status")],
            quantities: [quantity_of("quantity")?, quantity_of("returned_quantity")?],
            change_times: change_times.map(|field| (field, mapping.column(field), times_of(field))).collect(),
            times: times.clone(),
            marks,
            consent: EventConsentColumns::find(&mapping),
            currency: CurrencyColumn::find(&mapping),
            context,
        };
        let amounts = AmountColumns::find(&mapping, &plan.numeric_columns, &formats, settings)?;
        let zone = settings.time_zone.as_deref().map(find_time_zone).transpose();

        let mut table = TableReader::open(&input, dialect, format)?;
        table.names = names.to_vec();
        let file = EventFileContext::new(input, defaults);
        table.report_to(&file.warnings);
        let warnings = file.warnings.clone();
        table.change_mapper = Some(ObjectMapper { map: plan.map.clone(), warnings, ..ObjectMapper::default() });
        Ok(OrderRowSource {
            file,
            table,
            format,
            mapping,
            columns,
            amounts,
            settings: settings.clone(),
            zone: zone.map_err(|error| IngestError::invalid_options(error.message))?,
            has_converted_times: false,
            format_notes: formats.notes(),
            frequent_customers: FrequentCustomers::default(),
            current: OrderHeader::default(),
            current_cells: Default::default(),
            damaged_numbers: Some(HashSet::new()),
            pending_row: None,
        })
    }

    /// Returns what makes orders of the rows that have been read.
    pub fn into_assembler(self) -> OrderAssembler {
        OrderAssembler::new(self)
    }

    /// Returns true for a column that is read although no field has it: the currency, or an amount.
    pub(crate) fn reads_unmapped(&self, index: usize) -> bool {
        self.columns.currency.is_at(index) || self.amounts.uses(index)
    }

    /// Returns true if the column of the time is one that every edit changes.
    pub(super) fn has_time_of_change(&self) -> bool {
        let name = simplify(self.mapping.column_name("timestamp").unwrap_or_default());
        ["updat", "modif", "tsms"].iter().any(|part| name.contains(part))
    }

    /// Continues the current order with a row, or starts another. Returns true if it continues.
    fn track_order(&mut self, cells: &[String], line: u64) -> Result<bool, RejectReason> {
        let [number, customer, time, store, visitor, time_of_day] =
            self.columns.header.map(|column| cell(column, cells));
        let [current_customer, current_time] = &self.current_cells;
        let is_continued = if !number.is_empty() {
            // Numbers may count from 1 for each customer or store. A row with only another time is a guest's.
            let is_other_customer =
                customer != current_customer && (!customer.is_empty() || (!time.is_empty() && time != current_time));
            number == self.current.number && !is_other_customer && (store.is_empty() || store == self.current.store)
        } else if self.current.number.is_empty() {
            self.current.first_line > 0 && customer == current_customer && time == current_time
        } else {
            customer.is_empty() && time.is_empty()
        };
        if !is_continued {
            self.current = OrderHeader { first_line: line, ..OrderHeader::default() };
            self.current_cells = [customer.to_owned(), String::new()];
            for (field, text) in [("order_id", number), ("user_id", customer), ("store", store)] {
                check_text(field, text)?;
            }
            warn_if_float_id("order_id", number, &self.file.warnings);
            warn_if_float_id("user_id", customer, &self.file.warnings);
            number.clone_into(&mut self.current.number);
            store.clone_into(&mut self.current.store);
            if !is_guest(customer) {
                customer.clone_into(&mut self.current.customer);
            }
        }
        let is_other_time = time != self.current_cells[1];
        if !time.is_empty() && (is_other_time || !time_of_day.is_empty()) {
            self.current.time = self.read_time(time, time_of_day)?;
            time.clone_into(&mut self.current_cells[1]);
            // Two guests may have the same order number, and must not share a visitor.
            if is_other_time {
                self.current.visitor.clear();
            }
        }
        if !visitor.is_empty() {
            self.current.visitor = self.read_visitor(visitor).to_owned();
        }
        Ok(is_continued)
    }

    fn read_time(&self, text: &str, time_of_day: &str) -> Result<Option<OrderTime>, RejectReason> {
        let time =
            self.columns.times.parse_time(text).map_err(|reason| RejectReason::for_field("timestamp", reason))?;
        if time.ms < 0 && self.columns.times.parse_if_set(text) == Ok(None) {
            return Ok(None);
        }
        validate_timestamp(time.ms, self.file.defaults.now_ms)?;
        let local = |wall_ms| OrderTime::Local { wall_ms, offset_minutes: 0 };
        Ok(Some(match time.precision {
            TimePrecision::Day => match time::parse_time_of_day(time_of_day) {
                Some(since_midnight_ms) => local(time.ms + since_midnight_ms),
                None => OrderTime::Date(time.ms),
            },
            _ if time.has_zone => OrderTime::Exact(time.ms),
            _ => local(time.ms),
        }))
    }

    /// Reads the time of a change, in the collection's zone unless it states one.
    fn read_instant(&self, parser: &TimestampParser, text: &str) -> Option<i64> {
        let time = parser.parse_time(text).ok().filter(|time| time.ms > 0)?;
        Some(match &self.zone {
            Some(zone) if !time.has_zone => {
                OrderTime::Local { wall_ms: time.ms, offset_minutes: 0 }.in_zone(zone).timestamp_ms()
            }
            _ => time.ms,
        })
    }

    /// A shopper can put anything into a cookie. That must not cost the shop its order, so it rejects no line.
    fn read_visitor<'a>(&self, cell: &'a str) -> &'a str {
        let id = cell.strip_prefix(VISITOR_ID_PREFIX).unwrap_or(cell);
        let is_plain = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if is_plain && id.len() <= MAX_ID_BYTES - VISITOR_ID_PREFIX.len() && !is_guest(id) {
            return id;
        }
        self.file.warnings.record("the visitor_id is not used, because it is no id of the script tag");
        ""
    }

    fn check_cell_count(&self, cells: &[String], is_continued: bool) -> Result<(), RejectReason> {
        let column_count = self.mapping.header().len();
        if self.format == UploadFormat::Jsonl {
            for (name, cell) in self.table.names.iter().zip(cells).skip(column_count) {
                if !cell.is_empty() {
                    self.file.warnings.record(format!("the field {name} is not used, because the first rows lack it"));
                }
            }
            return Ok(());
        }
        // The further rows of an order may end early, but not before or inside a cell that is used.
        let whole_cells = &cells[..cells.len().saturating_sub(1)];
        let is_harmlessly_short = is_continued
            && cells.len() < column_count
            && self.file.input.partition().is_empty()
            && self.mapping.mapped_fields().iter().all(|(field, _)| self.mapping.has_cell(whole_cells, field));
        if is_harmlessly_short { Ok(()) } else { self.mapping.check_field_count(cells) }
    }

    fn read_row(&mut self, cells: &[String], line: u64) -> Result<OrderRow, RejectReason> {
        let is_continued = self.track_order(cells, line)?;
        self.check_cell_count(cells, is_continued)?;
        self.columns.consent.check(cells)?;
        let [item_id, sku, mut title, categories, event_id, line_id, parent] =
            self.columns.line.map(|column| cell(column, cells));
        let (key, key_text) = match (event_id, line_id) {
            ("", "") => (LineKey::Product, ""),
            ("", _) => (LineKey::LineId, line_id),
            _ => (LineKey::EventId, event_id),
        };
        let statuses = self.columns.statuses.map(|column| cell(column, cells));
        for (field, text) in [
            ("item_id", item_id),
            ("sku", sku),
            ("line_id", key_text),
            ("status", statuses[0]),
            ("status", statuses[1]),
        ] {
            check_text(field, text)?;
        }
        warn_if_float_id("item_id", item_id, &self.file.warnings);
        if title.len() > MAX_TEXT_BYTES {
            self.file.warnings.record(format!("the title is shortened to {MAX_TEXT_BYTES} bytes"));
            title = &title[..title.floor_char_boundary(MAX_TEXT_BYTES)];
        }
        // WooCommerce gives all deleted products the id 0.
        let item_id = if item_id == "0" && !(sku.is_empty() && title.is_empty()) { "" } else { item_id };
        let [quantity, returned_quantity] = self.columns.quantities.map(|(field, column, format)| {
            let text = Some(cell(column, cells)).filter(|text| !text.is_empty());
            text.map(|text| format.parse::<f64>(text).map_err(|reason| RejectReason::for_field(field, reason)))
                .transpose()
        });
        let (amounts, written_currency) = self.amounts.read(cells, &self.file.warnings)?;
        let mut row = OrderRow {
            line,
            header: self.current.clone(),
            product: ProductReference { id: item_id.to_owned(), sku: sku.to_owned(), title: title.to_owned() },
            categories: categories.to_owned(),
            key,
            key_text: key_text.to_owned(),
            parent: if parent == "0" { String::new() } else { parent.to_owned() },
            quantity: quantity?.unwrap_or(1.0),
            returned_quantity: returned_quantity?.unwrap_or(0.0).abs(),
            amounts,
            currency: self.columns.currency.read(cells).or(written_currency),
            statuses: statuses.map(str::to_owned),
            ..OrderRow::default()
        };
        self.read_marks_and_changes(cells, &mut row);
        for (name, index) in &self.columns.context {
            if let Some(text) = cells.get(*index).map(|text| text.trim()).filter(|text| !text.is_empty()) {
                row.context.insert(name.clone(), text.to_owned());
            }
        }
        validate_attributes("context", &row.context)?;
        self.check_product(&mut row)?;
        Ok(row)
    }

    fn read_marks_and_changes(&self, cells: &[String], row: &mut OrderRow) {
        for (column, meaning, parser) in &self.columns.marks {
            let text = cell(*column, cells);
            let flag = parse_flag(text.trim_end_matches(".0"));
            if text.is_empty() || flag == Some(false) {
                continue;
            }
            let marked_ms = if flag.is_none() { self.read_instant(parser, text) } else { None };
            let mark = if flag.is_some() || marked_ms.is_some() { Some(*meaning) } else { usual_meaning(text) };
            row.reversed_ms = row.reversed_ms.or(marked_ms);
            // An order that was paid and then cancelled is marked as refunded too.
            if row.mark != Some(StatusMeaning::Cancelled) {
                row.mark = mark.filter(|mark| *mark >= StatusMeaning::Cancelled).or(row.mark);
            }
        }
        for (field, column, parser) in &self.columns.change_times {
            let text = cell(*column, cells);
            // A time in the far future would keep every later change out.
            match self.read_instant(parser, text) {
                Some(time_ms) if validate_timestamp(time_ms, self.file.defaults.now_ms).is_ok() => {
                    row.changed_ms = row.changed_ms.max(Some(time_ms));
                }
                _ if text.is_empty() => {}
                _ => self
                    .file
                    .warnings
                    .record(format!("{field} is not a past time, so it cannot keep an older state out")),
            }
        }
    }

    fn check_product(&self, row: &mut OrderRow) -> Result<(), RejectReason> {
        if row.header.customer.is_empty() && row.header.number.is_empty() {
            return Err(RejectReason::for_field("user_id", "the line has neither a customer nor an order number"));
        }
        // A line without a customer and without money corrects the stock, and its text is a remark such as "damaged".
        // A shop that exports statuses has real orders only, and the title may be all that finds a free gift.
        let has_no_money = self.amounts.list_amount(row).map_or(row.quantity < 0.0, |amount| amount == 0.0);
        let has_code = !(row.product.id.is_empty() && row.product.sku.is_empty());
        if row.header.customer.is_empty() && has_no_money && has_code && !self.columns.statuses[0].exists() {
            row.product.title.clear();
        }
        if row.product.own_id().is_empty() && row.key == LineKey::Product {
            return Err(RejectReason::for_field("item_id", "the line has no product id, SKU or title, and no line_id"));
        }
        check_text("item_id", row.product.own_id())
    }

    /// Reads a change record. If it gives a line another identity, this returns the deletion of the former line, and
    /// leaves the new one in `pending_row`.
    fn read_change(&mut self, cells: &[String], change: RowChange, line: u64) -> Result<OrderRow, RejectReason> {
        let kind = if change.is_deleted { ChangeKind::Deleted } else { ChangeKind::Written };
        let current = self.read_state(cells, line, kind, change.changed_ms)?;
        let former =
            change.former_cells.map(|cells| self.read_state(&cells, line, ChangeKind::Deleted, change.changed_ms));
        let Some(Ok(former)) = former else { return Ok(current) };
        let is_same_line = former.key_text == current.key_text
            && former.group_key() == current.group_key()
            && former.header.store == current.header.store
            && (former.key != LineKey::Product || former.product.own_id() == current.product.own_id());
        if is_same_line {
            return Ok(current);
        }
        self.pending_row = Some(SourceRow { line, record: Ok(current) });
        Ok(former)
    }

    fn read_state(
        &mut self,
        cells: &[String],
        line: u64,
        kind: ChangeKind,
        changed_ms: Option<i64>,
    ) -> Result<OrderRow, RejectReason> {
        // If only the key is logged, Debezium writes null or 0 for the other columns.
        let lacks = |field: &str| matches!(cell(self.mapping.column(field), cells), "" | "0");
        let lacks_time = self.mapping.has_field("timestamp") && lacks("timestamp");
        let lacks_product = ["line_id", "event_id", "item_id", "sku", "title"].into_iter().all(lacks);
        if kind == ChangeKind::Deleted && (lacks_product || (lacks("user_id") && (lacks("order_id") || lacks_time))) {
            return Err(RejectReason::for_line(
                "the deleted order line is incomplete; have the database log whole rows, as with REPLICA IDENTITY FULL",
            ));
        }
        self.current = OrderHeader::default();
        Ok(OrderRow { change: Some(kind), changed_ms, ..self.read_row(cells, line)? })
    }

    /// Keeps an order from replacing its stored copy, which may have the rejected line.
    fn note_damage(&mut self) {
        if let Some(numbers) = &mut self.damaged_numbers {
            numbers.insert(self.current.number.clone());
        }
        self.damaged_numbers.take_if(|numbers| numbers.len() > MAX_DAMAGED_ORDERS);
    }
}

fn check_text(field: &str, text: &str) -> Result<(), RejectReason> {
    if text.len() > MAX_ID_BYTES {
        return Err(RejectReason::for_field(field, format!("has more than {MAX_ID_BYTES} bytes")));
    }
    check_id(field, text)
}

impl ImportSource for OrderRowSource {
    type Record = OrderRow;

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
        let mut notes = vec![format!("read as orders: {}", columns::describe_mapping(&self.mapping.mapped_fields()))];
        notes.extend(self.format_notes.iter().cloned());
        if !self.mapping.has_field("user_id") {
            notes.push(
                "no column names the customer, so every order is a guest's; for personal lists, add the customers to \
                 the file or choose the column of user_id"
                    .to_owned(),
            );
        }
        let mut unused = self.mapping.unmapped_columns();
        unused.retain(|column| !self.columns.context.contains(column) && !self.reads_unmapped(column.1));
        if !unused.is_empty() {
            let unused: Vec<String> = unused.into_iter().map(|(column, _)| column).collect();
            notes.push(format!("not used: {}", unused.join(", ")));
        }
        let notes = notes.into_iter().map(|note| format!("{}: {note}", self.name()));
        notes.chain((!self.mapping.has_field("timestamp")).then(|| self.file.missing_time_note())).collect()
    }

    fn warnings(&self) -> ImportWarnings {
        self.file.warnings.clone()
    }

    fn has_more_rows_in_line(&self) -> bool {
        self.pending_row.is_some()
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<OrderRow>>> {
        if let Some(row) = self.pending_row.take() {
            return Ok(Some(row));
        }
        let Some(SourceRow { line, record }) = self.table.next_row()? else {
            std::mem::take(&mut self.frequent_customers).report(&self.file.warnings);
            return Ok(None);
        };
        let record = record.and_then(|cells| match self.table.change.take() {
            Some(change) => self.read_change(&cells, change, line),
            None => self.read_row(&cells, line),
        });
        match &record {
            Ok(row) => self.frequent_customers.add_line(&row.header.number, &row.header.customer, line),
            Err(_) => self.note_damage(),
        }
        Ok(Some(SourceRow { line, record }))
    }
}
