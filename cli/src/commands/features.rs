//! `docent features`.

use super::recommend::ask;
use super::steering::PersonalArgs;
use crate::cli::Shared;
use crate::client::{self, Repeat};
use crate::failure::{Failure, Result};
use crate::{json, show};
use docent_proto::v1;

/// Subcommands of `docent features`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show the features of a user and an item, and each one's part of the score
    Show(ShowArgs),
}

/// Flags of `docent features show`.
#[derive(Debug, clap::Args)]
pub struct ShowArgs {
    /// The user's id
    #[arg(allow_negative_numbers = true)]
    user: String,
    /// The item's id [default: the first of the user's list]
    #[arg(allow_negative_numbers = true)]
    item: Option<String>,
    #[command(flatten)]
    list: PersonalArgs,
}

const NO_FEATURES: &str = "no features: the live version has no ranker, or knows nothing of this user or item; plain `docent train` makes one";

/// Runs a subcommand.
pub async fn run(shared: &Shared, Command::Show(args): &Command) -> Result<()> {
    let (cluster, query) = (shared.cluster()?, args.list.request(args.user.clone()));
    let item_id = match &args.item {
        Some(item) => item.clone(),
        None => {
            let first = ask(&cluster, query.clone()).await?.items.into_iter().next();
            first.ok_or_else(|| Failure::failed("the user's list is empty; name an item"))?.id
        }
    };
    let request = &v1::ExplainRequest { query: Some(query), item_id };
    let call = |mut client: client::Client| async move { client.explain(request.clone()).await };
    let why = cluster.call(Repeat::Safe, call).await.map_err(client::failure)?;
    if why.features.is_empty() {
        return Err(Failure::failed(NO_FEATURES));
    }
    if shared.is_json() {
        show::json(&json::write::explanation(&why));
        return Ok(());
    }
    let row =
        |one: &v1::Feature| vec![one.name.clone(), format!("{:.3}", one.value), format!("{:+.3}", one.contribution)];
    let header = ["feature", "value", "part of the score"];
    show::say(format!("{}: {}", request.item_id, why.message));
    show::say(show::table(&header, &header[1..], why.features.iter().map(row)).to_string());
    Ok(())
}
