//! Probes which check that replicas have identical state, that replica moves finish, and that the cluster metadata
//! never goes backwards.

use super::helpers::{
    cluster_options, import_generated, like_event, put_until_acked, seed_events, train_ials, with_write_load,
};
use super::{ProbeInput, ProbeResult, ProbeViolation};
use crate::client::NodeClient;
use crate::test_cluster::{TestCluster, TestClusterOptions};
use anyhow::{Context, Result, ensure};
use docent_checker::check::CheckerKind;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The pause between polls of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time-out for moving a small shard; many times the expected duration.
const MOVE_TIMEOUT: Duration = Duration::from_secs(40);

/// Reports replicas that differ according to `docent verify`. Retries if a replica gives no digest.
fn find_divergences(cluster: &TestCluster) -> ProbeResult {
    let start = Instant::now();
    loop {
        let output = cluster.run_cli_unchecked(&["verify", "--output", "json"])?;
        let report: Value = serde_json::from_slice(&output.stdout).context("verify printed no JSON")?;
        let shards = report["shards"].as_array().context("verify has no shards")?;

        let mut violations = Vec::new();
        let mut has_all_digests = !shards.is_empty();
        for shard in shards {
            for replica in shard["replicas"].as_array().into_iter().flatten() {
                has_all_digests &= replica["error"].is_null() || shard["is_consistent"] == true;
                if replica["is_divergent"] == true {
                    let description =
                        format!("shard {}: the replica on node {} diverges", shard["shard"], replica["node"]);
                    violations.push(ProbeViolation::new(CheckerKind::Replicas, description));
                }
            }
        }
        if !violations.is_empty() || has_all_digests {
            return Ok(violations);
        }
        ensure!(start.elapsed() < MOVE_TIMEOUT, "the replicas cannot be compared: {report}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Checks that all replicas reach the same state under writes from many concurrent clients.
pub(super) fn digests(input: &ProbeInput) -> ProbeResult {
    let mut cluster = TestCluster::start(&cluster_options(&input.binary))?;
    with_write_load(&mut cluster, "digest", 16, |_| {
        std::thread::sleep(Duration::from_secs(3));
        Ok(())
    })?;
    find_divergences(&cluster)
}

/// Checks that a replica restored from a Raft snapshot equals the others, including its blocks and the event ids used
/// for deduplication.
pub(super) fn snapshot(input: &ProbeInput) -> ProbeResult {
    let node_settings = "raft.snapshot_entries = 60\nraft.purge_margin_entries = 0\nraft.catch_up_bytes_max = 0\nraft.compaction_interval_ms = 300";
    let mut cluster = TestCluster::start(&TestClusterOptions {
        node_settings: node_settings.to_owned(),
        user_shards: 2,
        ..cluster_options(&input.binary)
    })?;
    cluster.nodes[2].kill()?;
    let first: Vec<Value> = (0..60).map(|n| like_event(&format!("first-{n}"), &format!("u{n}"), "i0")).collect();
    let client = NodeClient::with_timeout(&cluster.nodes[0].query_addr, MOVE_TIMEOUT);
    seed_events(&client, &first)?;
    for n in 0..60 {
        put_until_acked(&client, &format!("/v1/users/u{n}/blocks"), &json!({ "item_ids": ["i1", format!("i{n}")] }))?;
    }
    with_write_load(&mut cluster, "snapshot", 12, |_| {
        // Write for long enough that the logs are purged beyond the dead node's last entry.
        std::thread::sleep(Duration::from_secs(4));
        Ok(())
    })?;
    cluster.nodes[2].start()?;
    cluster.wait_ready(Duration::from_secs(60))?;
    find_divergences(&cluster)
}

fn cluster_status(client: &NodeClient) -> Result<Value> {
    let (status, body) = client.get("/v1/cluster")?;
    ensure!(status == 200, "/v1/cluster returned {status}");
    Ok(body)
}

fn find_shard<'a>(state: &'a Value, id: &str) -> Result<&'a Value> {
    let shards = state["shards"].as_array().context("no shards")?;
    shards.iter().find(|shard| shard["id"] == id).with_context(|| format!("no shard {id}"))
}

/// Returns the ids of the nodes that host a replica of the shard.
fn shard_nodes(state: &Value, id: &str) -> Result<BTreeSet<u64>> {
    let nodes = find_shard(state, id)?["nodes"].as_array().context("no nodes")?;
    Ok(nodes.iter().filter_map(Value::as_u64).collect())
}

fn replica_ids(shard: &Value) -> BTreeSet<u64> {
    let replicas = shard["replicas"].as_array().map(Vec::as_slice).unwrap_or_default();
    replicas.iter().filter_map(|replica| replica["id"].as_u64()).collect()
}

/// Moves a replica back and forth, and checks that every move finishes and creates a replica with a new id.
pub(super) fn moves(input: &ProbeInput) -> ProbeResult {
    let options = TestClusterOptions {
        nodes: 4,
        coordinator_settings: "auto_balance = false".to_owned(),
        ..cluster_options(&input.binary)
    };
    let cluster = TestCluster::start(&options)?;
    let client = cluster.client(0);
    let id = "users/1";
    seed_events(&client, &(0..60).map(|n| like_event(&format!("e-{n}"), &format!("u{n}"), "i0")).collect::<Vec<_>>())?;
    let state = cluster_status(&client)?;
    let hosting_nodes = shard_nodes(&state, id)?;
    let mut node_ids = state["nodes"].as_array().context("no nodes")?.iter().filter_map(|node| node["id"].as_u64());
    let to = node_ids.find(|node| !hosting_nodes.contains(node)).context("every node already hosts the shard")?;
    let from = *hosting_nodes.first().context("no node hosts the shard")?;
    let mut known_ids = replica_ids(find_shard(&state, id)?);
    for (from, to) in [(from, to), (to, from), (from, to)] {
        cluster.run_cli(&["shards", "move", id, "--from", &from.to_string(), "--to", &to.to_string()])?;
        let start = Instant::now();
        let state = loop {
            let state = cluster_status(&client)?;
            let nodes = shard_nodes(&state, id)?;
            if find_shard(&state, id)?["move"].is_null() && nodes.contains(&to) && !nodes.contains(&from) {
                break state;
            }
            if start.elapsed() > MOVE_TIMEOUT {
                let description =
                    format!("the move of {id} from node {from} to {to} has not ended after {MOVE_TIMEOUT:?}");
                return Ok(vec![ProbeViolation::new(CheckerKind::Liveness, description)]);
            }
            std::thread::sleep(POLL_INTERVAL);
        };
        let now = replica_ids(find_shard(&state, id)?);
        let new_id_count = now.iter().filter(|id| !known_ids.contains(id)).count();
        if new_id_count != 1 {
            let description = format!("a move of {id} created {new_id_count} new replica ids instead of one");
            return Ok(vec![ProbeViolation::new(CheckerKind::Raft, description)]);
        }
        known_ids.extend(now);
    }
    Ok(Vec::new())
}

/// Checks that a replica which has lost acknowledged entries is replaced, so that it cannot vote under its old id.
///
/// The simulation rarely shows this fault, because a snapshot or a new leader soon brings the entries back.
pub(super) fn stale_data_dir(input: &ProbeInput) -> ProbeResult {
    let mut cluster = TestCluster::start(&TestClusterOptions { user_shards: 1, ..cluster_options(&input.binary) })?;
    let client = cluster.client(0);
    let id = "users/0";
    cluster.nodes[2].copy_data()?;
    with_write_load(&mut cluster, "stale", 4, |_| {
        // Write for long enough that the leader reports to the coordinators what each replica has acknowledged.
        std::thread::sleep(Duration::from_secs(4));
        Ok(())
    })?;
    let old_ids = replica_ids(find_shard(&cluster_status(&client)?, id)?);

    cluster.nodes[2].kill()?;
    ensure!(cluster.nodes[2].restore_data()?, "the copy of the data directory is missing");
    cluster.nodes[2].start()?;
    let start = Instant::now();
    while replica_ids(find_shard(&cluster_status(&client)?, id)?).is_subset(&old_ids) {
        if start.elapsed() > MOVE_TIMEOUT {
            let description = format!("a replica of {id} lost acknowledged entries and was not replaced");
            return Ok(vec![ProbeViolation::new(CheckerKind::Raft, description)]);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    find_divergences(&cluster)
}

/// Checks that nodes do not revert to an older model when the only reachable coordinator has missed an activation.
pub(super) fn lagging_coordinator(input: &ProbeInput) -> ProbeResult {
    use nix::sys::signal::Signal;
    let mut cluster = TestCluster::start(&cluster_options(&input.binary))?;
    import_generated(&cluster, 300, 200, 8_000)?;
    train_ials(&cluster, 8, 2, 1)?;
    let lagging = (input.round as usize) % 3;
    cluster.coordinators[lagging].signal(Signal::SIGSTOP)?;
    // If the paused coordinator was the leader, training fails until another has been elected.
    let start = Instant::now();
    while train_ials(&cluster, 8, 2, 2).is_err() {
        ensure!(start.elapsed() < MOVE_TIMEOUT, "training keeps failing while one of three coordinators is paused");
    }
    let version = |cluster: &TestCluster, node: usize| -> Result<u64> {
        cluster.client(node).recommend("1", 3)?["model"]["version"]
            .as_u64()
            .context("the response has no model version")
    };
    let newest = (0..3).map(|node| version(&cluster, node)).collect::<Result<Vec<_>>>()?;
    for other in (0..3).filter(|other| *other != lagging) {
        cluster.coordinators[other].kill()?;
    }
    cluster.coordinators[lagging].signal(Signal::SIGCONT)?;
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(8) {
        for (node, newest) in newest.iter().enumerate() {
            let now = version(&cluster, node)?;
            if now < *newest {
                let description =
                    format!("node {} answered with version {newest} and then with version {now}", node + 1);
                return Ok(vec![ProbeViolation::new(CheckerKind::Sessions, description)]);
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(Vec::new())
}
