//! Trains the EASE channel: the user workers count pairs of items, and the chief worker sums them and solves.

use super::CompositeWorker;
use crate::channels::Channel;
use crate::channels::ease::EaseChannel;
use crate::composite::training::message::CompositeBlob;
use bytes::Bytes;
use docent_model::ease::{EaseModel, PairCounts};
use docent_placement::hash::fingerprint;
use docent_train::{TrainError, wire};
use docent_types::anonymity::NO_ANONYMITY_THRESHOLD;
use std::collections::BTreeMap;

/// The largest number of trained items with which a job tries EASE. A model can hold half as many again, which leaves
/// room for the items that the refit and incremental jobs add.
const MAX_TRIED_ITEMS: u64 = 1_024;
/// With fewer likes, a holdout can hardly tell EASE from the other channels, and solving it could dominate the job.
const MIN_TRIED_LIKES: u64 = 20_000;

impl CompositeWorker {
    /// Builds [`CompositeBlob::PairCounts`].
    pub(super) async fn count_pairs(&self) -> Result<Vec<u8>, TrainError> {
        let users = self.session.users()?;
        let work = move || {
            let fingerprints: Vec<u64> = users.side.referenced_items.iter().map(|(_, id)| fingerprint(id)).collect();
            wire::encode(&PairCounts::from_likes(&users.side.adjacency, &fingerprints))
        };
        self.session.compute(work).await
    }

    /// Returns the counts of all users. They are empty if there are too many items, and under an anonymity threshold,
    /// because every weight depends on the pairs that a single user has.
    async fn sum_pair_counts(&self) -> Result<PairCounts, TrainError> {
        let is_anonymous = self.session.item_input()?.schema().anonymity_threshold > NO_ANONYMITY_THRESHOLD;
        if is_anonymous {
            return Ok(PairCounts::default());
        }
        let mut sum = PairCounts::default();
        for node in self.session.request.assignment.user_nodes() {
            let on_node: Option<PairCounts> = self.pull(node, CompositeBlob::PairCounts).await?;
            let merged = self.session.compute(move || on_node.and_then(|counts| sum.merge(&counts))).await?;
            let Some(merged) = merged else { return Ok(PairCounts::default()) };
            sum = merged;
        }
        Ok(sum)
    }

    /// Returns the channel's section for the version on which the ranker is fitted, or `None` if EASE is not tried.
    pub(super) async fn try_ease(&self, item_count: u64) -> Result<Option<Bytes>, TrainError> {
        let has_channel = self.preset.channel_index(EaseChannel.name()).is_some();
        if !has_channel || item_count > MAX_TRIED_ITEMS {
            return Ok(None);
        }
        let pairs = self.sum_pair_counts().await?;
        if pairs.like_count() < MIN_TRIED_LIKES {
            return Ok(None);
        }
        let (section, _) = self.session.compute(move || fit_section(&pairs)).await?;
        Ok(Some(section))
    }

    /// Returns the channel's section for a version whose ranker uses it, and adds its metrics.
    pub(super) async fn refit_ease(&self, metrics: &mut BTreeMap<String, f64>) -> Result<Bytes, TrainError> {
        let pairs = self.sum_pair_counts().await?;
        let (section, fit_metrics) = self.session.compute(move || fit_section(&pairs)).await?;
        metrics.extend(fit_metrics);
        Ok(section)
    }
}

/// Returns the encoded model and its metrics.
fn fit_section(pairs: &PairCounts) -> (Bytes, BTreeMap<String, f64>) {
    let regularization = pairs.estimate_regularization();
    let model = EaseModel::fit(pairs, regularization);
    let metrics = BTreeMap::from([
        ("ease.items".to_owned(), model.items.len() as f64),
        ("ease.regularization".to_owned(), regularization),
    ]);
    (wire::encode(&model).into(), metrics)
}
