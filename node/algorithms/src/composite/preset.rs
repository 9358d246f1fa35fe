//! [`CompositePreset`]: a list of channels and a kind of ranker, as an algorithm that can be trained and served.

use super::memory::estimate_composite_memory;
use super::parameters::ModelParameters;
use super::serving_model::CompositeModel;
use super::training::{CompositeWorker, EarlierChannelParts, TrainedChannelParts, run_job};
use crate::channels::graph::GraphAlgorithm;
use crate::channels::sequence::{SequenceBudget, SequenceChannel};
use crate::channels::transitions::TransitionsChannel;
use crate::channels::vectors::{ContinuedVectorOptions, VectorChannel, VectorModelChoice};
use crate::channels::{Channel, ChannelTrainer, Continuation};
use crate::ranker::features::ExtraFeature;
use crate::ranker::learned::LearnedRankerOptions;
use crate::ranker::{ModelFeatures, RankerKind, model_file};
use crate::windows::FeatureWindows;
use async_trait::async_trait;
use docent_serving::algorithm::{ServableAlgorithm, ServingModel};
use docent_train::algorithm::{DriverTrainer, TrainableAlgorithm, WorkerTrainer};
use docent_train::driver::JobContext;
use docent_train::memory::{MemoryEstimate, WorkerShare};
use docent_train::message::{MatrixSide, OpenSessionRequest};
use docent_train::worker::TrainingSession;
use docent_train::{JobResult, SLOTS, TrainError};
use docent_types::model_import::{IMPORT_SETTINGS, ModelImportKind, RankerSamples};
use docent_types::schema::Schema;
use docent_types::training::SettingDefault::Fixed;
use docent_types::training::{
    AlgorithmSettings, AlgorithmSpec, CONTINUATION_SETTINGS, RawSettings, SettingValue, SettingsTable, TrainSettings,
    flag, integer,
};
use docent_types::{Error, Result};
use std::sync::Arc;

docent_types::settings! {
    /// The settings of every composite model.
    pub(super) struct RetrievalOptions {
        /// Number of items up to which a query searches the whole catalog. In a larger one it reads this many vectors
        /// and a quarter as many content postings, and the metric candidates.vector_recall says what that misses
        search_items_max: u32 = integer(64, 1 << 30), Fixed("32768");
    }
}

docent_types::settings! {
    /// `docs/design/training.md#continuing-from-a-version` describes incremental jobs.
    struct IncrementalOptions {
        /// Update the live version with what has changed since it was trained, and keep its ranker. If that is not
        /// possible, the job is a full run and says why
        incremental: bool = flag(), Fixed("false");
    }
}

/// A model with several channels and a ranker.
#[derive(Clone, Copy)]
pub struct CompositePreset {
    /// The algorithm's name, as `--algorithm` takes it.
    pub name: &'static str,
    pub description: &'static str,
    /// The channels, which must include the [`VectorChannel`]. That one is trained last, and the others in this order.
    /// The first must not be the [`SequenceChannel`].
    pub channels: &'static [&'static dyn Channel],
    pub ranker: RankerKind,
    /// The features that a learned ranker has in this preset only.
    pub extra_features: &'static [ExtraFeature],
    /// The length of a list of candidates across all shards. The graph filter and the vector channel propose twice as
    /// many.
    ///
    /// Each shard retrieves its proportional share, so that the ranker sees the same distribution of candidates as in
    /// training.
    pub candidates_per_list: usize,
    /// The same in a large catalog, whose retrieval is approximate anyway.
    pub candidates_per_pruned_list: usize,
    /// A lower bound on a shard's share.
    pub min_candidates_per_shard: usize,
    /// See [`AlgorithmSpec::id_only_replacement`].
    pub id_only_replacement: Option<&'static str>,
}

impl std::fmt::Debug for CompositePreset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl CompositePreset {
    /// Returns the channels of a new model.
    pub(super) fn channel_names(&self) -> Vec<&'static str> {
        self.channels.iter().map(|channel| channel.name()).collect()
    }

    /// Returns the ranking features of a new model.
    pub(super) fn feature_names(&self) -> Vec<&'static str> {
        self.ranker.feature_names(self.extra_features)
    }

    /// Returns the index of the channel with this name in [`Self::channels`].
    pub(super) fn channel_index(&self, name: &str) -> Option<usize> {
        self.channels.iter().position(|channel| channel.name() == name)
    }

    /// Iterates over the channels that have a trainer, in the order of their runs.
    pub(super) fn trained_channels(&self) -> impl Iterator<Item = &'static dyn Channel> + use<> {
        let trained = self.channels.iter().copied().filter(|channel| channel.trainer().is_some());
        let last: &'static dyn Channel = &VectorChannel;
        trained.filter(|channel| channel.name() != VectorChannel.name()).chain([last])
    }

    fn trainers(&self) -> impl Iterator<Item = &'static dyn ChannelTrainer> + use<> {
        self.trained_channels().filter_map(|channel| channel.trainer())
    }

    /// Returns the channel that a run trains. A job has an evaluation run for each trained channel, and then a final
    /// run for each.
    pub(super) fn channel_for_run(&self, run: u8) -> &'static dyn Channel {
        self.trained_channels().nth(usize::from(run % self.model_count())).unwrap_or(&VectorChannel)
    }

    /// Returns true if `run` trains the [`SequenceChannel`]. Such a run may be skipped.
    pub(super) fn is_sequence_run(&self, run: u8) -> bool {
        self.channel_for_run(run).name() == SequenceChannel.name()
    }

    pub(super) fn trainer_for_run(&self, run: u8) -> &'static dyn ChannelTrainer {
        self.channel_for_run(run).trainer().unwrap_or(&VectorChannel)
    }

    /// Returns true if the final run of the channel that `run` trains continues from its evaluation run.
    pub(super) fn refits_by_continuing(&self, run: u8, settings: &AlgorithmSettings) -> bool {
        self.trainer_for_run(run).can_continue(settings, Continuation::Refit)
    }

    /// Returns the model from which a run continues, or `None` if it starts from scratch.
    fn continuation(&self, request: &OpenSessionRequest) -> Option<Continuation> {
        let run = request.key.run;
        let continuation = if request.is_incremental() {
            Continuation::Incremental
        } else if run >= self.model_count() {
            Continuation::Refit
        } else {
            return None;
        };
        self.trainer_for_run(run).can_continue(&request.algorithm, continuation).then_some(continuation)
    }

    /// Returns the index of the [`VectorChannel`] in [`Self::channels`].
    pub(super) fn vector_channel_index(&self) -> usize {
        self.channel_index(VectorChannel.name()).unwrap_or(0)
    }

    /// Returns the length of a list of candidates on a shard of `slot_count` slots, for a response of `limit` items. It
    /// is constant until the limit exceeds the length of the longest lists.
    pub(super) fn depth(&self, slot_count: usize, limit: usize, is_pruned: bool) -> usize {
        let per_list = if is_pruned { self.candidates_per_pruned_list } else { self.candidates_per_list };
        let share = (per_list * slot_count).div_ceil(usize::from(SLOTS));
        // One standard deviation is added, because the best items are not spread evenly over the shards.
        let depth = (share + share.isqrt()).max(self.min_candidates_per_shard).min(per_list);
        depth.max((limit * depth).div_ceil(2 * per_list))
    }

    /// Returns the settings of the learned ranker, or `None` if the preset has another one.
    pub(super) fn learned_options(&self, settings: &AlgorithmSettings) -> Result<Option<LearnedRankerOptions>> {
        match self.ranker {
            RankerKind::Learned => LearnedRankerOptions::read(settings).map(Some),
            RankerKind::Blend => Ok(None),
        }
    }
}

impl AlgorithmSpec for CompositePreset {
    fn name(&self) -> &'static str {
        self.name
    }

    fn description(&self) -> &'static str {
        self.description
    }

    fn tables(&self) -> &'static [SettingsTable] {
        match self.ranker {
            RankerKind::Learned => &[
                LearnedRankerOptions::TABLE,
                SequenceBudget::TABLE,
                IMPORT_SETTINGS,
                RetrievalOptions::TABLE,
                IncrementalOptions::TABLE,
                ContinuedVectorOptions::TABLE,
                CONTINUATION_SETTINGS,
            ],
            RankerKind::Blend => &[
                VectorModelChoice::TABLE,
                RetrievalOptions::TABLE,
                IncrementalOptions::TABLE,
                ContinuedVectorOptions::TABLE,
                CONTINUATION_SETTINGS,
            ],
        }
    }

    fn inherited_tables(&self, settings: &AlgorithmSettings) -> Result<Vec<SettingsTable>> {
        Ok([GraphAlgorithm.tables(), VectorChannel::vector_algorithm(settings)?.blended_tables()].concat())
    }

    /// A composite model needs a holdout and has no `warm_epochs`. Only a blend can choose its vector model.
    fn can_be_default_for(&self, explicit: &RawSettings) -> bool {
        let has_warm_start = explicit.0.contains_key("warm_epochs") && !explicit.is_zero("warm_epochs");
        let needs_blend = explicit.0.contains_key("blend_with");
        !explicit.is_zero("holdout") && !has_warm_start && (self.ranker == RankerKind::Blend || !needs_blend)
    }

    fn id_only_replacement(&self) -> Option<&'static str> {
        self.id_only_replacement
    }

    fn complete(&self, settings: &mut TrainSettings) -> Result<()> {
        if settings.holdout == 0.0 {
            let message = format!("holdout must be above 0, because a {} fits its ranker on held-out data", self.name);
            return Err(Error::invalid("holdout", message));
        }
        if IncrementalOptions::read(&settings.algorithm)?.incremental && !settings.refit {
            let message = "incremental requires refit, so that the full runs in between are trained on all data";
            return Err(Error::invalid("incremental", message));
        }
        if settings.algorithm.is_incremental() && settings.algorithm.keeps_examples() {
            let message = "keep_examples needs a full run, because an incremental job fits no ranker";
            return Err(Error::invalid("keep_examples", message));
        }
        let vector_algorithm = VectorChannel::vector_algorithm(&settings.algorithm)?;
        match self.ranker {
            // Without a refit the evaluated model is published, so it must be trained on every user.
            RankerKind::Learned if !settings.refit => {
                settings.algorithm.values.insert("cold_start_holdout".to_owned(), SettingValue::Flag(false));
            }
            RankerKind::Learned => {}
            RankerKind::Blend => {
                settings.algorithm.title =
                    format!("blend of {} and {}", GraphAlgorithm.name(), vector_algorithm.name());
            }
        }
        GraphAlgorithm.complete(settings)?;
        vector_algorithm.complete(settings)
    }

    fn reads_item_texts(&self) -> bool {
        self.ranker == RankerKind::Learned
    }

    fn import_kind(&self) -> Option<ModelImportKind> {
        (self.ranker == RankerKind::Learned).then_some(ModelImportKind::Ranker)
    }

    fn check_ranker_file(&self, file: &[u8], samples: &RankerSamples, schema: &Schema) -> Result<()> {
        let names = Vec::from_iter(self.feature_names().into_iter().map(str::to_owned));
        let windows = FeatureWindows { features: schema.features.clone(), end_day: 0 };
        let features = ModelFeatures::resolve(self.ranker, self.extra_features, &names, &windows)?;
        let trees = model_file::parse(file)?;
        model_file::bind(&trees, &features.vector_names())?;
        model_file::check_samples(&trees, samples)
    }
}

#[async_trait]
impl TrainableAlgorithm for CompositePreset {
    fn driver_trainer(&self, request: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        let trainer = self.trainer_for_run(request.key.run);
        match self.continuation(request) {
            Some(continuation) => trainer.continued_driver_trainer(request, continuation),
            None => trainer.driver_trainer(request),
        }
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        let run = session.request.key.run;
        let trainer = self.trainer_for_run(run);
        let channel_worker = match self.continuation(&session.request) {
            Some(continuation) => {
                let earlier = EarlierChannelParts::new(session.clone(), *self, self.channel_for_run(run).name())?;
                trainer.continued_worker_trainer(session.clone(), continuation, Arc::new(earlier))?
            }
            None if self.is_sequence_run(run) => {
                let transitions = TrainedChannelParts::new(session.clone(), TransitionsChannel.name())?;
                SequenceChannel::worker_trainer_from(session.clone(), Arc::new(transitions))?
            }
            None => trainer.worker_trainer(session.clone())?,
        };
        Ok(Arc::new(CompositeWorker::new(*self, channel_worker, session)?))
    }

    fn estimate_memory(&self, settings: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        let channels = self.trainers().map(|trainer| trainer.estimate_memory(settings, share));
        let replay_points = settings.get::<u32>("replay_points").ok();
        Ok(estimate_composite_memory(share, &channels.collect::<Result<Vec<_>, _>>()?, replay_points))
    }

    fn checkpointed_sides(&self, request: &OpenSessionRequest) -> &'static [MatrixSide] {
        let algorithm = self.trainer_for_run(request.key.run).algorithm(&request.algorithm);
        algorithm.map_or(&[], |algorithm| algorithm.checkpointed_sides(request))
    }

    /// Queries are built from timelines, as serving builds them from histories.
    fn needs_event_order(&self) -> bool {
        true
    }

    fn holds_out_cold_start_users(&self, request: &OpenSessionRequest) -> bool {
        // Users are split when the data is counted, and the ranker's other options are not complete until then.
        !request.is_incremental() && request.algorithm.get::<bool>("cold_start_holdout").unwrap_or(false)
    }

    fn can_train_without_likes(&self) -> bool {
        self.ranker == RankerKind::Learned
    }

    fn model_count(&self) -> u8 {
        self.trainers().count() as u8
    }

    fn checkpoint_layout(&self) -> Vec<&'static str> {
        [self.channel_names(), self.feature_names()].concat()
    }

    async fn run_job(&self, job: &mut JobContext<'_>) -> Result<JobResult, TrainError> {
        run_job(self, job).await
    }
}

impl ServableAlgorithm for CompositePreset {
    fn load(&self, global: &[u8]) -> Result<Box<dyn ServingModel>> {
        let parameters = ModelParameters::decode(self, global)?;
        Ok(Box::new(CompositeModel { preset: *self, parameters }))
    }
}
