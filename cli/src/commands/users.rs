//! `docent users get|delete|consent|events|history|forget|merge|block`.

use crate::cli::Shared;
use crate::client::{self, Client, Cluster, Repeat};
use crate::commands::experiments;
use crate::failure::{Failure, Result};
use crate::json;
use crate::show;
use docent_proto::v1;
use docent_types::{Error, Kind};

/// Subcommands of `docent users`.
#[derive(Debug, clap::Subcommand)]
pub enum Users {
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
        collect: Option<Switch>,
        /// Use the stored data to personalize this user's recommendations
        #[arg(long, value_enum)]
        recommend: Option<Switch>,
        /// Train models on this user's events
        #[arg(long, value_enum)]
        train: Option<Switch>,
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
    Forget {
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
pub enum Switch {
    /// Allowed.
    On,
    /// Not allowed.
    Off,
}

/// Runs the subcommand.
pub async fn run(shared: &Shared, command: &Users) -> Result<()> {
    let cluster = shared.cluster()?;
    match command {
        Users::Get { user } => {
            let user = get(&cluster, user).await.map_err(client::failure)?;
            print(shared, &user);
        }
        Users::Delete { user } => {
            let call = |mut client: Client| {
                let request = v1::DeleteUserRequest { user_id: user.clone() };
                async move { client.delete_user(request).await }
            };
            cluster.call(Repeat::Safe, call).await.map_err(client::failure)?;
            done(shared, &format!("everything kept about user {user} is erased"));
        }
        Users::Consent { user, collect, recommend, train } => {
            let on = |switch: &Option<Switch>| switch.map(|switch| switch == Switch::On);
            let flags = (on(collect), on(recommend), on(train));
            if flags != (None, None, None) {
                let (user_id, (collect, recommend, train)) = (user.clone(), flags);
                change(&cluster, v1::ChangeUserRequest { user_id, collect, recommend, train, ..Default::default() })
                    .await?;
            }
            print(shared, &known(&cluster, user).await?);
        }
        Users::Events { user } => events(&cluster, user).await?,
        Users::History(args) => experiments::history(shared, &cluster, args).await?,
        Users::Forget { user, events, item } => {
            let call = |mut client: Client| {
                let (user_id, event_ids, item_id) = (user.clone(), events.clone(), item.clone().unwrap_or_default());
                async move { client.delete_user_events(v1::DeleteUserEventsRequest { user_id, event_ids, item_id }).await }
            };
            let taken = cluster.call(Repeat::Safe, call).await.map_err(client::failure)?.events;
            done(shared, &format!("{} of user {user} taken back", show::plural(taken, "event")));
        }
        Users::Merge { visitor, into } => {
            let call = |mut client: Client| {
                let request = v1::MergeUserRequest { user_id: into.clone(), from: visitor.clone() };
                async move { client.merge_user(request).await }
            };
            let merged = cluster.call(Repeat::Safe, call).await.map_err(client::failure)?;
            let refused = match merged.not_collected {
                0 => String::new(),
                n => format!("; {} not kept, as the user does not allow it", show::plural(n, "event")),
            };
            done(shared, &format!("{} of {visitor} moved to {into}{refused}", show::plural(merged.events, "event")));
            if merged.attributes_dropped > 0 {
                let dropped = show::plural(merged.attributes_dropped, "attribute");
                show::note(format!("{dropped} of {visitor} left out, because {into} would have too many"));
            }
        }
        Users::Block { user, items, remove, clear } => {
            if items.is_empty() && !clear {
                return Err(
                    Failure::usage("no items were specified").advise("give item ids, or empty the list with --clear")
                );
            }
            let (block, unblock) = if *remove { (Vec::new(), items.clone()) } else { (items.clone(), Vec::new()) };
            if *clear {
                let call = |mut client: Client| {
                    let request = v1::SetBlocksRequest { user_id: user.clone(), item_ids: block.clone() };
                    async move { client.set_blocks(request).await }
                };
                cluster.call(Repeat::Safe, call).await.map_err(client::failure)?;
            } else {
                let request = v1::ChangeUserRequest { user_id: user.clone(), block, unblock, ..Default::default() };
                change(&cluster, request).await?;
            }
            print(shared, &known(&cluster, user).await?);
        }
    }
    Ok(())
}

/// Prints a user's events, page by page.
async fn events(cluster: &Cluster, user: &str) -> Result<()> {
    let mut after = String::new();
    loop {
        let call = |mut client: Client| {
            let request = v1::ListUserEventsRequest { user_id: user.to_owned(), after: after.clone(), n: 1_000 };
            async move { client.list_user_events(request).await }
        };
        let page = cluster.call(Repeat::Safe, call).await.map_err(client::failure)?;
        page.events.iter().for_each(|event| show::say(json::write::event(event).to_string()));
        if page.next.is_empty() {
            return Ok(());
        }
        after = page.next;
    }
}

/// Fetches a user's record.
pub async fn get(cluster: &Cluster, user: &str) -> Result<v1::User, Error> {
    let call = |mut client: Client| {
        let request = v1::GetUserRequest { user_id: user.to_owned() };
        async move { client.get_user(request).await }
    };
    cluster.call(Repeat::Safe, call).await
}

/// A user that may be new: consent and blocks may come before the first event.
async fn known(cluster: &Cluster, user: &str) -> Result<v1::User> {
    match get(cluster, user).await {
        Err(error) if error.kind == Kind::NotFound => {
            let consent = Some(crate::import::things::EVERYTHING);
            Ok(v1::User { user_id: user.to_owned(), consent, ..v1::User::default() })
        }
        got => got.map_err(client::failure),
    }
}

/// Changes what the request names: whoever else changes the user at the same moment loses nothing.
async fn change(cluster: &Cluster, request: v1::ChangeUserRequest) -> Result<()> {
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.change_user(request).await }
    };
    cluster.call(Repeat::Safe, call).await.map(drop).map_err(client::failure)
}

/// Says what was done; JSON `{}` for scripts.
pub fn done(shared: &Shared, text: &str) {
    match shared.is_json() {
        true => show::json(&serde_json::json!({})),
        false => show::say(text),
    }
}

fn print(shared: &Shared, user: &v1::User) {
    if shared.is_json() {
        show::json(&json::write::user(user));
        return;
    }
    let consent = user.consent.unwrap_or(v1::Consent { collect: true, recommend: true, train: true });
    let mut rows = vec![
        vec!["user".to_owned(), user.user_id.clone()],
        vec!["events".to_owned(), show::count(user.events)],
        vec!["collect".to_owned(), show::yes_no(consent.collect)],
        vec!["recommend".to_owned(), show::yes_no(consent.recommend)],
        vec!["train".to_owned(), show::yes_no(consent.train)],
        vec!["blocks".to_owned(), user.blocks.join(", ")],
    ];
    let other_names = [("merged into", user.merged_into.clone()), ("other names", user.merged.join(", "))];
    let other_names = other_names.into_iter().filter(|(_, ids)| !ids.is_empty());
    rows.extend(other_names.map(|(field, ids)| vec![field.to_owned(), ids]));
    rows.extend(user.attributes.iter().map(|(name, value)| vec![name.clone(), value.clone()]));
    show::say(show::table(&["field", "value"], &[], rows).to_string());
}
