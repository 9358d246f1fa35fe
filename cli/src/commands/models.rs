//! `docent models list|activate|rollback|split`.

use crate::cli::Shared;
use crate::client::{self, Client, Cluster, Repeat};
use crate::commands::experiments;
use crate::commands::flags;
use crate::commands::train;
use crate::failure::Result;
use crate::json;
use crate::show;
use docent_proto::v1;
use serde_json::json;

/// Subcommands of `docent models`.
#[derive(Debug, clap::Subcommand)]
pub enum Models {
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
pub async fn run(shared: &Shared, command: &Models) -> Result<()> {
    let cluster = shared.cluster()?;
    let activated = match command {
        Models::List => return list(shared, &cluster).await,
        Models::Activate { version, force } => activate(&cluster, *version, *force).await,
        Models::Split(args) => return experiments::split(shared, &cluster, args).await,
        Models::Rollback => {
            let call = |mut client: Client| async move { client.rollback_model(v1::RollbackModelRequest {}).await };
            cluster.call(Repeat::Never, call).await
        }
    };
    let live = activated.map_err(client::failure)?;
    match shared.is_json() {
        true => show::json(&json!({ "version": live.version, "epoch": live.epoch })),
        false => show::say(format!("version {} is live (epoch {})", live.version, live.epoch)),
    }
    Ok(())
}

/// Makes a version live.
pub async fn activate(cluster: &Cluster, version: u64, force: bool) -> docent_types::Result<v1::ActivateModelResponse> {
    let request = v1::ActivateModelRequest { version, force };
    let call = |mut client: Client| async move { client.activate_model(request).await };
    cluster.call(Repeat::Safe, call).await
}

async fn list(shared: &Shared, cluster: &Cluster) -> Result<()> {
    let models = train::all_models(cluster).await.map_err(client::failure)?;
    let outcomes = experiments::outcomes(cluster, &models).await;
    if shared.is_json() {
        let models: Vec<_> = models.iter().map(json::write::model).collect();
        show::json(&json!({ "models": models, "outcomes": outcomes.as_ref().map(experiments::outcomes_json) }));
        return Ok(());
    }
    let rows = models.iter().map(|model| {
        let setting = |key| flags::shown(model.settings.as_ref(), key);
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
            train::quality(model).join("\n"),
            show::bytes(bytes),
            model.job.to_string(),
            show::time(model.created_ms),
            [&model.error, &model.held_back, &model.compared]
                .into_iter()
                .find(|why| !why.is_empty())
                .cloned()
                .unwrap_or_default(),
        ]
    });
    let header = ["version", "state", "algorithm", "dim", "metrics", "size", "job", "created", "why"];
    show::say(show::table(&header, &["version", "dim", "job"], rows).to_string());
    outcomes.iter().for_each(experiments::show_outcomes);
    Ok(())
}
