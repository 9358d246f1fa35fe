//! Decides which stored orders with the number of an incoming one are that order, and who owns it.
//!
//! Numbers repeat across stores and customers, and joining two orders would lose one. In doubt they stay apart.

use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::event::Event;
use docent_types::id::SESSION_USER_PREFIX;
use docent_types::order_owner::NamedOrder;
use docent_types::{EventId, ItemId, UserId};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn store_of(event: &Event) -> Option<&str> {
    event.order()?.store.as_deref()
}

/// How much an id says about a person, from least to most. An order never moves to a lesser kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OwnerKind {
    Guest,
    Visitor,
    Customer,
}

impl OwnerKind {
    pub(super) fn from_plain_id(user_id: &str) -> OwnerKind {
        if user_id.starts_with(SESSION_USER_PREFIX) {
            OwnerKind::Guest
        } else if user_id.starts_with(VISITOR_ID_PREFIX) {
            OwnerKind::Visitor
        } else {
            OwnerKind::Customer
        }
    }
}

/// An order as a batch has it.
pub(super) struct IncomingOrder<'a> {
    /// At least one event. All have the same user.
    pub(super) events: Vec<&'a Event>,
    pub(super) owner_kind: OwnerKind,
    pub(super) should_replace: bool,
    pub(super) is_from_file: bool,
}

/// Stored events with the number of an incoming order and about its time.
pub(super) struct OrderCopy<'a> {
    pub(super) user_id: &'a UserId,
    pub(super) owner_kind: OwnerKind,
    pub(super) events: Vec<&'a Event>,
    /// True for a backend's report, which has neither the ids nor the exact time of the order's lines.
    pub(super) is_report: bool,
    pub(super) has_same_time: bool,
}

/// An erased order with the number of an incoming one and about its time.
pub(super) struct OrderErasure {
    pub(super) has_event: bool,
    pub(super) lists_all_events: bool,
    pub(super) is_report: bool,
    pub(super) has_same_time: bool,
}

pub(super) struct OwnerDecision<'a> {
    /// `None` if the order is erased.
    pub(super) owner: Option<&'a UserId>,
    /// The order's stored events that other users must give up.
    pub(super) displaced: Vec<&'a Event>,
}

impl<'a> IncomingOrder<'a> {
    /// `copies` includes that of the order's own user, if there is one.
    pub(super) fn decide(&self, mut copies: Vec<OrderCopy<'a>>, erasures: &[OrderErasure]) -> OwnerDecision<'a> {
        let first: &'a Event = self.events[0];
        let claimant = &first.user_id;
        copies.retain(|copy| copy.user_id == claimant || self.is_same_order(copy));

        // The directory also names former owners. Their erasure does not concern a line that a customer has now.
        let has_moved_on = copies.iter().any(|copy| {
            copy.owner_kind == OwnerKind::Customer && copy.events.iter().any(|event| event.event_id == first.event_id)
        });
        let mut owner = Some(claimant);
        if !has_moved_on && erasures.iter().any(|erasure| self.is_covered_by(erasure, !copies.is_empty())) {
            owner = None;
            copies.retain(|copy| copy.owner_kind != OwnerKind::Customer);
        } else if let Some(&OrderCopy { user_id, owner_kind, .. }) = self.find_better_owner(&copies) {
            owner = Some(user_id);
            copies.retain(|copy| copy.user_id == claimant || copy.owner_kind < owner_kind);
        }
        copies.retain(|copy| Some(copy.user_id) != owner);
        OwnerDecision { owner, displaced: copies.into_iter().flat_map(|copy| copy.events).collect() }
    }

    /// Returns the copy whose owner is better known than the incoming one, or as well known and more recent.
    fn find_better_owner<'c>(&self, copies: &'c [OrderCopy<'a>]) -> Option<&'c OrderCopy<'a>> {
        let revision_ms = latest_revision_ms(&self.events);
        let better = copies.iter().filter(|copy| {
            let is_newer = revision_ms.is_some() && latest_revision_ms(&copy.events) > revision_ms;
            let is_better = copy.owner_kind > self.owner_kind || (copy.owner_kind == self.owner_kind && is_newer);
            is_better && *copy.user_id != self.events[0].user_id
        });
        let first_id = &self.events[0].event_id;
        better.max_by_key(|copy| (copy.owner_kind, copy.events.iter().any(|event| event.event_id == *first_id)))
    }

    fn is_report(&self) -> bool {
        !self.events[0].is_line_state()
    }

    fn has_precise_time(&self) -> bool {
        NamedOrder::from_event(self.events[0]).is_some_and(|order| order.has_precise_time())
    }

    fn is_same_order(&self, copy: &OrderCopy<'_>) -> bool {
        let items_by_id: BTreeMap<&EventId, &ItemId> =
            copy.events.iter().map(|event| (&event.event_id, &event.item_id)).collect();
        let items: BTreeSet<&ItemId> = items_by_id.values().copied().collect();
        let shares_item = self.events.iter().any(|event| items.contains(&event.item_id));
        let shares_id = self.events.iter().any(|event| items_by_id.contains_key(&event.event_id));
        let shares_line = self.events.iter().any(|event| {
            // The stored line has kept the item of a product that was deleted since.
            let lacks_product = event.order().is_some_and(|line| line.lacks_product_id) && self.has_precise_time();
            items_by_id.get(&event.event_id).is_some_and(|item_id| lacks_product || **item_id == event.item_id)
        });
        let import = self.events[0].import;
        let has_same_source = copy
            .events
            .iter()
            .any(|event| event.import == import || event.imports().any(|number| Some(number) == import));
        let is_in_same_file = self.is_from_file && has_same_source;

        if copy.owner_kind == self.owner_kind {
            // Where each customer's numbers count from 1, many share a number and a date. A file lists them together.
            let has_date = NamedOrder::from_event(self.events[0]).is_some_and(|order| order.ordered_s > 0);
            let is_identified = self.has_precise_time() || (self.is_from_file && has_date);
            return self.should_replace && copy.has_same_time && is_identified && shares_line && !is_in_same_file;
        }
        if self.is_report() != copy.is_report {
            return shares_item;
        }
        if self.is_report() {
            return shares_line;
        }
        if !copy.has_same_time {
            return false;
        }
        if is_in_same_file {
            return shares_line && latest_revision_ms(&self.events) != latest_revision_ms(&copy.events);
        }
        // A line changes its item when its product is deleted, and has another id in another source.
        shares_line || (self.has_precise_time() && (shares_id || (shares_item && !has_same_source)))
    }

    /// A mark has no items to compare, so an order that `is_stored` is covered only if the mark lists its line.
    fn is_covered_by(&self, erasure: &OrderErasure, is_stored: bool) -> bool {
        let is_same_second = erasure.has_same_time && self.has_precise_time();
        if self.owner_kind == OwnerKind::Customer {
            let may_have_event = erasure.has_event || !erasure.lists_all_events;
            return self.should_replace && is_same_second && may_have_event && !is_stored;
        }
        if erasure.has_same_time && erasure.has_event {
            return true;
        }
        !is_stored && (is_same_second || self.is_report() != erasure.is_report)
    }
}

fn latest_revision_ms(events: &[&Event]) -> Option<i64> {
    events.iter().filter_map(|event| event.revision()?.time_ms()).max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::event::EventKind;
    use docent_types::order_line::Revision;

    const GUEST: &str = "session:1";
    const VISITOR: &str = "publishable:v";

    fn line(user: &str, id: &str, revision: &str) -> Event {
        let (event_id, user_id) = (EventId::new(id).unwrap(), UserId::new(user).unwrap());
        let mut event = Event::new(event_id, user_id, ItemId::new("mug").unwrap(), "purchase".into(), 7_000);
        event.kind.change_order(|line| line.revision = Some(revision.parse().map_or(Revision::Unknown, Revision::At)));
        Event { value: Some(5.0), session_id: Some("1".into()), ..event }
    }

    /// Returns the owner, followed by the users who give up their copy.
    fn decide<'a>(incoming: &'a Event, stored: &'a [Event], erasures: &[OrderErasure]) -> Vec<&'a str> {
        let order = IncomingOrder {
            events: vec![incoming],
            owner_kind: OwnerKind::from_plain_id(incoming.user_id.as_str()),
            should_replace: true,
            is_from_file: incoming.import.is_some(),
        };
        let copies = stored.iter().map(|event| OrderCopy {
            user_id: &event.user_id,
            owner_kind: OwnerKind::from_plain_id(event.user_id.as_str()),
            events: vec![event],
            is_report: !event.is_line_state(),
            has_same_time: event.timestamp_ms == incoming.timestamp_ms,
        });
        let decision = order.decide(copies.collect(), erasures);
        let mut users = vec![decision.owner.map_or("erased", UserId::as_str)];
        users.extend(decision.displaced.into_iter().map(|event| event.user_id.as_str()));
        users
    }

    #[test]
    fn an_order_follows_a_newer_owner_unless_less_is_known_of_them() {
        assert_eq!(decide(&line("ada", "a", ""), &[line(GUEST, "a", "")], &[]), ["ada", GUEST]);
        assert_eq!(decide(&line("ben", "a", "2"), &[line("ada", "a", "1")], &[]), ["ben", "ada"]);
        assert_eq!(decide(&line("ada", "a", "1"), &[line("ben", "a", "2")], &[]), ["ben"]);
        assert_eq!(decide(&line(VISITOR, "a", "2"), &[line("ada", "a", "1")], &[]), ["ada"]);
        let report = Event { timestamp_ms: 9_000, kind: EventKind::Action, ..line(VISITOR, "r", "") };
        assert_eq!(decide(&report, &[line(GUEST, "a", "")], &[]), [VISITOR, GUEST]);
        assert_eq!(decide(&line(GUEST, "a", ""), &[report], &[]), [VISITOR]);
    }

    #[test]
    fn an_order_whose_product_is_deleted_follows_its_new_customer() {
        let mut incoming = Event { item_id: ItemId::new("sku").unwrap(), ..line("ben", "a", "") };
        assert_eq!(decide(&incoming, &[line("ada", "a", "")], &[]), ["ben"]);
        incoming.kind.change_order(|line| line.lacks_product_id = true);
        assert_eq!(decide(&incoming, &[line("ada", "a", "")], &[]), ["ben", "ada"]);
    }

    #[test]
    fn a_line_under_either_owner_finishes_an_interrupted_move() {
        let both = [line(GUEST, "a", ""), line("ada", "a", "")];
        for incoming in &both {
            assert_eq!(decide(incoming, &both, &[]), ["ada", GUEST]);
        }
    }

    #[test]
    fn orders_that_only_share_a_number_stay_apart() {
        let in_file = |user: &str| Event { import: Some(1), ..line(user, "a", "") };
        for user in ["ben", GUEST] {
            assert_eq!(decide(&line(user, "b", ""), &[line("ada", "a", "")], &[]), [user]);
            let later = Event { timestamp_ms: 8_000, ..line(user, "a", "") };
            assert_eq!(decide(&later, &[line("ada", "a", "")], &[]), [user]);
            assert_eq!(decide(&in_file(user), &[in_file("ada")], &[]), [user]);
        }
        let on_date = |user: &str| Event { timestamp_ms: 86_400_000, ..line(user, "a", "") };
        assert_eq!(decide(&on_date("ben"), &[on_date("ada")], &[]), ["ben"]);
    }

    #[test]
    fn an_erasure_covers_its_own_order_and_no_other_with_that_number() {
        let erasure = |has_event, has_same_time| {
            [OrderErasure { has_event, lists_all_events: true, is_report: false, has_same_time }]
        };
        assert_eq!(decide(&line(GUEST, "a", ""), &[line(GUEST, "a", "")], &erasure(true, true)), ["erased", GUEST]);
        assert_eq!(decide(&line(GUEST, "a", ""), &[], &erasure(false, true)), ["erased"]);
        assert_eq!(decide(&line("ben", "a", ""), &[], &erasure(true, true)), ["erased"]);
        assert_eq!(decide(&line("ben", "a", ""), &[], &erasure(false, true)), ["ben"]);
        assert_eq!(decide(&line(GUEST, "a", ""), &[], &erasure(true, false)), [GUEST]);
        assert_eq!(decide(&line(GUEST, "a", ""), &[line("ben", "a", "")], &erasure(true, true)), ["ben"]);
    }
}
