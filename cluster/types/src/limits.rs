//! Every limit a client can meet, in one place, so that the documentation, the errors and the checks agree.

/// Bytes of a user, item, session or recommendation id.
pub const MAX_ID_BYTES: usize = 256;
/// Bytes of a client's event id.
pub const MAX_EVENT_ID_BYTES: usize = 64;
/// Bytes of a tenant name.
pub const MAX_TENANT_BYTES: usize = 63;
/// Bytes of an event type, a category, a context or attribute key.
pub const MAX_NAME_BYTES: usize = 64;
/// Bytes of a free text field: title, attribute or context value.
pub const MAX_TEXT_BYTES: usize = 2_048;
/// Bytes of an item's attribute that is a list of numbers: the longest vector, with every digit of a 64-bit float.
pub const MAX_VECTOR_BYTES: usize = 25 * crate::schema::attribute::MAX_VECTOR_LENGTH as usize;
/// Bytes of an item's description.
pub const MAX_DESCRIPTION_BYTES: usize = 16_384;
/// Categories of an item.
pub const MAX_CATEGORIES: usize = 64;
/// Context entries of an event, attributes of a user or item.
pub const MAX_ATTRIBUTES: usize = 64;
/// Events, users or items of one batch.
pub const MAX_BATCH_SIZE: usize = 10_000;
/// Bytes of one request.
pub const MAX_REQUEST_BYTES: usize = 8 << 20;
/// Blocked items of one user.
pub const MAX_BLOCKS: usize = 10_000;
/// Items of one answer.
pub const MAX_RESPONSE_ITEMS: u32 = 1_000;
/// Excluded ids of one query.
pub const MAX_EXCLUDED_ITEMS: usize = 10_000;
/// Limit on future timestamps: client clocks are wrong, but not by more than a day.
pub const MAX_FUTURE_MS: i64 = 86_400_000;
/// Bytes of one internal message; larger results are paged.
pub const MAX_MESSAGE_BYTES: usize = 32 << 20;
/// Visitors that were merged into one user: more share a device, or are a fault.
pub const MAX_MERGED_VISITORS: usize = 1_000;
/// Unfinished merges of one user shard. They accumulate only while the shards of their accounts are unavailable.
pub const MAX_PENDING_MERGES: usize = 1_000;
/// Erased events of one user whose ids are remembered, in 4 bytes each. Part of the replicated behaviour.
pub const MAX_ERASED_EVENT_IDS: usize = 1_000;
/// Other clusters whose erasures one cluster can import. Each costs one more read for every new user.
pub const MAX_IMPORTED_ERASURE_KEYS: usize = 32;
/// Stored answers of one user. Part of the replicated behaviour.
pub const MAX_STORED_RECOMMENDATIONS: u32 = 100;
/// Stored items of one answer.
pub const MAX_STORED_ITEMS: usize = 100;
/// Days for which answers are stored.
pub const MAX_STORED_DAYS: u32 = 366;
/// Items or events of a basket.
pub const MAX_BASKET_SIZE: usize = 200;
/// Queries of one batch.
pub const MAX_BATCH_QUERIES: usize = 100;
