//! The global part of a graph filter.

use crate::part::{GlobalPart, PartFormatError};
use docent_model::graph;
use serde::{Deserialize, Serialize};

/// The global part of a graph filter. It only records how the model was trained; serving needs none of it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GraphGlobal {
    /// The settings used for training.
    pub settings: graph::GraphFilterSettings,
    /// The number of users that were trained on.
    pub users: u64,
    /// The number of items in the model.
    pub items: u64,
    /// The number of positive user-item pairs.
    pub positives: u64,
}

impl GlobalPart for GraphGlobal {
    const CODE: u8 = 2;

    fn validate(&self) -> Result<(), PartFormatError> {
        Ok(self.settings.validate()?)
    }
}
