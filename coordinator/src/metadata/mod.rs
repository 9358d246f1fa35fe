//! The replicated state of the coordinators. [`CoordinatorState::apply`] depends only on the state, the log index and
//! the command.
//!
//! | module | responsibility |
//! |---|---|
//! | [`command`] | log entries and their results |
//! | `bookkeeping` | counters and failure reasons |
//! | `collections` | the lifecycle of a collection |
//! | `editor` | applying a command within one collection |
//! | `size_limit` | the bound on one collection's metadata |
//! | `members` | bootstrap, joins, liveness and the initial placement |
//! | `admission` | join tokens, and the certificate authorities of rotations |
//! | `upgrades` | the members' binaries and the cluster's format |
//! | `legacy` | the log entries of older formats, and raising such a format |
//! | `placement` | draining and removing nodes, and replica moves |
//! | `splits` | the lifecycle of a shard split |
//! | `jobs` | the lifecycle of a training job |
//! | `comparisons` | the attempts of a job that compares candidates |
//! | `continuation` | the version from which a job continues, and the full runs in between |
//! | `purges` | purges, and how far each replica is purged |
//! | `recovery` | timelines, and rebuilding the state from a node's copy |
//! | `restore` | the models and experiments of a backup |
//! | `imports` | the import registry |
//! | `arrivals` | the days with events, and the reports of connectors |
//! | `api_keys` | the keys with which clients authenticate |
//! | `schema` | the schema of events and attributes |
//! | `scenarios` | named business rules |
//! | `schedules` | recurring training |
//! | `studies` | hyperparameter studies |
//! | `experiments` | the lifecycle of an experiment |
//! | `model_uploads` | uploads of vectors and rankers |
//! | `text_encoders` | setting and removing a text encoder |
//! | `models` | the lifecycle of a model version |

mod admission;
mod api_keys;
mod arrivals;
mod bookkeeping;
mod collections;
pub mod command;
mod comparisons;
mod continuation;
mod editor;
mod experiments;
mod imports;
mod jobs;
pub(crate) mod legacy;
mod members;
mod model_uploads;
mod models;
mod placement;
#[cfg(test)]
pub(crate) mod property_tests;
mod purges;
mod recovery;
mod restore;
mod scenarios;
mod schedules;
mod schema;
mod size_limit;
mod splits;
mod studies;
mod text_encoders;
mod upgrades;

pub(crate) use collections::{check_room_for_shards, history_limit, next_deletion_command};
pub use command::{CommandOutput, CoordinatorCommand, CoordinatorOutcome, JobAttempt, JoinCommand};
pub(crate) use continuation::{expired_live_version, retraining_settings};
pub(crate) use jobs::can_queue_job;
pub use jobs::{MAX_FAILED_ATTEMPTS, MAX_JOB_EPOCHS};
pub use members::FIRST_NODE_ID;
pub(crate) use model_uploads::expired_uploads;
pub(crate) use models::{expired_versions, superseded_versions};
pub(crate) use placement::shards_on_node;
pub(crate) use schedules::can_queue_scheduled_job;
pub(crate) use splits::has_split;
pub(crate) use studies::is_job_finished;

use bookkeeping::Bookkeeping;
use docent_types::backup::BackupReport;
use docent_types::backup::serving::ServingRecord;
use docent_types::metadata::ClusterMetadata;
use docent_types::split::SplitTarget;
use docent_types::{CollectionId, Error, ErrorKind, NodeId};
use editor::CollectionEditor;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The cluster metadata, which all nodes watch, and the bookkeeping that only coordinators need.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CoordinatorState {
    metadata: Arc<ClusterMetadata>,
    bookkeeping: Bookkeeping,
}

/// An accepted command's output, and whether it changed the metadata. Only a change raises the metadata index and wakes
/// watchers.
enum CommandEffect {
    Changed(CommandOutput),
    Unchanged(CommandOutput),
}

type ApplyResult = Result<CommandEffect, Error>;

impl CoordinatorState {
    /// Returns the current cluster metadata.
    pub fn metadata(&self) -> &Arc<ClusterMetadata> {
        &self.metadata
    }

    /// Returns the nodes that cannot stage `version`, with their errors.
    pub fn version_rejections(&self, collection: CollectionId, version: u64) -> impl Iterator<Item = (NodeId, &str)> {
        let bookkeeping = self.bookkeeping.collection(collection);
        let rejections = bookkeeping.and_then(|bookkeeping| bookkeeping.version_rejections.get(&version));
        rejections.into_iter().flatten().map(|(&node, error)| (node, error.as_str()))
    }

    /// Returns the collection whose job was started last. It may have been deleted since.
    pub(crate) fn last_training_turn(&self) -> CollectionId {
        self.bookkeeping.last_training_turn
    }

    /// Applies the log entry at `index`. A rejected command changes nothing.
    pub fn apply(&mut self, index: u64, command: CoordinatorCommand) -> CoordinatorOutcome {
        let effect = self.dispatch(index, command)?;
        Ok(match effect {
            CommandEffect::Unchanged(output) => output,
            CommandEffect::Changed(output) => {
                let metadata = self.metadata_mut();
                metadata.index = index;
                metadata.update_purge_state();
                self.publish_bookkeeping();
                output
            }
        })
    }

    fn dispatch(&mut self, index: u64, command: CoordinatorCommand) -> ApplyResult {
        match command {
            CoordinatorCommand::Bootstrap(cluster) => self.bootstrap(cluster),
            CoordinatorCommand::RegisterCoordinators(members) => self.register_coordinators(&members),
            CoordinatorCommand::Join(join) => self.join(join),
            CoordinatorCommand::RecordBuild { member, build } => Ok(self.record_build(member, build)),
            CoordinatorCommand::RecordMachine { member, machine } => Ok(self.record_machine(member, machine)),
            CoordinatorCommand::InitializeFormat(format) => Ok(self.initialize_format(format)),
            CoordinatorCommand::RaiseFormat(format) => Ok(self.raise_format(format)),
            CoordinatorCommand::FinalizeUpgrade => self.finalize_upgrade(),
            CoordinatorCommand::RevokeJoinToken(id) => self.revoke_join_token(id),
            CoordinatorCommand::IntroduceAuthority(authority) => self.introduce_authority(authority),
            CoordinatorCommand::RetireAuthority(authority) => self.retire_authority(authority),
            CoordinatorCommand::SetAlive(changes) => Ok(self.set_alive(&changes)),
            CoordinatorCommand::PlaceShards => self.place_shards(index),
            CoordinatorCommand::SetNodeState { node, state } => self.set_node_state(node, state),
            CoordinatorCommand::ReplicasDeleted { node, replicas } => {
                Ok(self.confirm_replicas_deleted(node, &replicas))
            }
            CoordinatorCommand::SetServingPlan { collection, plan } => self.set_serving_plan(index, collection, plan),
            CoordinatorCommand::RemoveNode(node) => self.remove_node(node),
            CoordinatorCommand::StartPurgeSchedule { now_ms } => Ok(self.start_purge_schedule(now_ms)),
            CoordinatorCommand::StartPurge { now_ms, is_partial } => self.start_purge(now_ms, is_partial),
            CoordinatorCommand::RecordPurgeReport { node, report } => self.record_purge_report(node, report),
            CoordinatorCommand::BeginTimeline { id, now_ms } => Ok(self.begin_timeline(id, now_ms)),
            CoordinatorCommand::RecordApiKeyUses(uses) => Ok(self.record_api_key_uses(&uses)),
            CoordinatorCommand::SetBootstrapKey { hash, now_ms } => Ok(self.set_bootstrap_key(hash, now_ms)),
            CoordinatorCommand::ObserveMembership { shard, index, replicas } => {
                self.observe_membership(shard, index, replicas)
            }
            CoordinatorCommand::StartSplit(parent) => {
                self.edit_collection(parent.collection, |editor| editor.start_split(index, parent))
            }
            CoordinatorCommand::FinishSplit { parent, split } => Ok(self.finish_split(parent, split)),
            CoordinatorCommand::AbandonSplit { parent, split } => Ok(self.abandon_split(parent, split)),
            CoordinatorCommand::RecordBackupReport(report) => self.record_backup_report(CollectionId::DEFAULT, report),
            CoordinatorCommand::ChangeCollections { change, now_ms } => self.change_collections(index, change, now_ms),
            CoordinatorCommand::DeleteCollection { id, now_ms } => self.delete_collection(id, now_ms),
            CoordinatorCommand::SetReachedStoredBytes { id, reached } => {
                self.edit_collection(id, |editor| Ok(editor.set_reached_stored_bytes(reached)))
            }
            CoordinatorCommand::InCollection { collection, command } => {
                self.check_is_within(collection, &command)?;
                self.dispatch_in(index, collection, *command)
            }
            command => self.dispatch_in(index, CollectionId::DEFAULT, command),
        }
    }

    /// Rejects a command that names a shard or a key outside `collection`, as if that did not exist.
    fn check_is_within(&self, collection: CollectionId, command: &CoordinatorCommand) -> Result<(), Error> {
        self.metadata.collections.require(collection)?;
        let owner = match command {
            CoordinatorCommand::BeginMove { shard, .. }
            | CoordinatorCommand::CancelMove(shard)
            | CoordinatorCommand::CancelSplit(shard)
            | CoordinatorCommand::QueueSplits(SplitTarget::Shard(shard)) => Some(shard.collection),
            CoordinatorCommand::CreateApiKey(key) => key.collection,
            CoordinatorCommand::RestoreServingRecord(ServingRecord::ApiKey(key)) => key.collection,
            CoordinatorCommand::RevokeApiKey { id, .. } => {
                self.metadata.api_keys.get(id).and_then(|key| key.collection)
            }
            _ => return Ok(()),
        };
        if owner != Some(collection) {
            return Err(not_found("this collection has no such shard or key"));
        }
        Ok(())
    }

    /// Applies a command about one collection. Those listed here name a shard, or also change what the cluster shares.
    fn dispatch_in(&mut self, index: u64, collection: CollectionId, command: CoordinatorCommand) -> ApplyResult {
        match command {
            CoordinatorCommand::BeginMove { shard, old, to, cause } => self.begin_move(index, shard, old, to, cause),
            CoordinatorCommand::CancelMove(shard) => self.cancel_move(shard),
            CoordinatorCommand::CancelSplit(parent) => {
                self.edit_collection(parent.collection, |editor| editor.cancel_split(parent))
            }
            CoordinatorCommand::RevokeApiKey { id, now_ms } => self.revoke_api_key(id, now_ms),
            CoordinatorCommand::CreateApiKey(key) => self.create_api_key(key),
            // An admin may also ask for the keys after the restore. This never undoes a revocation in this cluster.
            CoordinatorCommand::RestoreServingRecord(ServingRecord::ApiKey(key)) => self.create_api_key(*key),
            CoordinatorCommand::RecordBackupReport(report @ BackupReport::Restoring { .. }) => {
                self.record_backup_report(collection, report)
            }
            CoordinatorCommand::QueueSplits(target @ SplitTarget::Shard(shard)) => {
                self.edit_collection(shard.collection, |editor| editor.queue_splits(target))
            }
            CoordinatorCommand::AssignJob { job, epoch, driver } => {
                let effect = self.edit_collection(collection, |editor| editor.assign_job(job, epoch, driver))?;
                self.bookkeeping.last_training_turn = collection;
                Ok(effect)
            }
            command => self.edit_collection(collection, |editor| editor.dispatch(command)),
        }
    }

    /// Returns the metadata for modification, copying it first if a watcher still holds the current version.
    fn metadata_mut(&mut self) -> &mut ClusterMetadata {
        Arc::make_mut(&mut self.metadata)
    }
}

fn conflict(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Conflict, message)
}

fn not_found(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::NotFound, message)
}

/// Builds the error for requests that arrive before the first leader has bootstrapped the cluster.
fn not_bootstrapped() -> Error {
    Error::new(ErrorKind::Unavailable, "the cluster is not initialised yet; try again in a moment")
}
