//! Every limit a client can meet, in one place, so that the documentation, the errors and the checks agree.

/// Bytes of a user, item, session or recommendation id.
pub const ID_BYTES_MAX: usize = 256;
/// Bytes of a client's event id.
pub const EVENT_ID_BYTES_MAX: usize = 64;
/// Bytes of a tenant name.
pub const TENANT_BYTES_MAX: usize = 63;
/// Bytes of an event type, a category, a context or attribute key.
pub const NAME_BYTES_MAX: usize = 64;
/// Bytes of a free text field: title, attribute or context value.
pub const TEXT_BYTES_MAX: usize = 2_048;
/// Bytes of an item's attribute that is a list of numbers: the longest vector, with every digit of a 64-bit float.
pub const VECTOR_BYTES_MAX: usize = 25 * crate::schema::attribute::VECTOR_MAX as usize;
/// Bytes of an item's description.
pub const DESCRIPTION_BYTES_MAX: usize = 16_384;
/// Categories of an item.
pub const CATEGORIES_MAX: usize = 64;
/// Context entries of an event, attributes of a user or item.
pub const ATTRIBUTES_MAX: usize = 64;
/// Events, users or items of one batch.
pub const BATCH_MAX: usize = 10_000;
/// Bytes of one request.
pub const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Blocked items of one user.
pub const BLOCKS_MAX: usize = 10_000;
/// Items of one answer.
pub const ANSWER_ITEMS_MAX: u32 = 1_000;
/// Excluded ids of one query.
pub const EXCLUDE_MAX: usize = 10_000;
/// Limit on future timestamps: client clocks are wrong, but not by more than a day.
pub const FUTURE_MS_MAX: i64 = 86_400_000;
/// Bytes of one internal message; larger results are paged.
pub const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// Visitors that were merged into one user: more share a device, or are a fault.
pub const MERGED_MAX: usize = 1_000;
/// Unfinished merges of one user shard. They accumulate only while the shards of their accounts are unavailable.
pub const PENDING_MERGES_MAX: usize = 1_000;
/// Erased events of one user whose ids are remembered, in 4 bytes each. Part of the replicated behaviour.
pub const ERASED_EVENT_IDS_MAX: usize = 1_000;
/// Other clusters whose erasures one cluster can import. Each costs one more read for every new user.
pub const IMPORTED_ERASURE_KEYS_MAX: usize = 32;
/// Stored answers of one user. Part of the replicated behaviour.
pub const STORED_ANSWERS_MAX: u32 = 100;
/// Stored items of one answer.
pub const STORED_ITEMS_MAX: usize = 100;
/// Days for which answers are stored.
pub const STORED_DAYS_MAX: u32 = 366;
/// Items or events of a basket.
pub const BASKET_MAX: usize = 200;
/// Queries of one batch.
pub const QUERIES_MAX: usize = 100;
