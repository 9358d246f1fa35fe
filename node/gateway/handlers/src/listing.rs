//! Lists items and users in pages, in the order that [`docent_types::listing`] defines.
//!
//! A page is read from the leader of the shard that owns the cursor's slot, and continues on the following shards until
//! it is full. No node keeps any state between pages. An item or user that exists throughout a listing appears exactly
//! once, because its place in the order never changes.
//!
//! A listing by prefix is sorted by id instead, so each of its pages is merged from all shards.

use crate::gateway::Gateway;
use crate::list_cursor::ListCursorCodec;
use crate::routing::router::{RetryPolicy, unexpected_shard_response};
use crate::routing::splits::retry_after_splits;
use docent_api::operations::Operation;
use docent_proto::internal::shard::{FindItemsRequest, ListRequest, ShardRequest, ShardResponse};
use docent_types::item::ItemState;
use docent_types::limits::MAX_ID_BYTES;
use docent_types::listing::{
    DEFAULT_PAGE_LIMIT, ListPosition, PAGE_BYTES, Page, PageRequest, PrefixPage, ShardPage, UserEventSample,
};
use docent_types::user::User;
use docent_types::{Error, Keyspace, Result, SLOTS};
use serde::Serialize;

/// The memory that is reserved for a page, which is held once decoded and once encoded for the client.
const PAGE_MEMORY_BYTES: usize = 2 * PAGE_BYTES;

/// What differs between the kinds of listings.
pub(super) struct ShardListing<T> {
    operation: Operation,
    keyspace: Keyspace,
    build_request: fn(ListRequest) -> ShardRequest,
    extract_page: fn(ShardResponse) -> Option<ShardPage<T>>,
}

pub(super) const ITEM_LISTING: ShardListing<ItemState> = ShardListing {
    operation: Operation::ListItems,
    keyspace: Keyspace::Items,
    build_request: ShardRequest::ListItems,
    extract_page: |response| match response {
        ShardResponse::ItemPage(page) => Some(page),
        _ => None,
    },
};

const USER_LISTING: ShardListing<User> = ShardListing {
    operation: Operation::ListUsers,
    keyspace: Keyspace::Users,
    build_request: ShardRequest::ListUsers,
    extract_page: |response| match response {
        ShardResponse::UserPage(page) => Some(page),
        _ => None,
    },
};

pub(super) const EVENT_SAMPLE_LISTING: ShardListing<UserEventSample> = ShardListing {
    operation: Operation::GetDataQuality,
    keyspace: Keyspace::Users,
    build_request: ShardRequest::SampleEvents,
    extract_page: |response| match response {
        ShardResponse::EventSamples(page) => Some(page),
        _ => None,
    },
};

impl Gateway {
    /// Returns a page of items. Stubs and items that are taken down are included, and deleted items are not.
    ///
    /// # Errors
    /// `Invalid` for a bad limit or cursor; the error of any shard that the page needs.
    pub async fn list_items(&self, request: PageRequest) -> Result<Page<ItemState>> {
        let page = self.admit(Operation::ListItems, self.read_page(ITEM_LISTING, request)).await?;
        Ok(self.present_items(page))
    }

    /// Like [`Gateway::list_items`], but returns only the items whose ids start with `prefix`, sorted by id.
    ///
    /// # Errors
    /// `Invalid` for a bad prefix, limit or cursor; the error of any item shard.
    pub async fn list_items_with_prefix(&self, prefix: &str, request: PageRequest) -> Result<Page<ItemState>> {
        let work = retry_after_splits(|| self.read_prefix_page(prefix, &request));
        let page = self.admit(Operation::ListItems, work).await?;
        Ok(self.present_items(page))
    }

    fn present_items(&self, mut page: Page<ItemState>) -> Page<ItemState> {
        let mut ids = self.id_translator();
        page.entries.iter_mut().for_each(|state| ids.present_item(&mut state.item));
        page
    }

    async fn read_prefix_page(&self, prefix: &str, request: &PageRequest) -> Result<Page<ItemState>> {
        if !(1..=MAX_ID_BYTES).contains(&prefix.len()) {
            let message = format!("prefix must have 1 to {MAX_ID_BYTES} bytes; leave it out to list all items");
            return Err(Error::invalid("prefix", message));
        }
        let budget = request.budget(DEFAULT_PAGE_LIMIT)?;
        let view = self.metadata_view()?;
        let cursors = ListCursorCodec::new(self, Operation::ListItems).with_scope(prefix);
        let first_id: String = match &request.cursor {
            Some(cursor) => cursors.decode(cursor)?,
            None => prefix.to_owned(),
        };
        let deadline = self.write_deadline();
        let reservation = self.inner.memory_budget.reserve(PAGE_MEMORY_BYTES, deadline).await?;

        // Asking one shard at a time keeps two pages in memory, however many shards there are.
        let mut page = PrefixPage::default();
        for shard in view.shards(Keyspace::Items) {
            let request = ShardRequest::FindItems(FindItemsRequest {
                shard,
                tenant: self.tenant(),
                prefix: prefix.to_owned(),
                first_id: first_id.clone(),
                budget,
            });
            match self.inner.router.call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                ShardResponse::FoundItems(shard_page) => page = page.merge(shard_page, budget),
                _ => return Err(unexpected_shard_response(shard)),
            }
        }
        reservation.hold_until_response_is_sent();
        Ok(Page { entries: page.items, next_cursor: page.next_id.map(|id| cursors.encode(&id)) })
    }

    /// Returns a page of users. Erased users and aliases are not included.
    ///
    /// # Errors
    /// The same as [`Gateway::list_items`].
    pub async fn list_users(&self, request: PageRequest) -> Result<Page<User>> {
        let page = self.admit(Operation::ListUsers, self.read_page(USER_LISTING, request)).await?;
        Ok(Page { entries: self.id_translator().present_users(page.entries)?, ..page })
    }

    pub(super) async fn read_page<T: Serialize>(
        &self,
        listing: ShardListing<T>,
        request: PageRequest,
    ) -> Result<Page<T>> {
        let mut budget = request.budget(DEFAULT_PAGE_LIMIT)?;
        let view = self.metadata_view()?;
        let cursors = ListCursorCodec::new(self, listing.operation);
        let mut position = match &request.cursor {
            Some(cursor) => cursors.decode(cursor)?,
            None => ListPosition::start_of_slot(0),
        };
        // The deadline of writes is long enough to wait for an election.
        let deadline = self.write_deadline();
        let reservation = self.inner.memory_budget.reserve(PAGE_MEMORY_BYTES, deadline).await?;

        let mut page = Page { entries: Vec::new(), next_cursor: None };
        // If a page fills up exactly at the end of a shard, the next shard is still queried to learn whether this page
        // is the last.
        while position.slot.0 < SLOTS {
            let shard = view.shard_for_slot(listing.keyspace, position.slot)?;
            let request = (listing.build_request)(ListRequest { shard, tenant: self.tenant(), from: position, budget });
            let response = self.inner.router.call_leader(shard, &request, RetryPolicy::Read, deadline).await?;
            let shard_page = (listing.extract_page)(response).ok_or_else(|| unexpected_shard_response(shard))?;
            for entry in shard_page.entries {
                budget.charge(&entry);
                page.entries.push(entry);
            }
            position = shard_page.next;
            if shard_page.is_full {
                page.next_cursor = Some(cursors.encode(&position));
                break;
            }
        }
        reservation.hold_until_response_is_sent();
        Ok(page)
    }
}
