//! Samples the orders of a training snapshot with their variants, which the input of the algorithms no longer has.
//!
//! Users are ordered by slot, so the first of each virtual worker are a sample that does not depend on the nodes.

use super::snapshot::{TrainingSnapshots, pinned_shard_for, virtual_worker_slots};
use docent_feedback::training::{EventSelection, ItemNaming, TrainingUser, scan_training_users};
use docent_placement::SlotHasher;
use docent_placement::hash::fingerprint;
use docent_shard::UserShard;
use docent_types::context::EventDetails;
use docent_types::visit::EventMoment;
use docent_types::{Keyspace, Result};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// A virtual worker's sample ends at this many order lines, which makes about 260,000 in all.
const MAX_LINES: usize = 4_096;
/// Only a customer's newest lines are sampled, because the work grows with the square of their number.
const MAX_LINES_PER_CUSTOMER: usize = 32;

/// Returns the orders of some of a virtual worker's customers, as item fingerprints. Anybody can make up a browser's
/// purchases, so a customer is a user of whom a backend has reported one.
///
/// # Errors
/// `NotFound` if this node has not pinned the users for the attempt. Also fails if the store cannot be read.
pub(crate) fn sample_orders(
    snapshots: &TrainingSnapshots,
    hasher: SlotHasher,
    job: u64,
    job_epoch: u64,
    virtual_worker: u16,
) -> Result<Vec<Vec<Vec<u64>>>> {
    let (pinned_shards, schema) = snapshots.get(job, job_epoch)?;
    let selection = EventSelection::until(snapshots.latest_event_ms(job, job_epoch)?);
    let slots = virtual_worker_slots(virtual_worker);
    let shard = pinned_shard_for(&pinned_shards, Keyspace::Users, slots)?;
    let is_purchase_type: Vec<bool> = schema.types.keys().map(|name| schema.is_purchase(name)).collect();

    let fingerprints: RefCell<Vec<u64>> = RefCell::default();
    let mut numbers: BTreeMap<u64, u32> = BTreeMap::new();
    let naming = ItemNaming {
        product_id: &|_| None,
        item_number: &mut |item_id| {
            let item = fingerprint(item_id);
            let next_number = numbers.len() as u32;
            let number = *numbers.entry(item).or_insert(next_number);
            if number == next_number {
                fingerprints.borrow_mut().push(item);
            }
            Ok(number)
        },
    };
    let mut customers = Vec::new();
    let mut line_count: usize = 0;
    scan_training_users(&UserShard::new(hasher), &*shard.view, slots, &schema, selection, naming, &mut |user| {
        if user.is_customer {
            let orders = newest_orders(&user, &fingerprints.borrow(), &is_purchase_type);
            line_count += orders.iter().map(Vec::len).sum::<usize>();
            customers.push(orders);
        }
        Ok(if line_count < MAX_LINES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(customers)
}

struct ItemEvent {
    item: u64,
    time_ms: i64,
    details: EventDetails,
}

impl ItemEvent {
    fn moment(&self) -> EventMoment {
        EventMoment { time_ms: self.time_ms, session: self.details.session.into() }
    }
}

/// Returns a user's newest purchases, grouped by visit.
fn newest_orders(user: &TrainingUser, fingerprints: &[u64], is_purchase_type: &[bool]) -> Vec<Vec<u64>> {
    let mut events = Vec::new();
    for pair in &user.positives {
        events.push(ItemEvent { item: fingerprints[pair.item as usize], time_ms: pair.last_ms, details: pair.details });
    }
    for event in &user.side_features.repeated_events {
        events.push(ItemEvent { item: event.item_fingerprint, time_ms: event.timestamp_ms, details: event.details });
    }
    events.retain(|event| is_purchase_type.get(usize::from(event.details.event_type)) == Some(&true));
    events.sort_by_key(|event| (event.time_ms, event.item));
    let newest = &events[events.len().saturating_sub(MAX_LINES_PER_CUSTOMER)..];
    let orders = newest.chunk_by(|a, b| !b.moment().starts_visit_after(a.moment()));
    orders.map(|order| order.iter().map(|event| event.item).collect()).collect()
}
