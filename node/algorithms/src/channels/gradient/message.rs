//! Messages between the driver, workers and parameter servers.
use bytes::Bytes;
use docent_train::message::AlgorithmMessage;
use serde::{Deserialize, Serialize};

/// Identifies a gradient step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepPosition {
    /// The epoch, counted from 0.
    pub epoch: u32,
    /// The step within the epoch, counted from 0.
    pub step: u32,
    /// The number of steps per epoch.
    pub steps: u32,
}

impl StepPosition {
    /// Returns the number of steps before this one, across all epochs.
    #[must_use]
    pub fn version(self) -> u32 {
        self.epoch.saturating_mul(self.steps).saturating_add(self.step)
    }

    /// Returns the version of the rows that this step reads: `staleness` steps earlier, but not before the start of the
    /// epoch.
    #[must_use]
    pub fn read_version(self, staleness: u32) -> u32 {
        self.version().saturating_sub(staleness.min(self.step))
    }
}

/// A request to run one phase.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum GradientRequest {
    /// Computes the popularity prior of every item. The response is `Exchanged`.
    ComputePriors {
        /// The number of items in each virtual worker.
        items: Vec<u32>,
    },
    /// Computes the total negative-sampling weight (the *mass*) of the items in each virtual worker that this worker
    /// owns. The response is [`SamplingMassesResponse`].
    ComputeSamplingMasses,
    /// Builds this owner's negative sampler. The response is `Done`.
    PrepareSampler {
        /// The sampling mass of every item virtual worker.
        masses: Vec<[f64; 2]>,
    },
    /// Computes the gradients of this worker's mini-batch. The response is `Summed`: the loss, the example weight, and
    /// then the gradient of the sequence encoder, if any.
    ComputeGradients { position: StepPosition },
    /// Pulls all user workers' gradients for this owner's rows and applies them. The response is `Exchanged`.
    ApplyGradients { position: StepPosition },
    /// Cuts this worker's histories into the windows of a sequence model. The response is `Summed`: the number of
    /// events to predict.
    PrepareWindows {
        /// The limit for all workers together. Each virtual worker keeps its share of it, newest events first.
        max_events: u64,
    },
    /// Sets a user worker's encoder for a step. The final weights are sent for the step after the last. The response is
    /// `Done`.
    SetDenseWeights {
        position: StepPosition,
        /// Packed `f32` values in the layout of `docent_model::sequence::SequenceEncoder::initial_weights`.
        #[serde(with = "docent_train::packed")]
        weights: Bytes,
    },
    /// Tells an owner what the run's budget allows, before [`Self::PrepareSampler`]. The response is `Done`.
    SetSchedule { epochs: u16, negatives: u32 },
    /// Averages an owner's rows with those of their neighbours, before the first step. The response is `Exchanged`.
    SmoothRows { round: u8 },
}

impl AlgorithmMessage for GradientRequest {
    const KIND: &'static str = "gradient phase";

    /// With staleness, a worker computes the gradients of a later step while it applies those of an earlier one.
    fn is_concurrent(&self) -> bool {
        matches!(self, Self::ApplyGradients { .. })
    }
}

/// The rows and gradients that workers pull from each other.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum GradientBlob {
    /// Served by an owner: the requested rows, at the version that the step at `position` reads.
    Rows {
        position: StepPosition,
        /// Ascending indexes into the owner's rows.
        #[serde(with = "super::ascending")]
        row_indexes: Vec<u32>,
    },
    /// Served by an owner: the negatives that it samples for a step, with their rows.
    Negatives { position: StepPosition },
    /// Served by a user worker: a step's gradients for the items of `reader`.
    Push {
        position: StepPosition,
        /// The node id of the owner that pulls the gradients.
        reader: u64,
    },
    /// Served by an owner: all of its current rows, in order, for the evaluation.
    TrainedRows,
    /// Served by an owner: its selected items with their rows after a round of [`GradientRequest::SmoothRows`].
    SmoothedRows { round: u8 },
}

impl AlgorithmMessage for GradientBlob {
    const KIND: &'static str = "gradient blob";
}

/// The negative-sampling mass of each of an owner's virtual workers.
#[derive(Debug, Serialize, Deserialize)]
pub struct SamplingMassesResponse(pub Vec<(u16, [f64; 2])>);

impl AlgorithmMessage for SamplingMassesResponse {
    const KIND: &'static str = "list of sampling masses";
}
