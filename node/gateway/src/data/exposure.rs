//! Gathers from all item shards what lists have shown, for `docent data-quality` and the metrics.

mod daily_figures;
mod degradation;

use crate::Gateway;
use crate::routing::concurrent::join_all;
use crate::routing::router::RetryPolicy;
use docent_api::data_quality::ExposureDay;
use docent_proto::internal::exposure::ExposureSummary;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_types::burst::SuspectedBurst;
use docent_types::health::{HealthProblem, HealthProblemKind};
use docent_types::{DAY_MS, Error, Keyspace, Result, ShardId};
use futures::future::BoxFuture;

pub use daily_figures::CORE_PERCENT;

/// What the lists of a collection have shown.
#[derive(Clone, Debug)]
pub struct ExposureReport {
    /// True if there are enough showings and clicks for lists to learn from them.
    pub is_exposure_known: bool,
    /// Oldest first. Empty if a shard is missing, because a part of the catalog would look like narrow lists.
    pub days: Vec<ExposureDay>,
    /// The day that stands for the present, if anything was shown lately.
    pub current_day: Option<ExposureDay>,
    /// Largest first.
    pub bursts: Vec<SuspectedBurst>,
    pub missing_shards: Vec<(ShardId, Error)>,
    /// The signs that lists have become worse.
    pub problems: Vec<HealthProblem>,
}

impl ExposureReport {
    /// Asks the leader of each item shard, and keeps the problems for this node's status.
    pub fn gather(gateway: &Gateway, with_bursts: bool) -> BoxFuture<'_, ExposureReport> {
        Box::pin(async move {
            let shards: Vec<ShardId> =
                gateway.routing_collection().shards_in_keyspace(Keyspace::Items).map(|shard| shard.id).collect();
            let deadline = gateway.write_deadline();
            let mut fetches = Vec::new();
            for shard in &shards {
                fetches.push(fetch_summary(gateway, *shard, with_bursts, deadline));
            }
            let results = join_all(fetches).await;

            let mut total = ExposureSummary::default();
            let mut missing_shards = Vec::new();
            for (shard, result) in shards.into_iter().zip(results) {
                match result {
                    Ok(summary) => total.merge(summary),
                    Err(error) => missing_shards.push((shard, error)),
                }
            }
            let days = if missing_shards.is_empty() { daily_figures::from_sums(&total.days) } else { Vec::new() };
            if missing_shards.is_empty() {
                *gateway.list_problems().lock() = find_problems(gateway, &total);
            }
            ExposureReport {
                problems: gateway.list_problems().lock().clone(),
                is_exposure_known: total.is_exposure_known,
                current_day: daily_figures::current_day(&days, gateway.clock().now_ms()).cloned(),
                days,
                bursts: total.bursts,
                missing_shards,
            }
        })
    }
}

fn find_problems(gateway: &Gateway, summary: &ExposureSummary) -> Vec<HealthProblem> {
    let collection = gateway.collection();
    let today = gateway.clock().now_ms().div_euclid(DAY_MS) as i32;
    let findings = [
        (HealthProblemKind::FirstPlaceTaken, degradation::first_place_takeover(&summary.days, today)),
        (
            HealthProblemKind::GoalDeclined,
            collection.live.and_then(|live| degradation::goal_decline(&summary.versions, live)),
        ),
    ];
    let mut problems = Vec::new();
    for (kind, message) in findings {
        let Some(message) = message else { continue };
        problems.push(HealthProblem { kind, collection: Some(collection.id), shard: None, member: None, message });
    }
    problems
}

async fn fetch_summary(
    gateway: &Gateway,
    shard: ShardId,
    with_bursts: bool,
    deadline: Deadline,
) -> Result<ExposureSummary> {
    let request = ShardRequest::SummarizeExposure { shard, with_bursts };
    match gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
        ShardResponse::ExposureSummary(summary) => Ok(summary),
        _ => Err(unexpected_shard_response(shard)),
    }
}
