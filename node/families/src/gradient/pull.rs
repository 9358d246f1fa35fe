//! The input of a user host's step: the items in its histories, and their rows and the negatives, pulled from their
//! owners.

use super::{
    GradientBlob, StepPosition,
    worker::{EpochBatches, GradientWorker},
};
use bytes::Bytes;
use docent_model::AdjacencyMatrix;
use docent_train::worker::{ItemOwners, OwnedItems, WorkerUsers};
use docent_train::{TrainError, wire};
use futures::future::{try_join, try_join_all};
use std::collections::BTreeMap;

/// Negatives of an owner: places on it with weights, and behind them on the wire their rows, packed.
pub(super) type SampledNegatives = Vec<(u32, f32)>;

/// The histories of a step's users.
pub(super) struct MiniBatch {
    /// By own virtual worker; items by the numbers of all items.
    histories: Vec<AdjacencyMatrix>,
    /// By owner: places of the items in them, ascending.
    required_rows: BTreeMap<u64, Vec<u32>>,
}

impl MiniBatch {
    pub(super) fn new(
        users: &WorkerUsers,
        places: &[u32],
        batches: &EpochBatches,
        step: u32,
        owners: &ItemOwners,
    ) -> Result<Self, TrainError> {
        let (mut histories, mut items) = (Vec::with_capacity(users.side.virtual_workers.len()), Vec::new());
        for (at, (_, range)) in users.side.virtual_workers.iter().enumerate() {
            let own = batches.get(at).and_then(|steps| steps.get(step as usize)).map_or(&[][..], Vec::as_slice);
            let mut rows = AdjacencyMatrix::new();
            for user in own {
                let (columns, confidences) = users.side.adjacency.row(range.start + *user as usize);
                let numbers = columns.iter().map(|item| places[*item as usize]);
                items.extend(numbers.clone());
                rows.push_row(numbers.zip(confidences.iter().copied()));
            }
            histories.push(rows);
        }
        items.sort_unstable();
        items.dedup();
        let mut wanted: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
        for OwnedItems { node, row_indexes: places, .. } in owners.group_by_owner(&items)? {
            wanted.entry(node).or_default().extend(places);
        }
        Ok(Self { histories, required_rows: wanted })
    }

    /// The histories with the numbers of the step's own items.
    pub(super) fn renumbered_histories(&self, numbers: &StepItemNumbers) -> Vec<AdjacencyMatrix> {
        let numbered = |histories: &AdjacencyMatrix| {
            let mut rows = AdjacencyMatrix::new();
            for user in 0..histories.row_count() {
                let (items, confidences) = histories.row(user);
                rows.push_row(items.iter().map(|item| numbers.local_number(*item)).zip(confidences.iter().copied()));
            }
            rows
        };
        self.histories.iter().map(numbered).collect()
    }
}

/// Maps global item numbers to a step's local ones. The buffer is reused because it is as large as the catalogue.
#[derive(Default)]
pub(super) struct StepItemNumbers(Vec<u32>);

impl StepItemNumbers {
    const NONE: u32 = u32::MAX;

    /// Counts `items`, which ascend.
    fn with_items(mut self, items: &[u32]) -> Self {
        let least = items.last().map_or(0, |last| *last as usize + 1);
        self.0.resize(self.0.len().max(least), Self::NONE);
        (0..).zip(items).for_each(|(number, item)| self.0[*item as usize] = number);
        self
    }

    fn local_number(&self, item: u32) -> u32 {
        self.0.get(item as usize).copied().unwrap_or(Self::NONE)
    }

    /// Counts none of `items` any more.
    pub(super) fn cleared(mut self, items: &[u32]) -> Self {
        items.iter().for_each(|item| self.0[*item as usize] = Self::NONE);
        self
    }
}

/// Rows as they came from their owners, packed.
pub(super) struct PulledRows {
    /// Owner, places and their rows, piece by piece.
    rows: Vec<(u64, Vec<u32>, Vec<Bytes>)>,
    negatives: Vec<(u64, SampledNegatives, Bytes)>,
}

/// The rows that a step reads.
pub(super) struct StepRows {
    /// Numbers of all items, ascending, and their rows.
    pub(super) items: Vec<u32>,
    pub(super) rows: Vec<f32>,
    /// Places in `items`, ascending, with their weights.
    pub(super) negatives: Vec<(u32, f32)>,
}

impl PulledRows {
    pub(super) fn table(
        &self,
        owners: &ItemOwners,
        dim: usize,
        numbers: StepItemNumbers,
    ) -> Result<(StepRows, StepItemNumbers), TrainError> {
        let mut entries: Vec<(u32, &[u8])> = Vec::new();
        let mut drawn: Vec<(u32, f32)> = Vec::new();
        for (node, places, rows) in &self.rows {
            let of_owner = owners.item_numbers(*node);
            let numbers = places.iter().map(|place| of_owner.get(*place as usize).copied());
            let numbers =
                numbers.collect::<Option<Vec<_>>>().ok_or_else(|| TrainError::Internal("no such place".into()))?;
            entries.extend(numbers.into_iter().zip(rows.iter().flat_map(|piece| piece.chunks_exact(dim * 4))));
        }
        for (node, items, rows) in &self.negatives {
            let of_owner = owners.item_numbers(*node);
            for ((place, weight), row) in items.iter().zip(rows.chunks_exact(dim * 4)) {
                let number = of_owner.get(*place as usize);
                let number =
                    *number.ok_or_else(|| TrainError::Malformed { node: *node, reason: "negatives".into() })?;
                entries.push((number, row));
                drawn.push((number, *weight));
            }
        }
        // An item that is a negative, too, has its row twice.
        entries.sort_unstable_by_key(|(item, _)| *item);
        entries.dedup_by_key(|(item, _)| *item);
        let mut rows = Vec::with_capacity(entries.len() * dim);
        entries.iter().for_each(|(_, packed)| wire::extend_floats(packed, &mut rows));
        let items: Vec<u32> = entries.into_iter().map(|(item, _)| item).collect();
        let numbers = numbers.with_items(&items);
        drawn.iter_mut().for_each(|(item, _)| *item = numbers.local_number(*item));
        drawn.sort_unstable_by_key(|(item, _)| *item);
        Ok((StepRows { items, rows, negatives: drawn }, numbers))
    }
}

impl GradientWorker {
    /// The rows of a step's histories and of its negatives, from their owners.
    pub(super) async fn pull_step_rows(
        &self,
        at: StepPosition,
        cut: &MiniBatch,
        dim: usize,
    ) -> Result<PulledRows, TrainError> {
        let rows = try_join_all(cut.required_rows.iter().map(|(node, places)| async move {
            let rows = self.rows_from(*node, at, places, dim * 4).await?;
            if rows.iter().map(Bytes::len).sum::<usize>() != places.len() * dim * 4 {
                return Err(TrainError::Malformed { node: *node, reason: "item rows of another number".into() });
            }
            Ok((*node, places.clone(), rows))
        }));
        let (rows, blobs) = try_join(rows, self.session.pull_from_owners(GradientBlob::Negatives { at })).await?;
        let drawn = blobs.into_iter().map(|(node, blob)| {
            let drawn: Option<(SampledNegatives, Bytes)> = wire::split_header(&blob);
            let drawn = drawn.filter(|(items, rows)| rows.len() == items.len() * dim * 4);
            let (items, rows) = drawn.ok_or_else(|| TrainError::Malformed { node, reason: "negatives".into() })?;
            Ok((node, items, rows))
        });
        Ok(PulledRows { rows, negatives: drawn.collect::<Result<_, TrainError>>()? })
    }

    /// Rows by their places on an owner, in pieces of whole ones; of this host's own without the network.
    async fn rows_from(
        &self,
        node: u64,
        at: StepPosition,
        places: &[u32],
        row_bytes: usize,
    ) -> Result<Vec<Bytes>, TrainError> {
        if node == self.session.node() {
            return Ok(vec![self.rows_at(at, places.to_vec())?.into_bytes()?]);
        }
        let mut pieces = Vec::new();
        let take = |_: u64, _: u64, piece: Bytes| {
            pieces.push(piece);
            Ok(())
        };
        self.session
            .fetch_chunks(node, row_bytes, GradientBlob::Rows { at, row_indexes: places.to_vec() }, take)
            .await?;
        Ok(pieces)
    }
}
