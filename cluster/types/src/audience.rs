//! The limits of an item's audience: the users who should hear of the item, best first.

/// The size of an audience if the request gives no `n`.
pub const DEFAULT_AUDIENCE_SIZE: u32 = 100;
/// The largest `n` of an audience.
pub const MAX_AUDIENCE_SIZE: u32 = 1_000_000;
/// The most users in one response or one check. Even as the longest pseudonyms, they fit the 4 MiB that gRPC clients
/// accept by default.
pub const MAX_AUDIENCE_PAGE_USERS: usize = 10_000;
/// The time for which one request scans users if it gives no `scan_ms`.
pub const DEFAULT_AUDIENCE_SCAN_MS: u32 = 10_000;
/// The largest `scan_ms`.
pub const MAX_AUDIENCE_SCAN_MS: u32 = 20_000;

/// Returns the number of users to keep during a scan for an audience of `size`. The additional ones replace users who
/// turn out to be no longer eligible at its end.
pub fn size_with_replacements(size: u32) -> u32 {
    size.saturating_add(size / 10 + 10)
}
