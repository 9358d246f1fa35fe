//! Lists items in pages: all of them, those whose ids have a prefix, or those whose titles match a text.

use super::ItemHandlers;
use crate::listing::{ITEM_LISTING, PAGE_MEMORY_BYTES, PageReader};
use docent_api::operations::Operation;
use docent_gateway::data::list_cursor::ListCursorCodec;
use docent_gateway::routing::router::RetryPolicy;
use docent_gateway::routing::splits::retry_after_splits;
use docent_proto::internal::shard::{
    FindItemsRequest, ShardRequest, ShardResponse, TitleSearchRequest, unexpected_shard_response,
};
use docent_types::item::ItemState;
use docent_types::limits::MAX_ID_BYTES;
use docent_types::listing::{
    DEFAULT_PAGE_LIMIT, MAX_TITLE_QUERY_BYTES, Page, PageRequest, PrefixPage, TitlePage, TitleRank,
};
use docent_types::{Error, Keyspace, Result};
use futures::future::BoxFuture;

impl<'a> ItemHandlers<'a> {
    /// Returns a page of items. Stubs and items that are taken down are included, and deleted items are not.
    ///
    /// # Errors
    /// `Invalid` for a bad limit or cursor; the error of any shard that the page needs.
    pub fn list_items(self, request: PageRequest) -> BoxFuture<'a, Result<Page<ItemState>>> {
        Box::pin(async move {
            let page = self
                .gateway
                .admit(Operation::ListItems, PageReader::new(self.gateway).read_page(ITEM_LISTING, request))
                .await?;
            Ok(self.present_items(page))
        })
    }

    /// Like [`ItemHandlers::list_items`], but returns only the items whose ids start with `prefix`, sorted by id.
    ///
    /// # Errors
    /// `Invalid` for a bad prefix, limit or cursor; the error of any item shard.
    pub fn list_items_with_prefix(
        self,
        prefix: &'a str,
        request: PageRequest,
    ) -> BoxFuture<'a, Result<Page<ItemState>>> {
        Box::pin(async move {
            let work = retry_after_splits(|| self.read_prefix_page(prefix, &request));
            let page = self.gateway.admit(Operation::ListItems, work).await?;
            Ok(self.present_items(page))
        })
    }

    /// Like [`ItemHandlers::list_items`], but returns only the items whose titles match `text`, best match first.
    ///
    /// # Errors
    /// `Invalid` for a bad text, limit or cursor; the error of any item shard.
    pub fn list_items_by_title(self, text: &'a str, request: PageRequest) -> BoxFuture<'a, Result<Page<ItemState>>> {
        Box::pin(async move {
            let work = retry_after_splits(|| self.read_title_page(text, &request));
            let page = self.gateway.admit(Operation::ListItems, work).await?;
            Ok(self.present_items(page))
        })
    }

    fn present_items(self, mut page: Page<ItemState>) -> Page<ItemState> {
        let mut ids = self.gateway.id_translator();
        page.entries.iter_mut().for_each(|state| ids.present_item(&mut state.item));
        page
    }

    async fn read_prefix_page(self, prefix: &str, request: &PageRequest) -> Result<Page<ItemState>> {
        if !(1..=MAX_ID_BYTES).contains(&prefix.len()) {
            let message = format!("prefix must have 1 to {MAX_ID_BYTES} bytes; leave it out to list all items");
            return Err(Error::invalid("prefix", message));
        }
        let budget = request.budget(DEFAULT_PAGE_LIMIT)?;
        let view = self.gateway.metadata_view()?;
        let cursors = ListCursorCodec::new(self.gateway, Operation::ListItems).with_scope(prefix);
        let first_id: String = match &request.cursor {
            Some(cursor) => cursors.decode(cursor)?,
            None => prefix.to_owned(),
        };
        let deadline = self.gateway.write_deadline();
        let reservation = self.gateway.memory_budget().reserve(PAGE_MEMORY_BYTES, deadline).await?;

        // Asking one shard at a time keeps two pages in memory, however many shards there are.
        let mut page = PrefixPage::default();
        for shard in view.shards(Keyspace::Items) {
            let request = ShardRequest::FindItems(FindItemsRequest {
                shard,
                prefix: prefix.to_owned(),
                first_id: first_id.clone(),
                budget,
            });
            match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                ShardResponse::FoundItems(shard_page) => page = page.merge(shard_page, budget),
                _ => return Err(unexpected_shard_response(shard)),
            }
        }
        reservation.hold_until_response_is_sent();
        Ok(Page { entries: page.items, next_cursor: page.next_id.map(|id| cursors.encode(&id)) })
    }

    async fn read_title_page(self, text: &str, request: &PageRequest) -> Result<Page<ItemState>> {
        if !(1..=MAX_TITLE_QUERY_BYTES).contains(&text.len()) {
            let message = format!("title has {} bytes; it must have 1 to {MAX_TITLE_QUERY_BYTES}", text.len());
            return Err(Error::invalid("title", message));
        }
        let budget = request.budget(DEFAULT_PAGE_LIMIT)?;
        let view = self.gateway.metadata_view()?;
        let cursors = ListCursorCodec::new(self.gateway, Operation::ListItems).with_scope("title").with_scope(text);
        let from: Option<TitleRank> = request.cursor.as_ref().map(|cursor| cursors.decode(cursor)).transpose()?;
        let deadline = self.gateway.write_deadline();
        let reservation = self.gateway.memory_budget().reserve(PAGE_MEMORY_BYTES, deadline).await?;

        // Asking one shard at a time also keeps a node from building all of its indexes at once.
        let mut page = TitlePage::default();
        for shard in view.shards(Keyspace::Items) {
            let request = ShardRequest::SearchTitles(TitleSearchRequest {
                shard,
                text: text.to_owned(),
                from: from.clone(),
                budget,
            });
            match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                ShardResponse::TitleMatches(shard_page) => page = page.merge(shard_page, budget),
                _ => return Err(unexpected_shard_response(shard)),
            }
        }
        reservation.hold_until_response_is_sent();
        let entries = page.matches.into_iter().map(|(_, state)| state).collect();
        Ok(Page { entries, next_cursor: page.next.map(|rank| cursors.encode(&rank)) })
    }
}
