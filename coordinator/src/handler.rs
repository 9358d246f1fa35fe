//! Handles requests from nodes and other coordinators: validates them and proposes the matching commands.
//!
//! The rules that decide whether a command is accepted are in [`crate::metadata`].

use crate::certificates::CertificateIssuer;
use crate::cluster_clock::ClusterClock;
use crate::leader_view::LeaderView;
use crate::metadata::{CommandOutput, CoordinatorCommand, CoordinatorState, JobAttempt, JoinCommand};
use crate::planner_policy::PlannerPolicy;
use crate::proposer::CommandProposer;
use crate::secret_rotation::SecretRotation;
use crate::{coordinator_join, moves, problems, replacement};
use bytes::Bytes;
use docent_proto::internal::coordinator::{
    CollectionReport, CoordinatorRequest, CoordinatorResponse, HandshakeRequest, HandshakeResponse, Heartbeat,
    JobReport, JobUpdate, JoinRequest, RenewalRequest, UNKNOWN_MEMBER_FIELD,
};
use docent_raft::RaftMember;
use docent_rpc::Caller;
use docent_runtime::net::parse_host;
use docent_runtime::{Clock, Deadline, traces};
use docent_types::admission::{CertificateRequest, IssuedCertificates, check_node_name};
use docent_types::api_key::{ApiKeyId, MAX_API_KEYS, MAX_COLLECTION_API_KEYS};
use docent_types::backup::BackupReport;
use docent_types::backup::schedule::{BackupActivityChange, MIN_KEPT_BACKUPS};
use docent_types::collection::{CollectionState, MAX_CLUSTER_SHARDS, MAX_COLLECTIONS};
use docent_types::experiment::ExperimentChange;
use docent_types::health::HealthReport;
use docent_types::limits::{MAX_NAME_BYTES, MAX_TEXT_BYTES};
use docent_types::metadata::{ClusterMetadata, ModelState, reloading_version};
use docent_types::model_import::ModelUploadChange;
use docent_types::placement::{MoveCause, NodeState, PlacementChange, PlacementPlan, PlannedMove};
use docent_types::purge::PurgeReport;
use docent_types::{CollectionId, Error, ErrorKind, NodeId, Result, ShardId};
use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The longest address: a DNS name and a port.
const MAX_ADDRESS_BYTES: usize = 259;
/// The maximum number of model versions in one heartbeat, far more than a node holds.
const MAX_HEARTBEAT_VERSIONS: usize = 64 * MAX_COLLECTIONS;
/// The maximum number of replicas in one heartbeat. It leaves room for splits and for pending deletions.
const MAX_HEARTBEAT_REPLICAS: usize = 4 * MAX_CLUSTER_SHARDS;
/// The maximum number of keys in one heartbeat, which is all that a cluster can have.
const MAX_HEARTBEAT_KEYS: usize = MAX_API_KEYS + MAX_COLLECTIONS * MAX_COLLECTION_API_KEYS;
/// The most changes that one heartbeat proposes, so that the next is not late. That one reports the others again.
const MAX_HEARTBEAT_CHANGES: usize = 128;
/// The maximum number of reached limits in one heartbeat.
const MAX_HEARTBEAT_LIMITS: usize = 100;
/// The maximum number of problems in one heartbeat. A node reports one for each of a few checks.
const MAX_HEARTBEAT_PROBLEMS: usize = 16;
/// The most undeclared event types of one collection in one heartbeat.
const MAX_HEARTBEAT_UNDECLARED_TYPES: usize = 100;

/// Serves `ServiceId::Coordinator`. Clones share their state.
#[derive(Clone)]
pub struct CoordinatorHandler {
    pub(crate) policy: Arc<PlannerPolicy>,
    pub(crate) proposer: CommandProposer,
    pub(crate) leader_view: Arc<LeaderView>,
    pub(crate) issuer: Arc<CertificateIssuer>,
    pub(crate) rotation: SecretRotation,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) cluster_clock: Arc<ClusterClock>,
    /// The collection in which commands are proposed. Each request sets it in its own clone.
    pub(crate) collection: CollectionId,
}

impl docent_rpc::RpcHandler for CoordinatorHandler {
    fn call(&self, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        self.call_from(Caller::Member(self.policy.local_id), body, deadline)
    }

    fn call_from(&self, caller: Caller, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        let handler = self.clone();
        async move {
            let request = handler.decode_request(caller, &body, deadline).await?;
            let (collection, request) = request.into_collection_and_request()?;
            let handler = CoordinatorHandler { collection, ..handler };
            let name = request_name(&request);
            traces::name_handler_span(name);
            let response = handler.handle(caller, request, deadline).await;
            let outcome = response.as_ref().map_or_else(|error| error.kind.name(), |_| "ok");
            metrics::counter!("docent_coordinator_requests_total", "request" => name, "outcome" => outcome)
                .increment(1);
            response.map(|response| response.encode())
        }
        .boxed()
    }
}

impl CoordinatorHandler {
    /// Decodes a request. If it states the position of its sender's metadata, checks that and unwraps it.
    async fn decode_request(&self, caller: Caller, body: &[u8], deadline: Deadline) -> Result<CoordinatorRequest> {
        let (position, inner) = match CoordinatorRequest::decode(body)? {
            CoordinatorRequest::AtPosition { position, request } => (position, request),
            request => return Ok(request),
        };
        let member = match caller {
            Caller::Member(member) => Some(member),
            Caller::Anonymous => None,
        };
        self.proposer.check_position(position, member, deadline.remaining()).await?;
        CoordinatorRequest::decode(&inner)
    }

    async fn handle(
        &self,
        caller: Caller,
        request: CoordinatorRequest,
        deadline: Deadline,
    ) -> Result<CoordinatorResponse> {
        check_caller(caller, &request)?;
        if request.is_about_cluster() && !self.collection.is_default() {
            return Err(Error::invalid("collection", "a request about the whole cluster cannot name a collection"));
        }
        match request {
            CoordinatorRequest::Join(join) => self.join(join, deadline).await,
            CoordinatorRequest::RenewCertificates(renewal) => self.renew_certificates(&renewal),
            CoordinatorRequest::RevokeJoinToken(id) => {
                self.propose_update(CoordinatorCommand::RevokeJoinToken(id), deadline).await
            }
            CoordinatorRequest::Heartbeat(heartbeat) => self.heartbeat(heartbeat, deadline).await,
            CoordinatorRequest::ReportJob(report) => {
                let driver = report.driver;
                self.propose(self.job_report_command(report), deadline).await?;
                self.record_heartbeat(driver);
                Ok(self.metadata_index_response())
            }
            CoordinatorRequest::StartTraining(settings) => {
                settings.validate()?;
                let now_ms = self.clock.now_ms();
                self.propose_job_command(CoordinatorCommand::QueueJob { settings, now_ms }, deadline).await
            }
            CoordinatorRequest::StartComparison { settings, comparison } => {
                let command = CoordinatorCommand::QueueComparison { settings, comparison, now_ms: self.clock.now_ms() };
                self.propose_job_command(command, deadline).await
            }
            CoordinatorRequest::CancelJob(job) => {
                self.propose_job_command(CoordinatorCommand::CancelJob(job), deadline).await
            }
            CoordinatorRequest::Activate(version) => {
                self.propose_activation(CoordinatorCommand::ActivateManually(version), deadline).await
            }
            CoordinatorRequest::ActivateIfLive { version, if_live } => {
                self.propose_activation(CoordinatorCommand::ActivateIfLive { version, if_live }, deadline).await
            }
            CoordinatorRequest::Rollback => self.propose_activation(CoordinatorCommand::Rollback, deadline).await,
            CoordinatorRequest::ChangeExperiment(mut change) => {
                self.correct_experiment_times(&mut change);
                self.propose_update(CoordinatorCommand::ChangeExperiment(change), deadline).await
            }
            CoordinatorRequest::ChangePlacement { change, is_dry_run } => {
                self.change_placement(change, is_dry_run, deadline).await
            }
            CoordinatorRequest::SetSchedule(schedule) => {
                schedule.validate()?;
                let now_ms = self.clock.now_ms();
                self.propose_update(CoordinatorCommand::SetSchedule { schedule, now_ms }, deadline).await
            }
            CoordinatorRequest::RemoveSchedule(name) => {
                self.propose_update(CoordinatorCommand::RemoveSchedule(name), deadline).await
            }
            CoordinatorRequest::SetStudy(study) => {
                study.validate()?;
                let now_ms = self.clock.now_ms();
                self.propose_update(CoordinatorCommand::SetStudy { study, now_ms }, deadline).await
            }
            CoordinatorRequest::RemoveStudy(name) => {
                self.propose_update(CoordinatorCommand::RemoveStudy(name), deadline).await
            }
            CoordinatorRequest::SetSchema(schema) => {
                schema.validate()?;
                match self.propose(CoordinatorCommand::SetSchema(schema), deadline).await? {
                    CommandOutput::Revision(revision) => Ok(CoordinatorResponse::SchemaRevision(revision)),
                    other => Err(unexpected_output(&other)),
                }
            }
            CoordinatorRequest::GetTimeAndSchemaRevision => {
                self.proposer.check_leader()?;
                let time = self.cluster_clock.wait_for_time(deadline).await?;
                let metadata = self.leader_view.with_state(|state| state.metadata().clone());
                let schema_revision = metadata.collections.require(self.collection)?.schema.revision;
                let latest_ms = Some(time.latest_ms);
                Ok(CoordinatorResponse::TimeAndSchemaRevision { now_ms: time.confirmed_ms, schema_revision, latest_ms })
            }
            CoordinatorRequest::ChangeCollections(change) => {
                let now_ms = self.cluster_clock.tracker().latest_ms();
                self.propose_update(CoordinatorCommand::ChangeCollections { change, now_ms }, deadline).await
            }
            CoordinatorRequest::ChangeModelUploads(change) => {
                let now_ms = match change {
                    ModelUploadChange::QueueJob { .. } => self.clock.now_ms(),
                    _ => self.cluster_clock.tracker().latest_ms(),
                };
                match self.propose(CoordinatorCommand::ChangeModelUploads { change, now_ms }, deadline).await? {
                    CommandOutput::Job(job) => Ok(CoordinatorResponse::Job(job)),
                    _ => Ok(self.metadata_index_response()),
                }
            }
            CoordinatorRequest::SetTextEncoder(encoder) => {
                self.propose_update(CoordinatorCommand::SetTextEncoder(encoder), deadline).await
            }
            CoordinatorRequest::GetMetadataIndex => {
                self.proposer.check_leader()?;
                self.proposer.wait_until_current(deadline.remaining()).await?;
                Ok(self.metadata_index_response())
            }
            CoordinatorRequest::ChangeScenarios(changes) => {
                self.propose_update(CoordinatorCommand::ChangeScenarios(changes), deadline).await
            }
            CoordinatorRequest::EditScenarios(edit) => {
                let now_ms = self.clock.now_ms();
                self.propose_update(CoordinatorCommand::EditScenarios { edit, now_ms }, deadline).await
            }
            CoordinatorRequest::CreateApiKey(key) => {
                key.validate()?;
                self.propose_update(CoordinatorCommand::CreateApiKey(key), deadline).await
            }
            CoordinatorRequest::RevokeApiKey(id) => {
                let now_ms = self.clock.now_ms();
                self.propose_update(CoordinatorCommand::RevokeApiKey { id, now_ms }, deadline).await
            }
            CoordinatorRequest::RecordImport(import) => {
                import.validate()?;
                match self.propose(CoordinatorCommand::RecordImport(import), deadline).await? {
                    CommandOutput::Import(number) => Ok(CoordinatorResponse::ImportNumber(number)),
                    other => Err(unexpected_output(&other)),
                }
            }
            CoordinatorRequest::ReportSales { import, report } => {
                self.propose_update(CoordinatorCommand::ReportSales { import, report }, deadline).await
            }
            CoordinatorRequest::UpdateConnector(update) => {
                update.validate()?;
                let now_ms = self.clock.now_ms();
                self.propose_update(CoordinatorCommand::UpdateConnector { update, now_ms }, deadline).await
            }
            CoordinatorRequest::ReportEventCounts { .. } => {
                Err(Error::new(ErrorKind::Unsupported, "event counts are taken from heartbeats"))
            }
            CoordinatorRequest::CheckReplicaLogs { node, logs } => self.check_replica_logs(node, &logs),
            CoordinatorRequest::Handshake(request) => self.handshake(request, deadline).await,
            CoordinatorRequest::ListProblems => Ok(CoordinatorResponse::Problems(self.health_report()?)),
            CoordinatorRequest::FinalizeUpgrade => self.finalize_upgrade(deadline).await,
            CoordinatorRequest::StartPurge => {
                let command = CoordinatorCommand::StartPurge { now_ms: self.clock.now_ms(), is_partial: false };
                self.propose_update(command, deadline).await
            }
            CoordinatorRequest::ReportBackups(report) => {
                let report = accept_backup_report(report, self.clock.now_ms())?;
                self.propose_update(CoordinatorCommand::RecordBackupReport(report), deadline).await
            }
            CoordinatorRequest::RestoreServingRecord(record) => {
                self.propose_update(CoordinatorCommand::RestoreServingRecord(record), deadline).await
            }
            CoordinatorRequest::AtPosition { .. }
            | CoordinatorRequest::InCollection { .. }
            | CoordinatorRequest::OfferMetadata { .. } => {
                Err(Error::new(ErrorKind::Invalid, "the request is wrapped twice, or is meant for a recovery"))
            }
            CoordinatorRequest::ReportPurge { node, mut report } => {
                if let PurgeReport::Progress(progress) = &mut report {
                    truncate_utf8(&mut progress.message, MAX_TEXT_BYTES);
                }
                self.propose_update(CoordinatorCommand::RecordPurgeReport { node, report }, deadline).await
            }
        }
    }

    /// Replaces the times of a node whose clock is wrong. An experiment's start and end are final, and counts from the
    /// future would keep newer ones from being stored.
    fn correct_experiment_times(&self, change: &mut ExperimentChange) {
        let tracker = self.cluster_clock.tracker();
        if let ExperimentChange::Start { now_ms, .. }
        | ExperimentChange::End { now_ms, .. }
        | ExperimentChange::RollOut { now_ms, .. }
        | ExperimentChange::StopArms { now_ms, .. } = change
        {
            *now_ms = tracker.corrected_ms(*now_ms);
        }
        if let ExperimentChange::Record { counts, point, .. } | ExperimentChange::StopArms { counts, point, .. } =
            change
        {
            counts.counted_at_ms = counts.counted_at_ms.min(tracker.corrected_ms(counts.counted_at_ms));
            point.counted_at_ms = counts.counted_at_ms;
        }
    }

    /// Applies an operator's placement change and returns the moves and splits that follow from it. A dry run only
    /// returns them.
    async fn change_placement(
        &self,
        change: PlacementChange,
        is_dry_run: bool,
        deadline: Deadline,
    ) -> Result<CoordinatorResponse> {
        self.proposer.check_leader()?;
        let now = self.clock.monotonic();
        let mut warnings = Vec::new();
        let (command, moves, mut output) = self.leader_view.with_state_and_liveness(|state, liveness| {
            let command = placement_command(state.metadata(), change)?;
            let mut trial_state = state.clone();
            let output =
                trial_state.apply(state.metadata().index + 1, command.clone().in_collection(self.collection))?;
            let planned = match change {
                PlacementChange::Move { shard, from, to } => {
                    warnings.extend(moves::rebalancing_warning(&self.policy, trial_state.metadata(), liveness, now));
                    vec![PlannedMove { shard, from: Some(from), to, cause: MoveCause::Command }]
                }
                PlacementChange::Cancel(_) | PlacementChange::Split(_) => Vec::new(),
                _ => {
                    let desired = moves::desired_moves(&self.policy, trial_state.metadata(), liveness, now);
                    desired.into_iter().map(|desired| desired.planned).collect()
                }
            };
            Ok::<_, Error>((command, planned, output))
        })?;
        if !is_dry_run {
            output = self.propose(command, deadline).await?;
            tracing::info!(?change, "an operator changed the placement");
        }
        let splits = match output {
            CommandOutput::Splits(splits) => splits,
            _ => Vec::new(),
        };
        let metadata_index = self.leader_view.with_state(|state| state.metadata().index);
        if let PlacementChange::Drain(node) | PlacementChange::Remove(node) = change {
            warnings.extend(self.leader_view.with_state(|state| moves::no_spare_node_warning(state.metadata(), node)));
        }
        if let PlacementChange::Remove(node) = change {
            warnings.extend(self.leader_view.with_state(|state| state.join_token_warning(node, self.clock.now_ms())));
        }
        Ok(CoordinatorResponse::Placement(PlacementPlan { moves, splits, metadata_index, warnings }))
    }

    async fn join(&self, join: JoinRequest, deadline: Deadline) -> Result<CoordinatorResponse> {
        check_join(&join)?;
        // A returning node authenticates with the nonce from its first join, because it may no longer have its token.
        let is_returning_without_token = join.previous.is_some() && join.token.is_empty();
        let token = if is_returning_without_token { None } else { Some(self.issuer.secret.verify_token(&join.token)?) };
        let command = CoordinatorCommand::Join(JoinCommand {
            token,
            now_ms: self.clock.now_ms(),
            nonce: hash_nonce(join.nonce),
            previous_identity: join.previous,
            name: join.name.clone(),
            internal_addr: join.internal_addr,
            query_addr: join.query_addr,
            zone: join.zone,
            data_key_fingerprint: join.data_key_fingerprint,
        });
        // Anybody can send this request, so one that would be rejected must not reach the log.
        self.proposer.check_leader()?;
        self.proposer.wait_until_current(deadline.remaining()).await?;
        let predecessor = self.leader_view.with_state_and_liveness(|state, liveness| {
            let mut trial_state = state.clone();
            trial_state.apply(state.metadata().index + 1, command.clone())?;
            let Some(predecessor) = replacement::removed_node(state.metadata(), trial_state.metadata()) else {
                return Ok(None);
            };
            let now = self.clock.monotonic();
            replacement::check_observations(&self.policy, state.metadata(), liveness, predecessor, now)?;
            Ok::<_, Error>(Some(predecessor.id))
        })?;
        match self.propose(command, deadline).await? {
            CommandOutput::Joined { cluster, node } => {
                self.record_heartbeat(node);
                tracing::info!(%node, "node joined");
                if let Some(predecessor) = predecessor {
                    tracing::warn!(
                        %node,
                        %predecessor,
                        name = join.name.as_deref(),
                        "a node lost its data directory and has replaced itself; its replicas are being rebuilt"
                    );
                }
                let certificates = self.issue_certificates(node, &join.certificate_request)?;
                Ok(CoordinatorResponse::Joined { cluster, node, certificates })
            }
            other => Err(unexpected_output(&other)),
        }
    }

    fn renew_certificates(&self, renewal: &RenewalRequest) -> Result<CoordinatorResponse> {
        self.proposer.check_leader()?;
        self.leader_view.with_state(|state| state.authenticate_node(renewal.node, hash_nonce(renewal.nonce)))?;
        self.issue_certificates(renewal.node, &renewal.certificate_request).map(CoordinatorResponse::Certificates)
    }

    fn issue_certificates(&self, node: NodeId, request: &CertificateRequest) -> Result<Vec<IssuedCertificates>> {
        let metadata = self.leader_view.with_state(|state| state.metadata().clone());
        self.issuer.issue(&metadata.admission, node, request, self.cluster_clock.capped_now_ms())
    }

    /// Tells a node that has just started which of its replicas have lost acknowledged entries. The replica reports of
    /// its previous process are discarded.
    fn check_replica_logs(&self, node: NodeId, logs: &[(ShardId, u64)]) -> Result<CoordinatorResponse> {
        self.proposer.check_leader()?;
        if logs.len() > MAX_HEARTBEAT_REPLICAS {
            return Err(Error::invalid("logs", format!("a node may report at most {MAX_HEARTBEAT_REPLICAS} logs")));
        }
        let (replicas, may_have_more) = self.leader_view.with_state_and_liveness(|state, liveness| {
            liveness.record_replica_reports(node, Vec::new());
            liveness.detect_stale_replicas(state.metadata(), node, logs)
        });
        Ok(CoordinatorResponse::StaleReplicas { replicas, may_have_more })
    }

    /// Reports this coordinator's state to another one. The leader also advances the other's join if it is new.
    async fn handshake(&self, request: HandshakeRequest, deadline: Deadline) -> Result<CoordinatorResponse> {
        let group = self.proposer.group();
        let Some((_, addr)) = self.policy.coordinators.iter().find(|(id, _)| *id == request.coordinator) else {
            let message = format!(
                "coordinator {} is not in the `coordinators` setting of coordinator {}: it must be the same on \
                 all of them",
                request.coordinator, self.policy.local_id
            );
            return Err(Error::new(ErrorKind::NotFound, message));
        };
        if request.is_new {
            let now = self.clock.monotonic();
            self.leader_view.with_liveness(|liveness| liveness.record_non_voter(request.coordinator, now));
            let new_member = RaftMember { replica: request.replica, node: request.coordinator.0, addr: addr.clone() };
            coordinator_join::advance_join(group, new_member, deadline.remaining()).await;
        }
        Ok(CoordinatorResponse::Handshake(HandshakeResponse {
            replica: group.replica_id(),
            has_log: group.status().last_index.is_some(),
            peer_record: coordinator_join::confirmed_peer_record(group, request.replica, deadline.remaining() / 2)
                .await,
        }))
    }

    async fn finalize_upgrade(&self, deadline: Deadline) -> Result<CoordinatorResponse> {
        self.propose(CoordinatorCommand::FinalizeUpgrade, deadline).await?;
        let format = self.leader_view.with_state(|state| state.metadata().format());
        tracing::info!(format, "an operator finalized the upgrade");
        Ok(CoordinatorResponse::ClusterFormat(format))
    }

    /// Returns the problems that `docent status` and the metrics show. It fails unless this coordinator is the leader
    /// and a majority follows it.
    pub(crate) fn health_report(&self) -> Result<HealthReport> {
        self.proposer.check_leader()?;
        // A leader that has lost the others goes on believing that it leads. It cannot mark anybody as down, so it
        // would report a healthy cluster.
        if !self.proposer.has_contact_with_majority(self.policy.node_timeout) {
            return Err(Error::new(ErrorKind::Unavailable, "the leading coordinator cannot reach a majority"));
        }

        let now = self.clock.monotonic();
        let now_ms = self.cluster_clock.tracker().corrected_ms(self.clock.now_ms());
        let clock_problems = self.cluster_clock.tracker().problems();
        let report = self.leader_view.with_state_and_liveness(|state, liveness| {
            let mut problems = problems::detect(&self.policy, state, liveness, now);
            problems.extend(problems::client_problems(state.metadata(), now_ms));
            problems.extend(crate::model_updates::problems(state.metadata(), liveness, now_ms));
            problems.extend(self.rotation.problem(state.metadata(), liveness));
            problems.extend(clock_problems);
            problems.extend(crate::purges::problems(state.metadata(), now_ms, self.clock.now_ms()));
            problems.extend(crate::purges::erasure_list_problems(state.metadata()));
            problems.extend(crate::backups::problems(state.metadata(), now_ms));
            problems.sort();
            HealthReport {
                problems,
                seconds_since_last_seen: problems::seconds_since_last_seen(state.metadata(), liveness, now),
                split_progress: liveness.split_progress(),
                migration_progress: liveness.migration_progress.clone(),
            }
        });
        Ok(report)
    }

    /// Records a heartbeat. Only changes are proposed, so a routine heartbeat adds no log entry.
    async fn heartbeat(&self, heartbeat: Heartbeat, deadline: Deadline) -> Result<CoordinatorResponse> {
        self.proposer.check_leader()?;
        let now_ms = self.cluster_clock.capped_now_ms();
        let commands = self.leader_view.with_state(|state| {
            if state.metadata().member(heartbeat.node).is_none() {
                let message = format!("node {} is not a member of this cluster; it has to join first", heartbeat.node);
                let field = Some(UNKNOWN_MEMBER_FIELD.to_owned());
                return Err(Error { field, ..Error::new(ErrorKind::NotFound, message) });
            }
            let mut commands = heartbeat_changes(state, &heartbeat)?;
            commands.truncate(MAX_HEARTBEAT_CHANGES);
            commands.extend(key_use_command(state.metadata(), &heartbeat.key_uses, now_ms));
            Ok(commands)
        })?;
        self.record_heartbeat(heartbeat.node);
        if let Some(time_ms) = heartbeat.now_ms {
            self.cluster_clock.tracker().record(heartbeat.node, time_ms);
        }
        let reports = heartbeat.collection_reports.into_iter();
        let undeclared_types = reports.map(|(collection, report)| (collection, report.undeclared_types)).collect();
        self.leader_view.with_liveness(|liveness| {
            if let Some(status) = heartbeat.certificate {
                liveness.record_certificate(heartbeat.node, status);
            }
            liveness.record_replica_reports(heartbeat.node, heartbeat.replicas);
            liveness.record_limits_reached(heartbeat.node, heartbeat.reached_limits);
            liveness.record_disk_forecast(heartbeat.node, heartbeat.days_until_disk_full);
            liveness.record_undeclared_types(heartbeat.node, undeclared_types);
            liveness.record_node_problems(heartbeat.node, heartbeat.problems);
            liveness.record_split_reports(heartbeat.node, heartbeat.splits, &heartbeat.shard_sizes);
            liveness.record_empty_shards(&heartbeat.shard_sizes, now_ms);
            liveness.record_removed_events(heartbeat.removed_events);
            liveness.record_migration_progress(&heartbeat.shard_sizes, heartbeat.migration_progress);
            liveness.record_stored_bytes(heartbeat.stored_bytes);
            if let Some(report) = &heartbeat.serving {
                liveness.record_serving_report(heartbeat.node, report, self.clock.monotonic());
            }
        });
        // The first proposal may have to begin a timeline. The others go together, to share their disk writes.
        let mut proposals = commands.into_iter().map(|command| self.propose_reported_change(command, deadline));
        if let Some(first) = proposals.next() {
            first.await?;
        }
        try_join_all(proposals).await?;
        Ok(self.metadata_index_response())
    }

    async fn propose_reported_change(&self, command: CoordinatorCommand, deadline: Deadline) -> Result<()> {
        let ended_split = match command {
            CoordinatorCommand::FinishSplit { parent, .. } => Some((parent, "completed")),
            CoordinatorCommand::AbandonSplit { parent, .. } => Some((parent, "cancelled")),
            _ => None,
        };
        self.propose(command, deadline).await?;
        if let Some((shard, result)) = ended_split {
            tracing::info!(%shard, result, "a shard split has ended");
        }
        Ok(())
    }

    fn job_report_command(&self, report: JobReport) -> CoordinatorCommand {
        let attempt = JobAttempt { job: report.job, epoch: report.epoch, driver: report.driver };
        match report.update {
            JobUpdate::Progress(mut step) => {
                truncate_utf8(&mut step.progress.phase, MAX_NAME_BYTES);
                truncate_utf8(&mut step.progress.activity, MAX_NAME_BYTES);
                CoordinatorCommand::RecordJobStep { attempt, step }
            }
            JobUpdate::LowCpuShare { node, percent } => CoordinatorCommand::SetLowCpuShare { attempt, node, percent },
            JobUpdate::SettingsResolved(algorithm) => CoordinatorCommand::ResolveJobSettings { attempt, algorithm },
            JobUpdate::Failed { mut error, is_retryable } => {
                truncate_utf8(&mut error, MAX_TEXT_BYTES);
                CoordinatorCommand::FailJobAttempt { attempt, error, is_retryable }
            }
            JobUpdate::Compared(progress) => CoordinatorCommand::AdvanceComparison { attempt, progress },
            JobUpdate::Finished(trained) => {
                CoordinatorCommand::RegisterModel { attempt, trained, now_ms: self.clock.now_ms() }
            }
        }
    }

    /// Proposes a command that has no output, and responds with the resulting metadata index.
    async fn propose_update(&self, command: CoordinatorCommand, deadline: Deadline) -> Result<CoordinatorResponse> {
        self.propose(command, deadline).await?;
        Ok(self.metadata_index_response())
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
        let outcome = self.propose(command, deadline).await;
        if let Some(version) = outcome.as_ref().err().and_then(reloading_version)
            && let Err(error) = self.propose(CoordinatorCommand::Stage(version), deadline).await
        {
            // The version may have been loaded in the meantime. Otherwise the caller's next request tries again.
            tracing::warn!(version, %error, "cannot start to reload the rollback target");
        }
        match outcome? {
            CommandOutput::Activated(activation) => Ok(CoordinatorResponse::Activated(activation)),
            other => Err(unexpected_output(&other)),
        }
    }

    async fn propose(&self, command: CoordinatorCommand, deadline: Deadline) -> Result<CommandOutput> {
        let command = self.leader_view.with_state(|state| command.with_size_limit(state.metadata()));
        self.proposer.propose(&command.in_collection(self.collection), deadline.remaining()).await
    }

    fn record_heartbeat(&self, member: NodeId) {
        let now = self.clock.monotonic();
        self.leader_view.with_liveness(|liveness| liveness.record_heartbeat(member, now));
    }

    fn metadata_index_response(&self) -> CoordinatorResponse {
        CoordinatorResponse::MetadataIndex(self.leader_view.with_state(|state| state.metadata().index))
    }
}

/// Checks that the caller may make the request. A coordinator may make any, because it could issue any certificate.
fn check_caller(caller: Caller, request: &CoordinatorRequest) -> Result<()> {
    // These two authenticate by a token or a nonce.
    if matches!(request, CoordinatorRequest::Join(_) | CoordinatorRequest::RenewCertificates(_)) {
        return Ok(());
    }
    let Caller::Member(caller) = caller else { return Err(docent_rpc::handler::certificate_needed_error()) };
    let is_own_request = match request {
        CoordinatorRequest::Heartbeat(Heartbeat { node, .. })
        | CoordinatorRequest::ReportJob(JobReport { update: JobUpdate::LowCpuShare { node, .. }, .. })
        | CoordinatorRequest::ReportJob(JobReport { driver: node, .. })
        | CoordinatorRequest::ReportEventCounts { node, .. }
        | CoordinatorRequest::ReportPurge { node, .. }
        | CoordinatorRequest::CheckReplicaLogs { node, .. } => *node == caller,
        CoordinatorRequest::Handshake(_) => false,
        _ => true,
    };
    if is_own_request || caller.is_coordinator() {
        return Ok(());
    }
    let message = format!("node {caller} sent a {} request in the name of another member", request_name(request));
    Err(Error::new(ErrorKind::PermissionDenied, message))
}

/// Shortens the texts of a node's report, and replaces its time with the leader's, by which backups become due.
fn accept_backup_report(mut report: BackupReport, leader_now_ms: i64) -> Result<BackupReport> {
    match &mut report {
        BackupReport::ListFailed { message, .. } => truncate_utf8(message, MAX_TEXT_BYTES),
        BackupReport::Activity(BackupActivityChange::FinishAttempt { error, now_ms, kept, .. }) => {
            kept.truncate(MIN_KEPT_BACKUPS * MAX_COLLECTIONS);
            for backup in kept {
                truncate_utf8(&mut backup.name, MAX_NAME_BYTES);
            }
            *now_ms = leader_now_ms;
            if let Some(message) = error {
                truncate_utf8(message, MAX_TEXT_BYTES);
            }
        }
        BackupReport::Activity(BackupActivityChange::RecordBackup(backup)) => {
            backup.finished_ms = leader_now_ms;
            truncate_utf8(&mut backup.location, MAX_TEXT_BYTES);
        }
        BackupReport::Activity(_) => {
            return Err(Error::new(ErrorKind::PermissionDenied, "only the coordinators' leader schedules backups"));
        }
        BackupReport::Restoring { .. } | BackupReport::Configured { .. } | BackupReport::ListWritten { .. } => {}
    }
    Ok(report)
}

/// Hashes a node's nonce, so that a copy of the coordinators' state does not suffice to get the node's certificates.
fn hash_nonce(nonce: u128) -> u128 {
    let hash = blake3::derive_key("docent 2026-12 hash of a node's nonce", &nonce.to_be_bytes());
    let mut prefix = [0; 16];
    prefix.copy_from_slice(&hash[..16]);
    u128::from_be_bytes(prefix)
}

/// Translates an operator's placement change into a command.
fn placement_command(metadata: &ClusterMetadata, change: PlacementChange) -> Result<CoordinatorCommand> {
    Ok(match change {
        PlacementChange::Drain(node) => CoordinatorCommand::SetNodeState { node, state: NodeState::Draining },
        PlacementChange::Resume(node) => CoordinatorCommand::SetNodeState { node, state: NodeState::Active },
        PlacementChange::Remove(node) => CoordinatorCommand::SetNodeState { node, state: NodeState::Removed },
        PlacementChange::Split(target) => CoordinatorCommand::QueueSplits(target),
        PlacementChange::Cancel(shard) if metadata.shard_split(shard).is_some() => {
            CoordinatorCommand::CancelSplit(shard)
        }
        PlacementChange::Cancel(shard) => CoordinatorCommand::CancelMove(shard),
        PlacementChange::Move { shard, from, to } => {
            let placement = metadata.shard(shard);
            let placement =
                placement.ok_or_else(|| Error::new(ErrorKind::NotFound, format!("there is no shard {shard}")))?;
            let old = placement.replicas.iter().find(|replica| replica.node == from).ok_or_else(|| {
                let nodes: Vec<String> = placement.replicas.iter().map(|replica| replica.node.to_string()).collect();
                let message = format!("shard {shard} has no replica on node {from}; it is on {}", nodes.join(", "));
                Error::new(ErrorKind::Conflict, message)
            })?;
            CoordinatorCommand::BeginMove { shard, old: Some(old.id), to, cause: MoveCause::Command }
        }
    })
}

/// Rejects a heartbeat that is larger than any node would send.
fn check_heartbeat_size(heartbeat: &Heartbeat, reports: &BTreeMap<CollectionId, CollectionReport>) -> Result<()> {
    let failed_count: usize = reports.values().map(|report| report.failed_versions.len()).sum();
    if heartbeat.staged_versions.len() + failed_count > MAX_HEARTBEAT_VERSIONS {
        return Err(Error::invalid(
            "staged",
            format!("a heartbeat may name at most {MAX_HEARTBEAT_VERSIONS} versions"),
        ));
    }
    if heartbeat.replicas.len() + heartbeat.deleted_replicas.len() > MAX_HEARTBEAT_REPLICAS
        || heartbeat.splits.len() + heartbeat.shard_sizes.len() > MAX_HEARTBEAT_REPLICAS
        || heartbeat.removed_events.len() > MAX_HEARTBEAT_REPLICAS
        || heartbeat.migration_progress.len() > MAX_HEARTBEAT_REPLICAS
        || heartbeat.stored_bytes.len() > MAX_HEARTBEAT_REPLICAS
        || heartbeat.serving.as_ref().is_some_and(|report| report.queried_collections.len() > MAX_HEARTBEAT_REPLICAS)
    {
        return Err(Error::invalid(
            "replicas",
            format!("a heartbeat may name at most {MAX_HEARTBEAT_REPLICAS} replicas"),
        ));
    }
    if heartbeat.reached_limits.len() > MAX_HEARTBEAT_LIMITS
        || heartbeat.reached_limits.iter().any(|limit| limit.len() > MAX_NAME_BYTES)
    {
        return Err(Error::invalid("limits", format!("a heartbeat may name at most {MAX_HEARTBEAT_LIMITS} settings")));
    }
    if heartbeat.problems.len() > MAX_HEARTBEAT_PROBLEMS
        || heartbeat.problems.iter().any(|problem| problem.message.len() > MAX_TEXT_BYTES)
    {
        let message = format!("a heartbeat may name at most {MAX_HEARTBEAT_PROBLEMS} short problems");
        return Err(Error::invalid("problems", message));
    }
    if heartbeat.key_uses.len() > MAX_HEARTBEAT_KEYS {
        return Err(Error::invalid("key_uses", format!("a heartbeat may name at most {MAX_HEARTBEAT_KEYS} keys")));
    }
    let mut type_lists = reports.values().map(|report| &report.undeclared_types);
    if type_lists.any(|types| {
        types.len() > MAX_HEARTBEAT_UNDECLARED_TYPES || types.iter().any(|name| name.len() > MAX_NAME_BYTES)
    }) {
        return Err(Error::invalid(
            "undeclared",
            format!("a heartbeat may name at most {MAX_HEARTBEAT_UNDECLARED_TYPES} types"),
        ));
    }
    Ok(())
}

/// Returns commands for the facts in a heartbeat that the state does not have yet. Unknown versions are ignored.
fn heartbeat_changes(state: &CoordinatorState, heartbeat: &Heartbeat) -> Result<Vec<CoordinatorCommand>> {
    let reports = &heartbeat.collection_reports;
    check_heartbeat_size(heartbeat, reports)?;
    let node = heartbeat.node;
    let metadata = state.metadata();
    let mut commands = Vec::new();

    if let Some(build) = &heartbeat.build {
        build.validate()?;
        commands.extend(crate::upgrades::build_change(metadata, node, build));
    }
    if let Some(machine) = &heartbeat.machine {
        docent_types::machine::check_machine_name(machine)?;
        commands.extend(crate::machines::machine_change(metadata, node, Some(machine)));
    }

    for (parent, report) in &heartbeat.splits {
        commands.extend(crate::splits::command_for_report(metadata, *parent, *report));
    }

    let mut replicas = heartbeat.deleted_replicas.clone();
    replicas.retain(|id| metadata.pending_deletions.get(id).is_some_and(|deletion| deletion.node == node));
    if !replicas.is_empty() {
        commands.push(CoordinatorCommand::ReplicasDeleted { node, replicas });
    }

    let mut staged = Vec::new();
    for (version, shards) in &heartbeat.staged_versions {
        staged.extend(shards.iter().map(|shard| (*shard, *version)));
    }
    staged.sort_unstable();
    for collection in metadata.collections.iter() {
        let first = staged.partition_point(|(shard, _)| shard.collection < collection.id);
        let end = staged.partition_point(|(shard, _)| shard.collection <= collection.id);
        let mut changes = staging_changes(collection, node, &staged[first..end]);
        for (version, error) in reports.get(&collection.id).into_iter().flat_map(|report| &report.failed_versions) {
            let is_recorded = state.version_rejections(collection.id, *version).any(|(other, _)| other == node);
            if collection.models.contains_key(version) && !is_recorded {
                let mut error = error.clone();
                truncate_utf8(&mut error, MAX_TEXT_BYTES);
                changes.push(CoordinatorCommand::RejectVersion { node, version: *version, error });
            }
        }
        commands.extend(changes.into_iter().map(|command| command.in_collection(collection.id)));
    }
    Ok(commands)
}

/// Returns the commands that record what a node has staged in a collection. `reported` has all its pairs of a shard and
/// a version, sorted, so whatever it omits has been unloaded.
fn staging_changes(collection: &CollectionState, node: NodeId, reported: &[(ShardId, u64)]) -> Vec<CoordinatorCommand> {
    let mut commands = Vec::new();
    for (&version, model) in &collection.models {
        let recorded = model.staged.iter().filter(|(_, holder)| *holder == node).map(|(shard, _)| *shard);
        let unloaded: Vec<_> = recorded.filter(|shard| reported.binary_search(&(*shard, version)).is_err()).collect();
        if !unloaded.is_empty() {
            commands.push(CoordinatorCommand::Unstage { node, version, shards: unloaded });
        }

        let mut loaded = Vec::new();
        for &(shard, _) in reported.iter().filter(|(_, reported_version)| *reported_version == version) {
            let is_new = !model.staged.contains(&(shard, node));
            if is_new && collection.hosted_shard(shard).is_some_and(|placement| placement.is_on_node(node)) {
                loaded.push(shard);
            }
        }
        if !loaded.is_empty() && model.state != ModelState::Failed {
            commands.push(CoordinatorCommand::MarkStaged { node, version, shards: loaded });
        }
    }
    commands
}

/// Returns the command that records the reported uses of keys, unless none of them is late enough to count.
fn key_use_command(
    metadata: &ClusterMetadata,
    reported: &[(ApiKeyId, i64)],
    now_ms: i64,
) -> Option<CoordinatorCommand> {
    let mut uses = Vec::new();
    for &(id, reported_ms) in reported {
        // A time in the future, from a node with a wrong clock, would keep later uses from being recorded.
        let used_ms = reported_ms.min(now_ms);
        if metadata.api_keys.get(&id).is_some_and(|key| key.should_record_use(used_ms)) {
            uses.push((id, used_ms));
        }
    }
    (!uses.is_empty()).then_some(CoordinatorCommand::RecordApiKeyUses(uses))
}

fn check_join(join: &JoinRequest) -> Result<()> {
    for (field, addr) in [("internal_addr", &join.internal_addr), ("query_addr", &join.query_addr)] {
        if addr.len() > MAX_ADDRESS_BYTES || parse_host(addr).is_none() {
            let message =
                format!("{field} must be host:port with a port above 0 and at most {MAX_ADDRESS_BYTES} bytes");
            return Err(Error::invalid(field, message));
        }
    }
    if join.zone.len() > MAX_NAME_BYTES {
        return Err(Error::invalid(
            "zone",
            format!("zone has {} bytes; at most {MAX_NAME_BYTES} are allowed", join.zone.len()),
        ));
    }
    if let Some(name) = &join.name {
        check_node_name(name)?;
    }
    docent_security::check_certificate_request(&join.certificate_request)
}

/// Shortens a text to at most `max_bytes` without splitting a character.
fn truncate_utf8(text: &mut String, max_bytes: usize) {
    text.truncate(text.floor_char_boundary(max_bytes));
}

fn unexpected_output(output: &CommandOutput) -> Error {
    Error::new(ErrorKind::Internal, format!("unexpected output from the metadata state machine: {output:?}"))
}

/// Declares the metric label of each kind of request, as a lookup and as a list.
macro_rules! request_names {
    ($($pattern:pat => $name:literal,)+) => {
        pub(crate) const REQUEST_NAMES: &[&str] = &[$($name,)+];

        fn request_name(request: &CoordinatorRequest) -> &'static str {
            match request {
                $($pattern => $name,)+
            }
        }
    };
}

request_names! {
    CoordinatorRequest::Join(_) => "join",
    CoordinatorRequest::RenewCertificates(_) => "renew_certificates",
    CoordinatorRequest::RevokeJoinToken(_) => "revoke_join_token",
    CoordinatorRequest::Heartbeat(_) => "heartbeat",
    CoordinatorRequest::ReportJob(_) => "report_job",
    CoordinatorRequest::StartTraining(_) => "start_training",
    CoordinatorRequest::StartComparison { .. } => "start_comparison",
    CoordinatorRequest::CancelJob(_) => "cancel_job",
    CoordinatorRequest::Activate(_) | CoordinatorRequest::ActivateIfLive { .. } => "activate",
    CoordinatorRequest::Rollback => "rollback",
    CoordinatorRequest::ChangeExperiment(_) => "change_experiment",
    CoordinatorRequest::ChangePlacement { .. } => "change_placement",
    CoordinatorRequest::SetSchedule(_) => "set_schedule",
    CoordinatorRequest::RemoveSchedule(_) => "remove_schedule",
    CoordinatorRequest::ReportEventCounts { .. } => "report_event_counts",
    CoordinatorRequest::SetStudy(_) => "set_study",
    CoordinatorRequest::RemoveStudy(_) => "remove_study",
    CoordinatorRequest::CheckReplicaLogs { .. } => "check_replica_logs",
    CoordinatorRequest::Handshake(_) => "handshake",
    CoordinatorRequest::ListProblems => "problems",
    CoordinatorRequest::StartPurge => "start_purge",
    CoordinatorRequest::FinalizeUpgrade => "finalize_upgrade",
    CoordinatorRequest::ReportPurge { .. } => "report_purge",
    CoordinatorRequest::ReportBackups(_) => "report_backups",
    CoordinatorRequest::SetSchema(_) => "set_schema",
    CoordinatorRequest::GetTimeAndSchemaRevision => "get_time_and_schema_revision",
    CoordinatorRequest::ChangeScenarios(_) => "change_scenarios",
    CoordinatorRequest::EditScenarios(_) => "edit_scenarios",
    CoordinatorRequest::CreateApiKey(_) => "create_api_key",
    CoordinatorRequest::RevokeApiKey(_) => "revoke_api_key",
    CoordinatorRequest::RecordImport(_) => "record_import",
    CoordinatorRequest::ReportSales { .. } => "report_sales",
    CoordinatorRequest::UpdateConnector(_) => "update_connector",
    CoordinatorRequest::RestoreServingRecord(_) => "restore_serving_record",
    CoordinatorRequest::ChangeCollections(_) => "change_collections",
    CoordinatorRequest::ChangeModelUploads(_) => "change_model_uploads",
    CoordinatorRequest::SetTextEncoder(_) => "set_text_encoder",
    CoordinatorRequest::GetMetadataIndex => "get_metadata_index",
    CoordinatorRequest::AtPosition { .. }
    | CoordinatorRequest::InCollection { .. }
    | CoordinatorRequest::OfferMetadata { .. } => "unexpected",
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::property_tests::MetadataFixture;
    use docent_types::training::TrainSettings;

    #[test]
    fn a_heartbeat_without_changes_adds_no_log_entry() {
        let mut log = MetadataFixture::with_nodes(2);
        let version = log.train(TrainSettings::default());
        let shards: Vec<_> = log.collection().shards.keys().copied().collect();
        let beat = Heartbeat {
            node: NodeId(101),
            staged_versions: vec![(version, shards), (99, vec![])],
            collection_reports: [(
                CollectionId::DEFAULT,
                CollectionReport {
                    failed_versions: vec![(version, "\u{e9}".repeat(5_000)), (99, String::new())],
                    ..CollectionReport::default()
                },
            )]
            .into(),
            ..Heartbeat::default()
        };
        let first = heartbeat_changes(&log.state, &beat).unwrap();
        assert_eq!(first.len(), 2, "expected one staged and one rejected version, and none for the unknown version");
        for command in first {
            log.expect_ok(command);
        }
        assert_eq!(heartbeat_changes(&log.state, &beat).unwrap(), []);
        let restarted = Heartbeat { staged_versions: vec![], ..beat.clone() };
        let gone = heartbeat_changes(&log.state, &restarted).unwrap();
        assert!(matches!(gone[..], [CoordinatorCommand::Unstage { node: NodeId(101), .. }]), "{gone:?}");
        for command in gone {
            log.expect_ok(command);
        }
        assert!(log.collection().models[&version].staged.is_empty());
        assert_eq!(heartbeat_changes(&log.state, &restarted).unwrap(), []);
        let flood = Heartbeat { staged_versions: vec![(1, vec![]); MAX_HEARTBEAT_VERSIONS + 1], ..beat };
        assert_eq!(heartbeat_changes(&log.state, &flood).unwrap_err().kind, ErrorKind::Invalid);
    }

    #[test]
    fn a_reported_version_counts_only_in_its_own_collection() {
        let mut log = MetadataFixture::with_collections(2, 2);
        for id in 0..3 {
            log.train_in(CollectionId(id), TrainSettings::default(), &[]);
        }
        let node = NodeId(101);
        let shards = vec![ShardId { collection: CollectionId(1), keyspace: docent_types::Keyspace::Items, index: 0 }];
        let mut beat = Heartbeat { node, staged_versions: vec![(1, shards.clone())], ..Heartbeat::default() };
        let report = CollectionReport { failed_versions: vec![(1, String::new())], ..CollectionReport::default() };
        beat.collection_reports.insert(CollectionId(2), report);
        let expected = [
            CoordinatorCommand::MarkStaged { node, version: 1, shards }.in_collection(CollectionId(1)),
            CoordinatorCommand::RejectVersion { node, version: 1, error: String::new() }.in_collection(CollectionId(2)),
        ];
        assert_eq!(heartbeat_changes(&log.state, &beat).unwrap(), expected);
    }

    #[test]
    fn a_node_reports_only_as_itself_and_a_caller_without_a_certificate_cannot_report() {
        let heartbeat = CoordinatorRequest::Heartbeat(Heartbeat { node: NodeId(101), ..Heartbeat::default() });
        let refusal = |caller, request| check_caller(caller, request).err().map(|error| error.kind);
        assert_eq!(refusal(Caller::Member(NodeId(101)), &heartbeat), None);
        assert_eq!(refusal(Caller::Member(NodeId(102)), &heartbeat), Some(ErrorKind::PermissionDenied));
        assert_eq!(refusal(Caller::Anonymous, &heartbeat), Some(ErrorKind::Unauthenticated));
        assert_eq!(refusal(Caller::Anonymous, &CoordinatorRequest::Rollback), Some(ErrorKind::Unauthenticated));
    }

    #[test]
    fn a_join_with_an_invalid_field_is_rejected_with_its_name() {
        let join = JoinRequest {
            token: String::new(),
            nonce: 1,
            previous: None,
            name: None,
            internal_addr: "n1:7001".into(),
            query_addr: "[::1]:7002".into(),
            zone: "a".into(),
            data_key_fingerprint: Default::default(),
            certificate_request: docent_security::MemberKeys::generate().unwrap().certificate_request(&["n1".into()]),
        };
        assert!(check_join(&join).is_ok());
        let invalid_field = |join: JoinRequest| check_join(&join).unwrap_err().field.unwrap();
        for addr in ["", ":1", "host", "host:", "host:0", "host:70000", &"h".repeat(300)] {
            assert_eq!(
                invalid_field(JoinRequest { internal_addr: addr.into(), ..join.clone() }),
                "internal_addr",
                "{addr}"
            );
            assert_eq!(invalid_field(JoinRequest { query_addr: addr.into(), ..join.clone() }), "query_addr", "{addr}");
        }
        assert_eq!(invalid_field(JoinRequest { zone: "z".repeat(65), ..join.clone() }), "zone");
    }
}
