//! Measures a cluster's CPU time by process, and the machine's unrelated load.

use anyhow::{Context, Result, ensure};
use docent_chaos::load::send_on_schedule;
use docent_chaos::test_cluster::{TestCluster, cpu_seconds};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The number of closed-loop clients, each of which sends its next query as soon as it has a response.
const CLIENTS: usize = 2;

/// The CPU time that each process has used since it started.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CpuUsage {
    /// CPU seconds per member, coordinators first. The last entry, `client`, covers all commands that have exited.
    pub(crate) seconds: Vec<(String, f64)>,
}

impl CpuUsage {
    /// Reads the current CPU time of every process. Fails if a member is not running.
    pub(crate) fn measure(cluster: &TestCluster) -> Result<CpuUsage> {
        let mut seconds = Vec::new();
        for member in cluster.coordinators.iter().chain(&cluster.nodes) {
            let pid = member.pid().with_context(|| format!("{} is not running", member.name))?;
            seconds.push((member.name.clone(), cpu_seconds(pid)?));
        }
        seconds.push(("client".to_owned(), exited_children_cpu_seconds()?));
        Ok(CpuUsage { seconds })
    }

    /// Returns the CPU time spent since `before` was measured.
    pub(crate) fn since(&self, before: &CpuUsage) -> CpuUsage {
        let both = self.seconds.iter().zip(&before.seconds);
        CpuUsage { seconds: both.map(|((name, now), (_, then))| (name.clone(), now - then)).collect() }
    }

    /// Returns the CPU seconds of all processes, including the client.
    pub(crate) fn total_seconds(&self) -> f64 {
        self.seconds.iter().map(|(_, seconds)| seconds).sum()
    }

    /// Returns the CPU seconds of the cluster's members, excluding the client.
    pub(crate) fn member_seconds(&self) -> f64 {
        self.seconds.iter().filter(|(name, _)| name != "client").map(|(_, seconds)| seconds).sum()
    }

    /// Formats the CPU seconds per process, as in `node-1 3.2, client 1.5`.
    pub(crate) fn format_by_process(&self) -> String {
        self.seconds.iter().map(|(name, seconds)| format!("{name} {seconds:.1}")).collect::<Vec<_>>().join(", ")
    }
}

/// Returns the CPU seconds of the child processes that have exited and been waited for, which are the CLI runs. They
/// are in fields 16 and 17 of `/proc/self/stat`.
fn exited_children_cpu_seconds() -> Result<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let after_name = stat.rsplit(')').next().context("malformed stat")?;
    let ticks: u64 = after_name.split_whitespace().skip(13).take(2).map(|t| t.parse::<u64>().unwrap_or(0)).sum();
    Ok(ticks as f64 / 100.0)
}

/// Returns the one-minute load average. Benchmarks print it because results from a busy machine are less reliable.
pub(crate) fn load_average() -> String {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().unwrap_or("unknown").to_owned()
}

/// Returns the median, or NaN for an empty slice. For an even count it is the mean of the two middle values, because
/// picking either one would bias the result.
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let value_at = |index: usize| sorted.get(index).copied().unwrap_or(f64::NAN);
    (value_at(sorted.len().saturating_sub(1) / 2) + value_at(sorted.len() / 2)) / 2.0
}

/// Returns the minimum and the maximum of non-negative values.
pub(crate) fn min_and_max(values: &[f64]) -> (f64, f64) {
    let min = values.iter().copied().fold(f64::INFINITY, f64::min);
    let max = values.iter().copied().fold(0.0, f64::max);
    (min, max)
}

/// Returns the CPU milliseconds per query, summed over all members, under closed-loop load.
pub(crate) fn measure_cpu_ms(
    cluster: &TestCluster,
    duration: Duration,
    send_query: impl Fn(usize) -> Result<()> + Sync,
) -> Result<f64> {
    let before = CpuUsage::measure(cluster)?;
    let end = Instant::now() + duration;
    let next_number = AtomicUsize::new(0);
    let next_request = || {
        let now = Instant::now();
        (now < end).then(|| (next_number.fetch_add(1, Ordering::Relaxed), now))
    };
    let load = send_on_schedule(CLIENTS, next_request, send_query)?;
    let cpu_seconds = CpuUsage::measure(cluster)?.since(&before).member_seconds();
    ensure!(load.failures.is_empty(), "a query failed: {}", load.failures[0]);
    Ok(cpu_seconds / load.latencies.len() as f64 * 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costs_are_differences_by_process() {
        let cost = |a: f64, b: f64| CpuUsage { seconds: vec![("node-1".to_owned(), a), ("client".to_owned(), b)] };
        let spent = cost(5.0, 2.0).since(&cost(1.0, 0.5));
        assert_eq!(
            (spent.total_seconds(), spent.member_seconds(), spent.format_by_process().as_str()),
            (5.5, 4.0, "node-1 4.0, client 1.5")
        );
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[5.0, 1.0, 2.0, 9.0]), 3.5);
        assert!(median(&[]).is_nan());
    }
}
