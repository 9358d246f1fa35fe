//! `--record FILE`: hashes each algorithm's model parts and every user's top 20 items, to verify that a refactoring
//! changes neither. The first run writes the file, and later runs compare against it.

use crate::datasets::DatasetSplit;
use crate::quality::{K, import, path_str};
use anyhow::{Context, Result, ensure};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// The training flags of each algorithm. Few epochs suffice, because comparing bytes does not need a good model.
const ALGORITHMS: [(&str, &str); 7] = [
    ("ials", "--algorithm ials --dim 64 --epochs 3 --holdout 0"),
    ("graph", "--algorithm graph --neighbours 100 --holdout 0"),
    ("softmax", "--algorithm softmax --dim 32 --epochs 1 --holdout 0"),
    ("sequence", "--algorithm sequence --dim 32 --epochs 1 --holdout 0"),
    ("blend", "--algorithm blend --blend-with ials --dim 32 --epochs 2"),
    ("transitions", "--algorithm transitions --holdout 0"),
    ("hybrid", "--algorithm hybrid --dim 32 --epochs 2"),
];

/// The hashes for one algorithm on one dataset.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ModelHashes {
    /// Hash of each model part, in the registry's order.
    parts: Vec<String>,
    /// Hash of the exported recommendations.
    top: String,
}

type HashesByDataset = BTreeMap<String, BTreeMap<String, ModelHashes>>;

/// Trains every algorithm on every dataset. Compares the hashes with those in `file`, or creates the file if it does
/// not exist.
pub(crate) fn run(file: &Path, names: &[String]) -> Result<()> {
    let mut computed = HashesByDataset::new();
    for name in names {
        let cluster = TestCluster::start(&TestClusterOptions::default())?;
        let split = DatasetSplit::from_name(cluster.dir(), name)?;
        import(&cluster, &split)?;
        let dataset_hashes = computed.entry(name.clone()).or_default();
        for (algorithm, flags) in ALGORITHMS {
            let hashes = train_and_hash(&cluster, flags).with_context(|| format!("{algorithm} on {name}"))?;
            println!("  {algorithm:<8} top {K} {}", &hashes.top[..16]);
            dataset_hashes.insert(algorithm.to_owned(), hashes);
        }
    }
    if !file.exists() {
        std::fs::write(file, serde_json::to_string_pretty(&computed)?)?;
        println!("written to {}; run this again after the change", file.display());
        return Ok(());
    }
    let recorded: HashesByDataset =
        serde_json::from_str(&std::fs::read_to_string(file)?).with_context(|| file.display().to_string())?;
    let mut problems = Vec::new();
    for (name, algorithms) in &computed {
        for (algorithm, hashes) in algorithms {
            let expected = recorded.get(name).and_then(|algorithms| algorithms.get(algorithm));
            let expected =
                expected.with_context(|| format!("{} has no hashes for {algorithm} on {name}", file.display()))?;
            if expected.parts != hashes.parts {
                problems.push(format!("{algorithm} on {name}: the model's bytes changed"));
            } else if expected.top != hashes.top {
                problems
                    .push(format!("{algorithm} on {name}: the model is identical, but its recommendations changed"));
            }
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("; "));
    println!("all hashes match {}", file.display());
    Ok(())
}

fn train_and_hash(cluster: &TestCluster, flags: &str) -> Result<ModelHashes> {
    let mut command = vec!["train", "--wait", "--force", "--seed", "1"];
    command.extend(flags.split(' '));
    cluster.run_cli(&command)?;
    let (_, listed) = cluster.client(0).get("/v1/models")?;
    let models = listed["models"].as_array().context("no models")?;
    let live = models.iter().find(|model| model["state"] == "live").context("no live model")?;
    let hash = |part: &Value| part["hash"].as_str().map(str::to_owned).context("a model part has no hash");
    let parts =
        live["parts"].as_array().into_iter().flatten().chain([&live["global"]]).map(hash).collect::<Result<_>>()?;
    let top = cluster.dir().join("top");
    cluster.run_cli(&["export", "recommendations", "-n", &K.to_string(), "--out", path_str(&top)?])?;
    Ok(ModelHashes { parts, top: blake3::hash(&std::fs::read(&top)?).to_hex().to_string() })
}
