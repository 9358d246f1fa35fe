//! The one interface to a user's stored events. See `docs/design/storage.md#events`.
//!
//! An event is either a *single* record under its id, or in one of its user's blocks. Each block holds a range of ids,
//! in their order. Readers see neither: they get all of a user's events in the order of their ids.
//!
//! | key, after the user's prefix | value |
//! |---|---|
//! | event id | a block of one record, or a record of format 35 |
//! | `0xff`, id | the block of the ids up to this one, and above those of the previous block |
//! | `0xff 0xff` | the last block. A user with any block has it, even if it is empty. |
//!
//! | module | contents |
//! |---|---|
//! | `scan` | reads of many events, which merge single records and blocks |
//! | `editor` | changes by id |
//! | `blocks` | the keys and the size of blocks |
//! | [`fold_state`] | the record that says in which form a shard writes events |

mod blocks;
mod editor;
pub mod fold_state;
mod scan;

pub(crate) use blocks::{StoredAs, block_key, parse_suffix};
pub(crate) use editor::{EventEditor, EventSlot, Placement};
pub(crate) use scan::{EventMerger, EventScan, scan_with_blocks, user_id_in_prefix};
pub use scan::{EventRun, Scanned, scan_with_events};

use crate::layout::key::{self, RecordKind};
use crate::layout::record::decode_event_id;
use crate::state::view::{StateView, Transaction};
use blocks::BlockFinder;
use docent_types::event_block::{BlockSummary, EventBlock};
use docent_types::event_record::EventRecord;
use docent_types::{Result, Slot, UserId, legacy};
use std::ops::ControlFlow;

/// A handle to the events of one user. All methods fail if the store cannot be read or a record is corrupt.
#[derive(Clone, Debug)]
pub struct UserEvents {
    slot: Slot,
    prefix: Vec<u8>,
}

impl UserEvents {
    pub(crate) fn new(slot: Slot, user_id: &UserId) -> UserEvents {
        UserEvents { slot, prefix: key::user(slot, RecordKind::Event, user_id) }
    }

    pub(crate) fn from_prefix(prefix: &[u8]) -> Result<UserEvents> {
        Ok(UserEvents { slot: key::parse(prefix).ok_or_else(key::malformed_key)?.slot, prefix: prefix.to_vec() })
    }

    /// Visits all records.
    pub fn for_each(&self, view: &dyn StateView, mut visit: impl FnMut(&EventRecord<'_>) -> Result<()>) -> Result<()> {
        self.scan(view, |record| visit(record).map(ControlFlow::Continue))
    }

    /// Visits the records until `visit` breaks.
    pub fn scan(
        &self,
        view: &dyn StateView,
        mut visit: impl FnMut(&EventRecord<'_>) -> Result<ControlFlow<()>>,
    ) -> Result<()> {
        self.scan_from(view, "", &mut visit)
    }

    /// Like [`Self::scan`], without the records before `first_id`.
    pub fn scan_from(
        &self,
        view: &dyn StateView,
        first_id: &str,
        visit: &mut dyn FnMut(&EventRecord<'_>) -> Result<ControlFlow<()>>,
    ) -> Result<()> {
        let to = key::successor(&self.prefix);
        scan_with_events(view, &self.single_key(first_id), to.as_deref(), &mut |scanned| {
            let Scanned::Events(run) = scanned else { return Ok(ControlFlow::Continue(())) };
            for record in run.records {
                if visit(record)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Returns true if a record has this id.
    pub fn contains(&self, view: &dyn StateView, event_id: &str) -> Result<bool> {
        if view.contains(&self.single_key(event_id))? {
            return Ok(true);
        }
        match BlockFinder::new(view, &self.prefix)?.find(event_id)? {
            Some((_, block)) => BlockSummary::parse(&block)?.contains_id(event_id),
            None => Ok(false),
        }
    }

    /// Returns true if the user has no event.
    pub fn is_empty(&self, view: &dyn StateView) -> Result<bool> {
        let mut is_empty = true;
        view.scan_prefix(&self.prefix, &mut |_, _| {
            is_empty = false;
            Ok(ControlFlow::Break(()))
        })?;
        Ok(is_empty)
    }

    /// Returns the number of events, with each impression as one. It reads only the start of each block.
    pub fn count(&self, view: &dyn StateView) -> Result<u64> {
        let mut count = 0;
        view.scan_prefix(&self.prefix, &mut |_, value| {
            count += stored_event_count(value)? as u64;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(count)
    }

    pub(crate) fn delete_all(&self, tx: &mut Transaction<'_>) -> Result<()> {
        tx.delete_prefix(&self.prefix)
    }

    fn single_key(&self, event_id: &str) -> Vec<u8> {
        key::event(&self.prefix, event_id)
    }
}

/// Splits a key of [`RecordKind::Event`] after its user id. Returns `None` for any other key.
pub(crate) fn split_event_key(record_key: &[u8]) -> Option<(&[u8], &[u8])> {
    let parsed = key::parse(record_key).filter(|parsed| parsed.kind == RecordKind::Event)?;
    let (_, suffix) = key::split_id(parsed.suffix).ok()?;
    Some(record_key.split_at(record_key.len() - suffix.len()))
}

/// Returns the number of events in a value of [`RecordKind::Event`], with each impression as one.
///
/// # Errors
/// Fails if the value is corrupt.
pub fn stored_event_count(value: &[u8]) -> Result<usize> {
    if legacy::is_flat_record(value) {
        return Ok(legacy::decode_record("", value)?.event_count());
    }
    Ok(BlockSummary::parse(value)?.event_count())
}

/// Visits the records in a value of [`RecordKind::Event`]. `suffix` follows the user id in its key.
///
/// # Errors
/// Fails if the value is corrupt, or `visit` fails.
pub fn for_each_stored_record(
    suffix: &[u8],
    value: &[u8],
    mut visit: impl FnMut(&EventRecord<'_>) -> Result<()>,
) -> Result<()> {
    let mut records = Vec::new();
    let stored = StoredValue::decode(suffix, value)?;
    stored.append_to(&mut records)?;
    records.iter().try_for_each(&mut visit)
}

/// A value of [`RecordKind::Event`], from which records can borrow.
pub(crate) enum StoredValue<'a> {
    Block(Box<EventBlock>),
    Flat { event_id: &'a str, bytes: &'a [u8] },
}

impl<'a> StoredValue<'a> {
    pub(crate) fn decode(suffix: &'a [u8], value: &'a [u8]) -> Result<StoredValue<'a>> {
        if legacy::is_flat_record(value) {
            return Ok(StoredValue::Flat { event_id: decode_event_id(suffix)?, bytes: value });
        }
        Ok(StoredValue::Block(Box::new(EventBlock::decode(value)?)))
    }

    pub(crate) fn append_to<'s>(&'s self, records: &mut Vec<EventRecord<'s>>) -> Result<()> {
        match self {
            StoredValue::Flat { event_id, bytes } => records.push(legacy::decode_record(event_id, bytes)?),
            StoredValue::Block(block) => {
                records.reserve(block.event_count().min(blocks::MAX_BLOCK_WEIGHT));
                for record in block.events() {
                    records.push(record?);
                }
            }
        }
        Ok(())
    }
}
