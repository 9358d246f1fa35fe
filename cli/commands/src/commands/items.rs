//! `docent items list|get|take-down|restore|delete`.

use crate::error::Result;
use crate::global_flags::{GlobalFlags, print_confirmation};
use crate::http_types;
use crate::output;
use crate::paging::{self, PageFlags};
use docent_api::items::ListItemsResponse;
use docent_backup::schema;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;

/// The longest title in a list of items, in characters.
const MAX_TITLE_CHARS: usize = 40;
/// The longest list of categories in a list of items, in characters.
const MAX_CATEGORIES_CHARS: usize = 24;

/// Subcommands of `docent items`.
#[derive(Debug, clap::Subcommand)]
pub enum ItemsCommand {
    /// List the items in a fixed but arbitrary order, including those that are taken down
    List {
        /// List only the items whose ids start with this text, sorted by id
        #[arg(long, allow_hyphen_values = true, value_parser = clap::builder::NonEmptyStringValueParser::new())]
        prefix: Option<String>,
        /// List only the items whose titles have these words, best match first; a typing error is forgiven
        #[arg(long, value_name = "WORDS", allow_hyphen_values = true, conflicts_with = "prefix")]
        title: Option<String>,
        #[command(flatten)]
        page_flags: PageFlags,
    },
    /// Show an item
    Get {
        /// The item's id
        #[arg(allow_negative_numbers = true)]
        item: String,
    },
    /// Hide an item from all users; in effect on every node when the command returns
    TakeDown {
        /// The item's id
        #[arg(allow_negative_numbers = true)]
        item: String,
    },
    /// Make a taken-down item visible again
    Restore {
        /// The item's id
        #[arg(allow_negative_numbers = true)]
        item: String,
    },
    /// Delete an item and drop it from all results; only `docent import items --restore-deleted` or a PUT brings it
    /// back
    Delete {
        /// The item's id
        #[arg(allow_negative_numbers = true)]
        item: String,
    },
}

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: &ItemsCommand) -> Result<()> {
    let cluster = flags.cluster_client()?;
    match command {
        ItemsCommand::List { prefix, title, page_flags } => {
            list_items(flags, &cluster, prefix.as_deref().unwrap_or_default(), title.as_deref(), page_flags).await?;
        }
        ItemsCommand::Get { item } => {
            let request = v1::GetItemRequest { item_id: item.clone() };
            let item = cluster.call_idempotent(GrpcClient::get_item, request).await?;
            print_item(flags, &cluster, &item).await?;
        }
        ItemsCommand::TakeDown { item } => {
            send_take_down(&cluster, item, false).await?;
            print_confirmation(flags, &format!("item {item} is taken down and is no longer recommended"));
        }
        ItemsCommand::Restore { item } => {
            send_take_down(&cluster, item, true).await?;
            print_confirmation(flags, &format!("item {item} is restored and can be recommended again"));
        }
        ItemsCommand::Delete { item } => {
            let request = v1::DeleteItemRequest { item_id: item.clone() };
            cluster.call_idempotent(GrpcClient::delete_item, request).await?;
            print_confirmation(flags, &format!("item {item} is deleted"));
        }
    }
    Ok(())
}

async fn list_items(
    flags: &GlobalFlags,
    cluster: &ClusterClient,
    prefix: &str,
    title: Option<&str>,
    page_flags: &PageFlags,
) -> Result<()> {
    let page = page_flags
        .fetch(async |limit, cursor| {
            let response = if let Some(title) = title {
                let request = v1::ListItemsByTitleRequest { limit, cursor, title: title.to_owned() };
                cluster.call_idempotent(GrpcClient::list_items_by_title, request).await?
            } else {
                let request = v1::ListItemsRequest { limit, cursor, prefix: prefix.to_owned() };
                cluster.call_idempotent(GrpcClient::list_items, request).await?
            };
            Ok((response.items, response.next_cursor))
        })
        .await?;
    if flags.is_json() {
        let types = schema::fetch_attribute_types(cluster).await?.items;
        let items = page.entries.iter().map(|item| http_types::item(item, &types)).collect();
        output::print_json(&ListItemsResponse { items, next_cursor: page.next_cursor });
    } else {
        let header = ["item", "title", "categories", "events", "taken down"];
        output::print_table(&header, &["events"], page.entries.iter().map(item_row));
        paging::print_next_page_hint(&page);
    }
    Ok(())
}

fn item_row(item: &v1::Item) -> Vec<String> {
    vec![
        item.item_id.clone(),
        paging::abbreviate(&item.title, MAX_TITLE_CHARS),
        paging::abbreviate(&item.categories.join(", "), MAX_CATEGORIES_CHARS),
        output::format_count(item.events),
        output::yes_no(item.is_taken_down),
    ]
}

/// Takes an item down or, with `restore`, reverses its take-down.
async fn send_take_down(cluster: &ClusterClient, item: &str, restore: bool) -> Result<()> {
    let request = v1::TakeDownItemRequest { item_id: item.to_owned(), restore };
    cluster.call_idempotent(GrpcClient::take_down_item, request).await?;
    Ok(())
}

async fn print_item(flags: &GlobalFlags, cluster: &ClusterClient, item: &v1::Item) -> Result<()> {
    if flags.is_json() {
        let types = schema::fetch_attribute_types(cluster).await?.items;
        output::print_json(&http_types::item(item, &types));
        return Ok(());
    }
    let mut rows = vec![
        vec!["item".to_owned(), item.item_id.clone()],
        vec!["title".to_owned(), item.title.clone()],
        vec!["categories".to_owned(), item.categories.join(", ")],
        vec!["published".to_owned(), item.published_ms.map(output::format_time).unwrap_or_default()],
        vec!["shown from".to_owned(), item.available_from_ms.map(output::format_time).unwrap_or_default()],
        vec!["shown until".to_owned(), item.expires_ms.map(output::format_time).unwrap_or_default()],
        vec!["description".to_owned(), item.description.clone()],
        vec!["events".to_owned(), output::format_count(item.events)],
        vec!["taken down".to_owned(), output::yes_no(item.is_taken_down)],
    ];
    if let Some(taken_down_ms) = item.taken_down_ms {
        rows.push(vec!["taken down at".to_owned(), output::format_time(taken_down_ms)]);
    }
    rows.extend(item.attributes.iter().map(|(name, value)| vec![name.clone(), value.clone()]));
    output::print_table(&["field", "value"], &[], rows);
    Ok(())
}
