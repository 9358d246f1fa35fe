//! Reads a few items, to learn which attributes the catalog has, and whether the events of an upload find their items.

use super::ImportHandlers;
use crate::listing::{ITEM_LISTING, PageReader};
use docent_api::operations::Operation;
use docent_gateway::data::items::read_item_states;
use docent_gateway::routing::splits::retry_after_splits;
use docent_ingest::catalog::CollectionAttributes;
use docent_ingest::plausibility::{CatalogProbe, ReadingCheck};
use docent_types::item::Item;
use docent_types::listing::PageRequest;
use docent_types::{Error, ErrorKind, ItemId, Result};
use std::collections::BTreeSet;

impl ImportHandlers<'_> {
    /// Returns the first page of the catalog that has items, or nothing if it is empty.
    ///
    /// # Errors
    /// The caller may not read the catalog, or a shard does not respond.
    pub(super) async fn read_first_items(self) -> Result<Vec<Item>> {
        // An upload goes on without this role, so its lack must not be recorded as a refused request.
        self.gateway.principal().check_roles(Operation::ListItems)?;
        let mut request = PageRequest::default();
        loop {
            let read = PageReader::new(self.gateway).read_page(ITEM_LISTING, request);
            let page = self.gateway.admit(Operation::ListItems, read).await?;
            if !page.entries.is_empty() || page.next_cursor.is_none() {
                return Ok(page.entries.into_iter().map(|state| state.item).collect());
            }
            request = PageRequest { cursor: page.next_cursor, ..PageRequest::default() };
        }
    }

    /// Samples the attributes of the stored items. The errors are those of [`ImportHandlers::read_first_items`].
    pub(super) async fn sample_attributes(self) -> Result<CollectionAttributes> {
        self.gateway.principal().check_roles(Operation::ListItems)?;
        let mut collection = CollectionAttributes::default();
        let mut cursor = None;
        let mut item_count = 0;
        for _ in 0..CollectionAttributes::MAX_SAMPLE_PAGES {
            let request = PageRequest { cursor, limit: Some(CollectionAttributes::SAMPLE_ITEMS) };
            let read = PageReader::new(self.gateway).read_page(ITEM_LISTING, request);
            let page = self.gateway.admit(Operation::ListItems, read).await?;
            item_count += collection.add_sample(page.entries.iter().map(|state| &state.item.attributes));
            cursor = page.next_cursor;
            if cursor.is_none() || item_count >= CollectionAttributes::SAMPLE_ITEMS {
                break;
            }
        }
        Ok(collection)
    }

    /// Looks up the ids of a probe. The errors are those of [`ImportHandlers::read_first_items`].
    pub(super) async fn probe_catalog(self, probe: &CatalogProbe) -> Result<ReadingCheck> {
        let first_page = self.read_first_items().await?;
        let item_ids: BTreeSet<ItemId> = probe.ids().iter().filter_map(|id| ItemId::new(id.as_str()).ok()).collect();
        let deadline = self.gateway.write_deadline();
        let read = retry_after_splits(|| read_item_states(self.gateway, &item_ids, None, deadline));
        let states = self.gateway.admit(Operation::GetItem, read).await?;
        if states.len() < item_ids.len() {
            return Err(Error::new(ErrorKind::Unavailable, "an item shard did not respond"));
        }
        let found: Vec<Item> = states.into_values().flatten().map(|state| state.item).collect();
        Ok(probe.check(&found, &first_page))
    }
}
