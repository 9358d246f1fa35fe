//! Derives from a user's held-out likes the requests on which a comparison judges its candidates, and the items that
//! each list should have had. A user has at most one request of each kind, so that users are independent samples.

use docent_placement::hash::fingerprint;
use docent_types::ItemId;
use docent_types::comparison::{ComparedList, LikeKind};
use docent_types::visit::EventMoment;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// No request fits between two likes that are closer than this. Training also separates simultaneous orders by a few
/// milliseconds, so a history could otherwise contain the likes that it is to predict.
const MIN_REQUEST_GAP_MS: i64 = 1_000;

/// One held-out positive event.
#[derive(Clone, Debug)]
pub struct HeldOutLike {
    /// The id under which the item is trained.
    pub item_id: ItemId,
    pub moment: EventMoment,
    pub is_purchase: bool,
}

/// What a [`TestRequest`] is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestSubject {
    User {
        /// The ascending fingerprints of the items that the user has liked before the request.
        own_items: Vec<u64>,
        /// The time up to which held-out events belong to the history too, if any do.
        held_out_until_ms: Option<i64>,
    },
    Item(ItemId),
}

/// A request with its ground truth.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestRequest {
    pub list: ComparedList,
    /// Unix milliseconds.
    pub time_ms: i64,
    pub subject: RequestSubject,
    discoveries: Vec<ItemId>,
    repeats: Vec<ItemId>,
}

impl TestRequest {
    fn new<'a>(
        list: ComparedList,
        time_ms: i64,
        subject: RequestSubject,
        wanted: impl Iterator<Item = &'a HeldOutLike>,
        own_items: &BTreeSet<u64>,
    ) -> TestRequest {
        let items = BTreeSet::from_iter(wanted.map(|like| like.item_id.clone()));
        let (repeats, discoveries) = items.into_iter().partition(|id| own_items.contains(&fingerprint(id.as_str())));
        TestRequest { list, time_ms, subject, discoveries, repeats }
    }

    /// Returns the sorted items of one kind that the list should have.
    pub fn wanted(&self, likes: LikeKind) -> &[ItemId] {
        match likes {
            LikeKind::Discoveries => &self.discoveries,
            LikeKind::Repeats => &self.repeats,
        }
    }
}

/// One user's likes on both sides of a split.
pub struct SplitLikes {
    /// The fingerprints of the items that candidates are trained on.
    trained_items: BTreeSet<u64>,
    newest_trained_ms: i64,
    /// Oldest first.
    held_out: Vec<HeldOutLike>,
}

impl SplitLikes {
    /// `trained` has the fingerprint of each item before the split, with the time of its newest like. `seed` is a hash
    /// of the user. It orders simultaneous likes, so that the order of ids is not mistaken for a sequence.
    pub fn new(trained: &[(u64, i64)], mut held_out: Vec<HeldOutLike>, seed: u64) -> SplitLikes {
        held_out.sort_by_cached_key(|like| (like.moment.time_ms, fingerprint(like.item_id.as_str()) ^ seed));
        SplitLikes {
            trained_items: trained.iter().map(|(item, _)| *item).collect(),
            newest_trained_ms: trained.iter().map(|(_, time_ms)| *time_ms).max().unwrap_or(i64::MIN),
            held_out,
        }
    }

    /// Returns the user's requests. A split that is not by time tears visits apart, so it has only a personal list.
    pub fn test_requests(&self, is_split_by_time: bool) -> Vec<TestRequest> {
        let mut requests = Vec::from_iter(self.personal_request());
        if is_split_by_time {
            let visits = Vec::from_iter(self.held_out.chunk_by(|a, b| !b.moment.starts_visit_after(a.moment)));
            requests.extend(visits.iter().find_map(|visit| self.request_within(visit)));
            for list in [ComparedList::Similar, ComparedList::BoughtTogether] {
                requests.extend(visits.iter().find_map(|visit| self.item_request(list, visit)));
            }
        }
        requests
    }

    fn own_items_before(&self, time_ms: i64) -> BTreeSet<u64> {
        let earlier = self.held_out.iter().take_while(|like| like.moment.time_ms < time_ms);
        let mut items = self.trained_items.clone();
        items.extend(earlier.map(|like| fingerprint(like.item_id.as_str())));
        items
    }

    fn personal_request(&self) -> Option<TestRequest> {
        if self.trained_items.is_empty() {
            return None;
        }
        let time_ms = self.held_out.first()?.moment.time_ms.max(self.newest_trained_ms);
        let own_items = self.trained_items.iter().copied().collect();
        let subject = RequestSubject::User { own_items, held_out_until_ms: None };
        let list = ComparedList::Recommendations;
        Some(TestRequest::new(list, time_ms, subject, self.held_out.iter(), &self.trained_items))
    }

    /// Returns the request at the pause that is nearest to the middle of a visit.
    fn request_within(&self, visit: &[HeldOutLike]) -> Option<TestRequest> {
        let time_at = |index: usize| visit[index].moment.time_ms;
        let pauses = (1..visit.len()).filter(|index| time_at(*index) - time_at(index - 1) >= MIN_REQUEST_GAP_MS);
        let next = pauses.min_by_key(|index| index.abs_diff(visit.len() / 2))?;
        let own_items = self.own_items_before(time_at(next));
        let subject = RequestSubject::User {
            own_items: own_items.iter().copied().collect(),
            held_out_until_ms: Some(time_at(next - 1)),
        };
        Some(TestRequest::new(ComparedList::WithinVisit, time_at(next), subject, visit[next..].iter(), &own_items))
    }

    /// Returns the request for the first of a visit's purchases, or of its other likes, if it has several items.
    fn item_request(&self, list: ComparedList, visit: &[HeldOutLike]) -> Option<TestRequest> {
        let mut likes = visit.iter().filter(|like| like.is_purchase == (list == ComparedList::BoughtTogether));
        let first = likes.next()?;
        let mut others = likes.filter(|like| like.item_id != first.item_id).peekable();
        others.peek()?;
        // The views that lead to a purchase do not make it a repeat.
        let own_items = self.own_items_before(visit[0].moment.time_ms);
        let subject = RequestSubject::Item(first.item_id.clone());
        Some(TestRequest::new(list, first.moment.time_ms, subject, others, &own_items))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn like(item: &str, minute: i64, is_purchase: bool) -> HeldOutLike {
        let moment = EventMoment { time_ms: minute * 60_000, session: 0 };
        HeldOutLike { item_id: ItemId::new(item).unwrap(), moment, is_purchase }
    }

    fn describe(requests: &[TestRequest]) -> Vec<String> {
        let join = |ids: &[ItemId]| Vec::from_iter(ids.iter().map(ItemId::as_str)).join("");
        let describe = |request: &TestRequest| {
            format!("{} new {} again {}", request.list.name(), join(&request.discoveries), join(&request.repeats))
        };
        requests.iter().map(describe).collect()
    }

    #[test]
    fn each_list_wants_only_what_follows_its_request() {
        let held_out = vec![like("x", 0, false), like("b", 100, false), like("a", 101, false), like("x", 102, false)];
        let order = vec![like("c", 103, true), like("b", 104, true)];
        let likes = SplitLikes::new(&[(fingerprint("a"), -1)], [order, held_out].concat(), 0);
        let requests = likes.test_requests(true);
        let expected = [
            "recommendations new bcx again a",
            "within_visit new c again bx",
            "similar new  again ax",
            "bought_together new b again ",
        ];
        assert_eq!(describe(&requests), expected);
        assert!(matches!(requests[1].subject, RequestSubject::User { held_out_until_ms: Some(6_060_000), .. }));
        assert_eq!(describe(&likes.test_requests(false)), expected[..1]);
    }

    #[test]
    fn a_new_users_single_order_has_no_personal_request() {
        let likes = SplitLikes::new(&[], vec![like("a", 5, true), like("b", 5, true)], 0);
        let lists = Vec::from_iter(likes.test_requests(true).iter().map(|request| request.list));
        assert_eq!(lists, [ComparedList::BoughtTogether]);
    }
}
