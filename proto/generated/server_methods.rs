/// The methods of `docent.v1.Docent`.
#[tonic::async_trait]
pub trait Docent: Send + Sync {
async fn ingest_events(&self, request: crate::v1::IngestEventsRequest) -> GrpcResult<crate::v1::IngestEventsResponse>;
async fn ingest_orders(&self, request: crate::v1::IngestOrdersRequest) -> GrpcResult<crate::v1::IngestOrdersResponse>;
async fn put_users(&self, request: crate::v1::PutUsersRequest) -> GrpcResult<crate::v1::PutUsersResponse>;
async fn put_user_vectors(&self, request: crate::v1::PutUserVectorsRequest) -> GrpcResult<crate::v1::PutUserVectorsResponse>;
async fn get_user(&self, request: crate::v1::GetUserRequest) -> GrpcResult<crate::v1::User>;
async fn list_users(&self, request: crate::v1::ListUsersRequest) -> GrpcResult<crate::v1::ListUsersResponse>;
async fn delete_user(&self, request: crate::v1::DeleteUserRequest) -> GrpcResult<crate::v1::DeleteUserResponse>;
async fn get_erasure_receipt(&self, request: crate::v1::GetErasureReceiptRequest) -> GrpcResult<crate::v1::ErasureReceipt>;
async fn start_purge(&self, request: crate::v1::StartPurgeRequest) -> GrpcResult<crate::v1::PurgeStatus>;
async fn get_purge(&self, request: crate::v1::GetPurgeRequest) -> GrpcResult<crate::v1::PurgeStatus>;
async fn set_consent(&self, request: crate::v1::SetConsentRequest) -> GrpcResult<crate::v1::SetConsentResponse>;
async fn set_blocks(&self, request: crate::v1::SetBlocksRequest) -> GrpcResult<crate::v1::SetBlocksResponse>;
async fn change_user(&self, request: crate::v1::ChangeUserRequest) -> GrpcResult<crate::v1::ChangeUserResponse>;
async fn list_user_events(&self, request: crate::v1::ListUserEventsRequest) -> GrpcResult<crate::v1::ListUserEventsResponse>;
async fn export_user(&self, request: crate::v1::ExportUserRequest) -> GrpcResult<crate::v1::UserExport>;
async fn get_recommendation_history(&self, request: crate::v1::GetRecommendationHistoryRequest) -> GrpcResult<crate::v1::RecommendationHistory>;
async fn delete_user_events(&self, request: crate::v1::DeleteUserEventsRequest) -> GrpcResult<crate::v1::DeleteUserEventsResponse>;
async fn merge_user(&self, request: crate::v1::MergeUserRequest) -> GrpcResult<crate::v1::MergeUserResponse>;
async fn put_items(&self, request: crate::v1::PutItemsRequest) -> GrpcResult<crate::v1::PutItemsResponse>;
async fn get_item(&self, request: crate::v1::GetItemRequest) -> GrpcResult<crate::v1::Item>;
async fn list_items(&self, request: crate::v1::ListItemsRequest) -> GrpcResult<crate::v1::ListItemsResponse>;
async fn list_items_by_title(&self, request: crate::v1::ListItemsByTitleRequest) -> GrpcResult<crate::v1::ListItemsResponse>;
async fn delete_item(&self, request: crate::v1::DeleteItemRequest) -> GrpcResult<crate::v1::DeleteItemResponse>;
async fn take_down_item(&self, request: crate::v1::TakeDownItemRequest) -> GrpcResult<crate::v1::TakeDownItemResponse>;
async fn recommend(&self, request: crate::v1::RecommendRequest) -> GrpcResult<crate::v1::RecommendResponse>;
async fn bought_together(&self, request: crate::v1::RecommendRequest) -> GrpcResult<crate::v1::RecommendResponse>;
async fn buy_again(&self, request: crate::v1::RecommendRequest) -> GrpcResult<crate::v1::RecommendResponse>;
async fn recommend_rows(&self, request: crate::v1::RecommendRowsRequest) -> GrpcResult<crate::v1::RecommendBatchResponse>;
async fn similar(&self, request: crate::v1::SimilarRequest) -> GrpcResult<crate::v1::RecommendResponse>;
async fn popular(&self, request: crate::v1::PopularRequest) -> GrpcResult<crate::v1::RecommendResponse>;
async fn trending(&self, request: crate::v1::TrendingRequest) -> GrpcResult<crate::v1::RecommendResponse>;
async fn onboarding(&self, request: crate::v1::OnboardingRequest) -> GrpcResult<crate::v1::RecommendResponse>;
async fn recommend_batch(&self, request: crate::v1::RecommendBatchRequest) -> GrpcResult<crate::v1::RecommendBatchResponse>;
async fn explain(&self, request: crate::v1::ExplainRequest) -> GrpcResult<crate::v1::Explanation>;
async fn change_scenarios(&self, request: crate::v1::ChangeScenariosRequest) -> GrpcResult<crate::v1::Scenarios>;
async fn list_scenarios(&self, request: crate::v1::ListScenariosRequest) -> GrpcResult<crate::v1::Scenarios>;
async fn create_collection(&self, request: crate::v1::CreateCollectionRequest) -> GrpcResult<crate::v1::Collection>;
async fn list_collections(&self, request: crate::v1::ListCollectionsRequest) -> GrpcResult<crate::v1::ListCollectionsResponse>;
async fn get_collection(&self, request: crate::v1::GetCollectionRequest) -> GrpcResult<crate::v1::Collection>;
async fn set_collection_limits(&self, request: crate::v1::SetCollectionLimitsRequest) -> GrpcResult<crate::v1::Collection>;
async fn drop_collection(&self, request: crate::v1::DropCollectionRequest) -> GrpcResult<crate::v1::Collection>;
async fn undrop_collection(&self, request: crate::v1::UndropCollectionRequest) -> GrpcResult<crate::v1::Collection>;
async fn create_key(&self, request: crate::v1::CreateKeyRequest) -> GrpcResult<crate::v1::CreateKeyResponse>;
async fn list_keys(&self, request: crate::v1::ListKeysRequest) -> GrpcResult<crate::v1::ListKeysResponse>;
async fn revoke_key(&self, request: crate::v1::RevokeKeyRequest) -> GrpcResult<crate::v1::RevokeKeyResponse>;
async fn get_cluster(&self, request: crate::v1::GetClusterRequest) -> GrpcResult<crate::v1::Cluster>;
async fn list_models(&self, request: crate::v1::ListModelsRequest) -> GrpcResult<crate::v1::ListModelsResponse>;
async fn activate_model(&self, request: crate::v1::ActivateModelRequest) -> GrpcResult<crate::v1::ActivateModelResponse>;
async fn rollback_model(&self, request: crate::v1::RollbackModelRequest) -> GrpcResult<crate::v1::ActivateModelResponse>;
async fn get_encoder(&self, request: crate::v1::GetEncoderRequest) -> GrpcResult<crate::v1::EncoderStatus>;
async fn set_encoder(&self, request: crate::v1::SetEncoderRequest) -> GrpcResult<crate::v1::EncoderStatus>;
async fn remove_encoder(&self, request: crate::v1::RemoveEncoderRequest) -> GrpcResult<crate::v1::EncoderStatus>;
async fn start_model_upload(&self, request: crate::v1::StartModelUploadRequest) -> GrpcResult<crate::v1::ModelUpload>;
async fn put_model_chunk(&self, request: crate::v1::PutModelChunkRequest) -> GrpcResult<crate::v1::PutModelChunkResponse>;
async fn import_model(&self, request: crate::v1::ImportModelRequest) -> GrpcResult<crate::v1::Job>;
async fn start_experiment(&self, request: crate::v1::StartExperimentRequest) -> GrpcResult<crate::v1::Experiment>;
async fn plan_experiment(&self, request: crate::v1::StartExperimentRequest) -> GrpcResult<crate::v1::ExperimentPlan>;
async fn list_experiments(&self, request: crate::v1::ListExperimentsRequest) -> GrpcResult<crate::v1::ListExperimentsResponse>;
async fn get_experiment(&self, request: crate::v1::GetExperimentRequest) -> GrpcResult<crate::v1::Experiment>;
async fn end_experiment(&self, request: crate::v1::EndExperimentRequest) -> GrpcResult<crate::v1::Experiment>;
async fn roll_out_experiment(&self, request: crate::v1::RollOutExperimentRequest) -> GrpcResult<crate::v1::Experiment>;
async fn remove_experiment(&self, request: crate::v1::RemoveExperimentRequest) -> GrpcResult<crate::v1::RemoveExperimentResponse>;
async fn start_training(&self, request: crate::v1::StartTrainingRequest) -> GrpcResult<crate::v1::Job>;
async fn list_jobs(&self, request: crate::v1::ListJobsRequest) -> GrpcResult<crate::v1::ListJobsResponse>;
async fn get_job(&self, request: crate::v1::GetJobRequest) -> GrpcResult<crate::v1::Job>;
async fn cancel_job(&self, request: crate::v1::CancelJobRequest) -> GrpcResult<crate::v1::Job>;
async fn set_schedule(&self, request: crate::v1::SetScheduleRequest) -> GrpcResult<crate::v1::Schedule>;
async fn list_schedules(&self, request: crate::v1::ListSchedulesRequest) -> GrpcResult<crate::v1::ListSchedulesResponse>;
async fn remove_schedule(&self, request: crate::v1::RemoveScheduleRequest) -> GrpcResult<crate::v1::RemoveScheduleResponse>;
async fn get_schema(&self, request: crate::v1::GetSchemaRequest) -> GrpcResult<crate::v1::Schema>;
async fn apply_schema(&self, request: crate::v1::ApplySchemaRequest) -> GrpcResult<crate::v1::SchemaChange>;
async fn record_import(&self, request: crate::v1::Import) -> GrpcResult<crate::v1::Import>;
async fn update_connector(&self, request: crate::v1::UpdateConnectorRequest) -> GrpcResult<crate::v1::UpdateConnectorResponse>;
async fn scan_connector_lines(&self, request: crate::v1::ScanConnectorLinesRequest) -> GrpcResult<GrpcStream<crate::v1::ConnectorLinePage>>;
async fn prepare_order_import(&self, request: crate::v1::PrepareOrderImportRequest) -> GrpcResult<crate::v1::PrepareOrderImportResponse>;
async fn list_imports(&self, request: crate::v1::ListImportsRequest) -> GrpcResult<crate::v1::ListImportsResponse>;
async fn get_data_quality(&self, request: crate::v1::GetDataQualityRequest) -> GrpcResult<crate::v1::DataQualityReport>;
async fn get_results(&self, request: crate::v1::GetResultsRequest) -> GrpcResult<crate::v1::ResultsReport>;
async fn start_comparison(&self, request: crate::v1::StartComparisonRequest) -> GrpcResult<crate::v1::Job>;
async fn list_compared_users(&self, request: crate::v1::ListComparedUsersRequest) -> GrpcResult<crate::v1::ListComparedUsersResponse>;
async fn start_study(&self, request: crate::v1::StartStudyRequest) -> GrpcResult<crate::v1::Study>;
async fn list_studies(&self, request: crate::v1::ListStudiesRequest) -> GrpcResult<crate::v1::ListStudiesResponse>;
async fn remove_study(&self, request: crate::v1::RemoveStudyRequest) -> GrpcResult<crate::v1::RemoveStudyResponse>;
async fn change_placement(&self, request: crate::v1::ChangePlacementRequest) -> GrpcResult<crate::v1::ChangePlacementResponse>;
async fn finalize_upgrade(&self, request: crate::v1::FinalizeUpgradeRequest) -> GrpcResult<crate::v1::FinalizeUpgradeResponse>;
async fn list_join_tokens(&self, request: crate::v1::ListJoinTokensRequest) -> GrpcResult<crate::v1::ListJoinTokensResponse>;
async fn revoke_join_token(&self, request: crate::v1::RevokeJoinTokenRequest) -> GrpcResult<crate::v1::RevokeJoinTokenResponse>;
async fn inspect_replicas(&self, request: crate::v1::InspectReplicasRequest) -> GrpcResult<crate::v1::InspectReplicasResponse>;
async fn recover_shard(&self, request: crate::v1::RecoverShardRequest) -> GrpcResult<crate::v1::RecoverShardResponse>;
async fn create_snapshot(&self, request: crate::v1::CreateSnapshotRequest) -> GrpcResult<crate::v1::Snapshot>;
async fn release_snapshot(&self, request: crate::v1::Snapshot) -> GrpcResult<crate::v1::ReleaseSnapshotResponse>;
async fn export_events(&self, request: crate::v1::ExportEventsRequest) -> GrpcResult<GrpcStream<Bytes>>;
async fn export_items(&self, request: crate::v1::ExportRequest) -> GrpcResult<GrpcStream<crate::v1::ItemPage>>;
async fn export_users(&self, request: crate::v1::ExportRequest) -> GrpcResult<GrpcStream<crate::v1::UserPage>>;
async fn export_erasures(&self, request: crate::v1::ExportRequest) -> GrpcResult<GrpcStream<crate::v1::ErasurePage>>;
async fn import_erasures(&self, request: crate::v1::ErasurePage) -> GrpcResult<crate::v1::ImportErasuresResponse>;
async fn import_users(&self, request: crate::v1::ImportUsersRequest) -> GrpcResult<crate::v1::ImportUsersResponse>;
async fn import_items(&self, request: crate::v1::ImportItemsRequest) -> GrpcResult<crate::v1::ImportItemsResponse>;
async fn import_events(&self, request: crate::v1::IngestEventsRequest) -> GrpcResult<crate::v1::IngestEventsResponse>;
async fn ingest_event_columns(&self, request: crate::v1::IngestEventColumnsRequest) -> GrpcResult<crate::v1::IngestEventColumnsResponse>;
async fn import_item_updates(&self, request: crate::v1::ImportItemUpdatesRequest) -> GrpcResult<crate::v1::ImportUpdatesResponse>;
async fn import_user_updates(&self, request: crate::v1::ImportUserUpdatesRequest) -> GrpcResult<crate::v1::ImportUpdatesResponse>;
async fn undo_import(&self, request: crate::v1::UndoImportRequest) -> GrpcResult<crate::v1::UndoImportProgress>;
async fn undo_item_import(&self, request: crate::v1::UndoItemImportRequest) -> GrpcResult<crate::v1::UndoItemImportResponse>;
async fn export_vectors(&self, request: crate::v1::ExportVectorsRequest) -> GrpcResult<GrpcStream<crate::v1::VectorPage>>;
async fn export_recommendations(&self, request: crate::v1::ExportRecommendationsRequest) -> GrpcResult<GrpcStream<crate::v1::RecommendationPage>>;
async fn export_stored_recommendations(&self, request: crate::v1::ExportRequest) -> GrpcResult<GrpcStream<crate::v1::StoredRecommendationPage>>;
async fn export_examples(&self, request: crate::v1::ExportExamplesRequest) -> GrpcResult<crate::v1::ExamplePage>;
async fn get_audience(&self, request: crate::v1::GetAudienceRequest) -> GrpcResult<crate::v1::AudienceResponse>;
async fn check_audience(&self, request: crate::v1::CheckAudienceRequest) -> GrpcResult<crate::v1::CheckAudienceResponse>;
async fn verify_shards(&self, request: crate::v1::VerifyShardsRequest) -> GrpcResult<GrpcStream<crate::v1::ShardVerification>>;
async fn describe_placement(&self, request: crate::v1::DescribePlacementRequest) -> GrpcResult<crate::v1::Placement>;
async fn backup_shard(&self, request: crate::v1::BackupShardRequest) -> GrpcResult<GrpcStream<crate::v1::BackupPage>>;
async fn get_restore_status(&self, request: crate::v1::GetRestoreStatusRequest) -> GrpcResult<crate::v1::RestoreStatus>;
async fn restore_shard(&self, request: crate::v1::RestoreShardRequest) -> GrpcResult<crate::v1::RestoreStatus>;
async fn seal_backup_settings(&self, request: crate::v1::BackupSettingsPage) -> GrpcResult<crate::v1::BackupSettingsPage>;
async fn open_backup_settings(&self, request: crate::v1::BackupSettingsPage) -> GrpcResult<crate::v1::BackupSettingsPage>;
async fn export_erasure_list(&self, request: crate::v1::ExportErasureListRequest) -> GrpcResult<GrpcStream<crate::v1::ErasureListPart>>;
async fn verify_erasure_list(&self, request: crate::v1::VerifyErasureListRequest) -> GrpcResult<crate::v1::VerifyErasureListResponse>;
async fn restore_erasure_list(&self, request: crate::v1::RestoreErasureListRequest) -> GrpcResult<crate::v1::RestoreErasureListResponse>;
async fn backup_serving_state(&self, request: crate::v1::BackupServingStateRequest) -> GrpcResult<GrpcStream<crate::v1::ServingStatePage>>;
async fn backup_model_part(&self, request: crate::v1::BackupModelPartRequest) -> GrpcResult<GrpcStream<crate::v1::BackupPage>>;
async fn restore_model_part(&self, request: crate::v1::RestoreModelPartRequest) -> GrpcResult<crate::v1::RestoreModelPartResponse>;
async fn restore_serving_state(&self, request: crate::v1::RestoreServingStateRequest) -> GrpcResult<crate::v1::RestoreServingStateResponse>;
async fn record_backup(&self, request: crate::v1::RecordBackupRequest) -> GrpcResult<crate::v1::RecordBackupResponse>;
}
fn find_method(path: &str) -> Option<GrpcMethod> {
Some(match path {
"/docent.v1.Docent/IngestEvents" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.ingest_events(decode_request(bytes)?)))),
"/docent.v1.Docent/IngestOrders" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.ingest_orders(decode_request(bytes)?)))),
"/docent.v1.Docent/PutUsers" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.put_users(decode_request(bytes)?)))),
"/docent.v1.Docent/PutUserVectors" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.put_user_vectors(decode_request(bytes)?)))),
"/docent.v1.Docent/GetUser" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_user(decode_request(bytes)?)))),
"/docent.v1.Docent/ListUsers" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_users(decode_request(bytes)?)))),
"/docent.v1.Docent/DeleteUser" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.delete_user(decode_request(bytes)?)))),
"/docent.v1.Docent/GetErasureReceipt" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_erasure_receipt(decode_request(bytes)?)))),
"/docent.v1.Docent/StartPurge" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.start_purge(decode_request(bytes)?)))),
"/docent.v1.Docent/GetPurge" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_purge(decode_request(bytes)?)))),
"/docent.v1.Docent/SetConsent" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.set_consent(decode_request(bytes)?)))),
"/docent.v1.Docent/SetBlocks" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.set_blocks(decode_request(bytes)?)))),
"/docent.v1.Docent/ChangeUser" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.change_user(decode_request(bytes)?)))),
"/docent.v1.Docent/ListUserEvents" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_user_events(decode_request(bytes)?)))),
"/docent.v1.Docent/ExportUser" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.export_user(decode_request(bytes)?)))),
"/docent.v1.Docent/GetRecommendationHistory" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_recommendation_history(decode_request(bytes)?)))),
"/docent.v1.Docent/DeleteUserEvents" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.delete_user_events(decode_request(bytes)?)))),
"/docent.v1.Docent/MergeUser" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.merge_user(decode_request(bytes)?)))),
"/docent.v1.Docent/PutItems" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.put_items(decode_request(bytes)?)))),
"/docent.v1.Docent/GetItem" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_item(decode_request(bytes)?)))),
"/docent.v1.Docent/ListItems" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_items(decode_request(bytes)?)))),
"/docent.v1.Docent/ListItemsByTitle" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_items_by_title(decode_request(bytes)?)))),
"/docent.v1.Docent/DeleteItem" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.delete_item(decode_request(bytes)?)))),
"/docent.v1.Docent/TakeDownItem" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.take_down_item(decode_request(bytes)?)))),
"/docent.v1.Docent/Recommend" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.recommend(decode_request(bytes)?)))),
"/docent.v1.Docent/BoughtTogether" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.bought_together(decode_request(bytes)?)))),
"/docent.v1.Docent/BuyAgain" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.buy_again(decode_request(bytes)?)))),
"/docent.v1.Docent/RecommendRows" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.recommend_rows(decode_request(bytes)?)))),
"/docent.v1.Docent/Similar" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.similar(decode_request(bytes)?)))),
"/docent.v1.Docent/Popular" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.popular(decode_request(bytes)?)))),
"/docent.v1.Docent/Trending" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.trending(decode_request(bytes)?)))),
"/docent.v1.Docent/Onboarding" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.onboarding(decode_request(bytes)?)))),
"/docent.v1.Docent/RecommendBatch" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.recommend_batch(decode_request(bytes)?)))),
"/docent.v1.Docent/Explain" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.explain(decode_request(bytes)?)))),
"/docent.v1.Docent/ChangeScenarios" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.change_scenarios(decode_request(bytes)?)))),
"/docent.v1.Docent/ListScenarios" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_scenarios(decode_request(bytes)?)))),
"/docent.v1.Docent/CreateCollection" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.create_collection(decode_request(bytes)?)))),
"/docent.v1.Docent/ListCollections" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_collections(decode_request(bytes)?)))),
"/docent.v1.Docent/GetCollection" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_collection(decode_request(bytes)?)))),
"/docent.v1.Docent/SetCollectionLimits" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.set_collection_limits(decode_request(bytes)?)))),
"/docent.v1.Docent/DropCollection" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.drop_collection(decode_request(bytes)?)))),
"/docent.v1.Docent/UndropCollection" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.undrop_collection(decode_request(bytes)?)))),
"/docent.v1.Docent/CreateKey" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.create_key(decode_request(bytes)?)))),
"/docent.v1.Docent/ListKeys" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_keys(decode_request(bytes)?)))),
"/docent.v1.Docent/RevokeKey" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.revoke_key(decode_request(bytes)?)))),
"/docent.v1.Docent/GetCluster" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_cluster(decode_request(bytes)?)))),
"/docent.v1.Docent/ListModels" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_models(decode_request(bytes)?)))),
"/docent.v1.Docent/ActivateModel" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.activate_model(decode_request(bytes)?)))),
"/docent.v1.Docent/RollbackModel" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.rollback_model(decode_request(bytes)?)))),
"/docent.v1.Docent/GetEncoder" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_encoder(decode_request(bytes)?)))),
"/docent.v1.Docent/SetEncoder" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.set_encoder(decode_request(bytes)?)))),
"/docent.v1.Docent/RemoveEncoder" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.remove_encoder(decode_request(bytes)?)))),
"/docent.v1.Docent/StartModelUpload" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.start_model_upload(decode_request(bytes)?)))),
"/docent.v1.Docent/PutModelChunk" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.put_model_chunk(decode_request(bytes)?)))),
"/docent.v1.Docent/ImportModel" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.import_model(decode_request(bytes)?)))),
"/docent.v1.Docent/StartExperiment" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.start_experiment(decode_request(bytes)?)))),
"/docent.v1.Docent/PlanExperiment" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.plan_experiment(decode_request(bytes)?)))),
"/docent.v1.Docent/ListExperiments" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_experiments(decode_request(bytes)?)))),
"/docent.v1.Docent/GetExperiment" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_experiment(decode_request(bytes)?)))),
"/docent.v1.Docent/EndExperiment" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.end_experiment(decode_request(bytes)?)))),
"/docent.v1.Docent/RollOutExperiment" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.roll_out_experiment(decode_request(bytes)?)))),
"/docent.v1.Docent/RemoveExperiment" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.remove_experiment(decode_request(bytes)?)))),
"/docent.v1.Docent/StartTraining" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.start_training(decode_request(bytes)?)))),
"/docent.v1.Docent/ListJobs" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_jobs(decode_request(bytes)?)))),
"/docent.v1.Docent/GetJob" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_job(decode_request(bytes)?)))),
"/docent.v1.Docent/CancelJob" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.cancel_job(decode_request(bytes)?)))),
"/docent.v1.Docent/SetSchedule" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.set_schedule(decode_request(bytes)?)))),
"/docent.v1.Docent/ListSchedules" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_schedules(decode_request(bytes)?)))),
"/docent.v1.Docent/RemoveSchedule" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.remove_schedule(decode_request(bytes)?)))),
"/docent.v1.Docent/GetSchema" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_schema(decode_request(bytes)?)))),
"/docent.v1.Docent/ApplySchema" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.apply_schema(decode_request(bytes)?)))),
"/docent.v1.Docent/RecordImport" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.record_import(decode_request(bytes)?)))),
"/docent.v1.Docent/UpdateConnector" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.update_connector(decode_request(bytes)?)))),
"/docent.v1.Docent/ScanConnectorLines" => GrpcMethod::Streaming(|service, bytes| Ok(encode_stream(service.scan_connector_lines(decode_request(bytes)?)))),
"/docent.v1.Docent/PrepareOrderImport" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.prepare_order_import(decode_request(bytes)?)))),
"/docent.v1.Docent/ListImports" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_imports(decode_request(bytes)?)))),
"/docent.v1.Docent/GetDataQuality" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_data_quality(decode_request(bytes)?)))),
"/docent.v1.Docent/GetResults" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_results(decode_request(bytes)?)))),
"/docent.v1.Docent/StartComparison" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.start_comparison(decode_request(bytes)?)))),
"/docent.v1.Docent/ListComparedUsers" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_compared_users(decode_request(bytes)?)))),
"/docent.v1.Docent/StartStudy" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.start_study(decode_request(bytes)?)))),
"/docent.v1.Docent/ListStudies" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_studies(decode_request(bytes)?)))),
"/docent.v1.Docent/RemoveStudy" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.remove_study(decode_request(bytes)?)))),
"/docent.v1.Docent/ChangePlacement" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.change_placement(decode_request(bytes)?)))),
"/docent.v1.Docent/FinalizeUpgrade" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.finalize_upgrade(decode_request(bytes)?)))),
"/docent.v1.Docent/ListJoinTokens" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.list_join_tokens(decode_request(bytes)?)))),
"/docent.v1.Docent/RevokeJoinToken" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.revoke_join_token(decode_request(bytes)?)))),
"/docent.v1.Docent/InspectReplicas" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.inspect_replicas(decode_request(bytes)?)))),
"/docent.v1.Docent/RecoverShard" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.recover_shard(decode_request(bytes)?)))),
"/docent.v1.Docent/CreateSnapshot" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.create_snapshot(decode_request(bytes)?)))),
"/docent.v1.Docent/ReleaseSnapshot" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.release_snapshot(decode_request(bytes)?)))),
"/docent.v1.Docent/ExportEvents" => GrpcMethod::Streaming(|service, bytes| Ok(std::convert::identity(service.export_events(decode_request(bytes)?)))),
"/docent.v1.Docent/ExportItems" => GrpcMethod::Streaming(|service, bytes| Ok(encode_stream(service.export_items(decode_request(bytes)?)))),
"/docent.v1.Docent/ExportUsers" => GrpcMethod::Streaming(|service, bytes| Ok(encode_stream(service.export_users(decode_request(bytes)?)))),
"/docent.v1.Docent/ExportErasures" => GrpcMethod::Streaming(|service, bytes| Ok(encode_stream(service.export_erasures(decode_request(bytes)?)))),
"/docent.v1.Docent/ImportErasures" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.import_erasures(decode_request(bytes)?)))),
"/docent.v1.Docent/ImportUsers" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.import_users(decode_request(bytes)?)))),
"/docent.v1.Docent/ImportItems" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.import_items(decode_request(bytes)?)))),
"/docent.v1.Docent/ImportEvents" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.import_events(decode_request(bytes)?)))),
"/docent.v1.Docent/IngestEventColumns" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.ingest_event_columns(decode_request(bytes)?)))),
"/docent.v1.Docent/ImportItemUpdates" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.import_item_updates(decode_request(bytes)?)))),
"/docent.v1.Docent/ImportUserUpdates" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.import_user_updates(decode_request(bytes)?)))),
"/docent.v1.Docent/UndoImport" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.undo_import(decode_request(bytes)?)))),
"/docent.v1.Docent/UndoItemImport" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.undo_item_import(decode_request(bytes)?)))),
"/docent.v1.Docent/ExportVectors" => GrpcMethod::Streaming(|service, bytes| Ok(encode_stream(service.export_vectors(decode_request(bytes)?)))),
"/docent.v1.Docent/ExportRecommendations" => GrpcMethod::Streaming(|service, bytes| Ok(encode_stream(service.export_recommendations(decode_request(bytes)?)))),
"/docent.v1.Docent/ExportStoredRecommendations" => GrpcMethod::Streaming(|service, bytes| Ok(encode_stream(service.export_stored_recommendations(decode_request(bytes)?)))),
"/docent.v1.Docent/ExportExamples" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.export_examples(decode_request(bytes)?)))),
"/docent.v1.Docent/GetAudience" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_audience(decode_request(bytes)?)))),
"/docent.v1.Docent/CheckAudience" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.check_audience(decode_request(bytes)?)))),
"/docent.v1.Docent/VerifyShards" => GrpcMethod::Streaming(|service, bytes| Ok(encode_stream(service.verify_shards(decode_request(bytes)?)))),
"/docent.v1.Docent/DescribePlacement" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.describe_placement(decode_request(bytes)?)))),
"/docent.v1.Docent/BackupShard" => GrpcMethod::Streaming(|service, bytes| Ok(encode_stream(service.backup_shard(decode_request(bytes)?)))),
"/docent.v1.Docent/GetRestoreStatus" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.get_restore_status(decode_request(bytes)?)))),
"/docent.v1.Docent/RestoreShard" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.restore_shard(decode_request(bytes)?)))),
"/docent.v1.Docent/SealBackupSettings" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.seal_backup_settings(decode_request(bytes)?)))),
"/docent.v1.Docent/OpenBackupSettings" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.open_backup_settings(decode_request(bytes)?)))),
"/docent.v1.Docent/ExportErasureList" => GrpcMethod::Streaming(|service, bytes| Ok(encode_stream(service.export_erasure_list(decode_request(bytes)?)))),
"/docent.v1.Docent/VerifyErasureList" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.verify_erasure_list(decode_request(bytes)?)))),
"/docent.v1.Docent/RestoreErasureList" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.restore_erasure_list(decode_request(bytes)?)))),
"/docent.v1.Docent/BackupServingState" => GrpcMethod::Streaming(|service, bytes| Ok(encode_stream(service.backup_serving_state(decode_request(bytes)?)))),
"/docent.v1.Docent/BackupModelPart" => GrpcMethod::Streaming(|service, bytes| Ok(encode_stream(service.backup_model_part(decode_request(bytes)?)))),
"/docent.v1.Docent/RestoreModelPart" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.restore_model_part(decode_request(bytes)?)))),
"/docent.v1.Docent/RestoreServingState" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.restore_serving_state(decode_request(bytes)?)))),
"/docent.v1.Docent/RecordBackup" => GrpcMethod::Unary(|service, bytes| Ok(encode_response(service.record_backup(decode_request(bytes)?)))),
_ => return None,
})
}
