//! Rejects a write that has waited, on a paused node or for a leader, while a newer write changed one of its ids.
//!
//! Each slot has one small record with the times of its latest writes. It holds no ids, so it outlasts erasures and
//! deletions, and it moves with its slot in a split. All replicas must use the same constants.

use crate::layout::key::{self, RecordKind};
use crate::layout::record::{decode, encode};
use crate::state::view::{StateView, Transaction};
use docent_placement::SlotHasher;
use docent_types::Result;
use docent_types::user::{Consent, User, UserChange};
use docent_types::write_timing::WriteTiming;
use serde::{Deserialize, Serialize};

/// The number of ids for which a slot keeps times.
const MAX_IDS_PER_SLOT: usize = 16;
/// A command with more ids records only its restrictions, or a bulk load would write twice as many records.
const MAX_RECORDED_BATCH_IDS: usize = 16;

/// What a write does to one id. A *restriction* is an opt-out, a block, a take-down, a deletion or an erasure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteKind {
    Update,
    /// It restricts, but may also lift another restriction or replace data.
    RestrictingUpdate,
    /// It only restricts, and is applied however late it is.
    Restriction,
}

impl WriteKind {
    pub(crate) fn for_update(has_restriction: bool) -> WriteKind {
        if has_restriction { WriteKind::RestrictingUpdate } else { WriteKind::Update }
    }

    pub(crate) fn for_consent(consent: Consent) -> WriteKind {
        if !consent.collect && !consent.recommend && !consent.train {
            return WriteKind::Restriction;
        }
        WriteKind::for_update(consent != Consent::default())
    }

    pub(crate) fn for_change(change: &UserChange) -> WriteKind {
        let flags = [change.collect, change.recommend, change.train];
        let has_restriction = flags.contains(&Some(false)) || !change.block.is_empty();
        let has_update = flags.contains(&Some(true)) || !change.unblock.is_empty() || !change.attributes.is_empty();
        if has_restriction && !has_update { WriteKind::Restriction } else { WriteKind::for_update(has_restriction) }
    }

    pub(crate) fn for_imported_user(user: &User) -> WriteKind {
        WriteKind::for_update(user.consent != Consent::default() || !user.blocks.is_empty())
    }
}

/// The times of the latest writes in one slot, in milliseconds since 1970.
#[derive(Default, Serialize, Deserialize)]
pub struct SlotWriteTimes {
    /// The id that was written last comes last.
    ids: Vec<IdWriteTimes>,
    /// The latest restriction of any id that is no longer listed. It counts for every id of the slot.
    evicted_restriction_ms: Option<i64>,
}

#[derive(Serialize, Deserialize)]
struct IdWriteTimes {
    id_hash: u32,
    sent_ms: i64,
    /// When the latest restriction was sent, or when it was proposed if it was very late. It then wins over a write
    /// that has waited through the same pause. After a short pause, that write is more likely the client's next one.
    restriction_ms: Option<i64>,
}

impl SlotWriteTimes {
    fn read(view: &dyn StateView, key: &[u8]) -> Result<SlotWriteTimes> {
        match view.get(key)? {
            Some(bytes) => decode("list of write times", &bytes),
            None => Ok(SlotWriteTimes::default()),
        }
    }

    fn has_newer_write(&self, id_hash: u32, timing: WriteTiming) -> bool {
        if self.evicted_restriction_ms > Some(timing.sent_ms) {
            return true;
        }
        let Some(times) = self.ids.iter().find(|times| times.id_hash == id_hash) else { return false };
        times.restriction_ms > Some(timing.sent_ms) || (timing.is_very_late() && times.sent_ms > timing.sent_ms)
    }

    fn record(&mut self, id_hash: u32, kind: WriteKind, timing: WriteTiming) {
        let mut times = match self.ids.iter().position(|times| times.id_hash == id_hash) {
            Some(position) => self.ids.remove(position),
            None => IdWriteTimes { id_hash, sent_ms: timing.sent_ms, restriction_ms: None },
        };
        times.sent_ms = times.sent_ms.max(timing.sent_ms);
        if kind != WriteKind::Update {
            let delay_ms = if timing.is_very_late() { timing.delay_ms } else { 0 };
            times.restriction_ms = times.restriction_ms.max(Some(timing.sent_ms.saturating_add(delay_ms)));
        }
        self.ids.push(times);
        if self.ids.len() > MAX_IDS_PER_SLOT {
            let evicted = self.ids.remove(0);
            self.evicted_restriction_ms = self.evicted_restriction_ms.max(evicted.restriction_ms);
        }
    }
}

/// What a command does to each of its ids.
pub(crate) type WrittenIds<'a> = Vec<(&'a str, WriteKind)>;

/// A write to one id, whose time is recorded if its command is applied.
pub(crate) struct IdWrite {
    /// The key of the [`SlotWriteTimes`].
    key: Vec<u8>,
    id_hash: u32,
    kind: WriteKind,
}

/// Returns the writes whose times are to be recorded, or `None` if the command is superseded.
pub(crate) fn check_writes(
    view: &dyn StateView,
    hasher: SlotHasher,
    record_kind: RecordKind,
    written_ids: Option<WrittenIds<'_>>,
    timing: WriteTiming,
) -> Result<Option<Vec<IdWrite>>> {
    let mut writes = Vec::new();
    let Some(ids) = written_ids else { return Ok(Some(writes)) };
    for &(id, kind) in &ids {
        let should_check = timing.is_late() && kind != WriteKind::Restriction;
        let should_record = ids.len() <= MAX_RECORDED_BATCH_IDS || kind != WriteKind::Update;
        if !should_check && !should_record {
            continue;
        }
        let key = key::prefix(hasher.slot(id), record_kind);
        let id_hash = hasher.erasure_hash(id) as u32;
        if should_check && SlotWriteTimes::read(view, &key)?.has_newer_write(id_hash, timing) {
            return Ok(None);
        }
        if should_record {
            writes.push(IdWrite { key, id_hash, kind });
        }
    }
    Ok(Some(writes))
}

pub(crate) fn record_writes(tx: &mut Transaction<'_>, writes: Vec<IdWrite>, timing: WriteTiming) -> Result<()> {
    for IdWrite { key, id_hash, kind } in writes {
        let mut times = SlotWriteTimes::read(tx, &key)?;
        times.record(id_hash, kind, timing);
        tx.put(key, encode(&times));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_short_pause_a_client_can_lift_its_own_restriction_but_not_one_through_another_node() {
        let paused = WriteTiming { sent_ms: 100, delay_ms: 300 };
        let mut times = SlotWriteTimes::default();
        times.record(0, WriteKind::Restriction, paused);
        assert!(!times.has_newer_write(0, paused));
        times.record(0, WriteKind::Restriction, WriteTiming { sent_ms: 200, delay_ms: 0 });
        assert!(times.has_newer_write(0, paused));
    }

    #[test]
    fn a_restriction_wins_within_one_pause_and_outlasts_its_entry() {
        let paused = WriteTiming { sent_ms: 100, delay_ms: 5_000 };
        let mut times = SlotWriteTimes::default();
        times.record(0, WriteKind::Update, paused);
        assert!(!times.has_newer_write(0, paused));
        times.record(0, WriteKind::Restriction, paused);
        assert!(times.has_newer_write(0, paused) && !times.has_newer_write(1, paused));

        for id_hash in 1..100 {
            times.record(id_hash, WriteKind::Update, paused);
        }
        assert_eq!(times.ids.len(), MAX_IDS_PER_SLOT);
        assert!(times.has_newer_write(0, paused));
        assert!(!times.has_newer_write(0, WriteTiming { sent_ms: 6_000, ..paused }));
    }
}
