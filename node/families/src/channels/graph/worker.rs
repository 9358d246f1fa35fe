//! The worker's side of training a neighbourhood model.
//!
//! 1. **Count.** For one item virtual worker at a time, its owner asks every user worker for the co-occurrence counts
//!    of its source items. The owner sums them, converts them to weights and keeps the strongest neighbours of each
//!    source. Counts are computed on demand, so no worker ever holds more than one virtual worker's pairs.
//! 2. **Publish.** Owners exchange the edges so that each has those that point *to* its items. An item shard can then
//!    score its own items for any history.
//!
//! Items are identified by their global [`ItemNumbering`]. Counts are fixed-point integers, so their sums do not depend
//! on the order of the workers.

use super::pairs::{self, SparseLists};
use crate::part::{self, NeighbourWeight, PartItem};
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::{
    AdjacencyMatrix,
    graph::{CooccurrenceCounter, EdgeWeighting, GraphFilterSettings, ItemNorm, normalize_targets},
    parallel,
};
use docent_placement::hash::fingerprint;
use docent_train::algorithm::{EvaluationRanker, WorkerTrainer};
use docent_train::blob::BlobContent;
use docent_train::message::{AlgorithmMessage, EncodedMessage, MatrixSide, PartialSums};
use docent_train::user_side::UserSide;
use docent_train::worker::{
    ItemNumbering, PartWriter, PublishedOutput, TrainingSession, VirtualWorkerStates, unknown_worker,
};
use docent_train::{PublishedPart, TrainError, TrainResponse, VIRTUAL_WORKERS, WorkerAssignment};
use futures::future::try_join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

/// The number of counting rounds. Round `r` covers the virtual workers that are congruent to `r` modulo this number,
/// and a checkpoint can follow each round.
pub(super) const COUNT_ROUNDS: u16 = 8;

/// A request from the driver of a neighbourhood model.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum GraphRequest {
    /// Computes the neighbours of this owner's items in one round. The response is `Exchanged`.
    Count {
        /// The number of items in each virtual worker.
        items: Vec<u32>,
        /// The round, below `COUNT_ROUNDS`.
        round: u16,
    },
}

impl AlgorithmMessage for GraphRequest {
    const KIND: &'static str = "graph phase";
}

/// The blobs that workers pull from each other. All but `Fingerprints` are encoded as sparse lists.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum GraphBlob {
    /// Served by a user worker: the co-occurrence counts of its referenced items in one item virtual worker.
    Pairs { virtual_worker: u16 },
    /// Served by a user worker: a single list with the summed user weights of each referenced item.
    Units,
    /// Served by an owner after counting: the outgoing edges of all its items, for the evaluation.
    Neighbours,
    /// Served by an owner: the fingerprints (`u64`) of its items, in row order.
    Fingerprints,
    /// Served by an owner after counting: the edges from its items to those of `reader`.
    Weights {
        /// The node id of the owner that pulls the edges.
        reader: u64,
    },
}

impl AlgorithmMessage for GraphBlob {
    const KIND: &'static str = "graph blob";
}

/// Defines which item pairs a neighbourhood model counts, and how it ranks with the resulting weights.
pub(crate) trait PairCounting: Send + Sync {
    /// Returns the weighted count of `source` with every other referenced item, ascending by item. Each user adds its
    /// entry of `user_weights`, or a fraction of it, to a pair.
    fn count(
        &self,
        counter: &mut CooccurrenceCounter,
        side: &UserSide,
        user_weights: &[u64],
        source: u32,
    ) -> Vec<(u32, u64)>;

    /// Returns a ranker for the weight matrix, which has one row per source.
    fn build_ranker(&self, by_source: AdjacencyMatrix) -> Arc<dyn EvaluationRanker>;
}

/// One worker's state while it trains a neighbourhood model.
pub(crate) struct NeighbourWorker {
    session: Arc<TrainingSession>,
    settings: GraphFilterSettings,
    pairing: Arc<dyn PairCounting>,
    state: Mutex<NeighbourWorkerState>,
}

/// State carried between phases.
#[derive(Default)]
struct NeighbourWorkerState {
    /// On an owner: the outgoing edges of each virtual worker's items, with one row per item.
    lists: BTreeMap<u16, Arc<AdjacencyMatrix>>,
    /// On an owner: the item numbering that `lists` uses.
    numbering: Option<Arc<ItemNumbering>>,
    /// On an owner: the summed user weights of every item, once they have been fetched.
    item_weights: Option<Arc<Vec<u64>>>,
    /// On a user worker: the fixed-point weight that each user adds to a pair, computed on first use.
    user_weights: Arc<OnceLock<Vec<u64>>>,
}

/// The number of sources per parallel task. It is small because the work per source varies widely.
const SOURCES_PER_TASK: usize = 16;

#[async_trait]
impl WorkerTrainer for NeighbourWorker {
    async fn run_phase(&self, phase: &EncodedMessage) -> Result<TrainResponse, TrainError> {
        let GraphRequest::Count { items, round } = phase.decode()?;
        self.count_round(ItemNumbering::new(&items)?, round).await
    }

    async fn serve_blob(&self, blob: &EncodedMessage) -> Result<BlobContent, TrainError> {
        match blob.decode()? {
            GraphBlob::Pairs { virtual_worker } => self.serve_pairs(virtual_worker).await,
            GraphBlob::Units => self.serve_item_weights().await,
            GraphBlob::Neighbours => {
                let counted = self.neighbour_lists()?;
                let encode = move || pairs::encode(&counted.edges(|_| true));
                self.session.cached_blob(GraphBlob::Neighbours, encode).await.map(BlobContent::from)
            }
            GraphBlob::Weights { reader } => self.serve_edges_to(reader).await,
            GraphBlob::Fingerprints => self.serve_fingerprints(),
        }
    }

    /// Serializes the neighbours of a virtual worker's items. They are empty if its round has not run yet.
    fn checkpoint(&self, _: MatrixSide, virtual_worker: u16, _: u32) -> Result<Bytes, TrainError> {
        let mut counted = self.neighbour_lists()?;
        counted.lists.retain(|id, _| *id == virtual_worker);
        Ok(pairs::encode(&counted.edges(|_| true))?.into())
    }

    /// Restores the neighbours of the rounds that had completed.
    async fn restore(
        &self,
        _: u32,
        _: VirtualWorkerStates,
        states: VirtualWorkerStates,
        numbering: ItemNumbering,
    ) -> Result<PartialSums, TrainError> {
        let mut lists = BTreeMap::new();
        for (virtual_worker, state) in states {
            let range = numbering.range_for_virtual_worker(virtual_worker);
            let node = self.session.node();
            let mut rows = AdjacencyMatrix::new();
            for (source, entries) in pairs::decode::<f32>(node, &state, numbering.item_count())? {
                if !range.contains(&(source as usize)) {
                    return Err(TrainError::Malformed {
                        node,
                        reason: "it contains neighbours of another virtual worker's items".into(),
                    });
                }
                pad_with_empty_rows(&mut rows, source as usize - range.start);
                rows.push_row(entries);
            }
            pad_with_empty_rows(&mut rows, range.len());
            lists.insert(virtual_worker, Arc::new(rows));
        }
        *self.state.lock() =
            NeighbourWorkerState { lists, numbering: Some(Arc::new(numbering)), ..NeighbourWorkerState::default() };
        Ok(PartialSums::new())
    }

    /// Pulls the edges of all owners and ranks with the full weight matrix.
    async fn build_ranker(&self, numbering: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError> {
        let pulled = self.session.pull_from_owners(GraphBlob::Neighbours).await?;
        let item_count = numbering.item_count();
        let settings = self.settings;
        let work = move || -> Result<AdjacencyMatrix, TrainError> {
            let mut rows = Vec::new();
            for (node, blob) in pulled {
                rows.extend(pairs::decode::<f32>(node, &blob, item_count)?);
            }
            rows.sort_unstable_by_key(|(source, _)| *source);
            let mut by_source = AdjacencyMatrix::new();
            for (source, entries) in rows {
                pad_with_empty_rows(&mut by_source, source as usize);
                by_source.push_row(entries);
            }
            Ok(normalize_targets(&settings, &by_source, item_count))
        };
        Ok(self.pairing.build_ranker(self.session.compute(work).await??))
    }

    fn final_step(&self, virtual_worker: u16) -> Option<u32> {
        Some(u32::from(virtual_worker % COUNT_ROUNDS) + 1)
    }

    async fn publish(&self, writer: PartWriter) -> Result<PublishedOutput, TrainError> {
        let weights = self.fetch_incoming_weights().await?;
        let parts = self.session.compute(move || write_parts(&writer, &weights)).await??;
        Ok(PublishedOutput { parts, summary: Bytes::new() })
    }
}

impl NeighbourWorker {
    pub(crate) fn new(
        settings: GraphFilterSettings,
        pairing: Arc<dyn PairCounting>,
        session: Arc<TrainingSession>,
    ) -> Self {
        Self { session, settings, pairing, state: Mutex::default() }
    }

    /// Computes the neighbours of this owner's items in the virtual workers that belong to `round`.
    async fn count_round(&self, numbering: ItemNumbering, round: u16) -> Result<TrainResponse, TrainError> {
        let positives = self.session.fetch_positive_counts(&numbering).await?;
        let item_weights = match self.settings.item_norm {
            ItemNorm::Weights => self.fetch_item_weights(&numbering).await?,
            ItemNorm::Positives | ItemNorm::Length { .. } => Arc::default(),
        };
        let weighting = Arc::new(EdgeWeighting::new(&self.settings, &positives, &item_weights));

        let assignment = &self.session.request.assignment;
        let owned = WorkerAssignment::virtual_workers_on(&assignment.items, self.session.node());
        for virtual_worker in owned.into_iter().filter(|virtual_worker| virtual_worker % COUNT_ROUNDS == round) {
            let blob = GraphBlob::Pairs { virtual_worker };
            let pulls = assignment
                .user_nodes()
                .into_iter()
                .map(|node| async move { Ok::<_, TrainError>((node, self.session.pull(node, blob).await?)) });
            let blobs = try_join_all(pulls).await?;

            let sources = numbering.range_for_virtual_worker(virtual_worker);
            let item_count = numbering.item_count();
            let threads = self.session.threads();
            let weighting = weighting.clone();
            let work = move || -> Result<AdjacencyMatrix, TrainError> {
                let counts = group_counts_by_source(blobs, &sources, item_count)?;
                Ok(select_neighbours(&weighting, threads, item_count, sources.start, counts))
            };
            let lists = self.session.compute(work).await??;
            if self.session.stop.load(Ordering::Relaxed) {
                return Err(TrainError::Cancelled);
            }
            self.state.lock().lists.insert(virtual_worker, Arc::new(lists));
        }
        self.state.lock().numbering = Some(Arc::new(numbering));
        Ok(self.session.exchanged_response())
    }

    /// Returns the summed user weights of every item. They are fetched from the user workers once per run.
    async fn fetch_item_weights(&self, numbering: &ItemNumbering) -> Result<Arc<Vec<u64>>, TrainError> {
        let cached = self.state.lock().item_weights.clone();
        if let Some(weights) = cached {
            return Ok(weights);
        }

        let mut weights = vec![0u64; numbering.item_count()];
        for node in self.session.request.assignment.user_nodes() {
            let blob = self.session.pull(node, GraphBlob::Units).await?;
            for (item, weight) in
                pairs::decode::<u64>(node, &blob, weights.len())?.into_iter().flat_map(|(_, entries)| entries)
            {
                weights[item as usize] = weights[item as usize].saturating_add(weight);
            }
        }
        let weights = Arc::new(weights);
        self.state.lock().item_weights = Some(weights.clone());
        Ok(weights)
    }

    /// Serves [`GraphBlob::Pairs`].
    async fn serve_pairs(&self, virtual_worker: u16) -> Result<BlobContent, TrainError> {
        if virtual_worker >= VIRTUAL_WORKERS {
            return Err(TrainError::Invalid(format!("there is no virtual worker {virtual_worker}")));
        }
        let pairing = self.pairing.clone();
        let threads = self.session.threads();
        self.serve_user_counts(GraphBlob::Pairs { virtual_worker }, move |side, user_weights, item_numbers| {
            count_pairs(&*pairing, side, user_weights, item_numbers, threads, virtual_worker)
        })
        .await
    }

    /// Serves [`GraphBlob::Units`].
    async fn serve_item_weights(&self) -> Result<BlobContent, TrainError> {
        self.serve_user_counts(GraphBlob::Units, |side, user_weights, item_numbers| {
            vec![(0, sum_user_weights_by_item(side, user_weights, item_numbers))]
        })
        .await
    }

    /// Serves the lists that `count(users, user_weights, item_numbers)` computes on the compute thread.
    async fn serve_user_counts(
        &self,
        blob: GraphBlob,
        count: impl FnOnce(&UserSide, &[u64], &[u32]) -> SparseLists<u64> + Send + 'static,
    ) -> Result<BlobContent, TrainError> {
        let users = self.session.users()?;
        let item_numbers = self.session.item_numbers()?;
        let item_count = self.session.item_owners()?.item_count();
        let settings = self.settings;
        let user_weights = self.state.lock().user_weights.clone();
        let encode = move || {
            let user_weights = user_weights.get_or_init(|| compute_user_weights(&users.side, &settings, item_count));
            pairs::encode(&count(&users.side, user_weights, &item_numbers))
        };
        self.session.cached_blob(blob, encode).await.map(BlobContent::from)
    }

    /// Serves [`GraphBlob::Weights`].
    async fn serve_edges_to(&self, reader: u64) -> Result<BlobContent, TrainError> {
        let assignment = &self.session.request.assignment;
        if !assignment.items.contains(&reader) {
            return Err(unknown_worker(reader));
        }
        let counted = self.neighbour_lists()?;
        let reader_items = counted.numbering.numbers_for_owner(assignment, reader);
        let encode = move || {
            let mut is_owned_by_reader = vec![false; counted.numbering.item_count()];
            for item in reader_items {
                is_owned_by_reader[item as usize] = true;
            }
            pairs::encode(&counted.edges(|target| is_owned_by_reader[target as usize]))
        };
        self.session.cached_blob(GraphBlob::Weights { reader }, encode).await.map(BlobContent::from)
    }

    /// Serves [`GraphBlob::Fingerprints`].
    fn serve_fingerprints(&self) -> Result<BlobContent, TrainError> {
        let side = self.session.items()?;
        let count = side.items.len();
        Ok(BlobContent::from_rows(count, 8, move |row, bytes| {
            bytes.extend(fingerprint(&side.items[row].1).to_le_bytes())
        }))
    }

    fn neighbour_lists(&self) -> Result<CountedNeighbours, TrainError> {
        let state = self.state.lock();
        let Some(numbering) = state.numbering.clone() else {
            return Err(TrainError::out_of_order("read neighbours", "no counting round has run yet"));
        };
        Ok(CountedNeighbours { numbering, lists: state.lists.clone() })
    }

    /// Pulls the edges that point to this owner's items and normalizes them per target. Returns them sorted by the
    /// target's row on this owner.
    async fn fetch_incoming_weights(&self) -> Result<Vec<NeighbourWeight>, TrainError> {
        let numbering = self.neighbour_lists()?.numbering;
        let reader = self.session.node();
        let fingerprint_blobs = self.session.pull_from_owners(GraphBlob::Fingerprints).await?;
        let edge_blobs = self.session.pull_from_owners(GraphBlob::Weights { reader }).await?;

        let settings = self.settings;
        let request = self.session.request.clone();
        let work = move || -> Result<Vec<NeighbourWeight>, TrainError> {
            let fingerprints = decode_fingerprints(fingerprint_blobs, &numbering, &request.assignment)?;
            let owned_items = numbering.numbers_for_owner(&request.assignment, reader);
            let by_target = group_edges_by_target(edge_blobs, &owned_items, numbering.item_count())?;

            let mut weights = Vec::new();
            for (target_index, mut edges) in (0..).zip(by_target) {
                // Sort by source, so that the sum in the normalization does not depend on the worker assignment.
                edges.sort_unstable_by_key(|(source, _)| *source);
                settings.normalize_target(&mut edges);
                for (source, weight) in edges {
                    weights.push(NeighbourWeight { source: fingerprints[source as usize], target_index, weight });
                }
            }
            Ok(weights)
        };
        self.session.compute(work).await?
    }
}

/// The neighbour lists that an owner has computed.
struct CountedNeighbours {
    numbering: Arc<ItemNumbering>,
    /// The outgoing edges of each virtual worker's items.
    lists: BTreeMap<u16, Arc<AdjacencyMatrix>>,
}

impl CountedNeighbours {
    /// Returns the edges whose target passes `include_target`, omitting sources that have none.
    fn edges(&self, include_target: impl Fn(u32) -> bool) -> SparseLists<f32> {
        let mut edges = SparseLists::new();
        for (virtual_worker, matrix) in &self.lists {
            for (source, row) in self.numbering.range_for_virtual_worker(*virtual_worker).zip(0..matrix.row_count()) {
                let (targets, weights) = matrix.row(row);
                let entries = targets.iter().copied().zip(weights.iter().copied());
                let entries: Vec<_> = entries.filter(|(target, _)| include_target(*target)).collect();
                if !entries.is_empty() {
                    edges.push((source as u32, entries));
                }
            }
        }
        edges
    }
}

/// The (target, count) lists of one source item, one from each user worker that references it.
type SourceCounts = Vec<Vec<(u32, u64)>>;

/// Decodes the user workers' [`GraphBlob::Pairs`] and returns the counts of each item in `sources`.
fn group_counts_by_source(
    blobs: Vec<(u64, Bytes)>,
    sources: &Range<usize>,
    item_count: usize,
) -> Result<Vec<SourceCounts>, TrainError> {
    let mut counts = vec![SourceCounts::new(); sources.len()];
    for (node, blob) in blobs {
        for (source, entries) in pairs::decode::<u64>(node, &blob, item_count)? {
            if !sources.contains(&(source as usize)) {
                return Err(TrainError::Malformed {
                    node,
                    reason: "it contains counts of an item that was not requested".into(),
                });
            }
            counts[source as usize - sources.start].push(entries);
        }
    }
    Ok(counts)
}

/// Decodes the owners' [`GraphBlob::Fingerprints`] into one table by item number.
fn decode_fingerprints(
    blobs: Vec<(u64, Bytes)>,
    numbering: &ItemNumbering,
    assignment: &WorkerAssignment,
) -> Result<Vec<u64>, TrainError> {
    let mut fingerprints = vec![0u64; numbering.item_count()];
    for (node, blob) in blobs {
        let owned_items = numbering.numbers_for_owner(assignment, node);
        if blob.len() != owned_items.len() * 8 {
            return Err(TrainError::Malformed { node, reason: "wrong number of item fingerprints".into() });
        }
        for (item, bytes) in owned_items.iter().zip(blob.as_chunks().0) {
            fingerprints[*item as usize] = u64::from_le_bytes(*bytes);
        }
    }
    Ok(fingerprints)
}

/// Decodes the owners' [`GraphBlob::Weights`] and returns the (source, weight) pairs of each item in `targets`.
fn group_edges_by_target(
    blobs: Vec<(u64, Bytes)>,
    targets: &[u32],
    item_count: usize,
) -> Result<Vec<Vec<(u32, f32)>>, TrainError> {
    let mut row_indexes = vec![u32::MAX; item_count];
    for (row, item) in (0..).zip(targets) {
        row_indexes[*item as usize] = row;
    }

    let mut by_target = vec![Vec::new(); targets.len()];
    for (node, blob) in blobs {
        for (source, entries) in pairs::decode::<f32>(node, &blob, item_count)? {
            for (target, weight) in entries {
                let Some(edges) = by_target.get_mut(row_indexes[target as usize] as usize) else {
                    return Err(TrainError::Malformed {
                        node,
                        reason: "it contains an edge to an item that another worker owns".into(),
                    });
                };
                edges.push((source, weight));
            }
        }
    }
    Ok(by_target)
}

fn pad_with_empty_rows(matrix: &mut AdjacencyMatrix, row_count: usize) {
    while matrix.row_count() < row_count {
        matrix.push_row([]);
    }
}

/// Returns the fixed-point weight that each of this worker's users adds to a pair.
fn compute_user_weights(side: &UserSide, settings: &GraphFilterSettings, item_count: usize) -> Vec<u64> {
    (0..side.adjacency.row_count())
        .map(|user| settings.user_pair_weight(side.adjacency.row(user).0.len(), item_count))
        .collect()
}

/// Returns (item number, summed weight of its users) for each referenced item that is in the model.
fn sum_user_weights_by_item(side: &UserSide, user_weights: &[u64], item_numbers: &[u32]) -> Vec<(u32, u64)> {
    let mut sums = Vec::new();
    for (item, &number) in item_numbers.iter().enumerate() {
        if number != u32::MAX {
            let users = side.by_item.row(item).0;
            sums.push((number, users.iter().fold(0u64, |sum, user| sum.saturating_add(user_weights[*user as usize]))));
        }
    }
    sums
}

/// Counts the co-occurrences of this worker's referenced items in one virtual worker, by global item number.
fn count_pairs(
    pairing: &dyn PairCounting,
    side: &UserSide,
    user_weights: &[u64],
    item_numbers: &[u32],
    threads: usize,
    virtual_worker: u16,
) -> SparseLists<u64> {
    let sources: Vec<usize> =
        side.referenced_item_range(virtual_worker).filter(|item| item_numbers[*item] != u32::MAX).collect();
    let mut lists: SparseLists<u64> = sources.iter().map(|item| (item_numbers[*item], Vec::new())).collect();
    let tasks = lists.chunks_mut(SOURCES_PER_TASK).zip(sources.chunks(SOURCES_PER_TASK)).collect();
    parallel::for_each(
        threads,
        tasks,
        || CooccurrenceCounter::new(side.referenced_items.len()),
        |counter, (lists, sources)| {
            for ((_, sums), item) in lists.iter_mut().zip(sources) {
                let counted = pairing.count(counter, side, user_weights, *item as u32);
                // Referenced items and item numbers have the same order, so the list stays sorted.
                *sums = counted.into_iter().map(|(target, sum)| (item_numbers[target as usize], sum)).collect();
            }
        },
    );
    lists.retain(|(_, sums)| !sums.is_empty());
    lists
}

/// Merges the counts of consecutive sources, starting at item `first_source`, and keeps each one's strongest
/// neighbours.
fn select_neighbours(
    weighting: &EdgeWeighting,
    threads: usize,
    item_count: usize,
    first_source: usize,
    counts: Vec<SourceCounts>,
) -> AdjacencyMatrix {
    let mut lists = vec![Vec::new(); counts.len()];
    let tasks = lists.chunks_mut(SOURCES_PER_TASK).zip(counts.chunks(SOURCES_PER_TASK)).enumerate().collect();
    parallel::for_each(
        threads,
        tasks,
        || CooccurrenceCounter::new(item_count),
        |counter, (task, (lists, counts))| {
            for ((source, list), counts) in (first_source + task * SOURCES_PER_TASK..).zip(lists).zip(counts) {
                *list = weighting.neighbours(source as u32, &counter.merge(counts));
            }
        },
    );
    let mut rows = AdjacencyMatrix::new();
    for list in lists {
        rows.push_row(list);
    }
    rows
}

/// Writes this owner's parts. `weights` must be sorted by the target's row on this owner.
fn write_parts(writer: &PartWriter, weights: &[NeighbourWeight]) -> Result<Vec<PublishedPart>, TrainError> {
    let stored = writer.write_parts(|virtual_worker, range| {
        let start = weights.partition_point(|edge| (edge.target_index as usize) < range.start);
        let end = weights.partition_point(|edge| (edge.target_index as usize) < range.end);
        let mut neighbours = weights[start..end].to_vec();
        for edge in &mut neighbours {
            edge.target_index -= range.start as u32;
        }
        // If two sources have the same fingerprint, the larger weight wins.
        neighbours.sort_unstable_by(|a, b| {
            (a.source, a.target_index).cmp(&(b.source, b.target_index)).then(b.weight.total_cmp(&a.weight))
        });
        neighbours.dedup_by_key(|neighbour| (neighbour.source, neighbour.target_index));
        let part = part::NeighbourPart {
            slots: PartWriter::slots(virtual_worker),
            items: PartItem::from_item_side(&writer.items, range),
            neighbours,
        };
        Ok((part.encode().map_err(part::PartFormatError::into_diverged)?, ()))
    })?;
    Ok(stored.into_iter().map(|(part, ())| part).collect())
}
