//! Measures the peak resident memory of a cluster's nodes.

use anyhow::{Context, Result};
use docent_chaos::test_cluster::{MemberProcess, TestCluster};

fn process_id(member: &MemberProcess) -> Result<i32> {
    member.pid().with_context(|| format!("{} is not running", member.name))
}

/// Returns a member's peak resident memory in MiB, since it started or since [`reset_peaks`].
pub(crate) fn peak_mib(member: &MemberProcess) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process_id(member)?))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM")?;
    let kib: f64 = line.split_whitespace().next().and_then(|kib| kib.parse().ok()).context("VmHWM is not a number")?;
    Ok(kib / 1_024.0)
}

/// Returns the [`peak_mib`] of each node.
pub(crate) fn node_peaks(cluster: &TestCluster) -> Result<Vec<f64>> {
    cluster.nodes.iter().map(peak_mib).collect()
}

/// Lowers each node's recorded peak to its current resident memory, and returns those sizes in MiB.
pub(crate) fn reset_peaks(cluster: &TestCluster) -> Result<Vec<f64>> {
    for node in &cluster.nodes {
        // See `clear_refs` in proc(5).
        std::fs::write(format!("/proc/{}/clear_refs", process_id(node)?), "5")?;
    }
    node_peaks(cluster)
}
