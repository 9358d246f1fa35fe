//! The composite models and queries of 0.1.0 (format 33), which identify channels and features by position.
//!
//! This module supplies their names. **Its lists never change.** A cluster writes these layouts until its upgrade is
//! finalized, and a model that is stored in them is always queried in them, so that 0.1.0 can serve it too.

use super::CompositeGlobal;
use super::query_encoding::{read_field, write_field};
use crate::channels::{CatalogStatistics, CompositeQuery, SearchLimits};
use crate::part::{ChannelSections, GlobalPart, PartFormatError};
use crate::ranker::{RankerKind, StoredRanker};
use bytes::Bytes;
use docent_types::codec::BASE_FORMAT;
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

/// Returns true if a cluster of this format may still go back to 0.1.0.
pub(crate) fn is_required(cluster_format: u8) -> bool {
    cluster_format <= BASE_FORMAT
}

/// Returns the channels of a model with this kind of ranker.
pub(crate) fn channel_names(ranker: RankerKind) -> &'static [&'static str] {
    match ranker {
        RankerKind::Learned => HYBRID_CHANNELS,
        RankerKind::Blend => BLEND_CHANNELS,
    }
}

/// Returns the features of this kind of ranker, in the order of its weights.
pub(crate) fn feature_names(ranker: RankerKind) -> &'static [&'static str] {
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
    /// Drops the names. Fails unless they are those that [`Self::into_named`] restores.
    pub(crate) fn from_named(global: CompositeGlobal) -> Result<PositionalGlobal, PartFormatError> {
        let CompositeGlobal { statistics, search_limits, channels, features, ranker } = global;
        let expected = channel_names(ranker.kind());
        let has_same_channels =
            channels.names().count() == expected.len() && channels.names().all(|name| expected.contains(&name));
        if !has_same_channels || features != feature_names(ranker.kind()) {
            return Err(PartFormatError::NeedsFinalizedUpgrade);
        }
        let vectors = channels.require("vectors")?.to_vec();
        let sequence = channels.non_empty("sequence").map(<[u8]>::to_vec);
        Ok(PositionalGlobal { statistics, search_limits, ranker, vectors, sequence })
    }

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

/// Declares the fields of a query in their encoded order.
macro_rules! positional_query {
    ($($field:ident,)*) => {
        pub(crate) fn write_query(query: &CompositeQuery, bytes: &mut Vec<u8>) {
            $(write_field(&query.$field, bytes);)*
        }

        /// Returns `None` unless `bytes` are exactly one query.
        pub(crate) fn read_query(mut bytes: &[u8]) -> Option<CompositeQuery> {
            let mut query = CompositeQuery::default();
            $(read_field(&mut query.$field, &mut bytes)?;)*
            bytes.is_empty().then_some(query)
        }
    };
}

positional_query! {
    history_len, similarity_evidence, is_bought_together, has_trained_item, history, history_weights, past_likes,
    last_visit, recent, vector, sequence_vector, recent_directions, profile, recent_profile, history_locations,
    last_visit_len, repeat_share, last_like_ms, idle_hours, counts_time_ms, likes, window_values, attributes, context,
    location,
}
