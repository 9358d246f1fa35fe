//! The limits that clients can reach. They are defined in one place, so that checks, errors and documentation agree.

/// The maximum length of a user, item, session or recommendation id.
pub const MAX_ID_BYTES: usize = 256;
/// The maximum length of an event id.
pub const MAX_EVENT_ID_BYTES: usize = 64;
/// The maximum length of an event type, or of a context or attribute key.
pub const MAX_NAME_BYTES: usize = 64;
/// The maximum length of a category. It fits a path of several levels in a script with three bytes to a letter.
pub const MAX_CATEGORY_BYTES: usize = 256;
/// The maximum length of a title, an attribute value or a context value.
pub const MAX_TEXT_BYTES: usize = 2_048;
/// The maximum length of an item attribute that is a list of numbers. It fits the longest vector at full `f64`
/// precision.
pub const MAX_VECTOR_BYTES: usize = 25 * crate::schema::attribute::MAX_VECTOR_LENGTH as usize;
/// The maximum length of a user attribute that is a list of tags, such as muted channels.
pub const MAX_USER_LIST_BYTES: usize = 32 << 10;
/// The limit on all attribute values of an item or a user together. Vectors and long lists count towards it, so they do
/// not raise a record's maximum size.
pub const MAX_TOTAL_ATTRIBUTE_BYTES: usize = MAX_ATTRIBUTES * MAX_TEXT_BYTES;
/// The maximum length of an item's description.
pub const MAX_DESCRIPTION_BYTES: usize = 16_384;
/// The maximum number of categories of an item.
pub const MAX_CATEGORIES: usize = 64;
/// The maximum number of an event's context entries, and of a user's or an item's attributes.
pub const MAX_ATTRIBUTES: usize = 64;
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
/// The most event types that a request for items to buy again may name.
pub const MAX_BUY_AGAIN_TYPES: usize = 16;
/// How far a request's `at` may be in the future: 366 days.
pub const MAX_REQUEST_TIME_AHEAD_MS: i64 = 366 * 86_400_000;
/// The maximum length of a collection's name.
pub const MAX_COLLECTION_NAME_BYTES: usize = 63;
