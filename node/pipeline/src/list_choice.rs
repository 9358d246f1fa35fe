//! Lets a scenario choose the kind of list.
//!
//! A page sends what it knows: its user, its item and its cart. The request is rewritten into the one that a client
//! would have sent for the chosen kind, so no stage needs to know who chose it.

use crate::basket;
use docent_types::ItemId;
use docent_types::limits::MAX_BASKET_SIZE;
use docent_types::list_kind::{FallbackReason, ListKind, UsedFallback};
use docent_types::query::{BasketEvent, PopularityScope, QuerySubject, RecommendRequest};
use docent_types::rules::BusinessRules;
use docent_types::schema::Schema;

/// What a scenario has decided about the kind of a list. The default leaves it to the request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ListChoice {
    /// The scenario's `list`.
    pub(crate) kind: Option<ListKind>,
    /// Set if the list is the scenario's fallback.
    pub(crate) used_fallback: Option<UsedFallback>,
    /// True if the fallback takes over should the list turn out to be empty.
    pub(crate) can_fall_back: bool,
    /// True if there is nothing to search for: the kind is `none`, or the request lacks what it needs.
    pub(crate) is_empty: bool,
}

impl ListChoice {
    /// Returns true if an unknown item or an unsuitable model gives an empty list and not an error. A page cannot know
    /// what the scenario's kind needs.
    pub(crate) fn tolerates_unknown_subject(self) -> bool {
        self.kind.is_some() || self.used_fallback.is_some() || self.can_fall_back
    }
}

/// Applies the `list` and `fallback` of `options`, and returns the request for the chosen kind. `fallback_reason` is
/// set if an earlier attempt or page has found that the fallback is needed.
pub(crate) fn choose_list(
    sent: &RecommendRequest,
    options: &BusinessRules,
    fallback_reason: Option<FallbackReason>,
    schema: &Schema,
    warnings: &mut Vec<String>,
) -> (RecommendRequest, ListChoice) {
    let page = PageInputs::new(sent, schema);
    let sent_kind = sent.subject.kind().unwrap_or_default();
    let mut kind = options.list.unwrap_or(sent_kind);
    if kind != sent_kind && sent_kind != ListKind::default() {
        warnings.push(format!("the scenario's list {} replaces the requested {}", kind.name(), sent_kind.name()));
    }

    let mut choice = ListChoice { kind: options.list, ..ListChoice::default() };
    if let Some(fallback) = options.fallback
        && kind != ListKind::None
    {
        match fallback_reason.or(page.missing_input(kind)) {
            Some(reason) => {
                kind = fallback;
                choice.used_fallback = Some(UsedFallback { list: fallback, reason });
            }
            // A later page that is empty is merely the end of the list.
            None => choice.can_fall_back = sent.cursor.is_none(),
        }
    }

    let mut request = sent.clone();
    request.viewer = sent.user_id().cloned();
    match page.subject(kind, choice.used_fallback.is_some()) {
        Some(subject) => request.subject = subject,
        None => {
            if kind != ListKind::None {
                let needed = if kind.needs_user() { "user_id or session_id" } else { "item_id or item_ids" };
                warnings.push(format!("the list is empty, because {} needs {needed}", kind.name()));
            }
            choice.is_empty = true;
            // This subject reads nothing about the user or the items.
            request.subject = QuerySubject::Popular(PopularityScope::default());
        }
    }
    if request.subject != sent.subject {
        request.page_item_id = page.viewed_item_id().cloned();
        request.exclude_ids.extend(page.cart);
    }
    (request, choice)
}

/// Returns the category to which a request limits popular, trending or the latest items.
pub(crate) fn requested_category(request: &RecommendRequest) -> Option<&str> {
    match &request.subject {
        QuerySubject::Popular(PopularityScope { category, .. }) | QuerySubject::Latest { category } => {
            category.as_deref()
        }
        _ => None,
    }
}

/// Returns the cart of a request followed by its page's item, whichever kind of list is served for it.
pub(crate) fn page_and_cart(sent: &RecommendRequest, schema: &Schema) -> Vec<ItemId> {
    PageInputs::new(sent, schema).all_item_ids()
}

/// What a request says about its page, whichever kind of list it was written for.
struct PageInputs<'a> {
    sent: &'a RecommendRequest,
    item_id: Option<&'a ItemId>,
    /// The items of the cart, oldest first.
    cart: Vec<ItemId>,
}

impl<'a> PageInputs<'a> {
    fn new(sent: &'a RecommendRequest, schema: &Schema) -> PageInputs<'a> {
        let mut page = PageInputs { sent, item_id: sent.page_item_id.as_ref(), cart: Vec::new() };
        match &sent.subject {
            QuerySubject::Similar(item_id) => page.item_id = Some(item_id),
            QuerySubject::BoughtTogether(cart) => page.cart.clone_from(cart),
            QuerySubject::Basket(events, _) => {
                page.cart = basket::newest_likes(events, schema, MAX_BASKET_SIZE);
                page.cart.reverse();
            }
            QuerySubject::User(_)
            | QuerySubject::BuyAgain(..)
            | QuerySubject::History(_)
            | QuerySubject::Text(_)
            | QuerySubject::Latest { .. }
            | QuerySubject::Popular(_)
            | QuerySubject::Onboarding(_) => {}
        }
        page
    }

    fn viewed_item_id(&self) -> Option<&ItemId> {
        self.item_id.or(self.cart.last())
    }

    /// Returns the cart followed by the page's item, without the oldest entry if they are too many for a basket.
    fn all_item_ids(&self) -> Vec<ItemId> {
        let mut item_ids = self.cart.clone();
        item_ids.extend(self.item_id.filter(|item_id| !self.cart.contains(item_id)).cloned());
        if item_ids.len() > MAX_BASKET_SIZE {
            item_ids.remove(0);
        }
        item_ids
    }

    /// Returns true if the request has a text, and the kind of list can be about one.
    fn takes_text(&self, kind: ListKind) -> bool {
        matches!(self.sent.subject, QuerySubject::Text(_))
            && matches!(kind, ListKind::Recommendations | ListKind::Similar)
    }

    /// Returns what a kind of list needs and the request lacks.
    fn missing_input(&self, kind: ListKind) -> Option<FallbackReason> {
        let has_item = self.viewed_item_id().is_some();
        let has_user = self.sent.user_id().is_some();
        match kind {
            _ if self.takes_text(kind) => None,
            ListKind::Similar | ListKind::BoughtTogether if !has_item => Some(FallbackReason::MissingItem),
            _ if kind.needs_user() && !has_user => Some(FallbackReason::MissingUser),
            ListKind::Recommendations if !has_user && !has_item && self.sent.user_vector.is_none() => {
                Some(FallbackReason::MissingUser)
            }
            _ => None,
        }
    }

    /// Returns the subject of a kind of list, or `None` if it can have no items.
    fn subject(&self, kind: ListKind, is_fallback: bool) -> Option<QuerySubject> {
        match kind {
            _ if self.takes_text(kind) && !is_fallback => Some(self.sent.subject.clone()),
            ListKind::Recommendations => Some(self.personal_subject(is_fallback)),
            ListKind::Similar => self.viewed_item_id().cloned().map(QuerySubject::Similar),
            ListKind::BoughtTogether => {
                self.viewed_item_id().map(|_| QuerySubject::BoughtTogether(self.all_item_ids()))
            }
            _ if kind.needs_user() && self.sent.subject.kind() == Some(kind) => Some(self.sent.subject.clone()),
            ListKind::BuyAgain | ListKind::RecentlyViewed | ListKind::Continue | ListKind::BecauseYouViewed => {
                QuerySubject::for_own_items(kind, self.sent.user_id()?.clone(), None).ok()
            }
            ListKind::Latest => {
                Some(QuerySubject::Latest { category: requested_category(self.sent).map(str::to_owned) })
            }
            ListKind::Popular | ListKind::Trending => Some(QuerySubject::Popular(PopularityScope {
                category: requested_category(self.sent).map(str::to_owned),
                is_trending: kind == ListKind::Trending,
            })),
            ListKind::None => None,
        }
    }

    /// Recommends for the basket, or else for the user, or else for the page's items. A fallback prefers the user,
    /// because the items have just failed to give a list.
    fn personal_subject(&self, is_fallback: bool) -> QuerySubject {
        let has_basket = matches!(&self.sent.subject, QuerySubject::Basket(events, _) if !events.is_empty());
        match self.sent.user_id() {
            Some(user_id) if is_fallback || !has_basket => QuerySubject::User(user_id.clone()),
            _ if has_basket => self.sent.subject.clone(),
            _ => QuerySubject::Basket(self.all_item_ids().into_iter().map(BasketEvent::like).collect(), None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::UserId;

    fn choose(
        sent: &RecommendRequest,
        list: ListKind,
        reason: Option<FallbackReason>,
    ) -> (RecommendRequest, ListChoice) {
        let options =
            BusinessRules { list: Some(list), fallback: Some(ListKind::Recommendations), ..BusinessRules::default() };
        choose_list(sent, &options, reason, &Schema::default(), &mut Vec::new())
    }

    #[test]
    fn each_kind_takes_what_it_needs_from_the_page_and_keeps_its_user() {
        let ann = UserId::new("ann").unwrap();
        let [mug, kettle] = ["mug", "kettle"].map(|id| ItemId::new(id).unwrap());
        let cart = QuerySubject::Basket(vec![BasketEvent::like(mug.clone())], Some(ann.clone()));
        let sent = RecommendRequest { page_item_id: Some(kettle.clone()), ..RecommendRequest::new(cart.clone()) };
        for (kind, subject) in [
            (ListKind::Recommendations, cart),
            (ListKind::Similar, QuerySubject::Similar(kettle.clone())),
            (ListKind::BoughtTogether, QuerySubject::BoughtTogether(vec![mug, kettle])),
            (ListKind::BuyAgain, QuerySubject::BuyAgain(ann.clone(), None)),
            (ListKind::Trending, QuerySubject::Popular(PopularityScope { category: None, is_trending: true })),
        ] {
            let (request, _) = choose(&sent, kind, None);
            assert_eq!(request.subject, subject);
            assert_eq!(request.user_id(), Some(&ann));
        }
        let (fallback, _) = choose(&sent, ListKind::Similar, Some(FallbackReason::UnknownItem));
        assert_eq!(fallback.subject, QuerySubject::User(ann));
    }

    #[test]
    fn the_list_none_never_falls_back_even_with_a_forged_cursor() {
        let sent = RecommendRequest::new(QuerySubject::Basket(Vec::new(), None));
        let (_, choice) = choose(&sent, ListKind::None, Some(FallbackReason::EmptyList));
        assert!(choice.is_empty && !choice.can_fall_back && choice.used_fallback.is_none());
    }
}
