//! Measures the CPU time that a killed node costs a job, relative to an undisturbed run. Also checks that the model is
//! identical after kills, with every trainer request duplicated, and on one, two and four nodes.

use crate::{Args, THREADS, text};
use anyhow::{Context, Result, bail};
use docent_chaos::cost::{load_average, median};
use docent_chaos::datasets::Split;
use docent_chaos::jobs;
use docent_chaos::lab::repeater::Repeater;
use docent_chaos::lab::{Lab, Options};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum CPU time of a disturbed run, relative to an undisturbed one.
const RATIO_MAX: f64 = 1.3;
/// The job timeout, which is far longer than a job takes.
const GUARD: Duration = Duration::from_secs(1_200);

/// The fault injected during a job.
#[derive(Clone, Copy, PartialEq)]
enum Event {
    Nothing,
    /// The driver or another node is killed when the given fraction of the job is done.
    Kill {
        share: f64,
        driver: bool,
    },
    /// Each coordinator in turn is killed and restarted when half of the job is done.
    Coordinators,
}

impl Event {
    fn name(self) -> String {
        match self {
            Event::Nothing => "undisturbed".to_owned(),
            Event::Kill { share, driver } => {
                format!("{} killed at {:.0} %", if driver { "driver" } else { "host" }, share * 100.0)
            }
            Event::Coordinators => "coordinators killed in turn".to_owned(),
        }
    }
}

/// A cluster configuration and the faults injected into its jobs.
struct World {
    name: &'static str,
    nodes: usize,
    repeats: bool,
    events: &'static [Event],
}

impl World {
    /// Returns true if this cluster's CPU time is checked against the baseline. Clusters of other sizes are not
    /// comparable, and duplicated requests are expected to cost more.
    fn is_compared(&self) -> bool {
        self.events.len() > 1
    }
}

/// The clusters to test. The undisturbed run on the first one is the baseline for all others.
const WORLDS: [World; 5] = [
    World {
        name: "3 nodes",
        nodes: 3,
        repeats: false,
        events: &[
            Event::Nothing,
            Event::Kill { share: 0.5, driver: false },
            Event::Kill { share: 0.9, driver: true },
            Event::Coordinators,
        ],
    },
    World { name: "3, all twice", nodes: 3, repeats: true, events: &[Event::Nothing] },
    World { name: "1 node", nodes: 1, repeats: false, events: &[Event::Nothing] },
    World { name: "2 nodes", nodes: 2, repeats: false, events: &[Event::Nothing] },
    World { name: "4 nodes", nodes: 4, repeats: false, events: &[Event::Nothing] },
];

/// Trains each algorithm on each cluster in turn.
pub(crate) fn run(args: &Args, split: &Split) -> Result<()> {
    let checkpoints = args.checkpoint_ms;
    println!(
        "three coordinators, three replicas where there are as many nodes; a checkpoint every {checkpoints} ms at most"
    );
    println!("CPU time beside the undisturbed run of the same round of three nodes: median (least to most)");
    println!(
        "cluster       family                     event                        CPU s  ratio                 attempts  parts"
    );
    let families = [
        json!({ "dim": 128, "epochs": 30 }),
        json!({ "algorithm": "graph", "neighbours": 1000 }),
        json!({ "algorithm": "softmax", "dim": 64, "epochs": 6 }),
        json!({ "algorithm": "tower", "dim": 64, "epochs": 6 }),
    ];
    let families: Vec<Value> = families.into_iter().filter(|family| args.asks(text_of(&family["algorithm"]))).collect();
    let mut clean: BTreeMap<usize, Vec<Ran>> = BTreeMap::new();
    let mut wrong = Vec::new();
    for world in &WORLDS {
        let mut lab = Lab::start(&Options {
            nodes: world.nodes,
            replication: if world.nodes < 3 { 1 } else { 3 },
            repeats: world.repeats,
            node_settings: format!("[train]\nthreads = {THREADS}\ncheckpoint_interval_ms = {checkpoints}\n"),
            ..Options::default()
        })?;
        lab.docent(&["import", "adjacency", text(&split.train)?])?;
        // One round is enough on the clusters where only the model parts are compared.
        let rounds = if world.is_compared() { args.repeats } else { 1 };
        for (at, family) in families.iter().enumerate() {
            let round = |_| world.events.iter().map(|event| job(&mut lab, family, *event)).collect::<Result<Vec<_>>>();
            let rounds = (0..rounds).map(round).collect::<Result<Vec<_>>>()?;
            let clean = clean.entry(at).or_insert_with(|| rounds.iter().map(|round| round[0].clone()).collect());
            for (at, event) in world.events.iter().enumerate() {
                let runs: Vec<&Ran> = rounds.iter().map(|round| &round[at]).collect();
                wrong.extend(line(world, family, *event, &runs, clean));
            }
        }
        println!("      load average {}", load_average());
    }
    if !wrong.is_empty() {
        bail!("{}", wrong.join("; "));
    }
    Ok(())
}

/// Prints a job's CPU time relative to the undisturbed run of the same round, and returns the violations.
fn line(world: &World, family: &Value, event: Event, runs: &[&Ran], clean: &[Ran]) -> Vec<String> {
    let each: Vec<f64> = runs.iter().zip(clean).map(|(run, clean)| run.cpu / clean.cpu).collect();
    let (low, high) =
        each.iter().fold((f64::INFINITY, 0.0f64), |(low, high), ratio| (low.min(*ratio), high.max(*ratio)));
    let ratio = median(&each);
    let is_same = runs.iter().all(|run| run.parts == clean[0].parts);
    let name = format!("{} d={} epochs={}", text_of(&family["algorithm"]), family["dim"], family["epochs"]);
    println!(
        "{:<12}  {name:<25}  {:<27}  {:>5.1}  {ratio:>5.2} ({low:.2} to {high:.2})  {:>8}  {}",
        world.name,
        event.name(),
        median(&runs.iter().map(|run| run.cpu).collect::<Vec<_>>()),
        runs.iter().map(|run| run.attempts).max().unwrap_or(0),
        if is_same { "equal" } else { "DIFFER" },
    );
    let what = format!("{}, {name}, {}", world.name, event.name());
    let mut wrong = Vec::new();
    if !is_same {
        wrong.push(format!("{what}: other parts"));
    }
    if world.repeats && runs.iter().any(|run| run.repeated == 0) {
        wrong.push(format!("{what}: nothing came twice"));
    }
    if world.is_compared() && ratio > RATIO_MAX {
        wrong.push(format!("{what}: {ratio:.2} times the CPU time, more than {RATIO_MAX}"));
    }
    wrong
}

fn text_of(algorithm: &Value) -> &str {
    algorithm.as_str().unwrap_or("ials")
}

#[derive(Clone)]
struct Ran {
    cpu: f64,
    attempts: u64,
    /// The number of requests between workers that were duplicated.
    repeated: u64,
    parts: Vec<(u64, String)>,
}

fn job(lab: &mut Lab, family: &Value, event: Event) -> Result<Ran> {
    jobs::settle(lab)?;
    let mut settings = family.clone();
    settings["holdout"] = json!(0.0);
    settings["activate"] = json!(false);
    let (before, repeated) = (jobs::nodes_cpu(lab)?, repeated_by(lab));
    let id = jobs::start(&lab.client(0), &settings)?;
    // A node's CPU time has to be read before it is killed.
    let mut spent = 0.0;
    let mut killed = None;
    match event {
        Event::Nothing => {}
        Event::Kill { share, driver } => {
            let running = jobs::wait(&lab.client(0), id, "that far", GUARD, |job| jobs::has_done(job, share))?;
            let led = jobs::place(lab, &lab.client(0), running["driver"].as_u64().context("no driver")?)?;
            let victim = if driver { led } else { (led + 1) % lab.nodes.len() };
            spent = jobs::nodes_cpu(lab)?[victim] - before[victim];
            lab.nodes[victim].kill()?;
            killed = Some(victim);
        }
        Event::Coordinators => {
            jobs::wait(&lab.client(0), id, "that far", GUARD, |job| jobs::has_done(job, 0.5))?;
            for at in 0..lab.coordinators.len() {
                lab.coordinators[at].kill()?;
                lab.coordinators[at].start()?;
            }
        }
    }
    let client = lab.client(killed.map_or(0, |victim| (victim + 1) % lab.nodes.len()));
    let ended = jobs::finished(&client, id, GUARD)?;
    let parts = jobs::part_hashes(&client, ended["version"].as_u64().context("no version")?)?;
    let after = jobs::nodes_cpu(lab)?;
    let survivors = (0..lab.nodes.len()).filter(|place| Some(*place) != killed);
    let cpu = spent + survivors.map(|place| after[place] - before[place]).sum::<f64>();
    if let Some(victim) = killed {
        lab.nodes[victim].start()?;
        lab.wait_ready(GUARD)?;
    }
    let attempts = ended["attempt"].as_u64().unwrap_or(0);
    Ok(Ran { cpu, attempts, repeated: repeated_by(lab) - repeated, parts })
}

fn repeated_by(lab: &Lab) -> u64 {
    lab.repeater().map_or(0, Repeater::repeated)
}
