//! The gRPC service `docent.v1.Docent`. Each method decodes its request, calls the gateway and encodes the result.

mod audience;
mod backup;
mod collections;
mod convert;
pub(crate) mod error_kind_header;
mod event_columns;
mod examples;
mod experiments;
mod keys;
mod model_uploads;
mod purges;
mod results;
mod serving_state;

use crate::groups::HandlerGroups;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use convert::{decode_list, encode_list, parse_item_id, parse_user_id};
use docent_api::imports::UndoImportRequest;
use docent_gateway::Gateway;
use docent_gateway::data::export::PageStream;
use docent_proto::convert::error::to_status;
use docent_proto::convert::query::with_list;
use docent_proto::convert::{absent_if_empty, metadata, parse_item_ids, parse_keyspace, study};
use docent_proto::server::{self, Docent, GrpcResult, GrpcStream};
use docent_proto::v1;
use docent_types::command::EventSelector;
use docent_types::experiment::rollout::RolloutCondition;
use docent_types::import::UpdateOptions;
use docent_types::query::RecommendRequest;
use docent_types::rules::BusinessRules;
use docent_types::user::UserChange;
use docent_types::{Error, EventId, NodeId};
use futures::StreamExt;

/// Number of events in a page if the request's `n` is 0.
const DEFAULT_EVENTS_PAGE_SIZE: u32 = 100;

/// Serves one call for the principal of `gateway`.
pub(crate) async fn serve(gateway: Gateway, request: Request) -> Response {
    let response = server::serve(&GrpcService { gateway }, request.map(tonic::body::Body::new)).await;
    response.map(Body::new)
}

/// The service for one call.
struct GrpcService {
    /// The handle that acts for the caller.
    gateway: Gateway,
}

/// Converts the result of a gateway call, encoding a success with `encode`.
fn to_grpc_response<T, U>(result: Result<T, Error>, encode: impl FnOnce(T) -> U) -> GrpcResult<U> {
    match result {
        Ok(value) => Ok(encode(value)),
        Err(error) => Err(to_status(error)),
    }
}

/// Converts the result of opening an export, encoding each of its pages with `encode_page`.
fn to_grpc_stream<T: 'static, U: 'static>(
    result: Result<PageStream<T>, Error>,
    encode_page: impl Fn(T) -> U + Send + 'static,
) -> GrpcResult<GrpcStream<U>> {
    to_grpc_response(result, |pages| pages.map(move |page| to_grpc_response(page, &encode_page)).boxed())
}

impl GrpcService {
    /// Serves any of the four messages that request a list of items.
    async fn recommend_items(
        &self,
        message: impl TryInto<RecommendRequest, Error = Error>,
    ) -> GrpcResult<v1::RecommendResponse> {
        let request = message.try_into().map_err(to_status)?;
        to_grpc_response(self.gateway.recommendations().recommend(request).await, Into::into)
    }
}

fn join_token(status: docent_types::admission::JoinTokenStatus) -> v1::JoinToken {
    let docent_api::join_tokens::JoinToken { id, state, is_reusable, expires_ms, nodes } = status.into();
    v1::JoinToken { id, state, is_reusable, expires_ms, nodes }
}

#[tonic::async_trait]
impl Docent for GrpcService {
    async fn ingest_events(&self, request: v1::IngestEventsRequest) -> GrpcResult<v1::IngestEventsResponse> {
        let events = request.events.into_iter().map(Into::into).collect();
        let lists = request.impressions.into_iter().map(convert::decode_impressions).collect();
        let ingester = self.gateway.events().with_deferral(request.defer);
        let result = ingester.ingest_with_impressions(events, lists, request.replace).await;
        to_grpc_response(result, convert::encode_ingest_response)
    }

    async fn ingest_orders(&self, request: v1::IngestOrdersRequest) -> GrpcResult<v1::IngestOrdersResponse> {
        self.gateway.events().ingest_orders(request.orders, request.dry_run).await.map_err(to_status)
    }

    async fn import_events(&self, request: v1::IngestEventsRequest) -> GrpcResult<v1::IngestEventsResponse> {
        if !request.impressions.is_empty() {
            return Err(to_status(Error::invalid("impressions", "an export has only events; use IngestEvents")));
        }
        let events = request.events.into_iter().map(Into::into).collect();
        let result = self.gateway.events().import_events(events).await;
        to_grpc_response(result, convert::encode_ingest_response)
    }

    async fn ingest_event_columns(
        &self,
        request: v1::IngestEventColumnsRequest,
    ) -> GrpcResult<v1::IngestEventColumnsResponse> {
        event_columns::ingest(&self.gateway, request).await.map_err(to_status)
    }

    async fn import_users(&self, request: v1::ImportUsersRequest) -> GrpcResult<v1::ImportUsersResponse> {
        let users = decode_list("users", request.users)?;
        let result = self.gateway.imports().import_users(users, request.restore_deleted).await;
        to_grpc_response(result, |skipped| v1::ImportUsersResponse { left_out: encode_list(skipped) })
    }

    async fn import_items(&self, request: v1::ImportItemsRequest) -> GrpcResult<v1::ImportItemsResponse> {
        let items = decode_list("items", request.items)?;
        let deleted_items = decode_list("deleted_items", request.deleted_items)?;
        let result = self.gateway.imports().import_items(items, deleted_items, request.restore_deleted).await;
        to_grpc_response(result, |skipped| v1::ImportItemsResponse { left_out: encode_list(skipped) })
    }

    async fn import_item_updates(
        &self,
        request: v1::ImportItemUpdatesRequest,
    ) -> GrpcResult<v1::ImportUpdatesResponse> {
        let v1::ImportItemUpdatesRequest { updates, replace, restore_deleted, import } = request;
        let updates = decode_list("updates", updates)?;
        let options = UpdateOptions { replace, restore_deleted };
        let import = (import != 0).then_some(import);
        let result = self.gateway.imports().import_item_updates(updates, options, import).await;
        to_grpc_response(result, Into::into)
    }

    async fn import_user_updates(
        &self,
        request: v1::ImportUserUpdatesRequest,
    ) -> GrpcResult<v1::ImportUpdatesResponse> {
        let v1::ImportUserUpdatesRequest { updates, replace, restore_deleted } = request;
        let options = UpdateOptions { replace, restore_deleted };
        to_grpc_response(
            self.gateway.imports().import_user_updates(decode_list("updates", updates)?, options).await,
            Into::into,
        )
    }

    async fn undo_import(&self, request: v1::UndoImportRequest) -> GrpcResult<v1::UndoImportProgress> {
        let v1::UndoImportRequest { number, cursor, dry_run } = request;
        let request = UndoImportRequest { number, cursor: absent_if_empty(cursor), dry_run };
        to_grpc_response(self.gateway.imports().undo_import(request).await, convert::encode_undo_progress)
    }

    async fn undo_item_import(&self, request: v1::UndoItemImportRequest) -> GrpcResult<v1::UndoItemImportResponse> {
        let v1::UndoItemImportRequest { import, first_slot, dry_run } = request;
        to_grpc_response(self.gateway.imports().undo_item_import(import, first_slot, dry_run).await, Into::into)
    }

    async fn put_users(&self, request: v1::PutUsersRequest) -> GrpcResult<v1::PutUsersResponse> {
        let profiles = decode_list("users", request.users)?;
        let result = self.gateway.users().put_users(profiles).await;
        to_grpc_response(result, |()| v1::PutUsersResponse {})
    }

    async fn put_user_vectors(&self, request: v1::PutUserVectorsRequest) -> GrpcResult<v1::PutUserVectorsResponse> {
        let rows = decode_list("vectors", request.vectors)?;
        let result = self.gateway.users().put_user_vectors(request.vector_set, rows).await;
        to_grpc_response(result, |response| v1::PutUserVectorsResponse {
            stored: response.stored,
            erased: response.erased,
            opted_out: response.opted_out,
            merged: response.merged,
        })
    }

    async fn get_user(&self, request: v1::GetUserRequest) -> GrpcResult<v1::User> {
        let user_id = parse_user_id(request.user_id)?;
        to_grpc_response(self.gateway.users().get_user(user_id).await, Into::into)
    }

    async fn list_users(&self, request: v1::ListUsersRequest) -> GrpcResult<v1::ListUsersResponse> {
        let v1::ListUsersRequest { limit, cursor, pseudonymous } = request;
        let result = self
            .gateway
            .with_pseudonyms(pseudonymous)
            .users()
            .list_users(convert::decode_page_request(limit, cursor))
            .await;
        to_grpc_response(result, |page| v1::ListUsersResponse {
            users: encode_list(page.entries),
            next_cursor: page.next_cursor.unwrap_or_default(),
        })
    }

    async fn delete_user(&self, request: v1::DeleteUserRequest) -> GrpcResult<v1::DeleteUserResponse> {
        let user_id = parse_user_id(request.user_id)?;
        to_grpc_response(self.gateway.users().delete_user(user_id).await, |response| v1::DeleteUserResponse {
            receipt_id: response.receipt_id,
            was_stored: response.was_stored,
        })
    }

    async fn get_erasure_receipt(&self, request: v1::GetErasureReceiptRequest) -> GrpcResult<v1::ErasureReceipt> {
        let receipt_id = request.receipt_id;
        to_grpc_response(self.gateway.users().get_erasure_receipt(&receipt_id).await, purges::encode_receipt)
    }

    async fn get_purge(&self, _: v1::GetPurgeRequest) -> GrpcResult<v1::PurgeStatus> {
        to_grpc_response(self.gateway.users().get_purge().await, purges::encode_purge_status)
    }

    async fn start_purge(&self, _: v1::StartPurgeRequest) -> GrpcResult<v1::PurgeStatus> {
        to_grpc_response(self.gateway.users().start_purge().await, purges::encode_purge_status)
    }

    async fn set_consent(&self, request: v1::SetConsentRequest) -> GrpcResult<v1::SetConsentResponse> {
        let consent = request.consent.ok_or_else(|| to_status(Error::invalid("consent", "consent is missing")))?;
        let user_id = parse_user_id(request.user_id)?;
        let result = self.gateway.users().set_consent(user_id, consent.into()).await;
        to_grpc_response(result, |()| v1::SetConsentResponse {})
    }

    async fn set_blocks(&self, request: v1::SetBlocksRequest) -> GrpcResult<v1::SetBlocksResponse> {
        let blocks = parse_item_ids("item_ids", request.item_ids).map_err(to_status)?;
        let user_id = parse_user_id(request.user_id)?;
        let result = self.gateway.users().set_blocks(user_id, blocks).await;
        to_grpc_response(result, |()| v1::SetBlocksResponse {})
    }

    async fn change_user(&self, request: v1::ChangeUserRequest) -> GrpcResult<v1::ChangeUserResponse> {
        let user_id = parse_user_id(request.user_id.clone())?;
        let change = UserChange::try_from(request).map_err(to_status)?;
        let result = self.gateway.users().change_user(user_id, change).await;
        to_grpc_response(result, |()| v1::ChangeUserResponse {})
    }

    async fn list_user_events(&self, request: v1::ListUserEventsRequest) -> GrpcResult<v1::ListUserEventsResponse> {
        let after = absent_if_empty(request.after).map(EventId::new).transpose().map_err(to_status)?;
        let user_id = parse_user_id(request.user_id)?;
        let page_size = if request.n == 0 { DEFAULT_EVENTS_PAGE_SIZE } else { request.n };
        let result = self.gateway.users().list_user_events(user_id, after, page_size).await;
        to_grpc_response(result, |(events, next)| v1::ListUserEventsResponse {
            events: encode_list(events),
            next: next.map(Into::into).unwrap_or_default(),
        })
    }

    async fn export_user(&self, request: v1::ExportUserRequest) -> GrpcResult<v1::UserExport> {
        let result =
            self.gateway.users().export_user(parse_user_id(request.user_id)?, absent_if_empty(request.cursor)).await;
        to_grpc_response(result, Into::into)
    }

    async fn get_recommendation_history(
        &self,
        request: v1::GetRecommendationHistoryRequest,
    ) -> GrpcResult<v1::RecommendationHistory> {
        let user_id = parse_user_id(request.user_id)?;
        let result = self.gateway.users().recommendation_history(user_id, request.n).await;
        to_grpc_response(result, |history| v1::RecommendationHistory { recommendations: encode_list(history) })
    }

    async fn delete_user_events(
        &self,
        request: v1::DeleteUserEventsRequest,
    ) -> GrpcResult<v1::DeleteUserEventsResponse> {
        let v1::DeleteUserEventsRequest { user_id, event_ids, item_id, undo, undone_item_ids } = request;
        let selector = match (event_ids.is_empty(), item_id.is_empty()) {
            (false, true) => EventSelector::Ids(decode_list("event_ids", event_ids)?),
            (true, false) => EventSelector::Item(parse_item_id(item_id)?),
            _ => return Err(to_status(Error::invalid("event_ids", "give either event_ids or item_id"))),
        };
        let user_id = parse_user_id(user_id)?;
        let result = if undo {
            let item_ids = decode_list("undone_item_ids", undone_item_ids)?;
            self.gateway.event_deleter().undo_events_of_file(user_id, selector, item_ids).await
        } else if undone_item_ids.is_empty() {
            self.gateway.event_deleter().delete_events(user_id, selector).await
        } else {
            Err(Error::invalid("undone_item_ids", "undone_item_ids needs undo"))
        };
        to_grpc_response(result, |events| v1::DeleteUserEventsResponse { events })
    }

    async fn merge_user(&self, request: v1::MergeUserRequest) -> GrpcResult<v1::MergeUserResponse> {
        let visitor = parse_user_id(request.from)?;
        let account = parse_user_id(request.user_id)?;
        let result = self.gateway.users().merge_user(visitor, account).await;
        to_grpc_response(result, |counts| v1::MergeUserResponse {
            events: counts.events,
            not_collected: counts.not_collected,
            attributes_dropped: counts.attributes_dropped,
        })
    }

    async fn put_items(&self, request: v1::PutItemsRequest) -> GrpcResult<v1::PutItemsResponse> {
        let items = decode_list("items", request.items)?;
        to_grpc_response(self.gateway.items().put_items(items).await, |()| v1::PutItemsResponse {})
    }

    async fn get_item(&self, request: v1::GetItemRequest) -> GrpcResult<v1::Item> {
        let item_id = parse_item_id(request.item_id)?;
        let result = self.gateway.items().get_item(item_id).await;
        to_grpc_response(result, |state| v1::Item { taken_down_ms: state.taken_down_ms, ..state.into() })
    }

    async fn list_items(&self, request: v1::ListItemsRequest) -> GrpcResult<v1::ListItemsResponse> {
        let v1::ListItemsRequest { limit, cursor, prefix } = request;
        let page_request = convert::decode_page_request(limit, cursor);
        let result = if prefix.is_empty() {
            self.gateway.items().list_items(page_request).await
        } else {
            self.gateway.items().list_items_with_prefix(&prefix, page_request).await
        };
        to_grpc_response(result, |page| v1::ListItemsResponse {
            items: encode_list(page.entries),
            next_cursor: page.next_cursor.unwrap_or_default(),
        })
    }

    async fn list_items_by_title(&self, request: v1::ListItemsByTitleRequest) -> GrpcResult<v1::ListItemsResponse> {
        let page_request = convert::decode_page_request(request.limit, request.cursor);
        let result = self.gateway.items().list_items_by_title(&request.title, page_request).await;
        to_grpc_response(result, |page| v1::ListItemsResponse {
            items: encode_list(page.entries),
            next_cursor: page.next_cursor.unwrap_or_default(),
        })
    }

    async fn delete_item(&self, request: v1::DeleteItemRequest) -> GrpcResult<v1::DeleteItemResponse> {
        let item_id = parse_item_id(request.item_id)?;
        to_grpc_response(self.gateway.items().delete_item(item_id).await, |()| v1::DeleteItemResponse {})
    }

    async fn take_down_item(&self, request: v1::TakeDownItemRequest) -> GrpcResult<v1::TakeDownItemResponse> {
        let outcome = self.gateway.items().set_taken_down(parse_item_id(request.item_id)?, !request.restore).await;
        to_grpc_response(outcome, |()| v1::TakeDownItemResponse {})
    }

    async fn recommend(&self, request: v1::RecommendRequest) -> GrpcResult<v1::RecommendResponse> {
        self.recommend_items(request).await
    }

    async fn bought_together(&self, request: v1::RecommendRequest) -> GrpcResult<v1::RecommendResponse> {
        self.recommend_items(with_list(request, "bought_together").map_err(to_status)?).await
    }

    async fn buy_again(&self, request: v1::RecommendRequest) -> GrpcResult<v1::RecommendResponse> {
        self.recommend_items(with_list(request, "buy_again").map_err(to_status)?).await
    }

    async fn recommend_rows(&self, request: v1::RecommendRowsRequest) -> GrpcResult<v1::RecommendBatchResponse> {
        let result = self.gateway.recommendations().recommend_rows(request.try_into().map_err(to_status)?).await;
        to_grpc_response(result, |results| v1::RecommendBatchResponse { results: encode_list(results) })
    }

    async fn similar(&self, request: v1::SimilarRequest) -> GrpcResult<v1::RecommendResponse> {
        self.recommend_items(request).await
    }

    async fn popular(&self, request: v1::PopularRequest) -> GrpcResult<v1::RecommendResponse> {
        self.recommend_items(request).await
    }

    async fn trending(&self, request: v1::TrendingRequest) -> GrpcResult<v1::RecommendResponse> {
        self.recommend_items(request).await
    }

    async fn onboarding(&self, request: v1::OnboardingRequest) -> GrpcResult<v1::RecommendResponse> {
        self.recommend_items(request).await
    }

    async fn recommend_batch(&self, request: v1::RecommendBatchRequest) -> GrpcResult<v1::RecommendBatchResponse> {
        let requests = request.queries.into_iter().map(RecommendRequest::try_from).collect();
        let result = self.gateway.recommendations().recommend_batch(requests).await;
        to_grpc_response(result, |results| v1::RecommendBatchResponse { results: encode_list(results) })
    }

    async fn explain(&self, request: v1::ExplainRequest) -> GrpcResult<v1::Explanation> {
        let query = request.query.unwrap_or_default().try_into().map_err(to_status)?;
        to_grpc_response(
            self.gateway.recommendations().explain(query, parse_item_id(request.item_id)?).await,
            Into::into,
        )
    }

    async fn change_scenarios(&self, request: v1::ChangeScenariosRequest) -> GrpcResult<v1::Scenarios> {
        let is_restore = request.is_restore;
        let if_revision = request.if_revision;
        let changes = request.try_into().map_err(to_status)?;
        let result = self.gateway.scenarios().change_scenarios(changes, if_revision, is_restore).await;
        to_grpc_response(result, v1::Scenarios::from_iter)
    }

    async fn list_scenarios(&self, _request: v1::ListScenariosRequest) -> GrpcResult<v1::Scenarios> {
        to_grpc_response(self.gateway.scenarios().list_scenarios().await, v1::Scenarios::from_iter)
    }

    async fn create_collection(&self, request: v1::CreateCollectionRequest) -> GrpcResult<v1::Collection> {
        collections::create(&self.gateway, request).await
    }

    async fn list_collections(&self, _: v1::ListCollectionsRequest) -> GrpcResult<v1::ListCollectionsResponse> {
        collections::list(&self.gateway).await
    }

    async fn get_collection(&self, request: v1::GetCollectionRequest) -> GrpcResult<v1::Collection> {
        collections::get(&self.gateway, request).await
    }

    async fn set_collection_limits(&self, request: v1::SetCollectionLimitsRequest) -> GrpcResult<v1::Collection> {
        collections::set_limits(&self.gateway, request).await
    }

    async fn drop_collection(&self, request: v1::DropCollectionRequest) -> GrpcResult<v1::Collection> {
        collections::drop(&self.gateway, request).await
    }

    async fn undrop_collection(&self, request: v1::UndropCollectionRequest) -> GrpcResult<v1::Collection> {
        collections::undrop(&self.gateway, request).await
    }

    async fn create_key(&self, request: v1::CreateKeyRequest) -> GrpcResult<v1::CreateKeyResponse> {
        keys::create(&self.gateway, request).await
    }

    async fn list_keys(&self, _request: v1::ListKeysRequest) -> GrpcResult<v1::ListKeysResponse> {
        keys::list(&self.gateway).await
    }

    async fn revoke_key(&self, request: v1::RevokeKeyRequest) -> GrpcResult<v1::RevokeKeyResponse> {
        keys::revoke(&self.gateway, request).await
    }

    async fn get_cluster(&self, _request: v1::GetClusterRequest) -> GrpcResult<v1::Cluster> {
        let result = self.gateway.cluster().cluster_status().await;
        to_grpc_response(result, |status| convert::encode_cluster_status(&status))
    }

    async fn finalize_upgrade(&self, _: v1::FinalizeUpgradeRequest) -> GrpcResult<v1::FinalizeUpgradeResponse> {
        let result = self.gateway.cluster().finalize_upgrade().await;
        to_grpc_response(result, |format| v1::FinalizeUpgradeResponse { format: format.into() })
    }

    async fn list_models(&self, _request: v1::ListModelsRequest) -> GrpcResult<v1::ListModelsResponse> {
        let result = self.gateway.cluster().list_models().await;
        to_grpc_response(result, |models| v1::ListModelsResponse {
            models: models.into_iter().map(convert::encode_model).collect(),
        })
    }

    async fn activate_model(&self, request: v1::ActivateModelRequest) -> GrpcResult<v1::ActivateModelResponse> {
        let v1::ActivateModelRequest { version, force, if_live } = request;
        to_grpc_response(
            self.gateway.cluster().activate_model(version, force, if_live).await,
            convert::encode_activation,
        )
    }

    async fn rollback_model(&self, request: v1::RollbackModelRequest) -> GrpcResult<v1::ActivateModelResponse> {
        to_grpc_response(
            self.gateway.cluster().rollback_model(request.if_live, request.to).await,
            convert::encode_activation,
        )
    }

    async fn start_experiment(&self, request: v1::StartExperimentRequest) -> GrpcResult<v1::Experiment> {
        let request = experiments::decode_start_request(request).map_err(to_status)?;
        to_grpc_response(self.gateway.experiments().start_experiment(request).await, experiments::encode_experiment)
    }

    async fn plan_experiment(&self, request: v1::StartExperimentRequest) -> GrpcResult<v1::ExperimentPlan> {
        let request = experiments::decode_start_request(request).map_err(to_status)?;
        to_grpc_response(self.gateway.experiments().plan_experiment(request).await, experiments::encode_plan)
    }

    async fn list_experiments(&self, _: v1::ListExperimentsRequest) -> GrpcResult<v1::ListExperimentsResponse> {
        to_grpc_response(self.gateway.experiments().list_experiments().await, |listed| v1::ListExperimentsResponse {
            experiments: listed.into_iter().map(experiments::encode_experiment).collect(),
        })
    }

    async fn get_experiment(&self, request: v1::GetExperimentRequest) -> GrpcResult<v1::Experiment> {
        to_grpc_response(self.gateway.experiments().get_experiment(request.name).await, experiments::encode_experiment)
    }

    async fn end_experiment(&self, request: v1::EndExperimentRequest) -> GrpcResult<v1::Experiment> {
        to_grpc_response(self.gateway.experiments().end_experiment(request.name).await, experiments::encode_experiment)
    }

    async fn roll_out_experiment(&self, request: v1::RollOutExperimentRequest) -> GrpcResult<v1::Experiment> {
        let condition = RolloutCondition { if_fingerprint: request.if_fingerprint, is_forced: request.force };
        let result = self.gateway.experiments().roll_out_experiment(request.name, request.arm, condition).await;
        to_grpc_response(result, experiments::encode_experiment)
    }

    async fn remove_experiment(
        &self,
        request: v1::RemoveExperimentRequest,
    ) -> GrpcResult<v1::RemoveExperimentResponse> {
        let result = self.gateway.experiments().remove_experiment(request.name).await;
        to_grpc_response(result, |()| v1::RemoveExperimentResponse {})
    }

    async fn get_encoder(&self, _: v1::GetEncoderRequest) -> GrpcResult<v1::EncoderStatus> {
        to_grpc_response(self.gateway.training().get_encoder().await, model_uploads::to_encoder_status)
    }

    async fn set_encoder(&self, request: v1::SetEncoderRequest) -> GrpcResult<v1::EncoderStatus> {
        let request = docent_api::encoder::SetEncoderRequest { upload: request.upload, chunks: request.chunks };
        to_grpc_response(self.gateway.training().set_encoder(request).await, model_uploads::to_encoder_status)
    }

    async fn remove_encoder(&self, _: v1::RemoveEncoderRequest) -> GrpcResult<v1::EncoderStatus> {
        to_grpc_response(self.gateway.training().remove_encoder().await, model_uploads::to_encoder_status)
    }

    async fn start_model_upload(&self, request: v1::StartModelUploadRequest) -> GrpcResult<v1::ModelUpload> {
        model_uploads::start(&self.gateway, request).await
    }

    async fn put_model_chunk(&self, request: v1::PutModelChunkRequest) -> GrpcResult<v1::PutModelChunkResponse> {
        model_uploads::put_chunk(&self.gateway, request).await
    }

    async fn import_model(&self, request: v1::ImportModelRequest) -> GrpcResult<v1::Job> {
        model_uploads::import(&self.gateway, request).await
    }

    async fn start_training(&self, request: v1::StartTrainingRequest) -> GrpcResult<v1::Job> {
        let settings = metadata::settings_from_proto(request.settings.as_ref());
        to_grpc_response(self.gateway.training().start_training(settings).await, |job| (&job).into())
    }

    async fn start_comparison(&self, request: v1::StartComparisonRequest) -> GrpcResult<v1::Job> {
        to_grpc_response(self.gateway.training().start_comparison(request.into()).await, |job| (&job).into())
    }

    async fn list_compared_users(
        &self,
        request: v1::ListComparedUsersRequest,
    ) -> GrpcResult<v1::ListComparedUsersResponse> {
        let v1::ListComparedUsersRequest { job, limit, cursor, pseudonymous } = request;
        let gateway = self.gateway.with_pseudonyms(pseudonymous);
        let result = gateway.exports().list_compared_users(job, convert::decode_page_request(limit, cursor)).await;
        to_grpc_response(result, |exported| v1::ListComparedUsersResponse {
            users: exported.page.entries.into_iter().map(Into::into).collect(),
            omitted_users: exported.omitted_users,
            next_cursor: exported.page.next_cursor.unwrap_or_default(),
        })
    }

    async fn list_jobs(&self, request: v1::ListJobsRequest) -> GrpcResult<v1::ListJobsResponse> {
        let v1::ListJobsRequest { limit, cursor } = request;
        let result = self.gateway.training().list_jobs(convert::decode_page_request(limit, cursor)).await;
        to_grpc_response(result, |page| v1::ListJobsResponse {
            jobs: encode_list(page.entries),
            next_cursor: page.next_cursor.unwrap_or_default(),
        })
    }

    async fn get_job(&self, request: v1::GetJobRequest) -> GrpcResult<v1::Job> {
        to_grpc_response(self.gateway.training().get_job(request.job).await, Into::into)
    }

    async fn cancel_job(&self, request: v1::CancelJobRequest) -> GrpcResult<v1::Job> {
        to_grpc_response(self.gateway.training().cancel_job(request.job).await, |job| (&job).into())
    }

    async fn set_schedule(&self, request: v1::SetScheduleRequest) -> GrpcResult<v1::Schedule> {
        let schedule = request.schedule.unwrap_or_default();
        let schedule = metadata::schedule_from_proto(schedule, self.gateway.algorithms()).map_err(to_status)?;
        to_grpc_response(self.gateway.training().set_schedule(schedule).await, |schedule| (&schedule).into())
    }

    async fn list_schedules(&self, _: v1::ListSchedulesRequest) -> GrpcResult<v1::ListSchedulesResponse> {
        let result = self.gateway.training().list_schedules().await;
        to_grpc_response(result, |schedules| v1::ListSchedulesResponse {
            schedules: schedules.iter().map(Into::into).collect(),
        })
    }

    async fn remove_schedule(&self, request: v1::RemoveScheduleRequest) -> GrpcResult<v1::RemoveScheduleResponse> {
        to_grpc_response(
            self.gateway.training().remove_schedule(request.name).await,
            |()| v1::RemoveScheduleResponse {},
        )
    }

    async fn get_schema(&self, _request: v1::GetSchemaRequest) -> GrpcResult<v1::Schema> {
        to_grpc_response(self.gateway.schema().get_schema().await, |schema| (&*schema).into())
    }

    async fn apply_schema(&self, request: v1::ApplySchemaRequest) -> GrpcResult<v1::SchemaChange> {
        let spec = request.schema.unwrap_or_default().try_into().map_err(to_status)?;
        let result = self.gateway.schema().apply_schema(spec, request.dry_run).await;
        to_grpc_response(result, convert::encode_schema_change)
    }

    async fn start_study(&self, request: v1::StartStudyRequest) -> GrpcResult<v1::Study> {
        let study = request.study.unwrap_or_default();
        let study = study::study_from_proto(study, self.gateway.algorithms()).map_err(to_status)?;
        to_grpc_response(self.gateway.training().start_study(study).await, |study| (&study).into())
    }

    async fn list_studies(&self, _: v1::ListStudiesRequest) -> GrpcResult<v1::ListStudiesResponse> {
        let result = self.gateway.training().list_studies().await;
        to_grpc_response(result, |studies| v1::ListStudiesResponse {
            studies: studies.iter().map(Into::into).collect(),
        })
    }

    async fn remove_study(&self, request: v1::RemoveStudyRequest) -> GrpcResult<v1::RemoveStudyResponse> {
        to_grpc_response(self.gateway.training().remove_study(request.name).await, |()| v1::RemoveStudyResponse {})
    }

    async fn change_placement(&self, request: v1::ChangePlacementRequest) -> GrpcResult<v1::ChangePlacementResponse> {
        let is_dry_run = request.dry_run;
        let change = metadata::placement_change(request).map_err(to_status)?;
        let result = self.gateway.cluster().change_placement(change, is_dry_run).await;
        to_grpc_response(result, |plan| v1::ChangePlacementResponse {
            moves: encode_list(plan.moves),
            splits: encode_list(plan.splits),
            metadata_index: plan.metadata_index,
            warnings: plan.warnings,
        })
    }

    async fn list_join_tokens(&self, _: v1::ListJoinTokensRequest) -> GrpcResult<v1::ListJoinTokensResponse> {
        let result = self.gateway.cluster().list_join_tokens().await;
        to_grpc_response(result, |tokens| v1::ListJoinTokensResponse {
            tokens: tokens.into_iter().map(join_token).collect(),
        })
    }

    async fn revoke_join_token(&self, request: v1::RevokeJoinTokenRequest) -> GrpcResult<v1::RevokeJoinTokenResponse> {
        let result = self.gateway.cluster().revoke_join_token(request.id).await;
        to_grpc_response(result, |()| v1::RevokeJoinTokenResponse {})
    }

    async fn inspect_replicas(&self, _request: v1::InspectReplicasRequest) -> GrpcResult<v1::InspectReplicasResponse> {
        let result = self.gateway.cluster().inspect_replicas().await;
        to_grpc_response(result, |replicas| v1::InspectReplicasResponse {
            replicas: replicas.into_iter().map(convert::encode_replica_log_status).collect(),
        })
    }

    async fn recover_shard(&self, request: v1::RecoverShardRequest) -> GrpcResult<v1::RecoverShardResponse> {
        let shard = request.shard.parse().map_err(to_status)?;
        let result = self.gateway.cluster().recover_shard(shard, NodeId(request.node), request.last_index).await;
        to_grpc_response(result, |index| v1::RecoverShardResponse { index })
    }

    async fn record_import(&self, request: v1::Import) -> GrpcResult<v1::Import> {
        to_grpc_response(self.gateway.imports().record_import(request.into()).await, Into::into)
    }

    async fn update_connector(&self, request: v1::UpdateConnectorRequest) -> GrpcResult<v1::UpdateConnectorResponse> {
        let result = self.gateway.imports().update_connector(request.into()).await;
        to_grpc_response(result, |()| v1::UpdateConnectorResponse {})
    }

    async fn scan_connector_lines(
        &self,
        request: v1::ScanConnectorLinesRequest,
    ) -> GrpcResult<GrpcStream<v1::ConnectorLinePage>> {
        let result = self.gateway.imports().scan_connector_lines(request.connector_id, request.removed_keys).await;
        to_grpc_stream(result, |lines| v1::ConnectorLinePage { lines })
    }

    async fn prepare_order_import(
        &self,
        request: v1::PrepareOrderImportRequest,
    ) -> GrpcResult<v1::PrepareOrderImportResponse> {
        self.gateway.imports().prepare_order_import(request).await.map_err(to_status)
    }

    async fn list_imports(&self, _: v1::ListImportsRequest) -> GrpcResult<v1::ListImportsResponse> {
        let result = self.gateway.imports().list_imports().await;
        to_grpc_response(result, |imports| v1::ListImportsResponse { imports: encode_list(imports) })
    }

    async fn get_results(&self, request: v1::GetResultsRequest) -> GrpcResult<v1::ResultsReport> {
        let request = results::decode_request(request);
        to_grpc_response(self.gateway.results().get_results(request).await, results::encode_report)
    }

    async fn get_data_quality(&self, _: v1::GetDataQualityRequest) -> GrpcResult<v1::DataQualityReport> {
        to_grpc_response(self.gateway.quality().data_quality().await, convert::encode_data_quality_report)
    }

    async fn export_events(&self, request: v1::ExportEventsRequest) -> GrpcResult<GrpcStream<Bytes>> {
        let read_point = backup::decode_read_point(request.snapshot)?;
        let import = (request.import != 0).then_some(request.import);
        let result =
            self.gateway.with_pseudonyms(request.pseudonymous).exports().export_events(import, read_point).await;
        to_grpc_stream(result, std::convert::identity)
    }

    async fn export_users(&self, request: v1::ExportRequest) -> GrpcResult<GrpcStream<v1::UserPage>> {
        let read_point = backup::decode_read_point(request.snapshot)?;
        let result = self.gateway.with_pseudonyms(request.pseudonymous).exports().export_users(read_point).await;
        to_grpc_stream(result, |users| v1::UserPage { users: encode_list(users) })
    }

    async fn export_stored_recommendations(
        &self,
        request: v1::ExportRequest,
    ) -> GrpcResult<GrpcStream<v1::StoredRecommendationPage>> {
        let read_point = backup::decode_read_point(request.snapshot)?;
        let result = self
            .gateway
            .with_pseudonyms(request.pseudonymous)
            .exports()
            .export_stored_recommendations(read_point)
            .await;
        to_grpc_stream(result, |page| v1::StoredRecommendationPage {
            user_id: page.user_id.into(),
            recommendations: encode_list(page.recommendations),
        })
    }

    async fn export_erasures(&self, request: v1::ExportRequest) -> GrpcResult<GrpcStream<v1::ErasurePage>> {
        let read_point = backup::decode_read_point(request.snapshot)?;
        let data_key_fingerprint = self.gateway.pseudonym_fingerprint().to_string();
        let empty_page = v1::ErasurePage { data_key_fingerprint, ..v1::ErasurePage::default() };
        if request.erased_orders {
            let result = self.gateway.exports().export_erased_orders(read_point).await;
            return to_grpc_stream(result, move |sealed| v1::ErasurePage {
                erased_orders: sealed.into_iter().map(Into::into).collect(),
                ..empty_page.clone()
            });
        }
        let result = self.gateway.exports().export_erasures(read_point).await;
        to_grpc_stream(result, move |marks| v1::ErasurePage { erasures: encode_list(marks), ..empty_page.clone() })
    }

    async fn import_erasures(&self, request: v1::ErasurePage) -> GrpcResult<v1::ImportErasuresResponse> {
        let marks = decode_list("erasures", request.erasures)?;
        let source_key = request.data_key_fingerprint.parse().map_err(to_status)?;
        let result = self.gateway.imports().import_erasures(marks, request.erased_orders, source_key).await;
        to_grpc_response(result, |()| v1::ImportErasuresResponse {})
    }

    async fn create_snapshot(&self, _request: v1::CreateSnapshotRequest) -> GrpcResult<v1::Snapshot> {
        backup::create_snapshot(&self.gateway).await
    }

    async fn release_snapshot(&self, request: v1::Snapshot) -> GrpcResult<v1::ReleaseSnapshotResponse> {
        to_grpc_response(self.gateway.exports().release_snapshot(request.id).await, |()| v1::ReleaseSnapshotResponse {})
    }

    async fn export_items(&self, request: v1::ExportRequest) -> GrpcResult<GrpcStream<v1::ItemPage>> {
        let gateway = self.gateway.with_pseudonyms(request.pseudonymous);
        if request.store_rows {
            let result = gateway.exports().export_store_rows().await;
            return to_grpc_stream(result, |rows| v1::ItemPage {
                store_rows: encode_list(rows),
                ..v1::ItemPage::default()
            });
        }
        if request.deleted_items {
            let result = gateway.exports().export_deleted_items().await;
            return to_grpc_stream(result, |items| v1::ItemPage {
                deleted_items: encode_list(items),
                ..v1::ItemPage::default()
            });
        }
        let result = gateway.exports().export_items().await;
        to_grpc_stream(result, |items| v1::ItemPage { items: encode_list(items), ..v1::ItemPage::default() })
    }

    async fn export_vectors(&self, request: v1::ExportVectorsRequest) -> GrpcResult<GrpcStream<v1::VectorPage>> {
        let keyspace = parse_keyspace(&request.keyspace).map_err(to_status)?;
        let result = self
            .gateway
            .with_pseudonyms(request.pseudonymous)
            .exports()
            .export_vectors(keyspace, request.version)
            .await;
        to_grpc_stream(result, convert::encode_vector_page)
    }

    async fn export_recommendations(
        &self,
        request: v1::ExportRecommendationsRequest,
    ) -> GrpcResult<GrpcStream<v1::RecommendationPage>> {
        let rules = BusinessRules {
            n: (request.n > 0).then_some(request.n),
            filter: (!request.filter.is_empty()).then_some(request.filter),
            ..BusinessRules::default()
        };
        let scenario = (!request.scenario.is_empty()).then_some(request.scenario);
        let result = self
            .gateway
            .with_pseudonyms(request.pseudonymous)
            .recommendations()
            .export_recommendations(rules, scenario, request.details)
            .await;
        to_grpc_stream(result, convert::encode_recommendation_page)
    }

    async fn export_examples(&self, request: v1::ExportExamplesRequest) -> GrpcResult<v1::ExamplePage> {
        examples::export(&self.gateway, request).await
    }

    async fn get_audience(&self, request: v1::GetAudienceRequest) -> GrpcResult<v1::AudienceResponse> {
        audience::get(&self.gateway, request).await
    }

    async fn check_audience(&self, request: v1::CheckAudienceRequest) -> GrpcResult<v1::CheckAudienceResponse> {
        audience::check(&self.gateway, request).await
    }

    async fn verify_shards(&self, request: v1::VerifyShardsRequest) -> GrpcResult<GrpcStream<v1::ShardVerification>> {
        backup::verify_shards(&self.gateway, request).await
    }

    async fn describe_placement(&self, request: v1::DescribePlacementRequest) -> GrpcResult<v1::Placement> {
        backup::describe_placement(&self.gateway, request).await
    }

    async fn backup_shard(&self, request: v1::BackupShardRequest) -> GrpcResult<GrpcStream<v1::BackupPage>> {
        backup::backup_shard(&self.gateway, request).await
    }

    async fn get_restore_status(&self, request: v1::GetRestoreStatusRequest) -> GrpcResult<v1::RestoreStatus> {
        backup::get_restore_status(&self.gateway, request).await
    }

    async fn restore_shard(&self, request: v1::RestoreShardRequest) -> GrpcResult<v1::RestoreStatus> {
        backup::restore_shard(&self.gateway, request).await
    }

    async fn seal_backup_settings(&self, request: v1::BackupSettingsPage) -> GrpcResult<v1::BackupSettingsPage> {
        backup::seal_backup_settings(&self.gateway, request).await
    }

    async fn open_backup_settings(&self, request: v1::BackupSettingsPage) -> GrpcResult<v1::BackupSettingsPage> {
        backup::open_backup_settings(&self.gateway, request).await
    }

    async fn backup_serving_state(
        &self,
        request: v1::BackupServingStateRequest,
    ) -> GrpcResult<GrpcStream<v1::ServingStatePage>> {
        serving_state::backup_serving_state(&self.gateway, request).await
    }

    async fn backup_model_part(&self, request: v1::BackupModelPartRequest) -> GrpcResult<GrpcStream<v1::BackupPage>> {
        serving_state::backup_model_part(&self.gateway, request).await
    }

    async fn restore_model_part(
        &self,
        request: v1::RestoreModelPartRequest,
    ) -> GrpcResult<v1::RestoreModelPartResponse> {
        serving_state::restore_model_part(&self.gateway, request).await
    }

    async fn restore_serving_state(
        &self,
        request: v1::RestoreServingStateRequest,
    ) -> GrpcResult<v1::RestoreServingStateResponse> {
        serving_state::restore_serving_state(&self.gateway, request).await
    }

    async fn record_backup(&self, request: v1::RecordBackupRequest) -> GrpcResult<v1::RecordBackupResponse> {
        let v1::RecordBackupRequest { location, bytes, covers_all_collections } = request;
        let recorded = self.gateway.backups().record_backup(location, bytes, covers_all_collections).await;
        to_grpc_response(recorded, |()| v1::RecordBackupResponse {})
    }

    async fn export_erasure_list(
        &self,
        _: v1::ExportErasureListRequest,
    ) -> GrpcResult<GrpcStream<v1::ErasureListPart>> {
        backup::export_erasure_list(&self.gateway).await
    }

    async fn verify_erasure_list(
        &self,
        request: v1::VerifyErasureListRequest,
    ) -> GrpcResult<v1::VerifyErasureListResponse> {
        backup::verify_erasure_list(&self.gateway, request).await
    }

    async fn restore_erasure_list(
        &self,
        request: v1::RestoreErasureListRequest,
    ) -> GrpcResult<v1::RestoreErasureListResponse> {
        backup::restore_erasure_list(&self.gateway, request).await
    }
}
