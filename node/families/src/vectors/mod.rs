//! Models with a vector for each item: iALS, sampled softmax, two towers. A user's vector is solved from the rows of the history's items when it is asked for.

pub(crate) mod fold_in;
pub(crate) mod means;
pub(crate) mod ranker;
pub(crate) mod retriever;

use crate::part;
use docent_model::blend::BlendChannel;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    Contributions, ItemPayloadKind, PartBytes, Retriever, RowsByItem as Found, ServingModel, ShardItems, UserFeedback,
};
use docent_shard::Interaction;
use docent_train::algorithm::TrainableAlgorithm;
use docent_types::training::{AlgorithmSettings, SettingDefault::Fixed, SettingsTable, integer};
use docent_types::{Error, ErrorKind, ItemId, Result};
use fold_in::{EncodedUser, UserEncoder};
use means::MeanVectors;
use retriever::VectorRetriever;
use std::sync::Arc;

docent_types::settings! {
    /// Settings of every family with vectors.
    pub(crate) struct VectorOptions {
        /// Dimensions of the vectors
        dim: u16 = integer(1, 512), Fixed("64");
        /// Passes over the data
        epochs: u16 = integer(1, 1_000), Fixed("10");
    }
}

/// A family with vectors. Any can be a part of a blend.
pub(crate) trait VectorAlgorithm: TrainableAlgorithm {
    /// The [`part::Global::CODE`] of its global part.
    fn code(&self) -> u8;

    /// Reads its global part.
    fn load_parameters(&self, global: &[u8]) -> Result<VectorParameters, part::PartFormatError>;

    /// The scale of its scores in a blend, and the weight that the search begins with.
    fn blend_channel(&self, algorithm: &AlgorithmSettings) -> Result<BlendChannel>;

    /// Its settings as a part of a blend.
    fn blended_tables(&self) -> &'static [SettingsTable] {
        self.tables()
    }
}

/// A version with vectors, as every node has it.
#[derive(Debug)]
pub(crate) struct VectorParameters {
    pub(crate) means: MeanVectors,
    pub(crate) encoder: UserEncoder,
}

/// History items with their rows and confidences, in the order that the solver sums.
type WeightedHistory<'r> = Vec<(&'r ItemId, &'r [f32], f32)>;

impl VectorParameters {
    /// As serving takes it.
    pub(crate) fn into_model(self) -> Box<dyn ServingModel> {
        Box::new(VectorModel(Arc::new(self)))
    }

    /// Items whose rows the user's vector is made of.
    pub(crate) fn required_rows(&self, said: &UserFeedback) -> Vec<ItemId> {
        said.liked.iter().chain(self.disliked(said)).map(|opinion| opinion.item_id.clone()).collect()
    }

    /// Dislikes, as far as they count.
    fn disliked<'s>(&self, said: &'s UserFeedback) -> &'s [Interaction] {
        if self.encoder.uses_dislikes() { &said.disliked } else { &[] }
    }

    /// A user's vector; `None` where no liked item has a row.
    pub(crate) fn user_vector(&self, said: &UserFeedback, rows: &Found) -> Result<Option<Vec<f32>>> {
        Ok(self.fold_in(said, rows)?.map(|(folded, _)| folded.vector().to_vec()))
    }

    fn fold_in<'r>(
        &self,
        said: &'r UserFeedback,
        rows: &'r Found,
    ) -> Result<Option<(EncodedUser, WeightedHistory<'r>)>> {
        let weighted = |said: &'r [Interaction]| -> WeightedHistory<'r> {
            said.iter().filter_map(|of| Some((&of.item_id, &**rows.get(&of.item_id)?, of.confidence))).collect()
        };
        let (liked, disliked) = (weighted(&said.liked), weighted(self.disliked(said)));
        if liked.is_empty() {
            return Ok(None);
        }
        let folded = self.encoder.solve(&without_ids(&liked), &without_ids(&disliked));
        let folded = folded.map_err(|error| failed("solve a user's vector", &error))?;
        Ok(Some((folded, liked)))
    }

    /// The contributions of history items to each candidate's score; empty for a candidate without a row.
    pub(crate) fn contributions(
        &self,
        said: &UserFeedback,
        rows: &Found,
        candidates: &[ItemId],
        of_candidates: &Found,
    ) -> Result<Vec<Contributions>> {
        let Some((folded, liked)) = self.fold_in(said, rows)? else {
            return Ok(vec![Contributions::new(); candidates.len()]);
        };
        let history = without_ids(&liked);
        let of = |candidate| {
            let Some(row) = of_candidates.get(candidate) else { return Ok(Contributions::new()) };
            let added = folded.contributions(row, &history).map_err(|error| failed("explain a score", &error))?;
            Ok(liked.iter().map(|(id, ..)| (*id).clone()).zip(added).collect())
        };
        candidates.iter().map(of).collect()
    }
}

fn without_ids<'r>(weighted: &WeightedHistory<'r>) -> Vec<(&'r [f32], f32)> {
    weighted.iter().map(|(_, row, confidence)| (*row, *confidence)).collect()
}

fn failed(what: &str, error: &docent_model::ModelError) -> Error {
    Error::new(ErrorKind::Internal, format!("cannot {what}: {error}"))
}

/// A version of this family.
#[derive(Debug)]
struct VectorModel(Arc<VectorParameters>);

impl ServingModel for VectorModel {
    fn required_rows(&self, said: &UserFeedback) -> Vec<ItemId> {
        self.0.required_rows(said)
    }

    fn build_query(&self, said: &UserFeedback, rows: &Found) -> Result<Option<EncodedQuery>> {
        Ok(self.0.user_vector(said, rows)?.map(|vector| EncodedQuery::new(&vector)))
    }

    fn required_payloads(&self, _: &UserFeedback) -> Vec<ItemPayloadKind> {
        vec![ItemPayloadKind::Row]
    }

    fn contributions(
        &self,
        said: &UserFeedback,
        rows: &Found,
        candidates: &[ItemId],
        kept: &[Found],
    ) -> Result<Vec<Contributions>> {
        self.0.contributions(said, rows, candidates, &kept[0])
    }

    fn user_vector(&self, said: &UserFeedback, rows: &Found) -> Result<Option<Vec<f32>>> {
        self.0.user_vector(said, rows)
    }

    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        Ok(Box::new(VectorRetriever::build(&self.0, &part::decode_all(parts, part::VectorPart::decode)?, items)?))
    }
}
