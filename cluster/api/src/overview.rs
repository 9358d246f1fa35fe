//! The overview of the cluster: its health, the amount of data, the recent traffic and the live model.

use crate::cluster::Cluster;
use crate::models::Model;
use docent_types::traffic::{DurationHistogram, TRAFFIC_INTERVAL_MS, TrafficCounts, TrafficHistory, history_start_ms};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The figures of the whole cluster, which the responding node has collected from all nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Overview {
    /// Time at which the figures were collected, in milliseconds since 1970.
    pub measured_at_ms: i64,
    /// Milliseconds since the coordinators last confirmed the node's copy of the cluster metadata, from which `cluster`
    /// and `live_model` come. It is `null` if they have not since the node started.
    pub metadata_age_ms: Option<u64>,
    pub cluster: Cluster,
    /// Ids of the nodes that did not respond within a second. Their requests are missing from `traffic`.
    pub unreachable_nodes: Vec<u64>,
    /// The model that serves queries, or `null` if there is none.
    pub live_model: Option<Model>,
    pub counts: DataCounts,
    pub traffic: Traffic,
}

/// The amount of stored data. It follows writes within seconds, and more slowly during a large import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataCounts {
    /// Number of users who have events.
    pub users: u64,
    /// Number of items that are neither deleted nor taken down.
    pub items: u64,
    /// Number of stored events.
    pub events: u64,
    /// Time of the oldest count of a shard, in milliseconds since 1970, or `null` if all shards are missing.
    pub counted_at_ms: Option<i64>,
    /// Shards that the numbers leave out, because their leader did not respond or has not counted them yet.
    pub missing_shards: Vec<String>,
}

/// The requests of the last fifteen minutes. Nodes keep them in memory, so a restart loses that node's share.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Traffic {
    /// Length of an interval in milliseconds.
    pub interval_ms: i64,
    /// Consecutive intervals, oldest first. The last one has not ended yet.
    pub intervals: Vec<TrafficFigures>,
    /// All intervals together.
    pub total: TrafficFigures,
}

impl Traffic {
    /// Presents the intervals of `history` that are recent at the time `now_ms`, and fills the gaps between them.
    pub fn new(history: &TrafficHistory, now_ms: i64) -> Traffic {
        let first_start_ms = history_start_ms(now_ms);
        let no_traffic = TrafficCounts::default();
        let mut total = TrafficCounts::default();
        let mut intervals = Vec::new();
        for start_ms in (first_start_ms..=now_ms).step_by(TRAFFIC_INTERVAL_MS as usize) {
            let counts = history.get(&start_ms).unwrap_or(&no_traffic);
            total.add(counts);
            intervals.push(TrafficFigures::new(counts, start_ms, (now_ms + 1).min(start_ms + TRAFFIC_INTERVAL_MS)));
        }
        let total = TrafficFigures::new(&total, first_start_ms, now_ms + 1);
        Traffic { interval_ms: TRAFFIC_INTERVAL_MS, intervals, total }
    }
}

/// The requests that ended in one period. Those that were refused for their key or could not be decoded are left out.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TrafficFigures {
    /// Start of the period, in milliseconds since 1970.
    pub start_ms: i64,
    /// Length of the period in milliseconds, at least 1.
    pub duration_ms: i64,
    /// Number of requests for lists of items, without previews. A batch counts once.
    pub queries: u64,
    /// Number of requests that change something.
    pub writes: u64,
    /// Number of events that were stored.
    pub events: u64,
    /// Number of queries and writes that failed through the cluster's fault, including overload.
    pub errors: u64,
    /// Number of queries and writes that failed through the caller's fault.
    pub rejected: u64,
    /// Duration of the successful queries, or `null` if there were none.
    pub latency: Option<DurationQuantiles>,
    /// Time from the acknowledgement of a write until queries reflected it, or `null` if no write was sampled. Writes
    /// are sampled for fifteen minutes after each overview, and always while the recommendation store is on.
    pub freshness: Option<DurationQuantiles>,
}

impl TrafficFigures {
    fn new(counts: &TrafficCounts, start_ms: i64, end_ms: i64) -> TrafficFigures {
        TrafficFigures {
            start_ms,
            duration_ms: end_ms - start_ms,
            queries: counts.queries,
            writes: counts.writes,
            events: counts.events,
            errors: counts.errors,
            rejected: counts.rejected,
            latency: DurationQuantiles::from_histogram(&counts.latency),
            freshness: DurationQuantiles::from_histogram(&counts.freshness),
        }
    }
}

/// The median and the 95th and 99th percentiles in milliseconds, each accurate to 5 %.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct DurationQuantiles {
    pub p50_ms: f64,
    pub p95_ms: f64,
    pub p99_ms: f64,
}

impl DurationQuantiles {
    fn from_histogram(histogram: &DurationHistogram) -> Option<DurationQuantiles> {
        Some(DurationQuantiles {
            p50_ms: histogram.quantile_ms(0.5)?,
            p95_ms: histogram.quantile_ms(0.95)?,
            p99_ms: histogram.quantile_ms(0.99)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_has_every_interval_of_the_last_fifteen_minutes_and_no_other() {
        let one_query = TrafficCounts { queries: 1, ..TrafficCounts::default() };
        let history = [100_000, 110_000, 1_000_000, 1_010_000].map(|start_ms| (start_ms, one_query.clone())).into();
        let traffic = Traffic::new(&history, 1_002_499);

        let summaries: Vec<_> =
            traffic.intervals.iter().map(|figures| (figures.start_ms, figures.duration_ms, figures.queries)).collect();
        assert_eq!(summaries[..2], [(110_000, 10_000, 1), (120_000, 10_000, 0)]);
        assert_eq!(summaries[89..], [(1_000_000, 2_500, 1)]);
        assert_eq!((traffic.total.queries, traffic.total.duration_ms), (2, 892_500));
    }
}
