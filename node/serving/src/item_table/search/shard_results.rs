//! Divides the result of a search among its shards.
//!
//! A gateway may replace any one shard's result with that of another replica, because it is stale or came second. Each
//! hit must therefore be reported under its own shard.

use super::PreparedSearch;
use crate::item_table::layout::SlotSourceId;
use crate::item_table::{ItemShardHandle, ItemTable};
use docent_placement::hash::fingerprint;
use docent_proto::internal::clicks::ClickResults;
use docent_proto::internal::shard::{PerShard, RetrievalSource, ShardExclusions, ShardHits};
use docent_types::{ItemId, Result};

/// A shard that takes part in a search.
pub struct SearchedShard<'a> {
    pub(super) shard: &'a ItemShardHandle,
    pub(super) exclusions: ShardExclusions,
    source_id: SlotSourceId,
    model_version: Option<u64>,
    result: ShardHits,
}

impl<'a> SearchedShard<'a> {
    /// Checks that a shard has what `request` needs. Its result takes the state of the replica from `template`.
    ///
    /// # Errors
    /// `Unavailable` if it lacks its items, the model version or the counts.
    pub fn new(
        shard: &'a ItemShardHandle,
        request: &PreparedSearch,
        exclusions: ShardExclusions,
        template: ShardHits,
    ) -> Result<SearchedShard<'a>> {
        let ranks_by_counts = matches!(request.source, RetrievalSource::Popular(_) | RetrievalSource::Unliked { .. });
        if ranks_by_counts || request.clicks.is_some() {
            shard.check_popularity_counts()?;
        }
        let model_version = request.source.model_version();
        if let Some(version) = model_version {
            shard.index(version)?;
        }
        let has_incomplete_counts = shard.ranks_by_incomplete_counts(request.scanned_version());
        let result = ShardHits { has_incomplete_counts, ..template };
        Ok(SearchedShard { shard, exclusions, source_id: shard.source_id()?, model_version, result })
    }

    /// Fails if the search may have missed some of the shard's items, because they were replaced meanwhile.
    fn into_result(self) -> Result<ShardHits> {
        self.shard.check_source(self.source_id)?;
        if let Some(version) = self.model_version {
            self.shard.index(version)?;
        }
        Ok(self.result)
    }

    fn add_click_features(&mut self, id: &ItemId, all: Option<&ClickResults>) {
        let (Some(own), Some(all)) = (&mut self.result.clicks, all) else { return };
        let item = fingerprint(id.as_str());
        own.features.extend(all.features.iter().find(|(other, _)| *other == item));
    }
}

impl ItemTable {
    /// Returns each shard's part of the result of a search of `shards`.
    pub fn divide_result(&self, result: Result<ShardHits>, mut shards: Vec<SearchedShard<'_>>) -> PerShard<ShardHits> {
        let all = match result {
            Ok(all) => all,
            Err(error) => {
                return shards.iter().map(|searched| (searched.exclusions.shard, Err(error.clone()))).collect();
            }
        };
        divide_item_count(all.items, &mut shards);
        for SearchedShard { result, .. } in &mut shards {
            result.is_stale |= all.is_stale;
            result.has_missing_factors = all.has_missing_factors;
            result.missing_attributes.clone_from(&all.missing_attributes);
            result.value_kinds.clone_from(&all.value_kinds);
            result.clicks =
                all.clicks.as_ref().map(|clicks| ClickResults { weights: clicks.weights, ..ClickResults::default() });
        }

        let mut variant_ranks = all.variant_ranks.into_iter();
        for hit in all.hits {
            let variant_rank = variant_ranks.next();
            let Some(searched) = self.find_shard(&mut shards, &hit.item_id) else { continue };
            searched.add_click_features(&hit.item_id, all.clicks.as_ref());
            searched.result.variant_ranks.extend(variant_rank);
            searched.result.hits.push(hit);
        }
        for trial in all.clicks.iter().flat_map(|clicks| &clicks.trials) {
            let Some(searched) = self.find_shard(&mut shards, &trial.item.item_id) else { continue };
            searched.add_click_features(&trial.item.item_id, all.clicks.as_ref());
            searched.result.clicks.get_or_insert_default().trials.push(trial.clone());
        }
        shards.into_iter().map(|searched| (searched.exclusions.shard, searched.into_result())).collect()
    }

    /// Returns `None` for an item of a shard that joined the table during the search.
    fn find_shard<'s, 'a>(
        &self,
        shards: &'s mut [SearchedShard<'a>],
        id: &ItemId,
    ) -> Option<&'s mut SearchedShard<'a>> {
        let slot = self.slot(id);
        shards.iter_mut().find(|searched| searched.shard.slots.contains(slot))
    }
}

/// Divides a count in proportion to the shards' visible items, such that the parts add up to it.
fn divide_item_count(item_count: u64, shards: &mut [SearchedShard<'_>]) {
    let visible_counts: Vec<u64> = shards.iter().map(|searched| searched.shard.visible_count()).collect();
    let mut remaining_visible: u64 = visible_counts.iter().sum();
    let mut remaining_items = item_count;
    for (searched, visible_count) in shards.iter_mut().zip(visible_counts) {
        searched.result.items = remaining_items * visible_count / remaining_visible.max(1);
        remaining_items -= searched.result.items;
        remaining_visible -= visible_count;
    }
}
