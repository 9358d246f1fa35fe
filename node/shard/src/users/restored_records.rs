//! Validates and stores the records of a user shard's backup.

use crate::events::fold_state::{enable_blocks, read_fold_state};
use crate::events::{
    Placement, StoredAs, StoredValue, UserEvents, for_each_stored_record, parse_suffix, split_event_key,
};
use crate::layout::key::{self, ParsedKey, RecordKind};
use crate::layout::record::{ErasedRecord, UserRecord, decode};
use crate::lifecycle::restore::RestoreTarget;
use crate::state::view::Transaction;
use crate::users::erasure_list::put_restored_record;
use crate::users::order_owners::decode_hint;
use crate::users::orders::erased::ErasedOrder;
use crate::users::state_machine::UserShard;
use crate::users::{replaced_events, stored_results};
use docent_types::experiment::Enrollment;
use docent_types::legacy::is_flat_record;
use docent_types::user_vector::validate_user_vector;
use docent_types::{EventId, ItemId, Keyspace, Result};

impl RestoreTarget for UserShard {
    const KEYSPACE: Keyspace = Keyspace::Users;

    fn is_valid_value(key: &ParsedKey<'_>, value: &[u8]) -> bool {
        match key.kind {
            RecordKind::User => decode::<UserRecord>("user", value).is_ok(),
            RecordKind::Blocks => decode::<Vec<&str>>("block list", value)
                .is_ok_and(|ids| ids.into_iter().all(|id| ItemId::new(id).is_ok())),
            RecordKind::Event => validate_events(key.suffix, value).is_ok(),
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
            RecordKind::ReplacedEvent => replaced_events::is_valid_record(value),
            RecordKind::ErasedOrder => decode::<ErasedOrder>("erased order", value).is_ok(),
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
        if records.iter().any(|(key, value)| split_event_key(key).is_some() && !is_flat_record(value)) {
            enable_blocks(tx)?;
        }
        let writes_blocks = read_fold_state(tx)?.is_some();
        let user_prefix = |key| split_event_key(key).filter(|_| writes_blocks).map(|(prefix, _)| prefix);
        for run in records.chunk_by(|(key, _), (next_key, _)| user_prefix(*key) == user_prefix(*next_key)) {
            match user_prefix(run[0].0) {
                Some(prefix) => put_events(tx, prefix, run)?,
                None => run.iter().try_for_each(|(key, value)| put_restored_record(tx, key, value))?,
            }
        }
        Ok(())
    }
}

/// Checks that a value has the events that its key names, in the order of their ids.
fn validate_events(key_suffix: &[u8], value: &[u8]) -> Result<()> {
    let (_, suffix) = key::split_id(key_suffix)?;
    let mut last_id = String::new();
    let mut is_sorted = true;
    for_each_stored_record(suffix, value, |record| {
        EventId::validate(record.event_id)?;
        is_sorted &= last_id.as_str() < record.event_id;
        record.event_id.clone_into(&mut last_id);
        record.for_each_event(|event| ItemId::validate(event.item_id))
    })?;
    let expected = if is_flat_record(value) {
        StoredAs::Single { event_id: last_id.as_bytes() }
    } else {
        StoredAs::Block { last_id: last_id.as_bytes() }
    };
    if !is_sorted || last_id.is_empty() || parse_suffix(suffix) != expected {
        return Err(key::malformed_key());
    }
    Ok(())
}

/// Stores records of one user's events as a fold would, whatever their format.
fn put_events(tx: &mut Transaction<'_>, user_prefix: &[u8], stored: &[(&[u8], &[u8])]) -> Result<()> {
    let values = stored.iter().map(|(key, value)| StoredValue::decode(&key[user_prefix.len()..], value));
    let values = values.collect::<Result<Vec<StoredValue<'_>>>>()?;
    let mut records = Vec::new();
    for value in &values {
        value.append_to(&mut records)?;
    }
    let events = UserEvents::from_prefix(user_prefix)?;
    let loaded = events.load(tx, records.iter().map(|record| record.event_id).collect(), Placement::Block)?;
    let mut editor = loaded.edit()?;
    for record in records {
        editor.slot(record.event_id)?.set(Some(record));
    }
    editor.commit(tx)
}
