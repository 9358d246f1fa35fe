//! The graph filter on a host: what users like together, counted where they are and added up where items are; then neighbours.
//!
//! Items are numbered in the order of all (`order`). A user host counts pairs of a virtual worker of sources at a time, and only when their
//! owner asks, so that no host ever holds more pairs than one virtual worker of sources has.

use super::pairs::{self, Lists};
use crate::part::{self, Neighbour, Row};
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::{
    Adjacency,
    graph::{Counter, ItemNorm, Settings, Weights, balance},
    parallel,
};
use docent_placement::hash::fingerprint;
use docent_train::blob::Content;
use docent_train::family::{Host, Ranking};
use docent_train::load::UserSide;
use docent_train::message::{Message, Opaque, Side, Sums};
use docent_train::worker::{Order, Published, Session, States, Writer, no_host};
use docent_train::{Error, Hosts, PartInfo, TrainResponse, VWORKERS};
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
pub enum Request {
    /// Counts the neighbours of a share of this owner's items. Answer: `Exchanged`.
    Count {
        /// Items of each virtual worker.
        items: Vec<u32>,
        /// The index of the share, below `COUNT_ROUNDS`.
        round: u16,
    },
}

impl Message for Request {
    const KIND: &'static str = "graph phase";
}

/// Lists that hosts read of one another.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Blob {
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

impl Message for Blob {
    const KIND: &'static str = "graph blob";
}

/// The pairs of items that a model counts, and its use of the neighbours that come of them.
pub(crate) trait Pairing: Send + Sync {
    /// The sums of a touched item with all others, ascending by item; each user adds its `units` to a pair, or a share of them.
    fn count(&self, counter: &mut Counter, side: &UserSide, units: &[u64], source: u32) -> Vec<(u32, u64)>;

    /// Ranks by the neighbours of all items.
    fn ranking(&self, by_source: Adjacency) -> Arc<dyn Ranking>;
}

/// A host's side of a run.
pub(crate) struct Counting {
    session: Arc<Session>,
    settings: Settings,
    pairing: Arc<dyn Pairing>,
    state: Mutex<State>,
}

/// State carried between phases.
#[derive(Default)]
struct State {
    /// On an owner: the neighbours of its items by virtual worker, one row an item.
    lists: BTreeMap<u16, Arc<Adjacency>>,
    /// On an owner: the order that those numbers are of.
    order: Option<Arc<Order>>,
    /// On an owner, once it has asked: what the users of each item add to a pair.
    units: Option<Arc<Vec<u64>>>,
    /// On a user host: what each of its users adds to a pair, the same for every virtual worker of sources.
    of_users: Arc<OnceLock<Vec<u64>>>,
}

/// Sources that one task counts: their lists are very different in length.
const SOURCES_OF_TASK: usize = 16;

#[async_trait]
impl Host for Counting {
    async fn phase(&self, phase: &Opaque) -> Result<TrainResponse, Error> {
        let Request::Count { items, round } = phase.read()?;
        self.count(Order::new(&items)?, round).await
    }

    async fn serve(&self, blob: &Opaque) -> Result<Content, Error> {
        let blob: Blob = blob.read()?;
        let written = match blob {
            Blob::Pairs { vworker } if vworker >= VWORKERS => {
                Err(Error::Invalid(format!("there is no virtual worker {vworker}")))
            }
            Blob::Pairs { vworker } => {
                let pairing = self.pairing.clone();
                let (users, settings, threads) = (self.session.users()?, self.settings, self.session.threads());
                let (places, owners, units) =
                    (self.session.located()?, self.session.owners()?, self.state.lock().of_users.clone());
                self.session
                    .written(blob, move || {
                        let units = units.get_or_init(|| units_of_users(&users.side, &settings, owners.items()));
                        pairs::encode(&count_pairs(&*pairing, &users.side, units, &places, threads, vworker))
                    })
                    .await
            }
            Blob::Units => {
                let (users, settings) = (self.session.users()?, self.settings);
                let (places, owners, units) =
                    (self.session.located()?, self.session.owners()?, self.state.lock().of_users.clone());
                self.session
                    .written(blob, move || {
                        let units = units.get_or_init(|| units_of_users(&users.side, &settings, owners.items()));
                        pairs::encode(&vec![(0, units_of_items(&users.side, units, &places))])
                    })
                    .await
            }
            Blob::Neighbours => {
                let counted = self.counted()?;
                self.session.written(blob, move || pairs::encode(&counted.lists(|_| true))).await
            }
            Blob::Weights { reader } if !self.session.open.hosts.items.contains(&reader) => Err(no_host(reader)),
            Blob::Weights { reader } => {
                let counted = self.counted()?;
                let of_reader = counted.order.of_owner(&self.session.open.hosts, reader);
                self.session
                    .written(blob, move || {
                        let mut is_readers = vec![false; counted.order.total()];
                        of_reader.iter().for_each(|target| is_readers[*target as usize] = true);
                        pairs::encode(&counted.lists(|target| is_readers[target as usize]))
                    })
                    .await
            }
            Blob::Fingerprints => return self.serve_fingerprints(),
        };
        written.map(Content::from)
    }

    /// The neighbours of a virtual worker's items, as far as they are counted.
    fn checkpoint(&self, _: Side, vworker: u16, _: u32) -> Result<Bytes, Error> {
        let Counted { order, lists } = self.counted()?;
        let of_vworker = lists.get_key_value(&vworker).map(|(vworker, lists)| (*vworker, lists.clone()));
        Ok(pairs::encode(&Counted { order, lists: of_vworker.into_iter().collect() }.lists(|_| true))?.into())
    }

    /// Takes up neighbours that are counted.
    async fn restore(&self, _: u32, _: States, states: States, order: Order) -> Result<Sums, Error> {
        let mut lists = BTreeMap::new();
        for (vworker, state) in states {
            let (range, node) = (order.of_vworker(vworker), self.session.node());
            let mut rows = Adjacency::new();
            for (source, entries) in pairs::decode::<f32>(node, &state, order.total())? {
                let foreign = || Error::Malformed { node, reason: "neighbours of another virtual worker".into() };
                let at =
                    (source as usize).checked_sub(range.start).filter(|at| *at < range.len()).ok_or_else(foreign)?;
                while rows.rows() < at {
                    rows.push_row([]);
                }
                rows.push_row(entries);
            }
            while rows.rows() < range.len() {
                rows.push_row([]);
            }
            lists.insert(vworker, Arc::new(rows));
        }
        *self.state.lock() = State { lists, order: Some(Arc::new(order)), ..State::default() };
        Ok(Sums::new())
    }

    /// Ranks by the neighbours of all items.
    async fn ranking(&self, order: &Order) -> Result<Arc<dyn Ranking>, Error> {
        let pulled = self.session.pull_from_owners(Blob::Neighbours).await?;
        let (total, settings) = (order.total(), self.settings);
        let work = move || -> Result<Adjacency, Error> {
            let mut of_owners = Vec::new();
            for (node, blob) in pulled {
                of_owners.extend(pairs::decode::<f32>(node, &blob, total)?);
            }
            of_owners.sort_unstable_by_key(|(source, _)| *source);
            let mut by_source = Adjacency::new();
            for (source, entries) in of_owners {
                while by_source.rows() < source as usize {
                    by_source.push_row([]);
                }
                by_source.push_row(entries);
            }
            Ok(balance(&settings, &by_source, total))
        };
        Ok(self.pairing.ranking(self.session.compute(work).await??))
    }

    fn settled(&self, vworker: u16) -> Option<u32> {
        Some(u32::from(vworker % COUNT_ROUNDS) + 1)
    }

    async fn publish(&self, writer: Writer) -> Result<Published, Error> {
        let weights = self.weights().await?;
        let parts = self.session.compute(move || write_parts(&writer, &weights)).await??;
        Ok(Published { parts, summary: Bytes::new() })
    }
}

impl Counting {
    pub(crate) fn new(settings: Settings, pairing: Arc<dyn Pairing>, session: Arc<Session>) -> Self {
        Self { session, settings, pairing, state: Mutex::default() }
    }

    /// Counts the neighbours of the items of every [`COUNT_ROUNDS`]th virtual worker of this owner.
    async fn count(&self, order: Order, round: u16) -> Result<TrainResponse, Error> {
        let settings = self.settings;
        let positives = self.session.positives(&order).await?;
        let units = match settings.item_norm {
            ItemNorm::Weights => self.units(&order).await?,
            ItemNorm::Positives | ItemNorm::Length { .. } => Arc::default(),
        };
        let weights = Arc::new(Weights::new(&settings, &positives, &units));
        let own = Hosts::vworkers_of(&self.session.open.hosts.items, self.session.node());
        for vworker in own.into_iter().filter(|vworker| vworker % COUNT_ROUNDS == round) {
            let users = self.session.open.hosts.user_nodes();
            let blob = Blob::Pairs { vworker };
            let pulls = users
                .into_iter()
                .map(|node| async move { Ok::<_, Error>((node, self.session.pull(node, blob).await?)) });
            let blobs = try_join_all(pulls).await?;
            let (range, threads) = (order.of_vworker(vworker), self.session.threads());
            let (weights, items) = (weights.clone(), order.total());
            let work = move || -> Result<Adjacency, Error> {
                let mut sums: Vec<Vec<Vec<(u32, u64)>>> = vec![Vec::new(); range.len()];
                for (node, blob) in blobs {
                    for (source, entries) in pairs::decode::<u64>(node, &blob, items)? {
                        let of_source = (source as usize).checked_sub(range.start).and_then(|at| sums.get_mut(at));
                        let of_source = of_source.ok_or_else(|| Error::Malformed {
                            node,
                            reason: "a source that was not asked for".into(),
                        })?;
                        of_source.push(entries);
                    }
                }
                Ok(neighbours(&weights, (threads, items), range.start, sums))
            };
            let lists = self.session.compute(work).await??;
            if self.session.stop.load(Ordering::Relaxed) {
                return Err(Error::Cancelled);
            }
            self.state.lock().lists.insert(vworker, Arc::new(lists));
        }
        self.state.lock().order = Some(Arc::new(order));
        Ok(self.session.exchanged())
    }

    /// The summed pair weights of each item's users, fetched once from the user hosts.
    async fn units(&self, order: &Order) -> Result<Arc<Vec<u64>>, Error> {
        let known = self.state.lock().units.clone();
        if let Some(units) = known {
            return Ok(units);
        }
        let mut units = vec![0u64; order.total()];
        for node in self.session.open.hosts.user_nodes() {
            for (_, entries) in pairs::decode::<u64>(node, &self.session.pull(node, Blob::Units).await?, units.len())? {
                // Whole numbers: hosts in any order give the same.
                entries.into_iter().for_each(|(item, sum)| {
                    let unit = &mut units[item as usize];
                    *unit = unit.saturating_add(sum);
                });
            }
        }
        let units = Arc::new(units);
        self.state.lock().units = Some(units.clone());
        Ok(units)
    }

    /// Serves [`Blob::Fingerprints`].
    fn serve_fingerprints(&self) -> Result<Content, Error> {
        let items = self.session.items()?;
        let push = move |n: usize, bytes: &mut Vec<u8>| bytes.extend(fingerprint(&items.items[n].1).to_le_bytes());
        Ok(Content::of_rows(self.session.items()?.items.len(), 8, push))
    }

    fn counted(&self) -> Result<Counted, Error> {
        let state = self.state.lock();
        let missing = || Error::out_of_turn("for neighbours", "count comes first");
        let (order, lists) = (state.order.clone().ok_or_else(missing)?, state.lists.clone());
        Ok(Counted { order, lists })
    }

    /// The weights that all items have for this owner's: by its place, with the source's fingerprint.
    async fn weights(&self) -> Result<Vec<Neighbour>, Error> {
        let (Counted { order, .. }, settings) = (self.counted()?, self.settings);
        let reader = self.session.node();
        let prints = self.session.pull_from_owners(Blob::Fingerprints).await?;
        let lists = self.session.pull_from_owners(Blob::Weights { reader }).await?;
        let open = self.session.open.clone();
        let work = move || -> Result<Vec<Neighbour>, Error> {
            let mut of_number = vec![0u64; order.total()];
            for (node, prints) in prints {
                let of_owner = order.of_owner(&open.hosts, node);
                if prints.len() != of_owner.len() * 8 {
                    return Err(Error::Malformed { node, reason: "fingerprints of another number of items".into() });
                }
                let prints = prints.as_chunks().0.iter().map(|eight| u64::from_le_bytes(*eight));
                of_owner.iter().zip(prints).for_each(|(number, print)| of_number[*number as usize] = print);
            }
            let own = order.of_owner(&open.hosts, reader);
            let mut places = vec![u32::MAX; order.total()];
            (0..).zip(&own).for_each(|(place, number)| places[*number as usize] = place);
            let mut by_target: Vec<Vec<(u32, f32)>> = vec![Vec::new(); own.len()];
            for (node, blob) in lists {
                for (source, entries) in pairs::decode::<f32>(node, &blob, order.total())? {
                    for (target, weight) in entries {
                        let foreign = || Error::Malformed { node, reason: "a weight for another owner's item".into() };
                        let of_target = by_target.get_mut(places[target as usize] as usize).ok_or_else(foreign)?;
                        of_target.push((source, weight));
                    }
                }
            }
            let mut weights = Vec::new();
            for (at, mut entries) in (0..).zip(by_target) {
                // Owners come one after the other; what weights add up to must not depend on who they are.
                entries.sort_unstable_by_key(|(source, _)| *source);
                settings.balance_target(&mut entries);
                let neighbour =
                    |(source, weight): (u32, f32)| Neighbour { source: of_number[source as usize], at, weight };
                weights.extend(entries.into_iter().map(neighbour));
            }
            Ok(weights)
        };
        self.session.compute(work).await?
    }
}

/// The neighbour lists that an owner has computed.
struct Counted {
    order: Arc<Order>,
    /// By virtual worker.
    lists: BTreeMap<u16, Arc<Adjacency>>,
}

impl Counted {
    /// The neighbours that `keep` holds for, of every item that has any.
    fn lists(&self, keep: impl Fn(u32) -> bool) -> Lists<f32> {
        let rows = self.lists.iter().flat_map(|(vworker, lists)| {
            self.order
                .of_vworker(*vworker)
                .zip(0..lists.rows())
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
fn units_of_users(side: &UserSide, settings: &Settings, items: usize) -> Vec<u64> {
    (0..side.adjacency.rows()).map(|user| settings.unit(side.adjacency.row(user).0.len(), items)).collect()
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
    pairing: &dyn Pairing,
    side: &UserSide,
    units: &[u64],
    places: &[u32],
    threads: usize,
    vworker: u16,
) -> Lists<u64> {
    let sources: Vec<usize> = side.touched_of(vworker).filter(|at| places[*at] != u32::MAX).collect();
    let mut lists: Lists<u64> = sources.iter().map(|at| (places[*at], Vec::new())).collect();
    let tasks = lists.chunks_mut(SOURCES_OF_TASK).zip(sources.chunks(SOURCES_OF_TASK)).collect();
    parallel::for_each(
        threads,
        tasks,
        || Counter::new(side.touched.len()),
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
fn neighbours(
    weights: &Weights,
    (threads, items): (usize, usize),
    first: usize,
    sums: Vec<Vec<Vec<(u32, u64)>>>,
) -> Adjacency {
    let mut lists = vec![Vec::new(); sums.len()];
    let tasks = lists.chunks_mut(SOURCES_OF_TASK).zip(sums.chunks(SOURCES_OF_TASK)).enumerate().collect();
    parallel::for_each(
        threads,
        tasks,
        || Counter::new(items),
        |counter, (task, (lists, sums))| {
            for ((at, list), sums) in (first + task * SOURCES_OF_TASK..).zip(lists).zip(sums) {
                *list = weights.neighbours(at as u32, &counter.merge(sums));
            }
        },
    );
    let mut rows = Adjacency::new();
    lists.into_iter().for_each(|list| rows.push_row(list));
    rows
}

/// Parts with the weights that sources have for this owner's items, which come in the order of their places on it.
fn write_parts(writer: &Writer, weights: &[Neighbour]) -> Result<Vec<PartInfo>, Error> {
    let stored = writer.each(|vworker, range| {
        let place = |at: usize| weights.partition_point(|neighbour| (neighbour.at as usize) < at);
        let mut neighbours = weights[place(range.start)..place(range.end)].to_vec();
        neighbours.iter_mut().for_each(|neighbour| neighbour.at -= range.start as u32);
        // Two sources of one fingerprint leave the larger weight.
        neighbours.sort_unstable_by(|a, b| (a.source, a.at).cmp(&(b.source, b.at)).then(b.weight.total_cmp(&a.weight)));
        neighbours.dedup_by_key(|neighbour| (neighbour.source, neighbour.at));
        let part = part::Neighbours { slots: Writer::slots(vworker), items: Row::of(&writer.items, range), neighbours };
        Ok((part.encode().map_err(part::Error::diverged)?, ()))
    })?;
    Ok(stored.into_iter().map(|(part, ())| part).collect())
}
