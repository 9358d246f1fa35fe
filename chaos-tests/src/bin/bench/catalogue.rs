//! `--catalogue`: what an event costs a cluster with few items and one with many.
//!
//! Both import the generator's events: as many, of as many users, on items drawn by the same law of popularity. All items are there and the
//! cluster is at rest before the first event comes. What counts is the CPU time of the members, with what the import leaves to do.
//!
//! One difference belongs to the comparison: the more items there are, the more events bring one that had none.

use crate::{Args, SETTLE, imported};
use anyhow::{Context, Result, ensure};
use docent_chaos::cost::{Cost, load_average, median};
use docent_chaos::jobs;
use docent_chaos::lab::{self, Lab, Options};
use docent_chaos::spread::Spread;
use std::path::{Path, PathBuf};
use std::process::Command;

/// 20 events each.
const USERS: &str = "30000";
const EVENTS: &str = "600000";
/// Maximum CPU time per event, relative to that with the first catalogue size.
const RATIO_MAX: f64 = 1.2;

/// A generated data set.
pub(crate) struct World {
    items: u64,
    pub(crate) dir: PathBuf,
}

/// Imports into fresh clusters, those of different sizes by turns.
pub(crate) fn run(args: &Args, dir: &Path) -> Result<()> {
    let worlds = args.catalogue.iter().map(|items| World::generate(dir, *items)).collect::<Result<Vec<_>>>()?;
    println!("{EVENTS} events of {USERS} users; three coordinators, three nodes, RF 3; CPU-us of all six per event");
    let mut rounds = Vec::new();
    for round in 1..=args.repeats {
        let costs = worlds.iter().map(World::import).collect::<Result<Vec<f64>>>()?;
        let shown: Vec<String> = costs.iter().map(|cost| format!("{cost:.1}")).collect();
        println!("  {round}: {}; load average {}", shown.join(", "), load_average());
        rounds.push(costs);
    }
    let mut wrong = Vec::new();
    for (at, World { items, .. }) in worlds.iter().enumerate() {
        let costs = Spread::of(rounds.iter().map(|round| round[at]));
        let ratio = median(&rounds.iter().map(|round| round[at] / round[0]).collect::<Vec<_>>());
        let (least, most) = (costs.at(0.0), costs.at(1.0));
        println!("{items:>9} items: median {:.1} ({least:.1} to {most:.1}), {ratio:.2} times", costs.p50());
        if ratio > RATIO_MAX {
            wrong.push(format!("with {items} items an event costs {ratio:.2} times as much, not within {RATIO_MAX}"));
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("; "));
    Ok(())
}

impl World {
    pub(crate) fn generate(dir: &Path, items: u64) -> Result<World> {
        let dir = dir.join(items.to_string());
        let size = ["--users", USERS, "--items", &items.to_string(), "--events", EVENTS];
        let output = Command::new(lab::docent()?).arg("generate").args(size).arg("--out").arg(&dir).output()?;
        ensure!(output.status.success(), "docent generate: {}", String::from_utf8_lossy(&output.stderr));
        Ok(World { items, dir })
    }

    /// CPU-microseconds of all members per event.
    fn import(&self) -> Result<f64> {
        let lab = Lab::start(&Options::default())?;
        lab.docent(&["import", "items", self.dir.join("items.jsonl").to_str().context("path is not UTF-8")?])?;
        std::thread::sleep(SETTLE); // nobody tells when compaction after the items is over, and it is not the events' cost
        jobs::settle(&lab)?;
        let before = Cost::now(&lab)?;
        let events = imported(&lab, "jsonl", &self.dir.join("events.jsonl"))?;
        std::thread::sleep(SETTLE); // a measured span of time: nobody tells when compaction and the last counts are over
        jobs::settle(&lab)?;
        Ok(Cost::now(&lab)?.since(&before).members() / events * 1e6)
    }
}
