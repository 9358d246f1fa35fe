//! `--catalog`: compares the cost of ingesting an event across catalog sizes.
//!
//! Each cluster imports the same number of generated events from the same number of users, with the same popularity
//! distribution. All items are imported and the cluster is idle before the first event arrives. The result is the
//! members' CPU time, including the background work that follows the import.
//!
//! One difference is inherent in the comparison: in a larger catalog, more events are the first event for their item.

use crate::cpu_usage::{CpuUsage, load_average, median};
use crate::queries::{COMPACTION_WAIT, QueryBenchArgs, import_events};
use anyhow::{Context, Result, ensure};
use docent_chaos::jobs;
use docent_chaos::percentiles::Percentiles;
use docent_chaos::test_cluster::{self, TestCluster, TestClusterOptions};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The number of users, which gives 20 events per user.
const USERS: &str = "30000";
const EVENTS: &str = "600000";
/// The maximum CPU time per event, relative to that of the first catalog size.
const MAX_COST_RATIO: f64 = 1.2;

/// A generated dataset with a given number of items.
pub(crate) struct GeneratedCatalog {
    items: u64,
    pub(crate) dir: PathBuf,
}

/// Imports each dataset into a new cluster, interleaving the catalog sizes across rounds.
pub(crate) fn run(args: &QueryBenchArgs, dir: &Path) -> Result<()> {
    let catalogs =
        args.catalog.iter().map(|items| GeneratedCatalog::generate(dir, *items)).collect::<Result<Vec<_>>>()?;
    println!("{EVENTS} events of {USERS} users; three coordinators, three nodes, RF 3; CPU-us of all six per event");
    let mut rounds = Vec::new();
    for round in 1..=args.repeats {
        let costs = catalogs.iter().map(GeneratedCatalog::measure_import).collect::<Result<Vec<f64>>>()?;
        let formatted: Vec<String> = costs.iter().map(|cost| format!("{cost:.1}")).collect();
        println!("  {round}: {}; load average {}", formatted.join(", "), load_average());
        rounds.push(costs);
    }
    let mut problems = Vec::new();
    for (index, GeneratedCatalog { items, .. }) in catalogs.iter().enumerate() {
        let costs = Percentiles::new(rounds.iter().map(|round| round[index]));
        let ratio = median(&rounds.iter().map(|round| round[index] / round[0]).collect::<Vec<_>>());
        let min = costs.quantile(0.0);
        let max = costs.quantile(1.0);
        println!("{items:>9} items: median {:.1} ({min:.1} to {max:.1}), {ratio:.2} times", costs.p50());
        if ratio > MAX_COST_RATIO {
            problems.push(format!(
                "with {items} items an event costs {ratio:.2} times as much; the limit is {MAX_COST_RATIO}"
            ));
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("; "));
    Ok(())
}

impl GeneratedCatalog {
    pub(crate) fn generate(dir: &Path, items: u64) -> Result<GeneratedCatalog> {
        let dir = dir.join(items.to_string());
        let size = ["--users", USERS, "--items", &items.to_string(), "--events", EVENTS];
        let output =
            Command::new(test_cluster::docent_binary()?).arg("generate").args(size).arg("--out").arg(&dir).output()?;
        ensure!(output.status.success(), "docent generate: {}", String::from_utf8_lossy(&output.stderr));
        Ok(GeneratedCatalog { items, dir })
    }

    /// Imports the dataset into a new cluster and returns the CPU microseconds per event, summed over all members.
    fn measure_import(&self) -> Result<f64> {
        let cluster = TestCluster::start(&TestClusterOptions::default())?;
        cluster.run_cli(&["import", "items", self.dir.join("items.jsonl").to_str().context("path is not UTF-8")?])?;
        // Compacting the items is not part of the events' cost, and nothing signals when it has finished.
        std::thread::sleep(COMPACTION_WAIT);
        jobs::wait_until_idle(&cluster)?;
        let before = CpuUsage::measure(&cluster)?;
        let events = import_events(&cluster, "jsonl", &self.dir.join("events.jsonl"))?;
        // The compaction and the popularity counts that follow the import are part of its cost.
        std::thread::sleep(COMPACTION_WAIT);
        jobs::wait_until_idle(&cluster)?;
        Ok(CpuUsage::measure(&cluster)?.since(&before).member_seconds() / events * 1e6)
    }
}
