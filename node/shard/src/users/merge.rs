//! The state transitions of the merge protocol. See `docs/design/feedback-and-orders.md#merges`.
//!
//! A merge first *freezes* the visitor, which stops all writes to it. The visitor then either becomes an alias of the
//! account or, if the merge is aborted, an ordinary user again. An account lists every visitor that it has accepted. An
//! id is never a visitor and an account at the same time, so there are no chains and no cycles, and every id of a
//! person is at most one step away from the account.

use crate::ApplyEffects;
use crate::events::Placement;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{BrowserUsage, MergeTarget, MergedVisitor, UserRecord, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::impressions::{ReportOutcome, add_impressions};
use crate::users::orders::settled_number;
use crate::users::state_machine::UserShard;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::error::Result;
use docent_types::event::{Event, EventOutcome};
use docent_types::event_record::{EventRecord, EventSequence};
use docent_types::experiment::Enrollment;
use docent_types::limits::{MAX_BLOCKS, MAX_MERGED_VISITORS, MAX_PENDING_MERGES};
use docent_types::merge::{CopyProgress, MergeActivity, MergeLink, MergeState, MergeStep, VisitorState};
use docent_types::opt_out_periods::OptOutPeriods;
use docent_types::packed_impressions::packed_record_id;
use docent_types::user::{Consent, User};
use docent_types::{Error, ErrorKind, EventId, UserId};
use std::collections::BTreeSet;

/// The wait that is suggested to a client when too many merges are unfinished, in milliseconds.
const RETRY_AFTER_MS: u32 = 1_000;

/// Reads the unfinished merges and erasures of a shard.
///
/// # Errors
/// Fails if the store cannot be read or a record is corrupt.
pub fn read_merge_activity(view: &dyn StateView) -> Result<MergeActivity> {
    match view.get(&key::merge_activity())? {
        Some(bytes) => decode("list of pending merges", &bytes),
        None => Ok(MergeActivity::default()),
    }
}

pub(crate) fn conflict(message: impl Into<String>) -> UserOutcome {
    UserOutcome::Rejected(Error::new(ErrorKind::Conflict, message))
}

impl UserRecord {
    /// Returns true if writes under this id must wait for a merge or be forwarded to an account.
    pub fn redirects_writes(&self) -> bool {
        self.merge_target.is_some()
    }

    /// Returns the account that this id is an alias of.
    pub fn merged_into(&self) -> Option<&UserId> {
        let committed = self.merge_target.as_ref().filter(|target| target.is_committed);
        committed.map(|target| &target.account)
    }

    /// Returns true if this id is the visitor in the merge attempt that `link` identifies.
    fn is_visitor_of(&self, link: &MergeLink) -> bool {
        self.merge_target.as_ref().is_some_and(|target| target.merge_id == link.merge_id)
    }

    /// Returns true if this account has accepted the merge attempt that `link` identifies, and has not been erased
    /// since.
    pub(crate) fn has_accepted(&self, link: &MergeLink) -> bool {
        self.visitors.get(&link.visitor).is_some_and(|merged_visitor| merged_visitor.merge_id == link.merge_id)
    }
}

impl MergeTarget {
    pub(crate) fn link(&self, visitor: &UserId) -> MergeLink {
        MergeLink { visitor: visitor.clone(), account: self.account.clone(), merge_id: self.merge_id }
    }
}

impl UserShard {
    /// Reads what is needed to continue the merge or the erasure of an id.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn merge_state(&self, view: &dyn StateView, user_id: &UserId) -> Result<MergeState> {
        let target = self.user_record(view, user_id)?.and_then(|record| record.merge_target);
        let visitor = match target {
            None => None,
            Some(target) if target.is_committed => Some(VisitorState::Alias(target.link(user_id))),
            Some(target) => {
                let profile = self.profile(view, user_id)?;
                let enrollments = self.enrollments(view, user_id)?;
                profile.map(|profile| VisitorState::Frozen { link: target.link(user_id), profile, enrollments })
            }
        };
        Ok(MergeState { visitor, pending_erasures: self.pending_erasures(view, user_id)? })
    }

    /// Returns true if the command addresses a single user who is being merged or is an alias, so that it must not be
    /// applied.
    pub(crate) fn must_redirect(&self, view: &dyn StateView, command: &UserCommand) -> Result<bool> {
        let (UserCommand::SetConsent { user_id, .. }
        | UserCommand::SetBlocks { user_id, .. }
        | UserCommand::Change { user_id, .. }
        | UserCommand::DeleteEvents { user_id, .. }
        | UserCommand::DeleteUser { user_id, .. }
        | UserCommand::RefundOrder { user_id, .. }
        | UserCommand::IfRevision { user_id, .. }) = command
        else {
            return Ok(false);
        };
        let record = self.user_record(view, user_id)?;
        Ok(record.is_some_and(|record| record.redirects_writes()))
    }

    /// Applies one step of a merge. Events that the step stores are sequenced at `log_index`.
    pub(crate) fn apply_merge_step(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        link: &MergeLink,
        step: MergeStep,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let users_changed = vec![step.target(link).clone()];
        let mut evicted_event_count = 0;
        let outcome = match step {
            MergeStep::Freeze => self.freeze_visitor(tx, link)?,
            MergeStep::AcceptVisitor { profile, enrollments, backdates_enrollments } => self.accept_visitor(
                tx,
                log_index,
                link,
                profile.map(|profile| *profile),
                enrollments,
                backdates_enrollments,
            )?,
            MergeStep::CopyEvents { after, events, next } => {
                let outcome = self.copy_events(tx, log_index, link, after, &events, next)?;
                evicted_event_count = self.enforce_browser_quota(tx, &link.account)?;
                outcome
            }
            MergeStep::CopyReplaced(states) => self.copy_replaced(tx, link, states)?,
            MergeStep::Commit => self.commit_merge(tx, link)?,
            MergeStep::Abort => self.abort_merge(tx, link)?,
            MergeStep::EraseAlias { erased_ms, consent } => self.erase_alias(tx, link, erased_ms, consent)?,
            MergeStep::ConfirmAliasErased => self.confirm_alias_erased(tx, link)?,
        };
        Ok((outcome, ApplyEffects { users_changed, evicted_event_count, ..ApplyEffects::default() }))
    }

    /// Records that a merge or erasure step changed this id, and whether the merge or erasure is still unfinished.
    pub(crate) fn record_merge_activity(&self, tx: &mut Transaction<'_>, user_id: &UserId) -> Result<()> {
        let target = self.user_record(tx, user_id)?.and_then(|record| record.merge_target);
        let is_frozen = target.is_some_and(|target| !target.is_committed);
        let has_pending_erasures = tx.contains(&self.key(RecordKind::PendingErasures, user_id))?;

        let mut activity = read_merge_activity(tx)?;
        activity.version += 1;
        if is_frozen || has_pending_erasures {
            activity.pending.insert(user_id.clone());
        } else {
            activity.pending.remove(user_id);
        }
        tx.put(key::merge_activity(), encode(&activity));
        Ok(())
    }

    fn freeze_visitor(&self, tx: &mut Transaction<'_>, link: &MergeLink) -> Result<UserOutcome> {
        let visitor_key = self.key(RecordKind::User, &link.visitor);
        let visitor_was_known = tx.contains(&visitor_key)?;
        let mut visitor = self.record_or_initial(tx, &link.visitor)?;
        if visitor.merge_target.is_some() {
            return Ok(UserOutcome::Redirected);
        }
        if !visitor.visitors.is_empty() {
            return Ok(conflict("the visitor has aliases of its own; an account cannot be merged into another one"));
        }
        if read_merge_activity(tx)?.pending.len() >= MAX_PENDING_MERGES {
            let message = format!("{MAX_PENDING_MERGES} merges are waiting for other shards; try again later");
            return Ok(UserOutcome::Rejected(Error::overloaded(message, RETRY_AFTER_MS)));
        }
        visitor.merge_target = Some(MergeTarget {
            account: link.account.clone(),
            merge_id: link.merge_id,
            is_committed: false,
            visitor_was_known,
        });
        tx.put(visitor_key, encode(&visitor));
        self.record_merge_activity(tx, &link.visitor)?;
        Ok(UserOutcome::Done)
    }

    fn accept_visitor(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        link: &MergeLink,
        profile: Option<User>,
        enrollments: Vec<Enrollment>,
        backdates_enrollments: bool,
    ) -> Result<UserOutcome> {
        // The shard remembers a decision only for a limited number of log entries, but an acceptance is also in the
        // account's own records. Without this check a merge that is resumed very late could be decided twice.
        let mut account = self.record_or_initial(tx, &link.account)?;
        let pending_erasures = self.pending_erasures(tx, &link.account)?;
        if account.has_accepted(link) || pending_erasures.iter().any(|erasure| erasure.link == *link) {
            return Ok(UserOutcome::Done);
        }

        let Some(visitor) = profile else {
            return Ok(conflict("the merge was interrupted and had no effect; try again"));
        };
        if account.merged_into().is_some() {
            return Ok(conflict(
                "the user is itself an alias; merge into the account that GET /v1/users/{id} names as merged_into",
            ));
        }
        if account.merge_target.is_some() {
            return Ok(conflict("the user is being merged into another account; try again"));
        }
        if account.visitors.len() >= MAX_MERGED_VISITORS {
            return Ok(conflict(format!("the user already has {MAX_MERGED_VISITORS} aliases, which is the limit")));
        }
        let mut blocks = self.blocks(tx, &link.account)?;
        blocks.extend(visitor.blocks);
        blocks.sort();
        blocks.dedup();
        if blocks.len() > MAX_BLOCKS {
            let count = blocks.len();
            return Ok(conflict(format!(
                "the visitor and the user block {count} items together, and the limit is {MAX_BLOCKS}; unblock some"
            )));
        }

        let mut progress = CopyProgress::default();
        for (name, value) in visitor.attributes {
            if account.attributes.contains_key(&name) {
                continue;
            }
            let total_bytes = value.len() + account.attributes.values().map(String::len).sum::<usize>();
            if account.attributes.len() < self.limits.max_attributes
                && total_bytes <= self.limits.max_total_attribute_bytes
            {
                account.attributes.insert(name, value);
            } else {
                progress.counts.attributes_dropped += 1;
            }
        }
        // The visitor's own opt-out does not remove events that were collected before it, with or without a merge.
        let keeps_events = account.consent.collect;
        account.add_opt_outs(visitor.consent, &visitor.opt_out_periods);
        let merged_visitor = MergedVisitor { merge_id: link.merge_id, keeps_events, progress };
        account.visitors.insert(link.visitor.clone(), merged_visitor);

        tx.put(self.key(RecordKind::User, &link.account), encode(&account));
        self.put_blocks(tx, &link.account, blocks);
        let erased_ms = self.last_erased_ms(tx, &link.account, &account)?;
        for enrollment in enrollments {
            let backdates =
                backdates_enrollments && erased_ms.is_none_or(|erased_ms| erased_ms < enrollment.enrolled_ms);
            self.inherit_enrollment(tx, log_index, &link.account, enrollment, backdates)?;
        }
        self.record_merge_activity(tx, &link.account)?;
        Ok(UserOutcome::Done)
    }

    fn copy_events(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        link: &MergeLink,
        after: Option<EventId>,
        events: &[Event],
        next: Option<EventId>,
    ) -> Result<UserOutcome> {
        let mut account = self.record_or_initial(tx, &link.account)?;
        let merged_visitor =
            account.visitors.get_mut(&link.visitor).filter(|merged_visitor| merged_visitor.merge_id == link.merge_id);
        let Some(merged_visitor) = merged_visitor else {
            return Ok(UserOutcome::NotFound);
        };
        // Each page is applied once. A second copy could bring back an event that was deleted in between.
        if merged_visitor.progress.is_complete || merged_visitor.progress.after != after {
            return Ok(UserOutcome::Copied(merged_visitor.progress.clone()));
        }

        let erasures = self.erasures(tx, &link.account)?;
        let record_ids = Vec::from_iter(
            events.iter().map(|event| event.event_id.as_str()).map(|id| packed_record_id(id).unwrap_or(id)),
        );
        let stored = self.events(&link.account);
        let loaded = stored.load(tx, record_ids.clone(), Placement::Bulk)?;
        let mut editor = loaded.edit()?;
        for (offset, (event, record_id)) in (0u32..).zip(events.iter().zip(record_ids)) {
            let record =
                EventRecord { event_id: record_id, ..event.into() }.sequenced_at(EventSequence { log_index, offset });
            let happened_ms = record.ordered_ms().unwrap_or(event.timestamp_ms);
            if !merged_visitor.keeps_events
                || account.opt_out_periods.includes(happened_ms)
                || erasures.covers(record_id, event.timestamp_ms)
            {
                merged_visitor.progress.counts.not_collected += 1;
                continue;
            }
            let slot = editor.slot(record_id)?;
            if packed_record_id(record_id).is_some() {
                match add_impressions(slot, &record, record.impressions()) {
                    ReportOutcome::Added { usage, .. } => account.browser_usage += usage,
                    ReportOutcome::Unchanged(EventOutcome::Duplicate) => {}
                    ReportOutcome::Unchanged(_) => {
                        merged_visitor.progress.counts.not_collected += 1;
                        continue;
                    }
                }
            } else {
                account.browser_usage += BrowserUsage::for_event(&record).unwrap_or_default();
                if slot.get().is_none() {
                    slot.set(Some(record));
                }
            }
            merged_visitor.progress.counts.events += 1;
        }
        editor.commit(tx)?;
        let numbers = BTreeSet::from_iter(events.iter().filter_map(|event| settled_number(&event.into())));
        if !numbers.is_empty() {
            self.settle_orders(tx, &link.account, &|number| numbers.contains(number))?;
        }
        merged_visitor.progress.is_complete = next.is_none();
        merged_visitor.progress.after = next;

        let progress = merged_visitor.progress.clone();
        tx.put(self.key(RecordKind::User, &link.account), encode(&account));
        self.record_merge_activity(tx, &link.account)?;
        Ok(UserOutcome::Copied(progress))
    }

    fn commit_merge(&self, tx: &mut Transaction<'_>, link: &MergeLink) -> Result<UserOutcome> {
        let mut visitor = self.record_or_initial(tx, &link.visitor)?;
        if !visitor.is_visitor_of(link) || visitor.merged_into().is_some() {
            return Ok(UserOutcome::Done);
        }
        let removed = self.remove_events(tx, &link.visitor, None)?;
        tx.delete(self.key(RecordKind::Blocks, &link.visitor));
        self.stored_recommendations(&link.visitor).expire(tx, i64::MAX)?;
        self.clear_enrollments(tx, &link.visitor)?;
        // The account does not inherit a vector, which would hide the rest of its history.
        self.clear_vectors(tx, &link.visitor)?;

        visitor.moved_event_hashes = removed.newest_id_hashes.into_iter().rev().collect();
        visitor.attributes.clear();
        visitor.browser_usage = BrowserUsage::default();
        visitor.attribute_times_ms.clear();
        visitor.consent = Consent::default();
        visitor.opt_out_periods = OptOutPeriods::default();
        if let Some(target) = &mut visitor.merge_target {
            target.is_committed = true;
        }
        tx.put(self.key(RecordKind::User, &link.visitor), encode(&visitor));
        self.record_merge_activity(tx, &link.visitor)?;
        Ok(UserOutcome::Done)
    }

    fn abort_merge(&self, tx: &mut Transaction<'_>, link: &MergeLink) -> Result<UserOutcome> {
        let mut visitor = self.record_or_initial(tx, &link.visitor)?;
        let Some(target) = visitor.merge_target.take_if(|target| target.merge_id == link.merge_id) else {
            return Ok(UserOutcome::Done);
        };
        let visitor_key = self.key(RecordKind::User, &link.visitor);
        if target.visitor_was_known {
            tx.put(visitor_key, encode(&visitor));
        } else {
            tx.delete(visitor_key);
        }
        self.record_merge_activity(tx, &link.visitor)?;
        Ok(UserOutcome::Done)
    }

    fn erase_alias(
        &self,
        tx: &mut Transaction<'_>,
        link: &MergeLink,
        erased_ms: i64,
        consent: Consent,
    ) -> Result<UserOutcome> {
        let mut visitor = self.record_or_initial(tx, &link.visitor)?;
        if visitor.is_visitor_of(link) {
            visitor.consent = visitor.consent.intersect(consent);
            self.erase_id(tx, &link.visitor, Some(visitor), erased_ms, None)?;
            self.record_merge_activity(tx, &link.visitor)?;
        }
        Ok(UserOutcome::Done)
    }

    fn confirm_alias_erased(&self, tx: &mut Transaction<'_>, link: &MergeLink) -> Result<UserOutcome> {
        let mut pending = self.pending_erasures(tx, &link.account)?;
        if let Some(position) = pending.iter().position(|erasure| erasure.link == *link) {
            pending.remove(position);
            self.put_pending_erasures(tx, &link.account, &pending)?;
        }
        Ok(UserOutcome::Done)
    }
}
