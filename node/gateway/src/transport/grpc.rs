//! `docent.v1` over gRPC: decode, call the gateway, encode.

mod backup;
mod error_kind_header;

use crate::admin::cluster::{ClusterStatus, ModelListing};
use crate::admin::recovery::ReplicaLogStatus;
use crate::admin::schema::SchemaChangeResult;
use crate::data::events::{EventInput, EventResult, IngestResponse};
use crate::gateway::Gateway;
use docent_proto::convert::error::to_status;
use docent_proto::convert::query::page_size_or_default;
use docent_proto::convert::{absent_if_empty, format_log_position, metadata, parse_item_ids, parse_keyspace, study};
use docent_proto::v1;
use docent_proto::v1::docent_server::Docent;
use docent_types::command::EventSelector;
use docent_types::health::HealthProblem;
use docent_types::import::{ImportEntry, UpdateOptions};
use docent_types::item::{Item, ItemState};
use docent_types::merge::ErasureMark;
use docent_types::query::RecommendRequest;
use docent_types::schedule::ScheduleState;
use docent_types::study::StudyState;
use docent_types::user::{User, UserChange, UserProfile};
use docent_types::{Error, EventId, ItemId, NodeId, UserId, codec};
pub(crate) use error_kind_header::add_error_kind;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use tonic::{Request, Response, Status};

/// The service; one per port.
#[derive(Clone, Debug)]
pub(crate) struct GrpcService(pub(crate) Gateway);

type GrpcResult<T> = Result<Response<T>, Status>;
type GrpcStream<T> = BoxStream<'static, Result<T, Status>>;

fn to_grpc_response<T, U>(outcome: Result<T, Error>, encode: impl FnOnce(T) -> U) -> GrpcResult<U> {
    outcome.map(|value| Response::new(encode(value))).map_err(to_status)
}

fn parse_user_id(text: String) -> Result<UserId, Status> {
    UserId::new(text).map_err(to_status)
}

fn parse_item_id(text: String) -> Result<ItemId, Status> {
    ItemId::new(text).map_err(to_status)
}

/// Converts every element; the error names its place.
fn decode_list<T, U: TryFrom<T, Error = Error>>(field: &str, values: Vec<T>) -> Result<Vec<U>, Status> {
    let convert =
        |(i, value)| U::try_from(value).map_err(|error| to_status(error.with_field_prefix(&format!("{field}[{i}]"))));
    values.into_iter().enumerate().map(convert).collect()
}

fn decode_event(event: v1::Event) -> EventInput {
    EventInput {
        event_id: absent_if_empty(event.event_id),
        user_id: event.user_id,
        item_id: event.item_id,
        event_type: absent_if_empty(event.r#type),
        value: event.value,
        timestamp_ms: event.timestamp_ms,
        session_id: absent_if_empty(event.session_id),
        recommendation_id: absent_if_empty(event.recommendation_id),
        position: event.position,
        context: event.context,
        import: (event.import != 0).then_some(event.import),
    }
}

fn encode_event_result(result: EventResult) -> v1::EventResult {
    v1::EventResult {
        outcome: result.outcome.name().to_owned(),
        log_position: result.log_position.map(format_log_position).unwrap_or_default(),
        error: result.outcome.error().cloned().map(Into::into),
    }
}

fn encode_replica_log_status(replica: ReplicaLogStatus) -> v1::ReplicaLogStatus {
    let answered =
        v1::ReplicaLogStatus { shard: replica.shard.to_string(), node: replica.node.0, ..Default::default() };
    match replica.log {
        Ok(log) => v1::ReplicaLogStatus {
            replica: log.replica.0,
            term: log.term,
            last_index: log.last_index,
            last_term: log.last_term,
            commit_index: log.commit_index,
            ..answered
        },
        Err(error) => v1::ReplicaLogStatus { error: error.message, ..answered },
    }
}

fn encode_cluster_status(status: &ClusterStatus) -> v1::Cluster {
    let catalog = &status.cluster_metadata;
    v1::Cluster {
        cluster_id: catalog.cluster.as_ref().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
        coordinators: catalog.coordinators.values().map(Into::into).collect(),
        nodes: catalog.nodes.values().map(Into::into).collect(),
        shards: catalog
            .shards
            .values()
            .map(|shard| metadata::shard_to_proto(shard, status.leaders.get(&shard.id).copied()))
            .collect(),
        metadata_index: catalog.index,
        node: status.node_id.0,
        is_ready: status.is_ready,
        live_version: catalog.live.map_or(0, |live| live.version),
        replication: catalog.cluster.as_ref().map_or(0, |cluster| cluster.replication.into()),
        format: codec::FORMAT_VERSION.into(),
        problems: status.problems.iter().map(encode_health_problem).collect(),
    }
}

fn encode_health_problem(problem: &HealthProblem) -> v1::HealthProblem {
    v1::HealthProblem {
        kind: problem.kind.name().to_owned(),
        shard: problem.shard.map(|shard| shard.to_string()).unwrap_or_default(),
        member: problem.member.map_or(0, |member| member.0),
        message: problem.message.clone(),
    }
}

fn encode_ingest_response(IngestResponse { results, warnings }: IngestResponse) -> v1::IngestEventsResponse {
    let warning = |warning: crate::data::warnings::EventWarning| v1::EventWarning {
        r#type: warning.event_type,
        events: warning.event_count,
        message: warning.message,
    };
    v1::IngestEventsResponse {
        results: results.into_iter().map(encode_event_result).collect(),
        warnings: warnings.into_iter().map(warning).collect(),
    }
}

fn encode_schema_change(SchemaChangeResult { revision, changes, effect }: SchemaChangeResult) -> v1::SchemaChange {
    let effect = effect.map(|crate::admin::schema::SchemaChangeEffect { events, users, is_complete }| {
        v1::SchemaEffect { events, users, is_complete }
    });
    v1::SchemaChange { revision, changes, effect }
}

/// Little-endian bytes of a row.
fn encode_row(row: &[f32]) -> bytes::Bytes {
    row.iter().flat_map(|x| x.to_le_bytes()).collect::<Vec<u8>>().into()
}

#[tonic::async_trait]
impl Docent for GrpcService {
    async fn ingest_events(&self, request: Request<v1::IngestEventsRequest>) -> GrpcResult<v1::IngestEventsResponse> {
        let v1::IngestEventsRequest { events, replace } = request.into_inner();
        to_grpc_response(
            self.0.ingest_events(events.into_iter().map(decode_event).collect(), replace).await,
            encode_ingest_response,
        )
    }

    async fn import_events(&self, request: Request<v1::IngestEventsRequest>) -> GrpcResult<v1::IngestEventsResponse> {
        let drafts = request.into_inner().events.into_iter().map(decode_event).collect();
        to_grpc_response(self.0.import_events(drafts).await, encode_ingest_response)
    }

    async fn import_users(&self, request: Request<v1::ImportUsersRequest>) -> GrpcResult<v1::ImportUsersResponse> {
        let v1::ImportUsersRequest { users, restore_deleted } = request.into_inner();
        let left_out = self.0.import_users(decode_list::<_, User>("users", users)?, restore_deleted).await;
        to_grpc_response(left_out, |ids| v1::ImportUsersResponse {
            left_out: ids.into_iter().map(Into::into).collect(),
        })
    }

    async fn import_items(&self, request: Request<v1::ImportItemsRequest>) -> GrpcResult<v1::ImportItemsResponse> {
        let v1::ImportItemsRequest { items, restore_deleted } = request.into_inner();
        let left_out = self.0.import_items(decode_list::<_, ItemState>("items", items)?, restore_deleted).await;
        to_grpc_response(left_out, |ids| v1::ImportItemsResponse {
            left_out: ids.into_iter().map(Into::into).collect(),
        })
    }

    async fn import_item_updates(
        &self,
        request: Request<v1::ImportItemUpdatesRequest>,
    ) -> GrpcResult<v1::ImportUpdatesResponse> {
        let v1::ImportItemUpdatesRequest { updates, replace, restore_deleted, import } = request.into_inner();
        let options = UpdateOptions { replace, restore_deleted };
        let import = (import != 0).then_some(import);
        to_grpc_response(
            self.0.import_item_updates(decode_list("updates", updates)?, options, import).await,
            Into::into,
        )
    }

    async fn import_user_updates(
        &self,
        request: Request<v1::ImportUserUpdatesRequest>,
    ) -> GrpcResult<v1::ImportUpdatesResponse> {
        let v1::ImportUserUpdatesRequest { updates, replace, restore_deleted } = request.into_inner();
        let options = UpdateOptions { replace, restore_deleted };
        to_grpc_response(self.0.import_user_updates(decode_list("updates", updates)?, options).await, Into::into)
    }

    async fn undo_item_import(
        &self,
        request: Request<v1::UndoItemImportRequest>,
    ) -> GrpcResult<v1::UndoItemImportResponse> {
        let v1::UndoItemImportRequest { import, first_slot, dry_run } = request.into_inner();
        to_grpc_response(self.0.undo_item_import(import, first_slot, dry_run).await, Into::into)
    }

    async fn put_users(&self, request: Request<v1::PutUsersRequest>) -> GrpcResult<v1::PutUsersResponse> {
        let profiles = decode_list::<_, UserProfile>("users", request.into_inner().users)?;
        to_grpc_response(self.0.put_users(profiles).await, |()| v1::PutUsersResponse {})
    }

    async fn get_user(&self, request: Request<v1::GetUserRequest>) -> GrpcResult<v1::User> {
        to_grpc_response(self.0.get_user(parse_user_id(request.into_inner().user_id)?).await, Into::into)
    }

    async fn delete_user(&self, request: Request<v1::DeleteUserRequest>) -> GrpcResult<v1::DeleteUserResponse> {
        to_grpc_response(self.0.delete_user(parse_user_id(request.into_inner().user_id)?).await, |()| {
            v1::DeleteUserResponse {}
        })
    }

    async fn set_consent(&self, request: Request<v1::SetConsentRequest>) -> GrpcResult<v1::SetConsentResponse> {
        let request = request.into_inner();
        let consent = request.consent.ok_or_else(|| to_status(Error::invalid("consent", "consent is missing")))?;
        to_grpc_response(self.0.set_consent(parse_user_id(request.user_id)?, consent.into()).await, |()| {
            v1::SetConsentResponse {}
        })
    }

    async fn set_blocks(&self, request: Request<v1::SetBlocksRequest>) -> GrpcResult<v1::SetBlocksResponse> {
        let request = request.into_inner();
        let blocks = parse_item_ids("item_ids", request.item_ids).map_err(to_status)?;
        to_grpc_response(
            self.0.set_blocks(parse_user_id(request.user_id)?, blocks).await,
            |()| v1::SetBlocksResponse {},
        )
    }

    async fn change_user(&self, request: Request<v1::ChangeUserRequest>) -> GrpcResult<v1::ChangeUserResponse> {
        let request = request.into_inner();
        let (user_id, change) =
            (parse_user_id(request.user_id.clone())?, UserChange::try_from(request).map_err(to_status)?);
        to_grpc_response(self.0.change_user(user_id, change).await, |()| v1::ChangeUserResponse {})
    }

    async fn list_user_events(
        &self,
        request: Request<v1::ListUserEventsRequest>,
    ) -> GrpcResult<v1::ListUserEventsResponse> {
        let v1::ListUserEventsRequest { user_id: user, after, n } = request.into_inner();
        let after = (!after.is_empty()).then(|| EventId::new(after)).transpose().map_err(to_status)?;
        let page = self.0.list_user_events(parse_user_id(user)?, after, if n == 0 { 100 } else { n }).await;
        to_grpc_response(page, |(events, next)| v1::ListUserEventsResponse {
            events: events.into_iter().map(Into::into).collect(),
            next: next.map(Into::into).unwrap_or_default(),
        })
    }

    async fn get_recommendation_history(
        &self,
        request: Request<v1::GetRecommendationHistoryRequest>,
    ) -> GrpcResult<v1::RecommendationHistory> {
        let v1::GetRecommendationHistoryRequest { user_id: user, n } = request.into_inner();
        to_grpc_response(self.0.recommendation_history(parse_user_id(user)?, n).await, |answers| {
            v1::RecommendationHistory { recommendations: answers.into_iter().map(Into::into).collect() }
        })
    }

    async fn delete_user_events(
        &self,
        request: Request<v1::DeleteUserEventsRequest>,
    ) -> GrpcResult<v1::DeleteUserEventsResponse> {
        let v1::DeleteUserEventsRequest { user_id: user, event_ids, item_id: item } = request.into_inner();
        let which = match (event_ids.is_empty(), item.is_empty()) {
            (false, true) => EventSelector::Ids(decode_list::<_, EventId>("event_ids", event_ids)?),
            (true, false) => EventSelector::Item(parse_item_id(item)?),
            _ => return Err(to_status(Error::invalid("event_ids", "give either event_ids or item_id"))),
        };
        to_grpc_response(self.0.delete_events(parse_user_id(user)?, which).await, |events| {
            v1::DeleteUserEventsResponse { events }
        })
    }

    async fn merge_user(&self, request: Request<v1::MergeUserRequest>) -> GrpcResult<v1::MergeUserResponse> {
        let v1::MergeUserRequest { user_id: user, from } = request.into_inner();
        to_grpc_response(self.0.merge_user(parse_user_id(from)?, parse_user_id(user)?).await, |merged| {
            v1::MergeUserResponse {
                events: merged.events,
                not_collected: merged.not_collected,
                attributes_dropped: merged.attributes_dropped,
            }
        })
    }

    async fn put_items(&self, request: Request<v1::PutItemsRequest>) -> GrpcResult<v1::PutItemsResponse> {
        let items = decode_list::<_, Item>("items", request.into_inner().items)?;
        to_grpc_response(self.0.put_items(items).await, |()| v1::PutItemsResponse {})
    }

    async fn get_item(&self, request: Request<v1::GetItemRequest>) -> GrpcResult<v1::Item> {
        to_grpc_response(self.0.get_item(parse_item_id(request.into_inner().item_id)?).await, Into::into)
    }

    async fn delete_item(&self, request: Request<v1::DeleteItemRequest>) -> GrpcResult<v1::DeleteItemResponse> {
        to_grpc_response(self.0.delete_item(parse_item_id(request.into_inner().item_id)?).await, |()| {
            v1::DeleteItemResponse {}
        })
    }

    async fn take_down_item(&self, request: Request<v1::TakeDownItemRequest>) -> GrpcResult<v1::TakeDownItemResponse> {
        let request = request.into_inner();
        let outcome = self.0.set_taken_down(parse_item_id(request.item_id)?, !request.restore).await;
        to_grpc_response(outcome, |()| v1::TakeDownItemResponse {})
    }

    async fn recommend(&self, request: Request<v1::RecommendRequest>) -> GrpcResult<v1::RecommendResponse> {
        to_grpc_response(self.0.recommend(request.into_inner().try_into().map_err(to_status)?).await, Into::into)
    }

    async fn similar(&self, request: Request<v1::SimilarRequest>) -> GrpcResult<v1::RecommendResponse> {
        to_grpc_response(self.0.recommend(request.into_inner().try_into().map_err(to_status)?).await, Into::into)
    }

    async fn popular(&self, request: Request<v1::PopularRequest>) -> GrpcResult<v1::RecommendResponse> {
        to_grpc_response(self.0.recommend(request.into_inner().try_into().map_err(to_status)?).await, Into::into)
    }

    async fn onboarding(&self, request: Request<v1::OnboardingRequest>) -> GrpcResult<v1::RecommendResponse> {
        to_grpc_response(self.0.recommend(request.into_inner().try_into().map_err(to_status)?).await, Into::into)
    }

    async fn recommend_batch(
        &self,
        request: Request<v1::RecommendBatchRequest>,
    ) -> GrpcResult<v1::RecommendBatchResponse> {
        let queries = request.into_inner().queries.into_iter().map(RecommendRequest::try_from).collect();
        to_grpc_response(self.0.recommend_batch(queries).await, |results| v1::RecommendBatchResponse {
            results: results.into_iter().map(Into::into).collect(),
        })
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> GrpcResult<v1::Explanation> {
        let request = request.into_inner();
        let query = request.query.unwrap_or_default().try_into().map_err(to_status)?;
        to_grpc_response(self.0.explain(query, parse_item_id(request.item_id)?).await, Into::into)
    }

    async fn change_scenarios(&self, request: Request<v1::ChangeScenariosRequest>) -> GrpcResult<v1::Scenarios> {
        let (is_restore, changes) = (request.get_ref().is_restore, request.into_inner().try_into().map_err(to_status)?);
        to_grpc_response(self.0.change_scenarios(changes, is_restore).await, v1::Scenarios::from_iter)
    }

    async fn list_scenarios(&self, _request: Request<v1::ListScenariosRequest>) -> GrpcResult<v1::Scenarios> {
        to_grpc_response(self.0.list_scenarios().await, v1::Scenarios::from_iter)
    }

    async fn get_cluster(&self, _request: Request<v1::GetClusterRequest>) -> GrpcResult<v1::Cluster> {
        to_grpc_response(self.0.cluster_status().await, |status| encode_cluster_status(&status))
    }

    async fn list_models(&self, _request: Request<v1::ListModelsRequest>) -> GrpcResult<v1::ListModelsResponse> {
        let listed = |ModelListing { model, held_back_reason: held_back, live_comparison: compared, split_percent }: ModelListing| v1::Model {
            held_back: held_back.unwrap_or_default(),
            comparison: compared.unwrap_or_default(),
            split_percent,
            ..(&model).into()
        };
        to_grpc_response(self.0.list_models().await, |models| v1::ListModelsResponse {
            models: models.into_iter().map(listed).collect(),
        })
    }

    async fn activate_model(
        &self,
        request: Request<v1::ActivateModelRequest>,
    ) -> GrpcResult<v1::ActivateModelResponse> {
        let v1::ActivateModelRequest { version, force } = request.into_inner();
        to_grpc_response(self.0.activate_model(version, force).await, Into::into)
    }

    async fn rollback_model(
        &self,
        _request: Request<v1::RollbackModelRequest>,
    ) -> GrpcResult<v1::ActivateModelResponse> {
        to_grpc_response(self.0.rollback_model().await, Into::into)
    }

    async fn set_split(&self, request: Request<v1::SetSplitRequest>) -> GrpcResult<v1::SplitResponse> {
        let v1::SetSplitRequest { version, percent } = request.into_inner();
        to_grpc_response(self.0.set_split(version, percent).await, |()| v1::SplitResponse {})
    }

    async fn end_split(&self, _: Request<v1::EndSplitRequest>) -> GrpcResult<v1::SplitResponse> {
        to_grpc_response(self.0.end_split().await, |()| v1::SplitResponse {})
    }

    async fn get_outcomes(&self, _: Request<v1::GetOutcomesRequest>) -> GrpcResult<v1::Outcomes> {
        to_grpc_response(self.0.outcomes().await, Into::into)
    }

    async fn start_training(&self, request: Request<v1::StartTrainingRequest>) -> GrpcResult<v1::Job> {
        let settings = metadata::settings_from_proto(request.get_ref().settings.as_ref());
        to_grpc_response(self.0.start_training(settings).await, |job| (&job).into())
    }

    async fn list_jobs(&self, _request: Request<v1::ListJobsRequest>) -> GrpcResult<v1::ListJobsResponse> {
        to_grpc_response(self.0.list_jobs().await, |statuses| {
            let jobs = statuses
                .into_iter()
                .map(|listed| metadata::job_to_proto(&listed.job, &listed.progress_history, listed.waiting_reason));
            v1::ListJobsResponse { jobs: jobs.collect() }
        })
    }

    async fn cancel_job(&self, request: Request<v1::CancelJobRequest>) -> GrpcResult<v1::Job> {
        to_grpc_response(self.0.cancel_job(request.into_inner().job).await, |job| (&job).into())
    }

    async fn set_schedule(&self, request: Request<v1::SetScheduleRequest>) -> GrpcResult<v1::Schedule> {
        let schedule = request.into_inner().schedule.unwrap_or_default();
        let schedule = metadata::schedule_from_proto(schedule, &self.0.inner.algorithms).map_err(to_status)?;
        to_grpc_response(self.0.set_schedule(schedule).await, |set| (&set).into())
    }

    async fn list_schedules(&self, _: Request<v1::ListSchedulesRequest>) -> GrpcResult<v1::ListSchedulesResponse> {
        let view =
            |all: Vec<ScheduleState>| v1::ListSchedulesResponse { schedules: all.iter().map(Into::into).collect() };
        to_grpc_response(self.0.list_schedules().await, view)
    }

    async fn remove_schedule(
        &self,
        request: Request<v1::RemoveScheduleRequest>,
    ) -> GrpcResult<v1::RemoveScheduleResponse> {
        to_grpc_response(self.0.remove_schedule(request.into_inner().name).await, |()| v1::RemoveScheduleResponse {})
    }

    async fn get_schema(&self, _request: Request<v1::GetSchemaRequest>) -> GrpcResult<v1::Schema> {
        to_grpc_response(self.0.get_schema().await, |schema| (&*schema).into())
    }

    async fn apply_schema(&self, request: Request<v1::ApplySchemaRequest>) -> GrpcResult<v1::SchemaChange> {
        let v1::ApplySchemaRequest { schema, dry_run } = request.into_inner();
        let form = schema.unwrap_or_default().try_into().map_err(to_status)?;
        to_grpc_response(self.0.apply_schema(form, dry_run).await, encode_schema_change)
    }

    async fn start_study(&self, request: Request<v1::StartStudyRequest>) -> GrpcResult<v1::Study> {
        let study = request.into_inner().study.unwrap_or_default();
        let study = study::study_from_proto(study, &self.0.inner.algorithms).map_err(to_status)?;
        to_grpc_response(self.0.start_study(study).await, |begun| (&begun).into())
    }

    async fn list_studies(&self, _: Request<v1::ListStudiesRequest>) -> GrpcResult<v1::ListStudiesResponse> {
        let view = |all: Vec<StudyState>| v1::ListStudiesResponse { studies: all.iter().map(Into::into).collect() };
        to_grpc_response(self.0.list_studies().await, view)
    }

    async fn remove_study(&self, request: Request<v1::RemoveStudyRequest>) -> GrpcResult<v1::RemoveStudyResponse> {
        to_grpc_response(self.0.remove_study(request.into_inner().name).await, |()| v1::RemoveStudyResponse {})
    }

    async fn change_placement(
        &self,
        request: Request<v1::ChangePlacementRequest>,
    ) -> GrpcResult<v1::ChangePlacementResponse> {
        let request = request.into_inner();
        let is_dry_run = request.dry_run;
        let change = metadata::placement_change(request).map_err(to_status)?;
        to_grpc_response(self.0.change_placement(change, is_dry_run).await, |moves| v1::ChangePlacementResponse {
            moves: moves.into_iter().map(Into::into).collect(),
        })
    }

    async fn inspect_replicas(
        &self,
        _request: Request<v1::InspectReplicasRequest>,
    ) -> GrpcResult<v1::InspectReplicasResponse> {
        to_grpc_response(self.0.inspect_replicas().await, |replicas| v1::InspectReplicasResponse {
            replicas: replicas.into_iter().map(encode_replica_log_status).collect(),
        })
    }

    async fn recover_shard(&self, request: Request<v1::RecoverShardRequest>) -> GrpcResult<v1::RecoverShardResponse> {
        let v1::RecoverShardRequest { shard, node, last_index: last } = request.into_inner();
        let shard = shard.parse().map_err(to_status)?;
        to_grpc_response(self.0.recover_shard(shard, NodeId(node), last).await, |index| v1::RecoverShardResponse {
            index,
        })
    }

    async fn record_import(&self, request: Request<v1::Import>) -> GrpcResult<v1::Import> {
        to_grpc_response(self.0.record_import(request.into_inner().into()).await, Into::into)
    }

    async fn list_imports(&self, _: Request<v1::ListImportsRequest>) -> GrpcResult<v1::ListImportsResponse> {
        let view =
            |all: Vec<ImportEntry>| v1::ListImportsResponse { imports: all.into_iter().map(Into::into).collect() };
        to_grpc_response(self.0.list_imports().await, view)
    }

    type ExportEventsStream = GrpcStream<v1::EventPage>;
    async fn export_events(&self, request: Request<v1::ExportEventsRequest>) -> GrpcResult<Self::ExportEventsStream> {
        let v1::ExportEventsRequest { import, snapshot } = request.into_inner();
        let at = backup::decode_read_point(snapshot)?;
        let page = |events: Vec<_>| v1::EventPage { events: events.into_iter().map(Into::into).collect() };
        to_grpc_response(self.0.export_events((import != 0).then_some(import), at).await, |pages| {
            pages.map_ok(page).map_err(to_status).boxed()
        })
    }

    type ExportUsersStream = GrpcStream<v1::UserPage>;
    async fn export_users(&self, request: Request<v1::ExportRequest>) -> GrpcResult<Self::ExportUsersStream> {
        let at = backup::decode_read_point(request.into_inner().snapshot)?;
        let page = |users: Vec<_>| v1::UserPage { users: users.into_iter().map(Into::into).collect() };
        to_grpc_response(self.0.export_users(at).await, |pages| pages.map_ok(page).map_err(to_status).boxed())
    }

    type ExportErasuresStream = GrpcStream<v1::ErasurePage>;
    async fn export_erasures(&self, request: Request<v1::ExportRequest>) -> GrpcResult<Self::ExportErasuresStream> {
        let at = backup::decode_read_point(request.into_inner().snapshot)?;
        let page = |marks: Vec<_>| v1::ErasurePage { erasures: marks.into_iter().map(Into::into).collect() };
        to_grpc_response(self.0.export_erasures(at).await, |pages| pages.map_ok(page).map_err(to_status).boxed())
    }

    async fn import_erasures(&self, request: Request<v1::ErasurePage>) -> GrpcResult<v1::ImportErasuresResponse> {
        let marks = decode_list::<_, ErasureMark>("erasures", request.into_inner().erasures)?;
        to_grpc_response(self.0.import_erasures(marks).await, |()| v1::ImportErasuresResponse {})
    }

    async fn create_snapshot(&self, _request: Request<v1::CreateSnapshotRequest>) -> GrpcResult<v1::Snapshot> {
        backup::create_snapshot(&self.0).await
    }

    async fn release_snapshot(&self, request: Request<v1::Snapshot>) -> GrpcResult<v1::ReleaseSnapshotResponse> {
        to_grpc_response(self.0.release_snapshot(request.into_inner().id).await, |()| v1::ReleaseSnapshotResponse {})
    }

    type ExportItemsStream = GrpcStream<v1::ItemPage>;
    async fn export_items(&self, _request: Request<v1::ExportRequest>) -> GrpcResult<Self::ExportItemsStream> {
        let page = |items: Vec<_>| v1::ItemPage { items: items.into_iter().map(Into::into).collect() };
        to_grpc_response(self.0.export_items().await, |pages| pages.map_ok(page).map_err(to_status).boxed())
    }

    type ExportVectorsStream = GrpcStream<v1::VectorPage>;
    async fn export_vectors(
        &self,
        request: Request<v1::ExportVectorsRequest>,
    ) -> GrpcResult<Self::ExportVectorsStream> {
        let request = request.into_inner();
        let keyspace = parse_keyspace(&request.keyspace).map_err(to_status)?;
        let page = |page: crate::data::export::VectorPage| v1::VectorPage {
            version: page.version,
            dim: page.vectors.first().map_or(0, |(_, row)| row.len() as u32),
            vectors: page.vectors.into_iter().map(|(id, row)| v1::Vector { id, values: encode_row(&row) }).collect(),
        };
        to_grpc_response(self.0.export_vectors(keyspace, request.version).await, |pages| {
            pages.map_ok(page).map_err(to_status).boxed()
        })
    }

    type ExportRecommendationsStream = GrpcStream<v1::RecommendationPage>;
    async fn export_recommendations(
        &self,
        request: Request<v1::ExportRecommendationsRequest>,
    ) -> GrpcResult<Self::ExportRecommendationsStream> {
        let n = page_size_or_default(request.into_inner().n).map_err(to_status)?;
        let user = |(user_id, ids): (UserId, Vec<ItemId>)| v1::UserRecommendations {
            user_id: user_id.into(),
            item_ids: ids.into_iter().map(String::from).collect(),
        };
        let page = move |page: crate::data::export::RecommendationPage| v1::RecommendationPage {
            version: page.version,
            users: page.users.into_iter().map(user).collect(),
        };
        to_grpc_response(self.0.export_recommendations(n).await, |pages| pages.map_ok(page).map_err(to_status).boxed())
    }

    type VerifyShardsStream = GrpcStream<v1::ShardVerification>;
    async fn verify_shards(&self, request: Request<v1::VerifyShardsRequest>) -> GrpcResult<Self::VerifyShardsStream> {
        backup::verify_shards(&self.0, request.into_inner()).await
    }

    async fn describe_placement(&self, request: Request<v1::DescribePlacementRequest>) -> GrpcResult<v1::Placement> {
        backup::describe_placement(&self.0, request.into_inner()).await
    }

    type BackupShardStream = GrpcStream<v1::BackupPage>;
    async fn backup_shard(&self, request: Request<v1::BackupShardRequest>) -> GrpcResult<Self::BackupShardStream> {
        backup::backup_shard(&self.0, request.into_inner()).await
    }

    async fn get_restore_status(&self, request: Request<v1::GetRestoreStatusRequest>) -> GrpcResult<v1::RestoreStatus> {
        backup::get_restore_status(&self.0, request.into_inner()).await
    }

    async fn restore_shard(&self, request: Request<v1::RestoreShardRequest>) -> GrpcResult<v1::RestoreStatus> {
        backup::restore_shard(&self.0, request.into_inner()).await
    }
}
