//! The user shard's part of an item's audience: the queries of eligible users, and the check of their eligibility.
//!
//! The leader serves both, so that every acknowledged opt-out applies. Histories and queries bypass the caches, in
//! which a scan of all users would displace the active ones.

use crate::queries::listing::{check_owns_position, list_scope};
use crate::queries::user_query::UserQueryService;
use crate::replicas::local_replica::LocalReplicas;
use crate::replicas::long_reads::read_blocking_at_leader;
use docent_feedback::audience::{AudienceEligibility, ScannedUser};
use docent_proto::internal::audience::{AudienceScanPage, AudienceScanRequest};
use docent_runtime::{BlockingExecutor, Deadline};
use docent_types::{ItemId, Result, ShardId, UserId};
use std::collections::BTreeSet;

/// Reads audiences from the user shards that this node leads.
pub(crate) struct AudienceReader<'a> {
    pub(crate) replicas: &'a LocalReplicas,
    pub(crate) user_queries: UserQueryService,
    pub(crate) threads: BlockingExecutor,
}

impl AudienceReader<'_> {
    /// Reads a page of users, and builds the queries of those who are eligible.
    pub(crate) async fn scan(&self, request: AudienceScanRequest, deadline: Deadline) -> Result<AudienceScanPage> {
        let AudienceScanRequest { page, item_id, version } = request;
        let (replica, users) = self.replicas.user_replica(page.shard)?;
        check_owns_position(&replica, &page)?;
        let end_slot = replica.slots.end;
        let item_ids = self.with_other_variants(item_id, deadline).await?;
        let user_queries = self.user_queries.clone();
        let machine = users.machine;
        let scanned = read_blocking_at_leader(&replica, self.threads, deadline, move |view| {
            let schema = user_queries.schema();
            let interpretation = user_queries.event_interpretation(&schema);
            let eligibility = AudienceEligibility { shard: &machine, view, item_ids: &item_ids, interpretation };
            eligibility.scan(list_scope(&page, end_slot))
        })
        .await?;

        let scanned_users = scanned.entries.len() as u64;
        let mut candidates = Vec::new();
        for ScannedUser { user_id, history } in scanned.entries {
            let Some(history) = history else { continue };
            let vector = self.user_queries.stored_vector(&replica, &users, &user_id, version)?;
            candidates.extend(self.user_queries.audience_candidate(user_id, history, vector, version, deadline).await?);
            // Fold-in runs on a serving thread, where other requests must not wait for a whole page.
            tokio::task::yield_now().await;
        }
        let default_score = self.user_queries.default_score(version)?;
        Ok(AudienceScanPage { candidates, scanned_users, next: scanned.next, default_score })
    }

    /// Returns an item together with the other variants of its product.
    async fn with_other_variants(&self, item_id: ItemId, deadline: Deadline) -> Result<BTreeSet<ItemId>> {
        let mut item_ids = BTreeSet::new();
        if let Some(attribute) = &self.user_queries.schema().product_attribute {
            let directory = self.user_queries.collection.product_directories.wait_for(attribute, deadline).await?;
            item_ids.extend(directory.all_variant_ids(&directory.product_id(&item_id)));
        }
        item_ids.insert(item_id);
        Ok(item_ids)
    }

    /// Returns those of a shard's `user_ids` who are eligible for the item's audience now.
    pub(crate) async fn eligible_users(
        &self,
        shard: ShardId,
        item_id: ItemId,
        user_ids: Vec<UserId>,
        deadline: Deadline,
    ) -> Result<Vec<UserId>> {
        let (replica, users) = self.replicas.user_replica(shard)?;
        let item_ids = self.with_other_variants(item_id, deadline).await?;
        let user_queries = self.user_queries.clone();
        read_blocking_at_leader(&replica, self.threads, deadline, move |view| {
            let schema = user_queries.schema();
            let interpretation = user_queries.event_interpretation(&schema);
            let eligibility = AudienceEligibility { shard: &users.machine, view, item_ids: &item_ids, interpretation };
            let mut eligible_ids = Vec::new();
            for user_id in user_ids {
                if eligibility.history_if_eligible(&user_id)?.is_some() {
                    eligible_ids.push(user_id);
                }
            }
            Ok(eligible_ids)
        })
        .await
    }
}
