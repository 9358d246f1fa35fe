//! `docent models list|activate|rollback|split`.

use crate::cli::GlobalFlags;
use crate::client::{self, CallRetryPolicy, ClusterClient, GrpcClient};
use crate::commands::experiments;
use crate::commands::train;
use crate::commands::training_flags;
use crate::error::Result;
use crate::json;
use crate::output;
use docent_proto::v1;
use serde_json::json;

/// Subcommands of `docent models`.
#[derive(Debug, clap::Subcommand)]
pub enum ModelsCommand {
    /// List the versions, with their clicks and purchases if recommendations are stored (the default command)
    List,
    /// Make a staged or retired version live everywhere
    Activate {
        /// The version's number
        version: u64,
        /// Activate the version even if it is worse than the live one
        #[arg(long)]
        force: bool,
    },
    /// Reactivate the previous live version
    Rollback,
    /// Give a version a share of the users, the same ones each time
    Split(experiments::SplitArgs),
}

/// Runs the subcommand.
pub async fn run(shared: &GlobalFlags, command: &ModelsCommand) -> Result<()> {
    let cluster = shared.cluster_client()?;
    let activated = match command {
        ModelsCommand::List => return list_models(shared, &cluster).await,
        ModelsCommand::Activate { version, force } => activate_model(&cluster, *version, *force).await,
        ModelsCommand::Split(args) => return experiments::run_split(shared, &cluster, args).await,
        ModelsCommand::Rollback => {
            let call = |mut client: GrpcClient| async move { client.rollback_model(v1::RollbackModelRequest {}).await };
            cluster.call(CallRetryPolicy::Never, call).await
        }
    };
    let live = activated.map_err(client::to_cli_error)?;
    match shared.is_json() {
        true => output::print_json(&json!({ "version": live.version, "epoch": live.epoch })),
        false => output::print_line(format!("version {} is live (epoch {})", live.version, live.epoch)),
    }
    Ok(())
}

/// Makes a version live.
pub async fn activate_model(
    cluster: &ClusterClient,
    version: u64,
    force: bool,
) -> docent_types::Result<v1::ActivateModelResponse> {
    let request = v1::ActivateModelRequest { version, force };
    let call = |mut client: GrpcClient| async move { client.activate_model(request).await };
    cluster.call(CallRetryPolicy::Idempotent, call).await
}

async fn list_models(shared: &GlobalFlags, cluster: &ClusterClient) -> Result<()> {
    let models = train::fetch_models(cluster).await.map_err(client::to_cli_error)?;
    let outcomes = experiments::fetch_outcomes(cluster, &models).await;
    if shared.is_json() {
        let models: Vec<_> = models.iter().map(json::write::model).collect();
        output::print_json(&json!({ "models": models, "outcomes": outcomes.as_ref().map(experiments::outcomes_json) }));
        return Ok(());
    }
    let rows = models.iter().map(|model| {
        let setting = |key| training_flags::format_setting(model.settings.as_ref(), key);
        let bytes = model.parts.iter().map(|part| part.bytes).sum();
        vec![
            model.version.to_string(),
            match model.split_percent {
                Some(percent) => format!("{}, {percent}% of users", model.state),
                None if model.held_back.is_empty() => model.state.clone(),
                None => format!("{}, held back", model.state),
            },
            setting("algorithm"),
            setting("dim"),
            train::format_main_metrics(model).join("\n"),
            output::format_bytes(bytes),
            model.job.to_string(),
            output::format_time(model.created_ms),
            [&model.error, &model.held_back, &model.comparison]
                .into_iter()
                .find(|why| !why.is_empty())
                .cloned()
                .unwrap_or_default(),
        ]
    });
    let header = ["version", "state", "algorithm", "dim", "metrics", "size", "job", "created", "why"];
    output::print_line(output::build_table(&header, &["version", "dim", "job"], rows).to_string());
    outcomes.iter().for_each(experiments::print_outcomes);
    Ok(())
}
