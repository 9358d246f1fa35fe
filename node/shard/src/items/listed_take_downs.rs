//! Reads the take-downs of an item shard for the erasure list, and applies those of a list to a backup that is being
//! restored.
//!
//! A restore first stores each listed take-down as a tombstone, which the item's record then replaces. If the backup
//! lacks the item, the tombstone stays, and takes the item down when it is imported again.

use crate::items::import::store_rows::scan_without_store_rows;
use crate::items::state_machine::ItemShard;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{DeletedRecord, ItemRecord, check_stored_id, decode, encode};
use crate::lifecycle::restore;
use crate::state::view::{StateView, Transaction};
use bytes::Bytes;
use docent_types::backup::{ErasureListEntry, RestoreId};
use docent_types::codec::BASE_FORMAT;
use docent_types::command::RestoreOutcome;
use docent_types::{ItemId, Keyspace, Result, SlotRange};
use std::ops::ControlFlow;

/// Returns the take-downs of `slots`, including those of deleted items.
///
/// # Errors
/// Fails if the store cannot be read or a record is corrupt.
pub fn list_take_downs(view: &dyn StateView, slots: SlotRange) -> Result<Vec<ErasureListEntry>> {
    let mut entries = Vec::new();
    scan_without_store_rows(view, slots, &mut |key, value| {
        let Some(parsed) = key::parse(key) else { return Ok(ControlFlow::Continue(())) };
        let is_taken_down = match parsed.kind {
            // The flag is an item's first field, so the rest of the catalog need not be decoded.
            RecordKind::Item if value.starts_with(&[BASE_FORMAT, 0]) => false,
            RecordKind::Item => decode::<ItemRecord>("item", value)?.is_taken_down,
            RecordKind::Deleted => decode::<DeletedRecord>("deleted item", value)?.is_taken_down,
            _ => false,
        };
        if is_taken_down {
            entries.push(ErasureListEntry::TakeDown(check_stored_id(ItemId::new(key::split_id(parsed.suffix)?.0))?));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(entries)
}

impl ItemShard {
    /// Stores take-downs in a shard that is closed for this restore and has no records of it yet.
    pub(crate) fn restore_take_downs(
        &self,
        tx: &mut Transaction<'_>,
        restore: RestoreId,
        item_ids: &[ItemId],
    ) -> Result<RestoreOutcome> {
        restore::store_listed_entries(tx, Keyspace::Items, restore, |tx| {
            for item_id in item_ids {
                let tombstone =
                    DeletedRecord { is_taken_down: true, is_undone_import: true, labels: None, product: None };
                tx.put(self.key(RecordKind::Deleted, item_id), encode(&tombstone));
            }
            Ok(())
        })
    }
}

/// Stores a valid record of a backup, and takes its item down if the erasure list says so.
pub(crate) fn put_restored_record(tx: &mut Transaction<'_>, key: &[u8], value: &[u8]) -> Result<()> {
    let mut value = Bytes::copy_from_slice(value);
    if let Some(parsed) = key::parse(key)
        && matches!(parsed.kind, RecordKind::Item | RecordKind::Deleted)
    {
        // A backup never has both records of an item, so a tombstone can only be from the list.
        let tombstone_key = [key::prefix(parsed.slot, RecordKind::Deleted).as_slice(), parsed.suffix].concat();
        if tx.contains(&tombstone_key)? {
            tx.delete(tombstone_key);
            value = match parsed.kind {
                RecordKind::Item => encode(&ItemRecord { is_taken_down: true, ..decode("item", &value)? }),
                _ => encode(&DeletedRecord { is_taken_down: true, ..decode("deleted item", &value)? }),
            };
        }
    }
    tx.put(key.to_vec(), value);
    Ok(())
}
