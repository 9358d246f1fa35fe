//! Sends the steps of merges and erasures in order, and forwards writes from an alias to its account.
//! See `docs/design/feedback-and-orders.md#merges`.
//!
//! This module holds no state. All progress is in the shards, so any caller can continue what another one began: the
//! client's gateway, a write that finds its user in the middle of a merge, a snapshot, or the shard's leader after a
//! crash. Several of them may do so at the same time. The model check beside this file runs this code against the real
//! shard logic.

use crate::data::users::EventsPage;
use docent_placement::hash::fingerprint;
use docent_proto::internal::shard::SnapshotStep;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::Event;
use docent_types::experiment::{Enrollment, EnrollmentMerge};
use docent_types::merge::{
    MAX_REDIRECTS, MergeActivity, MergeCounts, MergeLink, MergeState, MergeStep, PendingAliasErasure, VisitorState,
    too_many_redirects,
};
use docent_types::order::ReplacedEvent;
use docent_types::order_line::OrderSource;
use docent_types::user::User;
use docent_types::{Error, ErrorKind, EventId, Result, ShardId, UserId};
use futures::future::{join_all, try_join_all};
use std::collections::BTreeMap;

/// Number of independent merges or erasures that one request works on concurrently.
pub const CONCURRENT_OPERATIONS: usize = 16;
/// Maximum attempts at a snapshot. With merges paused, an attempt fails only if a merge step was already proposed.
const MAX_SNAPSHOT_ATTEMPTS: usize = 20;
/// The prefix of the ids that a visitor's events have in the account.
const MOVED_EVENT_PREFIX: &str = "merged:";

/// The user shards, as the protocol needs them. All reads are linearizable.
#[expect(async_fn_in_trait, reason = "the futures of the model check are not Send")]
pub trait UserShards {
    fn all_shards(&self) -> Result<Vec<ShardId>>;

    /// Returns a number that no other merge or write has.
    fn unique_number(&self) -> u64;

    /// Returns true if either id stands for many people, and so must not be merged.
    fn has_shared_id(&self, _visitor: &UserId, _account: &UserId) -> Result<bool> {
        Ok(false)
    }

    /// Returns the present time, if an account may keep the enrollments of its visitors beside its own.
    fn enrollment_merge(&self) -> Option<EnrollmentMerge> {
        None
    }

    /// Like [`moved_event_id`], for ids as the shards store them.
    fn moved_event_id(&self, visitor: &UserId, event_id: &EventId) -> Result<EventId>;

    /// Applies a command on the shard of `user_id`. A second write with the same key returns the first one's outcome.
    async fn write(&self, user_id: &UserId, idempotency_key: u64, command: UserCommand) -> Result<UserOutcome>;

    async fn merge_state(&self, user_id: &UserId) -> Result<MergeState>;

    /// Reads a page of the events that are stored under an id. The page fits into one log entry.
    async fn events_page(&self, user_id: &UserId, after: Option<EventId>) -> Result<EventsPage>;

    /// Copies the visitor's stored recommendations to the account. Repeating it has no visible effect.
    async fn copy_stored_recommendations(&self, link: &MergeLink) -> Result<()>;

    /// Reads what imports have replaced of a frozen visitor's events.
    async fn replaced_events(&self, _visitor: &UserId) -> Result<Vec<ReplacedEvent>> {
        Ok(Vec::new())
    }

    async fn snapshot_step(&self, shard: ShardId, snapshot_id: u64, step: SnapshotStep) -> Result<MergeActivity>;
}

/// Merges `visitor` into `account`. Repeating a merge that is done succeeds and counts nothing.
///
/// # Errors
/// `Conflict` or `Overloaded` if the merge is rejected, which leaves no trace. `Unknown` if it may still take effect.
pub async fn merge(shards: &impl UserShards, visitor: &UserId, account: &UserId) -> Result<MergeCounts> {
    merge_if(shards, visitor, account, std::future::ready(Ok(()))).await
}

/// Like [`merge`], but runs `check` once writes to the visitor have stopped, and cancels the merge if it fails.
///
/// Another caller who meets the frozen visitor finishes the merge without the check, so make it before the call too.
pub async fn merge_if(
    shards: &impl UserShards,
    visitor: &UserId,
    account: &UserId,
    check: impl Future<Output = Result<()>>,
) -> Result<MergeCounts> {
    if shards.has_shared_id(visitor, account)? {
        let message = "one of the ids is a placeholder or is in the schema's guest_ids; merge only after a log-in";
        return Err(Error::new(ErrorKind::Conflict, message));
    }
    for _ in 0..MAX_REDIRECTS {
        let link = MergeLink { visitor: visitor.clone(), account: account.clone(), merge_id: shards.unique_number() };
        match send_step(shards, &link, MergeStep::Freeze).await? {
            UserOutcome::Done => return complete_own_merge(shards, &link, check.await).await,
            UserOutcome::Rejected(error) => return Err(error),
            UserOutcome::Redirected => {}
            _ => return Err(unexpected_outcome()),
        }
        match resolve_alias(shards, visitor).await? {
            Some(existing) if existing.account == *account => return Ok(MergeCounts::default()),
            Some(_) => return Err(Error::new(ErrorKind::Conflict, "the visitor is already an alias of another user")),
            // The other merge was rejected, so this one can start.
            None => {}
        }
    }
    Err(too_many_redirects())
}

async fn complete_own_merge(shards: &impl UserShards, link: &MergeLink, checked: Result<()>) -> Result<MergeCounts> {
    let state = shards.merge_state(&link.visitor).await.map_err(merge_interrupted)?;
    let (profile, enrollments) = match state.visitor {
        Some(VisitorState::Frozen { link: frozen, profile, enrollments }) if frozen == *link && checked.is_ok() => {
            (Some(profile), enrollments)
        }
        // Without a profile, the account's shard rejects the merge, or remembers how another caller has ended it.
        _ => (None, Vec::new()),
    };
    match complete_merge(shards, link, profile, enrollments).await.map_err(merge_interrupted)? {
        MergeResult::Merged(counts) => Ok(counts),
        MergeResult::Rejected(error) => checked.and(Err(error)),
    }
}

enum MergeResult {
    Merged(MergeCounts),
    Rejected(Error),
}

/// Completes a merge for which writes to the visitor have been stopped: the account accepts the visitor, the data is
/// copied, and the visitor becomes an alias.
async fn complete_merge(
    shards: &impl UserShards,
    link: &MergeLink,
    profile: Option<User>,
    mut enrollments: Vec<Enrollment>,
) -> Result<MergeResult> {
    for enrollment in &mut enrollments {
        enrollment.merge = shards.enrollment_merge();
    }
    let step = MergeStep::AcceptVisitor { profile: profile.map(Box::new), enrollments, backdates_enrollments: true };
    let accept_visitor = UserCommand::Merge { link: link.clone(), step };
    if let UserOutcome::Rejected(error) = shards.write(&link.account, link.merge_id, accept_visitor).await? {
        send_step(shards, link, MergeStep::Abort).await?;
        return Ok(MergeResult::Rejected(error));
    }

    let mut after = None;
    let counts = loop {
        let (events, next) = shards.events_page(&link.visitor, after.clone()).await?;
        let events =
            events.into_iter().map(|event| moved_event(shards, event, &link.account)).collect::<Result<_>>()?;
        match send_step(shards, link, MergeStep::CopyEvents { after, events, next }).await? {
            UserOutcome::Copied(progress) if progress.is_complete => break progress.counts,
            UserOutcome::Copied(progress) => after = progress.after,
            // The account was erased after it accepted the visitor. The merge counts as done before that erasure.
            UserOutcome::NotFound => {
                end_link(shards, link).await?;
                return Ok(MergeResult::Merged(MergeCounts::default()));
            }
            _ => return Err(unexpected_outcome()),
        }
    };
    let replaced = shards.replaced_events(&link.visitor).await?;
    if !replaced.is_empty() {
        let moved = |state: ReplacedEvent| {
            Ok(ReplacedEvent { event: moved_event(shards, state.event, &link.account)?, ..state })
        };
        send_step(shards, link, MergeStep::CopyReplaced(replaced.into_iter().map(moved).collect::<Result<_>>()?))
            .await?;
    }
    shards.copy_stored_recommendations(link).await?;
    send_step(shards, link, MergeStep::Commit).await?;
    Ok(MergeResult::Merged(counts))
}

/// Finishes the id's merge if one is in progress, and returns the merge's link if the id is an alias afterwards.
///
/// The link may have ended by the time it is used, which the account's shard detects.
pub async fn resolve_alias(shards: &impl UserShards, user_id: &UserId) -> Result<Option<MergeLink>> {
    match shards.merge_state(user_id).await.map_err(waiting_for_merge)?.visitor {
        None => Ok(None),
        Some(VisitorState::Alias(link)) => Ok(Some(link)),
        Some(VisitorState::Frozen { link, profile, enrollments }) => {
            match complete_merge(shards, &link, Some(profile), enrollments).await.map_err(waiting_for_merge)? {
                MergeResult::Merged(_) => Ok(Some(link)),
                MergeResult::Rejected(_) => Ok(None),
            }
        }
    }
}

/// Removes the visitor's side of a link that the account no longer has.
pub async fn end_link(shards: &impl UserShards, link: &MergeLink) -> Result<()> {
    erase_remaining_aliases(shards, &link.account).await?;
    // Normally the erasure has removed the alias and this does nothing. It matters when the account's shard was
    // recovered from a replica that lacked the merge: the alias could otherwise never be written or erased again.
    send_step(shards, link, MergeStep::Abort).await?;
    Ok(())
}

/// Sends a write that addresses one user to whichever id holds that person's data.
///
/// `command_for` builds the command for a given id: first for `user_id`, and for its account if it is an alias.
pub async fn write_to_person(
    shards: &impl UserShards,
    user_id: &UserId,
    command_for: &(dyn Fn(&UserId) -> Result<UserCommand> + Sync),
) -> Result<PersonWrite> {
    for _ in 0..MAX_REDIRECTS {
        let outcome = shards.write(user_id, shards.unique_number(), command_for(user_id)?).await?;
        if !is_redirected(&outcome) {
            return Ok(PersonWrite { applied_to: user_id.clone(), outcome });
        }
        let Some(link) = resolve_alias(shards, user_id).await? else { continue };

        let command = Box::new(command_for(&link.account)?);
        let forwarded = UserCommand::Forwarded { links: vec![link.clone()], command };
        match shards.write(&link.account, shards.unique_number(), forwarded).await? {
            UserOutcome::LinksEnded(_) => end_link(shards, &link).await.map_err(waiting_for_merge)?,
            outcome => return Ok(PersonWrite { applied_to: link.account, outcome }),
        }
    }
    Err(too_many_redirects())
}

/// The result of [`write_to_person`].
pub struct PersonWrite {
    /// The id that was given, or its account.
    pub(crate) applied_to: UserId,
    pub outcome: UserOutcome,
}

fn is_redirected(outcome: &UserOutcome) -> bool {
    match outcome {
        UserOutcome::Redirected => true,
        UserOutcome::Partial { redirected, .. } => !redirected.is_empty(),
        UserOutcome::Updated(outcome) => !outcome.redirected.is_empty(),
        _ => false,
    }
}

/// Erases a person under all of their ids, given any one of them. Returns false if nothing was stored. The
/// times are those of [`UserCommand::DeleteUser`].
///
/// # Errors
/// `Unknown` if the erasure may have begun. The account's shard leader then finishes it.
pub async fn erase_person(
    shards: &impl UserShards,
    user_id: &UserId,
    erased_ms: i64,
    max_valid_time_ms: Option<i64>,
) -> Result<bool> {
    let erase = |id: &UserId| Ok(UserCommand::DeleteUser { user_id: id.clone(), erased_ms, max_valid_time_ms });
    let write = write_to_person(shards, user_id, &erase).await?;
    match write.outcome {
        UserOutcome::Done => Ok(true),
        UserOutcome::NotFound => Ok(false),
        UserOutcome::AliasesRemain => {
            erase_remaining_aliases(shards, &write.applied_to).await.map_err(erasure_interrupted)?;
            Ok(true)
        }
        _ => Err(unexpected_outcome()),
    }
}

async fn erase_remaining_aliases(shards: &impl UserShards, account: &UserId) -> Result<()> {
    let pending = shards.merge_state(account).await?.pending_erasures;
    let mut result = Ok(());
    for erasures in pending.chunks(CONCURRENT_OPERATIONS) {
        // An alias on an unavailable shard must not keep the others from being erased.
        let results = join_all(erasures.iter().map(|erasure| erase_alias(shards, erasure))).await;
        result = result.and(results.into_iter().collect());
    }
    result
}

async fn erase_alias(shards: &impl UserShards, erasure: &PendingAliasErasure) -> Result<()> {
    let step = MergeStep::EraseAlias { erased_ms: erasure.erased_ms, consent: erasure.consent };
    send_step(shards, &erasure.link, step).await?;
    send_step(shards, &erasure.link, MergeStep::ConfirmAliasErased).await?;
    Ok(())
}

/// Finishes whatever merge or erasure is pending for an id.
pub async fn finish_pending(shards: &impl UserShards, user_id: &UserId) -> Result<()> {
    resolve_alias(shards, user_id).await?;
    erase_remaining_aliases(shards, user_id).await
}

/// Runs `capture` while no merge or erasure is half done on any shard, and returns its result with each shard's
/// [`MergeActivity::version`] during that time. `capture` may run several times.
///
/// Pausing new merges only makes success likely. The guarantee comes from the versions: if no shard had pending work
/// before `capture`, and none has changed its version after it, then no step was applied in between.
pub(crate) async fn between_merges<T, Capture: Future<Output = Result<T>>>(
    shards: &impl UserShards,
    snapshot_id: u64,
    capture: impl Fn() -> Capture,
) -> Result<(T, BTreeMap<ShardId, u64>)> {
    for _ in 0..MAX_SNAPSHOT_ATTEMPTS {
        let before = on_all_shards(shards, snapshot_id, SnapshotStep::PauseMerges).await?;
        let pending: Vec<&UserId> = before.values().flat_map(|activity| &activity.pending).collect();
        if !pending.is_empty() {
            for user_ids in pending.chunks(CONCURRENT_OPERATIONS) {
                try_join_all(user_ids.iter().map(|user_id| finish_pending(shards, user_id))).await?;
            }
            continue;
        }
        let captured = capture().await?;
        let after = on_all_shards(shards, snapshot_id, SnapshotStep::ReadActivity).await?;
        if after == before {
            let versions = after.into_iter().map(|(shard, activity)| (shard, activity.version)).collect();
            return Ok((captured, versions));
        }
    }
    Err(Error::new(
        ErrorKind::Unavailable,
        "could not take a consistent snapshot, because user merges were in progress; try again",
    ))
}

/// Sends a snapshot step to all user shards concurrently, and returns their merge activity.
pub(crate) async fn on_all_shards(
    shards: &impl UserShards,
    snapshot_id: u64,
    step: SnapshotStep,
) -> Result<BTreeMap<ShardId, MergeActivity>> {
    let ids = shards.all_shards()?;
    let activities = join_all(ids.iter().map(|shard| shards.snapshot_step(*shard, snapshot_id, step))).await;
    ids.into_iter().zip(activities).map(|(shard, activity)| Ok((shard, activity?))).collect()
}

async fn send_step(shards: &impl UserShards, link: &MergeLink, step: MergeStep) -> Result<UserOutcome> {
    let target = step.target(link);
    let command = UserCommand::Merge { link: link.clone(), step };
    shards.write(target, shards.unique_number(), command).await
}

/// Returns the plain id that a visitor's event has in the account. Two visitors may both have an event "1".
pub(crate) fn moved_event_id(visitor: &UserId, event_id: &EventId) -> Result<EventId> {
    // Listing an alias's events shows the ids that they have in the account, and a client may send those back.
    if event_id.as_str().starts_with(MOVED_EVENT_PREFIX) {
        return Ok(event_id.clone());
    }
    // An order line stays one event when the shop moves a guest's order to the account too.
    if event_id.as_str().starts_with(docent_types::order_line::LINE_ID_PREFIX) {
        return Ok(event_id.clone());
    }
    EventId::new(format!("{MOVED_EVENT_PREFIX}{:016x}", fingerprint(&format!("{visitor}\0{event_id}"))))
}

/// Returns a visitor's event as an event of the account.
pub(crate) fn moved_event(shards: &impl UserShards, mut event: Event, account: &UserId) -> Result<Event> {
    let event_id = shards.moved_event_id(&event.user_id, &event.event_id)?;
    if event_id != event.event_id && event.order_source() == OrderSource::TableWithEventIds {
        event.kind.change_order(|line| line.source = Some(OrderSource::MergedTableWithEventIds));
    }
    Ok(Event { event_id, user_id: account.clone(), ..event })
}

fn unexpected_outcome() -> Error {
    Error::new(
        ErrorKind::Internal,
        "a shard responded to a step of a merge or an erasure with the outcome of another command",
    )
}

fn merge_interrupted(cause: Error) -> Error {
    let message =
        format!("the merge was interrupted and continues in the background; repeat it to see the result: {cause}");
    Error::new(ErrorKind::Unknown, message)
}

fn erasure_interrupted(cause: Error) -> Error {
    let message =
        format!("the erasure was interrupted and continues in the background; repeat it to confirm it: {cause}");
    Error::new(ErrorKind::Unknown, message)
}

/// Returns the error for a request that had no effect, because it was blocked by another caller's merge or erasure.
pub fn waiting_for_merge(cause: Error) -> Error {
    Error::new(
        ErrorKind::Unavailable,
        format!("a merge or an erasure of this user is not finished yet; try again: {cause}"),
    )
}
