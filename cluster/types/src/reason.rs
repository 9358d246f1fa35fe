//! The main reason for an item's place in a list, in a form that a page can show.

use crate::id::ItemId;
use serde::{Deserialize, Serialize};

/// Why an item is in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MainReason {
    pub kind: ReasonKind,
    /// An English phrase for the person who sees the list.
    pub text: String,
    /// The items that the text names, at most two. They are the first of the row's `reasons`.
    pub item_ids: Vec<ItemId>,
    /// For [`ReasonKind::SameAttribute`], the name of the attribute.
    pub attribute: Option<String>,
    /// The attribute value or the category that the two items share.
    pub value: Option<String>,
}

impl MainReason {
    /// Creates a reason that names no item.
    pub fn new(kind: ReasonKind) -> MainReason {
        MainReason { kind, text: kind.text().to_owned(), item_ids: Vec::new(), attribute: None, value: None }
    }
}

macro_rules! reason_kinds {
    ($($variant:ident: $name:literal, $text:literal;)+) => {
        /// The kind of a [`MainReason`]. docs/reference/lists.md says when each is given.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum ReasonKind {
            $(#[serde(rename = $name)] $variant,)+
        }

        impl ReasonKind {
            /// Returns the kind's name in the API.
            pub fn name(self) -> &'static str {
                match self {
                    $(ReasonKind::$variant => $name,)+
                }
            }

            /// Returns the text of a reason that names no item.
            fn text(self) -> &'static str {
                match self {
                    $(ReasonKind::$variant => $text,)+
                }
            }
        }
    };
}

reason_kinds! {
    BoughtBefore: "bought_before", "Bought before";
    SeenBefore: "seen_before", "Seen before";
    BoughtWith: "bought_with", "Bought together";
    SameAttribute: "same_attribute", "Same attribute";
    SameCategory: "same_category", "Same category";
    History: "history", "Because of your history";
    Similar: "similar", "Similar to this item";
    Trending: "trending", "Trending";
    Nearby: "nearby", "Near you";
    Profile: "profile", "Fits your profile";
    Context: "context", "Often chosen in this situation";
    New: "new", "New";
    Popular: "popular", "Popular";
    Pinned: "pinned", "Featured";
    Discovery: "discovery", "Something to discover";
    Unspecific: "none", "No specific reason";
    Text: "text", "Matches your words";
}
