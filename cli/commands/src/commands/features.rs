//! `docent features`: shows the ranker's inputs for a user and an item.

use super::query_flags::UserQueryFlags;
use super::recommend::request_recommendations;
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::{http_types, output};
use docent_backup::schema;
use docent_client::GrpcClient;
use docent_proto::v1;

/// Subcommands of `docent features`.
#[derive(Debug, clap::Subcommand)]
pub enum FeaturesCommand {
    /// Show the features of a user and an item, and each one's part of the score
    Show(ShowFeaturesArgs),
}

/// Flags of `docent features show`.
#[derive(Debug, clap::Args)]
pub struct ShowFeaturesArgs {
    /// The user's id
    #[arg(allow_negative_numbers = true)]
    user: String,
    /// The item's id [default: the first of the user's list]
    #[arg(allow_negative_numbers = true)]
    item: Option<String>,
    #[command(flatten)]
    list: UserQueryFlags,
}

const NO_FEATURES_MESSAGE: &str = "no features: the live version has no ranker, or does not know this user or item; \
                                   `docent train` with default settings trains a ranker";

/// Runs a subcommand.
pub async fn run(flags: &GlobalFlags, command: &FeaturesCommand) -> Result<()> {
    let FeaturesCommand::Show(args) = command;
    let cluster = flags.cluster_client()?;
    let query = args.list.to_request(args.user.clone());
    let item_id = match &args.item {
        Some(item) => item.clone(),
        None => {
            let response = request_recommendations(&cluster, query.clone()).await?;
            let Some(first) = response.items.into_iter().next() else {
                return Err(CliError::failed("the user has no recommendations; specify an item"));
            };
            first.id
        }
    };
    let request = v1::ExplainRequest { query: Some(query), item_id: item_id.clone() };
    let explanation = cluster.call_idempotent(GrpcClient::explain, request).await?;
    if explanation.features.is_empty() {
        return Err(CliError::failed(NO_FEATURES_MESSAGE));
    }
    if flags.is_json() {
        let types = schema::fetch_attribute_types(&cluster).await?.items;
        output::print_json(&http_types::explanation(&explanation, &types)?);
        return Ok(());
    }
    let rows = explanation.features.iter().map(|feature| {
        vec![feature.name.clone(), format!("{:.3}", feature.value), format!("{:+.3}", feature.contribution)]
    });
    let header = ["feature", "value", "contribution to the score"];
    output::print_line(format!("{item_id}: {}", explanation.message));
    output::print_table(&header, &header[1..], rows);
    Ok(())
}
