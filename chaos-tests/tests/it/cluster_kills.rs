//! Repeatedly kills the whole cluster during imports and training. Every acknowledged event must be stored exactly
//! once, and training must still complete.

use docent_chaos::client::NodeClient;
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficSpec, event};
use serde_json::{Value, json};
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const LOAD: TrafficSpec = TrafficSpec {
    events_per_s: 1.0,
    batch_size: 1,
    queries_per_s: 1.0,
    page_size: 10,
    user_count: 1_000,
    item_count: 500,
};
/// The number of events per request.
const BATCH: u64 = 50;
/// A kill can come just after its job has ended. If all have, up to this many further rounds follow.
const MAX_EXTRA_ROUNDS: u64 = 5;
/// A timeout far longer than any phase takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

fn rounds() -> u64 {
    let given = std::env::var("DOCENT_ROUNDS").ok().map(|text| text.parse().expect("DOCENT_ROUNDS must be a number"));
    given.unwrap_or(2)
}

fn job(client: &NodeClient, id: &Value) -> Option<Value> {
    let (_, body) = client.get("/v1/jobs").ok()?;
    body["jobs"].as_array()?.iter().find(|job| job["id"] == *id).cloned()
}

/// Waits until a job satisfies the condition, and returns it. Panics with the job's last state on timeout.
fn wait_for_job(client: &NodeClient, id: &Value, condition: impl Fn(&Value) -> bool) -> Value {
    let start = Instant::now();
    loop {
        let job = job(client, id);
        if let Some(job) = job.as_ref().filter(|job| condition(job)) {
            return job.clone();
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting for job {id}: {job:?}");
        std::thread::sleep(Duration::from_millis(20)); // between polls of another process
    }
}

fn start_job(client: &NodeClient, seed: u64) -> Value {
    let settings = json!({ "dim": 32, "epochs": 120, "holdout": 0.0, "seed": seed });
    let (status, body) = client.post("/v1/jobs", &settings).unwrap();
    assert!((200..300).contains(&status), "{status}: {body}");
    body["id"].clone()
}

fn batch(round: u64, number: u64) -> Vec<Value> {
    let event = |i: u64| {
        let number = number * BATCH + i;
        event(&format!("round-{round}-{number}"), (number * 31 % 1_000) as usize, (number * 17 % 500) as usize)
    };
    (0..BATCH).map(event).collect()
}

/// Sends events through every node, starts a job, and kills the whole cluster in the middle of training. Returns the
/// job's id.
fn kill_cluster_during_training(cluster: &mut TestCluster, traffic: &TrafficGenerator<'_>, round: u64) -> Value {
    let clients: Vec<NodeClient> = (0..cluster.nodes.len()).map(|i| cluster.client(i)).collect();
    let next = AtomicU64::new(0);
    let acked = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for client in &clients {
            scope.spawn(|| {
                // A failed request means that the cluster was killed. Its events have an unknown outcome, and the
                // writer stops.
                loop {
                    let events = batch(round, next.fetch_add(1, Ordering::Relaxed));
                    let outcomes = client.ingest(&events);
                    let is_acked =
                        traffic.acked_events().record_batch(&events, outcomes.as_ref().ok().map(Vec::as_slice));
                    acked.fetch_add(u64::from(is_acked), Ordering::Relaxed);
                    if outcomes.is_err() {
                        return;
                    }
                }
            });
        }
        let has_reached_kill_epoch =
            |job: &Value| job["progress"]["epoch"].as_u64().is_some_and(|epoch| epoch > round % 7);
        let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| {
            // The job starts only now, because it is short enough to end while the writers get this far.
            let start = Instant::now();
            while acked.load(Ordering::Relaxed) < 20 {
                assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting for acknowledged events");
                std::thread::sleep(Duration::from_millis(1)); // between looks at the counter
            }
            let id = start_job(&clients[0], round);
            wait_for_job(&clients[0], &id, |job| {
                job["state"] != "queued" && (has_reached_kill_epoch(job) || job["state"] == "succeeded")
            });
            id
        }));
        // Kill the cluster even if the wait panicked, because nothing else stops the writers.
        cluster.members().try_for_each(|member| member.kill()).unwrap();
        outcome.unwrap()
    })
}

/// Set `DOCENT_ROUNDS=20` for the full-length test.
#[test]
fn repeatedly_killing_the_whole_cluster_loses_no_event_and_training_completes() {
    let mut cluster = TestCluster::start(&TestClusterOptions::default()).unwrap();
    let gateways = GatewayPool::new(&[]);
    let traffic = TrafficGenerator::new("before", &gateways, LOAD);
    traffic.seed_histories(&cluster.client(0), 20).unwrap();
    let mut interrupted_jobs = 0;
    let mut resubmitted_jobs = 0;
    let mut round = 0;
    while round < rounds() || (interrupted_jobs == 0 && round < rounds() + MAX_EXTRA_ROUNDS) {
        let id = kill_cluster_during_training(&mut cluster, &traffic, round);
        cluster.members().try_for_each(|member| member.start()).unwrap();
        cluster.wait_ready(WAIT_TIMEOUT).unwrap();
        traffic.acked_events().audit(&cluster).unwrap_or_else(|error| panic!("round {round}: {error:#}"));
        // Events with an unknown outcome can be resent with the same id, and must be stored only once.
        for number in 0..3 {
            traffic.acked_events().send(&cluster.client((number % 3) as usize), &batch(round, number)).unwrap();
        }
        let ended =
            wait_for_job(&cluster.client(1), &id, |job| job["state"] == "succeeded" || job["state"] == "failed");
        interrupted_jobs += u64::from(ended["attempt"].as_u64() > Some(1));
        if ended["state"] == "failed" {
            resubmitted_jobs += 1;
            println!("round {round}: the job failed and is started again: {ended}");
            let retry_id = start_job(&cluster.client(2), round);
            let ended = wait_for_job(&cluster.client(2), &retry_id, |job| {
                job["state"] == "succeeded" || job["state"] == "failed"
            });
            assert_eq!(ended["state"], "succeeded", "{ended}");
        }
        round += 1;
    }
    traffic.acked_events().audit(&cluster).unwrap();
    assert!(interrupted_jobs > 0, "no kill interrupted a training job, so the test proves nothing");
    println!(
        "{round} rounds, {interrupted_jobs} jobs interrupted, {resubmitted_jobs} of them started again, {} events acked",
        traffic.acked_events().acked_count()
    );
    let response = cluster.client(2).recommend("u3", 10).unwrap();
    assert!(response["model"]["version"].as_u64() > Some(0), "{response}");
}
