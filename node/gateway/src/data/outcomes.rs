//! Sums the clicks and purchases per impression over all user shards, for clients and for the metrics.

use crate::data::recommendation_store::store_disabled_error;
use crate::gateway::Gateway;
use crate::routing::router::{RetryPolicy, unexpected_shard_response};
use crate::routing::splits::retry_after_splits;
use docent_api::operations::Operation;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_types::outcomes::{OutcomeGroupKey, OutcomeSums, OutcomesByGroup};
use docent_types::{Keyspace, Result};
use futures::future::try_join_all;
use std::time::Duration;

/// Time between updates of the gauges.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(10);

impl Gateway {
    /// Returns the start of the measured period in milliseconds since 1970, and the outcomes since then. During a
    /// traffic split the period starts with the split, so that both versions are measured over the same time.
    ///
    /// # Errors
    /// `Conflict` if the recommendation store is off. An error from any user shard fails the call, because a partial
    /// sum would be misleading.
    pub async fn outcomes(&self) -> Result<(i64, OutcomesByGroup)> {
        self.admit(Operation::GetOutcomes, retry_after_splits(|| self.count_outcomes())).await
    }

    async fn count_outcomes(&self) -> Result<(i64, OutcomesByGroup)> {
        let horizon_ms = self.retention_horizon_ms().ok_or_else(store_disabled_error)?;
        let view = self.metadata_view()?;
        let deadline = self.write_deadline();
        let since_ms = view.cluster_metadata.split.map_or(0, |split| split.since_ms);
        let counts = view.shards(Keyspace::Users).into_iter().map(|shard| async move {
            let request = ShardRequest::Outcomes { shard, tenant: self.tenant(), since_ms };
            match self.inner.router.call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                ShardResponse::Outcomes(outcomes) => Ok(outcomes),
                _ => Err(unexpected_shard_response(shard)),
            }
        });
        let mut total = OutcomesByGroup::new();
        for (group, sums) in try_join_all(counts).await?.into_iter().flatten() {
            *total.entry(group).or_default() += sums;
        }
        Ok((since_ms.max(horizon_ms), total))
    }

    /// Keeps the gauges up to date for the life of the node. Every node publishes the metrics of the whole cluster.
    pub async fn publish_outcomes(self) -> Result<()> {
        let mut published = OutcomesByGroup::new();
        loop {
            tokio::time::sleep(PUBLISH_INTERVAL).await; // The gauges are refreshed periodically.
            let outcomes = match self.count_outcomes().await {
                Ok((_, outcomes)) => outcomes,
                Err(_) if self.retention_horizon_ms().is_none() => OutcomesByGroup::new(),
                Err(error) => {
                    tracing::debug!(%error, "could not count outcomes; the gauges keep their previous values");
                    continue;
                }
            };
            // A gauge cannot be removed, so the gauges of a group that no longer exists are set to zero.
            for group in published.keys().filter(|group| !outcomes.contains_key(group)) {
                publish_gauges(group, &OutcomeSums::default());
            }
            for (group, sums) in &outcomes {
                publish_gauges(group, sums);
            }
            published = outcomes;
        }
    }
}

fn publish_gauges((version, scenario): &OutcomeGroupKey, sums: &OutcomeSums) {
    let group = [("version", version.to_string()), ("scenario", scenario.clone().unwrap_or_default())];
    metrics::gauge!("docent_outcome_impressions", &group).set(sums.impressions as f64);
    for (action, rate) in [("click", sums.clicks()), ("purchase", sums.purchases())] {
        for (stat, value) in [("rate", rate.rate), ("low", rate.low), ("high", rate.high)] {
            let labels = [group.clone(), [("action", action.to_owned()), ("stat", stat.to_owned())]].concat();
            metrics::gauge!("docent_outcome_ratio", &labels).set(value);
        }
    }
}
