//! The lists that begin with a user's own recent events.

use crate::id::{ItemId, UserId};
use crate::list_kind::ListKind;
use serde::{Deserialize, Serialize};

/// The most items of a history that such a list draws from.
pub const MAX_RECENT_ITEMS: usize = 200;

/// Which of a user's items a list begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryList {
    /// The items that the user has opened, however briefly.
    RecentlyViewed,
    /// The items that the user has begun and not finished.
    Continue,
    /// The items that the user likes or has bought. `because_you_viewed` has those that are similar to one of them.
    Liked,
}

impl HistoryList {
    /// Returns the kind of list in the API.
    pub fn kind(self) -> ListKind {
        match self {
            HistoryList::RecentlyViewed => ListKind::RecentlyViewed,
            HistoryList::Continue => ListKind::Continue,
            HistoryList::Liked => ListKind::BecauseYouViewed,
        }
    }
}

/// The subject of a list that begins with a user's own events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistorySubject {
    pub user_id: UserId,
    pub list: HistoryList,
    /// If set, only events of these types add an item.
    pub event_types: Option<Vec<String>>,
}

/// An item of a user's history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecentItem {
    pub item_id: ItemId,
    /// The share of the item that the user had reached when it was last reported, from 0 to 1.
    pub progress: Option<f32>,
}
