//! The pull phase of a step: a user worker builds its mini-batch and fetches the rows that it needs from their owners.

use super::{
    GradientBlob, StepPosition,
    worker::{EpochBatches, GradientWorker, HistorySource},
};
use bytes::Bytes;
use docent_model::AdjacencyMatrix;
use docent_train::worker::{ItemOwners, OwnedItems};
use docent_train::{TrainError, wire};
use futures::future::{try_join, try_join_all};
use std::collections::BTreeMap;

/// An owner's sampled negatives as (row index, weight). On the wire, their packed rows follow this header.
pub(super) type NegativesHeader = Vec<(u32, f32)>;

/// The histories of a step's users.
pub(super) struct MiniBatch {
    /// One matrix per user virtual worker, with global item numbers as columns.
    histories: Vec<AdjacencyMatrix>,
    /// For each owner, the ascending indexes of its rows that the histories refer to.
    required_rows: BTreeMap<u64, Vec<u32>>,
}

impl MiniBatch {
    pub(super) fn new(
        source: &HistorySource,
        item_numbers: &[u32],
        batches: &EpochBatches,
        step: u32,
        owners: &ItemOwners,
    ) -> Result<Self, TrainError> {
        let mut histories = Vec::with_capacity(source.virtual_workers().len());
        let mut items = Vec::new();
        for (index, (_, range)) in source.virtual_workers().iter().enumerate() {
            let batch = batches.get(index).and_then(|steps| steps.get(step as usize)).map_or(&[][..], Vec::as_slice);
            let mut rows = AdjacencyMatrix::new();
            for user in batch {
                let (columns, confidences) = source.matrix().row(range.start + *user as usize);
                let numbers = columns.iter().map(|item| item_numbers[*item as usize]);
                items.extend(numbers.clone());
                rows.push_row(numbers.zip(confidences.iter().copied()));
            }
            histories.push(rows);
        }
        items.sort_unstable();
        items.dedup();
        let mut required_rows: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
        for OwnedItems { node, row_indexes, .. } in owners.group_by_owner(&items)? {
            required_rows.entry(node).or_default().extend(row_indexes);
        }
        Ok(Self { histories, required_rows })
    }

    /// Returns the histories with the step's local item numbers as columns.
    pub(super) fn renumbered_histories(&self, numbers: &StepItemNumbers) -> Vec<AdjacencyMatrix> {
        self.histories
            .iter()
            .map(|histories| {
                let mut rows = AdjacencyMatrix::new();
                for user in 0..histories.row_count() {
                    let (items, confidences) = histories.row(user);
                    rows.push_row(
                        items.iter().map(|item| numbers.local_number(*item)).zip(confidences.iter().copied()),
                    );
                }
                rows
            })
            .collect()
    }
}

/// Maps global item numbers to a step's local ones. The buffer is reused because it is as large as the catalog.
#[derive(Default)]
pub(super) struct StepItemNumbers(Vec<u32>);

impl StepItemNumbers {
    const NONE: u32 = u32::MAX;

    /// Assigns consecutive local numbers to the ascending `items`.
    fn with_items(mut self, items: &[u32]) -> Self {
        let min_len = items.last().map_or(0, |last| *last as usize + 1);
        self.0.resize(self.0.len().max(min_len), Self::NONE);
        for (number, item) in (0..).zip(items) {
            self.0[*item as usize] = number;
        }
        self
    }

    fn local_number(&self, item: u32) -> u32 {
        self.0.get(item as usize).copied().unwrap_or(Self::NONE)
    }

    /// Removes the local numbers of `items`, so that the buffer can be reused.
    pub(super) fn cleared(mut self, items: &[u32]) -> Self {
        for item in items {
            self.0[*item as usize] = Self::NONE;
        }
        self
    }
}

/// The encoded rows that a step received from the owners.
pub(super) struct PulledRows {
    rows: Vec<OwnerRows>,
    negatives: Vec<OwnerNegatives>,
}

/// The history rows from one owner.
struct OwnerRows {
    node: u64,
    row_indexes: Vec<u32>,
    /// The packed rows, in chunks of whole rows.
    chunks: Vec<Bytes>,
}

/// The negatives from one owner.
struct OwnerNegatives {
    node: u64,
    samples: NegativesHeader,
    rows: Bytes,
}

/// The rows that a step reads.
pub(super) struct StepRows {
    /// The ascending global numbers of the step's items. An item's index here is its local number.
    pub(super) items: Vec<u32>,
    pub(super) rows: Vec<f32>,
    /// The negatives as (local number, weight), ascending.
    pub(super) negatives: Vec<(u32, f32)>,
}

impl PulledRows {
    /// Decodes the rows into one table, and fills `numbers` with the items' local numbers.
    pub(super) fn table(
        &self,
        owners: &ItemOwners,
        dim: usize,
        numbers: StepItemNumbers,
    ) -> Result<(StepRows, StepItemNumbers), TrainError> {
        let mut entries: Vec<(u32, &[u8])> = Vec::new();
        let mut negatives: Vec<(u32, f32)> = Vec::new();
        for OwnerRows { node, row_indexes, chunks } in &self.rows {
            let owned_items = owners.item_numbers(*node);
            let rows = chunks.iter().flat_map(|chunk| chunk.chunks_exact(dim * 4));
            for (row_index, row) in row_indexes.iter().zip(rows) {
                let item = owned_items
                    .get(*row_index as usize)
                    .ok_or_else(|| TrainError::Internal("a batch refers to an item row that does not exist".into()))?;
                entries.push((*item, row));
            }
        }
        for OwnerNegatives { node, samples, rows } in &self.negatives {
            let owned_items = owners.item_numbers(*node);
            for ((row_index, weight), row) in samples.iter().zip(rows.chunks_exact(dim * 4)) {
                let item = *owned_items.get(*row_index as usize).ok_or_else(|| malformed_negatives(*node))?;
                entries.push((item, row));
                negatives.push((item, *weight));
            }
        }

        // A history item that is also a negative has arrived twice.
        entries.sort_unstable_by_key(|(item, _)| *item);
        entries.dedup_by_key(|(item, _)| *item);
        let mut rows = Vec::with_capacity(entries.len() * dim);
        for (_, packed) in &entries {
            wire::extend_floats(packed, &mut rows);
        }
        let items: Vec<u32> = entries.into_iter().map(|(item, _)| item).collect();

        let numbers = numbers.with_items(&items);
        for (item, _) in &mut negatives {
            *item = numbers.local_number(*item);
        }
        negatives.sort_unstable_by_key(|(item, _)| *item);
        Ok((StepRows { items, rows, negatives }, numbers))
    }
}

fn malformed_negatives(node: u64) -> TrainError {
    TrainError::Malformed { node, reason: "the sampled negatives do not match the request".into() }
}

impl GradientWorker {
    /// Pulls the rows of a mini-batch and the step's negatives from all owners concurrently.
    pub(super) async fn pull_step_rows(
        &self,
        position: StepPosition,
        batch: &MiniBatch,
        dim: usize,
    ) -> Result<PulledRows, TrainError> {
        let history_pulls = try_join_all(batch.required_rows.iter().map(|(&node, row_indexes)| async move {
            let chunks = self.rows_from(node, position, row_indexes, dim * 4).await?;
            if chunks.iter().map(Bytes::len).sum::<usize>() != row_indexes.len() * dim * 4 {
                return Err(TrainError::Malformed { node, reason: "wrong number of item rows".into() });
            }
            Ok(OwnerRows { node, row_indexes: row_indexes.clone(), chunks })
        }));
        let negative_pulls = self.session.pull_from_owners(GradientBlob::Negatives { position });
        let (rows, negative_blobs) = try_join(history_pulls, negative_pulls).await?;

        let mut negatives = Vec::with_capacity(negative_blobs.len());
        for (node, blob) in negative_blobs {
            let (samples, rows) =
                wire::split_header::<NegativesHeader>(&blob).ok_or_else(|| malformed_negatives(node))?;
            if rows.len() != samples.len() * dim * 4 {
                return Err(malformed_negatives(node));
            }
            negatives.push(OwnerNegatives { node, samples, rows });
        }
        Ok(PulledRows { rows, negatives })
    }

    /// Reads rows from one owner, in chunks of whole rows. Local rows bypass the network.
    async fn rows_from(
        &self,
        node: u64,
        position: StepPosition,
        row_indexes: &[u32],
        row_bytes: usize,
    ) -> Result<Vec<Bytes>, TrainError> {
        if node == self.session.node() {
            return Ok(vec![self.rows_at(position, row_indexes.to_vec())?.into_bytes()?]);
        }
        let blob = GradientBlob::Rows { position, row_indexes: row_indexes.to_vec() };
        let mut chunks = Vec::new();
        self.session
            .fetch_chunks(node, row_bytes, blob, |_, _, chunk| {
                chunks.push(chunk);
                Ok(())
            })
            .await?;
        Ok(chunks)
    }
}
