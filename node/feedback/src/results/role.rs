//! What one event means for the results.

use crate::meaning::{ClassifiedEvent, OrderTypes};
use crate::orders::OrderEvent;
use crate::sales::goals::GoalAmount;
use docent_placement::OriginTag;
use docent_shard::UserShard;
use docent_shard::users::early_refunds::EarlyRefunds;
use docent_types::event_record::EventRecord;
use docent_types::results::OriginId;
use docent_types::schema::Schema;

/// How an event counts in the results.
#[derive(Clone, Debug)]
pub(crate) enum ResultRole {
    Ignored,
    /// An impression, with the origin of its list if that is proven.
    Impression(Option<OriginId>),
    /// A like that names a list without proof.
    UncountedClick,
    /// A purchase or a refund that a browser claims.
    UncountedOrder,
    Dependent(Box<DependentRole>),
}

/// A click, a purchase, a refund or an event of the goal. Its effect depends on the user's other such events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DependentRole {
    pub(super) origin: Option<OriginId>,
    /// The fingerprint of the list, if its origin is proven.
    pub(super) list: Option<u64>,
    pub(super) order_event: Option<OrderEvent>,
    pub(super) goal: Option<GoalAmount>,
}

impl ResultRole {
    pub(crate) fn new(
        shard: &UserShard,
        schema: &Schema,
        record: &EventRecord<'_>,
        early_refunds: &EarlyRefunds,
    ) -> ResultRole {
        // Most events have no list, no order and another type than the goal's, and a full count would spend its time on
        // their declarations.
        let goal =
            schema.goal.as_ref().filter(|name| name.starts_with(record.event_type)).and_then(|_| schema.counted_goal());
        if goal.is_none() && record.recommendation_id.is_none() && OrderTypes::Revenue.role(record, schema).is_none() {
            return ResultRole::Ignored;
        }
        let event = ClassifiedEvent::new(record, schema, OrderTypes::Revenue);
        let origin = proven_origin(shard, record);
        let goal = GoalAmount::of(&event, goal);
        match OrderEvent::new(&event, early_refunds) {
            Some(_) if record.is_from_browser() => ResultRole::UncountedOrder,
            None if event.is_impression() => ResultRole::Impression(origin),
            None if goal.is_none() && (!event.is_like() || record.recommendation_id.is_none()) => ResultRole::Ignored,
            None if goal.is_none() && origin.is_none() => ResultRole::UncountedClick,
            order_event => {
                let list = origin.and(event.clicked_list());
                ResultRole::Dependent(Box::new(DependentRole { origin, list, order_event, goal }))
            }
        }
    }

    pub(crate) fn is_dependent(&self) -> bool {
        matches!(self, ResultRole::Dependent(_))
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        if self.is_dependent() { size_of::<DependentRole>() } else { 0 }
    }
}

/// Returns the origin of the event's list. If the list is signed, a page's event must match its user and items.
fn proven_origin(shard: &UserShard, event: &EventRecord<'_>) -> Option<OriginId> {
    let tag = OriginTag::parse(shard.hasher(), event.recommendation_id?)?;
    (!tag.is_signed || event.counts_for_rates()).then_some(tag.origin)
}
