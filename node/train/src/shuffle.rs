//! Pure: how an owner learns which users touched its items, as bytes and back.
//!
//! A user host writes, per item virtual worker, its touched items with the numbers of the rows that touched them. From that alone
//! both sides derive the same lists: which item rows the host needs and which user rows the owner needs, so no step of
//! the training sends a key again.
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

/// Writes the touched items of item virtual worker `vworker`: the host's virtual workers and their sizes, then per item
/// slot, id, the rows that touched it and their confidences.
pub(crate) fn encode(side: &UserSide, vworker: u16) -> Vec<u8> {
    let touched = side.referenced_item_range(vworker);
    let size = |at: usize| 8 + side.referenced_items[at].1.len() + side.by_item.row(at).0.len() * 8;
    let mut bytes = Vec::with_capacity(2 + side.virtual_workers.len() * 6 + touched.clone().map(size).sum::<usize>());
    bytes.extend((side.virtual_workers.len() as u16).to_le_bytes());
    for (vworker, rows) in &side.virtual_workers {
        bytes.extend(vworker.to_le_bytes());
        bytes.extend((rows.len() as u32).to_le_bytes());
    }
    for at in touched {
        let (slot, id) = &side.referenced_items[at];
        let (rows, confidences) = side.by_item.row(at);
        bytes.extend(slot.to_le_bytes());
        bytes.extend((id.len() as u16).to_le_bytes());
        bytes.extend(id.as_bytes());
        bytes.extend((rows.len() as u32).to_le_bytes());
        bytes.extend(rows.as_bytes());
        bytes.extend(confidences.as_bytes());
    }
    bytes
}

/// A user host's report on the touched items of one virtual worker.
struct ReferencedItems<'a> {
    /// The host's virtual workers, and where the rows of each end.
    row_ends: Vec<(u16, u32)>,
    items: Vec<ReferencedItem<'a>>,
    /// A bit for each of its rows that touched one of the items.
    user_bitmap: Vec<u64>,
}

/// A touched item as a user host wrote it.
struct ReferencedItem<'a> {
    key: ItemKey,
    /// Numbers of the host's rows, ascending.
    rows: &'a [u8],
    /// Of each row.
    confidences: &'a [u8],
}

impl<'a> ReferencedItems<'a> {
    /// Reads what `node` wrote about item virtual worker `vworker`, checking every bound and order.
    fn decode(node: u64, hosts: &WorkerAssignment, vworker: u16, bytes: &'a [u8]) -> Result<Self, TrainError> {
        let mut reader = ByteReader(bytes);
        let ends = read_row_ends(&mut reader, &WorkerAssignment::virtual_workers_on(&hosts.users, node))
            .ok_or_else(|| malformed(node))?;
        let mut touches = Self { row_ends: ends, items: Vec::new(), user_bitmap: Vec::new() };
        while !reader.0.is_empty() {
            let item = touches.read_item(&mut reader).ok_or_else(|| malformed(node))?;
            let is_next = touches.items.last().is_none_or(|last| last.key < item.key);
            if item.key.0 / SLOTS_PER_VIRTUAL_WORKER != vworker || !is_next {
                return Err(malformed(node));
            }
            touches.items.push(item);
        }
        Ok(touches)
    }

    fn read_item(&mut self, reader: &mut ByteReader<'a>) -> Option<ReferencedItem<'a>> {
        let slot = reader.u16()?;
        let len = usize::from(reader.u16()?);
        let id = std::str::from_utf8(reader.take(len)?).ok().filter(|id| (1..=MAX_ID_BYTES).contains(&id.len()))?;
        let bytes = (reader.u32()? as usize).checked_mul(4)?;
        let item =
            ReferencedItem { key: (slot, Arc::from(id)), rows: reader.take(bytes)?, confidences: reader.take(bytes)? };
        let rows = || wire::unpack_u32s(item.rows);
        let are_valid = rows().is_sorted_by(|a, b| a < b) && item.confidences().all(|c| c.is_finite() && c > 0.0);
        if let Some(last) = rows().last() {
            self.row_ends.last().filter(|(_, end)| are_valid && last < *end)?;
            self.user_bitmap.resize(self.user_bitmap.len().max(last as usize / 64 + 1), 0);
            rows().for_each(|row| self.user_bitmap[row as usize / 64] |= 1 << (row % 64));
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
    TrainError::Malformed { node, reason: "touched items".to_owned() }
}

/// A host's virtual workers, which must be `own`, and where the rows of each end.
fn read_row_ends(reader: &mut ByteReader<'_>, own: &[u16]) -> Option<Vec<(u16, u32)>> {
    reader.u16().filter(|count| usize::from(*count) == own.len())?;
    let mut end = 0u32;
    let next = |own: &u16| {
        let vworker = reader.u16().filter(|vworker| vworker == own)?;
        end = end.checked_add(reader.u32()?)?;
        Some((vworker, end))
    };
    own.iter().map(next).collect()
}

/// An owner's items.
pub struct ItemSide {
    /// (virtual worker, its rows).
    pub virtual_workers: Vec<(u16, Range<usize>)>,
    /// Keys of the rows.
    pub items: Vec<ItemKey>,
    /// Rows: items; columns: places in the panel of user rows that this owner pulls.
    pub adjacency: AdjacencyMatrix,
    /// Per user host, the number of its rows that this owner needs; the panel holds them host after host.
    pub panel_row_counts: BTreeMap<u64, usize>,
    /// Per user host, this owner's row for each item that the host touched (`u32::MAX`: not in the model).
    pub row_indexes: BTreeMap<u64, Arc<Vec<u32>>>,
}

/// Builds the owner's side from what each user host wrote, per own virtual worker in order.
pub(crate) fn build_item_side(
    threads: usize,
    hosts: &WorkerAssignment,
    own: &[u16],
    blobs: &[(u64, Vec<Bytes>)],
) -> Result<ItemSide, TrainError> {
    let all = blobs.iter().flat_map(|(node, blobs)| own.iter().zip(blobs).map(|(own, blob)| (*node, *own, &**blob)));
    let decoded = parallel::map(threads, all.collect(), |(node, vworker, blob): (u64, u16, &[u8])| {
        ReferencedItems::decode(node, hosts, vworker, blob)
    });
    let touches = decoded.into_iter().collect::<Result<Vec<_>, _>>()?;
    let (mut columns, mut panel) = (UserColumns::default(), BTreeMap::new());
    for ((node, _), of_host) in blobs.iter().zip(touches.chunks(own.len().max(1))) {
        panel.insert(*node, columns.push(of_host).ok_or_else(|| malformed(*node))?);
    }
    let mut side = ItemSide {
        virtual_workers: Vec::new(),
        items: Vec::new(),
        adjacency: AdjacencyMatrix::new(),
        row_indexes: BTreeMap::new(),
        panel_row_counts: panel,
    };
    let part =
        |at: usize| VirtualWorkerItems::new(&touches.iter().skip(at).step_by(own.len()).collect::<Vec<_>>(), &columns);
    let mut places: Vec<Vec<u32>> = vec![Vec::new(); blobs.len()];
    let mut rows = Vec::with_capacity(own.len());
    for (vworker, part) in own.iter().zip(parallel::map(threads, (0..own.len()).collect(), part)) {
        let first = side.items.len();
        for (places, of_part) in places.iter_mut().zip(part.row_indexes) {
            places.extend(of_part.into_iter().map(|place| place.map_or(u32::MAX, |place| (first + place) as u32)));
        }
        side.items.extend(part.items);
        rows.push(part.adjacency);
        side.virtual_workers.push((*vworker, first..side.items.len()));
    }
    side.adjacency = AdjacencyMatrix::concat(threads, &rows);
    side.row_indexes = blobs.iter().zip(places).map(|((node, _), places)| (*node, Arc::new(places))).collect();
    // The largest number stands for no item.
    if side.items.len() >= u32::MAX as usize {
        return Err(TrainError::Input("this host owns more than 2^32 items".into()));
    }
    Ok(side)
}

/// The items of one virtual worker.
struct VirtualWorkerItems {
    items: Vec<ItemKey>,
    adjacency: AdjacencyMatrix,
    /// Per user host, the place in `items` of each item that the host touched; none for one that is not in the model.
    row_indexes: Vec<Vec<Option<usize>>>,
}

impl VirtualWorkerItems {
    /// From what each user host wrote.
    fn new(hosts: &[&ReferencedItems<'_>], columns: &UserColumns) -> Self {
        let trained = || hosts.iter().flat_map(|touches| &touches.items).filter(|item| !item.rows.is_empty());
        let mut items: Vec<ItemKey> = trained().map(|item| item.key.clone()).collect();
        // Stable, because it finds out what is in order already.
        items.sort();
        items.dedup();
        let mut adjacency =
            AdjacencyMatrix::with_capacity(items.len(), trained().map(|item| item.rows.len() / 4).sum());
        let mut left: Vec<_> = hosts.iter().map(|touches| touches.items.iter().peekable()).collect();
        let mut places = vec![Vec::new(); hosts.len()];
        let mut entries = Vec::new();
        for (place, key) in items.iter().enumerate() {
            for (host, (left, places)) in left.iter_mut().zip(&mut places).enumerate() {
                // Nobody trains on those before it.
                while let Some(item) = left.next_if(|item| item.key <= *key) {
                    places.push((item.key == *key).then_some(place));
                    let rows = wire::unpack_u32s(item.rows).map(|row| columns.column(host, row));
                    entries.extend(rows.zip(item.confidences()));
                }
            }
            if hosts.len() > 1 {
                columns.sort(&mut entries);
            }
            adjacency.push_row(entries.drain(..));
        }
        places.iter_mut().zip(hosts).for_each(|(places, touches)| places.resize(touches.items.len(), None));
        Self { items, adjacency, row_indexes: places }
    }
}

/// The users that touch an item here, host after host; [`UserSide::readers`] derives the same lists on the other side.
#[derive(Default)]
struct UserColumns {
    /// Per user host.
    by_worker: Vec<WorkerColumns>,
    /// The virtual worker of each.
    virtual_workers: Vec<u16>,
}

/// The rows of a user host that are columns on this owner.
struct WorkerColumns {
    /// Column of the first one.
    first_column: usize,
    /// A bit a row.
    rows: Vec<u64>,
    /// Number of set bits before each word of `rows`.
    ranks: Vec<u32>,
}

impl UserColumns {
    /// Adds the users of a host, of which it wrote for each own virtual worker; gives how many there are. None where it contradicts itself.
    fn push(&mut self, of_host: &[ReferencedItems<'_>]) -> Option<usize> {
        let ends = of_host.first().map_or(&[][..], |touches| &touches.row_ends);
        if of_host.iter().any(|touches| touches.row_ends != ends) {
            return None;
        }
        let mut rows = vec![0u64; of_host.iter().map(|touches| touches.user_bitmap.len()).max().unwrap_or(0)];
        for touches in of_host {
            rows.iter_mut().zip(&touches.user_bitmap).for_each(|(rows, readers)| *rows |= readers);
        }
        let mut count = 0;
        let mut before = Vec::with_capacity(rows.len());
        for word in &rows {
            before.push(count);
            count += word.count_ones();
        }
        let (first, count) = (self.virtual_workers.len(), count as usize);
        let readers = WorkerColumns { first_column: first, rows, ranks: before };
        for (vworker, end) in ends {
            let is_over = *end as usize / 64 >= readers.rows.len();
            self.virtual_workers.resize(if is_over { first + count } else { readers.column(*end) as usize }, *vworker);
        }
        self.by_worker.push(readers);
        Some(count)
    }

    /// The column of a host's row that is one of them.
    fn column(&self, host: usize, row: u32) -> u32 {
        self.by_worker[host].column(row)
    }

    /// Sorts what several hosts wrote about an item. A virtual worker is on one host, and its rows' columns rise with the rows: this order is
    /// that of (user virtual worker, user), whoever hosts them. What each host wrote is in it already, and a stable sort finds that out.
    fn sort(&self, entries: &mut [(u32, f32)]) {
        entries.sort_by_key(|(column, _)| (self.virtual_workers[*column as usize], *column));
    }
}

impl WorkerColumns {
    /// The column of the first of them that is not before `row`.
    fn column(&self, row: u32) -> u32 {
        let (word, bit) = (row as usize / 64, row % 64);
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
            let mut hosts = WorkerAssignment::single_node(2);
            hosts.users[3] = 1;
            let mut framed = vec![1, 0, 3, 0, 9, 0, 0, 0];
            framed.extend(bytes);
            let _ = ReferencedItems::decode(1, &hosts, 0, &framed);
        }
    }
}
