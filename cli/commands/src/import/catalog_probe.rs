//! Reads a few items, to learn which attributes the catalog has, and whether the events of an import find their items.

use docent_client::{ClusterClient, GrpcClient};
use docent_ingest::catalog::CollectionAttributes;
use docent_ingest::plausibility::{CatalogProbe, ReadingCheck};
use docent_proto::v1;
use docent_types::item::{Item, ItemState};
use docent_types::{ErrorKind, Result};
use futures::{StreamExt, TryStreamExt};
use std::collections::BTreeSet;

const MAX_CONCURRENT_LOOKUPS: usize = 8;

/// Returns the first page of the catalog that has items, or nothing if it is empty.
///
/// # Errors
/// The key may not read the catalog, or a shard does not respond.
pub async fn read_first_items(cluster: &ClusterClient) -> Result<Vec<Item>> {
    let mut request = v1::ListItemsRequest::default();
    loop {
        let page = cluster.call_idempotent(GrpcClient::list_items, request).await?;
        if !page.items.is_empty() || page.next_cursor.is_empty() {
            return page.items.into_iter().map(|item| ItemState::try_from(item).map(|state| state.item)).collect();
        }
        request = v1::ListItemsRequest { cursor: page.next_cursor, ..v1::ListItemsRequest::default() };
    }
}

/// Samples the attributes of the stored items. The errors are those of [`read_first_items`].
pub async fn sample_attributes(cluster: &ClusterClient) -> Result<CollectionAttributes> {
    let mut collection = CollectionAttributes::default();
    let mut cursor = String::new();
    let mut item_count = 0;
    for _ in 0..CollectionAttributes::MAX_SAMPLE_PAGES {
        let request = v1::ListItemsRequest { cursor, limit: CollectionAttributes::SAMPLE_ITEMS, prefix: String::new() };
        let page = cluster.call_idempotent(GrpcClient::list_items, request).await?;
        item_count += collection.add_sample(page.items.iter().map(|item| &item.attributes));
        cursor = page.next_cursor;
        if cursor.is_empty() || item_count >= CollectionAttributes::SAMPLE_ITEMS {
            break;
        }
    }
    Ok(collection)
}

/// Looks up the ids of a probe. The errors are those of [`read_first_items`].
pub async fn run(cluster: &ClusterClient, probe: &CatalogProbe) -> Result<ReadingCheck> {
    let first_page = read_first_items(cluster).await?;
    if first_page.is_empty() {
        return Ok(probe.check(&[], &[]));
    }
    let check = probe.check(&find_items(cluster, probe.item_ids()).await?, &first_page);
    if check.doubt.is_none() {
        return Ok(check);
    }
    // The values of unused columns leave this machine only if they may explain a doubt.
    Ok(probe.check(&find_items(cluster, probe.ids()).await?, &first_page))
}

async fn find_items(cluster: &ClusterClient, item_ids: BTreeSet<String>) -> Result<Vec<Item>> {
    let lookups: Vec<_> = item_ids.into_iter().map(|item_id| find_item(cluster, item_id)).collect();
    let results: Vec<Option<Item>> =
        futures::stream::iter(lookups).buffer_unordered(MAX_CONCURRENT_LOOKUPS).try_collect().await?;
    Ok(results.into_iter().flatten().collect())
}

async fn find_item(cluster: &ClusterClient, item_id: String) -> Result<Option<Item>> {
    match cluster.call_idempotent(GrpcClient::get_item, v1::GetItemRequest { item_id }).await {
        Ok(item) => Ok(Some(ItemState::try_from(item)?.item)),
        Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Invalid) => Ok(None),
        Err(error) => Err(error),
    }
}
