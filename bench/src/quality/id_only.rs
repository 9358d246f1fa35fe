//! Section `ids`: evaluates each algorithm on ID-only data.
//!
//! Each dataset is imported into a three-node cluster, and each algorithm is trained with the settings of its
//! [`ModelSpec`]. Every user's top 20 items are exported and scored by both Docent's
//! evaluator and the reference evaluator. The section fails if the two disagree within six decimals, or if the results
//! on gowalla are below the acceptance thresholds.

use crate::cpu_usage::load_average;
use crate::dataset_dir;
use crate::datasets::{DatasetSplit, KNOWN_DATASETS};
use crate::evaluators::{self, EvaluatorMetrics};
use crate::quality::model_specs::ModelSpec;
use crate::quality::{QualityArgs, datasets};
use anyhow::{Context, Result, bail, ensure};
use docent_chaos::test_cluster::TestCluster;
use docent_chaos::test_cluster::host_tools::path_str;
use serde_json::Value;
use std::path::Path;
use std::time::Instant;

/// The top-k cut-off of the evaluation protocol.
const K: usize = 20;

pub(crate) fn run_section(args: &QualityArgs) -> Result<()> {
    ensure!(!args.seeds.is_empty(), "--seeds needs at least one value");
    let mut models = Vec::new();
    for algorithm in &args.algorithms {
        match algorithm.as_str() {
            "ials" => models.extend(args.dims.iter().map(|dim| ModelSpec::ials(*dim))),
            "graph" => models.push(ModelSpec::graph()),
            "softmax" => models.extend(args.dims.iter().map(|dim| ModelSpec::softmax(*dim))),
            "blend" => models.extend(args.dims.iter().map(|dim| ModelSpec::blend(*dim))),
            "transitions" => models.push(ModelSpec::transitions()),
            "hybrid" => models.extend(args.dims.iter().map(|dim| ModelSpec::hybrid(*dim))),
            other => {
                bail!("unknown algorithm {other:?}; expected ials, graph, softmax, blend, transitions or hybrid")
            }
        }
    }
    let mut names = args.data.clone();
    if names.is_empty() {
        let available = KNOWN_DATASETS.iter().filter(|name| dataset_dir::find_path(name).is_some());
        names.extend(available.map(ToString::to_string));
    }
    let mut problems = Vec::new();
    if args.generated || names.is_empty() {
        measure(args, &models, |dir| DatasetSplit::gowalla_or_generated(dir, true), &mut problems)?;
    } else {
        for name in names.iter().filter(|name| !datasets::WITHOUT_IDS_PROTOCOL.contains(&name.as_str())) {
            measure(args, &models, |dir| DatasetSplit::from_name(dir, name), &mut problems)?;
        }
    }
    if !problems.is_empty() {
        bail!("{}", problems.join("; "));
    }
    Ok(())
}

/// Evaluates the models on one dataset, in a new cluster.
fn measure(
    args: &QualityArgs,
    models: &[ModelSpec],
    split: impl FnOnce(&Path) -> Result<DatasetSplit>,
    problems: &mut Vec<String>,
) -> Result<()> {
    let cluster = TestCluster::start(&args.cluster_options())?;
    let split = split(cluster.dir())?;
    let items = split.count_items()?;
    println!("{}: {items} items; three coordinators, three nodes, RF 3; load average {}", split.name, load_average());
    import(&cluster, &split)?;
    println!(
        "  algorithm      seed train_s export_s   Recall@{K} evaluate.py     NDCG@{K} evaluate.py       HR@{K}    MRR@{K}  equal"
    );
    for model in models {
        let mut flags = model.train_flags(&split);
        flags.extend(args.train_args.split_whitespace());
        println!("  docent train --wait --force {}", flags.join(" "));
        let seeds = if model.is_random { &args.seeds[..] } else { &args.seeds[..1] };
        let runs = seeds.iter().map(|&seed| train_and_evaluate(&cluster, &split, items, model, &flags, seed, problems));
        let runs: Vec<EvaluatorMetrics> = runs.collect::<Result<_>>()?;
        let mean = |metric: fn(&EvaluatorMetrics) -> f64| runs.iter().map(metric).sum::<f64>() / runs.len() as f64;
        let recall = mean(|run| run.recall);
        let ndcg = mean(|run| run.ndcg);
        println!("  {:<14} mean of {}: Recall@{K} {recall:.6}, NDCG@{K} {ndcg:.6}", model.name, runs.len());
        if let Some((min_recall, min_ndcg)) = model.min_gowalla_metrics.filter(|_| split.is_gowalla)
            && (recall < min_recall || ndcg < min_ndcg)
        {
            problems.push(format!("{}: {recall:.6} / {ndcg:.6} is below {min_recall} / {min_ndcg}", model.name));
        }
    }
    for line in cluster.logged_problems() {
        println!("problem in a log: {line}");
    }
    Ok(())
}

fn import(cluster: &TestCluster, split: &DatasetSplit) -> Result<()> {
    let start = Instant::now();
    let mut command = vec!["--output", "json", "import"];
    command.extend(split.import_args.iter().map(String::as_str));
    let report: Value = serde_json::from_str(&cluster.run_cli(&command)?)?;
    // A batch is resent if its response was lost. Its events are then stored but reported as duplicates.
    let count =
        |outcome: &str| report["sources"][0][outcome].as_u64().with_context(|| format!("no {outcome} in {report}"));
    let events = count("accepted")? + count("duplicate")?;
    let seconds = start.elapsed().as_secs_f64();
    println!("  docent import {}: {events} events in {seconds:.1} s", split.import_args.join(" "));
    Ok(())
}

/// Trains and evaluates one model, prints its row, records any violation, and returns the metrics from Docent's
/// evaluator.
fn train_and_evaluate(
    cluster: &TestCluster,
    split: &DatasetSplit,
    items: usize,
    model: &ModelSpec,
    flags: &[&str],
    seed: u64,
    problems: &mut Vec<String>,
) -> Result<EvaluatorMetrics> {
    let start = Instant::now();
    let seed = seed.to_string();
    let mut command = vec!["train", "--wait", "--force", "--seed", &seed];
    command.extend(flags);
    cluster.run_cli(&command)?;
    let train_s = start.elapsed().as_secs_f64();
    let start = Instant::now();
    let predicted = cluster.dir().join("predicted");
    cluster.run_cli(&["export", "recommendations", "-n", &K.to_string(), "--out", path_str(&predicted)?])?;
    let export_s = start.elapsed().as_secs_f64();
    let ours = evaluators::evaluate_with_docent(&predicted, &split.train, &split.test, K)?;
    let reference = evaluators::evaluate_with_reference(&predicted, &split.train, &split.test, K, items)?;
    let evaluators_disagree = reference.is_some_and(|reference| !ours.approx_eq(&reference));
    let verdict = match reference {
        None => "no reference evaluator",
        Some(_) if evaluators_disagree => "NO",
        Some(_) => "yes",
    };
    let theirs = reference.unwrap_or(EvaluatorMetrics { recall: f64::NAN, ndcg: f64::NAN, ..ours });
    println!(
        "  {name:<14} {seed:>4} {train_s:>7.1} {export_s:>8.1}    {:>8.6}    {:>8.6}    {:>8.6}    {:>8.6}    {:>8.6} {:>9.6}  {verdict}",
        ours.recall,
        theirs.recall,
        ours.ndcg,
        theirs.ndcg,
        ours.hit_rate,
        ours.mrr,
        name = model.name,
    );
    if evaluators_disagree {
        problems.push(format!("{} seed {seed}: ours {ours:?}, evaluate.py's {reference:?}", model.name));
    }
    Ok(ours)
}
