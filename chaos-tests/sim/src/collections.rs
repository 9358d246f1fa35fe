//! The clients that only a run with several collections has. See [`docent_checker::collections`].

use crate::http;
use crate::topology::SimTopology;
use crate::workload::{self, CALL_TIMEOUT, ITEM_COUNT, SimClient};
use docent_checker::collections::{LifecycleRequest, LifecycleStep, MARKER_ITEM_PATH, TEMPORARY_COLLECTIONS};
use docent_checker::history::ClientCall;
use serde_json::json;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

/// The range of the idle collection's pauses, in milliseconds. Most are long enough for its groups to fall asleep.
const IDLE_PAUSE_MS: std::ops::Range<u64> = 500..4_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

/// Creates the collections that have a history, and waits until every node knows them.
///
/// # Errors
/// Returns the request that failed.
pub async fn create_collections(client: SimClient, topology: SimTopology) -> Result<(), String> {
    for name in &topology.collections()[1..] {
        let (user_shards, item_shards) = topology.shard_counts(name);
        let body = json!({ "name": name, "user_shards": user_shards, "item_shards": item_shards });
        client.send(&client.gateways[0].1, "POST", "/v1/collections", Some(body)).await?;
        let path = format!("/v1/schema?collection={name}");
        for (_, addr) in &client.gateways {
            while client.send(addr, "GET", &path, None).await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await; // simulated: until the metadata reaches the node
            }
        }
    }
    Ok(())
}

/// Makes rare writes in the idle collection, each between queries through random nodes, until it is asked to stop.
pub async fn run_idle_client(mut client: SimClient, is_healed: &Cell<bool>) {
    let mut sent_count = 0;
    loop {
        let pause_ms = IDLE_PAUSE_MS.start + client.rng.below(IDLE_PAUSE_MS.end - IDLE_PAUSE_MS.start);
        let pause_end = now() + Duration::from_millis(pause_ms);
        while now() < pause_end && !client.should_stop.get() {
            tokio::time::sleep(POLL_INTERVAL).await; // simulated: the client's think time
        }
        let user = workload::user(0);
        let item = workload::item(client.rng.below(ITEM_COUNT));
        // The lists hold the whole catalog, so a replica that has slept through a take-down is noticed.
        let n = 2 * ITEM_COUNT as u32;
        let recommend = ClientCall::Recommend { user: user.clone(), n, exclude: BTreeSet::new(), session: None };
        let first_call = match client.rng.below(5) {
            0 => recommend.clone(),
            1 => ClientCall::SetBlocks { user: user.clone(), items: [item].into() },
            2 => client.random_event(&mut sent_count),
            _ => ClientCall::TakeDown { item },
        };
        for call in [first_call, ClientCall::Popular { n }, recommend, ClientCall::ReadUser { user }] {
            client.call(call).await;
        }
        // The liveness checker needs an event after the faults.
        if is_healed.get() {
            let event = client.random_event(&mut sent_count);
            client.send_events(vec![event]).await;
        }
        if client.should_stop.get() {
            return;
        }
    }
}

/// Takes the steps of a temporary collection through random nodes, with a random pause before each.
pub async fn run_lifecycle(mut client: SimClient, name: &str, steps: &[LifecycleStep], max_pause_ms: u64) {
    for step in steps {
        let pause = Duration::from_millis(client.rng.below(max_pause_ms));
        tokio::time::sleep(pause).await; // simulated: spreads the steps over the faults
        let (_, addr) = client.rng.pick(&client.gateways);
        let LifecycleRequest { method, path, body } = step.request(name);
        let is_acked = client.send(addr, method, &path, body).await.is_ok();
        client.recorder.observe(now(), step.observation(name, is_acked));
        if !is_acked {
            return;
        }
    }
}

/// Returns the temporary collections whose marker a node serves.
///
/// # Errors
/// Fails if the node neither serves nor refuses one.
pub async fn list_temporary_collections(client: &SimClient, addr: &str) -> Result<BTreeSet<String>, String> {
    let mut names = BTreeSet::new();
    for (name, _) in TEMPORARY_COLLECTIONS {
        let path = format!("{MARKER_ITEM_PATH}?collection={name}");
        match http::send_request(&client.http_client, addr, "GET", &path, None, CALL_TIMEOUT).await {
            Ok(response) if response.body["title"] == name => drop(names.insert(name.to_owned())),
            Ok(response) if response.status == 404 => {}
            other => return Err(format!("GET {path} on {addr}: {other:?}")),
        }
    }
    Ok(names)
}
