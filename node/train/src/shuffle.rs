//! The shuffle, which turns the user workers' user-item matrices into the owners' item-user matrices. It does no I/O.
//!
//! For each item virtual worker, a user worker encodes its referenced items together with the indexes of the user rows
//! that reference them. From this data both sides derive the same two lists: the item rows that the user worker needs,
//! and the user rows that the owner needs. Training steps can therefore exchange bare rows, without any keys.
use crate::{
    MAX_ID_BYTES, SLOTS_PER_VIRTUAL_WORKER, TrainError,
    plan::WorkerAssignment,
    user_side::{ItemKey, UserSide},
    wire::{self, ByteReader},
};
use bytes::Bytes;
use docent_model::{AdjacencyMatrix, parallel};
use std::{collections::BTreeMap, ops::Range, sync::Arc};
use zerocopy::IntoBytes;

/// Encodes the items of one item virtual worker that this worker's users interacted with.
///
/// The header lists the sender's user virtual workers and their row counts. It is followed, for each item, by the slot,
/// the id, the user rows that reference the item, and their confidences. All numbers are little-endian.
pub(crate) fn encode(side: &UserSide, virtual_worker: u16) -> Vec<u8> {
    let item_range = side.referenced_item_range(virtual_worker);
    let by_item = side.by_item();
    let header_bytes = 2 + side.virtual_workers.len() * 6;
    let item_bytes: usize =
        item_range.clone().map(|item| 8 + side.referenced_items[item].1.len() + by_item.row(item).0.len() * 8).sum();
    let mut bytes = Vec::with_capacity(header_bytes + item_bytes);
    bytes.extend((side.virtual_workers.len() as u16).to_le_bytes());
    for (virtual_worker, rows) in &side.virtual_workers {
        bytes.extend(virtual_worker.to_le_bytes());
        bytes.extend((rows.len() as u32).to_le_bytes());
    }
    for item in item_range {
        let (slot, id) = &side.referenced_items[item];
        let (rows, confidences) = by_item.row(item);
        bytes.extend(slot.to_le_bytes());
        bytes.extend((id.len() as u16).to_le_bytes());
        bytes.extend(id.as_bytes());
        bytes.extend((rows.len() as u32).to_le_bytes());
        bytes.extend(rows.as_bytes());
        bytes.extend(confidences.as_bytes());
    }
    bytes
}

/// The decoded form of what [`encode`] wrote for one item virtual worker.
struct ReferencedItems<'a> {
    /// The sender's user virtual workers, each with the end of its row range.
    row_ends: Vec<(u16, u32)>,
    items: Vec<ReferencedItem<'a>>,
    /// One bit per user row of the sender, set if the user references any of `items`.
    user_bitmap: Vec<u64>,
}

/// One item's column of a user worker's matrix.
struct ReferencedItem<'a> {
    key: ItemKey,
    /// The indexes of the user rows, as ascending `u32` values.
    rows: &'a [u8],
    /// One `f32` confidence per row.
    confidences: &'a [u8],
}

impl<'a> ReferencedItems<'a> {
    /// Decodes a blob from `node`, and validates all bounds and orderings.
    fn decode(
        node: u64,
        assignment: &WorkerAssignment,
        virtual_worker: u16,
        bytes: &'a [u8],
    ) -> Result<Self, TrainError> {
        let mut reader = ByteReader(bytes);
        let expected_virtual_workers = WorkerAssignment::virtual_workers_on(&assignment.users, node);
        let row_ends = read_row_ends(&mut reader, &expected_virtual_workers).ok_or_else(|| malformed(node))?;
        let mut decoded = Self { row_ends, items: Vec::new(), user_bitmap: Vec::new() };
        while !reader.0.is_empty() {
            let item = decoded.read_item(&mut reader).ok_or_else(|| malformed(node))?;
            let is_in_order = decoded.items.last().is_none_or(|last| last.key < item.key);
            if item.key.0 / SLOTS_PER_VIRTUAL_WORKER != virtual_worker || !is_in_order {
                return Err(malformed(node));
            }
            decoded.items.push(item);
        }
        Ok(decoded)
    }

    fn read_item(&mut self, reader: &mut ByteReader<'a>) -> Option<ReferencedItem<'a>> {
        let slot = reader.u16()?;
        let id_len = usize::from(reader.u16()?);
        let id = std::str::from_utf8(reader.take(id_len)?).ok().filter(|id| (1..=MAX_ID_BYTES).contains(&id.len()))?;
        let array_bytes = (reader.u32()? as usize).checked_mul(4)?;
        let rows = reader.take(array_bytes)?;
        let confidences = reader.take(array_bytes)?;
        let item = ReferencedItem { key: (slot, Arc::from(id)), rows, confidences };

        // An item that appears only in the holdout has no rows.
        let Some(last_row) = wire::unpack_u32s(rows).last() else { return Some(item) };
        let (_, row_count) = self.row_ends.last()?;
        let is_valid = last_row < *row_count
            && wire::unpack_u32s(rows).is_sorted_by(|a, b| a < b)
            && item.confidences().all(|confidence| confidence.is_finite() && confidence > 0.0);
        if !is_valid {
            return None;
        }

        self.user_bitmap.resize(self.user_bitmap.len().max(last_row as usize / 64 + 1), 0);
        for row in wire::unpack_u32s(rows) {
            self.user_bitmap[row as usize / 64] |= 1 << (row % 64);
        }
        Some(item)
    }
}

impl ReferencedItem<'_> {
    fn confidences(&self) -> impl Iterator<Item = f32> {
        wire::unpack_u32s(self.confidences).map(f32::from_bits)
    }
}

fn malformed(node: u64) -> TrainError {
    TrainError::Malformed { node, reason: "invalid shuffle data".to_owned() }
}

/// Reads the header and returns the end of each virtual worker's row range. Returns `None` unless the header lists
/// exactly the `expected` virtual workers.
fn read_row_ends(reader: &mut ByteReader<'_>, expected: &[u16]) -> Option<Vec<(u16, u32)>> {
    if usize::from(reader.u16()?) != expected.len() {
        return None;
    }
    let mut row_ends = Vec::with_capacity(expected.len());
    let mut end = 0u32;
    for &virtual_worker in expected {
        if reader.u16()? != virtual_worker {
            return None;
        }
        end = end.checked_add(reader.u32()?)?;
        row_ends.push((virtual_worker, end));
    }
    Some(row_ends)
}

/// The rows of the item-user matrix for the items that one worker owns.
pub struct ItemSide {
    /// The owner's item virtual workers, each with its range of rows.
    pub virtual_workers: Vec<(u16, Range<usize>)>,
    /// The key of the item in each row.
    pub items: Vec<ItemKey>,
    /// One row per item. Columns are indexes into the *panel*, the table of user rows that this owner fetches from the
    /// user workers. The rows are empty once the session has released them.
    pub adjacency: AdjacencyMatrix,
    /// The number of training positives of the item in each row.
    pub positive_counts: Vec<u32>,
    /// The number of user rows that this owner needs from each user worker. The panel holds them in node order.
    pub panel_row_counts: BTreeMap<u64, usize>,
    /// For each user worker, this owner's row index for every item that the worker references, or `u32::MAX` if the
    /// item is not in the model.
    pub row_indexes: BTreeMap<u64, Arc<Vec<u32>>>,
}

/// Builds an owner's item-user matrix. `blobs` holds, for each user worker, one blob per `owned` virtual worker.
pub(crate) fn build_item_side(
    threads: usize,
    assignment: &WorkerAssignment,
    owned: &[u16],
    blobs: &[(u64, Vec<Bytes>)],
) -> Result<ItemSide, TrainError> {
    let mut tasks = Vec::new();
    for (node, worker_blobs) in blobs {
        tasks.extend(owned.iter().zip(worker_blobs).map(|(virtual_worker, blob)| (*node, *virtual_worker, &**blob)));
    }
    let decoded = parallel::map(threads, tasks, |(node, virtual_worker, blob): (u64, u16, &[u8])| {
        ReferencedItems::decode(node, assignment, virtual_worker, blob)
    });
    let decoded = decoded.into_iter().collect::<Result<Vec<_>, _>>()?;

    // Assign a column to every user that references one of this owner's items.
    let mut columns = UserColumns::default();
    let mut panel_row_counts = BTreeMap::new();
    for ((node, _), from_worker) in blobs.iter().zip(decoded.chunks(owned.len().max(1))) {
        let user_count = columns.push(from_worker).ok_or_else(|| malformed(*node))?;
        panel_row_counts.insert(*node, user_count);
    }

    // Merge the user workers' data for each virtual worker in parallel.
    let merged = parallel::map(threads, (0..owned.len()).collect(), |index: usize| {
        let from_all_workers: Vec<_> = decoded.iter().skip(index).step_by(owned.len()).collect();
        VirtualWorkerItems::new(&from_all_workers, &columns)
    });

    // Concatenate the virtual workers.
    let mut virtual_workers = Vec::new();
    let mut items = Vec::new();
    let mut matrices = Vec::with_capacity(owned.len());
    let mut row_indexes: Vec<Vec<u32>> = vec![Vec::new(); blobs.len()];
    for (virtual_worker, block) in owned.iter().zip(merged) {
        let first_row = items.len();
        for (indexes, local_indexes) in row_indexes.iter_mut().zip(block.row_indexes) {
            indexes.extend(local_indexes.into_iter().map(|row| row.map_or(u32::MAX, |row| (first_row + row) as u32)));
        }
        items.extend(block.items);
        matrices.push(block.adjacency);
        virtual_workers.push((*virtual_worker, first_row..items.len()));
    }
    let adjacency = AdjacencyMatrix::concat(threads, &matrices);
    let row_indexes = blobs.iter().zip(row_indexes).map(|((node, _), indexes)| (*node, Arc::new(indexes))).collect();

    // `u32::MAX` is reserved for "not in the model".
    if items.len() >= u32::MAX as usize {
        return Err(TrainError::Input("this worker owns more than 2^32 items".into()));
    }
    let row_lengths = (0..items.len()).map(|row| adjacency.row(row).0.len());
    let positive_counts = row_lengths.map(|length| u32::try_from(length).unwrap_or(u32::MAX)).collect();
    Ok(ItemSide { virtual_workers, items, adjacency, positive_counts, panel_row_counts, row_indexes })
}

/// The items of one virtual worker.
struct VirtualWorkerItems {
    items: Vec<ItemKey>,
    adjacency: AdjacencyMatrix,
    /// For each user worker, the index in `items` of every item that it references, or `None` if the item is not in the
    /// model.
    row_indexes: Vec<Vec<Option<usize>>>,
}

impl VirtualWorkerItems {
    /// Merges the item lists of all user workers. An item enters the model if any user trains on it.
    fn new(workers: &[&ReferencedItems<'_>], columns: &UserColumns) -> Self {
        let trained_items = workers.iter().flat_map(|worker| &worker.items).filter(|item| !item.rows.is_empty());
        let mut items: Vec<ItemKey> = trained_items.clone().map(|item| item.key.clone()).collect();
        // The stable sort is faster here, because the input consists of sorted runs.
        items.sort();
        items.dedup();

        let entry_count = trained_items.map(|item| item.rows.len() / 4).sum();
        let mut adjacency = AdjacencyMatrix::with_capacity(items.len(), entry_count);
        let mut cursors: Vec<_> = workers.iter().map(|worker| worker.items.iter().peekable()).collect();
        let mut row_indexes = vec![Vec::new(); workers.len()];
        let mut entries = Vec::new();
        for (row_index, key) in items.iter().enumerate() {
            for (worker_index, (cursor, indexes)) in cursors.iter_mut().zip(&mut row_indexes).enumerate() {
                // Items that sort before `key` appear only in the holdout, so they contribute no entries.
                while let Some(item) = cursor.next_if(|item| item.key <= *key) {
                    indexes.push((item.key == *key).then_some(row_index));
                    let user_columns = wire::unpack_u32s(item.rows).map(|row| columns.column(worker_index, row));
                    entries.extend(user_columns.zip(item.confidences()));
                }
            }
            if workers.len() > 1 {
                columns.sort(&mut entries);
            }
            adjacency.push_row(entries.drain(..));
        }
        for (indexes, worker) in row_indexes.iter_mut().zip(workers) {
            indexes.resize(worker.items.len(), None);
        }
        Self { items, adjacency, row_indexes }
    }
}

/// Assigns matrix columns to the users that reference this owner's items, worker by worker. The user workers derive the
/// same lists with `UserSide::user_rows_by_owner`.
#[derive(Default)]
struct UserColumns {
    by_worker: Vec<WorkerColumns>,
    /// The user virtual worker of each column.
    virtual_workers: Vec<u16>,
}

/// A bitmap with rank support that maps one user worker's rows to columns.
struct WorkerColumns {
    /// The column of the worker's first user that has one.
    first_column: usize,
    /// One bit per user row, set if the user has a column.
    rows: Vec<u64>,
    /// Number of set bits before each word of `rows`.
    ranks: Vec<u32>,
}

impl UserColumns {
    /// Adds the users of one worker, given its data for each owned virtual worker. Returns the number of columns added,
    /// or `None` if the worker's headers contradict each other.
    fn push(&mut self, from_worker: &[ReferencedItems<'_>]) -> Option<usize> {
        let row_ends = from_worker.first().map_or(&[][..], |blob| &blob.row_ends);
        if from_worker.iter().any(|blob| blob.row_ends != row_ends) {
            return None;
        }

        let word_count = from_worker.iter().map(|blob| blob.user_bitmap.len()).max().unwrap_or(0);
        let mut rows = vec![0u64; word_count];
        for blob in from_worker {
            for (word, bits) in rows.iter_mut().zip(&blob.user_bitmap) {
                *word |= bits;
            }
        }
        let mut user_count = 0;
        let mut ranks = Vec::with_capacity(word_count);
        for word in &rows {
            ranks.push(user_count);
            user_count += word.count_ones();
        }
        let user_count = user_count as usize;

        let first_column = self.virtual_workers.len();
        let columns = WorkerColumns { first_column, rows, ranks };
        for (virtual_worker, row_end) in row_ends {
            let is_beyond_bitmap = *row_end as usize / 64 >= word_count;
            let column_end =
                if is_beyond_bitmap { first_column + user_count } else { columns.column(*row_end) as usize };
            self.virtual_workers.resize(column_end, *virtual_worker);
        }
        self.by_worker.push(columns);
        Some(user_count)
    }

    /// Returns the column of a user row, which must have one.
    fn column(&self, worker_index: usize, row: u32) -> u32 {
        self.by_worker[worker_index].column(row)
    }

    /// Sorts an item's entries by (user virtual worker, user). This order does not depend on the worker assignment, so
    /// neither do the floating-point sums over the entries. Each worker's entries are already a sorted run, which the
    /// stable sort exploits.
    fn sort(&self, entries: &mut [(u32, f32)]) {
        entries.sort_by_key(|(column, _)| (self.virtual_workers[*column as usize], *column));
    }
}

impl WorkerColumns {
    /// Returns the column of the first user at or after `row` that has one.
    fn column(&self, row: u32) -> u32 {
        let word = row as usize / 64;
        let bit = row % 64;
        let below = self.rows[word] & ((1 << bit) - 1);
        self.first_column as u32 + self.ranks[word] + below.count_ones()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn no_bytes_make_the_decoder_panic(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
            let _ = ReferencedItems::decode(1, &WorkerAssignment::single_node(1), 0, &bytes);
            let mut assignment = WorkerAssignment::single_node(2);
            assignment.users[3] = 1;
            let mut framed = vec![1, 0, 3, 0, 9, 0, 0, 0];
            framed.extend(bytes);
            let _ = ReferencedItems::decode(1, &assignment, 0, &framed);
        }
    }
}
