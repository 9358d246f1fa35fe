//! Looks up the products of uploaded orders in the catalog.
//!
//! No index finds an item by its SKU, and a node keeps nothing between two chunks. Each chunk therefore reads the
//! catalog once, as an export by the caller would, and keeps only what its own products match.

use super::ImportHandlers;
use docent_api::operations::Operation;
use docent_api::text::format_count;
use docent_gateway::data::export::{ExportReadPoint, ShardExporter, unexpected_page_error};
use docent_ingest::orders::{CatalogMatcher, OrderRow};
use docent_proto::internal::shard::{ExportKind, ExportPage};
use docent_runtime::Deadline;
use docent_types::{Error, Keyspace, Result};
use futures::TryStreamExt;
use std::time::Duration;

/// How long one request may read the catalog. Clients wait twice as long for a chunk.
const CATALOG_READ_TIMEOUT: Duration = Duration::from_secs(60);

impl ImportHandlers<'_> {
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
