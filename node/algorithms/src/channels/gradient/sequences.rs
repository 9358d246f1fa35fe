//! What a sequence model adds to a user worker: the windows of its users' events, and the encoder of the current step.
//!
//! The driver tags the dense weights with their step, so rows and weights of different steps are never combined.

use super::StepPosition;
use super::popularity_priors::PopularityPriors;
use super::worker::{GradientWorker, HistorySource};
use crate::channels::sequence::events::{
    SERVING_SALT, SequenceEvent, first_new_like_ms, keep_newest_targets, ordered_events,
};
use bytes::Bytes;
use docent_model::sequence::{self, SequenceEncoder, SequenceHyperparameters};
use docent_model::{AdjacencyMatrix, TrainingKernel, reduction_tree::ReductionNode};
use docent_train::user_side::UserSide;
use docent_train::{TrainError, TrainResponse, VIRTUAL_WORKERS, wire};
use std::ops::Range;
use std::sync::Arc;

/// The number of events before a user's new likes that an incremental job reads as their context.
const CONTEXT_EVENTS: usize = 4;

/// A user worker's state for a sequence model.
#[derive(Default)]
pub(super) struct SequenceState {
    windows: Option<Arc<EventWindows>>,
    /// The latest encoder, with the [`StepPosition::version`] of its step.
    encoder: Option<(u32, Arc<SequenceEncoder>)>,
}

/// The training windows of a worker's users.
pub(super) struct EventWindows {
    /// One row for each window, which lists the referenced items of its events, oldest first.
    pub(super) matrix: AdjacencyMatrix,
    /// The worker's user virtual workers, each with its range of rows.
    pub(super) virtual_workers: Vec<(u16, Range<usize>)>,
}

/// Chooses the events that a run trains on.
struct EventSelection {
    /// The number of events that each virtual worker may predict.
    max_targets: usize,
    /// In an incremental job, the log position of the parent's training snapshot for each virtual worker.
    parent_positions: Vec<u64>,
    /// The number of each referenced item.
    item_numbers: Arc<Vec<u32>>,
    priors: Option<Arc<PopularityPriors>>,
}

impl EventSelection {
    /// Returns the selected events of the `users` of one virtual worker.
    fn histories(&self, side: &UserSide, virtual_worker: u16, users: Range<usize>) -> Vec<Vec<SequenceEvent>> {
        let mut histories = Vec::new();
        for user in users {
            let start_ms = match self.parent_positions.get(usize::from(virtual_worker)) {
                Some(position) => first_new_like_ms(side, user, *position),
                None => Some(i64::MIN),
            };
            let Some(start_ms) = start_ms else { continue };
            let mut events = ordered_events(side, user, side.user_hashes[user]);
            if let Some(priors) = &self.priors {
                events.retain(|event| priors.is_selected(self.item_numbers[event.item as usize]));
            }
            let old_count = events.partition_point(|event| event.time_ms < start_ms);
            events.drain(..old_count.saturating_sub(CONTEXT_EVENTS));
            histories.push(events);
        }
        keep_newest_targets(&mut histories, self.max_targets);
        histories
    }
}

impl EventWindows {
    fn new(side: &UserSide, length: u16, selection: &EventSelection) -> Self {
        let mut matrix = AdjacencyMatrix::new();
        let mut virtual_workers = Vec::new();
        for (virtual_worker, users) in &side.virtual_workers {
            let first_row = matrix.row_count();
            for events in selection.histories(side, *virtual_worker, users.clone()) {
                for window in sequence::windows(events.len(), length) {
                    matrix.push_row(events[window].iter().map(|event| (event.item, 1.0)));
                }
            }
            virtual_workers.push((*virtual_worker, first_row..matrix.row_count()));
        }
        Self { matrix, virtual_workers }
    }

    /// Returns the number of events that some windows predict, which is all but the first of each.
    fn target_count(&self, rows: Range<usize>) -> usize {
        rows.map(|row| self.matrix.row(row).0.len() - 1).sum()
    }
}

impl GradientWorker {
    fn sequence_settings(&self) -> Result<SequenceHyperparameters, TrainError> {
        self.run.sequence.ok_or_else(|| TrainError::Invalid("this run does not train a sequence model".into()))
    }

    /// Cuts the users' histories into windows. The response holds the number of events to predict.
    pub(super) async fn prepare_windows(&self, max_events: u64) -> Result<TrainResponse, TrainError> {
        let length = self.sequence_settings()?.length;
        let users = self.session.users()?;
        let request = &self.session.request;
        let parent = request.parent.as_ref().filter(|_| request.is_incremental());
        let priors = self.state.lock().priors.clone();
        let selection = EventSelection {
            max_targets: usize::try_from(max_events / u64::from(VIRTUAL_WORKERS)).unwrap_or(usize::MAX),
            parent_positions: parent.map(|parent| parent.snapshot_positions.clone()).unwrap_or_default(),
            item_numbers: self.session.item_numbers()?,
            priors,
        };
        let windows = Arc::new(self.session.compute(move || EventWindows::new(&users.side, length, &selection)).await?);
        let counts = windows.virtual_workers.iter().map(|(virtual_worker, rows)| ReductionNode {
            level: 0,
            index: *virtual_worker,
            value: vec![windows.target_count(rows.clone()) as f64],
        });
        let response = self.session.summed_response(counts.collect());
        self.state.lock().sequence.windows = Some(windows);
        Ok(response)
    }

    /// Returns the rows from which this run draws its mini-batches.
    pub(super) fn history_source(&self) -> Result<HistorySource, TrainError> {
        if self.run.sequence.is_none() {
            return Ok(HistorySource::Users(self.session.users()?));
        }
        let windows = self.state.lock().sequence.windows.clone();
        windows
            .map(HistorySource::Windows)
            .ok_or_else(|| TrainError::out_of_order("run a step", "the windows of events are not prepared yet"))
    }

    /// Stores the encoder for a step, unless a delayed request is for an earlier step than the stored one.
    pub(super) async fn set_dense_weights(
        &self,
        position: StepPosition,
        weights: Bytes,
    ) -> Result<TrainResponse, TrainError> {
        let settings = self.sequence_settings()?;
        let work = move || SequenceEncoder::new(&settings, &wire::unpack_floats(&weights));
        let encoder = self.session.compute(work).await??;
        let stored = &mut self.state.lock().sequence.encoder;
        if stored.as_ref().is_some_and(|(version, _)| *version > position.version()) {
            return Err(TrainError::out_of_order("set the dense weights", "those of a later step are already set"));
        }
        *stored = Some((position.version(), Arc::new(encoder)));
        Ok(TrainResponse::Done)
    }

    /// Returns the encoder for a step, or `None` if the model has none.
    pub(super) fn encoder_at(&self, position: StepPosition) -> Result<Option<Arc<SequenceEncoder>>, TrainError> {
        match &self.state.lock().sequence.encoder {
            Some((version, encoder)) if *version == position.version() => Ok(Some(encoder.clone())),
            None if self.run.sequence.is_none() => Ok(None),
            _ => Err(TrainError::out_of_order("run a step", "the step's dense weights are not set")),
        }
    }

    /// Returns the encoder of the trained model, if it has one.
    pub(super) fn last_encoder(&self) -> Option<Arc<SequenceEncoder>> {
        self.state.lock().sequence.encoder.as_ref().map(|(_, encoder)| encoder.clone())
    }
}

/// Returns the concatenated vectors of all users, from their newest `length` events. A user without events gets zeros.
/// `row_of` returns a referenced item's row.
pub(super) fn encode_users<'r>(
    kernel: TrainingKernel,
    encoder: &SequenceEncoder,
    length: u16,
    side: &UserSide,
    row_of: impl Fn(u32) -> Result<&'r [f32], TrainError>,
) -> Result<Vec<f32>, TrainError> {
    let mut vectors = vec![0.0; side.adjacency.row_count() * encoder.dim()];
    for (user, vector) in vectors.chunks_exact_mut(encoder.dim()).enumerate() {
        let events = ordered_events(side, user, SERVING_SALT);
        let newest = &events[events.len().saturating_sub(length.into())..];
        let rows = newest.iter().map(|event| row_of(event.item)).collect::<Result<Vec<_>, _>>()?;
        if !rows.is_empty() {
            vector.copy_from_slice(encoder.encode(kernel, &rows)?.vector());
        }
    }
    Ok(vectors)
}
