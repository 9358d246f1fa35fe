//! Summarizes the items that have no likes, so that the vocabulary covers the whole catalog.

use crate::channels::content::{TextAnalysis, extract_terms};
use crate::part::ItemContent;
use docent_model::content::TermCounts;
use docent_placement::hash::fingerprint;
use docent_train::{ItemInput, TrainError};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;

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
        analysis: TextAnalysis,
    ) -> Result<UntrainedSummary, TrainError> {
        if analysis == TextAnalysis::FirstRelease {
            return Ok(UntrainedSummary::default());
        }
        let schema = input.schema();
        let trained_ids: HashSet<&str> = trained_ids.iter().copied().collect();
        let mut items: Vec<(u64, ItemContent)> = Vec::new();
        input.visit_items(virtual_worker, &mut |item| {
            let id = item.item_id.as_str();
            if item.has_content() && !trained_ids.contains(id) {
                let content = extract_terms(item, &schema.attributes.items, &schema.features, analysis);
                items.push((fingerprint(id), content));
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
