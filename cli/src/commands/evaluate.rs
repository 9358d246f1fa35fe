//! `docent evaluate`: what was measured of a version, or of settings that are tried for it.

use crate::cli::GlobalFlags;
use crate::client::{self, ClusterClient};
use crate::commands::training_flags::{MODEL_FLAG_GROUP, ModelArgs};
use crate::commands::{diversity_metrics, train};
use crate::error::{CliError, Result};
use crate::json;
use crate::output;
use docent_proto::v1;

/// Flags of `docent evaluate`.
#[derive(Debug, clap::Args)]
pub struct EvaluateArgs {
    /// Model version whose training-time metrics to show. If omitted, a model is trained with the settings below and
    /// evaluated, but not made live
    #[arg(conflicts_with = MODEL_FLAG_GROUP)]
    version: Option<u64>,
    #[command(flatten)]
    model: ModelArgs,
}

/// Figures of every cut-off, in the order of the table; the first five have intervals.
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

/// Shows the figures.
pub async fn run(shared: &GlobalFlags, args: &EvaluateArgs) -> Result<()> {
    let cluster = shared.cluster_client()?;
    let mut model = match args.version {
        Some(version) => find_model(&cluster, version).await?,
        None => {
            if args.model.0.is_zero("holdout") {
                return Err(CliError::usage("--holdout 0: there would be nothing to measure with"));
            }
            let job = train::start_job(&cluster, args.model.job_settings(false, false)).await?;
            train::wait_for_model(&cluster, job.id, false).await?.1
        }
    };
    let (version, cutoffs) = (model.version, metric_cutoffs(&model));
    if cutoffs.is_empty() {
        return Err(CliError::failed(format!("version {version} was {}", train::NOT_EVALUATED_MESSAGE)));
    }
    if let Err(why) = diversity_metrics::add_to_model(&cluster, &mut model, &cutoffs).await {
        output::print_note(format!("intra-list distance and unexpectedness were not measured: {}", why.error.message));
    }
    if shared.is_json() {
        output::print_json(&json::write::model(&model));
        return Ok(());
    }
    output::print_line(format!("version {version}, {}", format_settings(&model)));
    output::print_line(overall_metrics_table(&model, &cutoffs));
    for (of, stratum) in [("users by their positives", "users"), ("held out items by their positives", "items")] {
        output::print_line(strata_table(&model, &cutoffs, of, stratum));
    }
    if let Some(channels) = blend_channels_table(&model) {
        output::print_line(channels);
    }
    Ok(())
}

async fn find_model(cluster: &ClusterClient, version: u64) -> Result<v1::Model> {
    let models = train::fetch_models(cluster).await.map_err(client::to_cli_error)?;
    let found = models.into_iter().find(|model| model.version == version);
    found.ok_or_else(|| CliError::failed(format!("there is no model version {version}; see `docent models list`")))
}

/// The settings in a line.
fn format_settings(model: &v1::Model) -> String {
    let settings = json::write::settings(model.settings.as_ref());
    let pairs = settings.as_object().into_iter().flatten();
    let shown = pairs.filter(|(name, _)| !["activate", "refit"].contains(&name.as_str()));
    shown.map(|(name, value)| format!("{name} {}", value.to_string().trim_matches('"'))).collect::<Vec<_>>().join(", ")
}

/// The cut-offs that the figures are of, rising.
fn metric_cutoffs(model: &v1::Model) -> Vec<u16> {
    let mut cutoffs: Vec<u16> =
        model.metrics.keys().filter_map(|name| name.strip_prefix("recall@")?.parse().ok()).collect();
    cutoffs.sort_unstable();
    cutoffs
}

fn overall_metrics_table(model: &v1::Model, cutoffs: &[u16]) -> String {
    let header: Vec<String> =
        std::iter::once("figure (95 % interval)".to_owned()).chain(cutoffs.iter().map(|k| format!("@{k}"))).collect();
    let header: Vec<&str> = header.iter().map(String::as_str).collect();
    let rows = METRIC_NAMES.iter().map(|figure| {
        let cell = |k: &u16| {
            let name = format!("{figure}@{k}");
            let value = model
                .metrics
                .get(&name)
                .map(|value| format!("{value:.4}{}", train::format_confidence_interval(model, &name)));
            value.unwrap_or_default()
        };
        std::iter::once((*figure).to_owned()).chain(cutoffs.iter().map(cell)).collect()
    });
    output::build_table(&header, &[], rows).to_string()
}

/// A table of each blend channel's weight, slope and unit; `None` for other families.
fn blend_channels_table(model: &v1::Model) -> Option<String> {
    let row = |channel: &&str| {
        let figure = |name: &str| model.metrics.get(&format!("blend_{channel}_{name}")).map(f64::to_string);
        Some(vec![(*channel).to_owned(), figure("weight")?, figure("slope")?, figure("unit")?])
    };
    let rows: Vec<Vec<String>> = ["graph", "with", "popularity"].iter().filter_map(row).collect();
    let header = ["channel of the blend", "weight", "slope per ln(history / 20)", "unit"];
    (!rows.is_empty()).then(|| output::build_table(&header, &header[1..], rows).to_string())
}

/// One row a class, by the largest cut-off.
fn strata_table(model: &v1::Model, cutoffs: &[u16], of: &str, stratum: &str) -> String {
    let k = cutoffs.last().copied().unwrap_or_default();
    let start = format!("users@{k}.{stratum}.");
    let mut classes: Vec<&str> = model.metrics.keys().filter_map(|name| name.strip_prefix(&start)).collect();
    // `1-4` before `20-99`: by the number that a class begins with.
    classes.sort_by_key(|class| class.split(['-', '+']).next().and_then(|first| first.parse::<u32>().ok()));
    let figure = |name: &str, class: &str| model.metrics.get(&format!("{name}@{k}.{stratum}.{class}")).copied();
    let rows = classes.into_iter().map(|class| {
        let users = figure("users", class).unwrap_or_default();
        let mut row = vec![class.to_owned(), format!("{users:.0}")];
        row.extend(["recall", "ndcg"].iter().filter_map(|name| Some(format!("{:.4}", figure(name, class)?))));
        row
    });
    let (recall, ndcg) = (format!("recall@{k}"), format!("ndcg@{k}"));
    let header = [of, "users", &recall, &ndcg];
    // Of items there is recall alone: a list has one NDCG.
    let columns = if stratum == "items" { 3 } else { 4 };
    output::build_table(&header[..columns], &header[1..columns], rows).to_string()
}
