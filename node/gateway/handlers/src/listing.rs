//! Lists items and users in pages, in the order that [`docent_types::listing`] defines.
//!
//! A page is read from the leader of the shard that owns the cursor's slot, and continues on the following shards until
//! it is full. No node keeps any state between pages. An item or user that exists throughout a listing appears exactly
//! once, because its place in the order never changes.
//!
//! A listing by prefix or by title has another order, so each of its pages is merged from all shards.

use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::data::list_cursor::ListCursorCodec;
use docent_gateway::routing::router::RetryPolicy;
use docent_proto::internal::shard::{ListRequest, ShardRequest, ShardResponse, unexpected_shard_response};
use docent_types::item::ItemState;
use docent_types::listing::{
    DEFAULT_PAGE_LIMIT, ListPosition, PAGE_BYTES, Page, PageRequest, ShardPage, UserEventSample,
};
use docent_types::user::User;
use docent_types::{Keyspace, Result, SLOTS};
use serde::Serialize;

/// The memory that is reserved for a page, which is held once decoded and once encoded for the client.
pub(crate) const PAGE_MEMORY_BYTES: usize = 2 * PAGE_BYTES;

/// What differs between the kinds of listings.
pub(crate) struct ShardListing<T> {
    operation: Operation,
    keyspace: Keyspace,
    build_request: fn(ListRequest) -> ShardRequest,
    extract_page: fn(ShardResponse) -> Option<ShardPage<T>>,
}

pub(crate) const ITEM_LISTING: ShardListing<ItemState> = ShardListing {
    operation: Operation::ListItems,
    keyspace: Keyspace::Items,
    build_request: ShardRequest::ListItems,
    extract_page: |response| match response {
        ShardResponse::ItemPage(page) => Some(page),
        _ => None,
    },
};

pub(crate) const USER_LISTING: ShardListing<User> = ShardListing {
    operation: Operation::ListUsers,
    keyspace: Keyspace::Users,
    build_request: ShardRequest::ListUsers,
    extract_page: |response| match response {
        ShardResponse::UserPage(page) => Some(page),
        _ => None,
    },
};

pub(crate) const EVENT_SAMPLE_LISTING: ShardListing<UserEventSample> = ShardListing {
    operation: Operation::GetDataQuality,
    keyspace: Keyspace::Users,
    build_request: ShardRequest::SampleEvents,
    extract_page: |response| match response {
        ShardResponse::EventSamples(page) => Some(page),
        _ => None,
    },
};

/// Reads one page of a listing.
#[derive(Clone, Copy)]
pub(crate) struct PageReader<'a> {
    gateway: &'a Gateway,
}

impl<'a> PageReader<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub(crate) fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    pub(crate) async fn read_page<T: Serialize>(
        self,
        listing: ShardListing<T>,
        request: PageRequest,
    ) -> Result<Page<T>> {
        let mut budget = request.budget(DEFAULT_PAGE_LIMIT)?;
        let view = self.gateway.metadata_view()?;
        let cursors = ListCursorCodec::new(self.gateway, listing.operation);
        let mut position = match &request.cursor {
            Some(cursor) => cursors.decode(cursor)?,
            None => ListPosition::start_of_slot(0),
        };
        // The deadline of writes is long enough to wait for an election.
        let deadline = self.gateway.write_deadline();
        let reservation = self.gateway.memory_budget().reserve(PAGE_MEMORY_BYTES, deadline).await?;

        let mut page = Page { entries: Vec::new(), next_cursor: None };
        // If a page fills up exactly at the end of a shard, the next shard is still queried to learn whether this page
        // is the last.
        while position.slot.0 < SLOTS {
            let shard = view.shard_for_slot(listing.keyspace, position.slot)?;
            let request = (listing.build_request)(ListRequest { shard, from: position, budget });
            let response = self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await?;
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
