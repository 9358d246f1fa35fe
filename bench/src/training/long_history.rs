//! Measures how one account with a very long history, such as a crawler, a monitoring probe or a shared id, affects
//! other users.
//!
//! The cluster holds the same events twice: once under a single account, and once spread over a thousand accounts. The
//! two variants take turns being included in training and queried. The result is the ratio within each pair of
//! measurements.

use crate::cpu_usage::{load_average, median};
use crate::datasets::DatasetSplit;
use crate::training::{THREADS, TrainingBenchArgs, path_str};
use anyhow::{Context, Result, bail, ensure};
use docent_chaos::client::NodeClient;
use docent_chaos::item_lists;
use docent_chaos::jobs;
use docent_chaos::load::{LoadResult, open_loop_while};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The number of events in the long history.
const EVENTS: usize = 100_000;
/// The number of accounts that the same events are spread over for comparison.
const ACCOUNTS: usize = 1_000;
/// Maximum job duration and latency for other users, relative to the same events spread over many accounts.
const MAX_SLOWDOWN_RATIO: f64 = 1.2;
/// Queries per second for these accounts, in addition to the other users' queries.
const ACCOUNT_QUERIES_PER_S: f64 = 10.0;
/// The job timeout, which is far longer than any of the jobs takes.
const JOB_TIMEOUT: Duration = Duration::from_secs(600);

/// Job settings for every algorithm, with enough epochs to be measurable.
const ALGORITHMS: [(&str, &str); 6] = [
    ("ials", r#"{ "algorithm": "ials", "dim": 64, "epochs": 4 }"#),
    ("graph", r#"{ "algorithm": "graph", "neighbours": 200 }"#),
    ("softmax", r#"{ "algorithm": "softmax", "dim": 32, "epochs": 1 }"#),
    ("sequence", r#"{ "algorithm": "sequence", "dim": 32, "epochs": 1 }"#),
    ("blend", r#"{ "algorithm": "blend", "blend_with": "ials", "dim": 32, "epochs": 2 }"#),
    ("hybrid", r#"{ "algorithm": "hybrid", "dim": 32, "epochs": 2 }"#),
];

/// Returns the ids of the single account or of the many accounts.
fn accounts(is_single_account: bool) -> Vec<String> {
    if is_single_account {
        vec!["shared-account".to_owned()]
    } else {
        (0..ACCOUNTS).map(|index| format!("spread-{index}")).collect()
    }
}

pub(crate) fn run(args: &TrainingBenchArgs, split: &DatasetSplit) -> Result<()> {
    let node_settings = format!("[train]\nthreads = {THREADS}\n");
    let cluster = TestCluster::start(&TestClusterOptions { node_settings, ..TestClusterOptions::default() })?;
    cluster.run_cli(&["import", "adjacency", path_str(&split.train)?])?;
    let lists = item_lists::read(&split.train)?;
    let items: BTreeSet<String> = lists.values().flatten().cloned().collect();
    let items: Vec<String> = items.into_iter().collect();
    let users: Vec<String> = lists.into_keys().collect();
    for is_single_account in [false, true] {
        let file = cluster.dir().join(format!("{is_single_account}.csv"));
        write_events(&file, &accounts(is_single_account), &items)?;
        cluster.run_cli(&["import", "csv", path_str(&file)?, "--type", "view"])?;
    }
    println!(
        "{EVENTS} events on {} items, first from one account and then spread over {ACCOUNTS} accounts",
        items.len()
    );
    let mut problems = measure_training(args, &cluster)?;
    problems.extend(measure_queries(args, &cluster, &users)?);
    for line in cluster.logged_problems() {
        println!("problem in a log: {line}");
    }
    if !problems.is_empty() {
        bail!("{}", problems.join("; "));
    }
    Ok(())
}

/// Writes the events as CSV. The items and timestamps are the same regardless of the number of accounts.
fn write_events(file: &Path, accounts: &[String], items: &[String]) -> Result<()> {
    let mut lines = "user_id,item_id,timestamp\n".to_owned();
    for event in 0..EVENTS {
        let account = event * accounts.len() / EVENTS;
        let item = event * 7_919 % items.len();
        writeln!(lines, "{},{},{}", accounts[account], items[item], 1_600_000_000 + event)?;
    }
    std::fs::write(file, lines).with_context(|| file.display().to_string())
}

/// Sets the accounts' consent so that only one of the two variants is used for training.
fn set_training_consent(client: &NodeClient, is_single_account: bool) -> Result<()> {
    for side in [true, false] {
        for account in accounts(side) {
            let consent = json!({ "collect": true, "recommend": true, "train": side == is_single_account });
            let (status, body) = client.put(&format!("/v1/users/{account}/consent"), &consent)?;
            ensure!(status == 200, "{status}: {body}");
        }
    }
    Ok(())
}

/// Prints the medians over all rounds, and returns a violation if their ratio is too high. Each pair holds the value
/// for the spread events, then the value for the single account.
fn print_and_check(label: &str, pairs: &[[f64; 2]], unit: &str) -> Option<String> {
    let side = |index: usize| median(&pairs.iter().map(|pair| pair[index]).collect::<Vec<_>>());
    let mut ratios: Vec<f64> = pairs.iter().map(|[spread, one]| one / spread).collect();
    ratios.sort_by(f64::total_cmp);
    let ratio = median(&ratios);
    println!(
        "{label:<22} spread {:>8.2} {unit}   one account {:>8.2} {unit}   ratio {ratio:.2} ({:.2} to {:.2})",
        side(0),
        side(1),
        ratios.first().unwrap_or(&f64::NAN),
        ratios.last().unwrap_or(&f64::NAN),
    );
    (ratio > MAX_SLOWDOWN_RATIO)
        .then(|| format!("{label}: {ratio:.2} times as slow; the limit is {MAX_SLOWDOWN_RATIO}"))
}

/// Compares the jobs of every algorithm by wall-clock time and by CPU time, which is less sensitive to other load on
/// the machine.
fn measure_training(args: &TrainingBenchArgs, cluster: &TestCluster) -> Result<Vec<String>> {
    let client = cluster.client(0);
    let algorithms: Vec<_> =
        ALGORITHMS.into_iter().filter(|(algorithm, _)| args.includes_algorithm(algorithm)).collect();
    let mut seconds = vec![Vec::new(); algorithms.len()];
    let mut cpu_seconds = vec![Vec::new(); algorithms.len()];
    for round in 0..args.repeats as usize {
        for rounds in seconds.iter_mut().chain(&mut cpu_seconds) {
            rounds.push([0.0; 2]);
        }
        for is_single_account in [false, true] {
            set_training_consent(&client, is_single_account)?;
            for (index, (_, settings)) in algorithms.iter().enumerate() {
                jobs::wait_until_idle(cluster)?;
                let mut settings: Value = serde_json::from_str(settings)?;
                settings["activate"] = false.into();
                let before: f64 = jobs::node_cpu_seconds(cluster)?.iter().sum();
                let job = jobs::wait_for_success(&client, jobs::start(&client, &settings)?, JOB_TIMEOUT)?;
                let job_cpu_seconds = jobs::node_cpu_seconds(cluster)?.iter().sum::<f64>() - before;
                let job_seconds = job["progress"]["seconds"].as_f64().context("the job reports no duration")?;
                seconds[index][round][usize::from(is_single_account)] = job_seconds;
                cpu_seconds[index][round][usize::from(is_single_account)] = job_cpu_seconds;
            }
        }
    }
    println!("{} rounds, medians; load average {}", args.repeats, load_average());
    let mut problems = Vec::new();
    for ((algorithm, _), (seconds, cpu_seconds)) in algorithms.iter().zip(seconds.iter().zip(&cpu_seconds)) {
        problems.extend(print_and_check(algorithm, seconds, "s"));
        problems.extend(print_and_check(&format!("{algorithm}, CPU"), cpu_seconds, "s"));
    }
    Ok(problems)
}

/// Compares the latency of other users' queries while each variant is also queried, with iALS and with the graph
/// filter.
fn measure_queries(args: &TrainingBenchArgs, cluster: &TestCluster, users: &[String]) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for algorithm in ["ials", "graph"] {
        cluster.run_cli(&["train", "--algorithm", algorithm, "--wait", "--force", "--holdout", "0"])?;
        let mut p50_pairs = Vec::new();
        let mut p99_pairs = Vec::new();
        for _ in 0..args.repeats {
            let mut p50_pair = [0.0; 2];
            let mut p99_pair = [0.0; 2];
            for is_single_account in [false, true] {
                jobs::wait_until_idle(cluster)?;
                let outcome = query_with_account_load(args, cluster, users, &accounts(is_single_account))?;
                ensure!(outcome.failures.is_empty(), "queries failed, such as {}", outcome.failures[0]);
                p50_pair[usize::from(is_single_account)] = outcome.percentile_ms(0.5);
                p99_pair[usize::from(is_single_account)] = outcome.percentile_ms(0.99);
            }
            p50_pairs.push(p50_pair);
            p99_pairs.push(p99_pair);
        }
        problems.extend(print_and_check(&format!("others, {algorithm}, p50"), &p50_pairs, "ms"));
        problems.extend(print_and_check(&format!("others, {algorithm}, p99"), &p99_pairs, "ms"));
    }
    Ok(problems)
}

/// Measures other users' queries while `accounts` are queried concurrently.
fn query_with_account_load(
    args: &TrainingBenchArgs,
    cluster: &TestCluster,
    users: &[String],
    accounts: &[String],
) -> Result<LoadResult> {
    let clients: Vec<NodeClient> = (0..cluster.nodes.len()).map(|node| cluster.client(node)).collect();
    let send_query = |user: &str, number: usize| {
        let response = clients[number % clients.len()].recommend_with(json!({ "user_id": user, "n": 10 }))?;
        ensure!(response["coverage"]["degraded"].as_array().is_none_or(Vec::is_empty), "{}", response["coverage"]);
        Ok(())
    };
    let is_finished = AtomicBool::new(false);
    let start = Instant::now();
    std::thread::scope(|scope| {
        let is_running = |_: usize| !is_finished.load(Ordering::Relaxed);
        let query_account = |number: usize| send_query(&accounts[number * 7 % accounts.len()], number);
        let account_load = scope.spawn(move || open_loop_while(ACCOUNT_QUERIES_PER_S, 16, is_running, query_account));
        let has_time_left = |_: usize| start.elapsed() < Duration::from_secs(args.seconds);
        let outcome = open_loop_while(args.rate, 64, has_time_left, |number| {
            send_query(&users[number * 7_919 % users.len()], number)
        });
        is_finished.store(true, Ordering::Relaxed);
        let account_load = account_load.join().map_err(|_| anyhow::anyhow!("a client panicked"))??;
        ensure!(account_load.failures.is_empty(), "an account's query failed: {}", account_load.failures[0]);
        outcome
    })
}
