//! The worker's side of a composite model. Each run's channel is trained by its own algorithm, and its parts are
//! retained in the job state. The session of the last run combines them and runs the composite model's own phases.

mod ease;
mod imported_ranker;
mod imported_vectors;
mod incremental;
mod list_evaluation;
mod order_sample;
mod rating_sample;
mod recent_likes;
mod sequence;
mod similarity_evaluation;
mod similarity_training;
mod unliked_items;

use super::catalog_sample::TrainingAttributeTypes;
use super::evaluation::CompositeRanker;
use super::example_export::{self, ExampleExport};
use super::kept_candidates::CandidatesByUser;
use super::like_log::{self, ByVirtualWorker, LikeLog, LikeLogs};
use super::message::{CompositeBlob, CompositeRequest, StatisticsReport, chief_worker};
use super::owner_index::{OwnerCall, OwnerIndex, OwnerIndexInput};
use super::owners::RemoteOwners;
use super::replay::{BLEND_USERS_PER_VIRTUAL_WORKER, PRUNED_BLEND_USERS_PER_VIRTUAL_WORKER, ReplayOutput, Replayer};
use super::retained::{AssembledPart, RetainedParts, RetainingPartSink};
use super::retained_bytes::RetainedBytes;
use super::reused_choices::ReusedChoices;
use super::shown_lists::ShownListSample;
use super::spilled_examples::ExampleSpiller;
use super::statistics::{ContextLikes, ItemSummary, fit_statistics};
use crate::channels::ease::EaseChannel;
use crate::channels::graph::GraphChannel;
use crate::channels::imported::channel::ImportedChannel;
use crate::channels::popular::PopularChannel;
use crate::channels::sequence::SequenceChannel;
use crate::channels::vectors::VectorChannel;
use crate::channels::{CatalogStatistics, Channel, SearchLimits};
use crate::composite::preset::RetrievalOptions;
use crate::composite::{CompositeGlobal, CompositePreset, ModelParameters};
use crate::part::{ChannelSections, GlobalPart, ItemActivity, PartFormatError, VectorPart, decode_exact};
use crate::ranker::best_sellers::BestSellers;
use crate::ranker::blend::{fit_blend, has_ease, initial_blend};
use crate::ranker::learned::{LearnedRankerOptions, fit_ranker};
use crate::ranker::rating_weight::RatingPrior;
use crate::ranker::{ModelRanker, RankerKind, ReplayedUser, SplitBoundaries};
use crate::windows::{self, DailyLikes};
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::parallel;
use docent_placement::hash::fingerprint;
use docent_train::algorithm::{EvaluationRanker, WorkerTrainer};
use docent_train::blob::BlobContent;
use docent_train::message::{AlgorithmMessage, EncodedMessage, MatrixSide, PartialSums};
use docent_train::shuffle::ItemSide;
use docent_train::worker::{ItemNumbering, PartWriter, PublishedOutput, TrainingSession, VirtualWorkerStates};
use docent_train::{TrainError, TrainResponse, VIRTUAL_WORKERS, wire};
use docent_types::quality::scoring::OMITTED_ITEMS;
use docent_types::scratch::ScratchSpace;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use similarity_training::complete_similarity_section;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;

/// The number of blobs that a worker pulls concurrently.
const MAX_CONCURRENT_PULLS: usize = 4;

/// The results of a session's phases.
#[derive(Default)]
struct PhaseResults {
    blobs: BTreeMap<CompositeBlob, RetainedBytes>,
    /// This worker's likes by context, until those of frequent features have been selected.
    context_likes: Option<Arc<ContextLikes>>,
    /// The shown lists of this worker's users, until the ranker has been fitted.
    shown_lists: Arc<ShownListSample>,
    /// The parts of this owner's virtual workers.
    parts: BTreeMap<u16, AssembledPart>,
    /// The version that is being evaluated.
    model: Option<Arc<ModelParameters>>,
    index: Option<Arc<OwnerIndex>>,
    cross_fitted_rankers: Option<[ModelRanker; 2]>,
    /// The replay's candidates, until the evaluation takes them.
    kept_candidates: CandidatesByUser,
    /// The pages of examples of each virtual worker, if the job keeps them.
    example_pages: BTreeMap<u16, Vec<RetainedBytes>>,
}

/// Encodes one blob for each virtual worker, with the values of its items. May block.
fn encode_item_blobs<T: Serialize>(
    scratch: &dyn ScratchSpace,
    blob: fn(u16) -> CompositeBlob,
    mut values: ByVirtualWorker<T>,
) -> BTreeMap<CompositeBlob, RetainedBytes> {
    let mut blobs = BTreeMap::new();
    for virtual_worker in 0..VIRTUAL_WORKERS {
        let encoded = wire::encode(&values.remove(&virtual_worker).unwrap_or_default());
        blobs.insert(blob(virtual_worker), RetainedBytes::spill(scratch, encoded.into()));
    }
    blobs
}

/// One worker's state during one run of a composite model.
pub(in crate::composite) struct CompositeWorker {
    preset: CompositePreset,
    session: Arc<TrainingSession>,
    /// `None` for a model that uses only ids, and therefore has no catalog statistics.
    options: Option<Arc<LearnedRankerOptions>>,
    /// The trainer of this run's channel.
    channel: Arc<dyn WorkerTrainer>,
    retained: Arc<RetainedParts>,
    results: Arc<Mutex<PhaseResults>>,
}

fn too_early() -> TrainError {
    TrainError::out_of_order("run a phase of a composite model", "an earlier phase has not run yet")
}

impl CompositeWorker {
    pub(in crate::composite) fn new(
        preset: CompositePreset,
        channel: Arc<dyn WorkerTrainer>,
        session: Arc<TrainingSession>,
    ) -> Result<Self, TrainError> {
        let options = preset.learned_options(&session.request.algorithm)?.map(Arc::new);
        let retained = session.shared_job_state()?;
        Ok(Self { preset, session, options, channel, retained, results: Arc::default() })
    }

    fn serve(&self, blob: CompositeBlob, bytes: Vec<u8>) {
        self.results.lock().blobs.insert(blob, bytes.into());
    }

    /// Returns a blob that an earlier phase has built.
    async fn load_blob(&self, blob: CompositeBlob) -> Result<Bytes, TrainError> {
        let retained = self.results.lock().blobs.get(&blob).cloned().ok_or_else(too_early)?;
        match retained {
            RetainedBytes::InMemory(bytes) => Ok(bytes),
            in_file => self.session.compute(move || in_file.load()).await?,
        }
    }

    /// Pulls a blob and decodes it on the compute thread.
    async fn pull<T: DeserializeOwned + Send + 'static>(
        &self,
        node: u64,
        blob: CompositeBlob,
    ) -> Result<T, TrainError> {
        let bytes = self.session.pull(node, blob).await?;
        let decoded = self.session.compute(move || decode_exact(&bytes)).await?;
        decoded.map_err(|error| TrainError::Malformed { node, reason: error.to_string() })
    }

    /// Pulls one blob per virtual worker from its node in `nodes`. The results are in the order of the virtual workers.
    async fn gather<T: DeserializeOwned + Send + 'static>(
        &self,
        nodes: &[u64],
        blob: fn(u16) -> CompositeBlob,
    ) -> Result<Vec<T>, TrainError> {
        let pulls = stream::iter(0..VIRTUAL_WORKERS)
            .map(|virtual_worker: u16| self.pull(nodes[usize::from(virtual_worker)], blob(virtual_worker)));
        pulls.buffered(MAX_CONCURRENT_PULLS).try_collect().await
    }

    /// Pulls `blob` from every user worker and sums the counts.
    async fn sum_context_likes(&self, blob: CompositeBlob) -> Result<ContextLikes, TrainError> {
        let mut sum = ContextLikes::default();
        for node in self.session.request.assignment.user_nodes() {
            let likes = self.pull(node, blob).await?;
            sum = self.session.compute(move || sum.merge(likes)).await?;
        }
        Ok(sum)
    }

    /// Returns true if a window feature needs the items' likes by day.
    fn needs_daily_likes(&self) -> Result<bool, TrainError> {
        Ok(self.options.is_some() && windows::has_item_features(&self.session.item_input()?.schema().features))
    }

    /// Returns the time from which a replay needs the time of every like, or `None` if it has no live counts.
    fn replay_start_ms(&self) -> Option<i64> {
        self.session.time_cut().filter(|_| self.options.is_some()).map(|cut| cut.replay_from_ms)
    }

    /// Returns true if this run fits a learned ranker.
    fn replays_shown_lists(&self) -> bool {
        let request = &self.session.request;
        self.options.is_some() && request.hold_out.is_some() && !request.is_incremental()
    }

    /// Samples the shown lists for the replay, and tells the owners which items they have.
    async fn sample_shown_lists(&self) -> Result<(), TrainError> {
        let users = self.session.users()?;
        let input = self.session.user_input()?;
        let results = self.results.clone();
        let work = move || {
            let sample = ShownListSample::read(&users.side, &*input)?;
            let items = wire::encode(&sample.item_fingerprints());
            let mut results = results.lock();
            results.blobs.insert(CompositeBlob::ShownItems, items.into());
            results.shown_lists = Arc::new(sample);
            Ok::<(), TrainError>(())
        };
        self.session.compute(work).await?
    }

    /// Returns the ascending fingerprints of the items in the shown lists of all user workers.
    async fn pull_shown_items(&self) -> Result<Vec<u64>, TrainError> {
        let mut all = BTreeSet::new();
        if self.replays_shown_lists() {
            for node in self.session.request.assignment.user_nodes() {
                let mut items: BTreeSet<u64> = self.pull(node, CompositeBlob::ShownItems).await?;
                all.append(&mut items);
            }
        }
        Ok(all.into_iter().collect())
    }

    /// Counts this worker's likes by context feature and by item.
    async fn count_likes(&self) -> Result<(), TrainError> {
        let Some(options) = self.options.clone() else { return Ok(()) };
        if self.replays_shown_lists() {
            self.sample_shown_lists().await?;
        }
        let users = self.session.users()?;
        let needs_daily_likes = self.needs_daily_likes()?;
        let replay_start_ms = self.replay_start_ms();
        let event_types = self.pull_event_types().await?;
        let results = self.results.clone();
        let scratch = self.session.scratch_space();
        let work = move || {
            let repeaters = like_log::count_repeaters(&users.side.timelines);
            let mut blobs = encode_item_blobs(&*scratch, CompositeBlob::Repeaters, repeaters);
            if let Some(start_ms) = replay_start_ms {
                let (items, catalog) = like_log::log_likes(&users.side.timelines, &event_types, start_ms);
                blobs.extend(encode_item_blobs(&*scratch, CompositeBlob::ItemLikes, items));
                blobs.insert(CompositeBlob::CatalogLikes, wire::encode(&catalog).into());
            }
            results.lock().blobs.extend(blobs);
            if needs_daily_likes {
                let mut days = windows::count_daily_likes(&users.side.timelines);
                for virtual_worker in 0..VIRTUAL_WORKERS {
                    let encoded = wire::encode(&days.remove(&virtual_worker).unwrap_or_default());
                    results.lock().blobs.insert(CompositeBlob::DailyLikes(virtual_worker), encoded.into());
                }
            }
            let likes = ContextLikes::count(&users.side, &options);
            let user_counts = wire::encode(&ContextLikes { counts: likes.counts.without_likes(), ..likes });
            let mut results = results.lock();
            results.blobs.insert(CompositeBlob::ContextUserCounts, user_counts.into());
            results.context_likes = Some(Arc::new(likes));
        };
        self.session.compute(work).await
    }

    /// Serves the likes under the context features that enough users share. Those under a rare feature would reveal one
    /// person's history, so they stay on this worker.
    async fn share_context_likes(&self) -> Result<(), TrainError> {
        if self.options.is_none() {
            return Ok(());
        }
        let all_users = self.sum_context_likes(CompositeBlob::ContextUserCounts).await?;
        let local = self.results.lock().context_likes.clone().ok_or_else(too_early)?;
        let work =
            move || wire::encode(&ContextLikes { counts: local.counts.select_frequent(&all_users.counts), ..*local });
        self.serve(CompositeBlob::ContextLikes, self.session.compute(work).await?);
        self.results.lock().context_likes = None;
        Ok(())
    }

    /// Returns the daily likes of this owner's items, summed over all user workers.
    async fn sum_daily_likes(&self, side: &ItemSide) -> Result<DailyLikes, TrainError> {
        let mut sum = DailyLikes::new();
        for node in self.session.request.assignment.user_nodes() {
            for (virtual_worker, _) in &side.virtual_workers {
                let days = self.pull(node, CompositeBlob::DailyLikes(*virtual_worker)).await?;
                sum = self.session.compute(move || windows::merge_daily_likes(sum, days)).await?;
            }
        }
        Ok(sum)
    }

    /// Pulls a value for each of this owner's items from every user worker, and combines them by item fingerprint.
    async fn sum_over_users<T: Default + DeserializeOwned + Send + 'static>(
        &self,
        side: &ItemSide,
        blob: fn(u16) -> CompositeBlob,
        add: fn(&mut T, &T),
    ) -> Result<HashMap<u64, T>, TrainError> {
        let mut sums: HashMap<u64, T> = HashMap::new();
        for node in self.session.request.assignment.user_nodes() {
            for (virtual_worker, _) in &side.virtual_workers {
                let values: Vec<(u64, T)> = self.pull(node, blob(*virtual_worker)).await?;
                let work = move || {
                    for (fingerprint, value) in values {
                        add(sums.entry(fingerprint).or_default(), &value);
                    }
                    sums
                };
                sums = self.session.compute(work).await?;
            }
        }
        Ok(sums)
    }

    /// Returns the times of the likes of this owner's items, or `None` if the replay has no live counts.
    async fn pull_like_logs(&self, side: &ItemSide) -> Result<Option<LikeLogs>, TrainError> {
        let Some(start_ms) = self.replay_start_ms() else { return Ok(None) };
        let items = self.sum_over_users(side, CompositeBlob::ItemLikes, LikeLog::merge).await?;
        let mut catalog = LikeLog::default();
        for node in self.session.request.assignment.user_nodes() {
            catalog.merge(&self.pull(node, CompositeBlob::CatalogLikes).await?);
        }
        self.session.compute(move || Some(LikeLogs::new(start_ms, items, &catalog))).await
    }

    /// Combines the channels' parts with the items' activity, and summarizes the items for the chief worker.
    async fn assemble_parts(&self) -> Result<(), TrainError> {
        let side = self.session.items()?;
        let input = self.session.item_input()?;
        let days = if self.needs_daily_likes()? { self.sum_daily_likes(&side).await? } else { DailyLikes::new() };
        let mut repeater_counts = HashMap::new();
        if self.options.is_some() {
            let add = |sum: &mut u32, count: &u32| *sum = sum.saturating_add(*count);
            repeater_counts = self.sum_over_users(&side, CompositeBlob::Repeaters, add).await?;
        }
        let mut channel_names: Vec<&str> = self.preset.trained_channels().map(|channel| channel.name()).collect();
        if let Some(source) = self.vector_source() {
            self.retain_imported_parts(source, &side).await?;
            channel_names.push(ImportedChannel.name());
        }
        // An incremental job keeps its parent's ranker and vocabulary.
        let is_incremental = self.session.request.is_incremental();
        let is_replayed = self.session.request.hold_out.is_some() && !is_incremental;
        let has_statistics = self.options.is_some() && !is_incremental;
        let sample = self.pull_catalog_sample().await?;
        let retained = self.retained.clone();
        let scratch = self.session.scratch_space();
        let threads = self.session.threads();

        let work = move || {
            let schema = input.schema();
            let types = TrainingAttributeTypes::infer(&schema.attributes.items, &sample);
            parallel::map(threads, side.virtual_workers.clone(), |(virtual_worker, rows): (u16, Range<usize>)| {
                let ids = side.items[rows].iter().map(|(_, id)| id);
                let repeaters =
                    ids.clone().map(|id| repeater_counts.get(&fingerprint(id)).copied().unwrap_or(0)).collect();
                let activity: Vec<ItemActivity> =
                    ids.map(|id| windows::item_activity(&days, id, &schema.features, is_replayed)).collect();
                let mut channels = Vec::with_capacity(channel_names.len());
                for &name in &channel_names {
                    let section = match retained.parts.lock().get(&(virtual_worker, name)) {
                        Some(trained) => trained.clone(),
                        None if name == SequenceChannel.name() => RetainedBytes::InMemory(Bytes::new()),
                        None => return Err(too_early()),
                    };
                    channels.push((name, section));
                }
                let mut summary = Vec::new();
                if has_statistics {
                    let vectors = retained.parts.lock().get(&(virtual_worker, VectorChannel.name())).cloned();
                    let rows = VectorPart::decode(&vectors.ok_or_else(too_early)?.load()?)?;
                    summary = wire::encode(&ItemSummary::new(&*input, virtual_worker, &rows, &activity, &types)?);
                }
                let summary = RetainedBytes::spill(&*scratch, summary.into());
                Ok::<_, TrainError>((virtual_worker, AssembledPart { channels, activity, repeaters }, summary))
            })
        };
        for assembled in self.session.compute(work).await? {
            let (virtual_worker, part, summary) = assembled?;
            self.results.lock().blobs.insert(CompositeBlob::ItemSummary(virtual_worker), summary);
            self.results.lock().parts.insert(virtual_worker, part);
        }
        self.retained.parts.lock().clear();
        Ok(())
    }

    /// Fits the catalog statistics and encodes the global part.
    async fn build_global_part(
        &self,
        mut sections: ChannelSections,
        ranker: Option<ModelRanker>,
        item_count: u64,
    ) -> Result<TrainResponse, TrainError> {
        let session = &self.session;
        let settings = &session.request.algorithm;
        let mut search_limits =
            SearchLimits::new(RetrievalOptions::read(settings)?.search_items_max, item_count as usize);
        let mut metrics = BTreeMap::new();
        let ease = match &ranker {
            None => self.try_ease(item_count).await?,
            Some(ModelRanker::Blend(blend, _)) if has_ease(blend) => Some(self.refit_ease(&mut metrics).await?),
            Some(_) => None,
        };
        if let Some(section) = ease {
            sections.insert(EaseChannel.name(), section);
        }
        let is_evaluated = ranker.is_none();
        let ranker = match (ranker, self.preset.ranker) {
            (Some(fitted), _) => fitted,
            (None, RankerKind::Learned) => ModelRanker::Learned(Box::default()),
            (None, RankerKind::Blend) => ModelRanker::from_blend(initial_blend(&[], settings)?),
        };

        if let Some(source) = self.vector_source() {
            sections.insert(ImportedChannel.name(), self.imported_section(source).await?);
        }

        let mut statistics = CatalogStatistics::default();
        if let Some(options) = self.options.clone() {
            let summaries: Vec<ItemSummary> =
                self.gather(&session.request.assignment.items, CompositeBlob::ItemSummary).await?;
            search_limits = search_limits.for_catalog(summaries.iter().map(ItemSummary::item_count).sum());
            let omitted_count: usize = summaries.iter().map(ItemSummary::omitted_item_count).sum();
            let context_likes = self.sum_context_likes(CompositeBlob::ContextLikes).await?;
            let schema = session.item_input()?.schema();
            let catalog = self.encode_catalog_at_training(&mut metrics).await?;
            sections.insert(GraphChannel.name(), catalog.into());
            let sample = self.pull_catalog_sample().await?;
            let learned = self.learn_similarity_parameters(&ranker, &mut metrics).await?;
            let fit = move || {
                let types = TrainingAttributeTypes::infer(&schema.attributes.items, &sample);
                complete_similarity_section(&mut sections, &sample, &types.all, learned, is_evaluated)?;
                let fitted = fit_statistics(summaries, context_likes, &schema, types, &options, search_limits);
                Ok::<_, TrainError>((sections, fitted))
            };
            let term_priors;
            let statistics_metrics;
            (sections, (statistics, term_priors, statistics_metrics)) = session.compute(fit).await??;
            metrics.extend(statistics_metrics);
            if omitted_count > 0 {
                metrics.insert(OMITTED_ITEMS.to_owned(), omitted_count as f64);
            }
            sections.insert(PopularChannel.name(), wire::encode(&term_priors).into());
        }
        let ratings = self.fit_rating_model().await?;
        let preset = self.preset;
        let encode = move || {
            let mut global = CompositeGlobal::new(&preset, statistics, search_limits, &ranker, &sections)?;
            if let Some(ratings) = ratings {
                global.set_ratings(ratings, ranker.terms().rating_weight);
            }
            global.encode()
        };
        let encoded = session.compute(encode).await?.map_err(PartFormatError::into_diverged)?;
        self.serve(CompositeBlob::Global, encoded);
        Ok(TrainResponse::Algorithm(StatisticsReport(metrics).to_encoded()))
    }

    /// Loads the global part of the version that is being evaluated, and indexes this worker's items if it owns any.
    async fn load_version(&self, numbering: ItemNumbering, keeps_parts: bool) -> Result<(), TrainError> {
        let session = &self.session;
        let assignment = &session.request.assignment;
        let global = session.pull(chief_worker(assignment), CompositeBlob::Global).await?;
        let preset = self.preset;
        let model = session.compute(move || ModelParameters::decode(&preset, &global)).await??;
        self.results.lock().model = Some(model.clone());
        if !assignment.items.contains(&session.node()) {
            return Ok(());
        }

        // A job needs most memory while it holds this index.
        session.release_item_adjacency();
        let side = session.items()?;
        let metadata = session.item_input()?;
        let scratch = session.scratch_space();
        let likes = self.pull_like_logs(&side).await?;
        let shown_items = self.pull_shown_items().await?;
        let results = self.results.clone();
        let work = move || {
            // An abandoned copy of this request may have used up the parts. It ran earlier on the same thread.
            if results.lock().index.is_some() {
                return Ok(());
            }
            let parts =
                if keeps_parts { results.lock().parts.clone() } else { std::mem::take(&mut results.lock().parts) };
            if parts.is_empty() {
                return Err(too_early());
            }
            let input = OwnerIndexInput {
                preset,
                model: &model,
                side: &side,
                metadata: &*metadata,
                scratch: &*scratch,
                numbering: &numbering,
                likes: likes.as_ref(),
                shown_items: &shown_items,
            };
            let index = OwnerIndex::build(&input, parts)?;
            results.lock().index = Some(Arc::new(index));
            Ok(())
        };
        session.compute(work).await?
    }

    /// Replays a sample of this worker's users against the owners.
    async fn replay(&self, numbering: &ItemNumbering, reuses_choices: bool) -> Result<(), TrainError> {
        let model = self.results.lock().model.clone().ok_or_else(too_early)?;
        let is_pruned = model.search_limits.is_pruned;
        let user_count = if is_pruned { PRUNED_BLEND_USERS_PER_VIRTUAL_WORKER } else { BLEND_USERS_PER_VIRTUAL_WORKER };
        let users_max = user_count * u32::from(VIRTUAL_WORKERS);
        let shown_lists = self.results.lock().shown_lists.clone();
        let replayer = Arc::new(Replayer {
            preset: self.preset,
            model,
            evaluation: self.session.prepare_evaluation(numbering, users_max).await?,
            input: self.session.user_input()?,
            shown_lists,
            event_types: self.pull_event_types().await?,
            ancillary_items: self.pull_ancillary_items().await?.iter().map(|id| fingerprint(id)).collect(),
            common_cut_ms: self.session.time_cut().map(|cut| cut.cut_ms),
            uses_imported_vectors: self.do_vectors_predate_holdout(),
            options: self.options.clone(),
            reuses_choices,
        });
        for (virtual_worker, rows) in &replayer.evaluation.users.side.virtual_workers {
            let ReplayOutput { users, to_export, kept } =
                replayer.replay_virtual_worker(&self.session, *virtual_worker, rows.clone()).await?;
            self.results.lock().kept_candidates.extend(kept);
            if replayer.keeps_examples() {
                let pages = example_export::store_pages(&self.session, to_export).await?;
                self.results.lock().example_pages.insert(*virtual_worker, pages);
            }
            let scratch = self.session.scratch_space();
            let encode = move || RetainedBytes::spill(&*scratch, wire::encode(&users).into());
            let encoded = self.session.compute(encode).await?;
            self.results.lock().blobs.insert(CompositeBlob::Examples(*virtual_worker), encoded);
            if let Some(cut_ms) = replayer.common_cut_ms {
                let replayer = replayer.clone();
                let rows = rows.clone();
                let sample = self.session.compute(move || wire::encode(&replayer.sample_lists(rows, cut_ms))).await?;
                self.serve(CompositeBlob::ListSample(*virtual_worker), sample);
            }
            self.session.finish_unit_of_work(replayer.evaluation.users.side.virtual_workers.len());
        }
        Ok(())
    }

    /// Pulls the examples of one virtual worker, and moves them to a scratch file if they are large.
    async fn pull_examples(
        &self,
        virtual_worker: u16,
        spiller: ExampleSpiller,
    ) -> Result<Vec<ReplayedUser>, TrainError> {
        let node = self.session.request.assignment.users[usize::from(virtual_worker)];
        let mut users: Vec<ReplayedUser> = self.pull(node, CompositeBlob::Examples(virtual_worker)).await?;
        let scratch = self.session.scratch_space();
        let work = move || {
            spiller.spill(&*scratch, &mut users);
            users
        };
        self.session.compute(work).await
    }

    /// Pulls the examples of all user workers and fits the ranker.
    async fn fit_ranker(&self, reused: Option<ReusedChoices>) -> Result<TrainResponse, TrainError> {
        let spiller = ExampleSpiller::default();
        let pulls = stream::iter(0..VIRTUAL_WORKERS)
            .map(|virtual_worker: u16| self.pull_examples(virtual_worker, spiller.clone()));
        let mut users: Vec<ReplayedUser> = pulls.buffered(MAX_CONCURRENT_PULLS).try_concat().await?;
        let list_sample = self.pull_list_sample().await?;
        if let Some(sample) = list_sample.clone() {
            let work = move || {
                BestSellers::new(&sample.sales).score_requests(&mut users);
                users
            };
            users = self.session.compute(work).await?;
        }
        self.serve(CompositeBlob::SplitBoundaries, wire::encode(&SplitBoundaries::choose(&users)));
        let mut metrics = retrieval_metrics(&users);
        if self.vector_source().is_some() {
            metrics.insert("import.vectors_in_replay".to_owned(), f64::from(self.do_vectors_predate_holdout()));
        }
        let options = self.options.clone();
        let imported = self.fetch_imported_trees().await?;
        let request = self.session.request.clone();
        let threads = self.session.threads();
        let stop = self.session.stop.clone();
        let model = self.results.lock().model.clone().ok_or_else(too_early)?;
        let ratings = model.ratings.as_ref().map(|ratings| RatingPrior {
            popularity_z_score: ratings.popularity_z_score,
            live: request.live_baseline.as_ref().and_then(|live| live.ratings),
        });
        let work = move || match options {
            Some(options) => {
                fit_ranker(users, &options, reused.map(ReusedChoices::for_ranker), imported, ratings, threads, &stop)
            }
            None => fit_blend(&users, &request.algorithm, ratings, threads),
        };
        let outcome = self.session.compute(work).await?;
        spiller.check_reads()?;
        let mut fitted = outcome?;
        fitted.metrics.extend(metrics);
        fitted.metrics.extend(fitted.ranker.term_metrics());
        if let Some(sample) = list_sample {
            let (list_metrics, half_life_hours) =
                self.evaluate_lists(sample, fitted.cross_fitted.clone(), reused).await?;
            fitted.metrics.extend(list_metrics);
            fitted.popularity_half_life_hours = half_life_hours;
        }
        Ok(TrainResponse::Algorithm(fitted.to_encoded()))
    }

    /// Hands the pages of examples to the node's worker, which outlives this session.
    async fn keep_examples(&self, has_sequence_model: bool) -> Result<(), TrainError> {
        let ranker_worker = self.session.request.assignment.ranker_worker();
        let boundaries = self.pull(ranker_worker, CompositeBlob::SplitBoundaries).await?;
        let model = self.results.lock().model.clone().ok_or_else(too_early)?;
        let pages = self.results.lock().example_pages.clone();
        let uses_imported_vectors = self.do_vectors_predate_holdout();
        let export = ExampleExport::new(pages, boundaries, &model.features, has_sequence_model, uses_imported_vectors);
        self.session.keep_examples(Arc::new(move |position| export.read_page(position)))
    }

    fn set_rankers(&self, rankers: [ModelRanker; 2]) -> Result<(), TrainError> {
        if !rankers.iter().all(ModelRanker::is_valid) {
            return Err(TrainError::Diverged("a weight of the ranker is not finite".into()));
        }
        let mut results = self.results.lock();
        results.cross_fitted_rankers = Some(rankers);
        results.shown_lists = Arc::default();
        results.blobs.retain(|blob, _| {
            !matches!(blob, CompositeBlob::Examples(_) | CompositeBlob::ItemLikes(_) | CompositeBlob::ListSample(_))
        });
        Ok(())
    }

    /// Stores the parts that [`Self::assemble_parts`] built.
    async fn store_parts(&self) -> Result<TrainResponse, TrainError> {
        let writer = self.session.part_writer()?;
        let results = self.results.clone();
        let work = move || {
            writer.write_parts(|virtual_worker, _| {
                let part = results.lock().parts.get(&virtual_worker).cloned().ok_or_else(too_early)?;
                Ok((part.load()?.encode(), ()))
            })
        };
        let stored = self.session.compute(work).await??;
        Ok(TrainResponse::Published { parts: stored.into_iter().map(|(part, ())| part).collect() })
    }

    /// Answers a user worker's call with this owner's index.
    async fn respond(&self, call: EncodedMessage) -> Result<BlobContent, TrainError> {
        let index = self.results.lock().index.clone().ok_or_else(too_early)?;
        let threads = self.session.threads();
        let metadata = self.session.item_input()?;
        let response = self.session.compute(move || index.respond(call.decode()?, &*metadata, threads)).await??;
        Ok(Bytes::from(response).into())
    }
}

/// Returns the mean share of the held-out likes that were candidates, and the mean recall of the vector channel if its
/// search is approximate.
fn retrieval_metrics(users: &[ReplayedUser]) -> BTreeMap<String, f64> {
    let candidate_recalls: Vec<f64> = users.iter().filter_map(|user| user.candidate_recall).collect();
    let vector_recalls: Vec<f64> = users.iter().filter_map(|user| user.vector_recall).collect();
    let mut metrics = BTreeMap::new();
    for (name, recalls) in [("candidates.recall", candidate_recalls), ("candidates.vector_recall", vector_recalls)] {
        if !recalls.is_empty() {
            metrics.insert(name.to_owned(), recalls.iter().sum::<f64>() / recalls.len() as f64);
        }
    }
    metrics
}

#[async_trait]
impl WorkerTrainer for CompositeWorker {
    async fn run_phase(&self, phase: &EncodedMessage) -> Result<TrainResponse, TrainError> {
        if !phase.is::<CompositeRequest>() {
            return self.channel.run_phase(phase).await;
        }
        match phase.decode()? {
            CompositeRequest::CountLikes => self.count_likes().await?,
            CompositeRequest::ShareContextLikes => self.share_context_likes().await?,
            CompositeRequest::AssembleParts => self.assemble_parts().await?,
            CompositeRequest::BuildGlobalPart { sections, ranker, item_count } => {
                return self.build_global_part(sections, ranker, item_count).await;
            }
            CompositeRequest::LoadVersion { item_counts, keeps_parts } => {
                self.load_version(ItemNumbering::new(&item_counts)?, keeps_parts).await?;
            }
            CompositeRequest::Replay { item_counts, reuses_choices } => {
                self.replay(&ItemNumbering::new(&item_counts)?, reuses_choices).await?;
            }
            CompositeRequest::FitRanker(reused) => return self.fit_ranker(reused).await,
            CompositeRequest::SetRankers(rankers) => self.set_rankers(rankers)?,
            CompositeRequest::KeepExamples { has_sequence_model } => self.keep_examples(has_sequence_model).await?,
            CompositeRequest::Publish => return self.store_parts().await,
            CompositeRequest::ListPositives => self.list_positives().await?,
            CompositeRequest::UpdateGlobalPart { sections } => return self.update_global_part(sections).await,
            CompositeRequest::UseParentRanker => self.use_parent_ranker()?,
            CompositeRequest::CountSequenceEvents => return self.count_sequence_events().await,
            CompositeRequest::DropSequenceParts => self.drop_sequence_parts(),
            CompositeRequest::SampleOrders => self.sample_orders().await?,
            CompositeRequest::FindAncillaryItems => return self.report_ancillary_items().await,
            CompositeRequest::EvaluateSimilarItems => {
                return Ok(TrainResponse::Algorithm(self.evaluate_similar_items().await?.to_encoded()));
            }
        }
        Ok(self.session.exchanged_response())
    }

    async fn serve_blob(&self, blob: &EncodedMessage) -> Result<BlobContent, TrainError> {
        if blob.is::<OwnerCall>() {
            return self.respond(blob.clone()).await;
        }
        if !blob.is::<CompositeBlob>() {
            return self.channel.serve_blob(blob).await;
        }
        let blob: CompositeBlob = blob.decode()?;
        let bytes: Bytes = match blob {
            CompositeBlob::UnlikedItems(virtual_worker) => self.list_unliked_items(virtual_worker).await?.into(),
            CompositeBlob::PairCounts => self.count_pairs().await?.into(),
            CompositeBlob::RatingSample(virtual_worker) => self.sample_ratings(virtual_worker).await?.into(),
            CompositeBlob::LikeSummary => self.summarize_likes().await?.into(),
            CompositeBlob::LikesByType => {
                self.count_likes_by_type().await?;
                self.load_blob(blob).await?
            }
            CompositeBlob::SimilaritySample => self.sample_viewed_items().await?.into(),
            CompositeBlob::CatalogSample(virtual_worker) => self.sample_catalog(virtual_worker).await?,
            CompositeBlob::ComparedItems(virtual_worker) => {
                self.sample_compared_items(virtual_worker, false).await?.into()
            }
            CompositeBlob::ComparedByNamedUsers(virtual_worker) => {
                self.sample_compared_items(virtual_worker, true).await?.into()
            }
            CompositeBlob::TimedLikes(virtual_worker) => self.sample_timed_likes(virtual_worker, false).await?.into(),
            CompositeBlob::TimedLikesOfNamedUsers(virtual_worker) => {
                self.sample_timed_likes(virtual_worker, true).await?.into()
            }
            CompositeBlob::FanCounts { shared_with } => self.count_fans(shared_with).await?.into(),
            CompositeBlob::ParentSequenceGlobal => self.parent_sequence_global().await?,
            _ => self.load_blob(blob).await?,
        };
        Ok(bytes.into())
    }

    async fn build_ranker(&self, _: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError> {
        let event_types = self.pull_event_types().await?;
        let ancillary_items = Arc::new(RemoteOwners(&self.session).look_up(self.pull_ancillary_items().await?).await?);
        let mut results = self.results.lock();
        let kept_candidates = Arc::new(std::mem::take(&mut results.kept_candidates));
        let model = results.model.clone().ok_or_else(too_early)?;
        let rankers = results.cross_fitted_rankers.clone().ok_or_else(too_early)?;
        Ok(Arc::new(CompositeRanker {
            model,
            rankers,
            event_types,
            ancillary_items,
            kept_candidates,
            is_for_live_comparison: false,
        }))
    }

    async fn publish(&self, mut writer: PartWriter) -> Result<PublishedOutput, TrainError> {
        let request = &self.session.request;
        let channel = self.preset.channel_for_run(request.key.run).name();
        writer.sink = Arc::new(RetainingPartSink {
            retained: self.retained.clone(),
            channel,
            scratch: self.session.scratch_space(),
        });
        let output = self.channel.publish(writer).await?;
        self.retained.release_earlier(channel);
        let may_be_refitted = request.hold_out.is_some() && !request.is_incremental();
        if may_be_refitted && self.preset.refits_by_continuing(request.key.run, &request.algorithm) {
            self.retained.keep_for_refit(channel);
        }
        Ok(output)
    }

    async fn initialize_items(&self, items: Arc<ItemSide>) -> Result<PartialSums, TrainError> {
        self.channel.initialize_items(items).await
    }

    async fn restore(
        &self,
        step: u32,
        users: VirtualWorkerStates,
        items: VirtualWorkerStates,
        numbering: ItemNumbering,
    ) -> Result<PartialSums, TrainError> {
        self.channel.restore(step, users, items, numbering).await
    }

    fn checkpoint(&self, side: MatrixSide, virtual_worker: u16, step: u32) -> Result<Bytes, TrainError> {
        self.channel.checkpoint(side, virtual_worker, step)
    }

    fn final_step(&self, virtual_worker: u16) -> Option<u32> {
        self.channel.final_step(virtual_worker)
    }
}
