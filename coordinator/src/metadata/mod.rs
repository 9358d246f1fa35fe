//! The replicated state of the coordinators. [`CoordinatorState::apply`] depends only on the state, the log index and
//! the command.
//!
//! | module | responsibility |
//! |---|---|
//! | [`command`] | log entries and their results |
//! | `members` | bootstrap, joins, liveness and the initial placement |
//! | `admission` | join tokens, and the certificate authorities of rotations |
//! | `upgrades` | the members' binaries and the cluster's format |
//! | `placement` | draining and removing nodes, and replica moves |
//! | `splits` | the lifecycle of a shard split |
//! | `jobs` | the lifecycle of a training job |
//! | `continuation` | the version from which a job continues, and the full runs in between |
//! | `purges` | purges, and how far each replica is purged |
//! | `recovery` | timelines, and rebuilding the state from a node's copy |
//! | `restore` | the models and experiments of a backup |
//! | `imports` | the import registry |
//! | `api_keys` | the keys with which clients authenticate |
//! | `schema` | the schema of events and attributes |
//! | `scenarios` | named business rules |
//! | `schedules` | recurring training |
//! | `studies` | hyperparameter studies |
//! | `experiments` | the lifecycle of an experiment |
//! | `models` | the lifecycle of a model version |

mod admission;
mod api_keys;
pub mod command;
mod continuation;
mod experiments;
mod imports;
mod jobs;
mod members;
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
mod splits;
mod studies;
mod upgrades;

pub use command::{CommandOutput, CoordinatorCommand, CoordinatorOutcome, JobAttempt, JoinCommand};
pub(crate) use continuation::expired_live_version;
pub(crate) use jobs::can_queue_job;
pub use jobs::{MAX_FAILED_ATTEMPTS, MAX_JOB_EPOCHS};
pub use members::FIRST_NODE_ID;
pub(crate) use models::expired_versions;
pub(crate) use placement::shards_on_node;
pub(crate) use schedules::can_queue_scheduled_job;
pub(crate) use splits::has_split;
pub(crate) use studies::is_job_finished;

use docent_types::metadata::ClusterMetadata;
use docent_types::{Error, ErrorKind, Keyspace, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The cluster metadata, which all nodes watch, and the bookkeeping that only coordinators need.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CoordinatorState {
    metadata: Arc<ClusterMetadata>,
    bookkeeping: Bookkeeping,
}

/// Bookkeeping that prevents id reuse and records failure reasons.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Bookkeeping {
    last_node_id: u64,
    last_job_id: u64,
    last_version: u64,
    last_import_number: u32,
    /// The highest shard index that a split has been given in each keyspace, even if the split was cancelled.
    last_shard_indexes: BTreeMap<Keyspace, u16>,
    /// The hash of the nonce of each node's data directory.
    node_nonces: BTreeMap<NodeId, u128>,
    /// The number of attempts that reported a failure, by job id.
    job_failure_counts: BTreeMap<u64, u32>,
    /// The nodes that cannot stage each version, with their errors.
    version_rejections: BTreeMap<u64, BTreeMap<NodeId, String>>,
    /// The name of the schedule that trained each version, if one did.
    version_schedules: BTreeMap<u64, String>,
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
    pub fn version_rejections(&self, version: u64) -> impl Iterator<Item = (NodeId, &str)> {
        self.bookkeeping
            .version_rejections
            .get(&version)
            .into_iter()
            .flatten()
            .map(|(&node, error)| (node, error.as_str()))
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
            CoordinatorCommand::InitializeFormat(format) => Ok(self.initialize_format(format)),
            CoordinatorCommand::FinalizeUpgrade => self.finalize_upgrade(),
            CoordinatorCommand::RevokeJoinToken(id) => self.revoke_join_token(id),
            CoordinatorCommand::IntroduceAuthority(authority) => self.introduce_authority(authority),
            CoordinatorCommand::RetireAuthority(authority) => self.retire_authority(authority),
            CoordinatorCommand::SetAlive(changes) => Ok(self.set_alive(&changes)),
            CoordinatorCommand::PlaceShards => self.place_shards(index),
            CoordinatorCommand::QueueJob { settings, now_ms } => self.queue_job(settings, now_ms),
            CoordinatorCommand::QueueFullRun { now_ms } => self.queue_full_run(now_ms),
            CoordinatorCommand::AssignJob { job, epoch, driver } => self.assign_job(job, epoch, driver),
            CoordinatorCommand::RecordJobStep { attempt, step } => self.record_job_step(attempt, step),
            CoordinatorCommand::SetLowCpuShare { attempt, node, percent } => {
                self.set_low_cpu_share(attempt, node, percent)
            }
            CoordinatorCommand::ResolveJobSettings { attempt, algorithm } => {
                self.resolve_job_settings(attempt, algorithm)
            }
            CoordinatorCommand::FailJobAttempt { attempt, error, is_retryable } => {
                self.fail_job_attempt(attempt, error, is_retryable)
            }
            CoordinatorCommand::CancelJob(job) => self.cancel_job(job),
            CoordinatorCommand::RegisterModel { attempt, trained, now_ms } => {
                self.register_model(attempt, trained, now_ms)
            }
            CoordinatorCommand::MarkStaged { node, version, shards } => self.mark_staged(node, version, &shards),
            CoordinatorCommand::RejectVersion { node, version, error } => self.reject_version(node, version, error),
            CoordinatorCommand::Stage(version) => self.stage(version),
            CoordinatorCommand::FailModel { version, error } => self.fail_model(version, error),
            CoordinatorCommand::AutoActivate(version) => self.activate(version),
            CoordinatorCommand::ActivateManually(version) => self.activate_manually(version),
            CoordinatorCommand::ChangeExperiment(change) => self.change_experiment(change),
            CoordinatorCommand::Rollback => self.rollback(),
            CoordinatorCommand::RetireOldVersions { staged_max, records_max } => {
                Ok(self.retire_old_versions(staged_max, records_max))
            }
            CoordinatorCommand::Unstage { node, version, shards } => self.unstage(node, version, &shards),
            CoordinatorCommand::SetNodeState { node, state } => self.set_node_state(node, state),
            CoordinatorCommand::BeginMove { shard, old, to, cause } => self.begin_move(index, shard, old, to, cause),
            CoordinatorCommand::CancelMove(shard) => self.cancel_move(shard),
            CoordinatorCommand::ObserveMembership { shard, index, replicas } => {
                self.observe_membership(shard, index, replicas)
            }
            CoordinatorCommand::ReplicasDeleted { node, replicas } => {
                Ok(self.confirm_replicas_deleted(node, &replicas))
            }
            CoordinatorCommand::RemoveNode(node) => self.remove_node(node),
            CoordinatorCommand::QueueSplits(target) => self.queue_splits(target),
            CoordinatorCommand::StartSplit(parent) => self.start_split(index, parent),
            CoordinatorCommand::CancelSplit(parent) => self.cancel_split(parent),
            CoordinatorCommand::FinishSplit { parent, split } => Ok(self.finish_split(parent, split)),
            CoordinatorCommand::AbandonSplit { parent, split } => Ok(self.abandon_split(parent, split)),
            CoordinatorCommand::StartPurgeSchedule { now_ms } => Ok(self.start_purge_schedule(now_ms)),
            CoordinatorCommand::StartPurge { now_ms } => self.start_purge(now_ms),
            CoordinatorCommand::RecordPurgeReport { node, report } => self.record_purge_report(node, report),
            CoordinatorCommand::RecordBackupReport(report) => Ok(self.record_backup_report(report)),
            CoordinatorCommand::RestoreServingRecord(record) => self.restore_serving_record(record),
            CoordinatorCommand::BeginTimeline { id, now_ms } => Ok(self.begin_timeline(id, now_ms)),
            CoordinatorCommand::SetStudy { study, now_ms } => self.set_study(study, now_ms),
            CoordinatorCommand::RemoveStudy(name) => self.remove_study(&name),
            CoordinatorCommand::StartTrial { name, trial, values, now_ms } => {
                self.start_trial(&name, trial, values, now_ms)
            }
            CoordinatorCommand::FinishTrial { name, trial } => self.finish_trial(&name, trial),
            CoordinatorCommand::SetSchedule { schedule, now_ms } => self.set_schedule(schedule, now_ms),
            CoordinatorCommand::SetSchema(schema) => self.set_schema(schema),
            CoordinatorCommand::ChangeScenarios(changes) => self.change_scenarios(changes),
            CoordinatorCommand::CreateApiKey(key) => self.create_api_key(key),
            CoordinatorCommand::RevokeApiKey { id, now_ms } => self.revoke_api_key(id, now_ms),
            CoordinatorCommand::RecordApiKeyUses(uses) => Ok(self.record_api_key_uses(&uses)),
            CoordinatorCommand::SetBootstrapKey { hash, now_ms } => Ok(self.set_bootstrap_key(hash, now_ms)),
            CoordinatorCommand::RecordImport(import) => self.record_import(import),
            CoordinatorCommand::RemoveSchedule(name) => self.remove_schedule(&name),
            CoordinatorCommand::QueueScheduledJob { name, run, now_ms, events } => {
                self.queue_scheduled_job(&name, run, now_ms, events)
            }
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
