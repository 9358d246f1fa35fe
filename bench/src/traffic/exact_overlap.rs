//! Compares filtered lists with those of nodes that search all embeddings exactly.

use super::{FILTER_ATTRIBUTE, TrafficKind};
use anyhow::{Result, ensure};
use docent_chaos::client::item_ids;
use docent_chaos::jobs;
use docent_chaos::test_cluster::TestCluster;
use serde_json::json;
use std::time::Duration;

const COMPARED_USERS: usize = 200;
const LIST_LEN: usize = 10;
/// A node loads the model before it is ready, which takes minutes for a large one on a busy machine.
const RESTART_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns each of the `rows` that has a filter, with the share of its items that exact search returns too.
///
/// The nodes are restarted with `serving.engine = "exact"`, and stay so.
pub(crate) fn measure_exact_overlap(
    cluster: &mut TestCluster,
    rows: &[TrafficKind],
    users: &[String],
) -> Result<Vec<(TrafficKind, f64)>> {
    let mut usual_results = Vec::new();
    for &row in rows {
        if let Some(percent) = row.filter_percent() {
            usual_results.push((row, percent, fetch_lists(cluster, percent, users)?));
        }
    }

    for node in &mut cluster.nodes {
        node.terminate()?;
        node.environment.push(("DOCENT_NODE__SERVING__ENGINE".to_owned(), "exact".to_owned()));
        node.start()?;
    }
    cluster.wait_ready(RESTART_TIMEOUT)?;
    jobs::wait_until_idle(cluster)?;

    let mut overlaps = Vec::new();
    for (row, percent, usual_lists) in usual_results {
        let mut shared_count = 0;
        for (usual, exact) in usual_lists.iter().zip(fetch_lists(cluster, percent, users)?) {
            shared_count += usual.iter().filter(|id| exact.contains(id)).count();
        }
        overlaps.push((row, shared_count as f64 / (usual_lists.len() * LIST_LEN) as f64));
    }
    Ok(overlaps)
}

fn fetch_lists(cluster: &TestCluster, percent: u32, users: &[String]) -> Result<Vec<Vec<String>>> {
    let client = cluster.client(0);
    let filter = format!("{FILTER_ATTRIBUTE} < {percent}");
    let mut lists = Vec::new();
    for user in users.iter().take(COMPARED_USERS) {
        let request = json!({ "user_id": user, "n": LIST_LEN, "filter": filter, "deadline_ms": 10_000 });
        let response = client.recommend_with(request)?;
        ensure!(response["coverage"]["degraded"] == json!([]), "a list is degraded: {}", response["coverage"]);
        lists.push(item_ids(&response));
    }
    Ok(lists)
}
