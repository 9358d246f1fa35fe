//! Validates and stores the records of a user shard's backup.

use crate::layout::key::{ParsedKey, RecordKind};
use crate::layout::record::{ErasedRecord, EventRecord, UserRecord, decode};
use crate::lifecycle::restore::RestoreTarget;
use crate::state::view::Transaction;
use crate::users::erasure_list::put_restored_record;
use crate::users::order_owners::decode_hint;
use crate::users::state_machine::UserShard;
use crate::users::stored_results;
use docent_types::experiment::Enrollment;
use docent_types::user_vector::validate_user_vector;
use docent_types::{ItemId, Keyspace, Result};

impl RestoreTarget for UserShard {
    const KEYSPACE: Keyspace = Keyspace::Users;

    fn is_valid_value(key: &ParsedKey<'_>, value: &[u8]) -> bool {
        match key.kind {
            RecordKind::User => decode::<UserRecord>("user", value).is_ok(),
            RecordKind::Blocks => decode::<Vec<&str>>("block list", value)
                .is_ok_and(|ids| ids.into_iter().all(|id| ItemId::new(id).is_ok())),
            RecordKind::Event => decode::<EventRecord<'_>>("event", value)
                .is_ok_and(|record| record.for_each_event(|event| ItemId::new(event.item_id).map(drop)).is_ok()),
            RecordKind::Erased | RecordKind::ImportedErasure => {
                decode::<ErasedRecord>("mark of an erased user", value).is_ok()
            }
            RecordKind::UserVector => decode::<Vec<f32>>("user's vector", value)
                .is_ok_and(|vector| validate_user_vector("vector", &vector).is_ok()),
            RecordKind::Enrollments => decode::<Vec<Enrollment>>("list of enrollments", value).is_ok(),
            RecordKind::ImportedErasureKeys => decode::<Vec<[u8; 16]>>("list of erasure hash keys", value).is_ok(),
            RecordKind::ImportedPlacementKeys => {
                decode::<Vec<[u8; 16]>>("list of imported placement keys", value).is_ok()
            }
            RecordKind::Results => stored_results::is_valid_record(key.suffix, value),
            RecordKind::OrderHint => {
                decode_hint(key.suffix, value).is_ok_and(|hint| hint.location.key.slot() == key.slot)
            }
            _ => false,
        }
    }

    fn put_records(tx: &mut Transaction<'_>, records: &[(&[u8], &[u8])], is_first: bool) -> Result<()> {
        if is_first {
            stored_results::clear_served_lists(tx)?;
        }
        for (key, value) in records {
            put_restored_record(tx, key, value)?;
        }
        Ok(())
    }
}
