//! The event types that a new cluster declares. They cover the names that shops, media players and feeds commonly use.

use super::{EventType, FeedbackKind, HidePolicy, INTERACTION, RATING};
use std::collections::BTreeMap;

/// Positive events that do not hide their item, because the user may well want it again.
const ENGAGEMENT_TYPES: [&str; 14] = [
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
/// Additions to a cart. They do not hide their item either.
const CART_TYPES: [&str; 3] = ["add_to_cart", "addtocart", "cart"];

/// The type that says that a user has come to the end of an item.
pub const COMPLETE: &str = "complete";
/// Explicit likes and one-time actions. They hide their item permanently.
const LIKE_TYPES: [&str; 21] = [
    "add_to_wishlist",
    "bookmark",
    COMPLETE,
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
/// Purchases. They hide their item only for a while, because consumables are bought again.
pub(crate) const PURCHASE_TYPES: [&str; 6] = ["buy", "checkout", "order", "purchase", "rent", "transaction"];
/// Days for which a purchased item stays hidden.
const PURCHASE_HIDE_DAYS: u32 = 90;
/// Dislikes, and actions that take back an order.
const NEGATIVE_TYPES: [&str; 11] = [
    "block",
    "cancel",
    "dislike",
    "downvote",
    "hide",
    "not_interested",
    "refund",
    "report",
    "return",
    "skip",
    "thumbs_down",
];
/// Actions that revoke a like.
const REVOKING_TYPES: [&str; 8] = [
    "remove_from_cart",
    "remove_from_wishlist",
    "unbookmark",
    "unfavorite",
    "unfollow",
    "unlike",
    "unsave",
    "unsubscribe",
];
/// Events that record only that an item was shown.
pub(crate) const IMPRESSION_TYPES: [&str; 2] = ["exposure", "impression"];
/// Events whose value is a rating.
const RATING_TYPES: [&str; 2] = [RATING, "review"];
/// The like threshold if no scale is declared. It suits ratings of up to five stars.
const DEFAULT_LIKES_FROM: f32 = 3.5;

/// What the default type `checkout` means in a shop that sends it before the sale.
pub(super) static OPENED_CHECKOUT: EventType = EventType::new(FeedbackKind::Positive, HidePolicy::Never);

/// Returns the default type of a purchase.
pub(super) fn purchase() -> EventType {
    EventType::new(FeedbackKind::Positive, HidePolicy::Days(PURCHASE_HIDE_DAYS))
}

/// Returns the type of a rating without a declared scale.
pub fn rating() -> EventType {
    EventType {
        likes_from: Some(DEFAULT_LIKES_FROM),
        dislikes_below: Some(DEFAULT_LIKES_FROM),
        ..EventType::new(FeedbackKind::Positive, HidePolicy::Always)
    }
}

/// Returns true for the name of a type whose likes say more than that the user has opened an item.
pub(crate) fn states_preference(name: &str) -> bool {
    name != INTERACTION && (LIKE_TYPES.contains(&name) || CART_TYPES.contains(&name) || RATING_TYPES.contains(&name))
}

/// Returns true for the name of a default type that speaks against its item or takes back an order.
pub(super) fn is_dislike(name: &str) -> bool {
    NEGATIVE_TYPES.contains(&name)
}

/// Returns true for the name of a default type that only undoes a like, such as `unfollow` or `remove_from_cart`.
pub(super) fn revokes_like(name: &str) -> bool {
    REVOKING_TYPES.contains(&name)
}

/// Returns all default event types by name.
pub(super) fn types() -> BTreeMap<String, EventType> {
    let groups: [(&[&str], EventType); 8] = [
        (&CART_TYPES, EventType::new(FeedbackKind::Positive, HidePolicy::Never)),
        (&ENGAGEMENT_TYPES, EventType::new(FeedbackKind::Positive, HidePolicy::Never)),
        (&LIKE_TYPES, EventType::new(FeedbackKind::Positive, HidePolicy::Always)),
        (&PURCHASE_TYPES, purchase()),
        (&NEGATIVE_TYPES, EventType::new(FeedbackKind::Negative, HidePolicy::Always)),
        (&REVOKING_TYPES, EventType::new(FeedbackKind::Negative, HidePolicy::Always)),
        (&IMPRESSION_TYPES, EventType::new(FeedbackKind::Impression, HidePolicy::Never)),
        (&RATING_TYPES, rating()),
    ];
    let mut types = BTreeMap::new();
    for (names, event_type) in groups {
        for name in names {
            types.insert((*name).to_owned(), event_type.clone());
        }
    }
    types
}
