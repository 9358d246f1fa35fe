//! The graph filter on a host: what users like together, counted where they are and added up where items are; then neighbours.
//!
//! Items are numbered in the order of all (`order`). A user host counts pairs of a virtual worker of sources at a time, and only when their
//! owner asks, so that no host ever holds more pairs than one virtual worker of sources has.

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
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

/// Rounds in which owners count neighbours: in each, the virtual workers whose number leaves this remainder.
pub(super) const COUNT_ROUNDS: u16 = 8;

/// A phase of counting.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum GraphRequest {
    /// Counts the neighbours of a share of this owner's items. Answer: `Exchanged`.
    Count {
        /// Items of each virtual worker.
        items: Vec<u32>,
        /// The index of the share, below `COUNT_ROUNDS`.
        round: u16,
    },
}

impl AlgorithmMessage for GraphRequest {
    const KIND: &'static str = "graph phase";
}

/// Lists that hosts read of one another.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum GraphBlob {
    /// From a user host that has located: for each of its touched items of virtual worker `vworker` what is liked together with it (`pairs`).
    Pairs {
        /// Item virtual worker of the sources.
        vworker: u16,
    },
    /// From a user host that has located: what the users of each of its touched items add to a pair, as the list of one item (`pairs`).
    Units,
    /// From an owner that has counted: the neighbours of each of its items, in order (`pairs`).
    Neighbours,
    /// From an owner: the fingerprints of its items (u64), in order.
    Fingerprints,
    /// From an owner that has counted: the weights that its items have for those of `reader` (`pairs`).
    Weights {
        /// The owner that asks.
        reader: u64,
    },
}

impl AlgorithmMessage for GraphBlob {
    const KIND: &'static str = "graph blob";
}

/// The pairs of items that a model counts, and its use of the neighbours that come of them.
pub(crate) trait PairCounting: Send + Sync {
    /// The sums of a touched item with all others, ascending by item; each user adds its `units` to a pair, or a share of them.
    fn count(&self, counter: &mut CooccurrenceCounter, side: &UserSide, units: &[u64], source: u32) -> Vec<(u32, u64)>;

    /// Ranks by the neighbours of all items.
    fn build_ranker(&self, by_source: AdjacencyMatrix) -> Arc<dyn EvaluationRanker>;
}

/// A host's side of a run.
pub(crate) struct NeighbourWorker {
    session: Arc<TrainingSession>,
    settings: GraphFilterSettings,
    pairing: Arc<dyn PairCounting>,
    state: Mutex<NeighbourWorkerState>,
}

/// State carried between phases.
#[derive(Default)]
struct NeighbourWorkerState {
    /// On an owner: the neighbours of its items by virtual worker, one row an item.
    lists: BTreeMap<u16, Arc<AdjacencyMatrix>>,
    /// On an owner: the order that those numbers are of.
    numbering: Option<Arc<ItemNumbering>>,
    /// On an owner, once it has asked: what the users of each item add to a pair.
    item_units: Option<Arc<Vec<u64>>>,
    /// On a user host: what each of its users adds to a pair, the same for every virtual worker of sources.
    user_units: Arc<OnceLock<Vec<u64>>>,
}

/// Sources that one task counts: their lists are very different in length.
const SOURCES_PER_TASK: usize = 16;

#[async_trait]
impl WorkerTrainer for NeighbourWorker {
    async fn run_phase(&self, phase: &EncodedMessage) -> Result<TrainResponse, TrainError> {
        let GraphRequest::Count { items, round } = phase.decode()?;
        self.count_round(ItemNumbering::new(&items)?, round).await
    }

    async fn serve_blob(&self, blob: &EncodedMessage) -> Result<BlobContent, TrainError> {
        let blob: GraphBlob = blob.decode()?;
        let written = match blob {
            GraphBlob::Pairs { vworker } if vworker >= VIRTUAL_WORKERS => {
                Err(TrainError::Invalid(format!("there is no virtual worker {vworker}")))
            }
            GraphBlob::Pairs { vworker } => {
                let pairing = self.pairing.clone();
                let (users, settings, threads) = (self.session.users()?, self.settings, self.session.threads());
                let (places, owners, units) =
                    (self.session.item_numbers()?, self.session.item_owners()?, self.state.lock().user_units.clone());
                self.session
                    .cached_blob(blob, move || {
                        let units = units.get_or_init(|| units_of_users(&users.side, &settings, owners.item_count()));
                        pairs::encode(&count_pairs(&*pairing, &users.side, units, &places, threads, vworker))
                    })
                    .await
            }
            GraphBlob::Units => {
                let (users, settings) = (self.session.users()?, self.settings);
                let (places, owners, units) =
                    (self.session.item_numbers()?, self.session.item_owners()?, self.state.lock().user_units.clone());
                self.session
                    .cached_blob(blob, move || {
                        let units = units.get_or_init(|| units_of_users(&users.side, &settings, owners.item_count()));
                        pairs::encode(&vec![(0, units_of_items(&users.side, units, &places))])
                    })
                    .await
            }
            GraphBlob::Neighbours => {
                let counted = self.neighbour_lists()?;
                self.session.cached_blob(blob, move || pairs::encode(&counted.lists(|_| true))).await
            }
            GraphBlob::Weights { reader } if !self.session.request.assignment.items.contains(&reader) => {
                Err(unknown_worker(reader))
            }
            GraphBlob::Weights { reader } => {
                let counted = self.neighbour_lists()?;
                let of_reader = counted.order.numbers_for_owner(&self.session.request.assignment, reader);
                self.session
                    .cached_blob(blob, move || {
                        let mut is_readers = vec![false; counted.order.item_count()];
                        of_reader.iter().for_each(|target| is_readers[*target as usize] = true);
                        pairs::encode(&counted.lists(|target| is_readers[target as usize]))
                    })
                    .await
            }
            GraphBlob::Fingerprints => return self.serve_fingerprints(),
        };
        written.map(BlobContent::from)
    }

    /// The neighbours of a virtual worker's items, as far as they are counted.
    fn checkpoint(&self, _: MatrixSide, vworker: u16, _: u32) -> Result<Bytes, TrainError> {
        let CountedNeighbours { order, lists } = self.neighbour_lists()?;
        let of_vworker = lists.get_key_value(&vworker).map(|(vworker, lists)| (*vworker, lists.clone()));
        Ok(pairs::encode(&CountedNeighbours { order, lists: of_vworker.into_iter().collect() }.lists(|_| true))?.into())
    }

    /// Takes up neighbours that are counted.
    async fn restore(
        &self,
        _: u32,
        _: VirtualWorkerStates,
        states: VirtualWorkerStates,
        order: ItemNumbering,
    ) -> Result<PartialSums, TrainError> {
        let mut lists = BTreeMap::new();
        for (vworker, state) in states {
            let (range, node) = (order.range_for_virtual_worker(vworker), self.session.node());
            let mut rows = AdjacencyMatrix::new();
            for (source, entries) in pairs::decode::<f32>(node, &state, order.item_count())? {
                let foreign = || TrainError::Malformed { node, reason: "neighbours of another virtual worker".into() };
                let at =
                    (source as usize).checked_sub(range.start).filter(|at| *at < range.len()).ok_or_else(foreign)?;
                while rows.row_count() < at {
                    rows.push_row([]);
                }
                rows.push_row(entries);
            }
            while rows.row_count() < range.len() {
                rows.push_row([]);
            }
            lists.insert(vworker, Arc::new(rows));
        }
        *self.state.lock() =
            NeighbourWorkerState { lists, numbering: Some(Arc::new(order)), ..NeighbourWorkerState::default() };
        Ok(PartialSums::new())
    }

    /// Ranks by the neighbours of all items.
    async fn build_ranker(&self, order: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError> {
        let pulled = self.session.pull_from_owners(GraphBlob::Neighbours).await?;
        let (total, settings) = (order.item_count(), self.settings);
        let work = move || -> Result<AdjacencyMatrix, TrainError> {
            let mut of_owners = Vec::new();
            for (node, blob) in pulled {
                of_owners.extend(pairs::decode::<f32>(node, &blob, total)?);
            }
            of_owners.sort_unstable_by_key(|(source, _)| *source);
            let mut by_source = AdjacencyMatrix::new();
            for (source, entries) in of_owners {
                while by_source.row_count() < source as usize {
                    by_source.push_row([]);
                }
                by_source.push_row(entries);
            }
            Ok(normalize_targets(&settings, &by_source, total))
        };
        Ok(self.pairing.build_ranker(self.session.compute(work).await??))
    }

    fn final_step(&self, vworker: u16) -> Option<u32> {
        Some(u32::from(vworker % COUNT_ROUNDS) + 1)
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

    /// Counts the neighbours of the items of every [`COUNT_ROUNDS`]th virtual worker of this owner.
    async fn count_round(&self, order: ItemNumbering, round: u16) -> Result<TrainResponse, TrainError> {
        let settings = self.settings;
        let positives = self.session.fetch_positive_counts(&order).await?;
        let units = match settings.item_norm {
            ItemNorm::Weights => self.fetch_item_units(&order).await?,
            ItemNorm::Positives | ItemNorm::Length { .. } => Arc::default(),
        };
        let weights = Arc::new(EdgeWeighting::new(&settings, &positives, &units));
        let own = WorkerAssignment::virtual_workers_on(&self.session.request.assignment.items, self.session.node());
        for vworker in own.into_iter().filter(|vworker| vworker % COUNT_ROUNDS == round) {
            let users = self.session.request.assignment.user_nodes();
            let blob = GraphBlob::Pairs { vworker };
            let pulls = users
                .into_iter()
                .map(|node| async move { Ok::<_, TrainError>((node, self.session.pull(node, blob).await?)) });
            let blobs = try_join_all(pulls).await?;
            let (range, threads) = (order.range_for_virtual_worker(vworker), self.session.threads());
            let (weights, items) = (weights.clone(), order.item_count());
            let work = move || -> Result<AdjacencyMatrix, TrainError> {
                let mut sums: Vec<Vec<Vec<(u32, u64)>>> = vec![Vec::new(); range.len()];
                for (node, blob) in blobs {
                    for (source, entries) in pairs::decode::<u64>(node, &blob, items)? {
                        let of_source = (source as usize).checked_sub(range.start).and_then(|at| sums.get_mut(at));
                        let of_source = of_source.ok_or_else(|| TrainError::Malformed {
                            node,
                            reason: "a source that was not asked for".into(),
                        })?;
                        of_source.push(entries);
                    }
                }
                Ok(select_neighbours(&weights, (threads, items), range.start, sums))
            };
            let lists = self.session.compute(work).await??;
            if self.session.stop.load(Ordering::Relaxed) {
                return Err(TrainError::Cancelled);
            }
            self.state.lock().lists.insert(vworker, Arc::new(lists));
        }
        self.state.lock().numbering = Some(Arc::new(order));
        Ok(self.session.exchanged_response())
    }

    /// The summed pair weights of each item's users, fetched once from the user hosts.
    async fn fetch_item_units(&self, order: &ItemNumbering) -> Result<Arc<Vec<u64>>, TrainError> {
        let known = self.state.lock().item_units.clone();
        if let Some(units) = known {
            return Ok(units);
        }
        let mut units = vec![0u64; order.item_count()];
        for node in self.session.request.assignment.user_nodes() {
            for (_, entries) in
                pairs::decode::<u64>(node, &self.session.pull(node, GraphBlob::Units).await?, units.len())?
            {
                // Whole numbers: hosts in any order give the same.
                entries.into_iter().for_each(|(item, sum)| {
                    let unit = &mut units[item as usize];
                    *unit = unit.saturating_add(sum);
                });
            }
        }
        let units = Arc::new(units);
        self.state.lock().item_units = Some(units.clone());
        Ok(units)
    }

    /// Serves [`GraphBlob::Fingerprints`].
    fn serve_fingerprints(&self) -> Result<BlobContent, TrainError> {
        let items = self.session.items()?;
        let push = move |n: usize, bytes: &mut Vec<u8>| bytes.extend(fingerprint(&items.items[n].1).to_le_bytes());
        Ok(BlobContent::from_rows(self.session.items()?.items.len(), 8, push))
    }

    fn neighbour_lists(&self) -> Result<CountedNeighbours, TrainError> {
        let state = self.state.lock();
        let missing = || TrainError::out_of_order("for neighbours", "count comes first");
        let (order, lists) = (state.numbering.clone().ok_or_else(missing)?, state.lists.clone());
        Ok(CountedNeighbours { order, lists })
    }

    /// The weights that all items have for this owner's: by its place, with the source's fingerprint.
    async fn fetch_incoming_weights(&self) -> Result<Vec<NeighbourWeight>, TrainError> {
        let (CountedNeighbours { order, .. }, settings) = (self.neighbour_lists()?, self.settings);
        let reader = self.session.node();
        let prints = self.session.pull_from_owners(GraphBlob::Fingerprints).await?;
        let lists = self.session.pull_from_owners(GraphBlob::Weights { reader }).await?;
        let open = self.session.request.clone();
        let work = move || -> Result<Vec<NeighbourWeight>, TrainError> {
            let mut of_number = vec![0u64; order.item_count()];
            for (node, prints) in prints {
                let of_owner = order.numbers_for_owner(&open.assignment, node);
                if prints.len() != of_owner.len() * 8 {
                    return Err(TrainError::Malformed {
                        node,
                        reason: "fingerprints of another number of items".into(),
                    });
                }
                let prints = prints.as_chunks().0.iter().map(|eight| u64::from_le_bytes(*eight));
                of_owner.iter().zip(prints).for_each(|(number, print)| of_number[*number as usize] = print);
            }
            let own = order.numbers_for_owner(&open.assignment, reader);
            let mut places = vec![u32::MAX; order.item_count()];
            (0..).zip(&own).for_each(|(place, number)| places[*number as usize] = place);
            let mut by_target: Vec<Vec<(u32, f32)>> = vec![Vec::new(); own.len()];
            for (node, blob) in lists {
                for (source, entries) in pairs::decode::<f32>(node, &blob, order.item_count())? {
                    for (target, weight) in entries {
                        let foreign =
                            || TrainError::Malformed { node, reason: "a weight for another owner's item".into() };
                        let of_target = by_target.get_mut(places[target as usize] as usize).ok_or_else(foreign)?;
                        of_target.push((source, weight));
                    }
                }
            }
            let mut weights = Vec::new();
            for (at, mut entries) in (0..).zip(by_target) {
                // Owners come one after the other; what weights add up to must not depend on who they are.
                entries.sort_unstable_by_key(|(source, _)| *source);
                settings.normalize_target(&mut entries);
                let neighbour = |(source, weight): (u32, f32)| NeighbourWeight {
                    source: of_number[source as usize],
                    target_index: at,
                    weight,
                };
                weights.extend(entries.into_iter().map(neighbour));
            }
            Ok(weights)
        };
        self.session.compute(work).await?
    }
}

/// The neighbour lists that an owner has computed.
struct CountedNeighbours {
    order: Arc<ItemNumbering>,
    /// By virtual worker.
    lists: BTreeMap<u16, Arc<AdjacencyMatrix>>,
}

impl CountedNeighbours {
    /// The neighbours that `keep` holds for, of every item that has any.
    fn lists(&self, keep: impl Fn(u32) -> bool) -> SparseLists<f32> {
        let rows = self.lists.iter().flat_map(|(vworker, lists)| {
            self.order
                .range_for_virtual_worker(*vworker)
                .zip(0..lists.row_count())
                .map(move |(source, row)| (source as u32, lists.row(row)))
        });
        let kept = rows.map(|(source, (targets, weights))| {
            let entries = targets.iter().copied().zip(weights.iter().copied());
            (source, entries.filter(|(target, _)| keep(*target)).collect::<Vec<_>>())
        });
        kept.filter(|(_, entries)| !entries.is_empty()).collect()
    }
}

/// The weight that each of this host's users adds to a pair.
fn units_of_users(side: &UserSide, settings: &GraphFilterSettings, items: usize) -> Vec<u64> {
    (0..side.adjacency.row_count())
        .map(|user| settings.user_pair_weight(side.adjacency.row(user).0.len(), items))
        .collect()
}

/// The summed pair weights of this host's users for each touched item, by global item number.
fn units_of_items(side: &UserSide, units: &[u64], places: &[u32]) -> Vec<(u32, u64)> {
    let sum =
        |at: usize| side.by_item.row(at).0.iter().fold(0u64, |sum, user| sum.saturating_add(units[*user as usize]));
    let known = places.iter().enumerate().filter(|(_, place)| **place != u32::MAX);
    known.map(|(at, place)| (*place, sum(at))).collect()
}

/// Counts co-occurrences for this host's touched items of one virtual worker, using global item numbers.
fn count_pairs(
    pairing: &dyn PairCounting,
    side: &UserSide,
    units: &[u64],
    places: &[u32],
    threads: usize,
    vworker: u16,
) -> SparseLists<u64> {
    let sources: Vec<usize> = side.referenced_item_range(vworker).filter(|at| places[*at] != u32::MAX).collect();
    let mut lists: SparseLists<u64> = sources.iter().map(|at| (places[*at], Vec::new())).collect();
    let tasks = lists.chunks_mut(SOURCES_PER_TASK).zip(sources.chunks(SOURCES_PER_TASK)).collect();
    parallel::for_each(
        threads,
        tasks,
        || CooccurrenceCounter::new(side.referenced_items.len()),
        |counter, (lists, sources)| {
            for ((_, sums), at) in lists.iter_mut().zip(sources) {
                let counted = pairing.count(counter, side, units, *at as u32);
                // Touched items are in the order of all items, and so are their numbers.
                *sums = counted.into_iter().map(|(other, sum)| (places[other as usize], sum)).collect();
            }
        },
    );
    lists.retain(|(_, sums)| !sums.is_empty());
    lists
}

/// The neighbours of sources `first..` of so many items, from the sums of each host.
fn select_neighbours(
    weights: &EdgeWeighting,
    (threads, items): (usize, usize),
    first: usize,
    sums: Vec<Vec<Vec<(u32, u64)>>>,
) -> AdjacencyMatrix {
    let mut lists = vec![Vec::new(); sums.len()];
    let tasks = lists.chunks_mut(SOURCES_PER_TASK).zip(sums.chunks(SOURCES_PER_TASK)).enumerate().collect();
    parallel::for_each(
        threads,
        tasks,
        || CooccurrenceCounter::new(items),
        |counter, (task, (lists, sums))| {
            for ((at, list), sums) in (first + task * SOURCES_PER_TASK..).zip(lists).zip(sums) {
                *list = weights.neighbours(at as u32, &counter.merge(sums));
            }
        },
    );
    let mut rows = AdjacencyMatrix::new();
    lists.into_iter().for_each(|list| rows.push_row(list));
    rows
}

/// Parts with the weights that sources have for this owner's items, which come in the order of their places on it.
fn write_parts(writer: &PartWriter, weights: &[NeighbourWeight]) -> Result<Vec<PublishedPart>, TrainError> {
    let stored = writer.write_parts(|vworker, range| {
        let place = |at: usize| weights.partition_point(|neighbour| (neighbour.target_index as usize) < at);
        let mut neighbours = weights[place(range.start)..place(range.end)].to_vec();
        neighbours.iter_mut().for_each(|neighbour| neighbour.target_index -= range.start as u32);
        // Two sources of one fingerprint leave the larger weight.
        neighbours.sort_unstable_by(|a, b| {
            (a.source, a.target_index).cmp(&(b.source, b.target_index)).then(b.weight.total_cmp(&a.weight))
        });
        neighbours.dedup_by_key(|neighbour| (neighbour.source, neighbour.target_index));
        let part = part::NeighbourPart {
            slots: PartWriter::slots(vworker),
            items: PartItem::from_item_side(&writer.items, range),
            neighbours,
        };
        Ok((part.encode().map_err(part::PartFormatError::into_diverged)?, ()))
    })?;
    Ok(stored.into_iter().map(|(part, ())| part).collect())
}
