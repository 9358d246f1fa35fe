//! Rejects a write that has waited, on a paused node or for a leader, while a newer write changed one of its ids
//! (decision 0111).
//!
//! Each slot has one small record with the times of its latest writes. It holds no ids, so it outlasts erasures and
//! deletions, and it moves with its slot in a split. All replicas must use the same constants.

use crate::ApplyEffects;
use crate::item::ItemShard;
use crate::key::{self, RecordKind};
use crate::record::{decode, encode};
use crate::user::UserShard;
use crate::view::{StateView, Transaction};
use docent_placement::SlotHasher;
use docent_types::Result;
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome};
use docent_types::merge::MergeStep;
use docent_types::user::{Consent, User, UserChange};
use docent_types::write_timing::{WriteTiming, late_write_error};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The number of ids for which a slot keeps times.
const MAX_IDS_PER_SLOT: usize = 16;
/// A command with more ids records only its restrictions, or a bulk load would write twice as many records.
const MAX_RECORDED_BATCH_IDS: usize = 16;

/// What a write does to one id. A *restriction* is an opt-out, a block, a take-down, a deletion or an erasure.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    Update,
    /// It restricts, but may also lift another restriction or replace data.
    RestrictingUpdate,
    /// It only restricts, and is applied however late it is.
    Restriction,
}

impl WriteKind {
    fn for_update(has_restriction: bool) -> WriteKind {
        if has_restriction { WriteKind::RestrictingUpdate } else { WriteKind::Update }
    }

    fn for_consent(consent: Consent) -> WriteKind {
        if !consent.collect && !consent.recommend && !consent.train {
            return WriteKind::Restriction;
        }
        WriteKind::for_update(consent != Consent::default())
    }

    fn for_change(change: &UserChange) -> WriteKind {
        let flags = [change.collect, change.recommend, change.train];
        let has_restriction = flags.contains(&Some(false)) || !change.block.is_empty();
        let has_update = flags.contains(&Some(true)) || !change.unblock.is_empty() || !change.attributes.is_empty();
        if has_restriction && !has_update { WriteKind::Restriction } else { WriteKind::for_update(has_restriction) }
    }

    fn for_imported_user(user: &User) -> WriteKind {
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
type WrittenIds<'a> = Vec<(&'a str, WriteKind)>;

/// A write to one id, whose time is recorded if its command is applied.
struct IdWrite {
    /// The key of the [`SlotWriteTimes`].
    key: Vec<u8>,
    id_hash: u32,
    kind: WriteKind,
}

/// Returns the writes whose times are to be recorded, or `None` if the command is superseded.
fn check_writes(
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

fn record_writes(tx: &mut Transaction<'_>, writes: Vec<IdWrite>, timing: WriteTiming) -> Result<()> {
    for IdWrite { key, id_hash, kind } in writes {
        let mut times = SlotWriteTimes::read(tx, &key)?;
        times.record(id_hash, kind, timing);
        tx.put(key, encode(&times));
    }
    Ok(())
}

impl UserShard {
    pub(crate) fn execute_unless_superseded(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        command: UserCommand,
        timing: WriteTiming,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        if timing.is_late() && self.creates_user_erased_since(tx, &command, timing.sent_ms)? {
            return self.reject_after_erasure(tx, log_index, command);
        }
        let users = written_users(&command);
        let Some(writes) = check_writes(tx, self.hasher, RecordKind::UserWriteTimes, users, timing)? else {
            return Ok((UserOutcome::Superseded, ApplyEffects::default()));
        };
        let (outcome, effects) = self.execute(tx, log_index, command)?;
        if !matches!(outcome, UserOutcome::Rejected(_) | UserOutcome::Redirected | UserOutcome::LinksEnded(_)) {
            record_writes(tx, writes, timing)?;
        }
        Ok((outcome, effects))
    }

    /// Events and merges replace nothing, so they conflict only with an erasure.
    fn creates_user_erased_since(&self, view: &dyn StateView, command: &UserCommand, sent_ms: i64) -> Result<bool> {
        let user_ids: BTreeSet<_> = match command.innermost() {
            UserCommand::Append { events, .. } | UserCommand::ReplaceEvents { events } => {
                events.iter().map(|event| &event.user_id).collect()
            }
            UserCommand::Merge { link, step: step @ (MergeStep::Freeze | MergeStep::AcceptVisitor { .. }) } => {
                BTreeSet::from([step.target(link)])
            }
            UserCommand::RefundOrder { user_id, .. } => BTreeSet::from([user_id]),
            _ => return Ok(false),
        };
        for user_id in user_ids {
            if self.erasures(view, user_id)?.latest_ms() > Some(sent_ms) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn reject_after_erasure(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        command: UserCommand,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let UserCommand::Merge { link, step: MergeStep::AcceptVisitor { .. } } = command else {
            return Ok((UserOutcome::Superseded, ApplyEffects::default()));
        };
        // The frozen visitor needs a decision. Without a profile, the step keeps an earlier one and otherwise rejects.
        let step = MergeStep::AcceptVisitor { profile: None, enrollments: Vec::new(), backdates_enrollments: true };
        Ok(match self.apply_merge_step(tx, log_index, &link, step)? {
            (UserOutcome::Rejected(_), effects) => (UserOutcome::Rejected(late_write_error()), effects),
            accepted_earlier => accepted_earlier,
        })
    }
}

impl ItemShard {
    pub(crate) fn execute_unless_superseded(
        &self,
        tx: &mut Transaction<'_>,
        command: ItemCommand,
        timing: WriteTiming,
    ) -> Result<(ItemOutcome, ApplyEffects)> {
        let items = written_items(&command);
        let Some(writes) = check_writes(tx, self.hasher, RecordKind::ItemWriteTimes, items, timing)? else {
            return Ok((ItemOutcome::Superseded, ApplyEffects::default()));
        };
        // Only a command with a timing records confirmations, because all replicas are known to do so by then.
        let (outcome, effects) = self.execute_and_confirm(tx, command)?;
        if !matches!(outcome, ItemOutcome::Rejected(..)) {
            record_writes(tx, writes, timing)?;
        }
        Ok((outcome, effects))
    }
}

fn written_users(command: &UserCommand) -> Option<WrittenIds<'_>> {
    Some(match command.innermost() {
        UserCommand::SetConsent { user_id, consent } => {
            vec![(user_id.as_str(), WriteKind::for_consent(*consent))]
        }
        UserCommand::SetBlocks { user_id, blocks } => {
            vec![(user_id.as_str(), WriteKind::for_update(!blocks.is_empty()))]
        }
        UserCommand::Change { user_id, change } => {
            vec![(user_id.as_str(), WriteKind::for_change(change))]
        }
        UserCommand::DeleteUser { user_id, .. } => vec![(user_id.as_str(), WriteKind::Restriction)],
        UserCommand::Merge { link, step: MergeStep::EraseAlias { .. } } => {
            vec![(link.visitor.as_str(), WriteKind::Restriction)]
        }
        // The account takes over the visitor's opt-outs and blocks.
        UserCommand::Merge { link, step: MergeStep::AcceptVisitor { profile: Some(visitor), .. } }
            if WriteKind::for_imported_user(visitor) != WriteKind::Update =>
        {
            vec![(link.account.as_str(), WriteKind::Restriction)]
        }
        UserCommand::PutProfiles { profiles } => {
            profiles.iter().map(|profile| (profile.user_id.as_str(), WriteKind::Update)).collect()
        }
        UserCommand::ImportUsers { users, .. } => {
            users.iter().map(|user| (user.user_id.as_str(), WriteKind::for_imported_user(user))).collect()
        }
        UserCommand::ImportUpdates { updates, .. } => {
            let users = updates.iter().map(|update| &update.user);
            users.map(|user| (user.user_id.as_str(), WriteKind::for_imported_user(user))).collect()
        }
        _ => return None,
    })
}

fn written_items(command: &ItemCommand) -> Option<WrittenIds<'_>> {
    Some(match command {
        ItemCommand::IfRevision { command, .. } => return written_items(command),
        ItemCommand::SetTakenDown { item_id, is_taken_down, .. } => {
            let kind = if *is_taken_down { WriteKind::Restriction } else { WriteKind::Update };
            vec![(item_id.as_str(), kind)]
        }
        ItemCommand::Delete { item_id, .. } => vec![(item_id.as_str(), WriteKind::RestrictingUpdate)],
        ItemCommand::Put { items } => items.iter().map(|item| (item.item_id.as_str(), WriteKind::Update)).collect(),
        ItemCommand::Change { changes } => {
            changes.iter().map(|(item_id, _)| (item_id.as_str(), WriteKind::Update)).collect()
        }
        ItemCommand::Import { items, .. } => {
            let ids =
                items.iter().map(|state| (state.item.item_id.as_str(), WriteKind::for_update(state.is_taken_down)));
            ids.collect()
        }
        ItemCommand::ImportUpdates { updates, .. } => {
            let ids = updates.iter().map(|update| (update.item_id.as_str(), WriteKind::for_update(update.take_down)));
            ids.collect()
        }
        _ => return None,
    })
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
