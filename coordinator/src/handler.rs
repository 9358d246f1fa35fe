//! Handles members' requests: decode, check, propose, encode. The rules live in the catalog.

use crate::coordinator_join;
use crate::leader_view::LeaderView;
use crate::metadata::{CommandOutput, CoordinatorCommand, JobAttempt, JoinCommand as Joining};
use crate::moves;
use crate::planner::PlannerPolicy;
use crate::problems;
use crate::proposer::CommandProposer;
use crate::secret::ClusterSecret;
use bytes::Bytes;
use docent_proto::internal::coordinator::{
    CoordinatorRequest, CoordinatorResponse, HandshakeRequest, HandshakeResponse, Heartbeat, JobReport, JobUpdate,
    JoinRequest,
};
use docent_raft::RaftMember;
use docent_runtime::{Clock, Deadline};
use docent_types::limits::{MAX_NAME_BYTES, MAX_TEXT_BYTES};
use docent_types::metadata::ClusterMetadata;
use docent_types::placement::{MoveCause, NodeState, PlacementChange, PlannedMove};
use docent_types::{Error, ErrorKind, Keyspace, NodeId, Result, ShardId, codec};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;

/// Bytes of an address: a DNS name and a port.
const MAX_ADDRESS_BYTES: usize = 259;
/// Versions of one heartbeat: far more than nodes hold.
const MAX_HEARTBEAT_VERSIONS: usize = 1_000;
/// Replicas of one heartbeat: both keyspaces have at most 64 shards, and few graves lie on one node.
const MAX_HEARTBEAT_REPLICAS: usize = 1_000;
/// Settings that one heartbeat may name as limits.
const MAX_HEARTBEAT_LIMITS: usize = 100;
/// Types of events that one heartbeat may name as not declared.
const MAX_HEARTBEAT_UNDECLARED_TYPES: usize = 100;

/// Serves `Service::Coordinator`. Clones share everything.
#[derive(Clone)]
pub struct CoordinatorHandler {
    pub(crate) policy: Arc<PlannerPolicy>,
    pub(crate) proposer: CommandProposer,
    pub(crate) leader_view: Arc<LeaderView>,
    pub(crate) secret: ClusterSecret,
    pub(crate) clock: Arc<dyn Clock>,
}

impl docent_rpc::RpcHandler for CoordinatorHandler {
    fn call(&self, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        let handler = self.clone();
        async move {
            let request = codec::decode("a coordinator request", &body)?;
            let name = request_name(&request);
            let response = handler.handle(request, deadline).await;
            let outcome = response.as_ref().map_or_else(|error| error.kind.name(), |_| "ok");
            metrics::counter!("docent_coordinator_requests_total", "request" => name, "outcome" => outcome)
                .increment(1);
            response.map(|response| codec::encode(&response))
        }
        .boxed()
    }
}

impl CoordinatorHandler {
    async fn handle(&self, request: CoordinatorRequest, deadline: Deadline) -> Result<CoordinatorResponse> {
        match request {
            CoordinatorRequest::Join(join) => self.join(join, deadline).await,
            CoordinatorRequest::Heartbeat(heartbeat) => self.heartbeat(heartbeat, deadline).await,
            CoordinatorRequest::ReportJob(report) => {
                let driver = report.driver;
                self.propose(self.job_report_command(report), deadline).await?;
                self.record_heartbeat(driver);
                Ok(self.metadata_index_response())
            }
            CoordinatorRequest::StartTraining(settings) => {
                settings.validate()?;
                self.propose_job_command(
                    CoordinatorCommand::QueueJob { settings, now_ms: self.clock.now_ms() },
                    deadline,
                )
                .await
            }
            CoordinatorRequest::CancelJob(job) => {
                self.propose_job_command(CoordinatorCommand::CancelJob(job), deadline).await
            }
            CoordinatorRequest::Activate(version) => {
                self.propose_activation(CoordinatorCommand::ActivateManually(version), deadline).await
            }
            CoordinatorRequest::Rollback => self.propose_activation(CoordinatorCommand::Rollback, deadline).await,
            CoordinatorRequest::SetSplit(split) => self
                .propose(CoordinatorCommand::SetTrafficSplit(split), deadline)
                .await
                .map(|_| self.metadata_index_response()),
            CoordinatorRequest::ChangePlacement { change, is_dry_run } => {
                self.change_placement(change, is_dry_run, deadline).await
            }
            CoordinatorRequest::SetSchedule(schedule) => {
                schedule.validate()?;
                let now_ms = self.clock.now_ms();
                self.propose(CoordinatorCommand::SetSchedule { schedule, now_ms }, deadline)
                    .await
                    .map(|_| self.metadata_index_response())
            }
            CoordinatorRequest::RemoveSchedule(name) => self
                .propose(CoordinatorCommand::RemoveSchedule(name), deadline)
                .await
                .map(|_| self.metadata_index_response()),
            CoordinatorRequest::SetStudy(study) => {
                study.validate()?;
                let now_ms = self.clock.now_ms();
                self.propose(CoordinatorCommand::SetStudy { study, now_ms }, deadline)
                    .await
                    .map(|_| self.metadata_index_response())
            }
            CoordinatorRequest::RemoveStudy(name) => self
                .propose(CoordinatorCommand::RemoveStudy(name), deadline)
                .await
                .map(|_| self.metadata_index_response()),
            CoordinatorRequest::SetSchema(schema) => {
                schema.validate()?;
                match self.propose(CoordinatorCommand::SetSchema(schema), deadline).await? {
                    CommandOutput::Revision(revision) => Ok(CoordinatorResponse::SchemaRevision(revision)),
                    other => Err(unexpected_output(&other)),
                }
            }
            CoordinatorRequest::ChangeScenarios(changes) => self
                .propose(CoordinatorCommand::ChangeScenarios(changes), deadline)
                .await
                .map(|_| self.metadata_index_response()),
            CoordinatorRequest::RecordImport(import) => {
                import.validate()?;
                match self.propose(CoordinatorCommand::RecordImport(import), deadline).await? {
                    CommandOutput::Import(number) => Ok(CoordinatorResponse::ImportNumber(number)),
                    other => Err(unexpected_output(&other)),
                }
            }
            CoordinatorRequest::ReportEventCounts { node, events } => self.report_event_counts(node, &events),
            CoordinatorRequest::CheckReplicaLogs { node, logs } => self.check_replica_logs(node, &logs),
            CoordinatorRequest::Handshake(greeting) => self.handshake(greeting, deadline).await,
            CoordinatorRequest::ListProblems => self.problems(),
        }
    }

    /// Changes the placement, or only tells what would come of it.
    async fn change_placement(
        &self,
        change: PlacementChange,
        is_dry_run: bool,
        deadline: Deadline,
    ) -> Result<CoordinatorResponse> {
        self.proposer.check_leader()?;
        let now = self.clock.monotonic();
        let (command, planned) = self.leader_view.with_state_and_liveness(|state, health| {
            let command = placement_command(state.metadata(), change)?;
            let mut after = state.clone();
            after.apply(state.metadata().index + 1, command.clone())?;
            let planned = match change {
                PlacementChange::Move { shard, from, to } => {
                    vec![PlannedMove { shard, from: Some(from), to, cause: MoveCause::Command }]
                }
                PlacementChange::Cancel(_) => Vec::new(),
                _ => {
                    let wanted = moves::desired_moves(&self.policy, after.metadata(), health, now);
                    wanted.into_iter().map(|wanted| wanted.planned).collect()
                }
            };
            Ok::<_, Error>((command, planned))
        })?;
        if !is_dry_run {
            self.propose(command, deadline).await?;
            tracing::info!(?change, "an operator changed the placement");
        }
        Ok(CoordinatorResponse::Moves(planned))
    }

    async fn join(&self, join: JoinRequest, deadline: Deadline) -> Result<CoordinatorResponse> {
        check_join(&join)?;
        // A returning node proves itself by the nonce that it drew when it was new: its token may be gone by now.
        let token = match (join.previous, join.token.is_empty()) {
            (Some(_), true) => 0,
            _ => self.secret.verify_token(&join.token)?.id,
        };
        let command = CoordinatorCommand::Join(Joining {
            token_id: token,
            nonce: join.nonce,
            previous_identity: join.previous,
            internal_addr: join.internal_addr,
            query_addr: join.query_addr,
            zone: join.zone,
        });
        match self.propose(command, deadline).await? {
            CommandOutput::Joined { cluster, node } => {
                self.record_heartbeat(node);
                tracing::info!(%node, "node joined");
                Ok(CoordinatorResponse::Joined { cluster, node })
            }
            other => Err(unexpected_output(&other)),
        }
    }

    /// A node's process has started: what its last one said of its replicas is over, and what it had must still be there.
    fn check_replica_logs(&self, node: NodeId, logs: &[(ShardId, u64)]) -> Result<CoordinatorResponse> {
        self.proposer.check_leader()?;
        if logs.len() > MAX_HEARTBEAT_REPLICAS {
            return Err(Error::invalid("logs", format!("a node may report at most {MAX_HEARTBEAT_REPLICAS} logs")));
        }
        let (replicas, is_open) = self.leader_view.with_state_and_liveness(|state, health| {
            health.record_replica_reports(node, Vec::new());
            health.detect_stale_replicas(state.metadata(), node, logs)
        });
        Ok(CoordinatorResponse::StaleReplicas { replicas, may_have_more: is_open })
    }

    /// Says how this coordinator stands, and takes the other one in where it leads and that one is new.
    async fn handshake(&self, greeting: HandshakeRequest, deadline: Deadline) -> Result<CoordinatorResponse> {
        let group = self.proposer.group();
        let mut known = self.policy.coordinators.iter();
        let Some((_, addr)) = known.find(|(id, _)| *id == greeting.coordinator) else {
            let message = format!(
                "coordinator {} is not in the `coordinators` setting of coordinator {}: it must be the same on all of them",
                greeting.coordinator, self.policy.local_id
            );
            return Err(Error::new(ErrorKind::NotFound, message));
        };
        if greeting.is_new {
            let now = self.clock.monotonic();
            self.leader_view.with_liveness(|health| health.record_non_voter(greeting.coordinator, now));
            let newcomer = RaftMember { replica: greeting.replica, node: greeting.coordinator.0, addr: addr.clone() };
            coordinator_join::advance_join(group, newcomer, deadline.remaining()).await;
        }
        Ok(CoordinatorResponse::Handshake(HandshakeResponse {
            replica: group.replica_id(),
            has_log: group.status().last_index.is_some(),
            peer_record: coordinator_join::confirmed_peer_record(group, greeting.replica, deadline.remaining() / 2)
                .await,
        }))
    }

    fn problems(&self) -> Result<CoordinatorResponse> {
        self.proposer.check_leader()?;
        let now = self.clock.monotonic();
        let problems = self
            .leader_view
            .with_state_and_liveness(|state, health| problems::detect(&self.policy, state, health, now));
        Ok(CoordinatorResponse::Problems(problems))
    }

    /// Only what is new goes into the log: a beat that says nothing new costs no entry.
    async fn heartbeat(&self, beat: Heartbeat, deadline: Deadline) -> Result<CoordinatorResponse> {
        self.proposer.check_leader()?;
        let news = self.leader_view.with_state(|state| {
            if state.metadata().member(beat.node).is_none() {
                let message = format!("node {} is not a member of this cluster; it has to join first", beat.node);
                return Err(Error::new(ErrorKind::NotFound, message));
            }
            heartbeat_changes(state, &beat)
        })?;
        self.record_heartbeat(beat.node);
        self.leader_view.with_liveness(|health| {
            health.record_replica_reports(beat.node, beat.replicas);
            health.record_limits_reached(beat.node, beat.reached_limits);
            health.record_undeclared_types(beat.node, beat.undeclared_types);
        });
        for command in news {
            self.propose(command, deadline).await?;
        }
        Ok(self.metadata_index_response())
    }

    /// Kept beside what else only the leader hears; a new leader is told within a heartbeat.
    fn report_event_counts(&self, node: NodeId, events: &[(ShardId, u64)]) -> Result<CoordinatorResponse> {
        self.proposer.check_leader()?;
        if events.len() > MAX_HEARTBEAT_REPLICAS {
            return Err(Error::invalid("events", format!("a node may report at most {MAX_HEARTBEAT_REPLICAS} shards")));
        }
        let hosts = |catalog: &ClusterMetadata, shard: &ShardId| {
            catalog.shards.get(shard).is_some_and(|known| shard.keyspace == Keyspace::Users && known.is_on_node(node))
        };
        self.leader_view.with_state_and_liveness(|state, health| {
            let known = events.iter().filter(|(shard, _)| hosts(state.metadata(), shard));
            known.for_each(|(shard, events)| health.record_event_count(*shard, *events));
        });
        Ok(self.metadata_index_response())
    }

    fn job_report_command(&self, report: JobReport) -> CoordinatorCommand {
        let attempt = JobAttempt { job: report.job, epoch: report.epoch, driver: report.driver };
        match report.update {
            JobUpdate::Progress(mut step) => {
                truncate_utf8(&mut step.progress.phase, MAX_NAME_BYTES);
                CoordinatorCommand::RecordJobStep { attempt, step }
            }
            JobUpdate::LowCpuShare { node, percent } => CoordinatorCommand::SetLowCpuShare { attempt, node, percent },
            JobUpdate::SettingsResolved(algorithm) => CoordinatorCommand::ResolveJobSettings { attempt, algorithm },
            JobUpdate::Failed { mut error, is_retryable } => {
                truncate_utf8(&mut error, MAX_TEXT_BYTES);
                CoordinatorCommand::FailJobAttempt { attempt, error, is_retryable }
            }
            JobUpdate::Finished(trained) => {
                CoordinatorCommand::RegisterModel { attempt, trained, now_ms: self.clock.now_ms() }
            }
        }
    }

    async fn propose_job_command(
        &self,
        command: CoordinatorCommand,
        deadline: Deadline,
    ) -> Result<CoordinatorResponse> {
        match self.propose(command, deadline).await? {
            CommandOutput::Job(job) => Ok(CoordinatorResponse::Job(job)),
            other => Err(unexpected_output(&other)),
        }
    }

    async fn propose_activation(&self, command: CoordinatorCommand, deadline: Deadline) -> Result<CoordinatorResponse> {
        match self.propose(command, deadline).await? {
            CommandOutput::Activated(activation) => Ok(CoordinatorResponse::Activated(activation)),
            other => Err(unexpected_output(&other)),
        }
    }

    async fn propose(&self, command: CoordinatorCommand, deadline: Deadline) -> Result<CommandOutput> {
        self.proposer.propose(&command, deadline.remaining()).await
    }

    fn record_heartbeat(&self, member: NodeId) {
        let now = self.clock.monotonic();
        self.leader_view.with_liveness(|health| health.record_heartbeat(member, now));
    }

    fn metadata_index_response(&self) -> CoordinatorResponse {
        CoordinatorResponse::MetadataIndex(self.leader_view.with_state(|state| state.metadata().index))
    }
}

/// The command that does what an operator asks.
fn placement_command(catalog: &ClusterMetadata, change: PlacementChange) -> Result<CoordinatorCommand> {
    Ok(match change {
        PlacementChange::Drain(node) => CoordinatorCommand::SetNodeState { node, state: NodeState::Draining },
        PlacementChange::Resume(node) => CoordinatorCommand::SetNodeState { node, state: NodeState::Active },
        PlacementChange::Remove(node) => CoordinatorCommand::SetNodeState { node, state: NodeState::Removed },
        PlacementChange::Cancel(shard) => CoordinatorCommand::CancelMove(shard),
        PlacementChange::Move { shard, from, to } => {
            let known = catalog.shards.get(&shard);
            let known = known.ok_or_else(|| Error::new(ErrorKind::NotFound, format!("there is no shard {shard}")))?;
            let old = known.replicas.iter().find(|replica| replica.node == from).ok_or_else(|| {
                let nodes: Vec<String> = known.replicas.iter().map(|replica| replica.node.to_string()).collect();
                let message = format!("shard {shard} has no replica on node {from}; it is on {}", nodes.join(", "));
                Error::new(ErrorKind::Conflict, message)
            })?;
            CoordinatorCommand::BeginMove { shard, old: Some(old.id), to, cause: MoveCause::Command }
        }
    })
}

/// Commands for the facts in a heartbeat that the state lacks. Versions that the catalog has forgotten are ignored.
fn heartbeat_changes(state: &crate::metadata::CoordinatorState, beat: &Heartbeat) -> Result<Vec<CoordinatorCommand>> {
    if beat.staged_versions.len() + beat.failed_versions.len() > MAX_HEARTBEAT_VERSIONS {
        return Err(Error::invalid(
            "staged",
            format!("a heartbeat may name at most {MAX_HEARTBEAT_VERSIONS} versions"),
        ));
    }
    if beat.replicas.len() + beat.deleted_replicas.len() > MAX_HEARTBEAT_REPLICAS {
        return Err(Error::invalid(
            "replicas",
            format!("a heartbeat may name at most {MAX_HEARTBEAT_REPLICAS} replicas"),
        ));
    }
    if beat.reached_limits.len() > MAX_HEARTBEAT_LIMITS
        || beat.reached_limits.iter().any(|limit| limit.len() > MAX_NAME_BYTES)
    {
        return Err(Error::invalid("limits", format!("a heartbeat may name at most {MAX_HEARTBEAT_LIMITS} settings")));
    }
    if beat.undeclared_types.len() > MAX_HEARTBEAT_UNDECLARED_TYPES
        || beat.undeclared_types.iter().any(|name| name.len() > MAX_NAME_BYTES)
    {
        return Err(Error::invalid(
            "undeclared",
            format!("a heartbeat may name at most {MAX_HEARTBEAT_UNDECLARED_TYPES} types"),
        ));
    }
    let (node, catalog) = (beat.node, state.metadata());
    let hosts = |shard: &ShardId| catalog.shards.get(shard).is_some_and(|shard| shard.is_on_node(node));
    let buried: Vec<_> = beat
        .deleted_replicas
        .iter()
        .copied()
        .filter(|id| catalog.pending_deletions.get(id).is_some_and(|grave| grave.node == node))
        .collect();
    let buried = (!buried.is_empty()).then_some(CoordinatorCommand::ReplicasDeleted { node, replicas: buried });
    let staged = beat.staged_versions.iter().filter_map(|(version, shards)| {
        let known = &catalog.models.get(version)?.staged;
        let new: Vec<_> =
            shards.iter().copied().filter(|shard| hosts(shard) && !known.contains(&(*shard, node))).collect();
        (!new.is_empty()).then_some(CoordinatorCommand::MarkStaged { node, version: *version, shards: new })
    });
    // A beat tells all that the node has: what it does not tell is gone.
    let has = |version: u64, shard: &ShardId| {
        beat.staged_versions.iter().any(|(v, shards)| *v == version && shards.contains(shard))
    };
    let gone = catalog.models.values().filter_map(|model| {
        let mine = model.staged.iter().filter(|(shard, holder)| *holder == node && !has(model.version, shard));
        let shards: Vec<_> = mine.map(|(shard, _)| *shard).collect();
        (!shards.is_empty()).then_some(CoordinatorCommand::Unstage { node, version: model.version, shards })
    });
    let refused = beat.failed_versions.iter().filter_map(|(version, error)| {
        catalog.models.get(version)?;
        let is_known = state.version_rejections(*version).any(|(other, _)| other == node);
        let mut error = error.clone();
        truncate_utf8(&mut error, MAX_TEXT_BYTES);
        (!is_known).then_some(CoordinatorCommand::RejectVersion { node, version: *version, error })
    });
    Ok(gone.chain(staged).chain(refused).chain(buried).collect())
}

fn check_join(join: &JoinRequest) -> Result<()> {
    for (field, addr) in [("internal_addr", &join.internal_addr), ("query_addr", &join.query_addr)] {
        let port =
            addr.rsplit_once(':').and_then(|(host, port)| (!host.is_empty()).then(|| port.parse::<u16>().ok())?);
        if addr.len() > MAX_ADDRESS_BYTES || port.is_none_or(|port| port == 0) {
            let message =
                format!("{field} must be host:port with a port above 0 and at most {MAX_ADDRESS_BYTES} bytes");
            return Err(Error::invalid(field, message));
        }
    }
    if join.zone.len() > MAX_NAME_BYTES {
        return Err(Error::invalid("zone", format!("zone has {} bytes; at most {MAX_NAME_BYTES}", join.zone.len())));
    }
    Ok(())
}

/// Cuts at a character's end.
fn truncate_utf8(text: &mut String, bytes_max: usize) {
    let fits = (0..=bytes_max.min(text.len())).rev().find(|&end| text.is_char_boundary(end));
    text.truncate(fits.unwrap_or(0));
}

fn unexpected_output(answer: &CommandOutput) -> Error {
    Error::new(ErrorKind::Internal, format!("the catalog gave an unexpected answer: {answer:?}"))
}

fn request_name(request: &CoordinatorRequest) -> &'static str {
    match request {
        CoordinatorRequest::Join(_) => "join",
        CoordinatorRequest::Heartbeat(_) => "heartbeat",
        CoordinatorRequest::ReportJob(_) => "report_job",
        CoordinatorRequest::StartTraining(_) => "start_training",
        CoordinatorRequest::CancelJob(_) => "cancel_job",
        CoordinatorRequest::Activate(_) => "activate",
        CoordinatorRequest::Rollback => "rollback",
        CoordinatorRequest::SetSplit(_) => "set_split",
        CoordinatorRequest::ChangePlacement { .. } => "change_placement",
        CoordinatorRequest::SetSchedule(_) => "set_schedule",
        CoordinatorRequest::RemoveSchedule(_) => "remove_schedule",
        CoordinatorRequest::ReportEventCounts { .. } => "report_event_counts",
        CoordinatorRequest::SetStudy(_) => "set_study",
        CoordinatorRequest::RemoveStudy(_) => "remove_study",
        CoordinatorRequest::CheckReplicaLogs { .. } => "check_replica_logs",
        CoordinatorRequest::Handshake(_) => "handshake",
        CoordinatorRequest::ListProblems => "problems",
        CoordinatorRequest::SetSchema(_) => "set_schema",
        CoordinatorRequest::ChangeScenarios(_) => "change_scenarios",
        CoordinatorRequest::RecordImport(_) => "record_import",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::property_tests::MetadataFixture;
    use docent_types::training::TrainSettings;

    #[test]
    fn a_heartbeat_that_says_nothing_new_makes_no_entry() {
        let mut log = MetadataFixture::with_nodes(2);
        let version = log.train(TrainSettings::default());
        let shards: Vec<_> = log.state.metadata().shards.keys().copied().collect();
        let beat = Heartbeat {
            node: NodeId(101),
            staged_versions: vec![(version, shards), (99, vec![])],
            failed_versions: vec![(version, "\u{e9}".repeat(5_000)), (99, String::new())],
            ..Heartbeat::default()
        };
        let first = heartbeat_changes(&log.state, &beat).unwrap();
        assert_eq!(first.len(), 2, "one staged, one refused; a forgotten version is none");
        first.into_iter().for_each(|command| drop(log.expect_ok(command)));
        assert_eq!(heartbeat_changes(&log.state, &beat).unwrap(), []);
        let restarted = Heartbeat { staged_versions: vec![], ..beat.clone() };
        let gone = heartbeat_changes(&log.state, &restarted).unwrap();
        assert!(matches!(gone[..], [CoordinatorCommand::Unstage { node: NodeId(101), .. }]), "{gone:?}");
        gone.into_iter().for_each(|command| drop(log.expect_ok(command)));
        assert!(log.state.metadata().models[&version].staged.is_empty());
        assert_eq!(heartbeat_changes(&log.state, &restarted).unwrap(), []);
        let flood = Heartbeat { staged_versions: vec![(1, vec![]); MAX_HEARTBEAT_VERSIONS + 1], ..beat };
        assert_eq!(heartbeat_changes(&log.state, &flood).unwrap_err().kind, ErrorKind::Invalid);
    }

    #[test]
    fn a_join_with_a_bad_field_is_refused_by_name() {
        let join = JoinRequest {
            token: String::new(),
            nonce: 1,
            previous: None,
            internal_addr: "n1:7001".into(),
            query_addr: "[::1]:7002".into(),
            zone: "a".into(),
        };
        assert!(check_join(&join).is_ok());
        let field = |join: JoinRequest| check_join(&join).unwrap_err().field.unwrap();
        for addr in ["", ":1", "host", "host:", "host:0", "host:70000", &"h".repeat(300)] {
            assert_eq!(field(JoinRequest { internal_addr: addr.into(), ..join.clone() }), "internal_addr", "{addr}");
            assert_eq!(field(JoinRequest { query_addr: addr.into(), ..join.clone() }), "query_addr", "{addr}");
        }
        assert_eq!(field(JoinRequest { zone: "z".repeat(65), ..join.clone() }), "zone");
    }
}
