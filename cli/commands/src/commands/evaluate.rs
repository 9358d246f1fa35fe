//! `docent evaluate`: shows the offline metrics of a model version, or trains a trial model and shows its metrics.
//! With candidates, it compares them.

pub mod comparison;

use crate::commands::training_flags::{MODEL_FLAG_GROUP, ModelArgs};
use crate::commands::{diversity_metrics, train};
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::http_types;
use crate::model_summary;
use crate::model_versions;
use crate::output;
use comparison::{COMPARISON_FLAG_GROUP, ComparisonArgs};
use docent_client::ClusterClient;
use docent_proto::convert::metadata::settings_from_proto;
use docent_proto::v1;

/// Flags of `docent evaluate`.
#[derive(Debug, clap::Args)]
pub struct EvaluateArgs {
    /// Model version whose training-time metrics to show. If omitted, a model is trained with the settings below and
    /// evaluated, but not made live
    #[arg(conflicts_with_all = [MODEL_FLAG_GROUP, COMPARISON_FLAG_GROUP])]
    version: Option<u64>,
    #[command(flatten)]
    model: ModelArgs,
    #[command(flatten)]
    comparison: ComparisonArgs,
}

/// The metrics that are reported at each cutoff, in table order. The first five have confidence intervals.
const METRIC_NAMES: [&str; 10] = [
    "recall",
    "ndcg",
    "hr",
    "mrr",
    "map",
    "coverage",
    "gini",
    "novelty",
    diversity_metrics::INTRA_LIST_DISTANCE,
    diversity_metrics::UNEXPECTEDNESS,
];

/// Runs `docent evaluate`.
pub async fn run(flags: &GlobalFlags, args: &EvaluateArgs) -> Result<()> {
    let cluster = flags.cluster_client()?;
    if args.comparison.is_requested() {
        return comparison::run(flags, &cluster, &args.comparison, &args.model.0).await;
    }
    let mut model = match args.version {
        Some(version) => find_model(&cluster, version).await?,
        None => {
            if args.model.0.is_zero("holdout") {
                return Err(CliError::usage("--holdout 0: an evaluation needs held-out data"));
            }
            let settings = args.model.job_settings(false, false);
            let job = train::start_job(&cluster, settings).await?;
            let (_, model) = train::wait_for_model(&cluster, job.id, false).await?;
            model
        }
    };
    let version = model.version;
    let cutoffs = metric_cutoffs(&model);
    if cutoffs.is_empty() {
        return Err(CliError::failed(format!(
            "version {version} was {}",
            model_summary::not_evaluated_message(&model)
        )));
    }
    if let Err(error) = diversity_metrics::add_to_model(&cluster, &mut model, &cutoffs).await {
        output::print_note(format!(
            "intra-list distance and unexpectedness were not measured: {}",
            error.error.message
        ));
    }
    if flags.is_json() {
        output::print_json(&http_types::model(&model)?);
        return Ok(());
    }
    output::print_line(format!("version {version}, {}", format_settings(&model)));
    model_summary::headline_lines(&model).into_iter().for_each(output::print_line);
    model_summary::list_lines(&model).into_iter().for_each(output::print_line);
    output::print_line(overall_metrics_table(&model, &cutoffs));
    output::print_line(strata_table(&model, &cutoffs, "users by number of positives", "users"));
    output::print_line(strata_table(&model, &cutoffs, "held-out items by number of positives", "items"));
    if let Some(channels) = blend_channels_table(&model) {
        output::print_line(channels);
    }
    Ok(())
}

async fn find_model(cluster: &ClusterClient, version: u64) -> Result<v1::Model> {
    let models = model_versions::fetch_all(cluster).await?;
    let found = models.into_iter().find(|model| model.version == version);
    found.ok_or_else(|| CliError::failed(format!("there is no model version {version}; see `docent models list`")))
}

/// Formats the model's hyperparameters as one line.
fn format_settings(model: &v1::Model) -> String {
    let settings = settings_from_proto(model.settings.as_ref());
    let shown = settings.0.iter().filter(|(name, _)| !["activate", "refit"].contains(&name.as_str()));
    shown.map(|(name, value)| format!("{name} {value}")).collect::<Vec<_>>().join(", ")
}

/// Returns the cutoffs (the k of recall@k) at which the model was evaluated, in ascending order.
fn metric_cutoffs(model: &v1::Model) -> Vec<u16> {
    let mut cutoffs: Vec<u16> =
        model.metrics.keys().filter_map(|name| name.strip_prefix("recall@")?.parse().ok()).collect();
    cutoffs.sort_unstable();
    cutoffs
}

fn overall_metrics_table(model: &v1::Model, cutoffs: &[u16]) -> String {
    let mut header = vec!["on items new to the user (95 % interval)".to_owned()];
    header.extend(cutoffs.iter().map(|cutoff| format!("@{cutoff}")));
    let header: Vec<&str> = header.iter().map(String::as_str).collect();

    let mut rows = Vec::new();
    for metric in METRIC_NAMES {
        let mut row = vec![metric.to_owned()];
        row.extend(cutoffs.iter().map(|cutoff| format_metric(model, &format!("{metric}@{cutoff}"))));
        rows.push(row);
    }
    output::build_table(&header, &[], rows).to_string()
}

/// Formats a metric with its confidence interval. The result is empty if the model does not have the metric.
fn format_metric(model: &v1::Model, name: &str) -> String {
    match model.metrics.get(name) {
        Some(value) => format!("{value:.4}{}", model_summary::format_confidence_interval(model, name)),
        None => String::new(),
    }
}

/// Returns a table of each blend channel's weight, slope and unit, or `None` for other algorithms.
fn blend_channels_table(model: &v1::Model) -> Option<String> {
    let rows: Vec<Vec<String>> = ["graph", "embeddings", "popularity", "ease"]
        .iter()
        .filter_map(|channel| blend_channel_row(model, channel))
        .collect();
    let header = ["channel of the blend", "weight", "slope per ln(history / 20)", "unit"];
    (!rows.is_empty()).then(|| output::build_table(&header, &header[1..], rows).to_string())
}

fn blend_channel_row(model: &v1::Model, channel: &str) -> Option<Vec<String>> {
    let mut row = vec![channel.to_owned()];
    for parameter in ["weight", "slope", "unit"] {
        row.push(model.metrics.get(&format!("blend.{channel}.{parameter}"))?.to_string());
    }
    Some(row)
}

/// Returns a table of the metrics at the largest cutoff, broken down by the number of positives that users or items
/// have. `stratum` is `users` or `items`.
fn strata_table(model: &v1::Model, cutoffs: &[u16], title: &str, stratum: &str) -> String {
    let cutoff = cutoffs.last().copied().unwrap_or_default();
    let prefix = format!("users@{cutoff}.{stratum}.");
    let mut buckets: Vec<&str> = model.metrics.keys().filter_map(|name| name.strip_prefix(&prefix)).collect();
    // Sort by the lower bound, so that `5-19` comes before `20-99`.
    buckets.sort_by_key(|bucket| bucket_lower_bound(bucket));

    let mut rows = Vec::new();
    for bucket in buckets {
        let suffix = format!("@{cutoff}.{stratum}.{bucket}");
        let user_count = model.metrics.get(&format!("users{suffix}")).copied().unwrap_or_default();
        let mut row = vec![bucket.to_owned(), format!("{user_count:.0}")];
        for metric in ["recall", "ndcg"] {
            if let Some(value) = model.metrics.get(&format!("{metric}{suffix}")) {
                row.push(format!("{value:.4}"));
            }
        }
        rows.push(row);
    }

    let recall = format!("recall@{cutoff}");
    let ndcg = format!("ndcg@{cutoff}");
    let mut header = vec![title, "users", &recall];
    // NDCG belongs to a whole list, so it cannot be broken down by item.
    if stratum != "items" {
        header.push(&ndcg);
    }
    output::build_table(&header, &header[1..], rows).to_string()
}

/// Returns the 5 of `5-19`, or the 100 of `100+`.
fn bucket_lower_bound(bucket: &str) -> Option<u32> {
    bucket.split(['-', '+']).next()?.parse().ok()
}
