//! A trained sequence model in serving. A user's vector is computed from the rows of the newest events, so its cost
//! does not grow with the history.

use super::events::newest_items;
use crate::channels::gradient::SequenceGlobal;
use crate::channels::vectors::{VectorParameters, fold_in::UserEncoder, internal_error, retriever::VectorRetriever};
use crate::part::{self, PartFormatError};
use docent_model::TrainingKernel;
use docent_model::sequence::{EncodedSequence, SequenceEncoder};
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    Contributions, ItemPayloadKind, PartBytes, Retriever, RowsByItem, ScoreScale, ServingModel, ShardItems,
    UserFeedback,
};
use docent_types::anonymity::SimilarityEvidence;
use docent_types::{ItemId, Result};
use std::sync::Arc;

/// The parameters of a sequence model that every node holds.
#[derive(Debug)]
pub(crate) struct SequenceModel {
    encoder: SequenceEncoder,
    /// The number of newest events that are read.
    length: u16,
    temperature: f32,
    /// The shape and the means of the item rows, for the vector index.
    vectors: Arc<VectorParameters>,
}

/// An encoded history.
struct EncodedHistory<'a> {
    sequence: EncodedSequence<'a>,
    /// The item of each event that was encoded.
    items: Vec<&'a ItemId>,
}

impl SequenceModel {
    pub(crate) fn new(global: &SequenceGlobal) -> Result<Self, PartFormatError> {
        let means = global.means.clone();
        let encoder = UserEncoder::sum(global.settings.base.dim, means.all.len());
        let score_scale = ScoreScale::LogOdds { unit: global.settings.base.temperature };
        let vectors = VectorParameters { encoder, means, score_scale, search: Default::default() };
        Ok(Self {
            encoder: global.encoder()?,
            length: global.settings.length,
            temperature: global.settings.base.temperature,
            vectors: Arc::new(vectors),
        })
    }

    /// Returns the length of an item row, including its popularity bias.
    pub(crate) fn row_len(&self) -> usize {
        self.vectors.encoder.dim()
    }

    /// Returns true if an item row ends in a popularity bias.
    pub(crate) fn has_bias(&self) -> bool {
        self.vectors.encoder.has_bias()
    }

    /// Returns the number by which a score is divided to give a logit.
    pub(crate) fn temperature(&self) -> f32 {
        self.temperature
    }

    /// Encodes those of the newest events whose items have a row. Returns `None` if there are none.
    fn encode<'a>(&'a self, feedback: &'a UserFeedback, rows: &RowsByItem) -> Result<Option<EncodedHistory<'a>>> {
        let mut items = Vec::new();
        let mut inputs = Vec::new();
        for item in newest_items(feedback, self.length) {
            if let Some(row) = rows.get(item) {
                items.push(item);
                inputs.push(self.without_bias(row));
            }
        }
        if items.is_empty() {
            return Ok(None);
        }
        let sequence = self.encoder.encode(TrainingKernel::detect(), &inputs);
        let sequence = sequence.map_err(|error| internal_error("encode a user's events", &error))?;
        Ok(Some(EncodedHistory { sequence, items }))
    }

    fn without_bias<'r>(&self, row: &'r [f32]) -> &'r [f32] {
        row.get(..self.encoder.dim()).unwrap_or(row)
    }
}

impl ServingModel for SequenceModel {
    fn required_rows(&self, feedback: &UserFeedback) -> Vec<ItemId> {
        let mut items = newest_items(feedback, self.length);
        items.sort_unstable();
        items.dedup();
        items.into_iter().cloned().collect()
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
        let mut contributions = vec![Contributions::new(); candidates.len()];
        if evidence != SimilarityEvidence::All {
            return Ok(contributions);
        }
        let Some(history) = self.encode(feedback, rows)? else { return Ok(contributions) };
        for (candidate, by_item) in candidates.iter().zip(&mut contributions) {
            let Some(row) = payloads[0].get(candidate) else { continue };
            let by_event = history.sequence.contributions(self.without_bias(row));
            let by_event = by_event.map_err(|error| internal_error("explain a score", &error))?;
            for (item, contribution) in history.items.iter().zip(by_event) {
                *by_item.entry((*item).clone()).or_default() += contribution;
            }
        }
        Ok(contributions)
    }

    /// If the item rows end in a popularity bias, the vector ends in 1.
    fn user_vector(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<Vec<f32>>> {
        let Some(history) = self.encode(feedback, rows)? else { return Ok(None) };
        let mut vector = history.sequence.vector().to_vec();
        vector.resize(self.row_len(), 1.0);
        Ok(Some(vector))
    }

    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        let parts = part::decode_all(parts, part::VectorPart::decode)?;
        Ok(Box::new(VectorRetriever::build(&self.vectors, &parts, items)?))
    }
}
