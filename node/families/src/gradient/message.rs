//! Messages between the driver, workers and parameter servers.
use bytes::Bytes;
use docent_train::message::AlgorithmMessage;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A step of a model that is trained by gradients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepPosition {
    /// Counted from 0.
    pub epoch: u32,
    /// From 0 in each epoch.
    pub step: u32,
    /// Steps of an epoch.
    pub steps: u32,
}

impl StepPosition {
    /// Steps before this one.
    #[must_use]
    pub fn version(self) -> u32 {
        self.epoch.saturating_mul(self.steps).saturating_add(self.step)
    }

    /// The version of the rows that it reads: of the step so many before, but not before the epoch's first.
    #[must_use]
    pub fn read_version(self, staleness: u32) -> u32 {
        self.version().saturating_sub(staleness.min(self.step))
    }
}

/// A request to run one phase.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum GradientRequest {
    /// Tells a host how much each item counts beside its row. Answer: `Exchanged`.
    ComputePriors {
        /// Items of each virtual worker.
        items: Vec<u32>,
    },
    /// Computes the negative-sampling mass of each of this owner's virtual workers. Answer: [`SamplingMassesResponse`].
    ComputeSamplingMasses,
    /// Tells this owner what it needs to draw negatives.
    PrepareSampler {
        /// Of each virtual worker of items.
        masses: Vec<[f64; 2]>,
    },
    /// Computes what this host's users push in a step. Answer: `Summed` with the sums of loss and weight, then those of the user
    /// tower's gradient.
    ComputeGradients { at: StepPosition },
    /// Applies what all users pushed in a step to this owner's rows. Answer: `Exchanged`, with towers `Summed` with the
    /// sums of the item side's dense gradient.
    ApplyGradients { at: StepPosition },
    /// Lists the features of this owner's items. Answer: [`FeatureCountsResponse`].
    CountFeatures,
    /// Tells this owner which features have a row, in their order; those of no rank are left out. Answer: `EpochResult`.
    SetFeatures {
        /// Feature names, sorted.
        names: Vec<Arc<str>>,
    },
    /// Tells a host the dense weights of a step (of the one after the last, once all are done). Answer: `EpochResult`.
    SetDenseWeights {
        at: StepPosition,
        /// Packed f32 (`docent_model::tower::SetDenseWeights::to_vec`).
        #[serde(with = "docent_train::packed")]
        weights: Bytes,
    },
}

impl AlgorithmMessage for GradientRequest {
    const KIND: &'static str = "gradient phase";

    /// With a staleness a host's users are steps ahead of its items.
    fn is_concurrent(&self) -> bool {
        matches!(self, Self::ApplyGradients { .. })
    }
}

/// Rows and gradients that hosts read of one another.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum GradientBlob {
    /// From an owner: some of its rows at a step.
    Rows {
        at: StepPosition,
        /// Places among its items.
        #[serde(with = "super::ascending")]
        row_indexes: Vec<u32>,
    },
    /// From an owner: the negatives that it draws in a step, with their rows.
    Negatives { at: StepPosition },
    /// From a user host: what its users push to `reader` in a step.
    Push {
        at: StepPosition,
        /// The owner that asks.
        reader: u64,
    },
    /// From an owner of rows that are trained by gradients: all of them as they are, in order.
    TrainedRows,
}

impl AlgorithmMessage for GradientBlob {
    const KIND: &'static str = "gradient blob";
}

/// The mass of negatives of each of an owner's virtual workers.
#[derive(Debug, Serialize, Deserialize)]
pub struct SamplingMassesResponse(pub Vec<(u16, [f64; 2])>);

impl AlgorithmMessage for SamplingMassesResponse {
    const KIND: &'static str = "list of masses";
}

/// Features with the number of items that have them: the most frequent of each virtual worker, added up.
#[derive(Debug, Serialize, Deserialize)]
pub struct FeatureCountsResponse(pub Vec<(Arc<str>, u64)>);

impl AlgorithmMessage for FeatureCountsResponse {
    const KIND: &'static str = "list of features";
}
