//! The composite models of 0.1.0 (format 33), which identify channels and features by position.
//!
//! This module supplies their names. **Its lists never change.** These layouts are only read.

use super::CompositeGlobal;
use crate::channels::{CatalogStatistics, SearchLimits};
use crate::part::{ChannelSections, GlobalPart, PartFormatError};
use crate::ranker::{RankerKind, StoredRanker};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const HYBRID_CHANNELS: &[&str] =
    &["graph", "transitions", "orders", "sequence", "vectors", "content", "nearby", "popular", "trending", "repeats"];
const HYBRID_FEATURES: &[&str] = &[
    "graph",
    "transitions.short_term",
    "transitions.long_term",
    "embedding.dot",
    "embedding.log_dot",
    "embedding.cosine",
    "embedding.short_term",
    "embedding.long_term",
    "graph.recent",
    "orders",
    "content",
    "content.recent",
    "popularity",
    "lift.attributes",
    "lift.context",
    "proximity.request",
    "proximity.history",
    "history.length",
    "visit.length",
    "visit.idle_time",
    "popularity.week",
    "trend.hours",
    "trend.day",
    "trend.week",
    "trend.month",
    "trend.surge",
    "repeat",
    "repeat.count",
    "repeat.frequency",
    "repeat.last",
    "repeat.distance",
    "repeat.in_visit",
    "repeat.age",
    "repeat.due",
    "repeat.purchased",
    "repeat.user_rate",
    "repeat.item_rate",
    "sequence.new",
    "sequence.repeat",
];

const BLEND_CHANNELS: &[&str] = &["graph", "vectors", "popular"];
const BLEND_FEATURES: &[&str] = &["graph", "embeddings", "popularity"];

/// Returns the channels of a model with this kind of ranker.
fn channel_names(ranker: RankerKind) -> &'static [&'static str] {
    match ranker {
        RankerKind::Learned => HYBRID_CHANNELS,
        RankerKind::Blend => BLEND_CHANNELS,
    }
}

/// Returns the features of this kind of ranker, in the order of its weights.
fn feature_names(ranker: RankerKind) -> &'static [&'static str] {
    match ranker {
        RankerKind::Learned => HYBRID_FEATURES,
        RankerKind::Blend => BLEND_FEATURES,
    }
}

/// The global part of a composite model of 0.1.0.
#[derive(Serialize, Deserialize)]
pub(crate) struct PositionalGlobal {
    statistics: CatalogStatistics,
    search_limits: SearchLimits,
    ranker: StoredRanker,
    vectors: Vec<u8>,
    sequence: Option<Vec<u8>>,
}

impl GlobalPart for PositionalGlobal {
    const CODE: u8 = 8;

    /// The part is validated as a [`CompositeGlobal`].
    fn validate(&self) -> Result<(), PartFormatError> {
        Ok(())
    }
}

impl PositionalGlobal {
    pub(crate) fn into_named(self) -> CompositeGlobal {
        let PositionalGlobal { statistics, search_limits, ranker, vectors, sequence } = self;
        let mut channels = ChannelSections::default();
        for name in channel_names(ranker.kind()) {
            channels.insert(name, Bytes::new());
        }
        channels.insert("vectors", vectors.into());
        if let Some(sequence) = sequence {
            channels.insert("sequence", sequence.into());
        }
        let features = feature_names(ranker.kind()).iter().map(ToString::to_string).collect();
        CompositeGlobal { statistics, search_limits, channels, features, ranker }
    }
}
