//! `--everything`: compares plain iALS with the hybrid model using metadata, context and all re-ranking options.
//!
//! Two clusters hold the same data and are queried alternately. Timestamps and metadata are synthetic and unrelated to
//! user preferences, so only the cost of a query is measured.

use crate::cpu_usage::{load_average, median};
use crate::datasets::DatasetSplit;
use crate::queries::{QueryBenchArgs, compare_builds};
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
/// Few enough users for all of them to be in the nodes' caches.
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
    println!("8. Everything on; {} with synthetic metadata; three nodes a cluster, RF 3", split.name);
    let (events, metadata) = synthesize(&item_lists::read(&split.train)?);
    let trained = |test_cluster, flags: &str| {
        let mut cluster = CorpusCluster::load(test_cluster, &events, &metadata)?;
        jobs::wait_until_idle(&cluster.cluster)?;
        let trained = cluster.train(flags)?;
        println!("  {} in {:.1} s: docent train --wait --force {flags}", trained.algorithm, trained.seconds);
        trained.output.lines().filter(|line| !line.starts_with(' ')).for_each(|line| println!("    | {line}"));
        jobs::wait_until_idle(&cluster.cluster).map(|()| cluster)
    };
    let flags = format!("--time-context true {}", args.train_args.as_deref().unwrap_or_default());
    let hybrid = trained(TestCluster::start(&TestClusterOptions::default())?, &flags)?;
    let ials = trained(hybrid.cluster.start_another(&TestClusterOptions::default())?, "--algorithm ials --holdout 0")?;
    let users = metadata.users.len();
    let ratio =
        compare_cpu(args, &ials, &hybrid, users)?.max(compare_cpu(args, &ials, &hybrid, CACHED_USERS.min(users))?);
    drop(ials); // it would take CPU time from the other cluster
    let ask = query_sender(&hybrid, users);
    let open = open_loop(args.rate, Duration::from_secs(args.query_seconds), |_| ask(ALL_FEATURES))?;
    println!(
        "everything at {}/s: p50 {:.1} ms (aim 10), p99 {:.1} ms (aim 40); {} failed; load average {}",
        args.rate,
        open.percentile_ms(0.5),
        open.percentile_ms(0.99),
        open.failures.len(),
        load_average()
    );
    ensure!(open.failures.is_empty(), "a query failed: {}", open.failures[0]);
    ensure!(ratio <= MAX_COST_RATIO, "a query costs {ratio:.2} times one of plain ials, not within {MAX_COST_RATIO}");
    Ok(())
}

/// Prints the cost of each kind of query; returns the highest median ratio.
fn compare_cpu(args: &QueryBenchArgs, ials: &CorpusCluster, hybrid: &CorpusCluster, users: usize) -> Result<f64> {
    let ask_ials = query_sender(ials, users);
    let ask_hybrid = query_sender(hybrid, users);
    let cases = [
        ("plain ials", ials, &ask_ials, PLAIN),
        ("hybrid alone", hybrid, &ask_hybrid, PLAIN),
        ("context and dials", hybrid, &ask_hybrid, ALL_FEATURES),
    ];
    for (_, _, ask, request) in cases {
        (0..CACHED_USERS).try_for_each(|_| ask(request))?;
    }
    let round = |_| {
        cases
            .iter()
            .map(|(_, of, ask, request)| {
                compare_builds::measure_cpu_ms(&of.cluster, SAMPLE_DURATION, |_| ask(*request))
            })
            .collect()
    };
    let rounds: Vec<Vec<f64>> = (0..args.repeats).map(round).collect::<Result<_>>()?;
    println!("CPU-ms of all members a query, {users} users in turn; {} rounds, medians (least to most)", args.repeats);
    let mut highest = 0.0;
    for (at, (name, ..)) in cases.iter().enumerate() {
        let cost = median(&rounds.iter().map(|round| round[at]).collect::<Vec<_>>());
        let spread = Percentiles::new(rounds.iter().map(|round| round[at] / round[0]));
        let ratio = spread.p50();
        let least = spread.quantile(0.0);
        let most = spread.quantile(1.0);
        println!("  {name:<18} {cost:>6.2}   ratio {ratio:.2} ({least:.2} to {most:.2})");
        highest = ratio.max(highest);
    }
    println!("  must be at most {MAX_COST_RATIO}: {}", if highest <= MAX_COST_RATIO { "ok" } else { "MISSED" });
    Ok(highest)
}

/// Returns a function that sends one query, rotating through the nodes and the users. It fails if the response is
/// short, degraded or not personalized.
fn query_sender(cluster: &CorpusCluster, users: usize) -> impl Fn(RequestFactory) -> Result<()> + Sync {
    /// The request counter. It is shared so that a new client does not start with users who are already cached.
    static ASKED: AtomicUsize = AtomicUsize::new(0);
    let nodes = [0, 1, 2].map(|node| cluster.cluster.client(node));
    move |request| {
        let number = ASKED.fetch_add(1, Ordering::Relaxed);
        let mut request = request(number);
        request["user_id"] = json!((number * 7_919 % users).to_string());
        // Use a long deadline so that a slow response appears in the percentiles instead of failing.
        request["deadline_ms"] = json!(5_000);
        let response = nodes[number % nodes.len()].recommend_with(request)?;
        ensure!(
            cluster.validated_items(&response)?.len() == 10 && response["backfilled"] != 10,
            "short or not personal: {response}"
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
    let item = |item: u32| {
        // Combining two random numbers favors low word ids, which imitates skewed word frequencies.
        let word = |at: u32| {
            format!("word{}", seeded_random("word", (item, at)) % (1 + seeded_random("rarity", (item, at)) % 10_000))
        };
        let title = [0, 1, 2, 3, 4].map(word).join(" ");
        let categories = [
            format!("kind{}", seeded_random("kind", item) % 200),
            format!("group{}", seeded_random("group", item) % 12),
        ];
        let attributes = json!({ "price": seeded_random("price", item) % 200, "place": random_location(seeded_random("venue", item)) });
        (item, json!({ "title": title, "categories": categories, "attributes": attributes }))
    };
    let user = |user| {
        (user, json!({ "attributes": { "country": format!("country{}", seeded_random("country", user) % 30) } }))
    };
    let metadata = CorpusMetadata {
        items: (0..numbers.len() as u32).map(item).collect(),
        users: (0..lists.len() as u32).map(user).collect(),
        item_attributes: &[("price", "number"), ("place", "place")],
        user_attributes: &[("country", "text")],
    };
    (events, metadata)
}

fn event(user: u32, item: u32) -> CorpusEvent {
    let [time, device, spot] = ["time", "device", "spot"].map(|purpose| seeded_random(purpose, (user, item)));
    let context = vec![
        ("device", ["phone", "tablet", "desktop"][device as usize % 3].to_owned()),
        ("place", random_location(spot)),
    ];
    CorpusEvent { user, item, time_ms: (1_700_000_000 + i64::from(time % YEAR_S)) * 1_000, context }
}

/// Returns a location within a fixed area of one square degree.
fn random_location(random: u32) -> String {
    format!("40.{:03},-73.{:03}", random % 1_000, random / 1_000 % 1_000)
}
