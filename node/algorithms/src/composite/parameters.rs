//! The global part of a composite model, which every node holds.

use crate::channels::content::{ItemAttributeTypes, extract_terms};
use crate::channels::gradient::SequenceGlobal;
use crate::channels::sequence::SequenceModel;
use crate::channels::vectors::retriever::ColdStartVectors;
use crate::channels::vectors::{VectorChannel, VectorParameters};
use crate::part::{GlobalPart, ItemContent, PartFormatError};
use crate::ranker::ModelRanker;
use crate::ranker::features::windows::FeatureWindows;
use docent_model::content::{SparseVector, Vocabulary};
use docent_model::embedding::PcaProjection;
use docent_model::priors::ContextPrior;
use docent_types::context::ContextFeature;
use docent_types::item::Item;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What a version has learned about content, context and time. It is empty for a model that uses only ids.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct CatalogStatistics {
    /// False if the model ignores the items' metadata.
    pub(crate) has_content: bool,
    /// The attribute types at training time. A schema change takes effect with the next version.
    pub(crate) attribute_types: ItemAttributeTypes,
    /// Reduces item embeddings so that they can be indexed as terms.
    pub(crate) projection: PcaProjection,
    pub(crate) vocabulary: Vocabulary,
    /// Item popularity conditional on each context feature and user attribute.
    pub(crate) priors: BTreeMap<ContextFeature, ContextPrior>,
    /// True if the hour and the weekday are context features (the `time_context` setting).
    pub(crate) has_clock: bool,
    /// True if the schema had an anonymity threshold, so that pairs of items come from several users.
    pub(crate) has_anonymity_threshold: bool,
    pub(crate) windows: FeatureWindows,
}

impl CatalogStatistics {
    /// Extracts the features that the model uses from an item's metadata.
    pub(crate) fn extract_content(&self, item: &Item) -> ItemContent {
        if self.has_content {
            extract_terms(item, &self.attribute_types, &self.windows.features)
        } else {
            ItemContent::default()
        }
    }

    /// Returns the priors of those `features` that have one.
    pub(crate) fn priors_for(&self, features: &[ContextFeature]) -> Vec<&ContextPrior> {
        features.iter().filter_map(|feature| self.priors.get(feature)).collect()
    }

    /// Returns an item's TF-IDF vector.
    pub(crate) fn tf_idf_vector(&self, content: &ItemContent) -> SparseVector {
        self.vocabulary.vector(&content.all_terms(&self.projection))
    }
}

/// How much of the catalog a query may read.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SearchLimits {
    /// The `search_items_max` setting: the number of vectors that a query reads across all shards.
    max_items: usize,
    /// True if the model has more items than that, so that retrieval is approximate.
    pub(crate) is_pruned: bool,
}

impl SearchLimits {
    /// A query reads the champions of at least this many terms.
    const MIN_TERMS_PER_QUERY: usize = 32;

    pub(crate) fn new(max_items: u32, item_count: usize) -> SearchLimits {
        SearchLimits { max_items: max_items as usize, is_pruned: item_count > max_items as usize }
    }

    /// Returns the number of content postings that a query reads in a large catalog, across all shards.
    pub(crate) fn max_postings(self) -> usize {
        self.max_items / 4
    }

    /// Returns the number of items that the content channel lists for a common term.
    pub(crate) fn max_champions(self) -> u32 {
        if self.is_pruned { self.max_postings().div_ceil(Self::MIN_TERMS_PER_QUERY) as u32 } else { u32::MAX }
    }

    /// Returns the number of items that the vector channel scans.
    pub(crate) fn vector_head_size(self) -> usize {
        if self.is_pruned { self.max_items } else { usize::MAX }
    }
}

/// The global part of a composite model.
#[derive(Serialize, Deserialize)]
pub struct CompositeGlobal {
    pub(crate) statistics: CatalogStatistics,
    pub(crate) search_limits: SearchLimits,
    pub ranker: ModelRanker,
    /// The global part of the vector channel's model.
    pub vectors: Vec<u8>,
    /// The global part of the sequence channel's model, if the version has one.
    pub sequence: Option<Vec<u8>>,
}

impl GlobalPart for CompositeGlobal {
    const CODE: u8 = 8;

    fn validate(&self) -> Result<(), PartFormatError> {
        let CatalogStatistics { projection, vocabulary, priors, .. } = &self.statistics;
        let dim = VectorChannel::load_parameters(&self.vectors)?.encoder.dim();
        self.sequence.as_deref().map(SequenceGlobal::decode).transpose()?;
        let is_valid = projection.is_valid()
            && vocabulary.is_valid(dim)
            && priors.values().all(ContextPrior::is_valid)
            && self.ranker.is_valid();
        if !is_valid {
            return Err(PartFormatError::Corrupt("a value in the vocabulary or the ranker is out of range"));
        }
        Ok(())
    }
}

/// The decoded global part.
#[derive(Debug)]
pub struct ModelParameters {
    pub(crate) statistics: CatalogStatistics,
    pub(crate) search_limits: SearchLimits,
    pub(crate) ranker: ModelRanker,
    pub(crate) vectors: Arc<VectorParameters>,
    pub(crate) sequence: Option<SequenceModel>,
}

impl ModelParameters {
    pub(super) fn decode(global: &[u8]) -> Result<Arc<ModelParameters>, PartFormatError> {
        let CompositeGlobal { statistics, search_limits, ranker, vectors, sequence } = CompositeGlobal::decode(global)?;
        let vectors = Arc::new(VectorChannel::load_parameters(&vectors)?);
        let sequence = sequence.as_deref().map(SequenceGlobal::decode).transpose()?;
        let sequence = sequence.as_ref().map(SequenceModel::new).transpose()?;
        Ok(Arc::new(ModelParameters { statistics, search_limits, ranker, vectors, sequence }))
    }

    /// Returns those `features` that have a prior, in ascending order.
    pub(super) fn features_with_priors(&self, features: &[ContextFeature]) -> Vec<ContextFeature> {
        let mut with_priors: Vec<ContextFeature> =
            features.iter().copied().filter(|feature| self.statistics.priors.contains_key(feature)).collect();
        with_priors.sort_unstable();
        with_priors
    }
}

impl ColdStartVectors for ModelParameters {
    fn cold_start_vector(&self, item: &Item) -> Option<Vec<f32>> {
        let content = self.statistics.extract_content(item);
        let terms = self.statistics.tf_idf_vector(&content);
        let vector =
            self.statistics.vocabulary.cold_start_vector(&terms).or_else(|| self.vectors.cold_start_vector(item));
        if vector.is_none() && (!terms.is_empty() || content.location.is_some()) {
            // Rare terms and a location give no direction, but other channels can still retrieve the item by them.
            return Some(vec![0.0; self.vectors.encoder.dim()]);
        }
        vector
    }
}
