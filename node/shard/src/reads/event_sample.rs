//! Estimates how many events a user shard stores. Users are hashed evenly, so its first slots stand for all.

use crate::events::stored_event_count;
use crate::layout::key::{self, RecordKind};
use crate::state::view::StateView;
use docent_types::{Keyspace, Result, SlotRange};
use std::ops::ControlFlow;

/// Estimates the number of events in `slots`. It reads whole slots until it has seen `sample_size` records of
/// any kind, so it is exact for a smaller shard.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn estimate_event_count(view: &dyn StateView, slots: SlotRange, sample_size: u64) -> Result<u64> {
    let (from, to) = key::slot_bounds(Keyspace::Users, slots);
    let mut record_count: u64 = 0;
    let mut event_count: u64 = 0;
    let mut current_slot = slots.first;
    let mut sample_end = slots.end;
    view.scan(&from, Some(to.as_slice()), &mut |record_key, value| {
        let Some(parsed) = key::parse(record_key) else { return Ok(ControlFlow::Continue(())) };
        if parsed.slot.0 != current_slot && record_count >= sample_size {
            sample_end = parsed.slot.0;
            return Ok(ControlFlow::Break(()));
        }
        current_slot = parsed.slot.0;
        record_count += 1;
        if parsed.kind == RecordKind::Event {
            event_count += stored_event_count(value)? as u64;
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(event_count * u64::from(slots.end - slots.first) / u64::from(sample_end - slots.first).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::view::{InMemoryView, WriteBatch};
    use docent_types::Slot;
    use docent_types::event_block::BlockWriter;
    use docent_types::event_record::EventRecord;

    #[test]
    fn a_sample_of_even_slots_gives_the_number_of_events_in_all() {
        let mut batch = WriteBatch::default();
        for slot in 0..200 {
            for (kind, id) in [(RecordKind::Event, 1), (RecordKind::Event, 2), (RecordKind::Blocks, 1)] {
                batch.put(
                    [key::prefix(Slot(slot), kind), vec![id]].concat(),
                    BlockWriter::encode(&[EventRecord::default(), EventRecord::default()]).into(),
                );
            }
        }
        let mut view = InMemoryView::default();
        view.commit(batch);
        for sample_size in [1, 10, 1_000] {
            assert_eq!(estimate_event_count(&view, SlotRange { first: 64, end: 128 }, sample_size).unwrap(), 256);
        }
    }
}
