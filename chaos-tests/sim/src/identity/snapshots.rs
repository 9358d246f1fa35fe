//! Takes a backup or an export through a node's gateway, and extracts the identity workload's users and events. A
//! backup is restored into empty shards first, so the checkers see what a restored cluster would have.

use crate::member::HostTask;
use crate::result_slot::ResultSlot;
use docent_checker::history::{RecordedConsent, RecordedUserState, SnapshotEvent, UserSnapshotSource};
use docent_gateway::Gateway;
use docent_gateway::data::export::ExportReadPoint;
use docent_gateway::data::snapshot::UserSnapshot;
use docent_handlers::backups::{BackupHandlers, ShardStatePage};
use docent_handlers::exports::ExportHandlers;
use docent_placement::SlotHasher;
use docent_security::backup_key::{BackupKey, PageContext};
use docent_security::pseudonym::{IdCipher, IdKind, PseudonymKey};
use docent_shard::layout::key;
use docent_shard::users::erasure_list::FilteredChunk;
use docent_shard::{InMemoryView, StateView, Transaction, UserShard};
use docent_types::backup::{BackupRecords, restore_id};
use docent_types::command::{RestoreEnd, RestoreOutcome, UserCommand, UserOutcome};
use docent_types::event::Event;
use docent_types::user::User;
use docent_types::{Error, ErrorKind, Keyspace, Result, SlotRange, UserId, codec};
use futures::{FutureExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

/// The id of every backup. No page of one is ever restored with another.
const BACKUP_ID: u64 = 1;

/// The identity workload's part of a backup or an export.
#[derive(Clone, Default)]
pub(super) struct SnapshotContents {
    pub(super) users: BTreeMap<String, RecordedUserState>,
    pub(super) events: Vec<SnapshotEvent>,
}

#[derive(Clone)]
pub(super) enum SnapshotError {
    /// The cluster reported an error, which it may do while faults run.
    Failed(String),
    /// The cluster reported success, but the backup cannot be restored.
    Unreadable(String),
}

impl From<Error> for SnapshotError {
    fn from(error: Error) -> SnapshotError {
        SnapshotError::Failed(error.to_string())
    }
}

type SnapshotResult = std::result::Result<SnapshotContents, SnapshotError>;

/// Returns a host task that takes a backup or an export. It leaves `slot` empty if that takes longer than `timeout`.
pub(super) fn snapshot_task(
    source: UserSnapshotSource,
    timeout: Duration,
    slot: ResultSlot<SnapshotResult>,
) -> HostTask {
    Box::new(move |gateway| {
        async move {
            if let Ok(result) = tokio::time::timeout(timeout, take_snapshot(&gateway, source)).await {
                slot.fill(result);
            }
        }
        .boxed()
    })
}

async fn take_snapshot(gateway: &Gateway, source: UserSnapshotSource) -> SnapshotResult {
    let snapshot = ExportHandlers::new(gateway).create_snapshot().await?;
    let contents = match source {
        UserSnapshotSource::Backup => backup(gateway, &snapshot).await,
        UserSnapshotSource::Export => export(gateway, &snapshot).await,
    };
    ExportHandlers::new(gateway).release_snapshot(snapshot.id).await?;
    contents
}

async fn export(gateway: &Gateway, snapshot: &UserSnapshot) -> SnapshotResult {
    let users: Vec<User> = ExportHandlers::new(gateway)
        .export_users(ExportReadPoint::Snapshot(snapshot.clone()))
        .await?
        .try_concat()
        .await?;
    let pages = ExportHandlers::new(gateway).export_events(None, ExportReadPoint::Snapshot(snapshot.clone())).await?;
    let events = crate::audit::collect_events(pages).await?;
    let mut contents = SnapshotContents::default();
    for user in users {
        contents.add_user(user);
    }
    for event in events {
        contents.add_event(&event);
    }
    Ok(contents)
}

async fn backup(gateway: &Gateway, snapshot: &UserSnapshot) -> SnapshotResult {
    let metadata = BackupHandlers::new(gateway).describe_placement().await?;
    let cluster =
        metadata.cluster.as_ref().ok_or_else(|| Error::new(ErrorKind::Unavailable, "there is no cluster yet"))?;
    let state_machine = UserShard::new(SlotHasher::new(&cluster.placement_key));
    let collection = gateway.collection_in(&metadata);
    let data_key = gateway.data_key().for_collection(&collection.pseudonym_scope);
    let mut cipher = PseudonymKey::new(&data_key).cipher();
    let mut contents = SnapshotContents::default();
    let backup_key = gateway.backup_key();
    for placement in collection.shards.values().filter(|shard| shard.id.keyspace == Keyspace::Users) {
        let shard = placement.id;
        let pages: Vec<ShardStatePage> = BackupHandlers::new(gateway)
            .backup_shard(BACKUP_ID, shard, Some(snapshot.clone()))
            .await?
            .try_collect()
            .await?;
        if !matches!(pages.last(), Some(ShardStatePage::End(_))) {
            return Err(SnapshotError::Failed(format!("the backup of {shard} ended early")));
        }
        restore(state_machine, &backup_key, placement.slots, pages)
            .and_then(|view| contents.add_shard(state_machine, &view, &mut cipher))
            .map_err(|error| SnapshotError::Unreadable(format!("{shard}: {error}")))?;
    }
    Ok(contents)
}

/// Applies the commands of a restore to an empty shard.
fn restore(
    state_machine: UserShard,
    key: &BackupKey,
    slots: SlotRange,
    pages: Vec<ShardStatePage>,
) -> Result<InMemoryView> {
    let backup = restore_id(BACKUP_ID, 0);
    let mut view = InMemoryView::default();
    let mut last_outcome = UserOutcome::Done;
    // An empty first page starts the restore, even for a shard without records.
    let pages = std::iter::once(ShardStatePage::Sealed(Vec::new())).chain(pages);
    for (chunk_number, page) in (0u64..).zip(pages) {
        let command = match page {
            ShardStatePage::Sealed(sealed) => {
                let mut records = BackupRecords::default();
                if let Some(page) = chunk_number.checked_sub(1) {
                    let context = PageContext::Shard { backup_id: BACKUP_ID, keyspace: Keyspace::Users, slots, page };
                    records = codec::decode("a page of a backup", &key.open(context, &sealed)?)?;
                }
                match state_machine.filter_restore_chunk(&view, backup, chunk_number, &records)? {
                    FilteredChunk::Propose(chunk) => UserCommand::Restore(chunk),
                    FilteredChunk::Respond(outcome) => {
                        return Err(Error::new(ErrorKind::Corrupt, format!("a page was answered with {outcome:?}")));
                    }
                }
            }
            ShardStatePage::End(end) => UserCommand::RestoreDone(RestoreEnd {
                backup,
                chunk_count: chunk_number,
                max_sequence: end.max_sequence,
                record_count: end.digest.records,
                content_digest: end.digest.content,
            }),
        };
        let mut transaction = Transaction::new(&view);
        (last_outcome, _) = state_machine.apply(&mut transaction, chunk_number + 1, command)?;
        let batch = transaction.into_batch();
        view.commit(batch);
        if !matches!(last_outcome, UserOutcome::Restore(RestoreOutcome::NextChunk(_))) {
            break;
        }
    }
    match last_outcome {
        UserOutcome::Restore(RestoreOutcome::Complete) => Ok(view),
        outcome => Err(Error::new(ErrorKind::Corrupt, format!("the restore ended with {outcome:?}"))),
    }
}

/// Returns the plain id for a pseudonym in a backup.
fn reveal(cipher: &mut IdCipher, kind: IdKind, stored: &str) -> Result<String> {
    let plain = cipher.reveal(kind, stored).map(str::to_owned);
    plain.ok_or_else(|| Error::new(ErrorKind::Corrupt, "the backup holds an id that is not a pseudonym"))
}

impl SnapshotContents {
    fn add_shard(&mut self, state_machine: UserShard, view: &InMemoryView, cipher: &mut IdCipher) -> Result<()> {
        // Event keys are scanned too, so that events without a user record are not overlooked.
        let mut user_ids = BTreeSet::new();
        view.scan(b"", None, &mut |record_key, _| {
            if let Some(parts) = key::parse(record_key)
                && matches!(parts.kind, key::RecordKind::User | key::RecordKind::Event)
            {
                let (user_id, _) = key::split_id(parts.suffix)?;
                if super::is_identity_user(&reveal(cipher, IdKind::User, &user_id)?) {
                    user_ids.insert(UserId::new(&user_id)?);
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        for user_id in user_ids {
            if let Some(mut user) = state_machine.user(view, &user_id)? {
                for id in std::iter::once(&mut user.user_id).chain(&mut user.merged_into).chain(&mut user.merged) {
                    *id = UserId::new(reveal(cipher, IdKind::User, id.as_str())?)?;
                }
                user.merged.sort();
                self.add_user(user);
            }
            for stored in state_machine.user_events(view, &user_id)? {
                let mut event = stored.event;
                event.user_id = UserId::new(reveal(cipher, IdKind::User, user_id.as_str())?)?;
                if let Some(session_id) = &mut event.session_id {
                    *session_id = reveal(cipher, IdKind::Session, session_id)?.into();
                }
                self.add_event(&event);
            }
        }
        Ok(())
    }

    fn add_user(&mut self, user: User) {
        if !super::is_identity_user(user.user_id.as_str()) {
            return;
        }
        let docent_types::user::Consent { collect, recommend, train } = user.consent;
        let state = RecordedUserState {
            consent: RecordedConsent { collect, recommend, train },
            blocks: user.blocks.iter().map(ToString::to_string).collect(),
            merged_into: user.merged_into.as_ref().map(ToString::to_string),
            merged: user.merged.iter().map(ToString::to_string).collect(),
        };
        self.users.insert(user.user_id.to_string(), state);
    }

    fn add_event(&mut self, event: &Event) {
        if super::is_identity_user(event.user_id.as_str()) {
            let sent_as = event.session_id.as_deref().unwrap_or_default().to_owned();
            self.events.push(SnapshotEvent { sent_as, user: event.user_id.to_string() });
        }
    }
}
