//! The limits that clients can reach. They are defined in one place, so that checks, errors and documentation agree.

/// The maximum length of a user, item, session or recommendation id.
pub const MAX_ID_BYTES: usize = 256;
/// The maximum length of an event id.
pub const MAX_EVENT_ID_BYTES: usize = 256;
/// The maximum length of an event type, or of a context or attribute key.
pub const MAX_NAME_BYTES: usize = 64;
/// The maximum length of a category. It fits a path of several levels in a script with three bytes to a letter.
pub const MAX_CATEGORY_BYTES: usize = 256;
/// The maximum length of a title or a context value.
pub const MAX_TEXT_BYTES: usize = 2_048;
/// The maximum length of one attribute of an item or a user, such as a list of tags or a vector.
pub const MAX_ATTRIBUTE_BYTES: usize = 128 << 10;
/// The maximum length of all attribute values of an item or a user together.
pub const MAX_TOTAL_ATTRIBUTE_BYTES: usize = 512 << 10;
/// The maximum length of an item's description.
pub const MAX_DESCRIPTION_BYTES: usize = 256 << 10;
/// The maximum number of categories of an item.
pub const MAX_CATEGORIES: usize = 64;
/// The maximum number of a user's or an item's attributes.
pub const MAX_ATTRIBUTES: usize = 1_000;
/// The maximum number of entries in the context of an event or a request.
pub const MAX_CONTEXT_ENTRIES: usize = 64;
/// The maximum number of events, users or items in one batch.
pub const MAX_BATCH_SIZE: usize = 10_000;
/// The maximum size of a request.
pub const MAX_REQUEST_BYTES: usize = 8 << 20;
/// The maximum number of items that a user can block.
pub const MAX_BLOCKS: usize = 10_000;
/// The maximum number of items in a response.
pub const MAX_RESPONSE_ITEMS: u32 = 1_000;
/// The maximum number of item ids that a query can exclude.
pub const MAX_EXCLUDED_ITEMS: usize = 10_000;
/// The longest window of time for popular and trending items: ten years.
pub const MAX_WINDOW_HOURS: u32 = 3_660 * 24;
/// How far a timestamp may be in the future. One day allows for clients whose clocks are wrong.
pub const MAX_FUTURE_MS: i64 = 86_400_000;
/// The maximum size of an internal message. Larger results are paged.
pub const MAX_MESSAGE_BYTES: usize = 32 << 20;
/// The maximum number of visitors merged into one user. More would indicate a shared device or a client bug.
pub const MAX_MERGED_VISITORS: usize = 1_000;
/// The maximum number of unfinished merges in a user shard. They accumulate only while the accounts' shards are
/// unavailable.
pub const MAX_PENDING_MERGES: usize = 1_000;
/// The number of an erased user's event ids that are remembered, as 4-byte hashes. All replicas must use the same
/// value.
pub const MAX_ERASED_EVENT_IDS: usize = 1_000;
/// The maximum number of other clusters whose erasures can be imported. Each costs one more read for every new user.
pub const MAX_IMPORTED_ERASURE_KEYS: usize = 32;
/// The maximum number of stored recommendations per user. All replicas must use the same value.
pub const MAX_STORED_RECOMMENDATIONS: u32 = 100;
/// The maximum number of items that are stored for one recommendation.
pub const MAX_STORED_ITEMS: usize = 100;
/// The maximum retention of stored recommendations.
pub const MAX_STORED_DAYS: u32 = 366;
/// The maximum number of items or events in a basket.
pub const MAX_BASKET_SIZE: usize = 200;
/// The maximum number of a user's pending events in a request for a list.
pub const MAX_PENDING_EVENTS: usize = 20;
/// The maximum number of queries in one batch.
pub const MAX_BATCH_QUERIES: usize = 100;
/// The most rows in a request for a page.
pub const MAX_ROWS: usize = 10;
/// The most event types that a request for a user's own items may name.
pub const MAX_REQUEST_EVENT_TYPES: usize = 16;
/// How far a request's `at` may be in the future: 366 days.
pub const MAX_REQUEST_TIME_AHEAD_MS: i64 = 366 * 86_400_000;
/// The maximum length of a collection's name.
pub const MAX_COLLECTION_NAME_BYTES: usize = 63;

const _: () = assert!(
    25 * crate::schema::attribute::MAX_VECTOR_LENGTH as usize <= MAX_ATTRIBUTE_BYTES,
    "the longest vector must fit at the full precision of an f64"
);

/// The limits that a shard checks when it changes an item or a user. They depend on the format of the log entry.
#[derive(Debug)]
pub struct RecordLimits {
    pub(crate) max_description_bytes: usize,
    pub max_attributes: usize,
    pub max_total_attribute_bytes: usize,
    pub(crate) max_item_value_bytes: fn(&str) -> usize,
    pub(crate) max_user_value_bytes: fn(&str) -> usize,
}

impl RecordLimits {
    pub const CURRENT: RecordLimits = RecordLimits {
        max_description_bytes: MAX_DESCRIPTION_BYTES,
        max_attributes: MAX_ATTRIBUTES,
        max_total_attribute_bytes: MAX_TOTAL_ATTRIBUTE_BYTES,
        max_item_value_bytes: |_| MAX_ATTRIBUTE_BYTES,
        max_user_value_bytes: |_| MAX_ATTRIBUTE_BYTES,
    };
}
