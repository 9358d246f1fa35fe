//! Looks up the products of uploaded orders in the catalog.
//!
//! No index finds an item by its SKU, and a node keeps nothing between two chunks. Each chunk therefore reads the
//! catalog once, as an export by the caller would, and keeps only what its own products match.

use super::ImportHandlers;
use crate::exports::ExportHandlers;
use docent_api::operations::Operation;
use docent_api::text::format_count;
use docent_ingest::orders::{CatalogMatcher, OrderRow};
use docent_types::{Error, Result};
use futures::TryStreamExt;

/// The most items that one request reads.
const MAX_CATALOG_ITEMS: u64 = 250_000;

impl ImportHandlers<'_> {
    /// Matches the products of `rows` with the catalog. Returns `None` if the caller may not read it.
    ///
    /// # Errors
    /// `Invalid` if the catalog is too large; the errors of an export of items.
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

        let mut pages = ExportHandlers::new(self.gateway).export_items().await?;
        let mut item_count = 0;
        while let Some(page) = pages.try_next().await? {
            item_count += page.len() as u64;
            if item_count > MAX_CATALOG_ITEMS {
                let message = format!(
                    "orders cannot be uploaded to a catalog of more than {} items; import the file with `docent \
                     import`, which adds nothing twice",
                    format_count(MAX_CATALOG_ITEMS)
                );
                return Err(Error::invalid("file", message));
            }
            for state in page {
                matcher.add_item(&state.item);
            }
        }
        Ok(Some(matcher))
    }
}
