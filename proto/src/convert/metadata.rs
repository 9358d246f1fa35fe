//! Converts members, shards, models, jobs, schedules and training settings.

use super::keyspace_name;
use crate::v1;
use crate::v1::setting_value::Kind;
use docent_types::metadata::{
    ClusterMember, JobProgress, JobState, ModelPart, ModelState, ProgressSample, RegisteredModel, ShardPlacement,
    TrainingJob,
};
use docent_types::model_import::ModelImport;
use docent_types::placement::{PlacementChange, PlannedMove};
use docent_types::schedule::{ScheduleState, TrainingSchedule};
use docent_types::split::SplitStatus;
use docent_types::training::{AlgorithmRegistry, RawSettings, SettingValue, TrainSettings};
use docent_types::upgrade::BuildInfo;
use docent_types::{Error, NodeId, Result};

impl From<&ClusterMember> for v1::Member {
    fn from(member: &ClusterMember) -> v1::Member {
        v1::Member {
            id: member.id.0,
            internal_addr: member.internal_addr.clone(),
            query_addr: member.query_addr.clone(),
            zone: member.zone.clone(),
            machine: member.machine.clone(),
            is_alive: member.is_alive,
            seconds_since_last_seen: None,
            build: None,
            replica_count: None,
            state: if member.query_addr.is_empty() { String::new() } else { member.state.name().to_owned() },
        }
    }
}

impl From<&BuildInfo> for v1::MemberBuild {
    fn from(build: &BuildInfo) -> v1::MemberBuild {
        v1::MemberBuild { version: build.version.clone(), commit: build.commit.clone(), format: build.format.into() }
    }
}

/// Converts a replica that is being moved.
fn active_move(shard: &ShardPlacement) -> Option<v1::ReplicaMove> {
    let replica_move = shard.active_move?;
    let old_replica = shard.replicas.iter().find(|replica| Some(replica.id) == replica_move.old);
    Some(v1::ReplicaMove {
        shard: shard.id.to_string(),
        from: old_replica.map_or(0, |replica| replica.node.0),
        to: replica_move.new.node.0,
        cause: replica_move.cause.name().to_owned(),
        is_cancelled: replica_move.is_cancelled,
    })
}

impl From<PlannedMove> for v1::ReplicaMove {
    fn from(planned: PlannedMove) -> v1::ReplicaMove {
        v1::ReplicaMove {
            shard: planned.shard.to_string(),
            from: planned.from.unwrap_or_default().0,
            to: planned.to.0,
            cause: planned.cause.name().to_owned(),
            is_cancelled: false,
        }
    }
}

impl From<SplitStatus> for v1::ShardSplit {
    fn from(status: SplitStatus) -> v1::ShardSplit {
        let children = status.children.map(|(id, slots)| v1::ChildShard {
            id: id.to_string(),
            slot_first: slots.first.into(),
            slot_end: slots.end.into(),
        });
        v1::ShardSplit {
            shard: status.parent.to_string(),
            children: children.into(),
            step: status.progress.step.name().to_owned(),
            copied_percent: status.progress.copied_percent.into(),
        }
    }
}

/// Converts a client's request to a [`PlacementChange`].
///
/// # Errors
/// `Invalid` naming the field.
pub fn placement_change(request: v1::ChangePlacementRequest) -> Result<PlacementChange> {
    use v1::change_placement_request::Change;
    let change = request.change.ok_or_else(|| {
        Error::invalid("change", "the request must specify an action: drain, resume, remove, move, split or cancel")
    })?;
    Ok(match change {
        Change::Drain(node) => PlacementChange::Drain(NodeId(node)),
        Change::Resume(node) => PlacementChange::Resume(NodeId(node)),
        Change::Remove(node) => PlacementChange::Remove(NodeId(node)),
        Change::Cancel(shard) => PlacementChange::Cancel(shard.parse()?),
        Change::Split(target) => PlacementChange::Split(target.parse()?),
        Change::Move(v1::MoveReplica { shard, from, to }) => {
            PlacementChange::Move { shard: shard.parse()?, from: NodeId(from), to: NodeId(to) }
        }
    })
}

/// Converts a shard, with its leader if the responding node knows it, and its unfinished split.
pub fn shard_to_proto(shard: &ShardPlacement, leader: Option<NodeId>, split: Option<SplitStatus>) -> v1::Shard {
    v1::Shard {
        id: shard.id.to_string(),
        collection: String::new(),
        slot_first: shard.slots.first.into(),
        slot_end: shard.slots.end.into(),
        nodes: shard.replicas.iter().map(|replica| replica.node.0).collect(),
        serving_nodes: shard.serving_replicas.iter().map(|replica| replica.node.0).collect(),
        leader: leader.unwrap_or_default().0,
        r#move: active_move(shard),
        split: split.map(Into::into),
        replicas: shard.replicas.iter().map(|replica| v1::Replica { id: replica.id.0, node: replica.node.0 }).collect(),
    }
}

/// Returns the name of a model's state in the API.
fn model_state_name(state: ModelState) -> &'static str {
    match state {
        ModelState::Validated => "validated",
        ModelState::Staged => "staged",
        ModelState::Live => "live",
        ModelState::Retired => "retired",
        ModelState::Failed => "failed",
    }
}

/// Returns the name of a job's state in the API.
fn job_state_name(state: JobState) -> &'static str {
    match state {
        JobState::Queued => "queued",
        JobState::Running => "running",
        JobState::Succeeded => "succeeded",
        JobState::Failed => "failed",
        JobState::Cancelled => "cancelled",
    }
}

impl From<&ModelPart> for v1::ModelPart {
    fn from(part: &ModelPart) -> v1::ModelPart {
        v1::ModelPart {
            keyspace: keyspace_name(part.keyspace).to_owned(),
            slot_first: part.slots.first.into(),
            slot_end: part.slots.end.into(),
            hash: part.hash.iter().map(|byte| format!("{byte:02x}")).collect(),
            bytes: part.bytes,
        }
    }
}

impl From<ModelImport> for v1::ModelImport {
    fn from(ModelImport { id, dim, rows, source, trained_until_ms, uploaded_ms }: ModelImport) -> v1::ModelImport {
        v1::ModelImport { id, dim: dim.into(), rows, source, trained_until_ms, uploaded_ms }
    }
}

impl From<&RegisteredModel> for v1::Model {
    fn from(model: &RegisteredModel) -> v1::Model {
        v1::Model {
            version: model.version,
            state: model_state_name(model.state).to_owned(),
            job: model.job,
            settings: Some((&model.settings).into()),
            metrics: (*model.metrics).clone(),
            created_ms: model.created_ms,
            parts: model.parts.iter().map(Into::into).collect(),
            global: Some((&model.global).into()),
            error: model.error.clone().unwrap_or_default(),
            parent: model.parent.unwrap_or_default(),
            imported_vectors: model.settings.imports.vectors.clone().map(Into::into),
            imported_ranker: model.settings.imports.ranker.clone().map(Into::into),
            // A caller that has the cluster metadata fills this in.
            held_back: String::new(),
            comparison: String::new(),
            is_rollback_target: false,
            goal_event_types: Vec::new(),
        }
    }
}

impl From<RawSettings> for v1::TrainSettings {
    fn from(settings: RawSettings) -> v1::TrainSettings {
        let values = settings.0.into_iter().map(|(key, value)| (key, setting_value_to_proto(value))).collect();
        v1::TrainSettings { values }
    }
}

fn setting_value_to_proto(value: SettingValue) -> v1::SettingValue {
    let kind = match value {
        SettingValue::Flag(flag) => Kind::Flag(flag),
        SettingValue::Integer(integer) => Kind::Integer(integer),
        SettingValue::Number(number) => Kind::Number(number),
        SettingValue::Text(text) => Kind::Text(text),
    };
    v1::SettingValue { kind: Some(kind) }
}

/// Converts a message's settings. A key without a value counts as absent, as `null` does in JSON.
pub fn settings_from_proto(settings: Option<&v1::TrainSettings>) -> RawSettings {
    let entries = settings.into_iter().flat_map(|settings| &settings.values);
    let values = entries.filter_map(|(key, value)| Some((key.clone(), setting_value_from_proto(value)?)));
    RawSettings(values.collect())
}

fn setting_value_from_proto(value: &v1::SettingValue) -> Option<SettingValue> {
    Some(match value.kind.clone()? {
        Kind::Flag(flag) => SettingValue::Flag(flag),
        Kind::Integer(integer) => SettingValue::Integer(integer),
        Kind::Number(number) => SettingValue::Number(number),
        Kind::Text(text) => SettingValue::Text(text),
    })
}

impl From<&TrainSettings> for v1::TrainSettings {
    fn from(settings: &TrainSettings) -> v1::TrainSettings {
        RawSettings::from(settings).into()
    }
}

impl From<&JobProgress> for v1::JobProgress {
    fn from(progress: &JobProgress) -> v1::JobProgress {
        v1::JobProgress {
            phase: progress.phase.clone(),
            step: progress.step,
            steps: progress.steps,
            activity: progress.activity.clone(),
            share: progress.share,
            remaining_seconds: progress.remaining_seconds,
            epoch: progress.epoch,
            epochs: progress.epochs,
            loss: progress.loss,
            seconds: progress.seconds,
            bytes: progress.bytes,
        }
    }
}

impl From<&TrainingJob> for v1::Job {
    fn from(job: &TrainingJob) -> v1::Job {
        v1::Job {
            id: job.id,
            state: job_state_name(job.state).to_owned(),
            settings: Some((&job.settings).into()),
            attempt: job.epoch,
            driver: job.driver.unwrap_or_default().0,
            progress: job.progress.as_ref().map(Into::into),
            error: job.error.clone().unwrap_or_default(),
            version: job.version.unwrap_or_default(),
            created_ms: job.created_ms,
            schema_revision: job.schema_revision,
            imported_vectors: job.settings.imports.vectors.clone().map(Into::into),
            imported_ranker: job.settings.imports.ranker.clone().map(Into::into),
            progress_history: Vec::new(),
            waiting_reason: String::new(),
            full_run_reason: job.full_run_reason.clone().unwrap_or_default(),
            comparison: job.comparison.as_deref().map(Into::into),
        }
    }
}

/// Converts a job, with its progress history and what it is waiting for.
pub fn job_to_proto(job: &TrainingJob, progress_history: &[ProgressSample], waiting_reason: Option<String>) -> v1::Job {
    v1::Job {
        progress_history: progress_history.iter().map(Into::into).collect(),
        waiting_reason: waiting_reason.unwrap_or_default(),
        ..job.into()
    }
}

impl From<&ProgressSample> for v1::ProgressSample {
    fn from(sample: &ProgressSample) -> v1::ProgressSample {
        v1::ProgressSample {
            progress: Some((&sample.progress).into()),
            waited_seconds: sample.waited_seconds,
            workers: sample.workers,
        }
    }
}

/// Converts a schedule. Fails with `Invalid` for settings that no known algorithm accepts.
pub fn schedule_from_proto(schedule: v1::Schedule, algorithms: &AlgorithmRegistry) -> Result<TrainingSchedule> {
    let mut settings = algorithms.parse_settings(settings_from_proto(schedule.settings.as_ref()))?;
    settings.algorithm.is_provisional |= schedule.is_default_algorithm;
    Ok(TrainingSchedule {
        name: schedule.name,
        settings,
        every_ms: schedule.every_ms,
        after_events: schedule.after_events,
    })
}

impl From<&ScheduleState> for v1::Schedule {
    fn from(state: &ScheduleState) -> v1::Schedule {
        let schedule = &state.schedule;
        v1::Schedule {
            name: schedule.name.clone(),
            settings: Some((&schedule.settings).into()),
            every_ms: schedule.every_ms,
            after_events: schedule.after_events,
            runs: state.runs,
            last_job: state.last_job.unwrap_or_default(),
            since_ms: state.since_ms,
            is_default_algorithm: schedule.settings.algorithm.is_provisional,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_round_trip_through_their_message() {
        let settings = RawSettings::from(&TrainSettings::default());
        assert_eq!(settings_from_proto(Some(&settings.clone().into())), settings);
    }
}
