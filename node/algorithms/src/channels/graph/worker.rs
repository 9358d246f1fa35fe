//! The worker's side of training a neighbourhood model.
//!
//! 1. **Count.** For one item virtual worker at a time, its owner asks every other user worker for the co-occurrence
//!    counts of its source items. The owner adds the counts of its own users, converts the sums to weights and keeps
//!    the strongest neighbours of each source. Counts are computed on demand and dropped after use.
//! 2. **Publish.** Owners exchange the edges so that each has those that point *to* its items. An item shard can then
//!    score its own items for any history.
//!
//! An incremental run first selects the sources to count, and takes the other edges from its parent (see `update`).
//!
//! Items are identified by their global [`ItemNumbering`]. Counts are fixed-point integers, so their sums do not depend
//! on the order of the workers. The computations themselves are in [`docent_model::graph`].

use super::update::ChangedSources;
use crate::channels::EarlierParts;
use crate::part::{self, CountingRecord, PartItem, decode_exact};
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::AdjacencyMatrix;
use docent_model::graph::{
    self, EdgeWeighting, GraphFilterSettings, HistoryIndex, ItemNorm, MalformedData, NumberedEdge,
};
use docent_placement::hash::fingerprint;
use docent_train::algorithm::{EvaluationRanker, WorkerTrainer};
use docent_train::blob::BlobContent;
use docent_train::message::{AlgorithmMessage, EncodedMessage, MatrixSide, PartialSums};
use docent_train::user_side::UserSide;
use docent_train::worker::{
    ItemNumbering, PartWriter, PublishedOutput, TrainingSession, VirtualWorkerStates, WorkerUsers,
};
use docent_train::{TrainError, TrainResponse, VIRTUAL_WORKERS, WorkerAssignment, wire};
use docent_types::upgrade::Feature;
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
    /// Asks an owner in an incremental run to choose which of its items are counted again. The response is their
    /// number.
    SelectSources {
        /// The number of items in each virtual worker.
        items: Vec<u32>,
    },
    /// Asks every worker to pull the choices of all owners. The response is `Exchanged`.
    LoadSelection {
        /// The number of items in each virtual worker.
        items: Vec<u32>,
    },
}

/// The response to [`GraphRequest::SelectSources`].
#[derive(Serialize, Deserialize)]
pub(super) struct RecountedItems(pub(super) u64);

impl AlgorithmMessage for RecountedItems {
    const KIND: &'static str = "number of recounted items";
}

impl AlgorithmMessage for GraphRequest {
    const KIND: &'static str = "graph phase";
}

/// The blobs that workers pull from each other.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum GraphBlob {
    /// Served by a user worker: its co-occurrence counts for the items of one virtual worker.
    Pairs {
        virtual_worker: u16,
        /// The number of the virtual worker's first item.
        first_item: u32,
        /// The number of items in the virtual worker.
        item_count: u32,
    },
    /// Served by a user worker: the summed weights (`u64`) of its users for each item number.
    UserWeightSums,
    /// Served by an owner: the fingerprints (`u64`) of its items, in row order.
    Fingerprints,
    /// Served by an owner after counting: the blocks of edges from its items to those of one virtual worker.
    Edges { virtual_worker: u16 },
    /// Served by a user worker: the number of pairs (`u64`) that each item number has in its users' histories.
    PairCounts,
    /// Served by an owner in an incremental run: those of its sources whose edges are not taken from the parent.
    ChangedSources,
}

impl AlgorithmMessage for GraphBlob {
    const KIND: &'static str = "graph blob";
}

/// Defines which item pairs a neighbourhood model counts, and how it ranks with the resulting weights.
pub(crate) trait PairCounting: Send + Sync {
    /// Returns the settings for a model of `item_count` items.
    fn settings(&self, item_count: usize) -> GraphFilterSettings;

    /// Indexes the users' histories and weights their pairs. `item_numbers` translates the referenced items into the
    /// model's `item_count` items.
    fn index_histories(&self, side: &UserSide, item_numbers: &[u32], item_count: usize) -> HistoryIndex;

    /// Returns, for each referenced item, the number of pairs that it forms as a source in the users' histories.
    fn pair_counts(&self, side: &UserSide) -> Vec<u64>;

    /// Returns true if public lists use the edges that several users share, so that the others must be marked.
    fn serves_public_lists(&self) -> bool {
        false
    }

    /// Returns a ranker for the weight matrix, which has one row per source.
    fn build_ranker(&self, by_source: AdjacencyMatrix) -> Arc<dyn EvaluationRanker>;
}

/// One worker's state while it trains a neighbourhood model.
pub(crate) struct NeighbourWorker {
    session: Arc<TrainingSession>,
    pairing: Arc<dyn PairCounting>,
    /// The model that an incremental run updates.
    parent: Option<Arc<dyn EarlierParts>>,
    state: Mutex<NeighbourWorkerState>,
}

/// State carried between phases.
#[derive(Default)]
struct NeighbourWorkerState {
    /// On an owner: the outgoing edges of each counted virtual worker, as one block per virtual worker of the targets.
    blocks: BTreeMap<u16, Vec<Bytes>>,
    /// On an owner: the item numbering that `blocks` uses.
    numbering: Option<Arc<ItemNumbering>>,
    /// On an owner: set by the first counting round.
    weighting: Option<Arc<EdgeWeighting>>,
    /// On a user worker: built on first use.
    histories: Arc<OnceLock<HistoryIndex>>,
    /// On a user worker: the counts that each owner requested last, so that a broken stream resumes without counting
    /// again. The session's cache of blobs is not used, because it would hold a quarter of all pairs.
    served_counts: BTreeMap<u64, ServedCounts>,
    /// On an owner in an incremental run: its own choice of sources.
    own_selection: Option<Arc<RecountSelection>>,
    /// In an incremental run: the choices of all owners.
    changed_sources: Option<Arc<ChangedSources>>,
}

/// An owner's choice of the sources to count again.
struct RecountSelection {
    /// The encoded [`ChangedSources`].
    changes: Bytes,
    /// The [`CountingRecord::pair_count`] of each of its items, by item number.
    pair_counts: Vec<u64>,
}

/// The encoded counts of some source items.
#[derive(Default)]
struct ServedCounts {
    sources: Range<usize>,
    chunks: Arc<OnceLock<Vec<Bytes>>>,
}

/// Encoded blocks of edges, each with the node that sent it.
type ReceivedBlocks = Vec<(u64, Bytes)>;

#[async_trait]
impl WorkerTrainer for NeighbourWorker {
    async fn run_phase(&self, phase: &EncodedMessage) -> Result<TrainResponse, TrainError> {
        match phase.decode()? {
            GraphRequest::Count { items, round } => {
                self.count_round(Arc::new(ItemNumbering::new(&items)?), round).await
            }
            GraphRequest::SelectSources { items } => self.select_sources(ItemNumbering::new(&items)?).await,
            GraphRequest::LoadSelection { items } => self.load_selection(&ItemNumbering::new(&items)?).await,
        }
    }

    async fn serve_blob(&self, blob: &EncodedMessage) -> Result<BlobContent, TrainError> {
        match blob.decode()? {
            GraphBlob::Pairs { virtual_worker, first_item, item_count } => {
                let first_item = first_item as usize;
                self.serve_pairs(virtual_worker, first_item..first_item + item_count as usize).await
            }
            GraphBlob::UserWeightSums => {
                let histories = self.histories()?;
                let changed_sources = self.changed_sources()?;
                let encode = move || Ok(wire::encode(&histories.index(changed_sources.as_deref()).user_weight_sums()));
                self.session.cached_blob(GraphBlob::UserWeightSums, encode).await.map(BlobContent::from)
            }
            GraphBlob::Edges { virtual_worker } => self.own_blocks_to(virtual_worker).map(BlobContent::Chunks),
            GraphBlob::Fingerprints => self.serve_fingerprints(),
            GraphBlob::PairCounts => {
                let histories = self.histories()?;
                let encode = move || Ok(wire::encode(&histories.pair_counts()));
                self.session.cached_blob(GraphBlob::PairCounts, encode).await.map(BlobContent::from)
            }
            GraphBlob::ChangedSources => Ok(self.own_selection()?.changes.clone().into()),
        }
    }

    /// Serializes the outgoing edges of a virtual worker's items. There are no blocks if its round has not run yet.
    fn checkpoint(&self, _: MatrixSide, virtual_worker: u16, _: u32) -> Result<Bytes, TrainError> {
        self.numbering()?;
        let blocks = self.state.lock().blocks.get(&virtual_worker).cloned().unwrap_or_default();
        // This is the encoding of a list of byte strings, but serde would copy them one byte at a time.
        let mut bytes = wire::encode(&blocks.len());
        for block in blocks {
            bytes.extend_from_slice(&wire::encode(&block.len()));
            bytes.extend_from_slice(&block);
        }
        Ok(bytes.into())
    }

    /// Restores the edges of the rounds that had completed.
    async fn restore(
        &self,
        _: u32,
        _: VirtualWorkerStates,
        states: VirtualWorkerStates,
        numbering: ItemNumbering,
    ) -> Result<PartialSums, TrainError> {
        let node = self.session.node();
        let work = move || -> Result<NeighbourWorkerState, TrainError> {
            let mut restored = NeighbourWorkerState::default();
            for (virtual_worker, state) in states {
                let blocks = decode_checkpoint(node, &state, virtual_worker, &numbering).map_err(malformed)?;
                if !blocks.is_empty() {
                    restored.blocks.insert(virtual_worker, blocks);
                }
            }
            restored.numbering = Some(Arc::new(numbering));
            Ok(restored)
        };
        let restored = self.session.compute(work).await??;
        *self.state.lock() = restored;
        Ok(PartialSums::new())
    }

    /// Pulls the edges of all owners and ranks with the full weight matrix.
    async fn build_ranker(&self, numbering: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError> {
        let mut received = Vec::new();
        for virtual_worker in 0..VIRTUAL_WORKERS {
            let targets = numbering.range_for_virtual_worker(virtual_worker);
            received.push((targets, self.fetch_blocks_to(virtual_worker).await?));
        }

        let item_count = numbering.item_count();
        let settings = self.pairing.settings(item_count);
        let work = move || -> Result<AdjacencyMatrix, TrainError> {
            let mut edges = Vec::new();
            for (targets, blocks) in received {
                decode_edges(&blocks, item_count, &targets, &mut edges)?;
            }
            graph::normalize_targets(&settings, &mut edges, &(0..item_count));
            Ok(graph::matrix_by_source(&edges, item_count))
        };
        Ok(self.pairing.build_ranker(self.session.compute(work).await??))
    }

    fn final_step(&self, virtual_worker: u16) -> Option<u32> {
        Some(u32::from(virtual_worker % COUNT_ROUNDS) + 1)
    }

    async fn publish(&self, writer: PartWriter) -> Result<PublishedOutput, TrainError> {
        let numbering = self.numbering()?;
        self.release_counting_state();
        let fingerprint_blobs = self.session.pull_from_owners(GraphBlob::Fingerprints).await?;
        let mut received = BTreeMap::new();
        for (virtual_worker, _) in &writer.items.virtual_workers {
            received.insert(*virtual_worker, self.fetch_blocks_to(*virtual_worker).await?);
        }

        let mut parent_parts = BTreeMap::new();
        let pair_counts = match &self.parent {
            Some(parent) => {
                let owned = writer.items.virtual_workers.iter().map(|(virtual_worker, _)| *virtual_worker);
                parent_parts.extend(owned.zip(parent.fetch().await?));
                // Each of the parent's parts is then freed as soon as it has been updated.
                parent.release();
                self.own_selection()?.pair_counts.clone()
            }
            None => self.sum_over_users(GraphBlob::PairCounts, numbering.item_count()).await?,
        };
        let changed_sources = self.changed_sources()?;

        let settings = self.pairing.settings(numbering.item_count());
        let request = self.session.request.clone();
        let work = move || {
            let fingerprints = decode_fingerprints(fingerprint_blobs, &numbering, &request.assignment)?;
            let received = Mutex::new(received);
            let parent_parts = Mutex::new(parent_parts);
            writer.write_parts(|virtual_worker, rows| {
                let blocks = received.lock().remove(&virtual_worker).unwrap_or_default();
                let targets = numbering.range_for_virtual_worker(virtual_worker);
                let mut edges = Vec::new();
                decode_edges(&blocks, numbering.item_count(), &targets, &mut edges)?;
                let mut neighbours = graph::edges_by_fingerprint(&edges, targets.start as u32, &fingerprints);
                let parent_part = parent_parts.lock().remove(&virtual_worker);
                if let (Some(parent_part), Some(changed)) = (parent_part, &changed_sources) {
                    neighbours = changed.merge_edges(&parent_part, &writer.items.items[rows.clone()], &neighbours)?;
                }
                let factors = graph::normalize_part(&settings, &mut neighbours, targets.len());
                let records = pair_counts[targets].iter().zip(factors);
                let part = part::NeighbourPart {
                    slots: PartWriter::slots(virtual_worker),
                    items: PartItem::from_item_side(&writer.items, rows),
                    records: records
                        .map(|(&pair_count, target_factor)| CountingRecord { pair_count, target_factor })
                        .collect(),
                    neighbours,
                };
                Ok((part.encode().map_err(part::PartFormatError::into_diverged)?, ()))
            })
        };
        let stored = self.session.compute(work).await??;
        Ok(PublishedOutput { parts: stored.into_iter().map(|(part, ())| part).collect(), summary: Bytes::new() })
    }
}

impl NeighbourWorker {
    pub(crate) fn new(
        pairing: Arc<dyn PairCounting>,
        session: Arc<TrainingSession>,
        parent: Option<Arc<dyn EarlierParts>>,
    ) -> Self {
        Self { session, pairing, parent, state: Mutex::default() }
    }

    /// Chooses which of this owner's items are counted again.
    async fn select_sources(&self, numbering: ItemNumbering) -> Result<TrainResponse, TrainError> {
        let parent = self.parent.as_ref().ok_or_else(|| TrainError::Invalid("the run is not incremental".into()))?;
        let parent_parts = parent.fetch().await?;
        let mut pair_counts = self.sum_over_users(GraphBlob::PairCounts, numbering.item_count()).await?;
        let side = self.session.items()?;
        let work = move || {
            let mut changes = ChangedSources::default();
            for ((virtual_worker, rows), part) in side.virtual_workers.iter().zip(parent_parts) {
                let numbers = numbering.range_for_virtual_worker(*virtual_worker);
                if numbers.len() != rows.len() {
                    return Err(TrainError::Invalid("the items were shuffled with a different numbering".into()));
                }
                changes.add_part(&part, &side.items[rows.clone()], numbers.start as u32, &mut pair_counts[numbers])?;
            }
            let count = RecountedItems(changes.recounted.len() as u64);
            Ok((count, RecountSelection { changes: wire::encode(&changes).into(), pair_counts }))
        };
        let (count, selection) = self.session.compute(work).await??;
        self.state.lock().own_selection = Some(Arc::new(selection));
        Ok(TrainResponse::Algorithm(count.to_encoded()))
    }

    /// Pulls and combines the owners' choices of the sources to count again.
    async fn load_selection(&self, numbering: &ItemNumbering) -> Result<TrainResponse, TrainError> {
        let blobs = self.session.pull_from_owners(GraphBlob::ChangedSources).await?;
        let item_count = numbering.item_count();
        let work = move || {
            let mut all = ChangedSources::default();
            for (node, blob) in blobs {
                let changes = decode_exact::<ChangedSources>(&blob).ok();
                let changes =
                    changes.filter(|changes| changes.recounted.iter().all(|item| (*item as usize) < item_count));
                let changes =
                    changes.ok_or(TrainError::Malformed { node, reason: "invalid changed sources".into() })?;
                all.recounted.extend(changes.recounted);
                all.replaced.extend(changes.replaced);
            }
            all.replaced.sort_unstable();
            Ok::<_, TrainError>(all)
        };
        let changed_sources = self.session.compute(work).await??;
        self.state.lock().changed_sources = Some(Arc::new(changed_sources));
        Ok(self.session.exchanged_response())
    }

    fn own_selection(&self) -> Result<Arc<RecountSelection>, TrainError> {
        self.state.lock().own_selection.clone().ok_or_else(sources_not_selected)
    }

    /// Returns the sources that an incremental run counts again, or `None` in a run that counts all.
    fn changed_sources(&self) -> Result<Option<Arc<ChangedSources>>, TrainError> {
        if self.parent.is_none() {
            return Ok(None);
        }
        self.state.lock().changed_sources.clone().ok_or_else(sources_not_selected).map(Some)
    }

    /// Computes the neighbours of this owner's items in the virtual workers that belong to `round`.
    async fn count_round(&self, numbering: Arc<ItemNumbering>, round: u16) -> Result<TrainResponse, TrainError> {
        let weighting = self.weighting(&numbering).await?;
        let owned = WorkerAssignment::virtual_workers_on(&self.session.request.assignment.items, self.session.node());
        for virtual_worker in owned.into_iter().filter(|virtual_worker| virtual_worker % COUNT_ROUNDS == round) {
            let blocks = self.count_virtual_worker(virtual_worker, &numbering, weighting.clone()).await?;
            if self.session.stop.load(Ordering::Relaxed) {
                return Err(TrainError::Cancelled);
            }
            self.state.lock().blocks.insert(virtual_worker, blocks);
        }
        self.state.lock().numbering = Some(numbering);
        Ok(self.session.exchanged_response())
    }

    /// Returns the outgoing edges of a virtual worker's items, as one block per virtual worker of the targets.
    async fn count_virtual_worker(
        &self,
        virtual_worker: u16,
        numbering: &ItemNumbering,
        weighting: Arc<EdgeWeighting>,
    ) -> Result<Vec<Bytes>, TrainError> {
        let user_nodes = self.session.request.assignment.user_nodes();
        let histories = if user_nodes.contains(&self.session.node()) { Some(self.histories()?) } else { None };
        let changed_sources = self.changed_sources()?;
        if histories.as_ref().is_some_and(|histories| histories.item_count != numbering.item_count()) {
            return Err(TrainError::Invalid("the items were located with a different numbering".into()));
        }
        let sources = numbering.range_for_virtual_worker(virtual_worker);
        let blob =
            GraphBlob::Pairs { virtual_worker, first_item: sources.start as u32, item_count: sources.len() as u32 };
        let received = self.pull_from_others(user_nodes, blob).await?;

        let target_ranges: Vec<_> = (0..VIRTUAL_WORKERS).map(|id| numbering.range_for_virtual_worker(id)).collect();
        let threads = self.session.threads();
        let work = move || {
            let histories = histories.as_ref().map(|histories| histories.index(changed_sources.as_deref()));
            let received: Vec<(u64, &[u8])> = received.iter().map(|(node, bytes)| (*node, &bytes[..])).collect();
            let edges =
                graph::select_neighbours(threads, &weighting, &sources, histories, &received).map_err(malformed)?;
            Ok(into_bytes(graph::encode_blocks(&edges, &target_ranges)))
        };
        self.session.compute(work).await?
    }

    /// Pulls `blob` from each of `nodes` except this one.
    async fn pull_from_others(&self, nodes: Vec<u64>, blob: GraphBlob) -> Result<Vec<(u64, Bytes)>, TrainError> {
        let others = nodes.into_iter().filter(|node| *node != self.session.node());
        try_join_all(others.map(|node| async move { Ok((node, self.session.pull(node, blob).await?)) })).await
    }

    /// Returns the weighting of this run. The first call fetches what it needs from the other workers.
    async fn weighting(&self, numbering: &ItemNumbering) -> Result<Arc<EdgeWeighting>, TrainError> {
        let cached = self.state.lock().weighting.clone();
        if let Some(weighting) = cached.filter(|weighting| weighting.item_count() == numbering.item_count()) {
            return Ok(weighting);
        }
        let positives = self.session.fetch_positive_counts(numbering).await?;
        let settings = self.pairing.settings(numbering.item_count());
        let user_weight_sums = match settings.item_norm {
            ItemNorm::Weights => self.sum_over_users(GraphBlob::UserWeightSums, numbering.item_count()).await?,
            ItemNorm::Positives | ItemNorm::Length { .. } => Vec::new(),
        };
        let min_users = self.min_users_per_pair()?;
        let marks_single_users = self.marks_single_users();
        let work = move || {
            Arc::new(
                EdgeWeighting::new(&settings, &positives, &user_weight_sums)
                    .with_min_users(min_users)
                    .with_single_user_marks(marks_single_users),
            )
        };
        let weighting = self.session.compute(work).await?;
        self.state.lock().weighting = Some(weighting.clone());
        Ok(weighting)
    }

    /// Returns the number of users who must share a pair of items for it to become an edge.
    fn min_users_per_pair(&self) -> Result<u32, TrainError> {
        Ok(self.session.item_input()?.schema().anonymity_threshold)
    }

    fn marks_single_users(&self) -> bool {
        self.pairing.serves_public_lists() && self.session.request.cluster_format >= Feature::PublicAnonymity.format()
    }

    /// Pulls a blob with one number per item from every user worker, and returns the sums.
    async fn sum_over_users(&self, blob: GraphBlob, item_count: usize) -> Result<Vec<u64>, TrainError> {
        let mut totals = vec![0u64; item_count];
        for node in self.session.request.assignment.user_nodes() {
            let bytes = self.session.pull(node, blob).await?;
            let Some(sums) = decode_exact::<Vec<u64>>(&bytes).ok().filter(|sums| sums.len() == item_count) else {
                return Err(TrainError::Malformed { node, reason: "wrong number of sums by item".into() });
            };
            for (total, sum) in totals.iter_mut().zip(sums) {
                *total = total.saturating_add(sum);
            }
        }
        Ok(totals)
    }

    /// Returns the histories of this worker's users. Fails until the items are located.
    fn histories(&self) -> Result<LocalHistories, TrainError> {
        Ok(LocalHistories {
            users: self.session.users()?,
            item_numbers: self.session.item_numbers()?,
            item_count: self.session.item_owners()?.item_count(),
            pairing: self.pairing.clone(),
            index: self.state.lock().histories.clone(),
        })
    }

    /// Frees the memory that only the counting rounds need.
    fn release_counting_state(&self) {
        let mut state = self.state.lock();
        state.weighting = None;
        state.histories = Arc::default();
        state.served_counts.clear();
    }

    /// Serves [`GraphBlob::Pairs`].
    async fn serve_pairs(&self, virtual_worker: u16, sources: Range<usize>) -> Result<BlobContent, TrainError> {
        let owner = self.owner(virtual_worker)?;
        let histories = self.histories()?;
        if sources.end > histories.item_count {
            return Err(TrainError::Invalid(format!("the model has no item number {}", sources.end - 1)));
        }
        let chunks = {
            let mut state = self.state.lock();
            let served = state.served_counts.entry(owner).or_default();
            if served.sources != sources {
                *served = ServedCounts { sources: sources.clone(), chunks: Arc::default() };
            }
            served.chunks.clone()
        };
        let threads = self.session.threads();
        let changed_sources = self.changed_sources()?;
        let counts_users = self.min_users_per_pair()? > 1 || self.marks_single_users();
        let count = move || {
            into_bytes(graph::encode_counts(
                threads,
                histories.index(changed_sources.as_deref()),
                &sources,
                counts_users,
            ))
        };
        self.session.compute(move || chunks.get_or_init(count).clone()).await.map(BlobContent::Chunks)
    }

    /// Serves [`GraphBlob::Fingerprints`].
    fn serve_fingerprints(&self) -> Result<BlobContent, TrainError> {
        let side = self.session.items()?;
        let count = side.items.len();
        Ok(BlobContent::from_rows(count, 8, move |row, bytes| {
            bytes.extend(fingerprint(&side.items[row].1).to_le_bytes())
        }))
    }

    /// Returns the node that owns the items of a virtual worker.
    fn owner(&self, virtual_worker: u16) -> Result<u64, TrainError> {
        let owner = self.session.request.assignment.items.get(usize::from(virtual_worker));
        owner.copied().ok_or_else(|| TrainError::Invalid(format!("there is no virtual worker {virtual_worker}")))
    }

    /// Returns the numbering of the counted edges. Fails before the first round.
    fn numbering(&self) -> Result<Arc<ItemNumbering>, TrainError> {
        let numbering = self.state.lock().numbering.clone();
        numbering.ok_or_else(|| TrainError::out_of_order("read neighbours", "no counting round has run yet"))
    }

    /// Returns the blocks of edges from this owner's items to those of a virtual worker.
    fn own_blocks_to(&self, virtual_worker: u16) -> Result<Vec<Bytes>, TrainError> {
        self.owner(virtual_worker)?;
        self.numbering()?;
        Ok(self.state.lock().blocks.values().map(|blocks| blocks[usize::from(virtual_worker)].clone()).collect())
    }

    /// Returns the blocks of all edges that point to the items of a virtual worker. Local blocks are not copied.
    async fn fetch_blocks_to(&self, virtual_worker: u16) -> Result<ReceivedBlocks, TrainError> {
        let node = self.session.node();
        let assignment = &self.session.request.assignment;
        let mut blocks = self.pull_from_others(assignment.item_nodes(), GraphBlob::Edges { virtual_worker }).await?;
        if assignment.items.contains(&node) {
            blocks.extend(self.own_blocks_to(virtual_worker)?.into_iter().map(|block| (node, block)));
        }
        Ok(blocks)
    }
}

/// The histories of a worker's users, in a form that can be moved to the compute thread.
struct LocalHistories {
    users: Arc<WorkerUsers>,
    item_numbers: Arc<Vec<u32>>,
    item_count: usize,
    pairing: Arc<dyn PairCounting>,
    index: Arc<OnceLock<HistoryIndex>>,
}

impl LocalHistories {
    /// Returns the index, which has the pairs of only the changed sources if there is a selection. The first call of a
    /// run builds it.
    fn index(&self, changed_sources: Option<&ChangedSources>) -> &HistoryIndex {
        self.index.get_or_init(|| {
            let mut index = self.pairing.index_histories(&self.users.side, &self.item_numbers, self.item_count);
            if let Some(changed) = changed_sources {
                let mut is_counted = vec![false; self.item_count];
                for item in &changed.recounted {
                    if let Some(is_counted) = is_counted.get_mut(*item as usize) {
                        *is_counted = true;
                    }
                }
                index.retain_sources(&is_counted);
            }
            index
        })
    }

    /// Returns the number of pairs of each item number.
    fn pair_counts(&self) -> Vec<u64> {
        let mut by_number = vec![0; self.item_count];
        for (number, count) in self.item_numbers.iter().zip(self.pairing.pair_counts(&self.users.side)) {
            // An item that is only held out has no number.
            if let Some(entry) = by_number.get_mut(*number as usize) {
                *entry = count;
            }
        }
        by_number
    }
}

fn sources_not_selected() -> TrainError {
    TrainError::out_of_order("update neighbours", "the sources to count have not been selected yet")
}

fn malformed(error: MalformedData) -> TrainError {
    TrainError::Malformed { node: error.sender, reason: error.to_string() }
}

fn into_bytes(buffers: Vec<Vec<u8>>) -> Vec<Bytes> {
    buffers.into_iter().map(Bytes::from).collect()
}

/// Appends the edges of `blocks`, which point to `targets`, to `edges`.
fn decode_edges(
    blocks: &ReceivedBlocks,
    item_count: usize,
    targets: &Range<usize>,
    edges: &mut Vec<NumberedEdge>,
) -> Result<(), TrainError> {
    for (node, bytes) in blocks {
        graph::decode_blocks(*node, bytes, &(0..item_count), targets, edges).map_err(malformed)?;
    }
    Ok(())
}

/// Decodes and validates the blocks in the checkpoint of a virtual worker.
fn decode_checkpoint(
    node: u64,
    state: &[u8],
    virtual_worker: u16,
    numbering: &ItemNumbering,
) -> Result<Vec<Bytes>, MalformedData> {
    let Ok((blocks, [])) = postcard::take_from_bytes::<Vec<&[u8]>>(state) else {
        return Err(MalformedData { sender: node });
    };
    if !blocks.is_empty() && blocks.len() != usize::from(VIRTUAL_WORKERS) {
        return Err(MalformedData { sender: node });
    }
    let sources = numbering.range_for_virtual_worker(virtual_worker);
    for (target_virtual_worker, block) in (0..).zip(&blocks) {
        let targets = numbering.range_for_virtual_worker(target_virtual_worker);
        graph::decode_blocks(node, block, &sources, &targets, &mut Vec::new())?;
    }
    Ok(blocks.into_iter().map(Bytes::copy_from_slice).collect())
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
