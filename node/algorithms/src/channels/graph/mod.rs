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
pub(crate) mod ranker;
pub(crate) mod serving;
mod update;
pub(crate) mod worker;

pub use channel::GraphChannel;
pub(crate) use channel::{merge_neighbour_parts, score_shared_pairs};
pub use global::GraphGlobal;
pub use serving::GraphQuery;
pub use worker::{GraphBlob, GraphRequest};

use crate::channels::EarlierParts;
use crate::part::{self, GlobalPart};
use async_trait::async_trait;
use docent_model::{
    AdjacencyMatrix,
    graph::{GraphFilterSettings, HistoryIndex, ItemNorm, PairWeights},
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
use worker::{COUNT_ROUNDS, NeighbourWorker, PairCounting, RecountedItems};

docent_types::settings! {
    /// Defaults were chosen on held-out training data of six data sets.
    struct GraphOptions {
        /// Down-weights active users: each counts with their number of likes to the minus this power
        user_exponent: f32 = number(0.0, 2.0), Fixed("0.3");
        /// Down-weights popular items in the history: weights are divided by their likes to this power
        source_exponent: f32 = number(0.0, 2.0), Fixed("0.6");
        /// Down-weights popular recommended items: weights are divided by their likes to this power
        target_exponent: f32 = number(0.0, 2.0), Fixed("0");
        /// Power to which each edge weight is raised; above 1 favors the strongest neighbours
        power: f32 = positive(4.0), Fixed("1.8");
        /// Number of strongest neighbours kept per item; 0 keeps 8 million / items, but from 80 to 200
        neighbours: u32 = integer(0, 10_000), Fixed("0");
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

/// The default number of neighbours in a small catalog.
const MAX_DEFAULT_NEIGHBOURS: u32 = 200;

/// The default number of neighbours in a large catalog. It halves the edges, and changed NDCG@20 by between -1.4 % and
/// +2.6 % on five datasets. A limit that follows an item's likes did worse, because rare items say most about a user.
const MIN_DEFAULT_NEIGHBOURS: u32 = 80;

/// The catalog size from which a neighbourhood model keeps its minimum number of neighbours by default.
const LARGE_CATALOG_ITEMS: usize = 100_000;

/// Returns the number of neighbours for a value of the setting `neighbours`.
///
/// The default, 0, gives `min_neighbours` in a large catalog, where edges are most of a model's memory. A smaller
/// catalog gets as many more as fit into the same memory.
pub(crate) fn neighbour_count(setting: u32, min_neighbours: u32, item_count: usize) -> u32 {
    if setting > 0 {
        return setting;
    }
    let affordable = min_neighbours as usize * LARGE_CATALOG_ITEMS / item_count.max(1);
    (affordable as u32).clamp(min_neighbours, MAX_DEFAULT_NEIGHBOURS)
}

/// The graph filter algorithm.
pub struct GraphAlgorithm;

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
        let counting = CooccurrenceCounting::new(&request.algorithm)?;
        let global_part = move |DatasetCounts { users, items, positives, .. }| GraphGlobal {
            settings: counting.settings(items as usize),
            users,
            items,
            positives,
        };
        Ok(Box::new(NeighbourDriver {
            name: self.name(),
            activity: "counting item pairs",
            can_update: true,
            global_part,
        }))
    }

    fn worker_trainer(&self, session: Arc<TrainingSession>) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
        build_worker(session, None)
    }

    fn estimate_memory(&self, settings: &AlgorithmSettings, share: &WorkerShare) -> Result<MemoryEstimate, TrainError> {
        let neighbours = CooccurrenceCounting::new(settings)?.settings(share.total_items as usize).neighbours;
        // A like pairs its item with every other item of its history.
        Ok(memory::estimate_neighbour_memory(share, neighbours, f64::INFINITY))
    }
}

/// Creates one worker's side of a run, which updates the `parent` model if there is one.
fn build_worker(
    session: Arc<TrainingSession>,
    parent: Option<Arc<dyn EarlierParts>>,
) -> Result<Arc<dyn WorkerTrainer>, TrainError> {
    let counting = CooccurrenceCounting::new(&session.request.algorithm)?;
    Ok(Arc::new(NeighbourWorker::new(Arc::new(counting), session, parent)))
}

impl ServableAlgorithm for GraphAlgorithm {
    fn load(&self, global: &[u8]) -> docent_types::Result<Box<dyn ServingModel>> {
        GraphGlobal::decode(global)?;
        Ok(Box::new(serving::GraphModel))
    }
}

/// Counts every pair of items that the same user likes.
struct CooccurrenceCounting {
    options: GraphOptions,
}

impl CooccurrenceCounting {
    fn new(algorithm: &AlgorithmSettings) -> Result<Self, TrainError> {
        let counting = Self { options: GraphOptions::read(algorithm)? };
        counting.settings(LARGE_CATALOG_ITEMS).validate()?;
        Ok(counting)
    }
}

impl PairCounting for CooccurrenceCounting {
    fn settings(&self, item_count: usize) -> GraphFilterSettings {
        let options = &self.options;
        GraphFilterSettings {
            user_exponent: options.user_exponent,
            source_exponent: options.source_exponent,
            target_exponent: options.target_exponent,
            power: options.power,
            neighbours: neighbour_count(options.neighbours, MIN_DEFAULT_NEIGHBOURS, item_count),
            source_mass_exponent: options.source_mass_exponent,
            target_mass_exponent: options.target_mass_exponent,
            idf_power: options.idf_power,
            item_norm: match (options.item_norm.as_str(), options.length_share) {
                ("length", Some(share)) => ItemNorm::Length { share },
                ("weights", _) => ItemNorm::Weights,
                _ => ItemNorm::Positives,
            },
        }
    }

    fn index_histories(&self, side: &UserSide, item_numbers: &[u32], item_count: usize) -> HistoryIndex {
        let settings = self.settings(item_count);
        let liked_items = (0..side.adjacency.row_count()).map(|user| side.adjacency.row(user).0);
        let weights = liked_items.clone().map(|items| settings.user_pair_weight(items.len(), item_count)).collect();
        let mut histories = liked_items.map(|items| items.iter().map(|item| item_numbers[*item as usize]).collect());
        HistoryIndex::new(&mut histories, item_count, PairWeights::PerUser(weights))
    }

    fn pair_counts(&self, side: &UserSide) -> Vec<u64> {
        let mut counts = vec![0; side.referenced_items.len()];
        for user in 0..side.adjacency.row_count() {
            let (items, _) = side.adjacency.row(user);
            for item in items {
                counts[*item as usize] += items.len() as u64 - 1;
            }
        }
        counts
    }

    fn serves_public_lists(&self) -> bool {
        true
    }

    fn build_ranker(&self, by_source: AdjacencyMatrix) -> Arc<dyn EvaluationRanker> {
        Arc::new(ranker::NeighbourRanker(by_source))
    }
}

/// The driver's side of a neighbourhood model, which runs the counting rounds.
pub(crate) struct NeighbourDriver<F> {
    /// The algorithm's name, with which its metrics start.
    pub(crate) name: &'static str,
    /// See [`DriverTrainer::activity`].
    pub(crate) activity: &'static str,
    /// Whether an incremental job updates the parent's edges. Otherwise it counts all pairs again.
    pub(crate) can_update: bool,
    /// Builds the global part from the dataset's size.
    pub(crate) global_part: F,
}

/// Has the owners choose the sources to count again, and all workers load that choice. Returns their number.
async fn select_sources(job: &mut JobContext<'_>, input: &ShuffledInput) -> Result<u64, TrainError> {
    let assignment = &job.plan.assignment;
    let select = GraphRequest::SelectSources { items: input.item_counts.clone() }.to_request(input.key);
    let responses: Vec<(u64, RecountedItems)> = job.broadcast_and_decode(&assignment.item_nodes(), &select).await?;
    let load = GraphRequest::LoadSelection { items: input.item_counts.clone() }.to_request(input.key);
    job.exchange(&assignment.nodes(), &load).await?;
    Ok(responses.iter().map(|(_, RecountedItems(count))| count).sum())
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
        if self.can_update && job.plan.settings.is_incremental() {
            let recounted = select_sources(job, input).await?;
            job.evaluation_results.metrics.insert(format!("{}.recounted_items", self.name), recounted as f64);
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::training::{AlgorithmRegistry, RawSettings};

    #[test]
    fn a_large_catalog_keeps_fewer_neighbours_unless_their_number_is_set() {
        let registry = AlgorithmRegistry::from_iter([&GraphAlgorithm as &dyn AlgorithmSpec]);
        let defaults = registry.parse_settings(RawSettings::default()).unwrap().algorithm;
        let mut counting = CooccurrenceCounting::new(&defaults).unwrap();
        for (item_count, expected) in [(0, 200), (40_000, 200), (50_000, 160), (100_000, 80), (10_000_000, 80)] {
            assert_eq!(counting.settings(item_count).neighbours, expected, "{item_count} items");
        }
        counting.options.neighbours = 500;
        assert_eq!(counting.settings(10_000_000).neighbours, 500);
    }
}
