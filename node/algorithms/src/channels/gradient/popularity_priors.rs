//! Popularity priors of items (`docent_model::softmax::popularity_prior`). They are computed once per run, used in
//! every step, and appended as a bias to the rows that are evaluated and published.

use super::GradientRunSettings;
use super::item_rows::most_liked;
use super::worker::GradientWorker;
use crate::channels::vectors::ranker::VectorRanker;
use docent_model::softmax::{SoftmaxHyperparameters, append_biases, popularity_prior};
use docent_train::worker::ItemNumbering;
use docent_train::{TrainError, TrainResponse, VIRTUAL_WORKERS};
use std::sync::Arc;

/// The popularity prior of each item.
pub(super) struct PopularityPriors {
    /// Indexed by item number.
    by_item: Vec<f32>,
    /// Whether the item with each number is liked enough to be trained.
    is_selected: Vec<bool>,
}

impl PopularityPriors {
    fn new(run: &GradientRunSettings, numbering: &ItemNumbering, positives: &[u32]) -> Self {
        let mut is_selected = vec![false; positives.len()];
        for virtual_worker in 0..VIRTUAL_WORKERS {
            let numbers = numbering.range_for_virtual_worker(virtual_worker);
            for index in most_liked(&positives[numbers.clone()], run.max_items_per_part) {
                is_selected[numbers.start + index] = true;
            }
        }
        let by_item = positives.iter().map(|count| popularity_prior(run.popularity_bias, *count)).collect();
        Self { by_item, is_selected }
    }

    /// Returns true if the item with this number is trained and published.
    pub(super) fn is_selected(&self, item: u32) -> bool {
        self.is_selected.get(item as usize).copied().unwrap_or(false)
    }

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
        let run = self.run;
        let numbering = numbering.clone();
        let priors = self.session.compute(move || PopularityPriors::new(&run, &numbering, &positives)).await?;
        self.state.lock().priors = Some(Arc::new(priors));
        Ok(self.session.exchanged_response())
    }
}
