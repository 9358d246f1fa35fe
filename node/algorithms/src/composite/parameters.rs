//! The global part of a composite model, which every node holds.

use super::CompositePreset;
use super::similarity::fitted::{SIMILARITY_SECTION, SimilarityParameters};
use super::similarity::{CatalogAtTraining, SimilarityScorer};
use crate::channels::content::ContentChannel;
use crate::channels::content::text_width;
use crate::channels::ease::EaseChannel;
use crate::channels::fresh::FreshChannel;
use crate::channels::gradient::SequenceGlobal;
use crate::channels::graph::GraphChannel;
use crate::channels::ials::IalsGlobal;
use crate::channels::imported::channel::{ImportedChannel, ImportedParameters};
use crate::channels::nearby::NearbyChannel;
use crate::channels::popular::PopularChannel;
use crate::channels::repeats::RepeatsChannel;
use crate::channels::sequence::{SequenceChannel, SequenceModel};
use crate::channels::vectors::retriever::ColdStartVectors;
use crate::channels::vectors::{VectorChannel, VectorParameters};
use crate::channels::{CatalogStatistics, Channel, SearchLimits};
use crate::part::{ChannelSections, GlobalPart, PartFormatError, algorithm_code, decode_exact};
use crate::ranker::{ModelFeatures, ModelRanker, StoredRanker};
use bytes::Bytes;
use docent_model::ended_searches::OneTimePurchaseKind;
use docent_model::priors::ContextPrior;
use docent_model::ratings::RatingModel;
use docent_model::term_priors::TermPriors;
use docent_scoring::TermParameters;
use docent_scoring::terms::distance::TravelRange;
use docent_scoring::terms::freshness::FreshnessWeights;
use docent_train::wire;
use docent_types::context::ContextFeature;
use docent_types::item::Item;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name of the section with the [`StoredRatings`], which belongs to no channel. It needs format 35.
const RATINGS_SECTION: &str = "ratings";
/// The name of the section with the id of the text encoder. A schema has one only from format 36 on.
const TEXT_ENCODER_SECTION: &str = "text_encoder";

/// What the term `ratings` reads.
#[derive(Serialize, Deserialize)]
struct StoredRatings {
    weight: f32,
    model: RatingModel,
}

impl StoredRatings {
    fn is_valid(&self) -> bool {
        (0.0..f32::INFINITY).contains(&self.weight) && self.model.is_valid()
    }
}

/// The global part of a composite model.
#[derive(Serialize, Deserialize)]
pub struct CompositeGlobal {
    pub(crate) statistics: CatalogStatistics,
    pub(crate) search_limits: SearchLimits,
    /// A section for each of the model's channels. It is empty if the channel has no global parameters.
    pub channels: ChannelSections,
    /// The names of the ranker's features, in the order of its weights. The window features follow them.
    pub features: Vec<String>,
    pub ranker: StoredRanker,
}

impl GlobalPart for CompositeGlobal {
    const CODE: u8 = 11;

    /// The ranker is validated when it is converted from or to a [`ModelRanker`].
    fn validate(&self) -> Result<(), PartFormatError> {
        let CatalogStatistics { projection, vocabulary, priors, .. } = &self.statistics;
        let dim = self.vector_parameters()?.encoder.dim();
        self.sequence_parameters()?;
        let is_valid = projection.is_valid() && vocabulary.is_valid(dim) && priors.values().all(ContextPrior::is_valid);
        if !is_valid {
            return Err(PartFormatError::Corrupt("a value in the vocabulary or the priors is out of range"));
        }
        Ok(())
    }
}

impl CompositeGlobal {
    /// Builds the global part of a new version, with the preset's channels and features.
    pub(super) fn new(
        preset: &CompositePreset,
        statistics: CatalogStatistics,
        search_limits: SearchLimits,
        ranker: &ModelRanker,
        trained_sections: &ChannelSections,
    ) -> Result<CompositeGlobal, PartFormatError> {
        // A version without EASE names neither that channel nor its feature, so that older nodes can serve it.
        let is_included = |name: &&str| *name != EaseChannel.name() || trained_sections.get(name).is_some();
        let mut channels = ChannelSections::default();
        for name in preset.channel_names().into_iter().filter(is_included) {
            channels.insert(name, Bytes::new());
        }
        if let Some(extension) = &statistics.vocabulary.extension {
            channels.insert(ContentChannel.name(), wire::encode(extension).into());
        }
        if let Some(encoder) = &statistics.text_encoder {
            channels.insert(TEXT_ENCODER_SECTION, wire::encode(encoder).into());
        }
        channels.update(trained_sections);
        if statistics.has_content
            && let Some(section) = trained_sections.get(SIMILARITY_SECTION)
        {
            channels.insert(SIMILARITY_SECTION, section.clone());
        }
        channels.update(&term_sections(ranker.terms()));
        let features: Vec<String> = preset.feature_names().into_iter().filter(is_included).map(str::to_owned).collect();
        let resolved = ModelFeatures::resolve(preset.ranker, preset.extra_features, &features, &statistics.windows)?;
        let ranker = StoredRanker::new(ranker, &resolved)?;
        Ok(CompositeGlobal { statistics, search_limits, channels, features, ranker })
    }

    /// Stores a rating model with the weight of its term.
    pub(super) fn set_ratings(&mut self, model: RatingModel, weight: f32) {
        self.channels.insert(RATINGS_SECTION, wire::encode(&StoredRatings { weight, model }).into());
    }

    /// Decodes and validates a part, and completes its statistics from the sections that extend them.
    ///
    /// # Errors
    /// Any [`PartFormatError`]; never panics.
    pub fn decode_with_vocabulary(bytes: &[u8]) -> Result<CompositeGlobal, PartFormatError> {
        let mut global = CompositeGlobal::decode(bytes)?;
        if let Some(section) = global.channels.non_empty(ContentChannel.name()) {
            global.statistics.vocabulary.extension = Some(decode_exact(section)?);
        }
        global.statistics.text_encoder = global.optional_section(TEXT_ENCODER_SECTION, |_| true)?;
        global.statistics.projection.text_width = text_width(global.statistics.text_encoder);
        global.validate()?;
        Ok(global)
    }

    /// Decodes and validates a channel's section. Returns `None` if it is missing or empty.
    fn optional_section<T: DeserializeOwned>(
        &self,
        channel: &str,
        is_valid: fn(&T) -> bool,
    ) -> Result<Option<T>, PartFormatError> {
        let Some(bytes) = self.channels.non_empty(channel) else { return Ok(None) };
        let section: T = decode_exact(bytes)?;
        if !is_valid(&section) {
            return Err(PartFormatError::Corrupt("a value in the section of a channel is out of range"));
        }
        Ok(Some(section))
    }

    /// Reverses [`term_sections`].
    fn term_parameters(&self) -> Result<TermParameters, PartFormatError> {
        let travel_range = self.optional_section(NearbyChannel.name(), TravelRange::is_valid)?;
        let mut terms = TermParameters { travel_range, ..TermParameters::default() };
        if let Some(section) = self.channels.non_empty(FreshChannel.name()) {
            let (freshness, calibration) = section.split_at(section.len().min(size_of::<FreshnessWeights>()));
            terms.freshness = Some(decode_exact(freshness)?);
            if !calibration.is_empty() {
                terms.calibration = decode_exact(calibration)?;
            }
        }
        if !terms.is_valid() {
            return Err(PartFormatError::Corrupt("a parameter of a scoring term is out of range"));
        }
        Ok(terms)
    }

    /// Returns the kinds in the section of the repeats channel, by the numbers of their terms.
    fn one_time_kinds(&self) -> Result<BTreeMap<u32, OneTimePurchaseKind>, PartFormatError> {
        let is_valid = |kinds: &Vec<OneTimePurchaseKind>| kinds.iter().all(OneTimePurchaseKind::is_valid);
        let kinds = self.optional_section(RepeatsChannel.name(), is_valid)?.unwrap_or_default();
        let vocabulary = &self.statistics.vocabulary;
        let known = kinds.into_iter().filter(|kind| vocabulary.contains(kind.term));
        Ok(known.map(|kind| (vocabulary.term_number(kind.term), kind)).collect())
    }

    fn vector_parameters(&self) -> Result<VectorParameters, PartFormatError> {
        VectorChannel::load_parameters(self.channels.require(VectorChannel.name())?)
    }

    /// Returns `None` unless the vectors are those of iALS, for which the scorer's weights were chosen.
    fn similarity_scorer(&self) -> Result<Option<SimilarityScorer>, PartFormatError> {
        let vectors = self.channels.require(VectorChannel.name())?;
        if algorithm_code(vectors)? != IalsGlobal::CODE {
            return Ok(None);
        }
        let catalog = self.optional_section(GraphChannel.name(), CatalogAtTraining::is_valid)?.unwrap_or_default();
        let is_valid = |parameters: &SimilarityParameters| parameters.values().all(|value| value.is_finite());
        let parameters: SimilarityParameters = self.optional_section(SIMILARITY_SECTION, is_valid)?.unwrap_or_default();
        Ok(Some(SimilarityScorer::new(IalsGlobal::decode(vectors)?.users, catalog, &parameters, &self.statistics)))
    }

    /// Returns `None` if the version has no sequence model.
    fn sequence_parameters(&self) -> Result<Option<SequenceGlobal>, PartFormatError> {
        self.channels.non_empty(SequenceChannel.name()).map(SequenceGlobal::decode).transpose()
    }
}

/// Returns the sections of the channels that store the parameters of the model terms.
fn term_sections(terms: &TermParameters) -> ChannelSections {
    let mut sections = ChannelSections::default();
    if let Some(freshness) = &terms.freshness {
        sections.insert(FreshChannel.name(), wire::encode(&(freshness, &terms.calibration)).into());
    }
    if let Some(range) = &terms.travel_range {
        sections.insert(NearbyChannel.name(), wire::encode(range).into());
    }
    sections
}

/// The decoded global part, whose names have been matched with the channels and features of this binary.
#[derive(Debug)]
pub struct ModelParameters {
    pub(crate) statistics: Arc<CatalogStatistics>,
    pub(crate) search_limits: SearchLimits,
    channels: ChannelSections,
    pub(crate) features: ModelFeatures,
    pub(crate) ranker: ModelRanker,
    pub(crate) vectors: Arc<VectorParameters>,
    pub(crate) sequence: Option<SequenceModel>,
    pub(crate) imported: Option<ImportedParameters>,
    /// `None` unless enough users had bad ratings.
    pub(super) ratings: Option<RatingModel>,
    /// `None` for a model that uses only ids.
    pub(super) term_priors: Option<TermPriors>,
    /// The kinds of items for which a purchase ends the search, by the numbers of their terms.
    pub(super) one_time_kinds: BTreeMap<u32, OneTimePurchaseKind>,
    /// `None` for a blend with softmax, whose ranker scores similar items.
    pub(super) similarity: Option<SimilarityScorer>,
}

impl ModelParameters {
    /// Loads a global part. Fails if the model has a channel or a feature that `preset` lacks.
    pub(super) fn decode(preset: &CompositePreset, bytes: &[u8]) -> Result<Arc<ModelParameters>, PartFormatError> {
        let global = CompositeGlobal::decode_with_vocabulary(bytes)?;
        if global.ranker.kind() != preset.ranker {
            return Err(PartFormatError::Corrupt("it belongs to a model with another kind of ranker"));
        }
        if let Some(unknown) = global.channels.names().find(|name| {
            ![RATINGS_SECTION, SIMILARITY_SECTION, TEXT_ENCODER_SECTION].contains(name)
                && preset.channel_index(name).is_none()
        }) {
            return Err(PartFormatError::UnknownChannel(unknown.to_owned()));
        }
        let windows = &global.statistics.windows;
        let features = ModelFeatures::resolve(preset.ranker, preset.extra_features, &global.features, windows)?;
        let mut ranker = global.ranker.load(&features)?;
        let ratings = global.optional_section(RATINGS_SECTION, StoredRatings::is_valid)?;
        let rating_weight = ratings.as_ref().map_or(0.0, |stored| stored.weight);
        ranker.set_terms(TermParameters { rating_weight, ..global.term_parameters()? });
        Ok(Arc::new(ModelParameters {
            ranker,
            features,
            ratings: ratings.map(|stored| stored.model),
            vectors: Arc::new(global.vector_parameters()?),
            sequence: global.sequence_parameters()?.as_ref().map(SequenceModel::new).transpose()?,
            imported: global.channels.non_empty(ImportedChannel.name()).map(ImportedParameters::decode).transpose()?,
            term_priors: global.optional_section(PopularChannel.name(), TermPriors::is_valid)?,
            one_time_kinds: global.one_time_kinds()?,
            similarity: global.similarity_scorer()?,
            statistics: Arc::new(global.statistics),
            search_limits: global.search_limits,
            channels: global.channels,
        }))
    }

    /// Returns a channel's section of the global part, or `None` if the model was trained without the channel.
    pub fn channel_section(&self, channel: &str) -> Option<&Bytes> {
        self.channels.get(channel)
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
        if vector.is_none() && (!terms.is_empty() || content.location.is_some() || self.imported.is_some()) {
            // Other channels can still retrieve the item by rare terms, a location or an imported vector.
            return Some(vec![0.0; self.vectors.encoder.dim()]);
        }
        vector
    }
}
