//! Validates and stores the records of an item shard's backup.

use crate::items::import::UndoRecord;
use crate::items::import::store_rows::StoreRecord;
use crate::items::listed_take_downs::put_restored_record;
use crate::items::state_machine::ItemShard;
use crate::layout::key::{ParsedKey, RecordKind};
use crate::layout::record::{DeletedRecord, ItemRecord, decode};
use crate::lifecycle::restore::RestoreTarget;
use crate::state::view::Transaction;
use docent_types::{Keyspace, Result};

impl RestoreTarget for ItemShard {
    const KEYSPACE: Keyspace = Keyspace::Items;

    fn is_valid_value(key: &ParsedKey<'_>, value: &[u8]) -> bool {
        match key.kind {
            RecordKind::Item => decode::<ItemRecord>("item", value).is_ok(),
            RecordKind::Deleted => decode::<DeletedRecord>("deleted item", value).is_ok(),
            RecordKind::StoreRow => decode::<StoreRecord>("store's row", value).is_ok(),
            RecordKind::ImportUndo => decode::<UndoRecord>("undo log", value).is_ok(),
            _ => false,
        }
    }

    fn put_records(tx: &mut Transaction<'_>, records: &[(&[u8], &[u8])], _is_first: bool) -> Result<()> {
        for (key, value) in records {
            put_restored_record(tx, key, value)?;
        }
        Ok(())
    }
}
