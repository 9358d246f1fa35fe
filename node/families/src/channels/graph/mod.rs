//! The item-item graph filter. `docent_model::graph` gives the formula and its sources.
//!
//! The model is a sparse matrix of edges from *sources* (items in a history) to *targets* (items to score). An item's
//! score is the sum of its incoming edges from the user's history. The `worker` module describes the distributed
//! training.
//!
//! The training, the file format and the index work for any model of weighted item neighbours. `worker::PairCounting`
//! and `serving::NeighbourQuery` are the two points where such models differ.
mod channel;
mod global;
pub(crate) mod memory;
mod pairs;
mod ranker;
pub(crate) mod serving;
pub(crate) mod worker;

pub use channel::GraphChannel;
pub(crate) use channel::merge_neighbour_parts;
pub use global::GraphGlobal;
pub use serving::GraphQuery;
pub use worker::{GraphBlob, GraphRequest};

use crate::part::{self, GlobalPart};
use async_trait::async_trait;
use docent_model::{
    AdjacencyMatrix,
    graph::{CooccurrenceCounter, GraphFilterSettings, ItemNorm},
};
use docent_serving::algorithm::{ServableAlgorithm, ServingModel};
use docent_train::TrainError;
use docent_train::algorithm::{DriverTrainer, EvaluationRanker, TrainableAlgorithm, WorkerTrainer};
use docent_train::driver::{JobContext, ResumePoint, ShuffledInput};
use docent_train::memory::{MemoryEstimate, WorkerShare};
use docent_train::message::{AlgorithmMessage, OpenSessionRequest};
use docent_train::plan::{DatasetCounts, TrainingPhase};
use docent_train::user_side::UserSide;
use docent_train::worker::TrainingSession;
use docent_types::training::SettingDefault::{Fixed, Unset};
use docent_types::training::{
    AlgorithmSettings, AlgorithmSpec, SettingValue, SettingsTable, TrainSettings, choice, integer, number, positive,
};
use std::sync::Arc;
use worker::{COUNT_ROUNDS, NeighbourWorker, PairCounting};

docent_types::settings! {
    /// Defaults were chosen on held-out training data of six data sets (decision 0039).
    struct GraphOptions {
        /// Down-weights active users: each counts with their number of likes to the minus this power
        user_exponent: f32 = number(0.0, 2.0), Fixed("0.3");
        /// Down-weights popular items in the history: weights are divided by their likes to this power
        source_exponent: f32 = number(0.0, 2.0), Fixed("0.6");
        /// Down-weights popular recommended items: weights are divided by their likes to this power
        target_exponent: f32 = number(0.0, 2.0), Fixed("0");
        /// Power to which each edge weight is raised; above 1 favors the strongest neighbours
        power: f32 = positive(4.0), Fixed("1.8");
        /// Number of strongest neighbours kept per item
        neighbours: u32 = integer(1, 10_000), Fixed("200");
        /// Divides the outgoing weights of a history item by their sum to this power
        source_mass_exponent: f32 = number(0.0, 2.0), Fixed("0.7");
        /// Divides the incoming weights of a recommended item by their sum to this power
        target_mass_exponent: f32 = number(0.0, 2.0), Fixed("0.4");
        /// Power of a user's inverse frequency: users with few likes count for more. TF-IDF and BM25 use 2
        idf_power: f32 = number(0.0, 8.0), Fixed("0");
        /// What source_exponent and target_exponent apply to: an item's positives, the summed weights of its users
        /// (0.5 then gives a cosine), or its length as in BM25
        item_norm: String = choice(&["positives", "weights", "length"]), Fixed("positives");
        /// Weight of an item's length in its norm; k1 b / (k1 + 1) in BM25
        length_share: Option<f32> = number(0.0, 1.0), Unset("0.75 where item_norm is length");
    }
}

const DEFAULT_LENGTH_SHARE: f64 = 0.75;

/// The graph filter algorithm.
pub struct GraphAlgorithm;

fn read_settings(algorithm: &AlgorithmSettings) -> Result<GraphFilterSettings, TrainError> {
    let options = GraphOptions::read(algorithm)?;
    let settings = GraphFilterSettings {
        user_exponent: options.user_exponent,
        source_exponent: options.source_exponent,
        target_exponent: options.target_exponent,
        power: options.power,
        neighbours: options.neighbours,
        source_mass_exponent: options.source_mass_exponent,
        target_mass_exponent: options.target_mass_exponent,
        idf_power: options.idf_power,
        item_norm: match (options.item_norm.as_str(), options.length_share) {
            ("length", Some(share)) => ItemNorm::Length { share },
            ("weights", _) => ItemNorm::Weights,
            _ => ItemNorm::Positives,
        },
    };
    settings.validate()?;
    Ok(settings)
}

impl AlgorithmSpec for GraphAlgorithm {
    fn name(&self) -> &'static str {
        "graph"
    }

    fn description(&self) -> &'static str {
        "item-item graph filter"
    }

    fn tables(&self) -> &'static [SettingsTable] {
        &[GraphOptions::TABLE]
    }

    fn complete(&self, settings: &mut TrainSettings) -> docent_types::Result<()> {
        let options = GraphOptions::read(&settings.algorithm)?;
        if options.item_norm == "length" {
            let default = SettingValue::Number(DEFAULT_LENGTH_SHARE);
            settings.algorithm.values.entry("length_share".to_owned()).or_insert(default);
        } else if options.length_share.is_some() {
            return Err(docent_types::Error::invalid("length_share", "length_share requires item_norm = \"length\""));
        }
        Ok(())
    }
}

impl TrainableAlgorithm for GraphAlgorithm {
    fn driver_trainer(&self, request: &OpenSessionRequest) -> Result<Box<dyn DriverTrainer>, TrainError> {
        let settings = read_settings(&request.algorithm)?;
        let global_part =
            move |DatasetCounts { users, items, positives, .. }| GraphGlobal { settings, users, items, positives };
        Ok(Box::new(NeighbourDriver { activity: "counting item pairs", global_part }))
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        let settings = read_settings(&session.request.algorithm)?;
        Ok(Arc::new(NeighbourWorker::new(settings, Arc::new(CooccurrenceCounting), session)))
    }

    fn estimate_memory(&self, settings: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        // A like pairs its item with every other item of its history.
        Ok(memory::estimate_neighbour_memory(share, GraphOptions::read(settings)?.neighbours, f64::INFINITY))
    }
}

impl ServableAlgorithm for GraphAlgorithm {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn ServingModel>> {
        GraphGlobal::decode(global)?;
        Ok(Box::new(serving::GraphModel))
    }
}

/// Counts every pair of items that the same user likes.
struct CooccurrenceCounting;

impl PairCounting for CooccurrenceCounting {
    fn count(
        &self,
        counter: &mut CooccurrenceCounter,
        side: &UserSide,
        user_weights: &[u64],
        source: u32,
    ) -> Vec<(u32, u64)> {
        counter.count(source, side.by_item.row(source as usize).0, &side.adjacency, user_weights)
    }

    fn build_ranker(&self, by_source: AdjacencyMatrix) -> Arc<dyn EvaluationRanker> {
        Arc::new(ranker::NeighbourRanker(by_source))
    }
}

/// The driver's side of a neighbourhood model, which runs the counting rounds.
pub(crate) struct NeighbourDriver<F> {
    /// See [`DriverTrainer::activity`].
    pub(crate) activity: &'static str,
    /// Builds the global part from the dataset's size.
    pub(crate) global_part: F,
}

#[async_trait]
impl<G: GlobalPart, F: Fn(DatasetCounts) -> G + Send + Sync> DriverTrainer for NeighbourDriver<F> {
    fn epochs(&self) -> u16 {
        COUNT_ROUNDS
    }

    fn activity(&self) -> &'static str {
        self.activity
    }

    async fn train(
        &mut self,
        job: &mut JobContext<'_>,
        input: &ShuffledInput,
        start: ResumePoint,
    ) -> Result<Vec<f64>, TrainError> {
        job.locate_items(input).await?;
        for round in (0..COUNT_ROUNDS).skip(start.step as usize) {
            let count = GraphRequest::Count { items: input.item_counts.clone(), round }.to_request(input.key);
            job.exchange(&job.plan.assignment.item_nodes(), &count).await?;
            job.report_progress(TrainingPhase::CountPairs, round + 1, None);
            job.save_checkpoint_if_due(input, u32::from(round) + 1, &()).await;
        }
        Ok(Vec::new())
    }

    async fn build_global_part(
        &self,
        _: &JobContext<'_>,
        input: &ShuffledInput,
        _: f64,
    ) -> Result<Vec<u8>, TrainError> {
        (self.global_part)(input.counts).encode().map_err(part::PartFormatError::into_diverged)
    }
}
