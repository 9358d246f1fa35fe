//! Samples the visits of buyers, without their ids, to learn which purchases end a search.

use super::timeline::TimelineView;
use crate::channels::EventTypeTable;
use docent_model::ended_searches::{BuyerLike, BuyerVisits, OneTimePurchaseKind};
use docent_placement::hash::fingerprint;
use docent_train::message::AlgorithmMessage;
use docent_types::job_choices::{GoalEvidence, OrderFindings};
use serde::{Deserialize, Serialize};

/// The number of a virtual worker's buyers, 4,096 in total.
const MAX_BUYERS: usize = 64;
/// The number of a buyer's newest events.
const MAX_EVENTS: usize = 64;

/// The chief worker's response once it has read the samples of orders and of buyers.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct OrderSampleReport {
    pub(super) goal: GoalEvidence,
    pub(super) orders: OrderFindings,
    pub(super) one_time_kinds: Vec<OneTimePurchaseKind>,
}

impl AlgorithmMessage for OrderSampleReport {
    const KIND: &'static str = "order findings";
}

/// The sampled buyers of one virtual worker.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct BuyerSample {
    /// Only their training events.
    pub(super) buyers: Vec<BuyerVisits>,
}

impl BuyerSample {
    /// Adds a user who has both purchases that a backend reported and other likes.
    pub(super) fn add_user(&mut self, user: TimelineView<'_>, event_types: &EventTypeTable) {
        if self.buyers.len() >= MAX_BUYERS || user.timeline.is_unproven() {
            return;
        }
        let events = user.timeline.trained_events(|positive| fingerprint(user.item_id(positive.item)));
        let events = &events[events.len().saturating_sub(MAX_EVENTS)..];
        let mut purchases = events.iter().filter(|event| event_types.of(event).is_purchase);
        let has_bought = purchases.any(|event| !user.timeline.is_claimed(event.details.event_type));
        if !has_bought || events.iter().all(|event| event_types.of(event).is_purchase) {
            return;
        }
        let mut visits = BuyerVisits::new();
        for visit in events.chunk_by(|a, b| !b.moment().starts_visit_after(a.moment())) {
            let likes = visit.iter().map(|event| BuyerLike {
                item: fingerprint(user.item_id(event.item)),
                is_purchase: event_types.of(event).is_purchase,
            });
            visits.push(likes.collect());
        }
        self.buyers.push(visits);
    }
}
