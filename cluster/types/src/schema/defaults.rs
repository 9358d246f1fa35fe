//! The types that a new cluster knows: what shops, players and feeds send.

use super::{EventType, FeedbackKind, HidePolicy, INTERACTION, RATING};
use std::collections::BTreeMap;

/// Somebody looked at it or used it, and may do so again.
const ENGAGEMENT_TYPES: [&str; 17] = [
    "add_to_cart",
    "addtocart",
    "cart",
    "click",
    "comment",
    "detail_view",
    "listen",
    "open",
    "page_view",
    "play",
    "product_view",
    "pv",
    "stream",
    "view",
    "visit",
    "watch",
    "use",
];
/// Somebody said yes, or has done what is done once.
const LIKE_TYPES: [&str; 21] = [
    "add_to_wishlist",
    "bookmark",
    "complete",
    "download",
    "fav",
    "favorite",
    "favourite",
    "follow",
    "install",
    INTERACTION,
    "like",
    "love",
    "read",
    "save",
    "share",
    "star",
    "subscribe",
    "thumbs_up",
    "upvote",
    "want",
    "wishlist",
];
/// Somebody paid. Coffee is bought again.
pub(super) const PURCHASE_TYPES: [&str; 6] = ["buy", "checkout", "order", "purchase", "rent", "transaction"];
/// Days for which a purchased item stays hidden.
const PURCHASE_HIDE_DAYS: u32 = 90;
/// Somebody said no.
const NEGATIVE_TYPES: [&str; 19] = [
    "block",
    "cancel",
    "dislike",
    "downvote",
    "hide",
    "not_interested",
    "refund",
    "remove_from_cart",
    "remove_from_wishlist",
    "report",
    "return",
    "skip",
    "thumbs_down",
    "unbookmark",
    "unfavorite",
    "unfollow",
    "unlike",
    "unsave",
    "unsubscribe",
];
/// Only the shop did something.
const IMPRESSION_TYPES: [&str; 2] = ["exposure", "impression"];
/// Their values are opinions.
const RATING_TYPES: [&str; 2] = [RATING, "review"];
/// The like threshold if no scale is declared: the middle of the upper half of five stars.
const DEFAULT_LIKES_FROM: f32 = 3.5;

/// A rating whose scale nobody declared.
pub fn rating() -> EventType {
    let (likes_from, dislikes_below) = (Some(DEFAULT_LIKES_FROM), Some(DEFAULT_LIKES_FROM));
    EventType { likes_from, dislikes_below, ..EventType::new(FeedbackKind::Positive, HidePolicy::Always) }
}

/// All of them.
pub(super) fn types() -> BTreeMap<String, EventType> {
    let plain = |names: &'static [&'static str], meaning, hides| {
        names.iter().map(move |name| ((*name).to_owned(), EventType::new(meaning, hides)))
    };
    plain(&ENGAGEMENT_TYPES, FeedbackKind::Positive, HidePolicy::Never)
        .chain(plain(&LIKE_TYPES, FeedbackKind::Positive, HidePolicy::Always))
        .chain(plain(&PURCHASE_TYPES, FeedbackKind::Positive, HidePolicy::Days(PURCHASE_HIDE_DAYS)))
        .chain(plain(&NEGATIVE_TYPES, FeedbackKind::Negative, HidePolicy::Always))
        .chain(plain(&IMPRESSION_TYPES, FeedbackKind::Impression, HidePolicy::Never))
        .chain(RATING_TYPES.map(|name| (name.to_owned(), rating())))
        .collect()
}
