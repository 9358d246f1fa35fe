//! Runs a search that the click model corrects, or the plain search while this node's shards know no exposure.

use super::{MAX_HITS_PER_SHARD, ShardService, with_attribute_summary};
use docent_proto::internal::clicks::{ClickResults, ClickSearch};
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{PerShard, SearchRequest, ShardExclusions, ShardHits};
use docent_runtime::Deadline;
use docent_serving::click_rates::UserExposure;
use docent_serving::item_table::{ClickRequest, ItemTable};
use docent_serving::popularity::PopularityFilter;
use docent_types::{CollectionId, Result};

impl ShardService {
    /// Runs `search`, whose source must be the [base](ClickSearch::base_source) of `clicks`.
    pub(super) async fn search_by_clicks(
        &self,
        collection: CollectionId,
        search: SearchRequest,
        clicks: ClickSearch,
        deadline: Deadline,
    ) -> Result<PerShard<ShardHits>> {
        if !self.holds_for_all_tables(&search, ItemTable::is_exposure_known) {
            let wants_served_lists = self.holds_for_all_tables(&search, ItemTable::wants_served_lists);
            let mut results = Box::pin(self.search(search, deadline)).await?;
            for hits in results.iter_mut().flat_map(|(_, hits)| hits) {
                hits.clicks = wants_served_lists.then(ClickResults::default);
            }
            return Ok(results);
        }

        let user: UserExposure =
            clicks.user_exposure.as_ref().map(EncodedQuery::decode).transpose()?.unwrap_or_default();
        let priority = self.search_priority(&search);
        let service = self.clone();
        let scan = move || {
            let mut results = PerShard::new();
            for exclusions in &search.shards {
                let hits = service.search_shard_by_clicks(&search, &clicks, &user, exclusions, deadline);
                results.push((exclusions.shard, hits));
            }
            results
        };
        self.scan_pool.run(collection, priority, scan).await
    }

    /// Returns true if some of the searched replicas have their counts, and `condition` holds for all of those.
    fn holds_for_all_tables(&self, search: &SearchRequest, condition: fn(&ItemTable) -> bool) -> bool {
        let replicas = search.shards.iter().filter_map(|exclusions| self.replicas.item_replica(exclusions.shard).ok());
        let mut counted = replicas.filter(|(_, items)| items.serving.has_popularity_counts()).peekable();
        counted.peek().is_some() && counted.all(|(_, items)| condition(&items.serving))
    }

    fn search_shard_by_clicks(
        &self,
        search: &SearchRequest,
        clicks: &ClickSearch,
        user: &UserExposure,
        exclusions: &ShardExclusions,
        deadline: Deadline,
    ) -> Result<ShardHits> {
        let filter = self.evaluate_filter(exclusions.shard, search.scan_filter.as_ref(), deadline)?;
        let request = ClickRequest {
            search: clicks,
            user,
            n: search.n.min(MAX_HITS_PER_SHARD) as usize,
            excluded: PopularityFilter {
                exclude: &exclusions.exclude,
                seen_fingerprints: exclusions.seen.as_slice(),
                ..Default::default()
            },
            evaluated: filter.as_deref(),
            deadline,
        };
        let ((hits, results), template) = self.search_shard(exclusions.shard, None, |items| {
            Ok((items.serving.search_by_clicks(&request)?, items.serving.visible_count()))
        })?;
        Ok(with_attribute_summary(ShardHits { hits, clicks: Some(results), ..template }, filter.as_deref()))
    }
}
