//! Popularity priors of items (`docent_model::softmax::popularity_prior`). They are computed once per run, used in
//! every step, and appended as a bias to the rows that are evaluated and published.

use super::worker::GradientWorker;
use crate::channels::vectors::ranker::VectorRanker;
use docent_model::softmax::{SoftmaxHyperparameters, append_biases, popularity_prior};
use docent_train::worker::ItemNumbering;
use docent_train::{TrainError, TrainResponse};
use std::sync::Arc;

/// The popularity prior of each item.
pub(super) struct PopularityPriors {
    exponent: f32,
    /// Indexed by item number.
    by_item: Vec<f32>,
}

impl PopularityPriors {
    /// Returns the priors of the items with these numbers.
    pub(super) fn for_items(&self, items: &[u32]) -> Result<Vec<f32>, TrainError> {
        let priors: Option<Vec<f32>> = items.iter().map(|item| self.by_item.get(*item as usize).copied()).collect();
        priors.ok_or_else(|| TrainError::Internal("an item has no popularity prior".into()))
    }

    /// Returns a ranker in which each item row ends in its bias, and each user row in 1.
    pub(super) fn build_ranker(&self, settings: &SoftmaxHyperparameters, users: &[f32], items: &[f32]) -> VectorRanker {
        let dim = usize::from(settings.dim);
        let users = users.chunks_exact(dim).flat_map(|row| row.iter().copied().chain([1.0])).collect();
        let items = append_biases(settings, items, self.by_item.iter().copied());
        VectorRanker { dim: dim + 1, users: Arc::new(users), items }
    }
}

impl GradientWorker {
    /// Fetches the positive counts of all items and computes their priors.
    pub(super) async fn compute_priors(&self, numbering: &ItemNumbering) -> Result<TrainResponse, TrainError> {
        let exponent = self.run.popularity_bias;
        if !(exponent > 0.0 && exponent <= 2.0) {
            return Err(TrainError::Invalid("popularity_bias must be above 0 and at most 2".into()));
        }
        let positives = self.session.fetch_positive_counts(numbering).await?;
        let by_item = positives.into_iter().map(|positives| popularity_prior(exponent, positives)).collect();
        self.state.lock().priors = Some(Arc::new(PopularityPriors { exponent, by_item }));
        Ok(self.session.exchanged_response())
    }

    /// Returns this owner's rows as they are published, with their biases if any, and the length of a row.
    pub(super) fn published_rows(&self) -> Result<(Vec<f32>, u16), TrainError> {
        let settings = &self.run.settings;
        let rows = self.trained_rows()?;
        let side = self.session.items()?;
        let Some(priors) = self.state.lock().priors.clone() else { return Ok((rows, settings.dim)) };
        let owned_priors = (0..side.items.len()).map(|row| {
            let positives = u32::try_from(side.adjacency.row(row).0.len()).unwrap_or(u32::MAX);
            popularity_prior(priors.exponent, positives)
        });
        Ok((append_biases(settings, &rows, owned_priors), settings.dim + 1))
    }
}
