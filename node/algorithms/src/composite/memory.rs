//! Estimates the memory of a composite model from the estimates of its trained channels.

use docent_train::memory::{MemoryEstimate, WorkerShare};

/// An item's entry in the index that all channels share, with its content terms, their postings and its counts of likes.
const INDEX_BYTES_PER_ITEM: u64 = 500;
/// The candidates and features of one user's replay points, which are kept until the ranker is fitted.
const REPLAY_BYTES_PER_USER: u64 = 96 << 10;
/// A replayed user has about three points, unless the users are few.
const REPLAY_BYTES_PER_POINT: u64 = REPLAY_BYTES_PER_USER / 3;
/// The number of replay points is limited, and so is their memory.
const MAX_REPLAY_BYTES: u64 = 512 << 20;

/// Combines the estimates of channels that are trained in this order. `replay_points` is `None` if the ranker lacks
/// that setting.
pub(super) fn estimate_composite_memory(
    share: &WorkerShare,
    channels: &[MemoryEstimate],
    replay_points: Option<u32>,
) -> MemoryEstimate {
    let mut total = MemoryEstimate { index_bytes: share.owned_items() * INDEX_BYTES_PER_ITEM, ..Default::default() };
    for channel in channels {
        // An owner retains each channel's parts in scratch files, and loads them to continue from them.
        total.part_bytes += channel.part_bytes;
        total.training_bytes = total.training_bytes.max(channel.part_bytes + channel.training_bytes);
        total.index_bytes += channel.index_bytes;
    }

    // Each owner indexes only its own items.
    let all_points_bytes = replay_points.map_or(u64::MAX, |points| u64::from(points) * REPLAY_BYTES_PER_POINT);
    let replay_bytes = (share.users * REPLAY_BYTES_PER_USER).min(all_points_bytes).min(MAX_REPLAY_BYTES);
    total.evaluation_bytes = total.index_bytes + replay_bytes;
    total
}
