//! The keys of a user's blocks, the search for the block of an id, and the size of a block.

use crate::layout::key;
use crate::state::view::StateView;
use bytes::Bytes;
use docent_types::Result;
use docent_types::event_block::{BlockSummary, BlockWriter};
use docent_types::event_record::EventRecord;
use std::ops::ControlFlow;

/// No UTF-8 text has this byte, so blocks sort after all single events, and the last block after the others.
const BLOCK_MARK: u8 = 0xff;
/// A block is divided beyond this weight. A change rewrites its block, and a larger one would hardly be smaller for each
/// event. All replicas must use the same values.
pub(super) const MAX_BLOCK_WEIGHT: usize = 128;
/// An event weighs 1, and 1 more for every so many bytes of its context.
const BYTES_PER_WEIGHT: usize = 256;

/// What a key holds, by the bytes after its user id.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoredAs<'a> {
    Single { event_id: &'a [u8] },
    Block { last_id: &'a [u8] },
    LastBlock,
}

pub(crate) fn parse_suffix(suffix: &[u8]) -> StoredAs<'_> {
    match suffix {
        [BLOCK_MARK, BLOCK_MARK] => StoredAs::LastBlock,
        [BLOCK_MARK, last_id @ ..] => StoredAs::Block { last_id },
        event_id => StoredAs::Single { event_id },
    }
}

/// Returns the key of the block that ends at `last_id`. The block of any id is the first from that id's key on.
pub(crate) fn block_key(user_prefix: &[u8], last_id: &[u8]) -> Vec<u8> {
    [user_prefix, &[BLOCK_MARK], last_id].concat()
}

pub(super) fn last_block_key(user_prefix: &[u8]) -> Vec<u8> {
    block_key(user_prefix, &[BLOCK_MARK])
}

/// Encodes records that are sorted by id as blocks of about equal size. Returns each with its last id.
pub(crate) fn encode_blocks<'a>(records: &[&EventRecord<'a>]) -> Vec<(&'a str, Vec<u8>)> {
    let total_weight: usize = records.iter().map(|record| weight(record)).sum();
    let target_weight = total_weight.div_ceil(total_weight.div_ceil(MAX_BLOCK_WEIGHT).max(1));
    let mut blocks = Vec::new();
    let mut first = 0;
    let mut block_weight = 0;
    for (index, record) in records.iter().enumerate() {
        block_weight += weight(record);
        if block_weight >= target_weight || index + 1 == records.len() {
            blocks.push((record.event_id, BlockWriter::encode(records[first..=index].iter().copied())));
            first = index + 1;
            block_weight = 0;
        }
    }
    blocks
}

fn weight(record: &EventRecord<'_>) -> usize {
    let context_bytes: usize = record.context.iter().map(|(key, value)| key.len() + value.len()).sum();
    record.event_count() + context_bytes / BYTES_PER_WEIGHT
}

/// Finds the blocks of one user. Most users have only the last one, which takes a point read and no seek.
pub(super) struct BlockFinder<'a> {
    view: &'a dyn StateView,
    user_prefix: &'a [u8],
    last_block: Option<Bytes>,
    first_id_of_last_block: Option<String>,
}

impl<'a> BlockFinder<'a> {
    pub(super) fn new(view: &'a dyn StateView, user_prefix: &'a [u8]) -> Result<BlockFinder<'a>> {
        let last_block = view.get(&last_block_key(user_prefix))?;
        let first_id_of_last_block = match &last_block {
            Some(block) => BlockSummary::parse(block)?.first_id()?,
            None => None,
        };
        Ok(BlockFinder { view, user_prefix, last_block, first_id_of_last_block })
    }

    /// Returns the key and the value of the block whose range has the id, or `None` if the user has no block.
    pub(super) fn find(&self, event_id: &str) -> Result<Option<(Vec<u8>, Bytes)>> {
        let Some(last_block) = &self.last_block else { return Ok(None) };
        if self.first_id_of_last_block.as_deref().is_some_and(|first_id| first_id <= event_id) {
            return Ok(Some((last_block_key(self.user_prefix), last_block.clone())));
        }
        first_block_from(self.view, self.user_prefix, event_id)
    }
}

pub(super) fn first_block_from(
    view: &dyn StateView,
    user_prefix: &[u8],
    event_id: &str,
) -> Result<Option<(Vec<u8>, Bytes)>> {
    let mut found = None;
    let from = block_key(user_prefix, event_id.as_bytes());
    view.scan(&from, key::successor(user_prefix).as_deref(), &mut |block_key, block| {
        found = Some((block_key.to_vec(), Bytes::copy_from_slice(block)));
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}
