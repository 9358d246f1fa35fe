//! The file in which an export carries the tombstones of items to another cluster: one JSON object per deleted item.
//!
//! Without it, a move would lift the take-down of a deleted item, and the blocks of a deleted variant's product.

use crate::error::{CliError, Result};
use docent_client::{ClusterClient, GrpcClient};
use docent_ingest::file::InputFile;
use docent_proto::v1;
use serde::{Deserialize, Serialize};

/// The number of tombstones in one request.
const BATCH_SIZE: usize = 1_000;

/// A line of the file, with the fields of [`v1::DeletedItem`].
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeletedItemLine {
    item_id: String,
    is_taken_down: bool,
    is_undone_import: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    product_attribute: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    product: String,
}

impl From<v1::DeletedItem> for DeletedItemLine {
    fn from(item: v1::DeletedItem) -> DeletedItemLine {
        let v1::DeletedItem { item_id, is_taken_down, is_undone_import, product_attribute, product } = item;
        DeletedItemLine { item_id, is_taken_down, is_undone_import, product_attribute, product }
    }
}

impl From<DeletedItemLine> for v1::DeletedItem {
    fn from(line: DeletedItemLine) -> v1::DeletedItem {
        let DeletedItemLine { item_id, is_taken_down, is_undone_import, product_attribute, product } = line;
        v1::DeletedItem { item_id, is_taken_down, is_undone_import, product_attribute, product }
    }
}

/// Sends the tombstones of a file to the cluster. A dry run only reads the file.
///
/// # Errors
/// An invalid line aborts the import, because continuing could lift a block or a take-down.
pub(crate) async fn import(cluster: &ClusterClient, file: &InputFile, is_dry_run: bool) -> Result<()> {
    let mut lines = file.lines()?;
    let mut batch = Vec::new();
    while let Some(line) = lines.next_line().map_err(|error| CliError::io("read", file.path(), &error))? {
        if line.is_blank() {
            continue;
        }
        let item: DeletedItemLine = serde_json::from_slice(&line.bytes).map_err(|error| {
            CliError::failed(format!("{}, line {}: {error}", file.name(), line.number))
                .with_hint("no users or events were imported; export again")
        })?;
        if !is_dry_run {
            batch.push(item.into());
        }
        if batch.len() == BATCH_SIZE {
            send(cluster, std::mem::take(&mut batch)).await?;
        }
    }
    if !batch.is_empty() {
        send(cluster, batch).await?;
    }
    Ok(())
}

async fn send(cluster: &ClusterClient, deleted_items: Vec<v1::DeletedItem>) -> Result<()> {
    let request = v1::ImportItemsRequest { deleted_items, ..v1::ImportItemsRequest::default() };
    cluster
        .call_idempotent(GrpcClient::import_items, request)
        .await
        .map_err(|error| CliError::from(error).with_hint("no users or events were imported; run the import again"))?;
    Ok(())
}
