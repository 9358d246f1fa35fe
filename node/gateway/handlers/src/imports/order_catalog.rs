//! Reads what an import of orders must know: the items of its products, and whether clicks wait for credit.
//!
//! No index finds an item by its SKU, and a node keeps nothing between two chunks. A chunk whose products are not all
//! found by their ids therefore reads the catalog once, as an export by the caller would.

use super::ImportHandlers;
use crate::results::ResultsHandlers;
use docent_api::operations::Operation;
use docent_api::text::format_count;
use docent_gateway::data::export::{ExportReadPoint, ShardExporter, unexpected_page_error};
use docent_gateway::data::items::read_reduced_item_states;
use docent_gateway::routing::batch;
use docent_gateway::routing::splits::retry_after_splits;
use docent_ingest::orders::{CatalogMatcher, OrderRow, reduce_for_matching};
use docent_proto::internal::shard::{ExportKind, ExportPage};
use docent_proto::v1;
use docent_runtime::Deadline;
use docent_types::item::{Item, ItemState};
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long one request may read the catalog. Clients wait twice as long for a chunk.
const CATALOG_READ_TIMEOUT: Duration = Duration::from_secs(60);

impl<'a> ImportHandlers<'a> {
    /// Answers the command's look-ups. A caller who may not read items gets none.
    ///
    /// # Errors
    /// `Invalid` for too many ids; `Unavailable` if a shard does not respond.
    pub fn prepare_order_import(
        self,
        request: v1::PrepareOrderImportRequest,
    ) -> BoxFuture<'a, Result<v1::PrepareOrderImportResponse>> {
        let work = async move {
            let mut items = Vec::new();
            if !request.item_ids.is_empty() && self.gateway.principal().check_roles(Operation::ExportItems).is_ok() {
                batch::check_size("item_ids", request.item_ids.len())?;
                for state in self.read_items(&request.item_ids).await? {
                    items.push(ItemState { item: Item { description: None, ..state.item }, ..state }.into());
                }
            }
            let has_clicks = request.checks_clicks && self.has_clicks().await?;
            Ok(v1::PrepareOrderImportResponse { items, has_clicks })
        };
        self.gateway.admit(Operation::PrepareOrderImport, work)
    }

    pub(super) async fn has_clicks(self) -> Result<bool> {
        ResultsHandlers::new(self.gateway).has_recent_clicks().await
    }

    async fn read_items(self, ids: &[String]) -> Result<Vec<ItemState>> {
        let ids: BTreeSet<ItemId> = ids.iter().filter_map(|id| ItemId::new(id.as_str()).ok()).collect();
        let deadline = self.gateway.write_deadline();
        let read = || read_reduced_item_states(self.gateway, &ids, None, reduce_for_matching, deadline);
        let states = retry_after_splits(read).await?;
        if states.len() < ids.len() {
            return Err(Error::new(ErrorKind::Unavailable, "an item shard did not respond"));
        }
        Ok(states.into_values().flatten().collect())
    }

    /// Matches the products of `rows` with the catalog. Returns `None` if the caller may not read it.
    ///
    /// # Errors
    /// `Invalid` if reading the catalog takes too long; the errors of an export of items.
    pub(super) async fn match_with_catalog(self, rows: &[OrderRow]) -> Result<Option<CatalogMatcher>> {
        if self.gateway.principal().check_roles(Operation::ExportItems).is_err() {
            return Ok(None);
        }
        let mut matcher = CatalogMatcher::default();
        for row in rows {
            matcher.add_row(row).map_err(|error| Error::invalid("file", error.to_string()))?;
        }
        let deadline = self.gateway.write_deadline();
        self.gateway.memory_budget().reserve(matcher.size_bytes(), deadline).await?.hold_until_response_is_sent();
        for state in self.read_items(&matcher.own_ids()).await? {
            matcher.add_item(&state.item);
        }
        if !matcher.needs_whole_catalog() {
            return Ok(Some(matcher));
        }

        let mut pages = ShardExporter::new(self.gateway)
            .export_keyspace(Operation::ExportItems, Keyspace::Items, ExportKind::Items, ExportReadPoint::Latest)
            .await?;
        let read_deadline = Deadline::after(CATALOG_READ_TIMEOUT);
        let mut item_count = 0;
        while let Some(page) = pages.try_next().await? {
            let ExportPage::Items(items) = page else { return Err(unexpected_page_error()) };
            item_count += items.len() as u64;
            if read_deadline.has_passed() {
                let message = format!(
                    "looking up the products of the orders timed out after {} items of the catalog; import the file \
                     with `docent import`, which adds nothing twice",
                    format_count(item_count)
                );
                return Err(Error::invalid("file", message));
            }
            for state in items {
                matcher.add_item(&state.item);
            }
        }
        Ok(Some(matcher))
    }
}
