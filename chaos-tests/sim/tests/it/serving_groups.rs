//! Checks what a personal list costs and contains in clusters that are too large for real processes.

use docent_checker::MemberName;
use docent_checker::collections::DEFAULT_COLLECTION;
use docent_sim::cluster::SimCluster;
use docent_sim::determinism;
use docent_sim::http::{HttpClient, send_request};
use docent_sim::log_capture::LogCapture;
use docent_sim::rng::SimRng;
use docent_sim::topology::{PRODUCTION_SNAPSHOT_ENTRIES, SimTopology};
use docent_sim::trace::RunTrace;
use docent_types::{CollectionId, NodeId};
use futures::future::join_all;
use opentelemetry::trace::{SpanKind, TracerProvider};
use opentelemetry::{Context, global};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{SdkTracerProvider, Span, SpanData, SpanProcessor};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const SEED: u64 = 1;
const ITEM_COUNT: u64 = 600;
const USER_COUNT: u64 = 150;
const CATEGORY_COUNT: u64 = 6;
const LIKES_PER_USER: u64 = 12;
const LIST_LENGTH: usize = 20;
/// Scores depend on the time, so all lists are ranked for the same one, an hour after the simulated clock starts.
const REQUEST_TIME_MS: i64 = 1_767_229_200_000;
/// The coordinators' estimate of the memory for an item with a small model.
const BYTES_PER_ITEM: u64 = 5_000;
/// The simulated time after which a test gives up.
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// New replicas load the model and fetch the live counts within this time.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The stack of a main thread, on which the other simulations run.
const STACK_BYTES: usize = 8 << 20;

#[test]
fn a_list_makes_at_most_two_remote_calls_on_48_nodes() {
    if !determinism::is_active(SEED) {
        return rerun_with_shim();
    }
    let mut cluster = start_and_train(topology(48, 2));
    let gateways = gateways_in_groups_of(&cluster, 1);
    assert_eq!(gateways.len(), 48);

    let client = cluster.http_client("reader", DEFAULT_COLLECTION);
    let call_counts = run_client(&mut cluster, "reader", async move {
        // A node's first list may have to look for the user shard's leader.
        join_all(gateways.iter().map(|gateway| personal_list(&client, gateway, 0))).await;
        let counter = RemoteCallCounter::install();
        let mut call_counts = Vec::new();
        // Each list is its user's first, so that no cache saves a call.
        for (user, gateway) in (1..).zip(&gateways) {
            personal_list(&client, gateway, user).await;
            call_counts.push(counter.take());
        }
        call_counts
    });
    println!("remote calls of each node's list: {call_counts:?}");
    assert!(call_counts.iter().all(|count| *count <= 2));
    let without_calls = call_counts.iter().filter(|count| **count == 0).count();
    assert!(without_calls <= 1, "calls were not counted: only the user shard's leader needs none");
}

#[test]
fn groups_of_three_nodes_give_the_lists_of_a_single_node() {
    if !determinism::is_active(SEED) {
        return rerun_with_shim();
    }
    // The first node has no limit. Half of the catalog is room for one of its three shards, but not for two.
    let limits = (2..=13).map(|number| (MemberName::node(number), ITEM_COUNT * BYTES_PER_ITEM / 2));
    let mut cluster = start_and_train(SimTopology { catalog_bytes_max: limits.collect(), ..topology(13, 3) });
    let single = gateways_in_groups_of(&cluster, 1);
    let grouped = gateways_in_groups_of(&cluster, 3);
    assert_eq!(single.len(), 1);
    // The nodes that are left for a fourth group may be voters of the same shard.
    assert!(grouped.len() >= 9, "{:?}", serving_groups(&cluster));

    let client = cluster.http_client("reader", DEFAULT_COLLECTION);
    let list_pairs = run_client(&mut cluster, "reader", async move {
        let mut list_pairs = Vec::new();
        for (user, gateway) in (0..36).zip(grouped.iter().cycle()) {
            let expected = personal_list(&client, &single[0], user).await;
            let found = personal_list(&client, gateway, user).await;
            list_pairs.push((expected, found));
        }
        list_pairs
    });
    let mut shared_count = 0;
    for (expected, found) in &list_pairs {
        for (item, score) in found {
            if let Some(expected_score) = expected.get(item) {
                assert_eq!(score, expected_score, "the scores of {item} differ");
                shared_count += 1;
            }
        }
    }
    let overlap = f64::from(shared_count) / (list_pairs.len() * LIST_LENGTH) as f64;
    println!("mean overlap of the lists: {overlap}");
    assert!(overlap >= 0.95);
}

/// Runs the calling test in a deterministic process of its own. The test harness names each thread after its test.
fn rerun_with_shim() {
    let mut command = determinism::deterministic_command(&std::env::current_exe().unwrap(), SEED).unwrap();
    command.arg(std::thread::current().name().unwrap());
    command.args(["--exact", "--nocapture", "--test-threads=1"]);
    command.env("RUST_MIN_STACK", STACK_BYTES.to_string());
    let output = command.output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{printed}");
    assert!(printed.contains(" 1 passed"), "{}", String::from_utf8_lossy(&output.stderr));
}

fn topology(nodes: u32, item_shards: u32) -> SimTopology {
    SimTopology {
        nodes,
        coordinators: 1,
        user_shards: 1,
        item_shards,
        snapshot_entries: PRODUCTION_SNAPSHOT_ENTRIES,
        ..SimTopology::default()
    }
}

/// Returns a cluster whose serving groups are ready to serve a hybrid model.
fn start_and_train(topology: SimTopology) -> SimCluster {
    let trace = RunTrace::new(None);
    let log = LogCapture::default();
    log.install(trace.clone(), Some(tracing::Level::WARN));
    let mut cluster = SimCluster::new(topology, SEED, trace, log).unwrap();

    let client = cluster.http_client("writer", DEFAULT_COLLECTION);
    let (_, gateway) = cluster.gateways().swap_remove(0);
    wait_until(&mut cluster, "the shards' leaders", |cluster| {
        let roles = cluster.roles_in(CollectionId::DEFAULT);
        let leader_count: usize = roles.members.iter().map(|role| role.leads.len()).sum();
        // The coordinator leads a group too.
        leader_count as u32 > cluster.topology.user_shards + cluster.topology.item_shards
    });
    run_client(&mut cluster, "writer", async move {
        while !is_ready(&client, &gateway).await {
            tokio::time::sleep(POLL_INTERVAL).await; // simulated: the readiness polling interval
        }
        call(&client, &gateway, "PUT", "/v1/items", json!({ "items": items() })).await;
        for batch in likes().chunks(300) {
            call(&client, &gateway, "POST", "/v1/events", json!({ "events": batch })).await;
        }
        let settings = json!({ "algorithm": "hybrid", "dim": 8, "epochs": 2, "seed": SEED });
        call(&client, &gateway, "POST", "/v1/jobs", settings).await;
    });
    wait_until(&mut cluster, "a live model", |cluster| {
        cluster.moves.cluster_metadata().collections.default_collection().live.is_some()
    });
    wait_until(&mut cluster, "the serving replicas", |cluster| {
        !serving_groups(cluster).is_empty() && cluster.pending_work().is_none()
    });
    advance(&mut cluster, SETTLE_TIME);
    cluster
}

fn items() -> Vec<Value> {
    let mut items = Vec::new();
    for item in 0..ITEM_COUNT {
        let category = format!("category{}", item % CATEGORY_COUNT);
        let title = format!("{category} brand{}", item % 35);
        items.push(json!({ "item_id": format!("i{item}"), "title": title, "categories": [category] }));
    }
    items
}

/// Each user likes random items of one category.
fn likes() -> Vec<Value> {
    let mut rng = SimRng::for_purpose(SEED, "likes");
    let mut likes = Vec::new();
    for _ in 0..LIKES_PER_USER {
        for user in 0..USER_COUNT {
            let item = rng.below(ITEM_COUNT / CATEGORY_COUNT) * CATEGORY_COUNT + user % CATEGORY_COUNT;
            likes.push(json!({ "user_id": format!("u{user}"), "item_id": format!("i{item}"), "type": "like" }));
        }
    }
    likes
}

fn serving_groups(cluster: &SimCluster) -> &[Vec<NodeId>] {
    &cluster.moves.cluster_metadata().collections.default_collection().serving_groups
}

/// Returns the addresses of the nodes whose serving group has this size.
fn gateways_in_groups_of(cluster: &SimCluster, size: usize) -> Vec<String> {
    let nodes = serving_groups(cluster).iter().filter(|group| group.len() == size).flatten();
    nodes.map(|node| cluster.moves.cluster_metadata().nodes[node].query_addr.clone()).collect()
}

fn advance(cluster: &mut SimCluster, duration: Duration) {
    let end = cluster.now() + duration;
    while cluster.now() < end {
        cluster.tick().unwrap();
    }
}

fn wait_until(cluster: &mut SimCluster, awaited: &str, condition: impl Fn(&SimCluster) -> bool) {
    while !condition(cluster) {
        assert!(cluster.now() < TIMEOUT, "timed out waiting for {awaited}: {:?}", cluster.pending_work());
        advance(cluster, POLL_INTERVAL);
    }
    println!("waited for {awaited} until {:?}", cluster.now());
}

/// Runs `work` on a new host, and returns its result.
fn run_client<T: 'static>(cluster: &mut SimCluster, host: &str, work: impl Future<Output = T> + 'static) -> T {
    let result = Rc::new(RefCell::new(None));
    let client_result = result.clone();
    cluster.add_client(host, async move {
        let value = work.await;
        *client_result.borrow_mut() = Some(value);
    });
    wait_until(cluster, host, |_| result.borrow().is_some());
    result.take().unwrap()
}

async fn is_ready(client: &HttpClient, gateway: &str) -> bool {
    let response = send_request(client, gateway, "GET", "/readyz", None, TIMEOUT).await;
    response.is_ok_and(|response| response.status == 200)
}

async fn call(client: &HttpClient, gateway: &str, method: &str, path: &str, body: Value) -> Value {
    let response = send_request(client, gateway, method, path, Some(&body), TIMEOUT).await.unwrap();
    assert_eq!(response.status, 200, "{path}: {}", response.body);
    response.body
}

/// Returns the scores of a user's list by item, after checking that it is complete and comes from the model.
async fn personal_list(client: &HttpClient, gateway: &str, user: u64) -> BTreeMap<String, f64> {
    let request =
        json!({ "user_id": format!("u{user}"), "n": LIST_LENGTH, "at": REQUEST_TIME_MS, "deadline_ms": 10_000 });
    let response = call(client, gateway, "POST", "/v1/recommend", request).await;
    assert_eq!(response["coverage"]["degraded"], json!([]), "{response}");
    let mut scores = BTreeMap::new();
    for item in response["items"].as_array().unwrap() {
        assert_eq!(item["source"], "model", "{response}");
        scores.insert(item["id"].as_str().unwrap().to_owned(), item["score"].as_f64().unwrap());
    }
    assert_eq!(scores.len(), LIST_LENGTH, "{response}");
    scores
}

/// Counts the calls between members in the traces of requests. That includes the calls that a called node makes in
/// turn, and excludes background work such as replication.
#[derive(Clone, Debug, Default)]
struct RemoteCallCounter(Arc<AtomicUsize>);

impl RemoteCallCounter {
    /// Traces every further request, on all simulated members.
    fn install() -> RemoteCallCounter {
        let counter = RemoteCallCounter::default();
        let provider = SdkTracerProvider::builder().with_span_processor(counter.clone()).build();
        global::set_text_map_propagator(TraceContextPropagator::new());
        docent_runtime::traces::install_tracer(global::BoxedTracer::new(Box::new(provider.tracer("docent"))));
        counter
    }

    /// Returns the count, and resets it.
    fn take(&self) -> usize {
        self.0.swap(0, Ordering::Relaxed)
    }
}

impl SpanProcessor for RemoteCallCounter {
    fn on_start(&self, _span: &mut Span, _context: &Context) {}

    fn on_end(&self, span: SpanData) {
        if span.span_kind == SpanKind::Client && attribute(&span, "docent.peer") != attribute(&span, "docent.node") {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _timeout: Duration) -> OTelSdkResult {
        Ok(())
    }
}

fn attribute<'a>(span: &'a SpanData, key: &str) -> Option<&'a opentelemetry::Value> {
    span.attributes.iter().find(|attribute| attribute.key.as_str() == key).map(|attribute| &attribute.value)
}
