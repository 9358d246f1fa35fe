//! Importing a file through a node: the preview of how it is read, and its upload in chunks.

use crate::events::Event;
use crate::imports::ImportCounts;
use crate::items::Item;
use crate::list;
use crate::users::User;
use docent_types::codec::FieldSince36;
use docent_types::schema::orders::{AmountMeaning, StatusMeaning};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The most bytes of a file that one request carries. In Base64, and with a cursor, they fit into a request's body.
pub const MAX_CHUNK_BYTES: usize = 4 << 20;
/// The longest name of an uploaded file, in bytes.
pub const MAX_FILE_NAME_BYTES: usize = 256;
/// The longest field delimiter of a CSV file, in bytes.
pub const MAX_DELIMITER_BYTES: usize = 16;

/// Body of `POST /v1/imports:preview` and `POST /v1/imports:start`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({
    "file": {"name": "customers.csv", "size_bytes": 19, "modified_ms": 1_772_366_400_000_i64},
    "data": "bG9naW4sY2l0eQphbm4sVWxtCg==",
    "options": {"kind": "users", "map": {"user_id": "login"}}
})))]
pub struct UploadRequest {
    pub file: UploadedFile,
    /// The start of the file in Base64: its first 4 MiB, or all of a smaller file.
    pub data: String,
    #[serde(default)]
    pub options: UploadOptions,
}

/// The properties of a file that its content does not tell.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UploadedFile {
    /// Name of the file, 1 to 256 bytes. The list of imports shows it.
    pub name: String,
    /// Size of the whole file.
    pub size_bytes: u64,
    /// Modification time in milliseconds since 1970, which is the time of events that have none.
    pub modified_ms: i64,
}

/// How a file is read. The options correspond to the flags of `docent import`, and what they leave open is detected.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UploadOptions {
    pub kind: Option<ImportKind>,
    pub format: Option<UploadFormat>,
    /// Field delimiter of a CSV file, of one or more characters.
    pub delimiter: Option<String>,
    /// Character encoding, such as `latin1`. Default: UTF-8, or UTF-16 if the file has its byte order mark.
    pub encoding: Option<String>,
    pub quotes: Option<UploadQuoteStyle>,
    /// Whether the first line of a CSV file names the columns. Default: true.
    pub has_header: Option<bool>,
    /// The column of each field: its name, its number counted from 1, or a JSON key with dots for nested keys.
    pub map: BTreeMap<String, String>,
    /// Columns of a CSV file of events that are stored as their context.
    #[serde(deserialize_with = "list::bounded")]
    pub context: Vec<String>,
    /// Type of events that have none. Default: `rating` if the value is a rating, and otherwise `interaction`.
    pub event_type: Option<String>,
    pub timestamp_unit: Option<UploadTimestampUnit>,
    /// Format of ambiguous timestamps in `strptime` syntax, such as `%d/%m/%Y %H:%M`.
    pub time_format: Option<String>,
    /// Value of events that means "not rated", such as 0 on a scale of 1 to 10.
    pub unrated: Option<f32>,
    /// Whether to import the file even if its reading is doubtful. Default: false.
    pub confirm_reading: Option<bool>,
    /// Zone of the times in orders that state none, such as `Europe/Berlin`. The collection remembers it.
    #[serde(with = "FieldSince36::<20>")]
    pub time_zone: Option<String>,
    /// Answers to the questions about statuses of orders. The collection remembers them.
    #[serde(with = "FieldSince36::<21>")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub statuses: BTreeMap<String, StatusMeaning>,
    /// Answers to the questions about columns of amounts. The collection remembers them.
    #[serde(with = "FieldSince36::<22>")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub amounts: BTreeMap<String, AmountMeaning>,
    /// Whether an upload of orders only reads the file for its `orders`, and stores nothing. Default: false.
    #[serde(with = "FieldSince36::<23>")]
    pub check_only: Option<bool>,
    /// The sheet of a workbook, or the file of a zip archive: one of the preview's `parts`. Needed if there are several.
    #[serde(with = "FieldSince36::<24>")]
    pub part: Option<String>,
}

/// What the rows of a file are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImportKind {
    Events,
    Items,
    Users,
}

/// What a file holds. `orders` have a row for each product of an order, and are stored as events. `stock` updates items
/// that another file describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FileContent {
    Events,
    Orders,
    Items,
    Stock,
    Users,
}

/// The format of a file: `csv` with any delimiter, or `jsonl` with one JSON object on each line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UploadFormat {
    #[default]
    Csv,
    Jsonl,
}

/// How a quote is written inside a quoted field: `doubled` (the default) or after a `backslash`. With `none`, quotes
/// are ordinary characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UploadQuoteStyle {
    Doubled,
    Backslash,
    None,
}

/// The unit of numeric timestamps. By default it is inferred from their magnitude.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UploadTimestampUnit {
    S,
    Ms,
    Us,
    Ns,
}

/// How a file would be imported, judging by a sample of its first rows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ImportPreview {
    /// Absent if the options do not give the kind and the columns do not reveal it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<ImportKind>,
    /// The kind in more detail. Absent if the kind is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content: Option<FileContent>,
    pub format: UploadFormat,
    /// Field delimiter of a CSV file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delimiter: Option<String>,
    /// Name of the character encoding.
    pub encoding: String,
    /// Whether the first line names the columns.
    pub has_header: bool,
    /// The sheets of a workbook or the files of a zip archive, if it has several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<String>,
    /// The one of `parts` that is shown. Default: the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<String>,
    /// `movielens` for a file that is read as `docent import movielens` reads it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dataset: Option<String>,
    /// Why this file was probably not meant to be imported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skip_reason: Option<String>,
    /// Why the file cannot be imported with these options.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Whether these options probably misread the file. That is a problem unless `confirm_reading` is set.
    #[serde(default)]
    pub is_doubtful: bool,
    /// The first 200 columns, or keys of the first JSON objects.
    pub columns: Vec<PreviewColumn>,
    /// The fields that rows of this kind have.
    pub fields: Vec<PreviewField>,
    /// The first 10 events as they would be stored.
    pub events: Vec<Event>,
    /// The first 10 items as they would be stored.
    pub items: Vec<Item>,
    /// The first 10 users as they would be stored.
    pub users: Vec<User>,
    /// Number of rows in the sample, including rejected ones.
    pub sampled_rows: u64,
    /// Number of rejected rows in the sample.
    pub rejected_rows: u64,
    /// Number of rows in the file, extrapolated from the sample.
    pub estimated_rows: u64,
    /// The first 20 rejected rows.
    pub rejected: Vec<RejectedLine>,
    /// The first 50 event types of the sample, by name.
    pub event_types: Vec<PreviewEventType>,
    /// Defaults and inferences that the import would use.
    pub notes: Vec<String>,
    /// Warnings about rows of the sample that would be imported anyway.
    pub warnings: Vec<ImportWarning>,
    /// For a file of orders, its sums and questions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub orders: Option<OrderSummary>,
}

/// One column of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PreviewColumn {
    /// Name by which `map` refers to the column. Without a header, this is its number.
    pub name: String,
    pub usage: ColumnUsage,
    /// The field that is read from the column.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The column's first three values, shortened to 40 characters.
    pub examples: Vec<String>,
}

/// What becomes of a column: a `field`, an `attribute` of an item or a user, `context` of an event, or nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ColumnUsage {
    Field,
    Attribute,
    Context,
    Ignored,
}

/// A field of events, items or users, and the column that it is read from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PreviewField {
    /// Name of the field in `map`.
    pub name: String,
    /// Whether the file cannot be imported without a column for this field.
    pub is_required: bool,
    /// Name of the column.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub column: Option<String>,
}

/// What the schema makes of the sampled events of one type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PreviewEventType {
    /// Name of the type.
    pub name: String,
    /// Number of sampled events of this type.
    pub count: u64,
    /// Whether the schema declares the type. Events of other types are stored, but have no effect.
    pub is_declared: bool,
    /// How many of the events are likes and dislikes, and by which rule.
    pub meaning: String,
}

/// A row that is not imported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RejectedLine {
    /// Line of the file on which the row starts, counted from 1.
    pub line: u64,
    /// The field at fault. Absent if the line as a whole is rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The reason.
    pub message: String,
}

/// A warning about rows that are imported anyway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImportWarning {
    /// What was noticed.
    pub message: String,
    /// Number of rows.
    pub count: u64,
}

/// Body of `POST /v1/imports:upload`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"cursor": "the cursor of the previous response", "data": "YW5uLFVsbQo="})))]
pub struct UploadChunkRequest {
    /// `next.cursor` from the previous response.
    pub cursor: String,
    /// The bytes of the file that `next.offset` and `next.length` select, in Base64.
    pub data: String,
}

/// The state of an upload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UploadProgress {
    /// Number of the import in `GET /v1/imports`. Absent for users, whose import cannot be undone, and if the
    /// coordinators were unreachable at the start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub import: Option<u32>,
    pub kind: ImportKind,
    /// The chunk to send next. Absent once the whole file is imported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<NextChunk>,
    /// How much of the file has been dealt with, from 0 to 100.
    pub percent_done: u32,
    pub counts: ImportCounts,
    /// The rows of the latest chunk that were rejected.
    pub rejected: Vec<RejectedLine>,
    /// Warnings about all rows so far.
    pub warnings: Vec<ImportWarning>,
    /// What this call did besides storing rows, or failed to do.
    pub notes: Vec<String>,
    /// For a file of orders, its sums and questions so far.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub orders: Option<OrderSummary>,
}

/// The part of a file that an upload needs next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NextChunk {
    /// Opaque state of the upload, which any node accepts.
    pub cursor: String,
    /// Position of the chunk's first byte in the file. A file that is read whole is asked for again for each batch.
    pub offset: u64,
    /// Number of bytes to send.
    pub length: u64,
}

impl ImportKind {
    /// Returns the content of a file of this kind that has neither orders nor stock.
    pub fn plain_content(self) -> FileContent {
        match self {
            ImportKind::Events => FileContent::Events,
            ImportKind::Items => FileContent::Items,
            ImportKind::Users => FileContent::Users,
        }
    }

    /// Returns the name in JSON and in messages.
    pub fn name(self) -> &'static str {
        match self {
            ImportKind::Events => "events",
            ImportKind::Items => "items",
            ImportKind::Users => "users",
        }
    }
}

impl FileContent {
    /// Returns what the rows are stored as.
    pub fn kind(self) -> ImportKind {
        match self {
            FileContent::Events | FileContent::Orders => ImportKind::Events,
            FileContent::Items | FileContent::Stock => ImportKind::Items,
            FileContent::Users => ImportKind::Users,
        }
    }

    /// Returns the name in messages.
    pub fn name(self) -> &'static str {
        match self {
            FileContent::Orders => "orders",
            FileContent::Stock => "stock levels of items",
            other => other.kind().name(),
        }
    }
}

impl ImportWarning {
    /// Converts numbers of rows by message.
    pub fn from_counts(counts: BTreeMap<String, u64>) -> Vec<ImportWarning> {
        counts.into_iter().map(|(message, count)| ImportWarning { message, count }).collect()
    }
}

/// What a file of orders adds up to, and what must be answered before it is stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OrderSummary {
    /// Whether the whole file has been read.
    pub is_complete: bool,
    pub sums: Vec<OrderSum>,
    /// Number of stored orders that the import would change.
    pub changed_orders: u64,
    /// How many of those are stored for another customer.
    pub moved_orders: u64,
    pub questions: Vec<OrderQuestion>,
}

/// The orders with one status and currency.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OrderSum {
    /// The status as the file writes it, or an empty text.
    pub status: String,
    /// `sale`, `unpaid`, `cancelled` or `returned`; null if a question asks for it.
    #[schema(value_type = Option<String>)]
    pub meaning: Option<StatusMeaning>,
    pub currency: Option<String>,
    pub orders: u64,
    /// What was paid for the goods and not refunded. An unknown status is counted as a sale.
    pub revenue: f64,
}

/// Something that Docent does not guess.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OrderQuestion {
    pub kind: OrderQuestionKind,
    /// The status or the column, which is the key of the answer.
    pub subject: String,
    pub message: String,
    /// The possible answers. There are none for a time zone.
    pub choices: Vec<String>,
}

/// Which option takes the answer: `statuses`, `amounts` or `time_zone`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OrderQuestionKind {
    Status,
    Amount,
    TimeZone,
}
