//! `docent users get|delete|consent|events|history|forget|merge|block`.

use crate::cli::GlobalFlags;
use crate::client::{self, CallRetryPolicy, ClusterClient, GrpcClient};
use crate::commands::experiments;
use crate::error::{CliError, Result};
use crate::json;
use crate::output;
use docent_proto::v1;
use docent_types::{Error, ErrorKind};

/// Subcommands of `docent users`.
#[derive(Debug, clap::Subcommand)]
pub enum UsersCommand {
    /// Show the data stored about a user
    Get {
        /// The user's id
        #[arg(allow_negative_numbers = true)]
        user: String,
    },
    /// Erase all data stored about a user
    Delete {
        /// The user's id
        #[arg(allow_negative_numbers = true)]
        user: String,
    },
    /// Show or change a user's consent; in effect on every node when the command returns
    Consent {
        /// The user's id
        #[arg(allow_negative_numbers = true)]
        user: String,
        /// Store this user's events
        #[arg(long, value_enum)]
        collect: Option<ConsentSwitch>,
        /// Use the stored data to personalize this user's recommendations
        #[arg(long, value_enum)]
        recommend: Option<ConsentSwitch>,
        /// Train models on this user's events
        #[arg(long, value_enum)]
        train: Option<ConsentSwitch>,
    },
    /// Print a user's stored events as JSON Lines
    Events {
        /// The user's id
        #[arg(allow_negative_numbers = true)]
        user: String,
    },
    /// Show the recommendations that a user got, and the events that followed
    History(experiments::HistoryArgs),
    /// Remove some of a user's events; they no longer affect recommendations, counts or future training
    DeleteEvents {
        /// The user's id
        #[arg(allow_negative_numbers = true)]
        user: String,
        /// Event ids, as shown by `docent users events`
        #[arg(required_unless_present = "item", conflicts_with = "item")]
        events: Vec<String>,
        /// Remove all of the user's events for this item
        #[arg(long, allow_negative_numbers = true)]
        item: Option<String>,
    },
    /// Merge a visitor's data into a user and make the visitor's id an alias. This cannot be undone
    Merge {
        /// The visitor's id
        #[arg(allow_negative_numbers = true)]
        visitor: String,
        /// The user's id
        #[arg(long, allow_negative_numbers = true)]
        into: String,
    },
    /// Block or unblock items for a user
    Block {
        /// The user's id
        #[arg(allow_negative_numbers = true)]
        user: String,
        /// Ids of the items to block or unblock
        #[arg(allow_negative_numbers = true)]
        items: Vec<String>,
        /// Unblock the items instead
        #[arg(long)]
        remove: bool,
        /// Clear the block list first
        #[arg(long)]
        clear: bool,
    },
}

/// On or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ConsentSwitch {
    /// Allowed.
    On,
    /// Not allowed.
    Off,
}

/// Runs the subcommand.
pub async fn run(shared: &GlobalFlags, command: &UsersCommand) -> Result<()> {
    let cluster = shared.cluster_client()?;
    match command {
        UsersCommand::Get { user } => {
            let user = fetch_user(&cluster, user).await.map_err(client::to_cli_error)?;
            print_user(shared, &user);
        }
        UsersCommand::Delete { user } => {
            let call = |mut client: GrpcClient| {
                let request = v1::DeleteUserRequest { user_id: user.clone() };
                async move { client.delete_user(request).await }
            };
            cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
            print_confirmation(shared, &format!("everything kept about user {user} is erased"));
        }
        UsersCommand::Consent { user, collect, recommend, train } => {
            let on = |switch: &Option<ConsentSwitch>| switch.map(|switch| switch == ConsentSwitch::On);
            let flags = (on(collect), on(recommend), on(train));
            if flags != (None, None, None) {
                let (user_id, (collect, recommend, train)) = (user.clone(), flags);
                change_user(
                    &cluster,
                    v1::ChangeUserRequest { user_id, collect, recommend, train, ..Default::default() },
                )
                .await?;
            }
            print_user(shared, &fetch_user_or_default(&cluster, user).await?);
        }
        UsersCommand::Events { user } => print_events(&cluster, user).await?,
        UsersCommand::History(args) => experiments::run_history(shared, &cluster, args).await?,
        UsersCommand::DeleteEvents { user, events, item } => {
            let call = |mut client: GrpcClient| {
                let (user_id, event_ids, item_id) = (user.clone(), events.clone(), item.clone().unwrap_or_default());
                async move { client.delete_user_events(v1::DeleteUserEventsRequest { user_id, event_ids, item_id }).await }
            };
            let taken = cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?.events;
            print_confirmation(shared, &format!("{} of user {user} taken back", output::pluralize(taken, "event")));
        }
        UsersCommand::Merge { visitor, into } => {
            let call = |mut client: GrpcClient| {
                let request = v1::MergeUserRequest { user_id: into.clone(), from: visitor.clone() };
                async move { client.merge_user(request).await }
            };
            let merged = cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
            let refused = match merged.not_collected {
                0 => String::new(),
                n => format!("; {} not kept, as the user does not allow it", output::pluralize(n, "event")),
            };
            print_confirmation(
                shared,
                &format!("{} of {visitor} moved to {into}{refused}", output::pluralize(merged.events, "event")),
            );
            if merged.attributes_dropped > 0 {
                let dropped = output::pluralize(merged.attributes_dropped, "attribute");
                output::print_note(format!("{dropped} of {visitor} left out, because {into} would have too many"));
            }
        }
        UsersCommand::Block { user, items, remove, clear } => {
            if items.is_empty() && !clear {
                return Err(CliError::usage("no items were specified")
                    .with_hint("give item ids, or empty the list with --clear"));
            }
            let (block, unblock) = if *remove { (Vec::new(), items.clone()) } else { (items.clone(), Vec::new()) };
            if *clear {
                let call = |mut client: GrpcClient| {
                    let request = v1::SetBlocksRequest { user_id: user.clone(), item_ids: block.clone() };
                    async move { client.set_blocks(request).await }
                };
                cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
            } else {
                let request = v1::ChangeUserRequest { user_id: user.clone(), block, unblock, ..Default::default() };
                change_user(&cluster, request).await?;
            }
            print_user(shared, &fetch_user_or_default(&cluster, user).await?);
        }
    }
    Ok(())
}

/// Prints a user's events, page by page.
async fn print_events(cluster: &ClusterClient, user: &str) -> Result<()> {
    let mut after = String::new();
    loop {
        let call = |mut client: GrpcClient| {
            let request = v1::ListUserEventsRequest { user_id: user.to_owned(), after: after.clone(), n: 1_000 };
            async move { client.list_user_events(request).await }
        };
        let page = cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
        page.events.iter().for_each(|event| output::print_line(json::write::event(event).to_string()));
        if page.next.is_empty() {
            return Ok(());
        }
        after = page.next;
    }
}

/// Fetches a user's record.
pub async fn fetch_user(cluster: &ClusterClient, user: &str) -> Result<v1::User, Error> {
    let call = |mut client: GrpcClient| {
        let request = v1::GetUserRequest { user_id: user.to_owned() };
        async move { client.get_user(request).await }
    };
    cluster.call(CallRetryPolicy::Idempotent, call).await
}

/// A user that may be new: consent and blocks may come before the first event.
async fn fetch_user_or_default(cluster: &ClusterClient, user: &str) -> Result<v1::User> {
    match fetch_user(cluster, user).await {
        Err(error) if error.kind == ErrorKind::NotFound => {
            let consent = Some(crate::import::entities::FULL_CONSENT);
            Ok(v1::User { user_id: user.to_owned(), consent, ..v1::User::default() })
        }
        got => got.map_err(client::to_cli_error),
    }
}

/// Changes what the request names: whoever else changes the user at the same moment loses nothing.
async fn change_user(cluster: &ClusterClient, request: v1::ChangeUserRequest) -> Result<()> {
    let call = |mut client: GrpcClient| {
        let request = request.clone();
        async move { client.change_user(request).await }
    };
    cluster.call(CallRetryPolicy::Idempotent, call).await.map(drop).map_err(client::to_cli_error)
}

/// Says what was done; JSON `{}` for scripts.
pub fn print_confirmation(shared: &GlobalFlags, text: &str) {
    match shared.is_json() {
        true => output::print_json(&serde_json::json!({})),
        false => output::print_line(text),
    }
}

fn print_user(shared: &GlobalFlags, user: &v1::User) {
    if shared.is_json() {
        output::print_json(&json::write::user(user));
        return;
    }
    let consent = user.consent.unwrap_or(v1::Consent { collect: true, recommend: true, train: true });
    let mut rows = vec![
        vec!["user".to_owned(), user.user_id.clone()],
        vec!["events".to_owned(), output::format_count(user.events)],
        vec!["collect".to_owned(), output::yes_no(consent.collect)],
        vec!["recommend".to_owned(), output::yes_no(consent.recommend)],
        vec!["train".to_owned(), output::yes_no(consent.train)],
        vec!["blocks".to_owned(), user.blocks.join(", ")],
    ];
    let other_names = [("merged into", user.merged_into.clone()), ("other names", user.merged.join(", "))];
    let other_names = other_names.into_iter().filter(|(_, ids)| !ids.is_empty());
    rows.extend(other_names.map(|(field, ids)| vec![field.to_owned(), ids]));
    rows.extend(user.attributes.iter().map(|(name, value)| vec![name.clone(), value.clone()]));
    output::print_line(output::build_table(&["field", "value"], &[], rows).to_string());
}
