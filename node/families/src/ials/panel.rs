//! The other side's rows that half a pass reads: each is put where it is needed as it comes, and this host's own are copied at the end.

use super::{IalsBlob, precision::RowPrecision, worker::IalsWorker};
use bytes::Bytes;
use docent_model::half_pass::FactorTable;
use docent_train::TrainError;
use docent_train::message::MatrixSide;
use docent_train::worker::unknown_worker;
use futures::future::try_join_all;
use parking_lot::Mutex;
use std::sync::Arc;
use zerocopy::IntoBytes;

/// The rows of one host.
pub(super) struct PanelSource {
    pub(super) node: u64,
    /// The rows' positions in the panel, in the order that the host sends them.
    pub(super) row_indexes: PanelIndexes,
}

/// Places in a panel.
pub(super) enum PanelIndexes {
    Listed(Arc<Vec<u32>>),
    /// One after the other: the first, and how many.
    Contiguous(usize, usize),
}

impl PanelIndexes {
    fn len(&self) -> usize {
        match self {
            PanelIndexes::Listed(places) => places.len(),
            PanelIndexes::Contiguous(_, count) => *count,
        }
    }

    fn get(&self, n: usize) -> Option<usize> {
        match self {
            PanelIndexes::Listed(places) => places.get(n).map(|place| *place as usize),
            PanelIndexes::Contiguous(first, count) => (n < *count).then(|| first + n),
        }
    }
}

/// Rows that have come, and what is still to be copied from this host's own.
pub(super) struct RowPanel {
    /// Words in the beginning of this, as they travel.
    buffer: Vec<u32>,
    count: usize,
    local: Option<LocalRows>,
}

/// This host's own share: rows, and which of them go where.
struct LocalRows {
    rows: Arc<Vec<f32>>,
    list: Arc<Vec<u32>>,
    row_indexes: PanelIndexes,
}

impl RowPanel {
    /// Puts this host's own rows where they belong. Copies tens of megabytes: not on a thread that queries wait for.
    pub(super) fn finish(&mut self, precision: RowPrecision, dim: usize) -> Result<(), TrainError> {
        let Some(LocalRows { rows, list, row_indexes: places }) = self.local.take() else { return Ok(()) };
        let width = precision.words(dim) * size_of::<u32>();
        if list.len() != places.len() {
            return Err(TrainError::Internal("a host does not agree with itself about rows".to_owned()));
        }
        for (n, from) in list.iter().enumerate() {
            let to = places.get(n).and_then(|place| row_bytes_mut(&mut self.buffer, place, width));
            precision.pack_row(
                row(&rows, *from, dim),
                to.ok_or_else(|| TrainError::Internal("a row beyond the panel".to_owned()))?,
            );
        }
        Ok(())
    }

    /// Views all rows as a table.
    pub(super) fn table(&self, precision: RowPrecision, dim: usize) -> FactorTable<'_> {
        precision.table(&self.buffer[..self.count * precision.words(dim)])
    }

    /// The memory, for the next one: users' and items' are of different sizes, and it stays as large as the larger.
    pub(super) fn into_buffer(self) -> Vec<u32> {
        self.buffer
    }
}

/// The bytes of a row in a panel.
fn row_bytes_mut(room: &mut [u32], place: usize, width: usize) -> Option<&mut [u8]> {
    room.as_mut_bytes().get_mut(place * width..(place + 1) * width)
}

/// A row of a table; none for an item that is not in the model.
pub(super) fn row(rows: &[f32], at: u32, dim: usize) -> Option<&[f32]> {
    rows.get((at as usize).checked_mul(dim)?..)?.get(..dim)
}

impl IalsWorker {
    /// The rows of `side` at `version` that this host needs, `count` of them; `room` is used again.
    pub(super) async fn fetch_panel(
        &self,
        side: MatrixSide,
        version: u32,
        shares: Vec<PanelSource>,
        count: usize,
        mut room: Vec<u32>,
    ) -> Result<RowPanel, TrainError> {
        let (node, dim) = (self.session.node(), self.dim());
        room.resize(room.len().max(count * self.run.precision.words(dim)), 0);
        let (own, others): (Vec<PanelSource>, Vec<PanelSource>) =
            shares.into_iter().partition(|share| share.node == node);
        let own = match own.into_iter().next() {
            None => None,
            Some(PanelSource { row_indexes: places, .. }) => Some(LocalRows {
                rows: self.rows(side, version)?,
                list: self.sent_rows(side, node)?,
                row_indexes: places,
            }),
        };
        // All pulls are polled by this task alone, so nobody ever waits for the lock.
        let room = Mutex::new(room);
        let blob = IalsBlob::Rows { side, version, reader: node };
        try_join_all(others.iter().map(|share| self.pull_into(share, blob, dim, &room))).await?;
        Ok(RowPanel { buffer: room.into_inner(), count, local: own })
    }

    async fn pull_into(
        &self,
        share: &PanelSource,
        blob: IalsBlob,
        dim: usize,
        room: &Mutex<Vec<u32>>,
    ) -> Result<(), TrainError> {
        let malformed = || TrainError::Malformed { node: share.node, reason: "rows of another number".to_owned() };
        let width = self.run.precision.words(dim) * size_of::<u32>();
        let take = |offset: u64, _: u64, bytes: Bytes| {
            let first = usize::try_from(offset).map_err(|_| malformed())? / width;
            let mut panel = room.lock();
            for (n, row) in (first..).zip(bytes.chunks_exact(width)) {
                let to = share.row_indexes.get(n).and_then(|place| row_bytes_mut(&mut panel, place, width));
                to.ok_or_else(malformed)?.copy_from_slice(row);
            }
            Ok(())
        };
        let total = self.session.fetch_chunks(share.node, width, blob, take).await?;
        if total == (share.row_indexes.len() * width) as u64 { Ok(()) } else { Err(malformed()) }
    }

    /// The rows of a side that this host sends to `reader`, in order. An item that is not in the model has an index
    /// past the last row.
    pub(super) fn sent_rows(&self, side: MatrixSide, reader: u64) -> Result<Arc<Vec<u32>>, TrainError> {
        let list = match side {
            MatrixSide::Users => self.session.users()?.user_rows_by_owner.get(&reader).cloned(),
            MatrixSide::Items => self.session.items()?.row_indexes.get(&reader).cloned(),
        };
        list.ok_or_else(|| unknown_worker(reader))
    }
}
