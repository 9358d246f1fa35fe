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
    let mut ledger = AckedEvents::default();
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let users = format!("u{}", (number * 7 + thread) % 60);
        let events = [like_event(&format!("{name}-{thread}-{number}"), &users, &format!("i{}", number % 30))];
        let response = client.ingest(&events);
        ledger.record_batch(&events, response.as_ref().ok().map(Vec::as_slice));
        if response.is_err() {
            std::thread::sleep(POLL_INTERVAL); // a dead node refuses at once
        }
    }
    ledger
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
        let of = |thread: usize| {
            let addr = addresses[thread % addresses.len()].clone();
            let stop = &stop;
            scope.spawn(move || write_until(&addr, name, thread, stop))
        };
        let running: Vec<_> = (0..threads).map(of).collect();
        let outcome = change(cluster);
        stop.store(true, Ordering::Relaxed);
        let mut all = AckedEvents::default();
        for thread in running {
            match thread.join() {
                Ok(ledger) => all.merge(ledger),
                Err(_) => bail!("a client panicked"),
            }
        }
        outcome.map(|()| all)
    })
}

/// Returns the index of the running node that leads the most shards.
pub(crate) fn node_leading_most_shards(cluster: &TestCluster) -> usize {
    let led = |index: usize| {
        leaders::fetch_replica_gauges(&cluster.client(index)).map_or(0, |all| leaders::led_groups(&all).len())
    };
    let living = (0..cluster.nodes.len()).filter(|index| cluster.nodes[*index].pid().is_some());
    living.max_by_key(|index| led(*index)).unwrap_or(0)
}

/// Waits until the nodes other than `without` together lead `groups` shards.
pub(crate) fn wait_for_other_leaders(
    cluster: &TestCluster,
    without: usize,
    groups: usize,
    within: Duration,
) -> Result<()> {
    let start = Instant::now();
    loop {
        let led = |index: usize| {
            leaders::fetch_replica_gauges(&cluster.client(index)).map_or(0, |all| leaders::led_groups(&all).len())
        };
        if (0..cluster.nodes.len()).filter(|index| *index != without).map(led).sum::<usize>() >= groups {
            return Ok(());
        }
        ensure!(start.elapsed() < within, "the others did not elect leaders within {within:?}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Kills every process with SIGKILL, restarts them all, and waits until the cluster is ready.
pub(crate) fn restart_all(cluster: &mut TestCluster, within: Duration) -> Result<()> {
    cluster.members().try_for_each(crate::test_cluster::MemberProcess::kill)?;
    cluster.members().try_for_each(crate::test_cluster::MemberProcess::start)?;
    cluster.wait_ready(within)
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
        let odd = outcomes.iter().find(|outcome| *outcome != "accepted");
        ensure!(odd.is_none(), "a first event is {odd:?}");
    }
    Ok(())
}

/// Retries an idempotent PUT request until it is acknowledged or the retries time out.
pub(crate) fn put_until_acked(client: &NodeClient, path: &str, body: &Value) -> Result<()> {
    let start = Instant::now();
    loop {
        match client.put(path, body)? {
            (200, _) => return Ok(()),
            (status, body) => ensure!(start.elapsed() < WRITE_TIMEOUT * 2, "PUT {path} answered {status}: {body}"),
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
