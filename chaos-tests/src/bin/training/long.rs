//! Measures the cost to other users of one account with a very long history: a crawler, a monitoring probe,
//! `anonymous`.
//!
//! The same events are in the cluster twice: as those of one account, and spread over a thousand. By turns one side takes part in training and is asked for
//! recommendations, and the other is not; what counts is the ratio of each pair of turns.

use crate::{Args, THREADS, text};
use anyhow::{Context, Result, bail, ensure};
use docent_chaos::client::Client;
use docent_chaos::cost::{load_average, median};
use docent_chaos::datasets::Split;
use docent_chaos::jobs;
use docent_chaos::lab::{Lab, Options};
use docent_chaos::lists;
use docent_chaos::load::{Outcome, open_loop_while};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Events of the account.
const EVENTS: usize = 100_000;
/// Accounts that have the same events together.
const ACCOUNTS: usize = 1_000;
/// Maximum job duration and latency for other users, relative to the same events spread over many accounts.
const RATIO_MAX: f64 = 1.2;
/// Queries a second for the accounts, beside those of others.
const VISITS: f64 = 10.0;
/// Far above what any of the jobs takes.
const GUARD: Duration = Duration::from_secs(600);

/// A job of every family, with passes enough to be measured.
const FAMILIES: [(&str, &str); 6] = [
    ("ials", r#"{ "algorithm": "ials", "dim": 64, "epochs": 4 }"#),
    ("graph", r#"{ "algorithm": "graph", "neighbours": 200 }"#),
    ("softmax", r#"{ "algorithm": "softmax", "dim": 32, "epochs": 1 }"#),
    ("tower", r#"{ "algorithm": "tower", "dim": 32, "epochs": 1 }"#),
    ("blend", r#"{ "algorithm": "blend", "blend_with": "ials", "dim": 32, "epochs": 2 }"#),
    ("hybrid", r#"{ "algorithm": "hybrid", "dim": 32, "epochs": 2 }"#),
];

/// One account, or many.
fn accounts(is_one: bool) -> Vec<String> {
    if is_one { vec!["anonymous".to_owned()] } else { (0..ACCOUNTS).map(|at| format!("spread-{at}")).collect() }
}

pub(crate) fn run(args: &Args, split: &Split) -> Result<()> {
    let node_settings = format!("[train]\nthreads = {THREADS}\n");
    let lab = Lab::start(&Options { node_settings, ..Options::default() })?;
    lab.docent(&["import", "adjacency", text(&split.train)?])?;
    let lists = lists::read(&split.train)?;
    let items: BTreeSet<String> = lists.values().flatten().cloned().collect();
    let (items, users): (Vec<String>, Vec<String>) = (items.into_iter().collect(), lists.into_keys().collect());
    for is_one in [false, true] {
        let file = lab.dir().join(format!("{is_one}.csv"));
        write(&file, &accounts(is_one), &items)?;
        lab.docent(&["import", "csv", text(&file)?, "--type", "view"])?;
    }
    println!("{EVENTS} events on {} items: of one account, and over {ACCOUNTS}", items.len());
    let mut wrong = trainings(args, &lab)?;
    wrong.extend(reads(args, &lab, &users)?);
    lab.complaints().iter().for_each(|line| println!("in a log: {line}"));
    if !wrong.is_empty() {
        bail!("{}", wrong.join("; "));
    }
    Ok(())
}

/// The same items at the same times, whoever has them.
fn write(file: &Path, accounts: &[String], items: &[String]) -> Result<()> {
    let mut lines = "user_id,item_id,timestamp\n".to_owned();
    for event in 0..EVENTS {
        let (account, item) = (event * accounts.len() / EVENTS, event * 7_919 % items.len());
        writeln!(lines, "{},{},{}", accounts[account], items[item], 1_600_000_000 + event)?;
    }
    std::fs::write(file, lines).with_context(|| file.display().to_string())
}

/// Lets one side take part in training, and the other not.
fn choose(client: &Client, is_one: bool) -> Result<()> {
    for side in [true, false] {
        for account in accounts(side) {
            let consent = json!({ "collect": true, "recommend": true, "train": side == is_one });
            let (status, body) = client.put(&format!("/v1/users/{account}/consent"), &consent)?;
            ensure!(status == 200, "{status}: {body}");
        }
    }
    Ok(())
}

/// Prints the medians of all rounds, each a pair: of the spread events, then of one account. Gives what is wrong with their ratio.
fn judged(what: &str, pairs: &[[f64; 2]], unit: &str) -> Option<String> {
    let side = |at: usize| median(&pairs.iter().map(|pair| pair[at]).collect::<Vec<_>>());
    let mut ratios: Vec<f64> = pairs.iter().map(|[spread, one]| one / spread).collect();
    ratios.sort_by(f64::total_cmp);
    let ratio = median(&ratios);
    println!(
        "{what:<22} spread {:>8.2} {unit}   one account {:>8.2} {unit}   ratio {ratio:.2} ({:.2} to {:.2})",
        side(0),
        side(1),
        ratios.first().unwrap_or(&f64::NAN),
        ratios.last().unwrap_or(&f64::NAN),
    );
    (ratio > RATIO_MAX).then(|| format!("{what}: {ratio:.2} times, not within {RATIO_MAX}"))
}

/// Jobs of every family by turns: their seconds, and those of the nodes' processors, which other work on the machine changes less.
fn trainings(args: &Args, lab: &Lab) -> Result<Vec<String>> {
    let client = lab.client(0);
    let families: Vec<_> = FAMILIES.into_iter().filter(|(family, _)| args.asks(family)).collect();
    let (mut seconds, mut processors) = (vec![Vec::new(); families.len()], vec![Vec::new(); families.len()]);
    for round in 0..args.repeats as usize {
        seconds.iter_mut().chain(&mut processors).for_each(|rounds| rounds.push([0.0; 2]));
        for is_one in [false, true] {
            choose(&client, is_one)?;
            for (at, (_, settings)) in families.iter().enumerate() {
                jobs::settle(lab)?;
                let mut settings: Value = serde_json::from_str(settings)?;
                settings["activate"] = false.into();
                let before: f64 = jobs::nodes_cpu(lab)?.iter().sum();
                let job = jobs::finished(&client, jobs::start(&client, &settings)?, GUARD)?;
                let spent = jobs::nodes_cpu(lab)?.iter().sum::<f64>() - before;
                let took = job["progress"]["seconds"].as_f64().context("a job without seconds")?;
                for (rounds, figure) in [(&mut seconds[at], took), (&mut processors[at], spent)] {
                    rounds[round][usize::from(is_one)] = figure;
                }
            }
        }
    }
    println!("{} rounds, medians; load average {}", args.repeats, load_average());
    let mut wrong = Vec::new();
    for ((family, _), (seconds, processors)) in families.iter().zip(seconds.iter().zip(&processors)) {
        wrong.extend(judged(family, seconds, "s"));
        wrong.extend(judged(&format!("{family}, CPU"), processors, "s"));
    }
    Ok(wrong)
}

/// Others' queries while one side is asked for as well, by turns, under a model with vectors and a graph filter.
fn reads(args: &Args, lab: &Lab, users: &[String]) -> Result<Vec<String>> {
    let mut wrong = Vec::new();
    for algorithm in ["ials", "graph"] {
        lab.docent(&["train", "--algorithm", algorithm, "--wait", "--force", "--holdout", "0"])?;
        let (mut middles, mut tails) = (Vec::new(), Vec::new());
        for _ in 0..args.repeats {
            let mut pair = [[0.0; 2]; 2];
            for is_one in [false, true] {
                jobs::settle(lab)?;
                let outcome = beside(args, lab, users, &accounts(is_one))?;
                ensure!(outcome.failures.is_empty(), "queries failed, such as {}", outcome.failures[0]);
                let percentile = |share| outcome.percentile_ms(share);
                (pair[0][usize::from(is_one)], pair[1][usize::from(is_one)]) = (percentile(0.5), percentile(0.99));
            }
            middles.push(pair[0]);
            tails.push(pair[1]);
        }
        wrong.extend(judged(&format!("others, {algorithm}, p50"), &middles, "ms"));
        wrong.extend(judged(&format!("others, {algorithm}, p99"), &tails, "ms"));
    }
    Ok(wrong)
}

/// Others' queries, while `accounts` are asked for as well.
fn beside(args: &Args, lab: &Lab, users: &[String], accounts: &[String]) -> Result<Outcome> {
    let clients: Vec<Client> = (0..lab.nodes.len()).map(|node| lab.client(node)).collect();
    let ask = |user: &str, number: usize| {
        let answer = clients[number % clients.len()].recommend_with(json!({ "user_id": user, "n": 10 }))?;
        ensure!(answer["coverage"]["degraded"].as_array().is_none_or(Vec::is_empty), "{}", answer["coverage"]);
        Ok(())
    };
    let (is_over, start) = (AtomicBool::new(false), Instant::now());
    std::thread::scope(|scope| {
        let is_wanted = |_: usize| !is_over.load(Ordering::Relaxed);
        let visit = |number: usize| ask(&accounts[number * 7 % accounts.len()], number);
        let visits = scope.spawn(move || open_loop_while(VISITS, 16, is_wanted, visit));
        let within = |_: usize| start.elapsed() < Duration::from_secs(args.seconds);
        let outcome =
            open_loop_while(args.rate, 64, within, |number| ask(&users[number * 7_919 % users.len()], number));
        is_over.store(true, Ordering::Relaxed);
        let visits = visits.join().map_err(|_| anyhow::anyhow!("a client panicked"))??;
        ensure!(visits.failures.is_empty(), "an account's query failed: {}", visits.failures[0]);
        outcome
    })
}
