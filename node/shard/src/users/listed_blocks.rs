//! Reads the blocks of a user shard for the erasure list, and adds those of a list to a backup that is being restored.

use crate::layout::key::{self, RecordKind};
use crate::layout::record::{UserRecord, check_stored_id, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::erasure::read_mark;
use crate::users::state_machine::UserShard;
use docent_types::backup::ErasureListEntry;
use docent_types::limits::MAX_BLOCKS;
use docent_types::{ItemId, Result, Slot, UserId};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// An entry with this many items has about 4 KiB at most, like an erasure mark.
const ITEMS_PER_ENTRY: usize = 16;

impl UserShard {
    /// Returns the blocks of one slot. Those of an account are also listed for each of its aliases, which may be
    /// separate users in a backup.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn list_blocks(&self, view: &dyn StateView, slot: Slot) -> Result<Vec<ErasureListEntry>> {
        let prefix = key::prefix(slot, RecordKind::Blocks);
        let mut owners = Vec::new();
        view.scan_prefix(&prefix, &mut |key, _| {
            owners.push(check_stored_id(UserId::new(key::split_id(&key[prefix.len()..])?.0))?);
            Ok(ControlFlow::Continue(()))
        })?;

        let mut entries = Vec::new();
        for owner in owners {
            let blocks = self.blocks(view, &owner)?;
            let erased_ms = self.own_erasure_ms(view, &owner)?;
            let aliases = self.user_record(view, &owner)?.unwrap_or_default().visitors.into_keys();
            for user_id in std::iter::once(owner).chain(aliases) {
                for item_ids in blocks.chunks(ITEMS_PER_ENTRY) {
                    let item_ids = item_ids.to_vec();
                    entries.push(ErasureListEntry::Blocks { user_id: user_id.clone(), erased_ms, item_ids });
                }
            }
        }
        Ok(entries)
    }

    fn own_erasure_ms(&self, view: &dyn StateView, user_id: &UserId) -> Result<Option<i64>> {
        Ok(read_mark(view, &self.own_mark_key(user_id))?.map(|mark| mark.erased_ms))
    }

    /// Stores an [`ErasureListEntry::Blocks`], unless another list has a later erasure of the user.
    pub(crate) fn restore_blocks(
        &self,
        tx: &mut Transaction<'_>,
        user_id: &UserId,
        listed_erased_ms: Option<i64>,
        item_ids: &[ItemId],
    ) -> Result<()> {
        let erased_ms = self.own_erasure_ms(tx, user_id)?;
        if erased_ms > listed_erased_ms {
            return Ok(());
        }
        // A user with blocks must have a record. One in the backup replaces it.
        if self.user_record(tx, user_id)?.is_none() {
            let user = UserRecord { was_erased: erased_ms.is_some(), ..UserRecord::default() };
            tx.put(self.key(RecordKind::User, user_id), encode(&user));
        }
        let added = item_ids.iter().map(ItemId::as_str).collect();
        add_blocks(tx, &self.key(RecordKind::Blocks, user_id), added)
    }
}

/// Adds items to the block list under `key`, as far as it has room.
pub(crate) fn add_blocks(tx: &mut Transaction<'_>, key: &[u8], added: Vec<&str>) -> Result<()> {
    let stored = tx.get(key)?;
    let mut blocks = BTreeSet::new();
    if let Some(stored) = &stored {
        blocks.extend(decode::<Vec<&str>>("block list", stored)?);
    }
    for item_id in added {
        if blocks.len() < MAX_BLOCKS {
            blocks.insert(item_id);
        }
    }
    tx.put(key.to_vec(), encode(&Vec::from_iter(blocks)));
    Ok(())
}
