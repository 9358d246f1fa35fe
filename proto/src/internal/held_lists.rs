//! The request to store lists that wait in a node's memory. The response has an empty body.

use docent_types::{CollectionId, UserId};
use serde::{Deserialize, Serialize};

/// A stored event's claim that a list was served to its user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListReference {
    /// The user under whom the event was stored. The list is stored only if it was served to this user.
    pub user_id: UserId,
    /// The fingerprint of the event's recommendation id.
    pub list_fingerprint: u64,
}

/// Asks a node to store those of the lists that it still holds for these users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreHeldListsRequest {
    pub collection: CollectionId,
    /// True if browsers sent the events, so that their limits apply.
    pub is_from_browser: bool,
    pub references: Vec<ListReference>,
}
