//! Summarizes the exposure of an item shard's items.

use super::ShardService;
use docent_proto::internal::exposure::{ExposureSummary, MAX_REPORTED_BURSTS};
use docent_runtime::Deadline;
use docent_serving::scan_pool::ScanPriority;
use docent_types::{Result, ShardId};

impl ShardService {
    /// Passes over the shard's items at low priority, and gives up its thread after each batch.
    pub(super) async fn summarize_exposure(
        &self,
        shard: ShardId,
        with_bursts: bool,
        deadline: Deadline,
    ) -> Result<ExposureSummary> {
        let (replica, items) = self.readable_item_replica(shard)?;
        // The caller takes a response as proof that this replica leads.
        replica.read_at_leader(deadline, |_| Ok(())).await?;
        let collection = self.collections.get(shard.collection)?;
        let schema = collection.state().schema.clone();
        let products = match &schema.product_attribute {
            Some(attribute) => Some(collection.product_directories.wait_for(attribute, deadline).await?),
            None => None,
        };

        let mut scan = items.serving.scan_exposure(products)?;
        while !scan.is_finished() {
            let batch = self.scan_pool.run(shard.collection, ScanPriority::Low, move || {
                scan.advance();
                scan
            });
            scan = deadline.run_with_timeout("summing exposure", batch).await?;
        }
        let mut summary = scan.into_summary();
        if with_bursts {
            let find_bursts = move || items.serving.suspected_bursts(MAX_REPORTED_BURSTS);
            summary.bursts = self.scan_pool.run(shard.collection, ScanPriority::Low, find_bursts).await?;
        }
        Ok(summary)
    }
}
