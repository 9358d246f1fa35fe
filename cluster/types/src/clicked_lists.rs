//! What training knows about the lists from which a user chose their likes. None of it is stored.

use crate::context::EncodedContext;
use std::sync::Arc;

/// The lists and likes of one user. Products take the place of their variants.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TrainingExposure {
    /// Newest first.
    pub lists: Vec<ClickedList>,
    /// The likes that came from a list, even if its other items are unknown. An item may occur more than once.
    pub likes: Vec<ListedLike>,
}

/// A list of which the user liked some items, but not all. It is known from impressions or a stored recommendation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClickedList {
    /// When it was shown, in Unix milliseconds.
    pub time_ms: i64,
    /// The context of the stored recommendation, or else that of the first impression.
    pub context: EncodedContext,
    /// Distinct items.
    pub items: Vec<ListedItem>,
}

/// One item of a [`ClickedList`].
#[derive(Clone, Debug, PartialEq)]
pub struct ListedItem {
    pub item_id: Arc<str>,
    /// Counted from 1. An unknown position counts as the first.
    pub position: u32,
    pub is_clicked: bool,
}

/// A like that has a position or a recommendation id, or that followed an impression.
#[derive(Clone, Debug, PartialEq)]
pub struct ListedLike {
    pub item_id: Arc<str>,
    /// True if the list was one of Docent's.
    pub is_recommended: bool,
}
