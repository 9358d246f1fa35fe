//! `--everything`: compares plain iALS with the hybrid model using metadata, context and all re-ranking options.
//!
//! Two clusters hold the same data and are queried alternately. Timestamps and metadata are synthetic and unrelated to
//! user preferences, so only the cost of a query is measured.

use crate::{Args, beside};
use anyhow::{Result, ensure};
use docent_chaos::corpus::{Cluster, Event, Metadata, draw};
use docent_chaos::cost::{load_average, median};
use docent_chaos::datasets::Split;
use docent_chaos::lab::{Lab, Options};
use docent_chaos::load::open_loop;
use docent_chaos::spread::Spread;
use docent_chaos::{jobs, lists};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The maximum CPU time of a query, relative to plain iALS.
const RATIO_MAX: f64 = 4.0;
const TURN: Duration = Duration::from_secs(2);
/// Few enough users for all of them to be in the nodes' caches.
const RETURNING: usize = 500;
const YEAR_S: u32 = 365 * 86_400;

/// Builds the request body for a given request number, without the user id.
type Request = fn(usize) -> Value;

const PLAIN: Request = |_| json!({});
const EVERYTHING: Request = |number| {
    let context = event(number as u32, 0).context_with_clock();
    json!({ "context": context, "diversity": 0.25, "exploration": 0.25, "serendipity": 0.25 })
};

pub(crate) fn run(args: &Args, dir: &Path) -> Result<()> {
    let split = Split::find(dir, args.generated)?;
    println!("8. Everything on; {} with synthetic metadata; three nodes a cluster, RF 3", split.name);
    let (events, metadata) = synthesize(&lists::read(&split.train)?);
    let trained = |lab, flags: &str| {
        let mut cluster = Cluster::load(lab, &events, &metadata)?;
        jobs::settle(&cluster.lab)?;
        let trained = cluster.train(flags)?;
        println!("  {} in {:.1} s: docent train --wait --force {flags}", trained.family, trained.seconds);
        trained.output.lines().filter(|line| !line.starts_with(' ')).for_each(|line| println!("    | {line}"));
        jobs::settle(&cluster.lab).map(|()| cluster)
    };
    let flags = format!("--clock true {}", args.train_args.as_deref().unwrap_or_default());
    let hybrid = trained(Lab::start(&Options::default())?, &flags)?;
    let ials = trained(hybrid.lab.beside(&Options::default())?, "--algorithm ials --holdout 0")?;
    let users = metadata.users.len();
    let ratio = cpu(args, &ials, &hybrid, users)?.max(cpu(args, &ials, &hybrid, RETURNING.min(users))?);
    drop(ials); // it would take CPU time from the other cluster
    let ask = client(&hybrid, users);
    let open = open_loop(args.rate, Duration::from_secs(args.query_seconds), |_| ask(EVERYTHING))?;
    println!(
        "everything at {}/s: p50 {:.1} ms (aim 10), p99 {:.1} ms (aim 40); {} failed; load average {}",
        args.rate,
        open.percentile_ms(0.5),
        open.percentile_ms(0.99),
        open.failures.len(),
        load_average()
    );
    ensure!(open.failures.is_empty(), "a query failed: {}", open.failures[0]);
    ensure!(ratio <= RATIO_MAX, "a query costs {ratio:.2} times one of plain ials, not within {RATIO_MAX}");
    Ok(())
}

/// Prints the cost of each kind of query; returns the highest median ratio.
fn cpu(args: &Args, ials: &Cluster, hybrid: &Cluster, users: usize) -> Result<f64> {
    let (ask_ials, ask_hybrid) = (client(ials, users), client(hybrid, users));
    let cases = [
        ("plain ials", ials, &ask_ials, PLAIN),
        ("hybrid alone", hybrid, &ask_hybrid, PLAIN),
        ("context and dials", hybrid, &ask_hybrid, EVERYTHING),
    ];
    for (_, _, ask, request) in cases {
        (0..RETURNING).try_for_each(|_| ask(request))?;
    }
    let round =
        |_| cases.iter().map(|(_, of, ask, request)| beside::cpu_ms(&of.lab, TURN, |_| ask(*request))).collect();
    let rounds: Vec<Vec<f64>> = (0..args.repeats).map(round).collect::<Result<_>>()?;
    println!("CPU-ms of all members a query, {users} users in turn; {} rounds, medians (least to most)", args.repeats);
    let mut highest = 0.0;
    for (at, (name, ..)) in cases.iter().enumerate() {
        let cost = median(&rounds.iter().map(|round| round[at]).collect::<Vec<_>>());
        let spread = Spread::of(rounds.iter().map(|round| round[at] / round[0]));
        let (ratio, least, most) = (spread.p50(), spread.at(0.0), spread.at(1.0));
        println!("  {name:<18} {cost:>6.2}   ratio {ratio:.2} ({least:.2} to {most:.2})");
        highest = ratio.max(highest);
    }
    println!("  must be at most {RATIO_MAX}: {}", if highest <= RATIO_MAX { "ok" } else { "MISSED" });
    Ok(highest)
}

/// Returns a function that sends one query, rotating through the nodes and the users. It fails if the response is
/// short, degraded or not personalized.
fn client(cluster: &Cluster, users: usize) -> impl Fn(Request) -> Result<()> + Sync {
    /// The request counter. It is shared so that a new client does not start with users who are already cached.
    static ASKED: AtomicUsize = AtomicUsize::new(0);
    let nodes = [0, 1, 2].map(|node| cluster.lab.client(node));
    move |request| {
        let number = ASKED.fetch_add(1, Ordering::Relaxed);
        let mut request = request(number);
        request["user_id"] = json!((number * 7_919 % users).to_string());
        // Use a long deadline so that a slow response appears in the percentiles instead of failing.
        request["deadline_ms"] = json!(5_000);
        let answer = nodes[number % nodes.len()].recommend_with(request)?;
        ensure!(cluster.checked(&answer)?.len() == 10 && answer["backfilled"] != 10, "short or not personal: {answer}");
        Ok(())
    }
}

/// Adds synthetic timestamps, context and metadata to a dataset. Users are numbered in random order, because gowalla's
/// first users have the longest histories.
fn synthesize(lists: &lists::Lists) -> (Vec<Event>, Metadata) {
    let mut lists: Vec<_> = lists.iter().collect();
    lists.sort_by_cached_key(|(user, _)| draw("order", user));
    let (mut numbers, mut events) = (BTreeMap::new(), Vec::new());
    for (user, (_, items)) in (0..).zip(&lists) {
        for item in *items {
            let next = numbers.len() as u32;
            events.push(event(user, *numbers.entry(item).or_insert(next)));
        }
    }
    let item = |item: u32| {
        // Combining two random numbers favors low word ids, which imitates skewed word frequencies.
        let word = |at: u32| format!("word{}", draw("word", (item, at)) % (1 + draw("rarity", (item, at)) % 10_000));
        let title = [0, 1, 2, 3, 4].map(word).join(" ");
        let categories = [format!("kind{}", draw("kind", item) % 200), format!("group{}", draw("group", item) % 12)];
        let attributes = json!({ "price": draw("price", item) % 200, "place": place(draw("venue", item)) });
        (item, json!({ "title": title, "categories": categories, "attributes": attributes }))
    };
    let user = |user| (user, json!({ "attributes": { "country": format!("country{}", draw("country", user) % 30) } }));
    let metadata = Metadata {
        items: (0..numbers.len() as u32).map(item).collect(),
        users: (0..lists.len() as u32).map(user).collect(),
        item_attributes: &[("price", "number"), ("place", "place")],
        user_attributes: &[("country", "text")],
    };
    (events, metadata)
}

fn event(user: u32, item: u32) -> Event {
    let [time, device, spot] = ["time", "device", "spot"].map(|purpose| draw(purpose, (user, item)));
    let context =
        vec![("device", ["phone", "tablet", "desktop"][device as usize % 3].to_owned()), ("place", place(spot))];
    Event { user, item, time_ms: (1_700_000_000 + i64::from(time % YEAR_S)) * 1_000, context }
}

/// Returns a location within a fixed area of one square degree.
fn place(random: u32) -> String {
    format!("40.{:03},-73.{:03}", random % 1_000, random / 1_000 % 1_000)
}
