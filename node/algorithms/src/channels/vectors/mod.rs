//! Code shared by the models that learn one vector per item: iALS, sampled softmax and the sequence model.
//!
//! User vectors are not stored. They are computed at query time from the rows of the items in the user's history
//! (fold-in), so new events and new users take effect without retraining.

mod channel;
pub(crate) mod fold_in;
mod item_vectors;
pub(crate) mod means;
pub(crate) mod memory;
pub(crate) mod ranker;
pub(crate) mod retriever;
pub(crate) mod tail;

pub use channel::VectorChannel;
pub(crate) use channel::{ContinuedVectorOptions, VectorModelChoice};
pub use item_vectors::ItemVectors;

use crate::part;
use docent_feedback::Interaction;
use docent_model::blend::BlendChannel;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    Contributions, ItemPayloadKind, PartBytes, Retriever, RowsByItem, ScoreScale, ServingModel, ShardItems,
    UserFeedback,
};
use docent_train::algorithm::TrainableAlgorithm;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::training::{AlgorithmSettings, SettingDefault::Fixed, SettingsTable, integer};
use docent_types::{Error, ErrorKind, ItemId, Result};
use fold_in::{EncodedUser, UserEncoder};
use means::MeanVectors;
use retriever::VectorRetriever;
use std::sync::Arc;

docent_types::settings! {
    /// The settings that all vector models share.
    pub(crate) struct VectorOptions {
        /// Dimensions of the vectors
        dim: u16 = integer(1, 512), Fixed("64");
        /// Number of passes over the training data
        epochs: u16 = integer(1, 1_000), Fixed("10");
    }
}

/// An algorithm that learns one vector per item. Any such algorithm can be part of a blend.
pub(crate) trait VectorAlgorithm: TrainableAlgorithm {
    /// Returns the [`part::GlobalPart::CODE`] of the algorithm's global part.
    fn code(&self) -> u8;

    /// Decodes the global part of a model that this algorithm trained.
    fn load_parameters(&self, global: &[u8]) -> Result<VectorParameters, part::PartFormatError>;

    /// Returns how this algorithm's scores enter a blend: their conversion to log-probabilities, and the initial weight
    /// for the search of blend weights.
    fn blend_channel(&self, algorithm: &AlgorithmSettings) -> Result<BlendChannel>;

    /// Returns the settings that apply when the algorithm is part of a blend.
    fn blended_tables(&self) -> &'static [SettingsTable] {
        self.tables()
    }
}

/// The parameters of a vector model that every node holds.
#[derive(Debug)]
pub(crate) struct VectorParameters {
    pub(crate) means: MeanVectors,
    pub(crate) encoder: UserEncoder,
    /// How the inner products relate to odds, unless the encoder has a [`UserEncoder::score_scale`].
    pub(crate) score_scale: ScoreScale,
    pub(crate) search: VectorSearch,
}

/// How a model's vectors are searched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum VectorSearch {
    /// With the engine of the node's settings.
    #[default]
    Configured,
    Exact,
    /// With inverted lists, unless the node is set to a specific engine.
    InvertedLists,
}

/// History items with their rows and confidences, in the order that the solver sums.
type WeightedHistory<'r> = Vec<(&'r ItemId, &'r [f32], f32)>;

impl VectorParameters {
    /// Wraps the parameters as a model for serving.
    pub(crate) fn into_model(self) -> Box<dyn ServingModel> {
        Box::new(VectorModel(Arc::new(self)))
    }

    /// Returns the items whose rows are needed to compute the user's vector.
    pub(crate) fn required_rows(&self, feedback: &UserFeedback) -> Vec<ItemId> {
        feedback.liked.iter().chain(self.disliked(feedback)).map(|interaction| interaction.item_id.clone()).collect()
    }

    /// Returns the user's dislikes if the model uses them, and nothing otherwise.
    fn disliked<'s>(&self, feedback: &'s UserFeedback) -> &'s [Interaction] {
        if self.encoder.uses_dislikes() { &feedback.disliked } else { &[] }
    }

    /// Returns the user's vector, or `None` if no liked item has a row. Other data may follow each row.
    pub(crate) fn user_vector(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<Vec<f32>>> {
        Ok(self.fold_in(feedback, rows)?.map(|(user, _)| user.vector().to_vec()))
    }

    fn fold_in<'r>(
        &self,
        feedback: &'r UserFeedback,
        rows: &'r RowsByItem,
    ) -> Result<Option<(EncodedUser, WeightedHistory<'r>)>> {
        let liked = weighted_history(&feedback.liked, rows, self.encoder.dim());
        let disliked = weighted_history(self.disliked(feedback), rows, self.encoder.dim());
        if liked.is_empty() {
            return Ok(None);
        }
        let user = self
            .encoder
            .solve(&without_ids(&liked), &without_ids(&disliked))
            .map_err(|error| internal_error("solve a user's vector", &error))?;
        Ok(Some((user, liked)))
    }

    /// Returns the contributions of the history items to each candidate's score. A candidate without a row has none.
    pub(crate) fn contributions(
        &self,
        feedback: &UserFeedback,
        rows: &RowsByItem,
        candidates: &[ItemId],
        candidate_rows: &RowsByItem,
    ) -> Result<Vec<Contributions>> {
        let Some((user, liked)) = self.fold_in(feedback, rows)? else {
            return Ok(vec![Contributions::new(); candidates.len()]);
        };
        let history = without_ids(&liked);
        let mut contributions = Vec::with_capacity(candidates.len());
        for candidate in candidates {
            let Some(row) = candidate_rows.get(candidate) else {
                contributions.push(Contributions::new());
                continue;
            };
            let values =
                user.contributions(row, &history).map_err(|error| internal_error("explain a score", &error))?;
            contributions.push(liked.iter().map(|(id, ..)| (*id).clone()).zip(values).collect());
        }
        Ok(contributions)
    }
}

/// Pairs each interaction with the first `dim` values of its item's row, skipping items that have none.
fn weighted_history<'r>(interactions: &'r [Interaction], rows: &'r RowsByItem, dim: usize) -> WeightedHistory<'r> {
    interactions
        .iter()
        .filter_map(|interaction| {
            let row = rows.get(&interaction.item_id)?;
            Some((&interaction.item_id, &row[..dim.min(row.len())], interaction.confidence))
        })
        .collect()
}

fn without_ids<'r>(weighted: &WeightedHistory<'r>) -> Vec<(&'r [f32], f32)> {
    weighted.iter().map(|(_, row, confidence)| (*row, *confidence)).collect()
}

pub(crate) fn internal_error(action: &str, error: &docent_model::ModelError) -> Error {
    Error::new(ErrorKind::Internal, format!("cannot {action}: {error}"))
}

/// A version of a vector model, as serving uses it.
#[derive(Debug)]
struct VectorModel(Arc<VectorParameters>);

impl ServingModel for VectorModel {
    fn required_rows(&self, feedback: &UserFeedback) -> Vec<ItemId> {
        if feedback.user_vector.is_some() {
            return Vec::new();
        }
        self.0.required_rows(feedback)
    }

    fn build_query(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<EncodedQuery>> {
        Ok(self.user_vector(feedback, rows)?.map(|vector| EncodedQuery::new(&vector)))
    }

    fn required_payloads(&self, _: &UserFeedback) -> Vec<ItemPayloadKind> {
        vec![ItemPayloadKind::Row]
    }

    fn contributions(
        &self,
        feedback: &UserFeedback,
        rows: &RowsByItem,
        candidates: &[ItemId],
        payloads: &[RowsByItem],
        evidence: SimilarityEvidence,
    ) -> Result<Vec<Contributions>> {
        if evidence != SimilarityEvidence::All {
            return Ok(vec![Contributions::new(); candidates.len()]);
        }
        self.0.contributions(feedback, rows, candidates, &payloads[0])
    }

    fn user_vector(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<Vec<f32>>> {
        match &feedback.user_vector {
            Some(vector) => Ok(Some(vector.to_vec())),
            None => self.0.user_vector(feedback, rows),
        }
    }

    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        Ok(Box::new(VectorRetriever::build(&self.0, &part::decode_all(parts, part::VectorPart::decode)?, items)?))
    }
}
