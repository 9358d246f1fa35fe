//! `--everything`: compares plain iALS with the hybrid model using metadata, context and all re-ranking options.
//!
//! Two clusters hold the same data and are queried alternately. Timestamps and metadata are synthetic and unrelated to
//! user preferences, so only the cost of a query is measured.

use crate::cpu_usage::{self, load_average, median};
use crate::datasets::DatasetSplit;
use crate::queries::QueryBenchArgs;
use anyhow::{Result, ensure};
use docent_chaos::corpus::{CorpusCluster, CorpusEvent, CorpusMetadata, seeded_random};
use docent_chaos::load::open_loop;
use docent_chaos::percentiles::Percentiles;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::{item_lists, jobs};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The maximum CPU time of a query, relative to plain iALS.
const MAX_COST_RATIO: f64 = 4.0;
const SAMPLE_DURATION: Duration = Duration::from_secs(2);
/// The number of users to query, which is small enough for all of them to be in the nodes' caches.
const CACHED_USERS: usize = 500;
const YEAR_S: u32 = 365 * 86_400;

/// Builds the request body for a given request number, without the user id.
type RequestFactory = fn(usize) -> Value;

const PLAIN: RequestFactory = |_| json!({});
const ALL_FEATURES: RequestFactory = |number| {
    let context = event(number as u32, 0).context_with_clock();
    json!({ "context": context, "diversity": 0.25, "exploration": 0.25, "serendipity": 0.25 })
};

pub(crate) fn run(args: &QueryBenchArgs, dir: &Path) -> Result<()> {
    let split = DatasetSplit::gowalla_or_generated(dir, args.generated)?;
    println!("8. All features enabled; {} with synthetic metadata; three nodes per cluster, RF 3", split.name);
    let (events, metadata) = synthesize(&item_lists::read(&split.train)?);
    let hybrid_flags = format!("--time-context true {}", args.train_args.as_deref().unwrap_or_default());
    let options = TestClusterOptions::default();
    let hybrid = load_and_train(TestCluster::start(&options)?, &events, &metadata, &hybrid_flags)?;
    let ials =
        load_and_train(hybrid.cluster.start_another(&options)?, &events, &metadata, "--algorithm ials --holdout 0")?;

    let users = metadata.users.len();
    let all_users_ratio = compare_cpu(args, &ials, &hybrid, users)?;
    let cached_users_ratio = compare_cpu(args, &ials, &hybrid, CACHED_USERS.min(users))?;
    let ratio = all_users_ratio.max(cached_users_ratio);

    // Stop the iALS cluster, whose CPU usage would distort the latency measurement.
    drop(ials);
    let send_query = query_sender(&hybrid, users);
    let load = open_loop(args.rate, Duration::from_secs(args.query_seconds), |_| send_query(ALL_FEATURES))?;
    println!(
        "everything at {}/s: p50 {:.1} ms (aim 10), p99 {:.1} ms (aim 40); {} failed; load average {}",
        args.rate,
        load.percentile_ms(0.5),
        load.percentile_ms(0.99),
        load.failures.len(),
        load_average()
    );
    ensure!(load.failures.is_empty(), "a query failed: {}", load.failures[0]);
    ensure!(
        ratio <= MAX_COST_RATIO,
        "a query costs {ratio:.2} times as much as with iALS; the limit is {MAX_COST_RATIO}"
    );
    Ok(())
}

/// Imports the data, trains a model with the given flags, and waits until the cluster is idle.
fn load_and_train(
    cluster: TestCluster,
    events: &[CorpusEvent],
    metadata: &CorpusMetadata,
    flags: &str,
) -> Result<CorpusCluster> {
    let mut corpus = CorpusCluster::load(cluster, events, metadata)?;
    jobs::wait_until_idle(&corpus.cluster)?;

    let trained = corpus.train(flags)?;
    println!("  {} in {:.1} s: docent train --wait --force {flags}", trained.algorithm, trained.seconds);
    for line in trained.output.lines().filter(|line| !line.starts_with(' ')) {
        println!("    | {line}");
    }
    jobs::wait_until_idle(&corpus.cluster)?;
    Ok(corpus)
}

/// Prints the cost of each kind of query; returns the highest median ratio.
fn compare_cpu(args: &QueryBenchArgs, ials: &CorpusCluster, hybrid: &CorpusCluster, users: usize) -> Result<f64> {
    let query_ials = query_sender(ials, users);
    let query_hybrid = query_sender(hybrid, users);
    let cases = [
        ("plain ials", ials, &query_ials, PLAIN),
        ("hybrid alone", hybrid, &query_hybrid, PLAIN),
        ("context, rerank", hybrid, &query_hybrid, ALL_FEATURES),
    ];
    // Warm up the nodes' caches.
    for (_, _, send_query, request) in cases {
        for _ in 0..CACHED_USERS {
            send_query(request)?;
        }
    }

    let mut rounds = Vec::new();
    for _ in 0..args.repeats {
        let mut costs = Vec::new();
        for (_, corpus, send_query, request) in cases {
            costs.push(cpu_usage::measure_cpu_ms(&corpus.cluster, SAMPLE_DURATION, |_| send_query(request))?);
        }
        rounds.push(costs);
    }

    println!("CPU-ms per query over all members, {users} users; {} rounds, medians (min to max)", args.repeats);
    let mut highest_ratio = 0.0;
    for (case_index, (name, ..)) in cases.iter().enumerate() {
        let cost = median(&rounds.iter().map(|round| round[case_index]).collect::<Vec<_>>());
        let spread = Percentiles::new(rounds.iter().map(|round| round[case_index] / round[0]));
        let ratio = spread.p50();
        let min = spread.quantile(0.0);
        let max = spread.quantile(1.0);
        println!("  {name:<18} {cost:>6.2}   ratio {ratio:.2} ({min:.2} to {max:.2})");
        highest_ratio = ratio.max(highest_ratio);
    }
    println!("  must be at most {MAX_COST_RATIO}: {}", if highest_ratio <= MAX_COST_RATIO { "ok" } else { "MISSED" });
    Ok(highest_ratio)
}

/// Returns a function that sends one query, rotating through the nodes and the users. It fails if the response is
/// short, degraded or not personalized.
fn query_sender(cluster: &CorpusCluster, users: usize) -> impl Fn(RequestFactory) -> Result<()> + Sync {
    /// The request counter. It is shared so that a new client does not start with users who are already cached.
    static REQUEST_COUNT: AtomicUsize = AtomicUsize::new(0);
    let nodes = [0, 1, 2].map(|node| cluster.cluster.client(node));
    move |request| {
        let number = REQUEST_COUNT.fetch_add(1, Ordering::Relaxed);
        let mut request = request(number);
        request["user_id"] = json!((number * 7_919 % users).to_string());
        // Use a long deadline so that a slow response appears in the percentiles instead of failing.
        request["deadline_ms"] = json!(5_000);
        let response = nodes[number % nodes.len()].recommend_with(request)?;
        ensure!(
            cluster.validated_items(&response)?.len() == 10 && response["backfilled"] != 10,
            "the response is short or not personalized: {response}"
        );
        Ok(())
    }
}

/// Adds synthetic timestamps, context and metadata to a dataset. Users are numbered in random order, because gowalla's
/// first users have the longest histories.
fn synthesize(lists: &item_lists::ItemLists) -> (Vec<CorpusEvent>, CorpusMetadata) {
    let mut lists: Vec<_> = lists.iter().collect();
    lists.sort_by_cached_key(|(user, _)| seeded_random("order", user));
    let mut numbers = BTreeMap::new();
    let mut events = Vec::new();
    for (user, (_, items)) in (0..).zip(&lists) {
        for item in *items {
            let next = numbers.len() as u32;
            events.push(event(user, *numbers.entry(item).or_insert(next)));
        }
    }
    let metadata = CorpusMetadata {
        items: (0..numbers.len() as u32).map(|item| (item, synthetic_item(item))).collect(),
        users: (0..lists.len() as u32).map(|user| (user, synthetic_user(user))).collect(),
        item_attributes: &[("price", "number"), ("place", "place")],
        user_attributes: &[("country", "text")],
    };
    (events, metadata)
}

/// Returns an item with a random five-word title, two categories, a price and a location.
fn synthetic_item(item: u32) -> Value {
    let mut words = Vec::new();
    for position in 0..5_u32 {
        // Combining two random numbers favors low word ids, which imitates skewed word frequencies.
        let vocabulary_size = 1 + seeded_random("rarity", (item, position)) % 10_000;
        words.push(format!("word{}", seeded_random("word", (item, position)) % vocabulary_size));
    }
    let categories =
        [format!("kind{}", seeded_random("kind", item) % 200), format!("group{}", seeded_random("group", item) % 12)];
    let price = seeded_random("price", item) % 200;
    let place = random_location(seeded_random("venue", item));
    json!({ "title": words.join(" "), "categories": categories, "attributes": { "price": price, "place": place } })
}

fn synthetic_user(user: u32) -> Value {
    let country = format!("country{}", seeded_random("country", user) % 30);
    json!({ "attributes": { "country": country } })
}

fn event(user: u32, item: u32) -> CorpusEvent {
    let [time, device, spot] = ["time", "device", "spot"].map(|purpose| seeded_random(purpose, (user, item)));
    let context = vec![
        ("device", ["phone", "tablet", "desktop"][device as usize % 3].to_owned()),
        ("place", random_location(spot)),
    ];
    let time_ms = (1_700_000_000 + i64::from(time % YEAR_S)) * 1_000;
    CorpusEvent { context, ..CorpusEvent::like(user, item, time_ms) }
}

/// Returns a location within a fixed area of one square degree.
fn random_location(random: u32) -> String {
    format!("40.{:03},-73.{:03}", random % 1_000, random / 1_000 % 1_000)
}
