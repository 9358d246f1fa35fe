impl DocentClient {
#[doc = " Stores a batch of events and returns an outcome for each. Accepted events are durable on a quorum of replicas when\n the call returns.\n"]
pub fn ingest_events(&mut self, request: impl IntoRequest<crate::v1::IngestEventsRequest>) -> GrpcCall<crate::v1::IngestEventsResponse> {
    self.unary("/docent.v1.Docent/IngestEvents", request.into_request())
}
#[doc = " Stores a batch of orders and returns an outcome for each. Repeating the call changes nothing.\n"]
pub fn ingest_orders(&mut self, request: impl IntoRequest<crate::v1::IngestOrdersRequest>) -> GrpcCall<crate::v1::IngestOrdersResponse> {
    self.unary("/docent.v1.Docent/IngestOrders", request.into_request())
}
#[doc = " Creates or replaces user profiles.\n"]
pub fn put_users(&mut self, request: impl IntoRequest<crate::v1::PutUsersRequest>) -> GrpcCall<crate::v1::PutUsersResponse> {
    self.unary("/docent.v1.Docent/PutUsers", request.into_request())
}
#[doc = " Stores users' vectors for imported item vectors.\n"]
pub fn put_user_vectors(&mut self, request: impl IntoRequest<crate::v1::PutUserVectorsRequest>) -> GrpcCall<crate::v1::PutUserVectorsResponse> {
    self.unary("/docent.v1.Docent/PutUserVectors", request.into_request())
}
#[doc = " Returns a user's profile, consent and block list.\n"]
pub fn get_user(&mut self, request: impl IntoRequest<crate::v1::GetUserRequest>) -> GrpcCall<crate::v1::User> {
    self.unary("/docent.v1.Docent/GetUser", request.into_request())
}
#[doc = " Returns a page of users, in a fixed but arbitrary order. Erased users and aliases are not listed.\n"]
pub fn list_users(&mut self, request: impl IntoRequest<crate::v1::ListUsersRequest>) -> GrpcCall<crate::v1::ListUsersResponse> {
    self.unary("/docent.v1.Docent/ListUsers", request.into_request())
}
#[doc = " Erases everything stored about a user, and returns a receipt. Events dated before the erasure are rejected from\n then on.\n"]
pub fn delete_user(&mut self, request: impl IntoRequest<crate::v1::DeleteUserRequest>) -> GrpcCall<crate::v1::DeleteUserResponse> {
    self.unary("/docent.v1.Docent/DeleteUser", request.into_request())
}
#[doc = " Returns where an erased person's data has been purged, and where it may remain.\n"]
pub fn get_erasure_receipt(&mut self, request: impl IntoRequest<crate::v1::GetErasureReceiptRequest>) -> GrpcCall<crate::v1::ErasureReceipt> {
    self.unary("/docent.v1.Docent/GetErasureReceipt", request.into_request())
}
#[doc = " Starts a purge, which removes erased and deleted personal data from the files of all nodes.\n"]
pub fn start_purge(&mut self, request: impl IntoRequest<crate::v1::StartPurgeRequest>) -> GrpcCall<crate::v1::PurgeStatus> {
    self.unary("/docent.v1.Docent/StartPurge", request.into_request())
}
#[doc = " Returns the progress of the latest purge.\n"]
pub fn get_purge(&mut self, request: impl IntoRequest<crate::v1::GetPurgeRequest>) -> GrpcCall<crate::v1::PurgeStatus> {
    self.unary("/docent.v1.Docent/GetPurge", request.into_request())
}
#[doc = " Sets whether a user's data may be collected, used for recommendations and used for training.\n"]
pub fn set_consent(&mut self, request: impl IntoRequest<crate::v1::SetConsentRequest>) -> GrpcCall<crate::v1::SetConsentResponse> {
    self.unary("/docent.v1.Docent/SetConsent", request.into_request())
}
#[doc = " Replaces the user's block list.\n"]
pub fn set_blocks(&mut self, request: impl IntoRequest<crate::v1::SetBlocksRequest>) -> GrpcCall<crate::v1::SetBlocksResponse> {
    self.unary("/docent.v1.Docent/SetBlocks", request.into_request())
}
#[doc = " Updates the given fields of a user and keeps the others. Concurrent updates are all applied.\n"]
pub fn change_user(&mut self, request: impl IntoRequest<crate::v1::ChangeUserRequest>) -> GrpcCall<crate::v1::ChangeUserResponse> {
    self.unary("/docent.v1.Docent/ChangeUser", request.into_request())
}
#[doc = " Returns a page of a user's events, in an arbitrary order that is the same for every page.\n"]
pub fn list_user_events(&mut self, request: impl IntoRequest<crate::v1::ListUserEventsRequest>) -> GrpcCall<crate::v1::ListUserEventsResponse> {
    self.unary("/docent.v1.Docent/ListUserEvents", request.into_request())
}
#[doc = " Returns a page of everything that is stored about a person, given any of their ids. A later page fails with a\n conflict if the person was merged or erased after the first one.\n"]
pub fn export_user(&mut self, request: impl IntoRequest<crate::v1::ExportUserRequest>) -> GrpcCall<crate::v1::UserExport> {
    self.unary("/docent.v1.Docent/ExportUser", request.into_request())
}
#[doc = " Returns a user's most recent stored recommendations and the events attributed to them. Fails with a conflict if the\n recommendation store is disabled.\n"]
pub fn get_recommendation_history(&mut self, request: impl IntoRequest<crate::v1::GetRecommendationHistoryRequest>) -> GrpcCall<crate::v1::RecommendationHistory> {
    self.unary("/docent.v1.Docent/GetRecommendationHistory", request.into_request())
}
#[doc = " Deletes events of a user. They no longer affect recommendations, popularity counts or later training jobs.\n"]
pub fn delete_user_events(&mut self, request: impl IntoRequest<crate::v1::DeleteUserEventsRequest>) -> GrpcCall<crate::v1::DeleteUserEventsResponse> {
    self.unary("/docent.v1.Docent/DeleteUserEvents", request.into_request())
}
#[doc = " Merges an anonymous visitor into a user, for example after login. The visitor's data then belongs to the user.\n"]
pub fn merge_user(&mut self, request: impl IntoRequest<crate::v1::MergeUserRequest>) -> GrpcCall<crate::v1::MergeUserResponse> {
    self.unary("/docent.v1.Docent/MergeUser", request.into_request())
}
#[doc = " Creates or replaces items. An item that was deleted is created again.\n"]
pub fn put_items(&mut self, request: impl IntoRequest<crate::v1::PutItemsRequest>) -> GrpcCall<crate::v1::PutItemsResponse> {
    self.unary("/docent.v1.Docent/PutItems", request.into_request())
}
#[doc = " Returns one item of the catalog.\n"]
pub fn get_item(&mut self, request: impl IntoRequest<crate::v1::GetItemRequest>) -> GrpcCall<crate::v1::Item> {
    self.unary("/docent.v1.Docent/GetItem", request.into_request())
}
#[doc = " Returns a page of items, in a fixed but arbitrary order. Items that are taken down are listed; deleted ones are not.\n"]
pub fn list_items(&mut self, request: impl IntoRequest<crate::v1::ListItemsRequest>) -> GrpcCall<crate::v1::ListItemsResponse> {
    self.unary("/docent.v1.Docent/ListItems", request.into_request())
}
#[doc = " Like ListItems, but returns only the items whose titles have some words, best match first.\n"]
pub fn list_items_by_title(&mut self, request: impl IntoRequest<crate::v1::ListItemsByTitleRequest>) -> GrpcCall<crate::v1::ListItemsResponse> {
    self.unary("/docent.v1.Docent/ListItemsByTitle", request.into_request())
}
#[doc = " Deletes an item from the catalog.\n"]
pub fn delete_item(&mut self, request: impl IntoRequest<crate::v1::DeleteItemRequest>) -> GrpcCall<crate::v1::DeleteItemResponse> {
    self.unary("/docent.v1.Docent/DeleteItem", request.into_request())
}
#[doc = " Takes an item down, or reverses a take-down. The change is in effect on every node when the call returns.\n"]
pub fn take_down_item(&mut self, request: impl IntoRequest<crate::v1::TakeDownItemRequest>) -> GrpcCall<crate::v1::TakeDownItemResponse> {
    self.unary("/docent.v1.Docent/TakeDownItem", request.into_request())
}
#[doc = " Recommends items for a user, a basket or an anonymous session.\n"]
pub fn recommend(&mut self, request: impl IntoRequest<crate::v1::RecommendRequest>) -> GrpcCall<crate::v1::RecommendResponse> {
    self.unary("/docent.v1.Docent/Recommend", request.into_request())
}
#[doc = " Returns the items that are bought in the same order as `item_ids`. It is Recommend with the list `bought_together`.\n"]
pub fn bought_together(&mut self, request: impl IntoRequest<crate::v1::RecommendRequest>) -> GrpcCall<crate::v1::RecommendResponse> {
    self.unary("/docent.v1.Docent/BoughtTogether", request.into_request())
}
#[doc = " Returns the items that `user_id` has bought and may want again. It is Recommend with the list `buy_again`.\n"]
pub fn buy_again(&mut self, request: impl IntoRequest<crate::v1::RecommendRequest>) -> GrpcCall<crate::v1::RecommendResponse> {
    self.unary("/docent.v1.Docent/BuyAgain", request.into_request())
}
#[doc = " Returns up to 10 rows of one page, all from one model version. No item appears twice.\n"]
pub fn recommend_rows(&mut self, request: impl IntoRequest<crate::v1::RecommendRowsRequest>) -> GrpcCall<crate::v1::RecommendBatchResponse> {
    self.unary("/docent.v1.Docent/RecommendRows", request.into_request())
}
#[doc = " Returns items that are similar to a given item.\n"]
pub fn similar(&mut self, request: impl IntoRequest<crate::v1::SimilarRequest>) -> GrpcCall<crate::v1::RecommendResponse> {
    self.unary("/docent.v1.Docent/Similar", request.into_request())
}
#[doc = " Returns the most popular items.\n"]
pub fn popular(&mut self, request: impl IntoRequest<crate::v1::PopularRequest>) -> GrpcCall<crate::v1::RecommendResponse> {
    self.unary("/docent.v1.Docent/Popular", request.into_request())
}
#[doc = " Returns the items whose likes in a window of time most exceed what their earlier rate predicts.\n"]
pub fn trending(&mut self, request: impl IntoRequest<crate::v1::TrendingRequest>) -> GrpcCall<crate::v1::RecommendResponse> {
    self.unary("/docent.v1.Docent/Trending", request.into_request())
}
#[doc = " Returns items to ask a new user about. They are well known and represent different preferences.\n"]
pub fn onboarding(&mut self, request: impl IntoRequest<crate::v1::OnboardingRequest>) -> GrpcCall<crate::v1::RecommendResponse> {
    self.unary("/docent.v1.Docent/Onboarding", request.into_request())
}
#[doc = " Runs up to 100 queries and returns a result for each. All use the same model version, unless an experiment\n assigns them different ones.\n"]
pub fn recommend_batch(&mut self, request: impl IntoRequest<crate::v1::RecommendBatchRequest>) -> GrpcCall<crate::v1::RecommendBatchResponse> {
    self.unary("/docent.v1.Docent/RecommendBatch", request.into_request())
}
#[doc = " Explains why an item is or is not recommended for a query.\n"]
pub fn explain(&mut self, request: impl IntoRequest<crate::v1::ExplainRequest>) -> GrpcCall<crate::v1::Explanation> {
    self.unary("/docent.v1.Docent/Explain", request.into_request())
}
#[doc = " Creates, replaces and removes scenarios atomically, and returns all scenarios that exist afterwards.\n"]
pub fn change_scenarios(&mut self, request: impl IntoRequest<crate::v1::ChangeScenariosRequest>) -> GrpcCall<crate::v1::Scenarios> {
    self.unary("/docent.v1.Docent/ChangeScenarios", request.into_request())
}
#[doc = " Returns all scenarios.\n"]
pub fn list_scenarios(&mut self, request: impl IntoRequest<crate::v1::ListScenariosRequest>) -> GrpcCall<crate::v1::Scenarios> {
    self.unary("/docent.v1.Docent/ListScenarios", request.into_request())
}
#[doc = " Creates a collection, and returns once it takes writes. Repeating the call changes nothing.\n"]
pub fn create_collection(&mut self, request: impl IntoRequest<crate::v1::CreateCollectionRequest>) -> GrpcCall<crate::v1::Collection> {
    self.unary("/docent.v1.Docent/CreateCollection", request.into_request())
}
#[doc = " Returns the collections by name, including dropped ones that are not deleted yet.\n"]
pub fn list_collections(&mut self, request: impl IntoRequest<crate::v1::ListCollectionsRequest>) -> GrpcCall<crate::v1::ListCollectionsResponse> {
    self.unary("/docent.v1.Docent/ListCollections", request.into_request())
}
#[doc = " Returns one collection with its usage. A collection's key can read only its own.\n"]
pub fn get_collection(&mut self, request: impl IntoRequest<crate::v1::GetCollectionRequest>) -> GrpcCall<crate::v1::Collection> {
    self.unary("/docent.v1.Docent/GetCollection", request.into_request())
}
#[doc = " Replaces all limits of a collection.\n"]
pub fn set_collection_limits(&mut self, request: impl IntoRequest<crate::v1::SetCollectionLimitsRequest>) -> GrpcCall<crate::v1::Collection> {
    self.unary("/docent.v1.Docent/SetCollectionLimits", request.into_request())
}
#[doc = " Stops serving a collection at once, and deletes it with its keys later.\n"]
pub fn drop_collection(&mut self, request: impl IntoRequest<crate::v1::DropCollectionRequest>) -> GrpcCall<crate::v1::Collection> {
    self.unary("/docent.v1.Docent/DropCollection", request.into_request())
}
#[doc = " Takes a drop back, unless the collection has been deleted.\n"]
pub fn undrop_collection(&mut self, request: impl IntoRequest<crate::v1::UndropCollectionRequest>) -> GrpcCall<crate::v1::Collection> {
    self.unary("/docent.v1.Docent/UndropCollection", request.into_request())
}
#[doc = " Creates an API key. Its secret is returned only this once.\n"]
pub fn create_key(&mut self, request: impl IntoRequest<crate::v1::CreateKeyRequest>) -> GrpcCall<crate::v1::CreateKeyResponse> {
    self.unary("/docent.v1.Docent/CreateKey", request.into_request())
}
#[doc = " Lists the API keys without their secrets, oldest first.\n"]
pub fn list_keys(&mut self, request: impl IntoRequest<crate::v1::ListKeysRequest>) -> GrpcCall<crate::v1::ListKeysResponse> {
    self.unary("/docent.v1.Docent/ListKeys", request.into_request())
}
#[doc = " Revokes an API key, which also ends its running streams.\n"]
pub fn revoke_key(&mut self, request: impl IntoRequest<crate::v1::RevokeKeyRequest>) -> GrpcCall<crate::v1::RevokeKeyResponse> {
    self.unary("/docent.v1.Docent/RevokeKey", request.into_request())
}
#[doc = " Returns the cluster's members, shards and health problems.\n"]
pub fn get_cluster(&mut self, request: impl IntoRequest<crate::v1::GetClusterRequest>) -> GrpcCall<crate::v1::Cluster> {
    self.unary("/docent.v1.Docent/GetCluster", request.into_request())
}
#[doc = " Returns the model versions.\n"]
pub fn list_models(&mut self, request: impl IntoRequest<crate::v1::ListModelsRequest>) -> GrpcCall<crate::v1::ListModelsResponse> {
    self.unary("/docent.v1.Docent/ListModels", request.into_request())
}
#[doc = " Makes a staged or retired model version live on all nodes, with a single Raft log entry.\n"]
pub fn activate_model(&mut self, request: impl IntoRequest<crate::v1::ActivateModelRequest>) -> GrpcCall<crate::v1::ActivateModelResponse> {
    self.unary("/docent.v1.Docent/ActivateModel", request.into_request())
}
#[doc = " Reactivates the model version that was live before the current one.\n"]
pub fn rollback_model(&mut self, request: impl IntoRequest<crate::v1::RollbackModelRequest>) -> GrpcCall<crate::v1::ActivateModelResponse> {
    self.unary("/docent.v1.Docent/RollbackModel", request.into_request())
}
#[doc = " Returns the collection's text encoder, and how far it has got.\n"]
pub fn get_encoder(&mut self, request: impl IntoRequest<crate::v1::GetEncoderRequest>) -> GrpcCall<crate::v1::EncoderStatus> {
    self.unary("/docent.v1.Docent/GetEncoder", request.into_request())
}
#[doc = " Checks an upload, and makes it the collection's text encoder. Repeating the call changes nothing.\n"]
pub fn set_encoder(&mut self, request: impl IntoRequest<crate::v1::SetEncoderRequest>) -> GrpcCall<crate::v1::EncoderStatus> {
    self.unary("/docent.v1.Docent/SetEncoder", request.into_request())
}
#[doc = " Makes later jobs train without a text encoder. Stored versions keep theirs.\n"]
pub fn remove_encoder(&mut self, request: impl IntoRequest<crate::v1::RemoveEncoderRequest>) -> GrpcCall<crate::v1::EncoderStatus> {
    self.unary("/docent.v1.Docent/RemoveEncoder", request.into_request())
}
#[doc = " Opens an upload of item vectors, a ranker or a text encoder.\n"]
pub fn start_model_upload(&mut self, request: impl IntoRequest<crate::v1::StartModelUploadRequest>) -> GrpcCall<crate::v1::ModelUpload> {
    self.unary("/docent.v1.Docent/StartModelUpload", request.into_request())
}
#[doc = " Stores a chunk of an upload. Chunks may be sent to any node, in any order and more than once.\n"]
pub fn put_model_chunk(&mut self, request: impl IntoRequest<crate::v1::PutModelChunkRequest>) -> GrpcCall<crate::v1::PutModelChunkResponse> {
    self.unary("/docent.v1.Docent/PutModelChunk", request.into_request())
}
#[doc = " Queues the job that makes a version of an upload. Repeating the call returns the same job, unless that has failed\n or was cancelled.\n"]
pub fn import_model(&mut self, request: impl IntoRequest<crate::v1::ImportModelRequest>) -> GrpcCall<crate::v1::Job> {
    self.unary("/docent.v1.Docent/ImportModel", request.into_request())
}
#[doc = " Divides the users between a control and other arms. Repeating the call while the experiment runs changes nothing.\n"]
pub fn start_experiment(&mut self, request: impl IntoRequest<crate::v1::StartExperimentRequest>) -> GrpcCall<crate::v1::Experiment> {
    self.unary("/docent.v1.Docent/StartExperiment", request.into_request())
}
#[doc = " Estimates from recent traffic how long an experiment would need, and suggests what it should count.\n"]
pub fn plan_experiment(&mut self, request: impl IntoRequest<crate::v1::StartExperimentRequest>) -> GrpcCall<crate::v1::ExperimentPlan> {
    self.unary("/docent.v1.Docent/PlanExperiment", request.into_request())
}
#[doc = " Returns the experiments with their results but without their history, newest first.\n"]
pub fn list_experiments(&mut self, request: impl IntoRequest<crate::v1::ListExperimentsRequest>) -> GrpcCall<crate::v1::ListExperimentsResponse> {
    self.unary("/docent.v1.Docent/ListExperiments", request.into_request())
}
#[doc = " Returns an experiment's results. If a shard cannot count, they are the last recorded ones, with a warning.\n"]
pub fn get_experiment(&mut self, request: impl IntoRequest<crate::v1::GetExperimentRequest>) -> GrpcCall<crate::v1::Experiment> {
    self.unary("/docent.v1.Docent/GetExperiment", request.into_request())
}
#[doc = " Ends an experiment and keeps its results.\n"]
pub fn end_experiment(&mut self, request: impl IntoRequest<crate::v1::EndExperimentRequest>) -> GrpcCall<crate::v1::Experiment> {
    self.unary("/docent.v1.Docent/EndExperiment", request.into_request())
}
#[doc = " Gives all users the scenario and the version of one arm, and ends the experiment. Repeating it changes nothing.\n"]
pub fn roll_out_experiment(&mut self, request: impl IntoRequest<crate::v1::RollOutExperimentRequest>) -> GrpcCall<crate::v1::Experiment> {
    self.unary("/docent.v1.Docent/RollOutExperiment", request.into_request())
}
#[doc = " Deletes an ended experiment with its results.\n"]
pub fn remove_experiment(&mut self, request: impl IntoRequest<crate::v1::RemoveExperimentRequest>) -> GrpcCall<crate::v1::RemoveExperimentResponse> {
    self.unary("/docent.v1.Docent/RemoveExperiment", request.into_request())
}
#[doc = " Queues a training job and returns it.\n"]
pub fn start_training(&mut self, request: impl IntoRequest<crate::v1::StartTrainingRequest>) -> GrpcCall<crate::v1::Job> {
    self.unary("/docent.v1.Docent/StartTraining", request.into_request())
}
#[doc = " Returns a page of training jobs with their progress, oldest first.\n"]
pub fn list_jobs(&mut self, request: impl IntoRequest<crate::v1::ListJobsRequest>) -> GrpcCall<crate::v1::ListJobsResponse> {
    self.unary("/docent.v1.Docent/ListJobs", request.into_request())
}
#[doc = " Returns one training job with its progress.\n"]
pub fn get_job(&mut self, request: impl IntoRequest<crate::v1::GetJobRequest>) -> GrpcCall<crate::v1::Job> {
    self.unary("/docent.v1.Docent/GetJob", request.into_request())
}
#[doc = " Cancels a training job.\n"]
pub fn cancel_job(&mut self, request: impl IntoRequest<crate::v1::CancelJobRequest>) -> GrpcCall<crate::v1::Job> {
    self.unary("/docent.v1.Docent/CancelJob", request.into_request())
}
#[doc = " Creates a schedule that starts training jobs automatically. An existing schedule with the same name is replaced and\n keeps its counters.\n"]
pub fn set_schedule(&mut self, request: impl IntoRequest<crate::v1::SetScheduleRequest>) -> GrpcCall<crate::v1::Schedule> {
    self.unary("/docent.v1.Docent/SetSchedule", request.into_request())
}
pub fn list_schedules(&mut self, request: impl IntoRequest<crate::v1::ListSchedulesRequest>) -> GrpcCall<crate::v1::ListSchedulesResponse> {
    self.unary("/docent.v1.Docent/ListSchedules", request.into_request())
}
pub fn remove_schedule(&mut self, request: impl IntoRequest<crate::v1::RemoveScheduleRequest>) -> GrpcCall<crate::v1::RemoveScheduleResponse> {
    self.unary("/docent.v1.Docent/RemoveSchedule", request.into_request())
}
#[doc = " Returns the schema: event types and attribute types.\n"]
pub fn get_schema(&mut self, request: impl IntoRequest<crate::v1::GetSchemaRequest>) -> GrpcCall<crate::v1::Schema> {
    self.unary("/docent.v1.Docent/GetSchema", request.into_request())
}
#[doc = " Replaces the entire schema.\n"]
pub fn apply_schema(&mut self, request: impl IntoRequest<crate::v1::ApplySchemaRequest>) -> GrpcCall<crate::v1::SchemaChange> {
    self.unary("/docent.v1.Docent/ApplySchema", request.into_request())
}
#[doc = " Registers a new import and assigns it the next number, or updates the record of an existing import.\n"]
pub fn record_import(&mut self, request: impl IntoRequest<crate::v1::Import>) -> GrpcCall<crate::v1::Import> {
    self.unary("/docent.v1.Docent/RecordImport", request.into_request())
}
#[doc = " Records that a connector is running, so that the status reports when it fails or is gone, or retires it.\n"]
pub fn update_connector(&mut self, request: impl IntoRequest<crate::v1::UpdateConnectorRequest>) -> GrpcCall<crate::v1::UpdateConnectorResponse> {
    self.unary("/docent.v1.Docent/UpdateConnector", request.into_request())
}
#[doc = " Streams the keys of the lines that a database connector has stored, and removes the named ones.\n"]
pub fn scan_connector_lines(&mut self, request: impl IntoRequest<crate::v1::ScanConnectorLinesRequest>) -> GrpcCall<ResponseStream<crate::v1::ConnectorLinePage>> {
    self.server_streaming("/docent.v1.Docent/ScanConnectorLines", request.into_request())
}
#[doc = " Reads what an import of orders must know before it stores any.\n"]
pub fn prepare_order_import(&mut self, request: impl IntoRequest<crate::v1::PrepareOrderImportRequest>) -> GrpcCall<crate::v1::PrepareOrderImportResponse> {
    self.unary("/docent.v1.Docent/PrepareOrderImport", request.into_request())
}
#[doc = " Returns the 100 most recent imports.\n"]
pub fn list_imports(&mut self, request: impl IntoRequest<crate::v1::ListImportsRequest>) -> GrpcCall<crate::v1::ListImportsResponse> {
    self.unary("/docent.v1.Docent/ListImports", request.into_request())
}
#[doc = " Looks for problems in a sample of the stored events and items.\n"]
pub fn get_data_quality(&mut self, request: impl IntoRequest<crate::v1::GetDataQualityRequest>) -> GrpcCall<crate::v1::DataQualityReport> {
    self.unary("/docent.v1.Docent/GetDataQuality", request.into_request())
}
#[doc = " Reports lists, impressions, clicks, orders and revenue by scenario, item and day.\n"]
pub fn get_results(&mut self, request: impl IntoRequest<crate::v1::GetResultsRequest>) -> GrpcCall<crate::v1::ResultsReport> {
    self.unary("/docent.v1.Docent/GetResults", request.into_request())
}
#[doc = " Queues a job that compares candidates on the same held-out events. GetJob returns its report.\n"]
pub fn start_comparison(&mut self, request: impl IntoRequest<crate::v1::StartComparisonRequest>) -> GrpcCall<crate::v1::Job> {
    self.unary("/docent.v1.Docent/StartComparison", request.into_request())
}
#[doc = " Returns a page of the lists that a comparison's candidates gave single users, the most changed first.\n"]
pub fn list_compared_users(&mut self, request: impl IntoRequest<crate::v1::ListComparedUsersRequest>) -> GrpcCall<crate::v1::ListComparedUsersResponse> {
    self.unary("/docent.v1.Docent/ListComparedUsers", request.into_request())
}
#[doc = " Starts a hyperparameter search. Its trials are training jobs that run one after another.\n"]
pub fn start_study(&mut self, request: impl IntoRequest<crate::v1::StartStudyRequest>) -> GrpcCall<crate::v1::Study> {
    self.unary("/docent.v1.Docent/StartStudy", request.into_request())
}
pub fn list_studies(&mut self, request: impl IntoRequest<crate::v1::ListStudiesRequest>) -> GrpcCall<crate::v1::ListStudiesResponse> {
    self.unary("/docent.v1.Docent/ListStudies", request.into_request())
}
#[doc = " Removes a study and cancels its running trial. A job that is training with the study's best settings continues.\n"]
pub fn remove_study(&mut self, request: impl IntoRequest<crate::v1::RemoveStudyRequest>) -> GrpcCall<crate::v1::RemoveStudyResponse> {
    self.unary("/docent.v1.Docent/RemoveStudy", request.into_request())
}
#[doc = " Drains, resumes or removes a node, or starts or cancels a replica move or a shard split. Returns the resulting\n moves and splits.\n"]
pub fn change_placement(&mut self, request: impl IntoRequest<crate::v1::ChangePlacementRequest>) -> GrpcCall<crate::v1::ChangePlacementResponse> {
    self.unary("/docent.v1.Docent/ChangePlacement", request.into_request())
}
#[doc = " Ends an upgrade: the cluster starts to write the new format, and no member can return to an older binary. It fails\n with FAILED_PRECONDITION while a member is down or runs an older binary, and does nothing if no upgrade has begun.\n"]
pub fn finalize_upgrade(&mut self, request: impl IntoRequest<crate::v1::FinalizeUpgradeRequest>) -> GrpcCall<crate::v1::FinalizeUpgradeResponse> {
    self.unary("/docent.v1.Docent/FinalizeUpgrade", request.into_request())
}
#[doc = " Lists the join tokens that have been used or revoked.\n"]
pub fn list_join_tokens(&mut self, request: impl IntoRequest<crate::v1::ListJoinTokensRequest>) -> GrpcCall<crate::v1::ListJoinTokensResponse> {
    self.unary("/docent.v1.Docent/ListJoinTokens", request.into_request())
}
#[doc = " Makes a join token admit no further node, whether or not it has been used.\n"]
pub fn revoke_join_token(&mut self, request: impl IntoRequest<crate::v1::RevokeJoinTokenRequest>) -> GrpcCall<crate::v1::RevokeJoinTokenResponse> {
    self.unary("/docent.v1.Docent/RevokeJoinToken", request.into_request())
}
#[doc = " Reports the last log index of every replica.\n"]
pub fn inspect_replicas(&mut self, request: impl IntoRequest<crate::v1::InspectReplicasRequest>) -> GrpcCall<crate::v1::InspectReplicasResponse> {
    self.unary("/docent.v1.Docent/InspectReplicas", request.into_request())
}
#[doc = " Recovers a shard that has permanently lost its majority by making one surviving replica its only replica.\n"]
pub fn recover_shard(&mut self, request: impl IntoRequest<crate::v1::RecoverShardRequest>) -> GrpcCall<crate::v1::RecoverShardResponse> {
    self.unary("/docent.v1.Docent/RecoverShard", request.into_request())
}
#[doc = " Creates a snapshot of all user shards at a point when no user merge is in progress. Streams that read the same\n snapshot are consistent with each other, however long they take. If a node failure loses the snapshot, the stream\n fails with NOT_FOUND; start again with a new snapshot.\n"]
pub fn create_snapshot(&mut self, request: impl IntoRequest<crate::v1::CreateSnapshotRequest>) -> GrpcCall<crate::v1::Snapshot> {
    self.unary("/docent.v1.Docent/CreateSnapshot", request.into_request())
}
#[doc = " Releases a snapshot's resources. A snapshot that is not released expires after `gateway.export_deadline_ms`.\n"]
pub fn release_snapshot(&mut self, request: impl IntoRequest<crate::v1::Snapshot>) -> GrpcCall<crate::v1::ReleaseSnapshotResponse> {
    self.unary("/docent.v1.Docent/ReleaseSnapshot", request.into_request())
}
#[doc = " Streams all events, or those of one import.\n"]
pub fn export_events(&mut self, request: impl IntoRequest<crate::v1::ExportEventsRequest>) -> GrpcCall<ResponseStream<crate::v1::EventPage>> {
    self.server_streaming("/docent.v1.Docent/ExportEvents", request.into_request())
}
#[doc = " Streams all items.\n"]
pub fn export_items(&mut self, request: impl IntoRequest<crate::v1::ExportRequest>) -> GrpcCall<ResponseStream<crate::v1::ItemPage>> {
    self.server_streaming("/docent.v1.Docent/ExportItems", request.into_request())
}
#[doc = " Streams all users.\n"]
pub fn export_users(&mut self, request: impl IntoRequest<crate::v1::ExportRequest>) -> GrpcCall<ResponseStream<crate::v1::UserPage>> {
    self.server_streaming("/docent.v1.Docent/ExportUsers", request.into_request())
}
#[doc = " Streams the tombstones of erased users, which contain hashes instead of ids.\n"]
pub fn export_erasures(&mut self, request: impl IntoRequest<crate::v1::ExportRequest>) -> GrpcCall<ResponseStream<crate::v1::ErasurePage>> {
    self.server_streaming("/docent.v1.Docent/ExportErasures", request.into_request())
}
#[doc = " Imports another cluster's erasures, which then apply to ids that this cluster has not seen yet. Call it before\n importing users and events.\n"]
pub fn import_erasures(&mut self, request: impl IntoRequest<crate::v1::ErasurePage>) -> GrpcCall<crate::v1::ImportErasuresResponse> {
    self.unary("/docent.v1.Docent/ImportErasures", request.into_request())
}
#[doc = " Imports exported users. An opt-out or block that exists in either the cluster or the import is in effect\n afterwards.\n"]
pub fn import_users(&mut self, request: impl IntoRequest<crate::v1::ImportUsersRequest>) -> GrpcCall<crate::v1::ImportUsersResponse> {
    self.unary("/docent.v1.Docent/ImportUsers", request.into_request())
}
#[doc = " Imports exported items. An item that is taken down in either the cluster or the import stays taken down.\n"]
pub fn import_items(&mut self, request: impl IntoRequest<crate::v1::ImportItemsRequest>) -> GrpcCall<crate::v1::ImportItemsResponse> {
    self.unary("/docent.v1.Docent/ImportItems", request.into_request())
}
#[doc = " Imports exported events, regardless of each user's current consent to collection. Import users and items first:\n events of unknown users get the outcome `not_collected`, and unknown items are recorded as deleted.\n"]
pub fn import_events(&mut self, request: impl IntoRequest<crate::v1::IngestEventsRequest>) -> GrpcCall<crate::v1::IngestEventsResponse> {
    self.unary("/docent.v1.Docent/ImportEvents", request.into_request())
}
#[doc = " Stores a batch of events like IngestEvents with `replace`, but takes them as columns, which costs less. It suits\n bulk loads whose events are grouped by user. Browsers cannot call it.\n"]
pub fn ingest_event_columns(&mut self, request: impl IntoRequest<crate::v1::IngestEventColumnsRequest>) -> GrpcCall<crate::v1::IngestEventColumnsResponse> {
    self.unary("/docent.v1.Docent/IngestEventColumns", request.into_request())
}
#[doc = " Creates items, or changes the fields that each update mentions. Each update is atomic, and is applied or rejected\n independently of the others. An update never reverses a take-down.\n"]
pub fn import_item_updates(&mut self, request: impl IntoRequest<crate::v1::ImportItemUpdatesRequest>) -> GrpcCall<crate::v1::ImportUpdatesResponse> {
    self.unary("/docent.v1.Docent/ImportItemUpdates", request.into_request())
}
#[doc = " Does for users what ImportItemUpdates does for items. An update never removes an opt-out or a block.\n"]
pub fn import_user_updates(&mut self, request: impl IntoRequest<crate::v1::ImportUserUpdatesRequest>) -> GrpcCall<crate::v1::ImportUpdatesResponse> {
    self.unary("/docent.v1.Docent/ImportUserUpdates", request.into_request())
}
#[doc = " Runs one step of undoing an import's events and item updates. Repeat the call until `next_cursor` is empty.\n"]
pub fn undo_import(&mut self, request: impl IntoRequest<crate::v1::UndoImportRequest>) -> GrpcCall<crate::v1::UndoImportProgress> {
    self.unary("/docent.v1.Docent/UndoImport", request.into_request())
}
#[doc = " Runs one step of undoing the item updates of an import. Repeat the call until `next_slot` is absent.\n"]
pub fn undo_item_import(&mut self, request: impl IntoRequest<crate::v1::UndoItemImportRequest>) -> GrpcCall<crate::v1::UndoItemImportResponse> {
    self.unary("/docent.v1.Docent/UndoItemImport", request.into_request())
}
#[doc = " Streams the user or item vectors of a model version.\n"]
pub fn export_vectors(&mut self, request: impl IntoRequest<crate::v1::ExportVectorsRequest>) -> GrpcCall<ResponseStream<crate::v1::VectorPage>> {
    self.server_streaming("/docent.v1.Docent/ExportVectors", request.into_request())
}
#[doc = " Streams the top `n` items for every user who has not opted out.\n"]
pub fn export_recommendations(&mut self, request: impl IntoRequest<crate::v1::ExportRecommendationsRequest>) -> GrpcCall<ResponseStream<crate::v1::RecommendationPage>> {
    self.server_streaming("/docent.v1.Docent/ExportRecommendations", request.into_request())
}
#[doc = " Streams the stored recommendations of all users who have not opted out of anything, with their probabilities and\n events. Fails with a conflict if the recommendation store is disabled.\n"]
pub fn export_stored_recommendations(&mut self, request: impl IntoRequest<crate::v1::ExportRequest>) -> GrpcCall<ResponseStream<crate::v1::StoredRecommendationPage>> {
    self.server_streaming("/docent.v1.Docent/ExportStoredRecommendations", request.into_request())
}
#[doc = " Returns a page of the examples on which a job with `keep_examples` has fitted its ranker. While `next_cursor` is\n set, repeat the call with it on any node.\n"]
pub fn export_examples(&mut self, request: impl IntoRequest<crate::v1::ExportExamplesRequest>) -> GrpcCall<crate::v1::ExamplePage> {
    self.unary("/docent.v1.Docent/ExportExamples", request.into_request())
}
#[doc = " Scans users for a limited time, and returns those who should hear of an item, best first. If `next_cursor` is set,\n repeat the call with it on any node, merge the lists by score, and pass the result to CheckAudience.\n"]
pub fn get_audience(&mut self, request: impl IntoRequest<crate::v1::GetAudienceRequest>) -> GrpcCall<crate::v1::AudienceResponse> {
    self.unary("/docent.v1.Docent/GetAudience", request.into_request())
}
#[doc = " Returns those of the given users who are still eligible for an item's audience.\n"]
pub fn check_audience(&mut self, request: impl IntoRequest<crate::v1::CheckAudienceRequest>) -> GrpcCall<crate::v1::CheckAudienceResponse> {
    self.unary("/docent.v1.Docent/CheckAudience", request.into_request())
}
#[doc = " Compares the digests of each shard's replicas at the same log index, and streams one message per shard.\n"]
pub fn verify_shards(&mut self, request: impl IntoRequest<crate::v1::VerifyShardsRequest>) -> GrpcCall<ResponseStream<crate::v1::ShardVerification>> {
    self.server_streaming("/docent.v1.Docent/VerifyShards", request.into_request())
}
#[doc = " Returns the cluster layout needed for backup and restore.\n"]
pub fn describe_placement(&mut self, request: impl IntoRequest<crate::v1::DescribePlacementRequest>) -> GrpcCall<crate::v1::Placement> {
    self.unary("/docent.v1.Docent/DescribePlacement", request.into_request())
}
#[doc = " Streams the complete state of a shard at one log index, compressed and encrypted under the data key.\n"]
pub fn backup_shard(&mut self, request: impl IntoRequest<crate::v1::BackupShardRequest>) -> GrpcCall<ResponseStream<crate::v1::BackupPage>> {
    self.server_streaming("/docent.v1.Docent/BackupShard", request.into_request())
}
#[doc = " Returns a shard's restore status.\n"]
pub fn get_restore_status(&mut self, request: impl IntoRequest<crate::v1::GetRestoreStatusRequest>) -> GrpcCall<crate::v1::RestoreStatus> {
    self.unary("/docent.v1.Docent/GetRestoreStatus", request.into_request())
}
#[doc = " Runs one step of a restore into an empty shard. Repeating a step has no effect.\n"]
pub fn restore_shard(&mut self, request: impl IntoRequest<crate::v1::RestoreShardRequest>) -> GrpcCall<crate::v1::RestoreStatus> {
    self.unary("/docent.v1.Docent/RestoreShard", request.into_request())
}
#[doc = " Encrypts a page of a backup's settings, and binds it to the backup's manifest.\n"]
pub fn seal_backup_settings(&mut self, request: impl IntoRequest<crate::v1::BackupSettingsPage>) -> GrpcCall<crate::v1::BackupSettingsPage> {
    self.unary("/docent.v1.Docent/SealBackupSettings", request.into_request())
}
#[doc = " Decrypts such a page. This fails if the page or the manifest was altered.\n"]
pub fn open_backup_settings(&mut self, request: impl IntoRequest<crate::v1::BackupSettingsPage>) -> GrpcCall<crate::v1::BackupSettingsPage> {
    self.unary("/docent.v1.Docent/OpenBackupSettings", request.into_request())
}
#[doc = " Streams the encrypted list of all erasures and opt-outs.\n"]
pub fn export_erasure_list(&mut self, request: impl IntoRequest<crate::v1::ExportErasureListRequest>) -> GrpcCall<ResponseStream<crate::v1::ErasureListPart>> {
    self.server_streaming("/docent.v1.Docent/ExportErasureList", request.into_request())
}
#[doc = " Fails unless the header of an erasure list was written under this cluster's data key.\n"]
pub fn verify_erasure_list(&mut self, request: impl IntoRequest<crate::v1::VerifyErasureListRequest>) -> GrpcCall<crate::v1::VerifyErasureListResponse> {
    self.unary("/docent.v1.Docent/VerifyErasureList", request.into_request())
}
#[doc = " Stores a page of an erasure list in the user shards, after chunk 0 of their restore and before chunk 1.\n"]
pub fn restore_erasure_list(&mut self, request: impl IntoRequest<crate::v1::RestoreErasureListRequest>) -> GrpcCall<crate::v1::RestoreErasureListResponse> {
    self.unary("/docent.v1.Docent/RestoreErasureList", request.into_request())
}
#[doc = " Streams the encrypted records of the serving versions, the experiments and the API keys, all from one moment.\n"]
pub fn backup_serving_state(&mut self, request: impl IntoRequest<crate::v1::BackupServingStateRequest>) -> GrpcCall<ResponseStream<crate::v1::ServingStatePage>> {
    self.server_streaming("/docent.v1.Docent/BackupServingState", request.into_request())
}
#[doc = " Streams a part of a model version, compressed and encrypted. It fails with NOT_FOUND if no node has the part.\n"]
pub fn backup_model_part(&mut self, request: impl IntoRequest<crate::v1::BackupModelPartRequest>) -> GrpcCall<ResponseStream<crate::v1::BackupPage>> {
    self.server_streaming("/docent.v1.Docent/BackupModelPart", request.into_request())
}
#[doc = " Stores a page of a model part during a restore. The pages must be sent in order, and each may be repeated.\n"]
pub fn restore_model_part(&mut self, request: impl IntoRequest<crate::v1::RestoreModelPartRequest>) -> GrpcCall<crate::v1::RestoreModelPartResponse> {
    self.unary("/docent.v1.Docent/RestoreModelPart", request.into_request())
}
#[doc = " Applies a page of a backup's serving state, after the shards and the model parts. Repeating it has no effect.\n"]
pub fn restore_serving_state(&mut self, request: impl IntoRequest<crate::v1::RestoreServingStateRequest>) -> GrpcCall<crate::v1::RestoreServingStateResponse> {
    self.unary("/docent.v1.Docent/RestoreServingState", request.into_request())
}
#[doc = " Records that a backup is complete, for the cluster's status and metrics.\n"]
pub fn record_backup(&mut self, request: impl IntoRequest<crate::v1::RecordBackupRequest>) -> GrpcCall<crate::v1::RecordBackupResponse> {
    self.unary("/docent.v1.Docent/RecordBackup", request.into_request())
}
}
