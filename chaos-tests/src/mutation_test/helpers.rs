//! Cluster operations and requests shared by the probes.

use crate::acked_events::AckedEvents;
use crate::client::NodeClient;
use crate::leaders;
use crate::test_cluster::{FaultFacilities, TestCluster, TestClusterOptions};
use anyhow::{Result, bail, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The pause between polls of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The client timeout of a write, which is long enough for the write to wait out an election.
const WRITE_TIMEOUT: Duration = Duration::from_secs(12);

/// Returns cluster options with few shards, so that every shard receives load.
pub(crate) fn cluster_options(binary: &Option<PathBuf>) -> TestClusterOptions {
    TestClusterOptions { user_shards: 4, item_shards: 2, binary: binary.clone(), ..TestClusterOptions::default() }
}

/// Returns the same options with loop disks, which can lose power.
pub(crate) fn cluster_options_with_disks(binary: &Option<PathBuf>) -> TestClusterOptions {
    TestClusterOptions {
        facilities: FaultFacilities { disks: true, ..FaultFacilities::default() },
        ..cluster_options(binary)
    }
}

/// Builds a `like` event.
pub(crate) fn like_event(id: &str, user: &str, item: &str) -> Value {
    json!({ "event_id": id, "user_id": user, "item_id": item, "type": "like" })
}

/// Sends one event at a time to a node until `stop` is set, and returns the recorded outcomes.
fn write_until(addr: &str, name: &str, thread: usize, stop: &AtomicBool) -> AckedEvents {
    let client = NodeClient::with_timeout(addr, WRITE_TIMEOUT);
    let mut acked = AckedEvents::default();
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let user = format!("u{}", (number * 7 + thread) % 60);
        let events = [like_event(&format!("{name}-{thread}-{number}"), &user, &format!("i{}", number % 30))];
        let response = client.ingest(&events);
        acked.record_batch(&events, response.as_ref().ok().map(Vec::as_slice));
        if response.is_err() {
            // A dead node refuses connections immediately, so pause to avoid spinning.
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    acked
}

/// Runs `change` while `threads` clients, spread over all nodes, write events. Returns the outcomes of those writes.
pub(crate) fn with_write_load(
    cluster: &mut TestCluster,
    name: &str,
    threads: usize,
    change: impl FnOnce(&mut TestCluster) -> Result<()>,
) -> Result<AckedEvents> {
    let stop = AtomicBool::new(false);
    let addresses = cluster.addresses();
    std::thread::scope(|scope| {
        let mut writers = Vec::new();
        for (thread, addr) in addresses.iter().cycle().take(threads).enumerate() {
            let stop = &stop;
            writers.push(scope.spawn(move || write_until(addr, name, thread, stop)));
        }
        let outcome = change(cluster);
        stop.store(true, Ordering::Relaxed);

        let mut all_acked = AckedEvents::default();
        for writer in writers {
            match writer.join() {
                Ok(acked) => all_acked.merge(acked),
                Err(_) => bail!("a client panicked"),
            }
        }
        outcome.map(|()| all_acked)
    })
}

/// Returns the number of shards that a node leads, or 0 if it does not respond.
fn led_shard_count(cluster: &TestCluster, node: usize) -> usize {
    leaders::fetch_replica_gauges(&cluster.client(node)).map_or(0, |gauges| leaders::led_groups(&gauges).len())
}

/// Returns the index of the running node that leads the most shards.
pub(crate) fn node_leading_most_shards(cluster: &TestCluster) -> usize {
    let running_nodes = (0..cluster.nodes.len()).filter(|index| cluster.nodes[*index].pid().is_some());
    running_nodes.max_by_key(|&index| led_shard_count(cluster, index)).unwrap_or(0)
}

/// Waits until the nodes other than `excluded_node` together lead `group_count` shards.
pub(crate) fn wait_for_other_leaders(
    cluster: &TestCluster,
    excluded_node: usize,
    group_count: usize,
    timeout: Duration,
) -> Result<()> {
    let start = Instant::now();
    loop {
        let other_nodes = (0..cluster.nodes.len()).filter(|index| *index != excluded_node);
        if other_nodes.map(|index| led_shard_count(cluster, index)).sum::<usize>() >= group_count {
            return Ok(());
        }
        ensure!(start.elapsed() < timeout, "the other nodes did not elect leaders within {timeout:?}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Kills every process with SIGKILL, restarts them all, and waits until the cluster is ready.
pub(crate) fn restart_all(cluster: &mut TestCluster, timeout: Duration) -> Result<()> {
    cluster.members().try_for_each(crate::test_cluster::MemberProcess::kill)?;
    cluster.members().try_for_each(crate::test_cluster::MemberProcess::start)?;
    cluster.wait_ready(timeout)
}

/// Pauses a node with SIGSTOP.
pub(crate) fn pause(cluster: &TestCluster, node: usize) -> Result<()> {
    cluster.nodes[node].signal(Signal::SIGSTOP)
}

/// Resumes a paused node with SIGCONT.
pub(crate) fn resume(cluster: &TestCluster, node: usize) -> Result<()> {
    cluster.nodes[node].signal(Signal::SIGCONT)
}

/// Writes events in batches, and fails unless every one is accepted.
pub(crate) fn seed_events(client: &NodeClient, events: &[Value]) -> Result<()> {
    for events in events.chunks(500) {
        let outcomes = client.ingest(events)?;
        let unexpected = outcomes.iter().find(|outcome| *outcome != "accepted");
        ensure!(unexpected.is_none(), "an initial event was not accepted: {unexpected:?}");
    }
    Ok(())
}

/// Imports a generated dataset of the given size, always with the same seed.
pub(crate) fn import_generated(cluster: &TestCluster, users: u32, items: u32, events: u32) -> Result<()> {
    let command = format!("import generated --users {users} --items {items} --events {events} --seed 11");
    run_command(cluster, &command)
}

/// Trains an iALS model and waits until it is live.
pub(crate) fn train_ials(cluster: &TestCluster, dim: u32, epochs: u32, seed: u64) -> Result<()> {
    let command = format!("train --algorithm ials --dim {dim} --epochs {epochs} --seed {seed} --wait --force");
    run_command(cluster, &command)
}

/// Runs a CLI command whose arguments are separated by spaces.
fn run_command(cluster: &TestCluster, command: &str) -> Result<()> {
    let arguments: Vec<&str> = command.split(' ').collect();
    cluster.run_cli(&arguments)?;
    Ok(())
}

/// Retries an idempotent PUT request until it is acknowledged or the retries time out.
pub(crate) fn put_until_acked(client: &NodeClient, path: &str, body: &Value) -> Result<()> {
    let start = Instant::now();
    loop {
        match client.put(path, body)? {
            (200, _) => return Ok(()),
            (status, body) => ensure!(start.elapsed() < WRITE_TIMEOUT * 2, "PUT {path} returned {status}: {body}"),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Reads a user's `recommend` consent flag; `None` unless a 200 response contains it.
pub(crate) fn read_recommend_consent(client: &NodeClient, user: &str) -> Result<Option<bool>> {
    let (status, body) = client.get(&format!("/v1/users/{user}/consent"))?;
    Ok((status == 200).then(|| body["recommend"].as_bool()).flatten())
}

/// Sets a user's consent to personalized recommendations and waits for the acknowledgement.
pub(crate) fn set_recommend_consent(client: &NodeClient, user: &str, allows: bool) -> Result<()> {
    let flags = json!({ "collect": true, "recommend": allows, "train": true });
    put_until_acked(client, &format!("/v1/users/{user}/consent"), &flags)
}
