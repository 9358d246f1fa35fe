//! Reads the items that have no likes, so that the vocabulary and the evaluation cover the whole catalog.

use super::catalog_sample::TrainingAttributeTypes;
use crate::part::ItemContent;
use docent_model::content::TermCounts;
use docent_placement::hash::fingerprint;
use docent_scoring::terms::cold_start::MAX_FEW_LIKES;
use docent_train::{ItemInput, TrainError};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

/// The number of untrained items that a replay can propose, 65,536 in total. It bounds the memory and time of a job.
pub(super) const MAX_UNTRAINED_PER_VIRTUAL_WORKER: usize = 1_024;
/// The number of items that the fresh channel can propose in a replay, 1,024 in total.
const FRESH_ITEMS_PER_VIRTUAL_WORKER: usize = 16;

/// The fingerprints of the items with no or few likes that one virtual worker contributes to a replay.
pub(super) struct ReplayedItems {
    /// All untrained items up to the limit. Beyond it, those that were shown, the fresh ones, and a random sample.
    pub(super) untrained: Vec<u64>,
    /// The newest items with a date and few likes.
    pub(super) fresh: Vec<u64>,
}

impl ReplayedItems {
    /// `positives` has the likes of each trained item, `shown` the ascending fingerprints of the items in shown lists, and
    /// `end_ms` the time of the last replayed request.
    pub(super) fn read(
        input: &dyn ItemInput,
        virtual_worker: u16,
        positives: &HashMap<&str, u32>,
        shown: &[u64],
        end_ms: i64,
    ) -> Result<ReplayedItems, TrainError> {
        let mut untrained = Vec::new();
        let mut dated = Vec::new();
        input.visit_items(virtual_worker, &mut |item| {
            let item_fingerprint = fingerprint(item.item_id.as_str());
            let likes = positives.get(item.item_id.as_str());
            if likes.is_none() && (item.has_content() || shown.binary_search(&item_fingerprint).is_ok()) {
                untrained.push(item_fingerprint);
            }
            if let Some(from_ms) = item.effective_available_from_ms()
                && from_ms <= end_ms
                && likes.is_none_or(|likes| *likes <= MAX_FEW_LIKES)
            {
                dated.push((Reverse(from_ms), item_fingerprint));
            }
        })?;
        dated.sort_unstable();
        let fresh: Vec<u64> = dated.iter().take(FRESH_ITEMS_PER_VIRTUAL_WORKER).map(|(_, item)| *item).collect();
        untrained.sort_by_cached_key(|item| (shown.binary_search(item).is_err(), !fresh.contains(item), *item));
        untrained.truncate(MAX_UNTRAINED_PER_VIRTUAL_WORKER);
        Ok(ReplayedItems { untrained, fresh })
    }
}

/// The content of one virtual worker's untrained items.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct UntrainedSummary {
    pub(super) item_count: usize,
    pub(super) term_counts: TermCounts,
    /// The items with the smallest fingerprints.
    pub(super) sample: Vec<ItemContent>,
}

impl UntrainedSummary {
    /// Reads the items that are not among `trained_ids`. Stubs are left out, because the time at which they reach their
    /// shard must not affect the model.
    pub(super) fn read(
        input: &dyn ItemInput,
        virtual_worker: u16,
        trained_ids: &[&str],
        sample_size: usize,
        types: &TrainingAttributeTypes,
    ) -> Result<UntrainedSummary, TrainError> {
        let schema = input.schema();
        let trained_ids: HashSet<&str> = trained_ids.iter().copied().collect();
        let mut items: Vec<(u64, ItemContent)> = Vec::new();
        input.visit_items(virtual_worker, &mut |item| {
            let id = item.item_id.as_str();
            if item.has_content() && !trained_ids.contains(id) {
                items.push((fingerprint(id), types.extract_content(item, &schema)));
            }
        })?;
        items.sort_by_key(|(fingerprint, _)| *fingerprint);
        Ok(UntrainedSummary {
            item_count: items.len(),
            term_counts: TermCounts::from_items(items.iter().map(|(_, content)| &content.terms), 1.0),
            sample: items.into_iter().take(sample_size).map(|(_, content)| content).collect(),
        })
    }
}
