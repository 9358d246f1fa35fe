//! Popularity priors of items, derived from their positives (`docent_model::softmax::odds`). They are sent once per
//! job, used in each step, and appended to the rows that are evaluated and published.

use super::worker::GradientWorker;
use crate::vectors::ranker::{UserRows, VectorRanker};
use docent_model::softmax::{SoftmaxHyperparameters, append_biases, popularity_prior};
use docent_train::worker::ItemNumbering;
use docent_train::{TrainError, TrainResponse};
use std::sync::Arc;

/// The popularity prior of each item.
pub(super) struct PopularityPriors {
    exponent: f32,
    /// In the order of all items.
    by_item: Vec<f32>,
}

impl PopularityPriors {
    /// Of some of all items.
    pub(super) fn for_items(&self, items: &[u32]) -> Result<Vec<f32>, TrainError> {
        let odds: Option<Vec<f32>> = items.iter().map(|item| self.by_item.get(*item as usize).copied()).collect();
        odds.ok_or_else(|| TrainError::Internal("an item without odds".into()))
    }

    /// Ranks by rows of users and of all items with their biases.
    pub(super) fn build_ranker(&self, settings: &SoftmaxHyperparameters, users: &[f32], items: &[f32]) -> VectorRanker {
        let dim = usize::from(settings.dim);
        let users = users.chunks_exact(dim).flat_map(|row| row.iter().copied().chain([1.0])).collect();
        let items = append_biases(settings, items, self.by_item.iter().copied());
        VectorRanker { dim: dim + 1, users: UserRows::All(Arc::new(users)), items }
    }
}

impl GradientWorker {
    /// Works out how much each item counts beside its row.
    pub(super) async fn compute_priors(&self, order: &ItemNumbering) -> Result<TrainResponse, TrainError> {
        let exponent = self.run.popularity_bias;
        if !(exponent > 0.0 && exponent <= 2.0) {
            return Err(TrainError::Invalid("the exponent of odds lies above 0 and is at most 2".into()));
        }
        let positives = self.session.fetch_positive_counts(order).await?;
        let of_items = positives.into_iter().map(|positives| popularity_prior(exponent, positives)).collect();
        self.state.lock().priors = Some(Arc::new(PopularityPriors { exponent, by_item: of_items }));
        Ok(self.session.exchanged_response())
    }

    /// This owner's rows as readers take them, and how many values each has.
    pub(super) fn published_rows(&self) -> Result<(Vec<f32>, u16), TrainError> {
        let (settings, rows, items) = (&self.run.settings, self.trained_rows()?, self.session.items()?);
        let Some(known) = self.state.lock().priors.clone() else { return Ok((rows, settings.dim)) };
        let of = |at: usize| {
            popularity_prior(known.exponent, u32::try_from(items.adjacency.row(at).0.len()).unwrap_or(u32::MAX))
        };
        Ok((append_biases(settings, &rows, (0..items.items.len()).map(of)), settings.dim + 1))
    }
}
