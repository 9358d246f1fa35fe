//! `--catalogue`: compares the cost of ingesting an event across catalog sizes.
//!
//! Each cluster imports the same number of generated events from the same number of users, with the same popularity
//! distribution. All items are imported and the cluster is idle before the first event arrives. The result is the
//! members' CPU time, including the background work that follows the import.
//!
//! One difference is inherent in the comparison: in a larger catalog, more events are the first event for their item.

use crate::{Args, SETTLE, imported};
use anyhow::{Context, Result, ensure};
use docent_chaos::cost::{Cost, load_average, median};
use docent_chaos::jobs;
use docent_chaos::lab::{self, Lab, Options};
use docent_chaos::spread::Spread;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The number of users, which gives 20 events per user.
const USERS: &str = "30000";
const EVENTS: &str = "600000";
/// The maximum CPU time per event, relative to that of the first catalog size.
const RATIO_MAX: f64 = 1.2;

/// A generated dataset with a given number of items.
pub(crate) struct World {
    items: u64,
    pub(crate) dir: PathBuf,
}

/// Imports each dataset into a new cluster, interleaving the catalog sizes across rounds.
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

    /// Imports the dataset into a new cluster and returns the CPU microseconds per event, summed over all members.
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
