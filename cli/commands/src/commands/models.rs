//! `docent models list|activate|rollback|import-vectors|import-ranker`.

mod import;

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::http_types;
use crate::model_summary;
use crate::model_versions;
use crate::output;
use docent_client::ClusterClient;
use docent_proto::v1;
use serde_json::json;

/// Subcommands of `docent models`.
#[derive(Debug, clap::Subcommand)]
pub enum ModelsCommand {
    /// List the versions (the default command)
    List,
    /// Make a staged or retired version live everywhere
    Activate {
        /// The version's number
        version: u64,
        /// Activate the version even if it is worse than the live one
        #[arg(long)]
        force: bool,
        /// Refuse unless this version is live; 0 stands for none
        #[arg(long, value_name = "VERSION")]
        if_live: Option<u64>,
    },
    /// Reactivate the previous live version. Automatic updates pause until you train or activate a newer one
    Rollback {
        /// Refuse unless this version is live
        #[arg(long, value_name = "VERSION")]
        if_live: Option<u64>,
        /// Refuse unless this is the version that was live before
        #[arg(long, value_name = "VERSION")]
        to: Option<u64>,
    },
    /// Make a version of item vectors that were trained elsewhere
    ImportVectors(Box<import::ImportVectorsArgs>),
    /// Make a version with a ranker from LightGBM or XGBoost
    ImportRanker(Box<import::ImportRankerArgs>),
}

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: &ModelsCommand) -> Result<()> {
    let cluster = flags.cluster_client()?;
    match command {
        ModelsCommand::List => list_models(flags, &cluster).await?,
        ModelsCommand::Activate { version, force, if_live } => {
            let request = v1::ActivateModelRequest { version: *version, force: *force, if_live: *if_live };
            let live = model_versions::activate(&cluster, request).await?;
            print_live_version(flags, &live);
        }
        ModelsCommand::ImportVectors(args) => import::import_vectors(flags, &cluster, args).await?,
        ModelsCommand::ImportRanker(args) => import::import_ranker(flags, &cluster, args).await?,
        ModelsCommand::Rollback { if_live, to } => {
            let request = v1::RollbackModelRequest { if_live: *if_live, to: *to };
            let live = model_versions::roll_back(&cluster, request).await?;
            print_live_version(flags, &live);
        }
    }
    Ok(())
}

fn print_live_version(flags: &GlobalFlags, live: &v1::ActivateModelResponse) {
    if flags.is_json() {
        output::print_json(&json!({ "version": live.version, "epoch": live.epoch, "pause_reason": live.pause_reason }));
    } else {
        output::print_line(format!("version {} is live (epoch {})", live.version, live.epoch));
    }
    if let Some(reason) = &live.pause_reason {
        output::print_note(format!("automatic updates are paused: {reason}"));
    }
}

async fn list_models(flags: &GlobalFlags, cluster: &ClusterClient) -> Result<()> {
    let models = model_versions::fetch_all(cluster).await?;
    if flags.is_json() {
        let models = http_types::convert_all(&models, http_types::model)?;
        output::print_json(&json!({ "models": models }));
        return Ok(());
    }
    let header = ["version", "state", "algorithm", "dim", "NDCG@20", "size", "job", "created"];
    output::print_multiline_table(&header, &["version", "dim", "job"], models.iter().map(model_row));
    // These sentences are too long for a column.
    for model in &models {
        let notes = [&model.error, &model.held_back, &model.comparison];
        if let Some(note) = notes.into_iter().find(|note| !note.is_empty()) {
            output::print_line(format!("version {}: {note}", model.version));
        }
    }
    Ok(())
}

fn model_row(model: &v1::Model) -> Vec<String> {
    let state = if model.held_back.is_empty() { model.state.clone() } else { format!("{}, held back", model.state) };
    let mut algorithm = model_summary::format_setting(model.settings.as_ref(), "algorithm");
    let parent = model_summary::format_setting(model.settings.as_ref(), "warm_from");
    if !parent.is_empty() {
        algorithm += &format!("\nfrom version {parent}");
    }
    for (kind, import) in [("vectors", &model.imported_vectors), ("ranker", &model.imported_ranker)] {
        if let Some(import) = import {
            let source = if import.source.is_empty() { "imported" } else { &import.source };
            algorithm += &format!("\n{kind}: {:.24}", output::single_line(source));
        }
    }
    let mut dim = model_summary::format_setting(model.settings.as_ref(), "dim");
    if dim.is_empty()
        && let Some(vectors) = &model.imported_vectors
    {
        dim = vectors.dim.to_string();
    }
    vec![
        model.version.to_string(),
        state,
        algorithm,
        dim,
        model_summary::headline(model).map(|headline| format!("{:.4}", headline.value)).unwrap_or_default(),
        output::format_bytes(model.parts.iter().map(|part| part.bytes).sum()),
        model.job.to_string(),
        output::format_time(model.created_ms),
    ]
}
