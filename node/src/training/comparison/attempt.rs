//! The driver's steps in one attempt of a comparison, which judges one candidate.

use super::loaded_candidate::{LoadedCandidate, group_into_products};
use super::snapshot_reads::{LikesInPeriod, RequestHistory, TestUser};
use super::store::{CandidateResults, ComparisonStore, PartialComparison};
use super::test_set::{TestSet, TestSetBuilder, stored_version};
use super::worker_client::WorkerClient;
use crate::internal_error;
use crate::models::part_store::{PartStore, part_file_name};
use crate::models::scratch_space::DiskScratchSpace;
use crate::models::staging::possible_holders;
use crate::training::input_planner::PlannedInput;
use crate::training::item_copies::{PinnedItemsLocation, download_items};
use crate::training::snapshot::virtual_worker_slots;
use docent_feedback::test_requests::{RequestSubject, TestRequest};
use docent_gateway::Gateway;
use docent_index::{IndexSettings, SearchEngineKind};
use docent_placement::SlotHasher;
use docent_proto::internal::comparison::{ComparisonAction, HistoryRequest};
use docent_proto::internal::coordinator::TrainedModel;
use docent_rpc::PeerClient;
use docent_runtime::{BlockingExecutor, Clock, Deadline};
use docent_serving::algorithm::{PartBytes, ServableAlgorithm, ShardItems};
use docent_serving::models::LoadedModel;
use docent_serving::slot_set::SlotSet;
use docent_shard::items::state_machine::scan_items;
use docent_train::NodeMemory;
use docent_train::memory::format_bytes;
use docent_types::anonymity::{NO_ANONYMITY_THRESHOLD, SimilarityEvidence};
use docent_types::comparison::{
    Candidate, CandidateList, CandidateModel, ComparedList, ComparedUser, Comparison, ComparisonProgress,
    ComparisonReport, FigureKey, LikeKind,
};
use docent_types::item::ItemState;
use docent_types::metadata::{ModelPart, ProgressSample, TrainingJob};
use docent_types::quality::left_out_users::LEFT_OUT_USERS_METRIC;
use docent_types::schema::Schema;
use docent_types::{Error, ErrorKind, NodeId, Result};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The number of users whose histories are fetched together.
const USERS_PER_BATCH: usize = 32;
/// Timeout for copying the items of one virtual worker.
const ITEM_COPY_TIMEOUT: Duration = Duration::from_secs(300);
/// A model's parts and the index that is built from them take at most about this many times the size of the parts.
const LOADED_BYTES_PER_PART_BYTE: u64 = 3;
/// The figure whose lists are kept for each user.
const KEPT_FIGURE: FigureKey = FigureKey { list: ComparedList::Recommendations, likes: LikeKind::Discoveries };

/// What a driver needs to load and search a model by itself.
pub struct ComparisonDependencies {
    pub node: NodeId,
    pub hasher: SlotHasher,
    pub peer_client: Arc<dyn PeerClient>,
    pub part_store: Arc<PartStore>,
    pub clock: Arc<dyn Clock>,
    pub store: Arc<ComparisonStore>,
    pub algorithms: Vec<&'static dyn ServableAlgorithm>,
    /// The setting `serving.engine`.
    pub engine: SearchEngineKind,
    pub index_settings: IndexSettings,
    /// The setting `serving.disabled_scoring`.
    pub disabled_scoring: Vec<String>,
    pub scratch: Arc<DiskScratchSpace>,
    pub memory: Arc<dyn NodeMemory>,
    pub threads: BlockingExecutor,
}

/// The files of a candidate's model.
struct CandidateFiles<'a> {
    algorithm: &'a str,
    parts: &'a [ModelPart],
    global: &'a ModelPart,
    similarity_evidence: SimilarityEvidence,
}

/// One attempt of a comparison's job.
pub(in crate::training) struct ComparisonAttempt<'a> {
    pub(in crate::training) dependencies: &'a Arc<ComparisonDependencies>,
    /// The gateway of the job's collection.
    pub(in crate::training) gateway: &'a Gateway,
    pub(in crate::training) job: &'a TrainingJob,
    pub(in crate::training) comparison: &'a Comparison,
    /// The collection's schema when the job was queued.
    pub(in crate::training) base_schema: Arc<Schema>,
    pub(in crate::training) input: &'a PlannedInput,
    pub(in crate::training) progress: mpsc::Sender<ProgressSample>,
    pub(in crate::training) cancel: CancellationToken,
}

impl ComparisonAttempt<'_> {
    /// Hides the held-out events from the workers. Returns the attempt's outcome if there is nothing to train: the
    /// candidate is a stored version, or the results of the earlier ones are lost and the comparison starts again.
    pub(in crate::training) async fn prepare(&self) -> Result<Option<ComparisonProgress>> {
        let earlier_count = self.comparison.current as usize;
        let usable = self.store().partial(self.job.id).filter(|partial| {
            partial.snapshot_hash == self.input.snapshot_hash && partial.results.len() >= earlier_count
        });
        let test_set = match usable {
            Some(partial) => partial.test_set,
            None if earlier_count > 0 => return Ok(Some(ComparisonProgress::Next(0))),
            None => self.build_test_set().await?,
        };
        for node in self.input.assignment.nodes() {
            self.workers().call::<()>(node, ComparisonAction::SetSplit(test_set.split.clone())).await?;
        }

        let CandidateModel::Stored(version) = self.candidate()?.model else { return Ok(None) };
        let collection = self.gateway.collection();
        let model = stored_version(&collection, version, &self.base_schema)?;
        let files = CandidateFiles {
            algorithm: &model.settings.algorithm.name,
            parts: &model.parts,
            global: &model.global,
            similarity_evidence: collection.similarity_evidence(version),
        };
        self.judge(files, Vec::new()).await.map(Some)
    }

    /// Judges the model that the attempt has trained with `algorithm`.
    pub(in crate::training) async fn judge_trained(
        &self,
        algorithm: &str,
        model: &TrainedModel,
    ) -> Result<ComparisonProgress> {
        let mut warnings = Vec::new();
        if let Some(count) = model.metrics.get(LEFT_OUT_USERS_METRIC) {
            let name = &self.candidate()?.name;
            warnings.push(format!("{name} was trained without {count} users, for whom the memory was too small"));
        }
        let mut similarity_evidence = SimilarityEvidence::All;
        if self.base_schema.anonymity_threshold > NO_ANONYMITY_THRESHOLD {
            similarity_evidence = SimilarityEvidence::FrequentPairsAndContent;
        }
        let files = CandidateFiles { algorithm, parts: &model.parts, global: &model.global, similarity_evidence };
        self.judge(files, warnings).await
    }

    fn store(&self) -> &ComparisonStore {
        &self.dependencies.store
    }

    fn workers(&self) -> WorkerClient<'_> {
        WorkerClient { peer_client: &*self.dependencies.peer_client, job: self.job, assignment: &self.input.assignment }
    }

    fn candidate(&self) -> Result<&Candidate> {
        self.comparison.current_candidate().ok_or_else(|| internal_error("the comparison has no candidate left"))
    }

    /// Fails once the attempt has been cancelled. Every step passes here, so a cancelled one keeps nothing.
    async fn run_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
        let result = self.dependencies.threads.run_blocking(work).await.map_err(internal_error)?;
        if self.cancel.is_cancelled() {
            return Err(cancelled_error());
        }
        result
    }

    async fn build_test_set(&self) -> Result<Arc<TestSet>> {
        let builder = TestSetBuilder {
            workers: self.workers(),
            comparison: self.comparison,
            collection: &self.gateway.collection(),
            schema: &self.base_schema,
        };
        let test_set = Arc::new(self.cancel.run_until_cancelled(builder.build()).await.ok_or_else(cancelled_error)??);
        let snapshot_hash = self.input.snapshot_hash;
        let partial = PartialComparison { snapshot_hash, test_set: test_set.clone(), results: Vec::new() };
        self.store().set_partial(self.job.id, partial);
        Ok(test_set)
    }

    async fn judge(&self, files: CandidateFiles<'_>, warnings: Vec<String>) -> Result<ComparisonProgress> {
        let partial = self.store().partial(self.job.id);
        let mut partial = partial.ok_or_else(cancelled_error)?;
        self.report_progress(0, 1);
        let loaded = Arc::new(self.load(files, &partial.test_set).await?);
        let results = CandidateResults { warnings, ..self.make_lists(loaded, &partial.test_set).await? };

        // An earlier attempt may have judged this candidate without being able to report it.
        partial.results.truncate(self.comparison.current as usize);
        partial.results.push(Arc::new(results));
        if partial.results.len() < self.comparison.candidates.len() {
            self.store().set_partial(self.job.id, partial);
            return Ok(ComparisonProgress::Next(self.comparison.current + 1));
        }
        let report = build_report(self.comparison, &partial);
        let users = self.run_blocking(move || Ok(compared_users(&partial))).await?;
        self.store().keep_lists(self.job.id, self.job.epoch, users, self.dependencies.clock.monotonic());
        Ok(ComparisonProgress::Finished(report))
    }

    /// Reports the making of lists as one more step after those of the training.
    fn report_progress(&self, done: u32, total: u32) {
        let collection = self.gateway.collection();
        let Some(job) = collection.jobs.get(&self.job.id) else { return };
        let mut progress = job.progress.clone().unwrap_or_default();
        let activity = "making the test users' lists";
        if progress.activity != activity {
            progress.steps += 1;
        }
        progress.step = progress.steps;
        progress.phase = "evaluate".to_owned();
        progress.activity = activity.to_owned();
        progress.epoch = done;
        progress.epochs = total;
        progress.remaining_seconds = None;
        drop(self.progress.try_send(ProgressSample { progress, ..ProgressSample::default() }));
    }

    async fn load(&self, files: CandidateFiles<'_>, test_set: &TestSet) -> Result<LoadedCandidate> {
        let items = self.read_items().await?;
        self.check_memory(&files)?;
        let global = self.fetch_part(files.global).await?;
        let mut parts = Vec::new();
        for part in files.parts {
            parts.push(PartBytes { name: part_file_name(&part.hash), bytes: self.fetch_part(part).await? });
        }

        let dependencies = self.dependencies.clone();
        let algorithm = files.algorithm.to_owned();
        let similarity_evidence = files.similarity_evidence;
        let ignored_items = test_set.ignored_items.clone();
        let build = move || {
            let model = LoadedModel::load(&dependencies.algorithms, &algorithm, 0, &global)?.model;
            let shard_items = ShardItems {
                slots: SlotSet::ALL,
                engine: dependencies.engine,
                settings: &dependencies.index_settings,
                scratch: Some(&*dependencies.scratch),
                disabled_scoring: &dependencies.disabled_scoring,
                for_each_item: &|visit| {
                    items.iter().for_each(visit);
                    Ok(())
                },
            };
            LoadedCandidate::build(model, parts, &shard_items, similarity_evidence, ignored_items)
        };
        let mut loaded = self.run_blocking(build).await?;

        let count_likes = |virtual_worker| ComparisonAction::CountLikes { virtual_worker };
        let counts: Vec<Vec<LikesInPeriod>> = self.workers().call_virtual_workers(&count_likes).await?;
        let cut_ms = test_set.split.cut_ms;
        let set_counts = move || {
            loaded.set_live_counts(counts.into_iter().flatten(), cut_ms);
            Ok(loaded)
        };
        self.run_blocking(set_counts).await
    }

    fn check_memory(&self, files: &CandidateFiles<'_>) -> Result<()> {
        let part_bytes: u64 = files.parts.iter().chain([files.global]).map(|part| part.bytes).sum();
        let needed_bytes = LOADED_BYTES_PER_PART_BYTE * part_bytes;
        let budget = self.dependencies.memory.budget();
        let Some(budget) = budget.filter(|budget| budget.bytes < needed_bytes) else { return Ok(()) };
        let message = format!(
            "node {} needs about {} to load candidate {}, but a job may use {} there; add memory, or compare smaller \
             models",
            self.dependencies.node,
            format_bytes(needed_bytes),
            self.candidate()?.name,
            format_bytes(budget.bytes)
        );
        Err(Error::invalid("candidates", message))
    }

    async fn fetch_part(&self, part: &ModelPart) -> Result<Vec<u8>> {
        let holders = possible_holders(&self.gateway.newest_metadata(), part);
        self.dependencies.part_store.fetch(&part.hash, part.bytes, &holders, &*self.dependencies.peer_client).await
    }

    /// Returns all items of the training snapshot, with products in place of their variants.
    async fn read_items(&self) -> Result<Vec<ItemState>> {
        let mut items = Vec::new();
        for (virtual_worker, node) in (0..).zip(&self.input.item_sources) {
            let source = PinnedItemsLocation { virtual_worker, node: NodeId(*node) };
            let deadline = Deadline::after(ITEM_COPY_TIMEOUT);
            let copy =
                download_items(&*self.dependencies.peer_client, self.job.id, self.job.epoch, source, deadline).await?;
            let decode = move || {
                scan_items(&copy, virtual_worker_slots(virtual_worker), &mut |state| {
                    items.push(state);
                    Ok(ControlFlow::Continue(()))
                })?;
                Ok(items)
            };
            items = self.run_blocking(decode).await?;
        }
        let Some(attribute) = self.base_schema.product_attribute.clone() else { return Ok(items) };
        let hasher = self.dependencies.hasher;
        self.run_blocking(move || Ok(group_into_products(items, &attribute, hasher))).await
    }

    /// Makes the lists on one thread, so that the node's other processors remain for serving.
    async fn make_lists(&self, loaded: Arc<LoadedCandidate>, test_set: &Arc<TestSet>) -> Result<CandidateResults> {
        let mut results = CandidateResults::default();
        let mut reported_at = self.dependencies.clock.monotonic();
        for (virtual_worker, users) in (0u16..).zip(&test_set.users) {
            let node = self.input.assignment.users[usize::from(virtual_worker)];
            for (batch_index, batch) in users.chunks(USERS_PER_BATCH).enumerate() {
                let action = ComparisonAction::ReadHistories { virtual_worker, histories: history_requests(batch) };
                let histories: Vec<RequestHistory> = self.workers().call(node, action).await?;
                let start = batch_index * USERS_PER_BATCH;
                let range = start..start + batch.len();
                let loaded = loaded.clone();
                let test_set = test_set.clone();
                let work = move || {
                    judge_users(&loaded, &test_set.users[usize::from(virtual_worker)][range], histories, &mut results)?;
                    Ok(results)
                };
                results = self.run_blocking(work).await?;
            }
            // Each report is an entry in the coordinators' log.
            if self.dependencies.clock.monotonic() >= reported_at + Duration::from_secs(1) {
                self.report_progress(u32::from(virtual_worker) + 1, test_set.users.len() as u32);
                reported_at = self.dependencies.clock.monotonic();
            }
        }
        Ok(results)
    }
}

fn cancelled_error() -> Error {
    Error::new(ErrorKind::Unavailable, "the job was cancelled")
}

/// Names the history of each request that is about a user, in the order of the users and of their requests.
fn history_requests(users: &[TestUser]) -> Vec<HistoryRequest> {
    let mut histories = Vec::new();
    for user in users {
        for request in &user.requests {
            if let RequestSubject::User { held_out_until_ms, .. } = request.subject {
                let user_id = user.user_id.clone();
                histories.push(HistoryRequest { user_id, time_ms: request.time_ms, held_out_until_ms });
            }
        }
    }
    histories
}

/// Adds the users' results. `histories` are the responses to their [`history_requests`].
fn judge_users(
    candidate: &LoadedCandidate,
    users: &[TestUser],
    histories: Vec<RequestHistory>,
    results: &mut CandidateResults,
) -> Result<()> {
    let mut histories = histories.into_iter();
    for request in users.iter().flat_map(|user| &user.requests) {
        let history = match request.subject {
            RequestSubject::User { .. } => histories.next().ok_or_else(|| internal_error("a history is missing"))?,
            RequestSubject::Item(_) => RequestHistory::default(),
        };
        for (key, list) in candidate.judge(request, history)? {
            results.ndcgs.entry(key).or_default().push(list.ndcg);
            if key == KEPT_FIGURE {
                results.lists.push(list);
            }
        }
    }
    Ok(())
}

fn build_report(comparison: &Comparison, partial: &PartialComparison) -> ComparisonReport {
    let mut warnings = partial.test_set.warnings.clone();
    let baseline = &partial.results[0];
    for (index, results) in (0..).zip(&partial.results) {
        warnings.extend(results.warnings.iter().cloned());
        if index > 0 && results.ndcgs == baseline.ndcgs && results.lists == baseline.lists {
            warnings.push(format!(
                "{} has the same lists as {}, so its changes had no effect",
                comparison.name_of(index),
                comparison.name_of(0)
            ));
        }
    }
    let ndcgs = Vec::from_iter(partial.results.iter().map(|results| results.ndcgs.clone()));
    ComparisonReport::new(&ndcgs, partial.test_set.split.cut_ms, warnings)
}

/// Returns the users who have the [`KEPT_FIGURE`], those whose lists changed most first.
fn compared_users(partial: &PartialComparison) -> Vec<ComparedUser> {
    let is_kept =
        |request: &&TestRequest| request.list == KEPT_FIGURE.list && !request.wanted(KEPT_FIGURE.likes).is_empty();
    let mut users = Vec::new();
    for user in partial.test_set.users.iter().flatten() {
        let Some(request) = user.requests.iter().find(is_kept) else { continue };
        let lists: Vec<CandidateList> =
            partial.results.iter().filter_map(|results| results.lists.get(users.len()).cloned()).collect();
        users.push(ComparedUser::new(user.user_id.clone(), request.wanted(KEPT_FIGURE.likes).to_vec(), lists));
    }
    users.sort_by(|a, b| b.change.total_cmp(&a.change).then(b.ndcg_spread().total_cmp(&a.ndcg_spread())));
    users
}
