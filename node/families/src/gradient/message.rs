//! Messages between the driver, workers and parameter servers.
use bytes::Bytes;
use docent_train::message::Message;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A step of a model that is trained by gradients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct At {
    /// Counted from 0.
    pub epoch: u32,
    /// From 0 in each epoch.
    pub step: u32,
    /// Steps of an epoch.
    pub steps: u32,
}

impl At {
    /// Steps before this one.
    #[must_use]
    pub fn version(self) -> u32 {
        self.epoch.saturating_mul(self.steps).saturating_add(self.step)
    }

    /// The version of the rows that it reads: of the step so many before, but not before the epoch's first.
    #[must_use]
    pub fn reads(self, staleness: u32) -> u32 {
        self.version().saturating_sub(staleness.min(self.step))
    }
}

/// A request to run one phase.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Request {
    /// Tells a host how much each item counts beside its row. Answer: `Exchanged`.
    Odds {
        /// Items of each virtual worker.
        items: Vec<u32>,
    },
    /// Computes the negative-sampling mass of each of this owner's virtual workers. Answer: [`Weighed`].
    Weigh,
    /// Tells this owner what it needs to draw negatives.
    Prepare {
        /// Of each virtual worker of items.
        masses: Vec<[f64; 2]>,
    },
    /// Computes what this host's users push in a step. Answer: `Stepped` with the sums of loss and weight, then those of the user
    /// tower's gradient.
    Gradients { at: At },
    /// Applies what all users pushed in a step to this owner's rows. Answer: `Exchanged`, with towers `Stepped` with the
    /// sums of the item side's dense gradient.
    Apply { at: At },
    /// Lists the features of this owner's items. Answer: [`Surveyed`].
    Survey,
    /// Tells this owner which features have a row, in their order; those of no rank are left out. Answer: `Done`.
    Choose {
        /// Feature names, sorted.
        names: Vec<Arc<str>>,
    },
    /// Tells a host the dense weights of a step (of the one after the last, once all are done). Answer: `Done`.
    Dense {
        at: At,
        /// Packed f32 (`docent_model::tower::Dense::to_vec`).
        #[serde(with = "docent_train::packed")]
        weights: Bytes,
    },
}

impl Message for Request {
    const KIND: &'static str = "gradient phase";

    /// With a staleness a host's users are steps ahead of its items.
    fn is_concurrent(&self) -> bool {
        matches!(self, Self::Apply { .. })
    }
}

/// Rows and gradients that hosts read of one another.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Blob {
    /// From an owner: some of its rows at a step.
    Rows {
        at: At,
        /// Places among its items.
        #[serde(with = "super::ascending")]
        places: Vec<u32>,
    },
    /// From an owner: the negatives that it draws in a step, with their rows.
    Negatives { at: At },
    /// From a user host: what its users push to `reader` in a step.
    Push {
        at: At,
        /// The owner that asks.
        reader: u64,
    },
    /// From an owner of rows that are trained by gradients: all of them as they are, in order.
    Trained,
}

impl Message for Blob {
    const KIND: &'static str = "gradient blob";
}

/// The mass of negatives of each of an owner's virtual workers.
#[derive(Debug, Serialize, Deserialize)]
pub struct Weighed(pub Vec<(u16, [f64; 2])>);

impl Message for Weighed {
    const KIND: &'static str = "list of masses";
}

/// Features with the number of items that have them: the most frequent of each virtual worker, added up.
#[derive(Debug, Serialize, Deserialize)]
pub struct Surveyed(pub Vec<(Arc<str>, u64)>);

impl Message for Surveyed {
    const KIND: &'static str = "list of features";
}
