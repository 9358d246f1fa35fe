//! Decides which stored orders with the number of an incoming one are that order, and who owns it.
//!
//! Numbers repeat across stores and customers, and joining two orders would lose one. In doubt they stay apart.

use super::{OrderClaim, Ownership};
use docent_types::UserId;
use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::event::Event;
use docent_types::guest::SEPARATE_GUEST_PREFIX;
use docent_types::id::SESSION_USER_PREFIX;
use docent_types::order_owner::OrderHolder;
use std::collections::BTreeMap;

const DAY_S: u64 = 86_400;
/// The offsets of all time zones are multiples of this.
const ZONE_OFFSET_STEP_S: u64 = 15 * 60;

/// How much an id says about a person, from least to most. An order never moves to a lesser kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OwnerKind {
    Guest,
    /// A guest whose order is under `session:order:NUMBER`, because a session already has the id `session:NUMBER`.
    SeparateGuest,
    Visitor,
    Customer,
}

impl OwnerKind {
    pub(super) fn from_plain_id(user_id: &str) -> OwnerKind {
        if user_id.starts_with(SEPARATE_GUEST_PREFIX) {
            OwnerKind::SeparateGuest
        } else if user_id.starts_with(SESSION_USER_PREFIX) {
            OwnerKind::Guest
        } else if user_id.starts_with(VISITOR_ID_PREFIX) {
            OwnerKind::Visitor
        } else {
            OwnerKind::Customer
        }
    }
}

/// How well the times of two readings agree, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TimeMatch {
    Differs,
    /// Both have the same date, or no time at all.
    Day,
    /// They differ by the offset of a zone, or only one is a date.
    Converted,
    Second,
}

impl TimeMatch {
    /// The times are in seconds since 1970. Midnight stands for a date.
    fn of(a_s: u64, b_s: u64) -> TimeMatch {
        let distance_s = a_s.abs_diff(b_s);
        match (a_s.is_multiple_of(DAY_S), b_s.is_multiple_of(DAY_S)) {
            (true, true) if distance_s == 0 => TimeMatch::Day,
            (true, true) => TimeMatch::Differs,
            (false, false) if distance_s == 0 => TimeMatch::Second,
            (false, false) if distance_s >= DAY_S || !distance_s.is_multiple_of(ZONE_OFFSET_STEP_S) => {
                TimeMatch::Differs
            }
            _ => TimeMatch::Converted,
        }
    }
}

/// Stored events with the number of an incoming order.
pub(super) struct OrderCopy<'a> {
    pub(super) user_id: &'a UserId,
    pub(super) owner_kind: OwnerKind,
    pub(super) events: Vec<&'a Event>,
    /// True for a backend's report, which has neither the ids nor the exact time of the order's lines.
    pub(super) is_report: bool,
    pub(super) ordered_s: u64,
}

/// An erased order with the number of an incoming one.
pub(super) struct OrderErasure {
    pub(super) holder: OrderHolder,
    pub(super) has_event: bool,
    pub(super) lists_all_events: bool,
    pub(super) is_report: bool,
    pub(super) ordered_s: u64,
}

/// What is known about the number of one incoming order.
pub(super) struct OwnerQuestion<'a> {
    pub(super) claim: &'a OrderClaim<'a>,
    pub(super) owner_kind: OwnerKind,
    /// False for a connector, which sends later states of an order under the same import.
    pub(super) is_from_file: bool,
    /// They include the copy of the claim's own user, if there is one.
    pub(super) copies: Vec<OrderCopy<'a>>,
    pub(super) erasures: Vec<OrderErasure>,
}

impl<'a> OwnerQuestion<'a> {
    /// Returns the owner, and the order's stored events that other users must give up.
    pub(super) fn decide(&self) -> (Ownership, Vec<&'a Event>) {
        let claimant = self.claim.owner;
        let mut copies = Vec::from_iter(self.copies.iter().filter(|copy| self.is_same_order(copy)));
        // The directory also names former owners. Their erasure does not concern a line that a customer has now.
        let has_moved_on =
            copies.iter().any(|copy| copy.owner_kind == OwnerKind::Customer && self.has_first_line(copy));
        let erasures = self.erasures.iter().filter(|erasure| self.is_covered_by(erasure, !copies.is_empty()));
        let erased_holders = Vec::from_iter(erasures.map(|erasure| erasure.holder));

        let ownership = if !has_moved_on && !erased_holders.is_empty() {
            copies.retain(|copy| copy.owner_kind != OwnerKind::Customer);
            Ownership::Erased(erased_holders)
        } else if self.claim.lookback_s.is_some() {
            let latest = copies.drain(..).max_by_key(|copy| (copy.user_id == claimant, copy.ordered_s));
            let other = latest.filter(|copy| copy.user_id != claimant);
            other.map_or(Ownership::Stays, |copy| Ownership::Other(copy.user_id.clone()))
        } else if let Some(better) = self.find_better_owner(&copies) {
            // This claim may have given a copy back to a user whose own writer had moved it on, and has finished.
            let joins_rivals = self.claim.is_written && better.owner_kind == self.owner_kind;
            copies.retain(|copy| {
                let is_rival = joins_rivals && copy.user_id != better.user_id;
                copy.user_id == claimant || copy.owner_kind < better.owner_kind || is_rival
            });
            Ownership::Other(better.user_id.clone())
        } else {
            copies.retain(|copy| copy.user_id != claimant);
            if copies.is_empty() { Ownership::Stays } else { Ownership::Moved }
        };
        (ownership, copies.into_iter().flat_map(|copy| copy.events.iter().copied()).collect())
    }

    /// Returns the copy whose owner is better known than the incoming one, or as well known and more recent.
    fn find_better_owner<'c>(&self, copies: &[&'c OrderCopy<'a>]) -> Option<&'c OrderCopy<'a>> {
        let claim = self.claim;
        let has_own_copy = copies.iter().any(|copy| copy.user_id == claim.owner);
        let better = copies.iter().copied().filter(|copy| {
            let is_newer = match changed_ms(copy).zip(claim.changed_ms) {
                Some((stored_ms, stated_ms)) if stored_ms != stated_ms => stored_ms > stated_ms,
                // Of two concurrent writes either is the last, but both writers must choose the same one.
                _ => claim.is_written && (!has_own_copy || copy.user_id > claim.owner),
            };
            let is_better = copy.owner_kind > self.owner_kind || (copy.owner_kind == self.owner_kind && is_newer);
            is_better && copy.user_id != claim.owner
        });
        better.max_by_key(|copy| (copy.owner_kind, self.has_first_line(copy), changed_ms(copy), copy.user_id))
    }

    fn has_first_line(&self, copy: &OrderCopy<'_>) -> bool {
        self.claim.lines.first().is_some_and(|line| copy.events.iter().any(|event| event.event_id == *line.event_id))
    }

    fn is_same_order(&self, copy: &OrderCopy<'_>) -> bool {
        let claim = self.claim;
        if copy.user_id == claim.owner {
            return true;
        }
        let time = TimeMatch::of(claim.order.ordered_s, copy.ordered_s);
        let items_by_id = BTreeMap::from_iter(copy.events.iter().map(|event| (&event.event_id, &event.item_id)));
        let mut items = Vec::from_iter(items_by_id.values().copied());
        items.sort_unstable();
        let shares_item =
            claim.lines.iter().any(|line| line.item_id.is_some_and(|id| items.binary_search(&id).is_ok()));
        let shares_id = claim.lines.iter().any(|line| items_by_id.contains_key(line.event_id));
        let shares_line = claim.lines.iter().any(|line| {
            // The stored line has kept the item of a product that was deleted since.
            let is_item = |item_id| line.item_id.map_or(time == TimeMatch::Second, |own_id| own_id == item_id);
            items_by_id.get(line.event_id).copied().is_some_and(is_item)
        });
        let has_same_source = copy
            .events
            .iter()
            .any(|event| event.import == claim.import || event.imports().any(|number| Some(number) == claim.import));
        let is_in_same_file = self.is_from_file && has_same_source;

        if copy.owner_kind == self.owner_kind {
            // Where each customer's numbers count from 1, many share a number and a date. A file lists them together.
            let has_date = time == TimeMatch::Day && self.is_from_file && claim.order.ordered_s > 0;
            return claim.replaces && (time == TimeMatch::Second || has_date) && shares_line && !is_in_same_file;
        }
        if claim.lookback_s.is_some() {
            return shares_item || claim.replaces || claim.lines.iter().all(|line| line.item_id.is_none());
        }
        if claim.order.is_report || copy.is_report {
            return shares_item || time == TimeMatch::Second;
        }
        if is_in_same_file {
            return claim.order.ordered_s == copy.ordered_s && shares_line && claim.changed_ms != changed_ms(copy);
        }
        // A line changes its item when it is exchanged or its product is deleted, and its id with the source.
        match time {
            TimeMatch::Differs => false,
            TimeMatch::Day => shares_line,
            TimeMatch::Converted => shares_line || (shares_item && !has_same_source),
            TimeMatch::Second => shares_id || !has_same_source,
        }
    }

    /// A mark has no items to compare, so an order that `is_stored` is covered only if the mark lists its line.
    fn is_covered_by(&self, erasure: &OrderErasure, is_stored: bool) -> bool {
        let claim = self.claim;
        let time = TimeMatch::of(claim.order.ordered_s, erasure.ordered_s);
        if self.owner_kind == OwnerKind::Customer {
            let may_have_event = erasure.has_event || !erasure.lists_all_events;
            return claim.replaces && time == TimeMatch::Second && may_have_event && !is_stored;
        }
        let is_reported = claim.order.is_report != erasure.is_report || claim.lookback_s.is_some();
        (erasure.has_event && time != TimeMatch::Differs) || (!is_stored && (time > TimeMatch::Day || is_reported))
    }
}

fn changed_ms(copy: &OrderCopy<'_>) -> Option<i64> {
    copy.events.iter().filter_map(|event| event.order()?.changed_ms()).max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::event::EventKind;
    use docent_types::experiment::ORDER_ID_KEY;
    use docent_types::order_line::Revision;
    use docent_types::{EventId, ItemId, Slot};

    const GUEST: &str = "session:1";
    const VISITOR: &str = "publishable:v";

    fn line(user: &str, id: &str, revision: &str) -> Event {
        let (event_id, user_id) = (EventId::new(id).unwrap(), UserId::new(user).unwrap());
        let mut event = Event::new(event_id, user_id, ItemId::new("mug").unwrap(), "purchase".into(), 7_000);
        event.kind.change_order(|line| line.revision = Some(revision.parse().map_or(Revision::Unknown, Revision::At)));
        Event { value: Some(5.0), session_id: Some("1".into()), ..event }
    }

    fn report(user: &str, event_type: &str, timestamp_ms: i64) -> Event {
        let context = [(ORDER_ID_KEY.to_owned(), "1".to_owned())].into();
        Event { timestamp_ms, event_type: event_type.into(), kind: EventKind::Action, context, ..line(user, "r", "") }
    }

    /// Returns the owner, followed by the users who give up their copy.
    fn decide(incoming: &Event, stored: &[Event], erasure: Option<OrderErasure>) -> Vec<String> {
        decide_claim(&OrderClaim::from_event(incoming, true).unwrap(), stored, erasure)
    }

    fn decide_claim(claim: &OrderClaim<'_>, stored: &[Event], erasure: Option<OrderErasure>) -> Vec<String> {
        let copies = stored.iter().map(|event| OrderCopy {
            user_id: &event.user_id,
            owner_kind: OwnerKind::from_plain_id(event.user_id.as_str()),
            events: vec![event],
            is_report: !event.is_line_state(),
            ordered_s: event.timestamp_ms as u64 / 1_000,
        });
        let question = OwnerQuestion {
            claim,
            owner_kind: OwnerKind::from_plain_id(claim.owner.as_str()),
            is_from_file: claim.import.is_some(),
            copies: copies.collect(),
            erasures: Vec::from_iter(erasure),
        };
        let (ownership, displaced) = question.decide();
        let owner = match ownership {
            Ownership::Stays | Ownership::Moved => claim.owner.to_string(),
            Ownership::Other(owner) => owner.to_string(),
            Ownership::Erased(_) => "erased".to_owned(),
        };
        [owner].into_iter().chain(displaced.into_iter().map(|event| event.user_id.to_string())).collect()
    }

    #[test]
    fn an_order_follows_a_newer_owner_unless_less_is_known_of_them() {
        assert_eq!(decide(&line("ada", "a", ""), &[line(GUEST, "a", "")], None), ["ada", GUEST]);
        assert_eq!(decide(&line("ben", "a", "2"), &[line("ada", "a", "1")], None), ["ben", "ada"]);
        assert_eq!(decide(&line("ada", "a", "1"), &[line("ben", "a", "2")], None), ["ben"]);
        assert_eq!(decide(&line(VISITOR, "a", "2"), &[line("ada", "a", "1")], None), ["ada"]);
        let report = report(VISITOR, "purchase", 9_000);
        assert_eq!(decide(&report, &[line(GUEST, "a", "")], None), [VISITOR, GUEST]);
        assert_eq!(decide(&line(GUEST, "a", ""), &[report], None), [VISITOR]);
    }

    #[test]
    fn a_guests_order_is_recognized_by_its_date_or_in_another_zone() {
        for timestamp_ms in [0, 3_607_000] {
            let in_file = Event { timestamp_ms, import: Some(1), ..line("ada", "b", "") };
            assert_eq!(decide(&in_file, &[line(GUEST, "a", "")], None), ["ada", GUEST]);
        }
    }

    #[test]
    fn a_late_refund_goes_to_its_order_and_moves_nothing() {
        let refund = |user| report(user, "refund", 900_000_000);
        assert_eq!(decide(&refund(VISITOR), &[line("ada", "a", "")], None), ["ada"]);
        assert_eq!(decide(&refund("ada"), &[line(GUEST, "a", "")], None), [GUEST]);
        assert_eq!(decide(&refund("ada"), &[line("ada", "a", ""), line(GUEST, "b", "")], None), ["ada"]);
        assert_eq!(decide(&refund("ben"), &[line("ada", "a", "")], None), ["ben"]);
    }

    #[test]
    fn an_order_whose_product_is_deleted_follows_its_new_customer() {
        let mut incoming = Event { item_id: ItemId::new("sku").unwrap(), ..line("ben", "a", "") };
        assert_eq!(decide(&incoming, &[line("ada", "a", "")], None), ["ben"]);
        incoming.kind.change_order(|line| line.lacks_product_id = true);
        assert_eq!(decide(&incoming, &[line("ada", "a", "")], None), ["ben", "ada"]);
    }

    #[test]
    fn a_line_under_either_owner_finishes_an_interrupted_move() {
        let both = [line(GUEST, "a", ""), line("ada", "a", "")];
        for incoming in &both {
            assert_eq!(decide(incoming, &both, None), ["ada", GUEST]);
        }
    }

    #[test]
    fn the_last_of_three_concurrent_writers_joins_the_copies_of_the_other_two() {
        let incoming = line("ben", "a", "");
        let claim = OrderClaim::from_event(&incoming, true).unwrap().after_write(&incoming.user_id, true);
        for users in [["cleo", "dan"], ["dan", "cleo"]] {
            assert_eq!(decide_claim(&claim, &users.map(|user| line(user, "a", "")), None), ["dan", "cleo"]);
        }
        assert_eq!(decide_claim(&claim, &[line("cleo", "a", "2"), line("dan", "a", "1")], None), ["cleo", "dan"]);
    }

    #[test]
    fn orders_that_only_share_a_number_stay_apart() {
        let in_file = |user: &str| Event { import: Some(1), ..line(user, "a", "") };
        for user in ["ben", GUEST] {
            assert_eq!(decide(&line(user, "b", ""), &[line("ada", "a", "")], None), [user]);
            let later = Event { timestamp_ms: 8_000, ..line(user, "a", "") };
            assert_eq!(decide(&later, &[line("ada", "a", "")], None), [user]);
            assert_eq!(decide(&in_file(user), &[in_file("ada")], None), [user]);
        }
        let on_date = |user: &str| Event { timestamp_ms: 86_400_000, ..line(user, "a", "") };
        assert_eq!(decide(&on_date("ben"), &[on_date("ada")], None), ["ben"]);
    }

    #[test]
    fn an_erasure_covers_its_own_order_and_no_other_with_that_number() {
        let holder = OrderHolder { slot: Slot(0), hash: 0 };
        let erasure = |has_event, ordered_s| {
            Some(OrderErasure { holder, has_event, lists_all_events: true, is_report: false, ordered_s })
        };
        assert_eq!(decide(&line(GUEST, "a", ""), &[line(GUEST, "a", "")], erasure(true, 7)), ["erased", GUEST]);
        assert_eq!(decide(&line(GUEST, "a", ""), &[], erasure(false, 7)), ["erased"]);
        assert_eq!(decide(&line("ben", "a", ""), &[], erasure(true, 7)), ["erased"]);
        assert_eq!(decide(&line("ben", "a", ""), &[], erasure(false, 7)), ["ben"]);
        assert_eq!(decide(&line(GUEST, "a", ""), &[], erasure(true, 8)), [GUEST]);
        assert_eq!(decide(&line(GUEST, "a", ""), &[line("ben", "a", "")], erasure(true, 7)), ["ben"]);
    }
}
