//! Splits one shard's portion of a batch into Raft proposals of a bounded size.
//!
//! Raft rejects a proposal above its `payload_bytes_max` (4 MiB), but a valid request may hold 8 MiB for one shard.

use docent_types::{Error, Result, codec, limits};
use serde::Serialize;

/// Maximum size of an encoded proposal. It is half of Raft's limit, so that one proposal cannot fill Raft's queues.
pub(crate) const MAX_PROPOSAL_BYTES: usize = 2 << 20;
/// Allowance for the rest of a command. Its version, tags, lengths and timestamps take less than 128 bytes.
const COMMAND_OVERHEAD_BYTES: usize = 1 << 10;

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
    let max_bytes = MAX_PROPOSAL_BYTES - COMMAND_OVERHEAD_BYTES;
    if values.is_empty() {
        return Vec::new();
    }
    if values.len() <= limits::MAX_BATCH_SIZE && codec::encoded_len(&values) <= max_bytes {
        return vec![values];
    }

    let mut chunks = Vec::new();
    let mut chunk = Vec::new();
    let mut chunk_bytes = 0;
    for value in values {
        let value_bytes = codec::encoded_len(&value);
        let is_full = chunk_bytes + value_bytes > max_bytes || chunk.len() == limits::MAX_BATCH_SIZE;
        if is_full && !chunk.is_empty() {
            chunks.push(std::mem::take(&mut chunk));
            chunk_bytes = 0;
        }
        chunk_bytes += value_bytes;
        chunk.push(value);
    }
    chunks.push(chunk);
    chunks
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
