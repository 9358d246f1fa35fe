//! The kinds of traffic whose cost `docent-bench scale` measures. They use only the API of 0.1.0.

mod closed_loop;
mod exact_overlap;

pub(crate) use exact_overlap::measure_exact_overlap;

use crate::cpu_usage::CpuUsage;
use crate::failover::election_timers::EtcdTimers;
use crate::failover::etcd::EtcdCluster;
use anyhow::Result;
use clap::ValueEnum;
use closed_loop::ClosedLoopLoad;
use docent_chaos::percentiles::Percentiles;
use docent_chaos::test_cluster::TestCluster;
use std::time::Duration;

/// The item attribute that the filters use. Its values are spread evenly from 0 to 99.
pub(crate) const FILTER_ATTRIBUTE: &str = "bucket";
const USUAL_CLIENTS: usize = 16;
const OVERLOAD_CLIENTS: usize = 1_000;
/// The number of users who repeat their requests. The warm-up covers all of them.
const REPEATING_USERS: usize = 200;
const WARM_UP_REQUESTS: usize = 400;
const MAX_WARM_UP_DURATION: Duration = Duration::from_secs(30);
/// The defaults of etcd.
const ETCD_TIMERS: EtcdTimers = EtcdTimers { heartbeat: 100, election_ticks: 10 };

/// A kind of traffic. Unless it says otherwise, 16 clients send it to the first node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TrafficKind {
    /// Lists from all nodes: the cost with two clients, and the latency at --rate
    Light,
    /// The popular list
    Popular,
    /// Personal lists that are not cached, because no user is queried twice
    Uncached,
    /// Personal lists of the same 200 users
    Repeated,
    /// Uncached lists with a filter that passes half of the items
    Filter50,
    /// The same with a tenth
    Filter10,
    /// The same with a hundredth
    Filter1,
    /// Uncached lists for 1,000 clients
    Overload,
    /// One event in each request
    Event,
    /// The same from 1,000 clients
    EventOverload,
    /// One put in each request to the leader of a three-member etcd
    Etcd,
}

/// What a row has measured. Only full lists that are not degraded, and accepted writes, are good responses.
#[derive(Clone, Copy)]
pub(crate) struct RowFigures {
    /// The CPU time of all members for each good response.
    pub(crate) cpu_ms: f64,
    pub(crate) good_per_second: f64,
    pub(crate) p99_ms: f64,
}

impl TrafficKind {
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Returns the percentage of the items that the row's filter passes.
    pub(crate) fn filter_percent(self) -> Option<u32> {
        match self {
            TrafficKind::Filter50 => Some(50),
            TrafficKind::Filter10 => Some(10),
            TrafficKind::Filter1 => Some(1),
            _ => None,
        }
    }

    /// Returns true if the row needs users whom no other row has queried.
    pub(crate) fn needs_new_users(self) -> bool {
        matches!(self, TrafficKind::Light | TrafficKind::Uncached | TrafficKind::Overload)
            || self.filter_percent().is_some()
    }

    pub(crate) fn is_overload(self) -> bool {
        matches!(self, TrafficKind::Overload | TrafficKind::EventOverload)
    }

    /// Returns the row with which this one is compared.
    pub(crate) fn baseline(self) -> Option<TrafficKind> {
        match self {
            TrafficKind::Repeated => Some(TrafficKind::Popular),
            TrafficKind::Filter50 | TrafficKind::Filter10 | TrafficKind::Filter1 | TrafficKind::Overload => {
                Some(TrafficKind::Uncached)
            }
            TrafficKind::Event => Some(TrafficKind::Etcd),
            TrafficKind::EventOverload => Some(TrafficKind::Event),
            TrafficKind::Light | TrafficKind::Popular | TrafficKind::Uncached | TrafficKind::Etcd => None,
        }
    }

    fn build_body(self, number: usize, users: &[String], items: &[String]) -> String {
        let user_index = if self == TrafficKind::Repeated { number % REPEATING_USERS } else { number };
        let user = &users[user_index % users.len()];
        if let Some(percent) = self.filter_percent() {
            return format!(r#"{{"user_id":"{user}","n":10,"filter":"{FILTER_ATTRIBUTE} < {percent}"}}"#);
        }
        match self {
            TrafficKind::Popular => r#"{"list":"popular","n":10}"#.to_owned(),
            TrafficKind::Event | TrafficKind::EventOverload => {
                let item = &items[number % items.len()];
                let ids = format!(r#""event_id":"{self:?}{number}","user_id":"{user}","item_id":"{item}""#);
                format!(r#"{{"events":[{{{ids},"type":"view"}}]}}"#)
            }
            _ => format!(r#"{{"user_id":"{user}","n":10}}"#),
        }
    }
}

/// Measures a row of lists or events. One that needs new users ends early when it has queried all of `users`.
pub(crate) fn measure_docent(
    cluster: &TestCluster,
    row: TrafficKind,
    users: &[String],
    items: &[String],
    duration: Duration,
) -> Result<RowFigures> {
    let is_event = matches!(row, TrafficKind::Event | TrafficKind::EventOverload);
    let load = ClosedLoopLoad {
        addr: &cluster.nodes[0].query_addr,
        path: if is_event { "/v1/events" } else { "/v1/recommend" },
        client_count: if row.is_overload() { OVERLOAD_CLIENTS } else { USUAL_CLIENTS },
        build_body: &|number| row.build_body(number, users, items),
        is_good: if is_event { is_accepted_event } else { is_full_list },
    };
    let max_requests = if row.needs_new_users() { users.len() } else { usize::MAX };
    measure(&load, max_requests, duration, &|| Ok(CpuUsage::measure(cluster)?.member_seconds()))
}

/// Starts etcd, and measures puts of about the size of an event.
pub(crate) fn measure_etcd(duration: Duration) -> Result<RowFigures> {
    let etcd = EtcdCluster::start(ETCD_TIMERS)?;
    let addresses = etcd.addresses();
    let value = "abcd".repeat(32);
    let load = ClosedLoopLoad {
        addr: &addresses[etcd.leader()?],
        path: "/v3/kv/put",
        client_count: USUAL_CLIENTS,
        // Sixteen digits are valid base64, which etcd requires.
        build_body: &|number| format!(r#"{{"key":"{number:016}","value":"{value}"}}"#),
        is_good: |response| response.contains("revision"),
    };
    measure(&load, usize::MAX, duration, &|| etcd.cpu_seconds())
}

fn is_accepted_event(response: &str) -> bool {
    response.contains(r#""accepted""#)
}

fn is_full_list(response: &str) -> bool {
    response.contains(r#""degraded":[]"#) && response.matches(r#""score":"#).count() == 10
}

fn measure(
    load: &ClosedLoopLoad<'_>,
    max_requests: usize,
    duration: Duration,
    cpu_seconds: &dyn Fn() -> Result<f64>,
) -> Result<RowFigures> {
    let warm_up_count = WARM_UP_REQUESTS.min(max_requests / 4);
    let warm_up = ClosedLoopLoad { client_count: USUAL_CLIENTS, ..*load };
    warm_up.run(0..warm_up_count, MAX_WARM_UP_DURATION)?;

    let seconds_before = cpu_seconds()?;
    let result = load.run(warm_up_count..max_requests, duration)?;
    let spent_seconds = cpu_seconds()? - seconds_before;
    let good_count = result.latencies_ms.len();
    if let Some(example) = &result.first_bad_response {
        println!("  the next row had {good_count} good responses and {} others: {example:.200}", result.bad_count);
    }
    if warm_up_count + good_count + result.bad_count == max_requests {
        println!("  the next row ended early, after all its {max_requests} users; with fewer --rows, each gets more");
    }
    Ok(RowFigures {
        cpu_ms: spent_seconds / good_count as f64 * 1e3,
        good_per_second: result.good_per_second,
        p99_ms: Percentiles::new(result.latencies_ms).quantile(0.99),
    })
}
