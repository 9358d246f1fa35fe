//! Smooths the owners' random rows over the edges of another channel, before the first step.
//!
//! In each round, an owner pulls the rows that all owners had after the round before. Round 0 only offers the random
//! ones. `docent_model::sequence::smoothing` has the arithmetic.

use super::GradientBlob;
use super::item_rows::SelectedRows;
use super::versioned_rows::VersionedRows;
use super::worker::GradientWorker;
use crate::part::NeighbourPart;
use bytes::Bytes;
use docent_model::sequence::smoothing::SmoothingRound;
use docent_model::softmax::adagrad::AdagradTable;
use docent_placement::hash::fingerprint;
use docent_train::shuffle::ItemSide;
use docent_train::{TrainError, TrainResponse, wire};
use parking_lot::RwLock;
use std::sync::Arc;

/// The Adagrad accumulator with which a smoothed row starts, for each of its positives. With one of 0, the first step
/// would overwrite the row.
const SQUARED_GRADIENTS_PER_POSITIVE: f32 = 1_500.0;

impl GradientWorker {
    /// Runs one round, unless it has run already.
    pub(super) async fn smooth_rows(&self, round: u8) -> Result<TrainResponse, TrainError> {
        let table = self.table()?;
        table.read().check_version(0)?;
        if self.state.lock().smoothed_rows.range(round..).next().is_some() {
            return Ok(self.session.exchanged_response());
        }
        let mut offered = Vec::new();
        let mut parts = Vec::new();
        if let (Some(round), Some(neighbours)) = (round.checked_sub(1), &self.neighbours) {
            offered = self.session.pull_from_owners(GradientBlob::SmoothedRows { round }).await?;
            parts = neighbours.fetch().await?;
        }

        let run = self.run;
        let dim = usize::from(run.settings.dim);
        let kernel = self.session.kernel();
        let side = self.session.items()?;
        let work = move || {
            let (fingerprints, all_rows) = decode_rows(offered, dim)?;
            let smoothing = SmoothingRound::new(kernel, dim, &fingerprints, all_rows);
            let mut rows = table.read().table.rows().to_vec();
            for ((_, range), part) in side.virtual_workers.iter().zip(parts) {
                let edges = NeighbourPart::decode(&part)?.neighbours;
                smoothing.smooth(&edges, &mut rows[range.start * dim..range.end * dim]);
            }
            let selected =
                side.virtual_workers.iter().flat_map(|(_, range)| SelectedRows::new(&run, &side, range).rows);
            let blob = encode_rows(&side, &Vec::from_iter(selected), &rows, dim)?;
            let sums = side.positive_counts.iter().map(|count| SQUARED_GRADIENTS_PER_POSITIVE * *count as f32);
            Ok::<_, TrainError>((AdagradTable::from_parts(dim, rows, sums.collect())?, blob))
        };
        let (table, blob) = self.session.compute(work).await??;
        let mut state = self.state.lock();
        state.table = Some(Arc::new(RwLock::new(VersionedRows::new(0, table))));
        state.smoothed_rows.insert(round, blob);
        // Slower owners may still be reading the previous round.
        state.smoothed_rows.retain(|offered_round, _| round - offered_round < 2);
        Ok(self.session.exchanged_response())
    }

    /// Serves [`GradientBlob::SmoothedRows`].
    pub(super) fn smoothed_rows(&self, round: u8) -> Result<Bytes, TrainError> {
        let blob = self.state.lock().smoothed_rows.get(&round).cloned();
        blob.ok_or_else(|| TrainError::out_of_order("read smoothed rows", "this is another round"))
    }
}

/// Encodes the fingerprints of the `selected` items, followed by their rows.
fn encode_rows(side: &ItemSide, selected: &[usize], rows: &[f32], dim: usize) -> Result<Bytes, TrainError> {
    let fingerprints = Vec::from_iter(selected.iter().map(|row| fingerprint(&side.items[*row].1)));
    let mut blob = wire::blob_with_header(&fingerprints, selected.len() * dim * size_of::<f32>())?;
    for row in selected {
        wire::push_floats(&rows[row * dim..][..dim], &mut blob);
    }
    Ok(blob.into())
}

/// Joins the owners' results of [`encode_rows`].
fn decode_rows(blobs: Vec<(u64, Bytes)>, dim: usize) -> Result<(Vec<u64>, Vec<f32>), TrainError> {
    let mut all_fingerprints = Vec::new();
    let mut all_rows = Vec::new();
    for (node, blob) in blobs {
        let decoded = wire::split_header::<Vec<u64>>(&blob)
            .filter(|(fingerprints, rows)| rows.len() == fingerprints.len() * dim * size_of::<f32>());
        let (fingerprints, rows) =
            decoded.ok_or_else(|| TrainError::Malformed { node, reason: "wrong number of smoothed rows".into() })?;
        all_fingerprints.extend(fingerprints);
        wire::extend_floats(&rows, &mut all_rows);
    }
    Ok((all_fingerprints, all_rows))
}
