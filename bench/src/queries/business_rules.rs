//! `--rules`: compares the CPU time of queries with and without business rules, interleaved on one cluster.

use crate::cpu_usage::{self, load_average, median};
use crate::datasets::DatasetSplit;
use crate::queries::catalog_size::GeneratedCatalog;
use crate::queries::{COMPACTION_WAIT, QueryBenchArgs};
use anyhow::{Context, Result, ensure};
use docent_chaos::client::NodeClient;
use docent_chaos::item_lists;
use docent_chaos::jobs;
use docent_chaos::percentiles::Percentiles;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The maximum CPU time of a query with the first set of rules, relative to a plain query.
const MAX_COST_RATIO: f64 = 1.2;
const SAMPLE_DURATION: Duration = Duration::from_secs(2);
/// The number of users queried. All fit in the nodes' caches, so that loading them does not mask the filter's cost.
const USERS: usize = 2_000;

/// Builds the business rules for a given request number.
type RulesFactory = fn(usize) -> Value;

const PLAIN: RulesFactory = |_| json!({});
const CASES: [(&str, RulesFactory); 6] = [
    ("filter, 10 %", |_| json!({ "filter": "price < 20 and in_stock" })),
    ("the same, new each time", |number| json!({ "filter": format!("price < 19.999{number}1 and in_stock") })),
    ("the same, no own items", |_| json!({ "filter": "price < 20 and in_stock", "exclude_own": "seller" })),
    ("filter, 10 items", |_| json!({ "filter": "rare" })),
    ("boost, 10 %", |_| json!({ "boost": [{ "filter": "price < 10", "factor": 1.5 }] })),
    ("cap, 2 of 20 brands", |_| json!({ "caps": [{ "by": "brand", "max": 2 }] })),
];

pub(crate) fn run(args: &QueryBenchArgs, dir: &Path) -> Result<()> {
    let cluster = TestCluster::start(&TestClusterOptions::default())?;
    let users = import_dataset(args, dir, &cluster)?;
    add_item_attributes(&cluster)?;
    cluster.run_cli(&["train", "--wait", "--algorithm", "ials", "--dim", "64", "--epochs", "2", "--holdout", "0"])?;
    // Compaction is not part of the queries' cost, and nothing signals when it has finished.
    std::thread::sleep(COMPACTION_WAIT);
    jobs::wait_until_idle(&cluster)?;

    let sender =
        QuerySender { clients: [0, 1, 2].map(|node| cluster.client(node)), users, request_count: AtomicUsize::new(0) };
    let measure_cpu_ms = |rules| cpu_usage::measure_cpu_ms(&cluster, SAMPLE_DURATION, |_| sender.send(rules));
    println!("CPU-ms per query over all members; {} rounds, medians (min to max)", args.repeats);
    // Warm up the nodes' caches.
    for _ in 0..USERS * sender.clients.len() {
        sender.send(PLAIN)?;
    }

    let mut ratios = Vec::new();
    for (name, rules) in CASES {
        // The first measurement is discarded, because it only warms up the caches.
        measure_cpu_ms(rules)?;
        let mut plain_costs = Vec::new();
        let mut rule_costs = Vec::new();
        for _ in 0..args.repeats {
            plain_costs.push(measure_cpu_ms(PLAIN)?);
            rule_costs.push(measure_cpu_ms(rules)?);
        }

        let spread =
            Percentiles::new(rule_costs.iter().zip(&plain_costs).map(|(with_rules, plain)| with_rules / plain));
        let ratio = spread.p50();
        println!(
            "{name:<26} plain {:.2}   with rules {:.2}   ratio {ratio:.2} ({:.2} to {:.2})",
            median(&plain_costs),
            median(&rule_costs),
            spread.quantile(0.0),
            spread.quantile(1.0)
        );
        ratios.push(ratio);
    }
    println!("load average {}", load_average());
    ensure!(
        ratios[0] <= MAX_COST_RATIO,
        "a filtered query costs {:.2} times as much as a plain one; the limit is {MAX_COST_RATIO}",
        ratios[0]
    );
    Ok(())
}

/// Sends queries, rotating through the nodes and the users.
struct QuerySender {
    clients: [NodeClient; 3],
    users: Vec<String>,
    request_count: AtomicUsize,
}

impl QuerySender {
    /// Sends one query with the given rules. Fails if the response is short or degraded.
    fn send(&self, rules: RulesFactory) -> Result<()> {
        let number = self.request_count.fetch_add(1, Ordering::Relaxed);
        let mut request = rules(number);
        let wants_rare_items = request["filter"] == "rare";
        request["user_id"] = json!(self.users[number % USERS * 7_919 % self.users.len()]);
        // The user may already have seen one of the ten rare items, which would shorten the list.
        request["include_seen"] = json!(wants_rare_items);

        let response = self.clients[number % self.clients.len()].recommend_with(request.clone())?;
        let items = response["items"].as_array().context("no items")?;
        ensure!(items.len() == 10 && response["coverage"]["degraded"] == json!([]), "{request}: {response}");
        if wants_rare_items {
            let are_all_rare = items.iter().all(|item| !item["item"]["attributes"]["rare"].is_null());
            ensure!(are_all_rare, "an item does not match the filter `rare`: {response}");
        }
        Ok(())
    }
}

/// Gives every item one of 10,000 prices, a brand and a stock flag, independently of each other and of popularity.
fn add_item_attributes(cluster: &TestCluster) -> Result<()> {
    let (_, mut schema) = cluster.client(0).get("/v1/schema")?;
    schema["item_attributes"]["seller"] = json!("user");
    let (status, body) = cluster.client(0).put("/v1/schema", &schema)?;
    ensure!(status == 200, "cannot declare the attribute of exclude_own: {body}");

    let exported = cluster.run_cli(&["export", "items"])?;
    let rare_item_stride = exported.lines().count().div_ceil(10);
    let mut changes = Vec::new();
    for (index, line) in exported.lines().enumerate() {
        let item_id = serde_json::from_str::<Value>(line)?["item_id"].take();
        let [a, b, c, brand, stock, ..] = *blake3::hash(item_id.to_string().as_bytes()).as_bytes();
        let price = f64::from(u32::from_le_bytes([a, b, c, 0]) % 10_000) / 100.0;
        let rare = index.is_multiple_of(rare_item_stride).then_some(true);
        let attributes = json!({ "price": price, "brand": brand % 20, "in_stock": stock < 128, "rare": rare });
        changes.push(json!({ "item_id": item_id, "attributes": attributes }));
    }

    for batch in changes.chunks(5_000) {
        let (status, body) = cluster.client(0).patch("/v1/items", &json!({ "items": batch }))?;
        ensure!(status == 200, "cannot set the items' attributes: {body}");
    }
    Ok(())
}

/// Imports the data and returns the users who have a history.
fn import_dataset(args: &QueryBenchArgs, dir: &Path, cluster: &TestCluster) -> Result<Vec<String>> {
    let Some(items) = args.items else {
        let split = DatasetSplit::gowalla_or_generated(dir, args.generated)?;
        println!("{}; three coordinators and three nodes, RF 3", split.name);
        let file = split.train.to_str().context("path is not UTF-8")?;
        cluster.run_cli(&["import", "adjacency", file])?;
        return Ok(item_lists::read(&split.train)?.into_keys().collect());
    };
    println!("{items} generated items; three coordinators and three nodes, RF 3");
    let out = GeneratedCatalog::generate(dir, items)?.dir.display().to_string();
    cluster.run_cli(&["import", "items", &format!("{out}/items.jsonl")])?;
    cluster.run_cli(&["import", "jsonl", &format!("{out}/events.jsonl")])?;
    let events = std::fs::read_to_string(format!("{out}/events.jsonl"))?;
    let users: BTreeSet<String> = events.lines().filter_map(parse_user_id).collect();
    Ok(users.into_iter().collect())
}

fn parse_user_id(event_json: &str) -> Option<String> {
    let event: Value = serde_json::from_str(event_json).ok()?;
    event["user_id"].as_str().map(str::to_owned)
}
