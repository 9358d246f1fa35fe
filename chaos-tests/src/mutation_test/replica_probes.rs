//! Probes which check that replicas have identical state, that replica moves finish, and that the cluster metadata
//! never goes backwards.

use super::helpers::{cluster_options, like_event, put_until_acked, seed_events, with_write_load};
use super::{ProbeInput, ProbeResult, ProbeViolation};
use crate::client::NodeClient;
use crate::test_cluster::{TestCluster, TestClusterOptions};
use anyhow::{Context, Result, ensure};
use docent_trial::check::CheckerKind;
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
        let told: Value = serde_json::from_slice(&output.stdout).context("verify printed no JSON")?;
        let shards = told["shards"].as_array().context("verify has no shards")?;
        let replicas = || {
            let of = |shard: &'_ Value| shard["replicas"].as_array().cloned().unwrap_or_default();
            shards.iter().flat_map(move |shard| of(shard).into_iter().map(|replica| (shard["shard"].clone(), replica)))
        };
        let differ = replicas().filter(|(_, replica)| replica["is_divergent"] == true);
        let found: Vec<ProbeViolation> = differ
            .map(|(shard, replica)| {
                let what = format!("shard {shard}: the replica on node {} differs from the others", replica["node"]);
                ProbeViolation::new(CheckerKind::Replicas, what)
            })
            .collect();
        let is_told = !shards.is_empty() && replicas().all(|(_, replica)| replica["error"].is_null());
        if !found.is_empty() || is_told {
            return Ok(found);
        }
        ensure!(start.elapsed() < MOVE_TIMEOUT, "the replicas cannot be compared: {told}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Checks that all replicas reach the same state under writes from many concurrent clients.
pub(super) fn digests(subject: &ProbeInput) -> ProbeResult {
    let mut lab = TestCluster::start(&cluster_options(&subject.binary))?;
    with_write_load(&mut lab, "digest", 16, |_| {
        std::thread::sleep(Duration::from_secs(3)); // some load
        Ok(())
    })?;
    find_divergences(&lab)
}

/// Checks that a replica restored from a Raft snapshot equals the others, including its blocks and the event ids used
/// for deduplication.
pub(super) fn snapshot(subject: &ProbeInput) -> ProbeResult {
    let node_settings = "raft.snapshot_entries = 60\nraft.purge_margin_entries = 0\nraft.catch_up_bytes_max = 0\nraft.compaction_interval_ms = 300";
    let mut lab = TestCluster::start(&TestClusterOptions {
        node_settings: node_settings.to_owned(),
        user_shards: 2,
        ..cluster_options(&subject.binary)
    })?;
    lab.nodes[2].kill()?;
    let first: Vec<Value> = (0..60).map(|n| like_event(&format!("first-{n}"), &format!("u{n}"), "i0")).collect();
    let client = NodeClient::with_timeout(&lab.nodes[0].query_addr, MOVE_TIMEOUT);
    seed_events(&client, &first)?;
    for n in 0..60 {
        put_until_acked(&client, &format!("/v1/users/u{n}/blocks"), &json!({ "item_ids": ["i1", format!("i{n}")] }))?;
    }
    with_write_load(&mut lab, "snapshot", 12, |_| {
        std::thread::sleep(Duration::from_secs(4)); // enough for a purge beyond what the dead node has
        Ok(())
    })?;
    lab.nodes[2].start()?;
    lab.wait_ready(Duration::from_secs(60))?;
    find_divergences(&lab)
}

fn cluster_status(client: &NodeClient) -> Result<Value> {
    let (status, body) = client.get("/v1/cluster")?;
    ensure!(status == 200, "/v1/cluster answered {status}");
    Ok(body)
}

fn find_shard<'a>(state: &'a Value, id: &str) -> Result<&'a Value> {
    let shards = state["shards"].as_array().context("no shards")?;
    shards.iter().find(|shard| shard["id"] == id).with_context(|| format!("no shard {id}"))
}

fn replica_ids(shard: &Value) -> BTreeSet<u64> {
    let replicas = shard["replicas"].as_array().map(Vec::as_slice).unwrap_or_default();
    replicas.iter().filter_map(|replica| replica["id"].as_u64()).collect()
}

/// Moves a replica back and forth, and checks that every move finishes and creates a replica with a new id.
pub(super) fn moves(subject: &ProbeInput) -> ProbeResult {
    let options = TestClusterOptions {
        nodes: 4,
        coordinator_settings: "auto_balance = false".to_owned(),
        ..cluster_options(&subject.binary)
    };
    let cluster = TestCluster::start(&options)?;
    let client = cluster.client(0);
    let id = "users/1";
    seed_events(&client, &(0..60).map(|n| like_event(&format!("e-{n}"), &format!("u{n}"), "i0")).collect::<Vec<_>>())?;
    let state = cluster_status(&client)?;
    let at = |state: &Value| -> Result<BTreeSet<u64>> {
        let nodes = find_shard(state, id)?["nodes"].as_array().context("no nodes")?.clone();
        Ok(nodes.iter().filter_map(Value::as_u64).collect())
    };
    let taken = at(&state)?;
    let all = state["nodes"].as_array().context("no nodes")?.iter().filter_map(|node| node["id"].as_u64());
    let to = all.into_iter().find(|node| !taken.contains(node)).context("the shard is everywhere")?;
    let from = *taken.iter().next().context("the shard is nowhere")?;
    let mut known = replica_ids(find_shard(&state, id)?);
    for (from, to) in [(from, to), (to, from), (from, to)] {
        cluster.run_cli(&["shards", "move", id, "--from", &from.to_string(), "--to", &to.to_string()])?;
        let start = Instant::now();
        let state = loop {
            let state = cluster_status(&client)?;
            let nodes = at(&state)?;
            if find_shard(&state, id)?["move"].is_null() && nodes.contains(&to) && !nodes.contains(&from) {
                break state;
            }
            if start.elapsed() > MOVE_TIMEOUT {
                let what = format!("the move of {id} from node {from} to {to} has not ended after {MOVE_TIMEOUT:?}");
                return Ok(vec![ProbeViolation::new(CheckerKind::Liveness, what)]);
            }
            std::thread::sleep(POLL_INTERVAL);
        };
        let now = replica_ids(find_shard(&state, id)?);
        let fresh = now.iter().filter(|id| !known.contains(id)).count();
        if fresh != 1 {
            let what = format!("after a move of {id} there are {fresh} replicas with ids that were never there");
            return Ok(vec![ProbeViolation::new(CheckerKind::Raft, what)]);
        }
        known.extend(now);
    }
    Ok(Vec::new())
}

/// Checks that nodes do not revert to an older model when the only reachable coordinator has missed an activation.
pub(super) fn lagging_coordinator(subject: &ProbeInput) -> ProbeResult {
    use nix::sys::signal::Signal;
    let mut cluster = TestCluster::start(&cluster_options(&subject.binary))?;
    cluster.run_cli(&[
        "import",
        "generated",
        "--users",
        "300",
        "--items",
        "200",
        "--events",
        "8000",
        "--seed",
        "11",
    ])?;
    let train = |cluster: &TestCluster, seed: &str| {
        cluster
            .run_cli(&[
                "train",
                "--algorithm",
                "ials",
                "--dim",
                "8",
                "--epochs",
                "2",
                "--seed",
                seed,
                "--wait",
                "--force",
            ])
            .map(drop)
    };
    train(&cluster, "1")?;
    let lagging = (subject.round as usize) % 3;
    cluster.coordinators[lagging].signal(Signal::SIGSTOP)?;
    // If the paused coordinator was the leader, training fails until another has been elected.
    let start = Instant::now();
    while train(&cluster, "2").is_err() {
        ensure!(start.elapsed() < MOVE_TIMEOUT, "no training without one of three coordinators");
    }
    let version = |cluster: &TestCluster, node: usize| -> Result<u64> {
        cluster.client(node).recommend("1", 3)?["model"]["version"].as_u64().context("an answer without a version")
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
                let what = format!("node {} answered with version {newest} and then with version {now}", node + 1);
                return Ok(vec![ProbeViolation::new(CheckerKind::Sessions, what)]);
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(Vec::new())
}
