//! What all channels of a version know about the whole catalog, and how much of it a query may read.

use super::content::{
    TextAnalysis, exact_number_terms, extract_terms, named_label_terms, own_id_term, text_terms, with_text_embedding,
};
use crate::part::{ItemAttributeTypes, ItemContent};
use crate::windows::FeatureWindows;
use docent_model::content::{SparseVector, Vocabulary};
use docent_model::embedding::PcaProjection;
use docent_model::priors::ContextPrior;
use docent_types::context::ContextFeature;
use docent_types::item::Item;
use docent_types::text_encoder::{EncoderId, TextEmbedding};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a version has learned about content, context and time. It is empty for a model that uses only ids.
///
/// This layout is released. What a new channel learns belongs in that channel's section.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct CatalogStatistics {
    /// False if the model ignores the items' metadata.
    pub(crate) has_content: bool,
    /// The declared and inferred attribute types at training time. A schema change takes effect with the next version.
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
    /// The encoder whose embeddings the model reads. It is stored in a section of its own.
    #[serde(skip)]
    pub(crate) text_encoder: Option<EncoderId>,
}

impl CatalogStatistics {
    /// Extracts the features that the model uses from an item's metadata.
    pub(crate) fn extract_content(&self, item: &Item) -> ItemContent {
        if !self.has_content {
            return ItemContent::default();
        }
        let analysis = self.text_analysis();
        let mut content = extract_terms(item, &self.attribute_types, &self.windows.features, analysis);
        content.embedding =
            with_text_embedding(content.embedding, &self.attribute_types, self.text_encoder, &item.text_embeddings);
        // An id that no tag refers to is not content, and would give every item an unknown term.
        let own_id = own_id_term(item, analysis);
        if !self.vocabulary.contains(own_id) {
            content.terms.retain(|(term, _)| *term != own_id);
        }
        // The vocabulary has exact values only of undeclared numbers, and only those that several items share.
        let exact_numbers = exact_number_terms(item, &self.attribute_types);
        content.terms.extend(exact_numbers.into_iter().filter(|(term, _)| self.vocabulary.contains(*term)));
        content
    }

    /// Returns the TF-IDF vectors of a text's words, and of the categories and tags that it could name. They are
    /// separate so that the guessed labels take no room from the words that are not in the vocabulary.
    pub(crate) fn text_vectors(&self, text: &str) -> [SparseVector; 2] {
        if !self.has_content {
            return Default::default();
        }
        let analysis = self.text_analysis();
        let labels = named_label_terms(text, analysis, |term| self.vocabulary.contains(term));
        [text_terms(text, analysis), labels].map(|terms| self.vocabulary.vector(&terms))
    }

    /// Projects the embedding of a request's text onto the model's axes, as terms that compare with those of items.
    pub(crate) fn embedding_vector(&self, embedding: &TextEmbedding) -> SparseVector {
        let embeddings = std::slice::from_ref(embedding);
        let embedding = with_text_embedding(Vec::new(), &self.attribute_types, self.text_encoder, embeddings);
        self.tf_idf_vector(&ItemContent { embedding, ..ItemContent::default() })
    }

    /// Returns the analysis that produced the vocabulary's terms.
    pub(crate) fn text_analysis(&self) -> TextAnalysis {
        if self.vocabulary.extension.is_some() { TextAnalysis::Subwords } else { TextAnalysis::WholeWords }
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

    /// Returns the limits for a catalog of `item_count` items, which includes those that are not trained.
    pub(crate) fn for_catalog(self, item_count: usize) -> SearchLimits {
        SearchLimits { is_pruned: item_count > self.max_items, ..self }
    }

    /// Returns the number of content postings that a query reads in a large catalog, across all shards.
    pub(crate) fn max_postings(self) -> usize {
        self.max_items / 4
    }

    /// Returns the number of items that the content channel lists for a common term.
    pub(crate) fn max_champions(self) -> u32 {
        if self.is_pruned { self.max_postings().div_ceil(Self::MIN_TERMS_PER_QUERY) as u32 } else { u32::MAX }
    }

    /// Returns the size of the largest catalog whose embeddings a query scans. A row is smaller than a trained vector.
    pub(crate) fn max_scanned_embeddings(self) -> usize {
        8 * self.max_items
    }

    /// Returns the number of items that the vector channel scans.
    pub(crate) fn vector_head_size(self) -> usize {
        if self.is_pruned { self.max_items } else { usize::MAX }
    }
}
