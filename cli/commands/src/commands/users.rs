//! `docent users list|get|export|erase|receipt|consent|events|history|delete-events|merge|block`.

use crate::commands::{erasure, history, user_export};
use crate::error::{CliError, Result};
use crate::global_flags::{GlobalFlags, print_confirmation};
use crate::http_types;
use crate::output;
use crate::paging::{self, PageFlags};
use docent_api::users::ListUsersResponse;
use docent_backup::schema;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::{Error, ErrorKind};

/// Subcommands of `docent users`.
#[derive(Debug, clap::Subcommand)]
pub enum UsersCommand {
    /// List the users in a fixed but arbitrary order, without erased users and aliases
    List {
        #[command(flatten)]
        page_flags: PageFlags,
        /// Show pseudonyms instead of user ids; without the role for personal data, a listing always does
        #[arg(long)]
        pseudonymous: bool,
    },
    /// Show the data stored about a user
    Get {
        /// The user's id
        #[arg(allow_negative_numbers = true)]
        user: String,
    },
    /// Print everything that is stored about a person as one JSON document, for a data-subject access request
    Export(user_export::UserExportArgs),
    /// Erase all data stored about a user, under all of their ids, and print a receipt
    Erase {
        /// The user's id
        #[arg(allow_negative_numbers = true)]
        user: String,
    },
    /// Show which replicas have purged an erased user, and which model versions predate the erasure
    Receipt {
        /// The receipt's id, as `docent users erase` printed it
        id: String,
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
    History(history::HistoryArgs),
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

/// The value of a consent flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ConsentSwitch {
    /// Allowed.
    On,
    /// Not allowed.
    Off,
}

impl ConsentSwitch {
    fn is_on(self) -> bool {
        self == ConsentSwitch::On
    }
}

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: &UsersCommand) -> Result<()> {
    let cluster = flags.cluster_client()?;
    match command {
        UsersCommand::List { page_flags, pseudonymous } => {
            list_users(flags, &cluster, page_flags, *pseudonymous).await?
        }
        UsersCommand::Get { user } => {
            let user = fetch_user(&cluster, user).await?;
            print_user(flags, &cluster, &user).await?;
        }
        UsersCommand::Export(args) => user_export::run(&cluster, args).await?,
        UsersCommand::Erase { user } => erasure::erase(flags, &cluster, user).await?,
        UsersCommand::Receipt { id } => erasure::show_receipt(flags, &cluster, id).await?,
        UsersCommand::Consent { user, collect, recommend, train } => {
            if collect.is_some() || recommend.is_some() || train.is_some() {
                let request = v1::ChangeUserRequest {
                    user_id: user.clone(),
                    collect: collect.map(ConsentSwitch::is_on),
                    recommend: recommend.map(ConsentSwitch::is_on),
                    train: train.map(ConsentSwitch::is_on),
                    ..Default::default()
                };
                change_user(&cluster, request).await?;
            }
            print_user(flags, &cluster, &fetch_user_or_default(&cluster, user).await?).await?;
        }
        UsersCommand::Events { user } => print_events(&cluster, user).await?,
        UsersCommand::History(args) => history::run_history(flags, &cluster, args).await?,
        UsersCommand::DeleteEvents { user, events, item } => {
            let request = v1::DeleteUserEventsRequest {
                user_id: user.clone(),
                event_ids: events.clone(),
                item_id: item.clone().unwrap_or_default(),
                ..v1::DeleteUserEventsRequest::default()
            };
            let response = cluster.call_idempotent(GrpcClient::delete_user_events, request).await?;
            print_confirmation(
                flags,
                &format!("{} of user {user} deleted", output::pluralize(response.events, "event")),
            );
        }
        UsersCommand::Merge { visitor, into } => merge_visitor(flags, &cluster, visitor, into).await?,
        UsersCommand::Block { user, items, remove, clear } => {
            if items.is_empty() && !clear {
                return Err(CliError::usage("no items were specified")
                    .with_hint("give item ids, or empty the list with --clear"));
            }
            let block = if *remove { Vec::new() } else { items.clone() };
            let unblock = if *remove { items.clone() } else { Vec::new() };
            if *clear {
                let request = v1::SetBlocksRequest { user_id: user.clone(), item_ids: block };
                cluster.call_idempotent(GrpcClient::set_blocks, request).await?;
            } else {
                let request = v1::ChangeUserRequest { user_id: user.clone(), block, unblock, ..Default::default() };
                change_user(&cluster, request).await?;
            }
            print_user(flags, &cluster, &fetch_user_or_default(&cluster, user).await?).await?;
        }
    }
    Ok(())
}

async fn list_users(
    flags: &GlobalFlags,
    cluster: &ClusterClient,
    page_flags: &PageFlags,
    pseudonymous: bool,
) -> Result<()> {
    let page = page_flags
        .fetch(async |limit, cursor| {
            let response = cluster
                .call_idempotent(GrpcClient::list_users, v1::ListUsersRequest { limit, cursor, pseudonymous })
                .await?;
            Ok((response.users, response.next_cursor))
        })
        .await?;
    if flags.is_json() {
        let types = schema::fetch_attribute_types(cluster).await?.users;
        let users = page.entries.iter().map(|user| http_types::user(user, &types)).collect();
        output::print_json(&ListUsersResponse { users, next_cursor: page.next_cursor });
    } else {
        let header = ["user", "events", "attributes", "blocks", "aliases", "opted out of"];
        output::print_table(&header, &["events", "attributes", "blocks", "aliases"], page.entries.iter().map(user_row));
        paging::print_next_page_hint(&page);
    }
    Ok(())
}

fn user_row(user: &v1::User) -> Vec<String> {
    let consent = user.consent.map(docent_types::user::Consent::from).unwrap_or_default();
    let purposes = [("collect", consent.collect), ("recommend", consent.recommend), ("train", consent.train)];
    let opt_outs: Vec<&str> = purposes.iter().filter(|(_, is_allowed)| !is_allowed).map(|(name, _)| *name).collect();
    vec![
        user.user_id.clone(),
        output::format_count(user.events),
        user.attributes.len().to_string(),
        output::format_count(user.blocks.len() as u64),
        output::format_count(user.merged.len() as u64),
        opt_outs.join(", "),
    ]
}

async fn merge_visitor(flags: &GlobalFlags, cluster: &ClusterClient, visitor: &str, user: &str) -> Result<()> {
    let request = v1::MergeUserRequest { user_id: user.to_owned(), from: visitor.to_owned() };
    let merged = cluster.call_idempotent(GrpcClient::merge_user, request).await?;

    let mut message = format!("{} of {visitor} moved to {user}", output::pluralize(merged.events, "event"));
    if merged.not_collected > 0 {
        let dropped = output::pluralize(merged.not_collected, "event");
        message.push_str(&format!("; {dropped} dropped, because the user has opted out of collection"));
    }
    print_confirmation(flags, &message);

    if merged.attributes_dropped > 0 {
        let dropped = output::pluralize(merged.attributes_dropped, "attribute");
        output::print_note(format!("{dropped} of {visitor} left out, because {user} would have too many"));
    }
    Ok(())
}

/// Prints a user's events, page by page.
async fn print_events(cluster: &ClusterClient, user: &str) -> Result<()> {
    let mut after = String::new();
    loop {
        let request = v1::ListUserEventsRequest { user_id: user.to_owned(), after: after.clone(), n: 1_000 };
        let page = cluster.call_idempotent(GrpcClient::list_user_events, request).await?;
        for event in &page.events {
            output::print_json_line(&http_types::event(event));
        }
        if page.next.is_empty() {
            return Ok(());
        }
        after = page.next;
    }
}

/// Fetches a user's record.
async fn fetch_user(cluster: &ClusterClient, user: &str) -> Result<v1::User, Error> {
    let request = v1::GetUserRequest { user_id: user.to_owned() };
    cluster.call_idempotent(GrpcClient::get_user, request).await
}

/// Fetches a user's record, or returns the defaults if the cluster does not know the user yet.
async fn fetch_user_or_default(cluster: &ClusterClient, user: &str) -> Result<v1::User> {
    match fetch_user(cluster, user).await {
        Err(error) if error.kind == ErrorKind::NotFound => {
            let consent = Some(docent_types::user::Consent::default().into());
            Ok(v1::User { user_id: user.to_owned(), consent, ..v1::User::default() })
        }
        result => Ok(result?),
    }
}

/// Changes only the fields that the request sets, so that concurrent changes to other fields are not lost.
async fn change_user(cluster: &ClusterClient, request: v1::ChangeUserRequest) -> Result<()> {
    cluster.call_idempotent(GrpcClient::change_user, request).await?;
    Ok(())
}

async fn print_user(flags: &GlobalFlags, cluster: &ClusterClient, user: &v1::User) -> Result<()> {
    if flags.is_json() {
        let types = schema::fetch_attribute_types(cluster).await?.users;
        output::print_json(&http_types::user(user, &types));
        return Ok(());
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
    if !user.merged_into.is_empty() {
        rows.push(vec!["merged into".to_owned(), user.merged_into.clone()]);
    }
    if !user.merged.is_empty() {
        rows.push(vec!["aliases".to_owned(), user.merged.join(", ")]);
    }
    rows.extend(user.attributes.iter().map(|(name, value)| vec![name.clone(), value.clone()]));
    output::print_table(&["field", "value"], &[], rows);
    Ok(())
}
