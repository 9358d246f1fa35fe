//! The messages with which a gateway reads the users of an item's audience from the user shards.

use super::fingerprints::Fingerprints;
use super::query::EncodedQuery;
use super::shard::ListRequest;
use docent_types::listing::ListPosition;
use docent_types::{ItemId, SlotRange, UserId};
use serde::{Deserialize, Serialize};

/// Asks for the model queries of those users of a page who are eligible for an item's audience.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AudienceScanRequest {
    pub page: ListRequest,
    pub item_id: ItemId,
    /// The model version for which to build the queries.
    pub version: u64,
}

/// The response to an [`AudienceScanRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AudienceScanPage {
    /// The eligible users about whom the model can infer something.
    pub candidates: Vec<AudienceCandidate>,
    /// The number of users that were read, eligible or not.
    pub scanned_users: u64,
    /// Where the scan continues. After a shard's last user, it is the start of the next shard.
    pub next: ListPosition,
    /// The score of the items that the version's searches leave out, if it scores only some items.
    pub default_score: Option<f32>,
}

/// A user with what is needed to score items for them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AudienceCandidate {
    pub user_id: UserId,
    pub query: EncodedQuery,
    /// The items that the user's events hide, grouped by ranges of item slots.
    pub hidden: Vec<(SlotRange, Fingerprints)>,
}
