//! Splits one shard's portion of a batch into Raft proposals of a bounded size.
//!
//! Raft rejects a proposal above its `payload_bytes_max` (4 MiB), but a valid request may hold 8 MiB for one shard.

use docent_types::event::{Event, EventKind};
use docent_types::{Error, Result, codec, limits};
use serde::Serialize;
use std::ops::Range;

/// Maximum size of an encoded proposal. It is half of Raft's limit, so that one proposal cannot fill Raft's queues.
pub(crate) const MAX_PROPOSAL_BYTES: usize = 2 << 20;
/// Allowance for the rest of a command. Its version, tags, lengths and timestamps take less than 128 bytes.
const COMMAND_OVERHEAD_BYTES: usize = 1 << 10;
const MAX_ENTRIES_BYTES: usize = MAX_PROPOSAL_BYTES - COMMAND_OVERHEAD_BYTES;
/// Allowances for the numbers and the lengths of an event, of an entry of its context, and of one impression.
const EVENT_OVERHEAD_BYTES: usize = 64;
const CONTEXT_ENTRY_OVERHEAD_BYTES: usize = 4;
const IMPRESSION_OVERHEAD_BYTES: usize = 24;
/// Allowance for the fields of an order line that are no texts.
const ORDER_LINE_OVERHEAD_BYTES: usize = 192;

/// Rejects a batch of more than [`limits::MAX_BATCH_SIZE`] entries. `field` is the name of the list, such as `events`.
pub fn check_size(field: &str, count: usize) -> Result<()> {
    if count > limits::MAX_BATCH_SIZE {
        let message = format!("{count} {field} in one batch; at most {}", limits::MAX_BATCH_SIZE);
        return Err(Error::invalid(field, message));
    }
    Ok(())
}

/// Splits `values` into chunks that each fit into one proposal, keeping their order.
///
/// A value that is too large by itself gets a chunk of its own. No value that has passed validation is that large.
pub fn split_into_proposals<T: Serialize>(values: Vec<T>) -> Vec<Vec<T>> {
    if values.is_empty() {
        return Vec::new();
    }
    if values.len() <= limits::MAX_BATCH_SIZE && codec::encoded_len(&values) <= MAX_ENTRIES_BYTES {
        return vec![values];
    }
    let ranges = proposal_ranges(values.iter().map(codec::encoded_len));
    let mut values = values.into_iter();
    ranges.into_iter().map(|range| values.by_ref().take(range.len()).collect()).collect()
}

/// Like [`split_into_proposals`], but takes the size of each value in bytes, and returns the indexes of each chunk.
pub(crate) fn proposal_ranges(sizes: impl Iterator<Item = usize>) -> Vec<Range<usize>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    let mut last_range_bytes = 0;
    for (index, bytes) in sizes.enumerate() {
        last_range_bytes += bytes;
        match ranges.last_mut() {
            Some(last) if last_range_bytes <= MAX_ENTRIES_BYTES && last.len() < limits::MAX_BATCH_SIZE => last.end += 1,
            _ => {
                ranges.push(index..index + 1);
                last_range_bytes = bytes;
            }
        }
    }
    ranges
}

/// Estimates an event's share of a command without encoding it. In an unusual case the real one is up to 200 bytes
/// larger, which for a whole batch still fits between [`MAX_PROPOSAL_BYTES`] and Raft's limit.
pub(crate) fn estimate_event_bytes(event: &Event) -> usize {
    let ids = event.event_id.as_str().len() + event.user_id.as_str().len() + event.item_id.as_str().len();
    let references: usize = event.session_id.iter().chain(&event.recommendation_id).map(|id| id.len()).sum();
    let context: usize =
        event.context.iter().map(|(key, value)| CONTEXT_ENTRY_OVERHEAD_BYTES + key.len() + value.len()).sum();
    let kind: usize = match &event.kind {
        EventKind::Action => 0,
        EventKind::Impressions(items) => items.iter().map(|item| IMPRESSION_OVERHEAD_BYTES + item.item_id.len()).sum(),
        EventKind::Order(line) => {
            let texts = [&line.product, &line.store, &line.order_session];
            ORDER_LINE_OVERHEAD_BYTES + texts.into_iter().flatten().map(String::len).sum::<usize>()
        }
    };
    EVENT_OVERHEAD_BYTES + ids + event.event_type.len() + references + context + kind
}

/// Returns the `values` at `indexes`, by which a shard's outcome refers to the entries of its command. Indexes that are
/// out of range are ignored.
pub fn select_by_index<T: Clone>(values: &[T], indexes: &[u32]) -> Vec<T> {
    indexes.iter().filter_map(|index| values.get(*index as usize).cloned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;
    use docent_types::command::ItemCommand;
    use proptest::prelude::*;

    #[test]
    fn ten_thousand_of_the_longest_ids_fit_their_proposals() {
        let ids: Vec<ItemId> = (0..10_000).map(|i| ItemId::new(format!("{i:0>256}")).unwrap()).collect();
        let parts = split_into_proposals(ids.clone());
        assert_eq!(parts.len(), 2);
        for part in &parts {
            let command = ItemCommand::CreateStubs { item_ids: part.clone() };
            assert!(codec::encode(&command).len() <= MAX_PROPOSAL_BYTES);
        }
        assert_eq!(parts.concat(), ids);
    }

    #[test]
    fn a_small_batch_is_one_proposal_and_an_empty_batch_is_none() {
        assert_eq!(split_into_proposals(vec![1, 2, 3]), [[1, 2, 3]]);
        assert!(split_into_proposals(Vec::<u32>::new()).is_empty());
        assert_eq!(
            split_into_proposals(vec![0u8; limits::MAX_BATCH_SIZE + 1]).iter().map(Vec::len).collect::<Vec<_>>(),
            [10_000, 1]
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn no_part_is_too_large_and_the_order_stays(sizes in proptest::collection::vec(0usize..900_000, 0..12)) {
            let values: Vec<String> = sizes.iter().map(|size| "x".repeat(*size)).collect();
            let parts = split_into_proposals(values.clone());
            prop_assert!(parts.iter().all(|part| !part.is_empty() && codec::encode(part).len() <= MAX_PROPOSAL_BYTES));
            prop_assert_eq!(parts.concat(), values);
        }
    }
}
