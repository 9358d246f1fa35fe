//! Assembles the *panel*: the rows of the fixed side that a worker needs for one half pass.
//!
//! Remote rows are written to their final position as they arrive. Local rows are copied afterwards, on the compute
//! thread.

use super::{IalsBlob, precision::RowPrecision, worker::IalsWorker};
use bytes::Bytes;
use docent_model::half_pass::FactorTable;
use docent_train::TrainError;
use docent_train::message::MatrixSide;
use docent_train::worker::unknown_worker;
use futures::future::try_join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use zerocopy::IntoBytes;

/// The number of rows that one request may select, which bounds its size.
const MAX_SELECTED_ROWS: usize = 1 << 15;

/// Rows that one worker contributes to a panel.
pub(super) struct PanelSource {
    pub(super) node: u64,
    /// The rows' positions in the panel, in the order in which the worker sends them.
    pub(super) row_indexes: PanelIndexes,
    /// See [`IalsBlob::Rows`].
    pub(super) selection: Option<Vec<u32>>,
}

impl PanelSource {
    /// Returns the sources of a panel of all users of an owner, who has `row_counts` of them on each worker.
    pub(super) fn for_all_users(row_counts: &BTreeMap<u64, usize>) -> Vec<PanelSource> {
        let mut sources = Vec::with_capacity(row_counts.len());
        let mut first = 0;
        for (&node, &count) in row_counts {
            sources.push(PanelSource { node, row_indexes: PanelIndexes::Contiguous { first, count }, selection: None });
            first += count;
        }
        sources
    }

    /// Returns the sources of a panel of some users. `columns` has their ascending positions in the panel of all users.
    pub(super) fn for_some_users(row_counts: &BTreeMap<u64, usize>, columns: &[u32]) -> Vec<PanelSource> {
        let mut sources = Vec::new();
        let mut first: usize = 0;
        let mut first_column: usize = 0;
        for (&node, &count) in row_counts {
            let end = columns.partition_point(|column| (*column as usize) < first_column + count);
            let on_node = &columns[first..end];
            for chunk in on_node.chunks(MAX_SELECTED_ROWS) {
                let selection = chunk.iter().map(|column| *column - first_column as u32).collect();
                let row_indexes = PanelIndexes::Contiguous { first, count: chunk.len() };
                sources.push(PanelSource { node, row_indexes, selection: Some(selection) });
                first += chunk.len();
            }
            first_column += count;
        }
        sources
    }
}

/// A list of row positions in a panel.
pub(super) enum PanelIndexes {
    Listed(Arc<Vec<u32>>),
    Contiguous { first: usize, count: usize },
}

impl PanelIndexes {
    fn len(&self) -> usize {
        match self {
            PanelIndexes::Listed(positions) => positions.len(),
            PanelIndexes::Contiguous { count, .. } => *count,
        }
    }

    fn get(&self, index: usize) -> Option<usize> {
        match self {
            PanelIndexes::Listed(positions) => positions.get(index).map(|position| *position as usize),
            PanelIndexes::Contiguous { first, count } => (index < *count).then(|| first + index),
        }
    }
}

/// A panel whose remote rows have arrived. [`RowPanel::finish`] adds the local rows.
pub(super) struct RowPanel {
    /// The rows in their wire format. The buffer is reused, so it may be longer than `count` rows.
    buffer: Vec<u32>,
    count: usize,
    local: Vec<LocalRows>,
}

/// The rows that this worker contributes to its own panel.
struct LocalRows {
    rows: Arc<Vec<f32>>,
    /// The indexes of the rows to copy. `row_indexes` holds their destinations.
    list: Arc<Vec<u32>>,
    row_indexes: PanelIndexes,
}

impl RowPanel {
    /// Copies the local rows into the panel. This can move tens of megabytes, so it must not run on the async runtime.
    pub(super) fn finish(&mut self, precision: RowPrecision, dim: usize) -> Result<(), TrainError> {
        let row_bytes = precision.words(dim) * size_of::<u32>();
        for LocalRows { rows, list, row_indexes } in std::mem::take(&mut self.local) {
            if list.len() != row_indexes.len() {
                return Err(TrainError::Internal("the local rows do not match their panel positions".to_owned()));
            }
            for (index, source) in list.iter().enumerate() {
                let destination =
                    row_indexes.get(index).and_then(|position| row_bytes_mut(&mut self.buffer, position, row_bytes));
                let destination =
                    destination.ok_or_else(|| TrainError::Internal("a row is outside the panel".to_owned()))?;
                precision.pack_row(row(&rows, *source, dim), destination);
            }
        }
        Ok(())
    }

    /// Views all rows as a table.
    pub(super) fn table(&self, precision: RowPrecision, dim: usize) -> FactorTable<'_> {
        precision.table(&self.buffer[..self.count * precision.words(dim)])
    }

    /// Returns the buffer for reuse. It keeps the size of the larger of the user and item panels.
    pub(super) fn into_buffer(self) -> Vec<u32> {
        self.buffer
    }
}

/// Returns the bytes of one row in a panel's buffer.
fn row_bytes_mut(buffer: &mut [u32], position: usize, row_bytes: usize) -> Option<&mut [u8]> {
    buffer.as_mut_bytes().get_mut(position * row_bytes..(position + 1) * row_bytes)
}

/// Returns a row of a table, or `None` if `index` is out of range, as it is for an item that is not in the model.
pub(super) fn row(rows: &[f32], index: u32, dim: usize) -> Option<&[f32]> {
    rows.get((index as usize).checked_mul(dim)?..)?.get(..dim)
}

impl IalsWorker {
    /// Pulls the `count` rows of `side` at `version` that this worker needs, reusing `buffer`.
    pub(super) async fn fetch_panel(
        &self,
        side: MatrixSide,
        version: u32,
        sources: Vec<PanelSource>,
        count: usize,
        mut buffer: Vec<u32>,
    ) -> Result<RowPanel, TrainError> {
        let node = self.session.node();
        let dim = self.dim();
        buffer.resize(buffer.len().max(count * self.run.precision.words(dim)), 0);
        let mut local = Vec::new();
        let mut remote: BTreeMap<u64, Vec<PanelSource>> = BTreeMap::new();
        for source in sources {
            if source.node == node {
                let list = self.sent_rows(side, node, source.selection.as_deref())?;
                local.push(LocalRows { rows: self.rows(side, version)?, list, row_indexes: source.row_indexes });
            } else {
                remote.entry(source.node).or_default().push(source);
            }
        }

        // This task polls all pulls, so the lock is never contended.
        let buffer = Mutex::new(buffer);
        try_join_all(remote.into_values().map(|sources| self.pull_in_turn(side, version, sources, &buffer))).await?;
        Ok(RowPanel { buffer: buffer.into_inner(), count, local })
    }

    /// Pulls the sources of one worker, with one stream at a time.
    async fn pull_in_turn(
        &self,
        side: MatrixSide,
        version: u32,
        sources: Vec<PanelSource>,
        buffer: &Mutex<Vec<u32>>,
    ) -> Result<(), TrainError> {
        for mut source in sources {
            let blob =
                IalsBlob::Rows { side, version, reader: self.session.node(), selection: source.selection.take() };
            self.pull_into(&source, blob, self.dim(), buffer).await?;
        }
        Ok(())
    }

    /// Streams one worker's rows into their positions in `buffer`.
    async fn pull_into(
        &self,
        source: &PanelSource,
        blob: IalsBlob,
        dim: usize,
        buffer: &Mutex<Vec<u32>>,
    ) -> Result<(), TrainError> {
        let malformed = || TrainError::Malformed { node: source.node, reason: "wrong number of rows".to_owned() };
        let row_bytes = self.run.precision.words(dim) * size_of::<u32>();
        let copy_rows = |offset: u64, _: u64, bytes: Bytes| {
            let first = usize::try_from(offset).map_err(|_| malformed())? / row_bytes;
            let mut panel = buffer.lock();
            for (index, row) in (first..).zip(bytes.chunks_exact(row_bytes)) {
                let destination =
                    source.row_indexes.get(index).and_then(|position| row_bytes_mut(&mut panel, position, row_bytes));
                destination.ok_or_else(malformed)?.copy_from_slice(row);
            }
            Ok(())
        };
        let total_bytes = self.session.fetch_chunks(source.node, row_bytes, blob, copy_rows).await?;
        if total_bytes == (source.row_indexes.len() * row_bytes) as u64 { Ok(()) } else { Err(malformed()) }
    }

    /// Returns the indexes of the rows of `side` that this worker sends to `reader`, in order. An item that is not in
    /// the model has an index past the last row. [`IalsBlob::Rows`] describes `selection`.
    pub(super) fn sent_rows(
        &self,
        side: MatrixSide,
        reader: u64,
        selection: Option<&[u32]>,
    ) -> Result<Arc<Vec<u32>>, TrainError> {
        let list = match side {
            MatrixSide::Users => self.session.users()?.user_rows_by_owner.get(&reader).cloned(),
            MatrixSide::Items => self.session.items()?.row_indexes.get(&reader).cloned(),
        };
        let list = list.ok_or_else(|| unknown_worker(reader))?;
        let Some(selection) = selection else { return Ok(list) };
        let selected: Option<Vec<u32>> = selection.iter().map(|index| list.get(*index as usize).copied()).collect();
        selected.map(Arc::new).ok_or_else(|| TrainError::Invalid("a selected row is out of range".to_owned()))
    }
}
