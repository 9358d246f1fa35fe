//! `docent.v1` over gRPC: decode, call the gateway, encode.

mod backup;
mod named;

use crate::admin::{ClusterStatus, Listed};
use crate::events::{Draft, EventResult, Ingested};
use crate::gateway::Gateway;
use crate::recovery::SurveyedReplica;
use crate::schema::SchemaChange;
use docent_proto::convert::error::status;
use docent_proto::convert::query::count_or_default;
use docent_proto::convert::{absent_if_empty, catalog, item_ids, keyspace, position_text, study};
use docent_proto::v1;
use docent_proto::v1::docent_server::Docent;
use docent_types::command::Which;
use docent_types::health::Problem;
use docent_types::import::{Import, UpdateOptions};
use docent_types::item::{Item, ItemState};
use docent_types::merge::ErasureMark;
use docent_types::query::Recommend;
use docent_types::schedule::Scheduled;
use docent_types::study::Studied;
use docent_types::user::{Profile, User, UserChange};
use docent_types::{Error, EventId, ItemId, NodeId, UserId, codec};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
pub(crate) use named::name_kind;
use tonic::{Request, Response, Status};

/// The service; one per port.
#[derive(Clone, Debug)]
pub(crate) struct Grpc(pub(crate) Gateway);

type Answer<T> = Result<Response<T>, Status>;
type Stream<T> = BoxStream<'static, Result<T, Status>>;

fn answer<T, U>(outcome: Result<T, Error>, encode: impl FnOnce(T) -> U) -> Answer<U> {
    outcome.map(|value| Response::new(encode(value))).map_err(status)
}

fn user_id(text: String) -> Result<UserId, Status> {
    UserId::new(text).map_err(status)
}

fn item_id(text: String) -> Result<ItemId, Status> {
    ItemId::new(text).map_err(status)
}

/// Converts every element; the error names its place.
fn list<T, U: TryFrom<T, Error = Error>>(field: &str, values: Vec<T>) -> Result<Vec<U>, Status> {
    let convert = |(i, value)| U::try_from(value).map_err(|error| status(error.at(&format!("{field}[{i}]"))));
    values.into_iter().enumerate().map(convert).collect()
}

fn draft(event: v1::Event) -> Draft {
    Draft {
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

fn event_result(result: EventResult) -> v1::EventResult {
    v1::EventResult {
        outcome: result.outcome.name().to_owned(),
        position: result.position.map(position_text).unwrap_or_default(),
        error: result.outcome.error().cloned().map(Into::into),
    }
}

fn surveyed(replica: SurveyedReplica) -> v1::SurveyedReplica {
    let answered = v1::SurveyedReplica { shard: replica.shard.to_string(), node: replica.node.0, ..Default::default() };
    match replica.log {
        Ok(log) => v1::SurveyedReplica {
            replica: log.replica.0,
            term: log.term,
            last: log.last,
            last_term: log.last_term,
            committed: log.committed,
            ..answered
        },
        Err(error) => v1::SurveyedReplica { error: error.message, ..answered },
    }
}

fn cluster(status: &ClusterStatus) -> v1::Cluster {
    let catalog = &status.catalog;
    v1::Cluster {
        cluster_id: catalog.cluster.as_ref().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
        coordinators: catalog.coordinators.values().map(Into::into).collect(),
        nodes: catalog.nodes.values().map(Into::into).collect(),
        shards: catalog
            .shards
            .values()
            .map(|shard| catalog::shard(shard, status.leaders.get(&shard.id).copied()))
            .collect(),
        catalog_index: catalog.index,
        node: status.node.0,
        is_ready: status.is_ready,
        live_version: catalog.live.map_or(0, |live| live.version),
        replication: catalog.cluster.as_ref().map_or(0, |cluster| cluster.replication.into()),
        format: codec::VERSION.into(),
        problems: status.problems.iter().map(problem).collect(),
    }
}

fn problem(problem: &Problem) -> v1::Problem {
    v1::Problem {
        trouble: problem.trouble.name().to_owned(),
        shard: problem.shard.map(|shard| shard.to_string()).unwrap_or_default(),
        member: problem.member.map_or(0, |member| member.0),
        message: problem.message.clone(),
    }
}

fn event_results(Ingested { results, warnings }: Ingested) -> v1::IngestEventsResponse {
    let warning = |warning: crate::warnings::Warning| v1::EventWarning {
        r#type: warning.event_type,
        events: warning.events,
        message: warning.message,
    };
    v1::IngestEventsResponse {
        results: results.into_iter().map(event_result).collect(),
        warnings: warnings.into_iter().map(warning).collect(),
    }
}

fn schema_change(SchemaChange { revision, changes, effect }: SchemaChange) -> v1::SchemaChange {
    let effect = effect.map(|crate::schema::Effect { events, users, is_complete }| v1::SchemaEffect {
        events,
        users,
        is_complete,
    });
    v1::SchemaChange { revision, changes, effect }
}

/// Little-endian bytes of a row.
fn row_bytes(row: &[f32]) -> bytes::Bytes {
    row.iter().flat_map(|x| x.to_le_bytes()).collect::<Vec<u8>>().into()
}

#[tonic::async_trait]
impl Docent for Grpc {
    async fn ingest_events(&self, request: Request<v1::IngestEventsRequest>) -> Answer<v1::IngestEventsResponse> {
        let v1::IngestEventsRequest { events, replace } = request.into_inner();
        answer(self.0.ingest(events.into_iter().map(draft).collect(), replace).await, event_results)
    }

    async fn import_events(&self, request: Request<v1::IngestEventsRequest>) -> Answer<v1::IngestEventsResponse> {
        let drafts = request.into_inner().events.into_iter().map(draft).collect();
        answer(self.0.import_events(drafts).await, event_results)
    }

    async fn import_users(&self, request: Request<v1::ImportUsersRequest>) -> Answer<v1::ImportUsersResponse> {
        let v1::ImportUsersRequest { users, restore_deleted } = request.into_inner();
        let left_out = self.0.import_users(list::<_, User>("users", users)?, restore_deleted).await;
        answer(left_out, |ids| v1::ImportUsersResponse { left_out: ids.into_iter().map(Into::into).collect() })
    }

    async fn import_items(&self, request: Request<v1::ImportItemsRequest>) -> Answer<v1::ImportItemsResponse> {
        let v1::ImportItemsRequest { items, restore_deleted } = request.into_inner();
        let left_out = self.0.import_items(list::<_, ItemState>("items", items)?, restore_deleted).await;
        answer(left_out, |ids| v1::ImportItemsResponse { left_out: ids.into_iter().map(Into::into).collect() })
    }

    async fn import_item_updates(
        &self,
        request: Request<v1::ImportItemUpdatesRequest>,
    ) -> Answer<v1::ImportUpdatesResponse> {
        let v1::ImportItemUpdatesRequest { updates, replace, restore_deleted, import } = request.into_inner();
        let options = UpdateOptions { replace, restore_deleted };
        let import = (import != 0).then_some(import);
        answer(self.0.import_item_updates(list("updates", updates)?, options, import).await, Into::into)
    }

    async fn import_user_updates(
        &self,
        request: Request<v1::ImportUserUpdatesRequest>,
    ) -> Answer<v1::ImportUpdatesResponse> {
        let v1::ImportUserUpdatesRequest { updates, replace, restore_deleted } = request.into_inner();
        let options = UpdateOptions { replace, restore_deleted };
        answer(self.0.import_user_updates(list("updates", updates)?, options).await, Into::into)
    }

    async fn undo_item_import(
        &self,
        request: Request<v1::UndoItemImportRequest>,
    ) -> Answer<v1::UndoItemImportResponse> {
        let v1::UndoItemImportRequest { import, first_slot, dry_run } = request.into_inner();
        answer(self.0.undo_item_import(import, first_slot, dry_run).await, Into::into)
    }

    async fn put_users(&self, request: Request<v1::PutUsersRequest>) -> Answer<v1::PutUsersResponse> {
        let profiles = list::<_, Profile>("users", request.into_inner().users)?;
        answer(self.0.put_users(profiles).await, |()| v1::PutUsersResponse {})
    }

    async fn get_user(&self, request: Request<v1::GetUserRequest>) -> Answer<v1::User> {
        answer(self.0.get_user(user_id(request.into_inner().user_id)?).await, Into::into)
    }

    async fn delete_user(&self, request: Request<v1::DeleteUserRequest>) -> Answer<v1::DeleteUserResponse> {
        answer(self.0.delete_user(user_id(request.into_inner().user_id)?).await, |()| v1::DeleteUserResponse {})
    }

    async fn set_consent(&self, request: Request<v1::SetConsentRequest>) -> Answer<v1::SetConsentResponse> {
        let request = request.into_inner();
        let consent = request.consent.ok_or_else(|| status(Error::invalid("consent", "consent is missing")))?;
        answer(self.0.set_consent(user_id(request.user_id)?, consent.into()).await, |()| v1::SetConsentResponse {})
    }

    async fn set_blocks(&self, request: Request<v1::SetBlocksRequest>) -> Answer<v1::SetBlocksResponse> {
        let request = request.into_inner();
        let blocks = item_ids("item_ids", request.item_ids).map_err(status)?;
        answer(self.0.set_blocks(user_id(request.user_id)?, blocks).await, |()| v1::SetBlocksResponse {})
    }

    async fn change_user(&self, request: Request<v1::ChangeUserRequest>) -> Answer<v1::ChangeUserResponse> {
        let request = request.into_inner();
        let (user_id, change) = (user_id(request.user_id.clone())?, UserChange::try_from(request).map_err(status)?);
        answer(self.0.change_user(user_id, change).await, |()| v1::ChangeUserResponse {})
    }

    async fn list_user_events(
        &self,
        request: Request<v1::ListUserEventsRequest>,
    ) -> Answer<v1::ListUserEventsResponse> {
        let v1::ListUserEventsRequest { user_id: user, after, n } = request.into_inner();
        let after = (!after.is_empty()).then(|| EventId::new(after)).transpose().map_err(status)?;
        let page = self.0.user_events(user_id(user)?, after, if n == 0 { 100 } else { n }).await;
        answer(page, |(events, next)| v1::ListUserEventsResponse {
            events: events.into_iter().map(Into::into).collect(),
            next: next.map(Into::into).unwrap_or_default(),
        })
    }

    async fn get_recommendation_history(
        &self,
        request: Request<v1::GetRecommendationHistoryRequest>,
    ) -> Answer<v1::RecommendationHistory> {
        let v1::GetRecommendationHistoryRequest { user_id: user, n } = request.into_inner();
        answer(self.0.recommendation_history(user_id(user)?, n).await, |answers| v1::RecommendationHistory {
            recommendations: answers.into_iter().map(Into::into).collect(),
        })
    }

    async fn delete_user_events(
        &self,
        request: Request<v1::DeleteUserEventsRequest>,
    ) -> Answer<v1::DeleteUserEventsResponse> {
        let v1::DeleteUserEventsRequest { user_id: user, event_ids, item_id: item } = request.into_inner();
        let which = match (event_ids.is_empty(), item.is_empty()) {
            (false, true) => Which::Ids(list::<_, EventId>("event_ids", event_ids)?),
            (true, false) => Which::Item(item_id(item)?),
            _ => return Err(status(Error::invalid("event_ids", "give either event_ids or item_id"))),
        };
        answer(self.0.take_back(user_id(user)?, which).await, |events| v1::DeleteUserEventsResponse { events })
    }

    async fn merge_user(&self, request: Request<v1::MergeUserRequest>) -> Answer<v1::MergeUserResponse> {
        let v1::MergeUserRequest { user_id: user, from } = request.into_inner();
        answer(self.0.merge_user(user_id(from)?, user_id(user)?).await, |merged| v1::MergeUserResponse {
            events: merged.events,
            not_collected: merged.not_collected,
            attributes_dropped: merged.attributes_dropped,
        })
    }

    async fn put_items(&self, request: Request<v1::PutItemsRequest>) -> Answer<v1::PutItemsResponse> {
        let items = list::<_, Item>("items", request.into_inner().items)?;
        answer(self.0.put_items(items).await, |()| v1::PutItemsResponse {})
    }

    async fn get_item(&self, request: Request<v1::GetItemRequest>) -> Answer<v1::Item> {
        answer(self.0.get_item(item_id(request.into_inner().item_id)?).await, Into::into)
    }

    async fn delete_item(&self, request: Request<v1::DeleteItemRequest>) -> Answer<v1::DeleteItemResponse> {
        answer(self.0.delete_item(item_id(request.into_inner().item_id)?).await, |()| v1::DeleteItemResponse {})
    }

    async fn take_down_item(&self, request: Request<v1::TakeDownItemRequest>) -> Answer<v1::TakeDownItemResponse> {
        let request = request.into_inner();
        let outcome = self.0.take_down(item_id(request.item_id)?, !request.restore).await;
        answer(outcome, |()| v1::TakeDownItemResponse {})
    }

    async fn recommend(&self, request: Request<v1::RecommendRequest>) -> Answer<v1::RecommendResponse> {
        answer(self.0.recommend(request.into_inner().try_into().map_err(status)?).await, Into::into)
    }

    async fn similar(&self, request: Request<v1::SimilarRequest>) -> Answer<v1::RecommendResponse> {
        answer(self.0.recommend(request.into_inner().try_into().map_err(status)?).await, Into::into)
    }

    async fn popular(&self, request: Request<v1::PopularRequest>) -> Answer<v1::RecommendResponse> {
        answer(self.0.recommend(request.into_inner().try_into().map_err(status)?).await, Into::into)
    }

    async fn onboarding(&self, request: Request<v1::OnboardingRequest>) -> Answer<v1::RecommendResponse> {
        answer(self.0.recommend(request.into_inner().try_into().map_err(status)?).await, Into::into)
    }

    async fn recommend_batch(&self, request: Request<v1::RecommendBatchRequest>) -> Answer<v1::RecommendBatchResponse> {
        let queries = request.into_inner().queries.into_iter().map(Recommend::try_from).collect();
        answer(self.0.recommend_batch(queries).await, |results| v1::RecommendBatchResponse {
            results: results.into_iter().map(Into::into).collect(),
        })
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> Answer<v1::Explanation> {
        let request = request.into_inner();
        let query = request.query.unwrap_or_default().try_into().map_err(status)?;
        answer(self.0.explain(query, item_id(request.item_id)?).await, Into::into)
    }

    async fn change_scenarios(&self, request: Request<v1::ChangeScenariosRequest>) -> Answer<v1::Scenarios> {
        let (is_restore, changes) = (request.get_ref().is_restore, request.into_inner().try_into().map_err(status)?);
        answer(self.0.change_scenarios(changes, is_restore).await, v1::Scenarios::from_iter)
    }

    async fn list_scenarios(&self, _request: Request<v1::ListScenariosRequest>) -> Answer<v1::Scenarios> {
        answer(self.0.scenarios().await, v1::Scenarios::from_iter)
    }

    async fn get_cluster(&self, _request: Request<v1::GetClusterRequest>) -> Answer<v1::Cluster> {
        answer(self.0.cluster().await, |status| cluster(&status))
    }

    async fn list_models(&self, _request: Request<v1::ListModelsRequest>) -> Answer<v1::ListModelsResponse> {
        let listed = |Listed { model, held_back, compared, split_percent }: Listed| v1::Model {
            held_back: held_back.unwrap_or_default(),
            compared: compared.unwrap_or_default(),
            split_percent,
            ..(&model).into()
        };
        answer(self.0.models().await, |models| v1::ListModelsResponse {
            models: models.into_iter().map(listed).collect(),
        })
    }

    async fn activate_model(&self, request: Request<v1::ActivateModelRequest>) -> Answer<v1::ActivateModelResponse> {
        let v1::ActivateModelRequest { version, force } = request.into_inner();
        answer(self.0.activate(version, force).await, Into::into)
    }

    async fn rollback_model(&self, _request: Request<v1::RollbackModelRequest>) -> Answer<v1::ActivateModelResponse> {
        answer(self.0.rollback().await, Into::into)
    }

    async fn set_split(&self, request: Request<v1::SetSplitRequest>) -> Answer<v1::SplitResponse> {
        let v1::SetSplitRequest { version, percent } = request.into_inner();
        answer(self.0.set_split(version, percent).await, |()| v1::SplitResponse {})
    }

    async fn end_split(&self, _: Request<v1::EndSplitRequest>) -> Answer<v1::SplitResponse> {
        answer(self.0.end_split().await, |()| v1::SplitResponse {})
    }

    async fn get_outcomes(&self, _: Request<v1::GetOutcomesRequest>) -> Answer<v1::Outcomes> {
        answer(self.0.outcomes().await, Into::into)
    }

    async fn start_training(&self, request: Request<v1::StartTrainingRequest>) -> Answer<v1::Job> {
        let settings = catalog::settings(request.get_ref().settings.as_ref());
        answer(self.0.start_training(settings).await, |job| (&job).into())
    }

    async fn list_jobs(&self, _request: Request<v1::ListJobsRequest>) -> Answer<v1::ListJobsResponse> {
        answer(self.0.jobs().await, |statuses| {
            let jobs = statuses.into_iter().map(|listed| catalog::job(&listed.job, &listed.course, listed.waiting));
            v1::ListJobsResponse { jobs: jobs.collect() }
        })
    }

    async fn cancel_job(&self, request: Request<v1::CancelJobRequest>) -> Answer<v1::Job> {
        answer(self.0.cancel_job(request.into_inner().job).await, |job| (&job).into())
    }

    async fn set_schedule(&self, request: Request<v1::SetScheduleRequest>) -> Answer<v1::Schedule> {
        let schedule = request.into_inner().schedule.unwrap_or_default();
        let schedule = catalog::schedule(schedule, &self.0.shared.families).map_err(status)?;
        answer(self.0.set_schedule(schedule).await, |set| (&set).into())
    }

    async fn list_schedules(&self, _: Request<v1::ListSchedulesRequest>) -> Answer<v1::ListSchedulesResponse> {
        let view = |all: Vec<Scheduled>| v1::ListSchedulesResponse { schedules: all.iter().map(Into::into).collect() };
        answer(self.0.schedules().await, view)
    }

    async fn remove_schedule(&self, request: Request<v1::RemoveScheduleRequest>) -> Answer<v1::RemoveScheduleResponse> {
        answer(self.0.remove_schedule(request.into_inner().name).await, |()| v1::RemoveScheduleResponse {})
    }

    async fn get_schema(&self, _request: Request<v1::GetSchemaRequest>) -> Answer<v1::Schema> {
        answer(self.0.schema().await, |schema| (&*schema).into())
    }

    async fn apply_schema(&self, request: Request<v1::ApplySchemaRequest>) -> Answer<v1::SchemaChange> {
        let v1::ApplySchemaRequest { schema, dry_run } = request.into_inner();
        let form = schema.unwrap_or_default().try_into().map_err(status)?;
        answer(self.0.apply_schema(form, dry_run).await, schema_change)
    }

    async fn start_study(&self, request: Request<v1::StartStudyRequest>) -> Answer<v1::Study> {
        let study = request.into_inner().study.unwrap_or_default();
        let study = study::study(study, &self.0.shared.families).map_err(status)?;
        answer(self.0.start_study(study).await, |begun| (&begun).into())
    }

    async fn list_studies(&self, _: Request<v1::ListStudiesRequest>) -> Answer<v1::ListStudiesResponse> {
        let view = |all: Vec<Studied>| v1::ListStudiesResponse { studies: all.iter().map(Into::into).collect() };
        answer(self.0.studies().await, view)
    }

    async fn remove_study(&self, request: Request<v1::RemoveStudyRequest>) -> Answer<v1::RemoveStudyResponse> {
        answer(self.0.remove_study(request.into_inner().name).await, |()| v1::RemoveStudyResponse {})
    }

    async fn change_placement(
        &self,
        request: Request<v1::ChangePlacementRequest>,
    ) -> Answer<v1::ChangePlacementResponse> {
        let request = request.into_inner();
        let is_dry_run = request.dry_run;
        let change = catalog::placement_change(request).map_err(status)?;
        answer(self.0.change_placement(change, is_dry_run).await, |moves| v1::ChangePlacementResponse {
            moves: moves.into_iter().map(Into::into).collect(),
        })
    }

    async fn survey_replicas(
        &self,
        _request: Request<v1::SurveyReplicasRequest>,
    ) -> Answer<v1::SurveyReplicasResponse> {
        answer(self.0.survey().await, |replicas| v1::SurveyReplicasResponse {
            replicas: replicas.into_iter().map(surveyed).collect(),
        })
    }

    async fn recover_shard(&self, request: Request<v1::RecoverShardRequest>) -> Answer<v1::RecoverShardResponse> {
        let v1::RecoverShardRequest { shard, node, last } = request.into_inner();
        let shard = shard.parse().map_err(status)?;
        answer(self.0.recover_shard(shard, NodeId(node), last).await, |index| v1::RecoverShardResponse { index })
    }

    async fn record_import(&self, request: Request<v1::Import>) -> Answer<v1::Import> {
        answer(self.0.record_import(request.into_inner().into()).await, Into::into)
    }

    async fn list_imports(&self, _: Request<v1::ListImportsRequest>) -> Answer<v1::ListImportsResponse> {
        let view = |all: Vec<Import>| v1::ListImportsResponse { imports: all.into_iter().map(Into::into).collect() };
        answer(self.0.imports().await, view)
    }

    type ExportEventsStream = Stream<v1::EventPage>;
    async fn export_events(&self, request: Request<v1::ExportEventsRequest>) -> Answer<Self::ExportEventsStream> {
        let v1::ExportEventsRequest { import, snapshot } = request.into_inner();
        let at = backup::read_at(snapshot)?;
        let page = |events: Vec<_>| v1::EventPage { events: events.into_iter().map(Into::into).collect() };
        answer(self.0.export_events((import != 0).then_some(import), at).await, |pages| {
            pages.map_ok(page).map_err(status).boxed()
        })
    }

    type ExportUsersStream = Stream<v1::UserPage>;
    async fn export_users(&self, request: Request<v1::ExportRequest>) -> Answer<Self::ExportUsersStream> {
        let at = backup::read_at(request.into_inner().snapshot)?;
        let page = |users: Vec<_>| v1::UserPage { users: users.into_iter().map(Into::into).collect() };
        answer(self.0.export_users(at).await, |pages| pages.map_ok(page).map_err(status).boxed())
    }

    type ExportErasuresStream = Stream<v1::ErasurePage>;
    async fn export_erasures(&self, request: Request<v1::ExportRequest>) -> Answer<Self::ExportErasuresStream> {
        let at = backup::read_at(request.into_inner().snapshot)?;
        let page = |marks: Vec<_>| v1::ErasurePage { erasures: marks.into_iter().map(Into::into).collect() };
        answer(self.0.export_erasures(at).await, |pages| pages.map_ok(page).map_err(status).boxed())
    }

    async fn import_erasures(&self, request: Request<v1::ErasurePage>) -> Answer<v1::ImportErasuresResponse> {
        let marks = list::<_, ErasureMark>("erasures", request.into_inner().erasures)?;
        answer(self.0.import_erasures(marks).await, |()| v1::ImportErasuresResponse {})
    }

    async fn create_snapshot(&self, _request: Request<v1::CreateSnapshotRequest>) -> Answer<v1::Snapshot> {
        backup::create_snapshot(&self.0).await
    }

    async fn release_snapshot(&self, request: Request<v1::Snapshot>) -> Answer<v1::ReleaseSnapshotResponse> {
        answer(self.0.release_snapshot(request.into_inner().id).await, |()| v1::ReleaseSnapshotResponse {})
    }

    type ExportItemsStream = Stream<v1::ItemPage>;
    async fn export_items(&self, _request: Request<v1::ExportRequest>) -> Answer<Self::ExportItemsStream> {
        let page = |items: Vec<_>| v1::ItemPage { items: items.into_iter().map(Into::into).collect() };
        answer(self.0.export_items().await, |pages| pages.map_ok(page).map_err(status).boxed())
    }

    type ExportVectorsStream = Stream<v1::VectorPage>;
    async fn export_vectors(&self, request: Request<v1::ExportVectorsRequest>) -> Answer<Self::ExportVectorsStream> {
        let request = request.into_inner();
        let keyspace = keyspace(&request.keyspace).map_err(status)?;
        let page = |page: crate::export::VectorPage| v1::VectorPage {
            version: page.version,
            dim: page.vectors.first().map_or(0, |(_, row)| row.len() as u32),
            vectors: page.vectors.into_iter().map(|(id, row)| v1::Vector { id, values: row_bytes(&row) }).collect(),
        };
        answer(self.0.export_vectors(keyspace, request.version).await, |pages| {
            pages.map_ok(page).map_err(status).boxed()
        })
    }

    type ExportRecommendationsStream = Stream<v1::RecommendationPage>;
    async fn export_recommendations(
        &self,
        request: Request<v1::ExportRecommendationsRequest>,
    ) -> Answer<Self::ExportRecommendationsStream> {
        let n = count_or_default(request.into_inner().n).map_err(status)?;
        let user = |(user_id, ids): (UserId, Vec<ItemId>)| v1::UserRecommendations {
            user_id: user_id.into(),
            item_ids: ids.into_iter().map(String::from).collect(),
        };
        let page = move |page: crate::export::RecommendationPage| v1::RecommendationPage {
            version: page.version,
            users: page.users.into_iter().map(user).collect(),
        };
        answer(self.0.export_recommendations(n).await, |pages| pages.map_ok(page).map_err(status).boxed())
    }

    type VerifyShardsStream = Stream<v1::ShardVerdict>;
    async fn verify_shards(&self, request: Request<v1::VerifyShardsRequest>) -> Answer<Self::VerifyShardsStream> {
        backup::verify_shards(&self.0, request.into_inner()).await
    }

    async fn describe_placement(&self, request: Request<v1::DescribePlacementRequest>) -> Answer<v1::Placement> {
        backup::describe_placement(&self.0, request.into_inner()).await
    }

    type BackupShardStream = Stream<v1::BackupPage>;
    async fn backup_shard(&self, request: Request<v1::BackupShardRequest>) -> Answer<Self::BackupShardStream> {
        backup::backup_shard(&self.0, request.into_inner()).await
    }

    async fn get_standing(&self, request: Request<v1::GetStandingRequest>) -> Answer<v1::Standing> {
        backup::get_standing(&self.0, request.into_inner()).await
    }

    async fn restore_shard(&self, request: Request<v1::RestoreShardRequest>) -> Answer<v1::Standing> {
        backup::restore_shard(&self.0, request.into_inner()).await
    }
}
