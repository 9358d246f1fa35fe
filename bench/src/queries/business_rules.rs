//! `--steering`: compares the CPU time of queries with and without business rules, interleaved on one cluster.

use crate::cpu_usage::{load_average, median};
use crate::queries::{COMPACTION_WAIT, QueryBenchArgs, compare_builds};
use anyhow::{Context, Result, ensure};
use docent_chaos::jobs;
use docent_chaos::percentiles::Percentiles;
use docent_chaos::test_cluster::{self, TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The maximum CPU time of the first case, relative to a plain query.
const MAX_COST_RATIO: f64 = 1.2;
const SAMPLE_DURATION: Duration = Duration::from_secs(2);
/// The number of users queried. All fit in the nodes' caches, so that loading them does not mask the filter's cost.
const USERS: usize = 2_000;

/// Builds the business rules for a given request number.
type RulesFactory = fn(usize) -> Value;

const PLAIN: RulesFactory = |_| json!({});
const CASES: [(&str, RulesFactory); 6] = [
    ("filter, 10 %", |_| json!({ "filter": "price < 20 and in_stock" })),
    ("the same, new each time", |at| json!({ "filter": format!("price < 19.999{at}1 and in_stock") })),
    ("the same, no own items", |_| json!({ "filter": "price < 20 and in_stock", "exclude_own": "seller" })),
    ("filter, 10 items", |_| json!({ "filter": "rare" })),
    ("boost, 10 %", |_| json!({ "boost": [{ "filter": "price < 10", "factor": 1.5 }] })),
    ("cap, 2 of 20 brands", |_| json!({ "caps": [{ "by": "brand", "max": 2 }] })),
];

pub(crate) fn run(args: &QueryBenchArgs, dir: &Path) -> Result<()> {
    let cluster = TestCluster::start(&TestClusterOptions::default())?;
    let users = compare_builds::import_dataset(args, dir, &[(&cluster, test_cluster::docent_binary()?)])?;
    add_item_attributes(&cluster)?;
    cluster.run_cli(&["train", "--wait", "--algorithm", "ials", "--dim", "64", "--epochs", "2", "--holdout", "0"])?;
    std::thread::sleep(COMPACTION_WAIT); // nobody tells when compaction is over, and it is not the queries' cost
    jobs::wait_until_idle(&cluster)?;
    let clients = [0, 1, 2].map(|node| cluster.client(node));
    let asked = AtomicUsize::new(0);
    let ask = |steering: RulesFactory| {
        let number = asked.fetch_add(1, Ordering::Relaxed);
        let mut request = steering(number);
        request["user_id"] = json!(users[number % USERS * 7_919 % users.len()]);
        // The user may already have seen one of the ten rare items, which would shorten the list.
        request["include_seen"] = json!(request["filter"] == "rare");
        let response = clients[number % clients.len()].recommend_with(request.clone())?;
        let items = response["items"].as_array().context("no items")?;
        ensure!(items.len() == 10 && response["coverage"]["degraded"] == json!([]), "{request}: {response}");
        let is_rare = |item: &Value| !item["item"]["attributes"]["rare"].is_null();
        ensure!(request["filter"] != "rare" || items.iter().all(is_rare), "not the ten: {response}");
        Ok(())
    };
    let turn = |steering| compare_builds::measure_cpu_ms(&cluster, SAMPLE_DURATION, |_| ask(steering));
    println!("CPU-ms of all members a query; {} rounds, medians (least to most)", args.repeats);
    (0..USERS * clients.len()).try_for_each(|_| ask(PLAIN))?;
    let mut ratios = Vec::new();
    for (name, steering) in CASES {
        turn(steering)?;
        let rounds = (0..args.repeats).map(|_| Ok([turn(PLAIN)?, turn(steering)?])).collect::<Result<Vec<_>>>()?;
        let [plain, steered] = [0, 1].map(|side| median(&rounds.iter().map(|round| round[side]).collect::<Vec<_>>()));
        let spread = Percentiles::new(rounds.iter().map(|[plain, steered]| steered / plain));
        let ratio = spread.p50();
        let least = spread.quantile(0.0);
        let most = spread.quantile(1.0);
        println!("{name:<26} plain {plain:.2}   steered {steered:.2}   ratio {ratio:.2} ({least:.2} to {most:.2})");
        ratios.push(ratio);
    }
    println!("load average {}", load_average());
    ensure!(
        ratios[0] <= MAX_COST_RATIO,
        "a filtered query costs {:.2} times a plain one, not within {MAX_COST_RATIO}",
        ratios[0]
    );
    Ok(())
}

/// Gives every item one of 10,000 prices, a brand and a stock flag, independently of each other and of popularity.
fn add_item_attributes(cluster: &TestCluster) -> Result<()> {
    let exported = cluster.run_cli(&["export", "items"])?;
    let lines: Vec<(usize, &str)> = exported.lines().enumerate().collect();
    let change = |&(at, line): &(usize, &str)| {
        let id = serde_json::from_str::<Value>(line)?["item_id"].take();
        let [a, b, c, brand, stock, ..] = *blake3::hash(id.to_string().as_bytes()).as_bytes();
        let price = f64::from(u32::from_le_bytes([a, b, c, 0]) % 10_000) / 100.0;
        let rare = (at % lines.len().div_ceil(10) == 0).then_some(true);
        Ok(
            json!({ "item_id": id, "attributes": { "price": price, "brand": brand % 20, "in_stock": stock < 128, "rare": rare } }),
        )
    };
    lines.chunks(5_000).try_for_each(|lines| {
        let items = lines.iter().map(change).collect::<Result<Vec<Value>>>()?;
        let (status, body) = cluster.client(0).patch("/v1/items", &json!({ "items": items }))?;
        ensure!(status == 200, "{body}");
        Ok(())
    })
}
