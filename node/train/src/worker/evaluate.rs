//! Measuring on a user host: every item ranked for users with something held out.
use super::{order::Order, session::Session, users::Users};
use crate::{Comparison, Error, TrainResponse, VWORKERS, family::Ranking, load::ItemKey, message::Blob, wire};
use bytes::Bytes;
use docent_model::{
    Kernel,
    evaluation::{ItemCounts, Judged, Sums, weights},
    metrics::Metrics,
    tree,
};
use futures::future::try_join_all;
use std::{
    cmp::Reverse,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// NDCG at this cut-off is compared with that of popular items.
const CUTOFF: usize = 20;

type PartialSums = Vec<tree::Node<Vec<f64>>>;

/// The inputs of an evaluation on the compute thread.
pub struct Measure {
    pub users: Arc<Users>,
    /// Positives of all items in their order.
    pub positives: Vec<u32>,
    /// Per touched item its number, `u32::MAX` when it is not in the model.
    places: Arc<Vec<u32>>,
    /// Users in the cluster.
    users_total: u64,
    cutoffs: Vec<u16>,
    users_max: usize,
    pub kernel: Kernel,
    pub threads: usize,
    stop: Arc<AtomicBool>,
}

impl Session {
    pub(super) async fn evaluate(
        &self,
        order: &Order,
        users_total: u64,
        cutoffs: &[u16],
        users_max: u32,
    ) -> Result<TrainResponse, Error> {
        let ranking = self.host()?.ranking(order).await?;
        let measure = self.measure(order, users_max).await?.at(users_total, cutoffs)?;
        self.measured(measure, ranking).await
    }

    /// Prepares an evaluation of about `users_max` users (0 for all), with no cut-offs yet.
    pub async fn measure(&self, order: &Order, users_max: u32) -> Result<Measure, Error> {
        let users = self.users()?;
        Ok(Measure {
            positives: self.positives(order).await?,
            places: Arc::new(self.places(&users, order).await?),
            users,
            users_total: 0,
            cutoffs: Vec::new(),
            users_max: if users_max == 0 { usize::MAX } else { users_max.div_ceil(u32::from(VWORKERS)) as usize },
            kernel: self.context.kernel,
            threads: self.context.options.threads,
            stop: self.stop.clone(),
        })
    }

    /// Measures on the compute thread, and after that the live version beside it.
    async fn measured(&self, measure: Measure, ranking: Arc<dyn Ranking>) -> Result<TrainResponse, Error> {
        let measure = Arc::new(measure);
        let (of_all, is_compared) = (measure.clone(), self.open.incumbent.is_some());
        let work = move || {
            let (sums, shown) = of_all.run(&*ranking)?;
            let newer = if is_compared { of_all.newer(&*ranking)? } else { Vec::new() };
            Ok::<_, Error>((sums, shown, newer))
        };
        let (sums, shown, newer) = self.context.compute.run(work).await??;
        self.state().shown = Some(shown.into_iter().flat_map(u32::to_le_bytes).collect::<Vec<_>>().into());
        let beside = self.beside(measure, newer).await?;
        Ok(TrainResponse::Evaluated { sums, beside, bytes_pulled: self.bytes_pulled() })
    }

    /// All items' rows of `dim` values in their order, from what `blob` is of each owner.
    pub async fn all_rows(&self, dim: usize, blob: impl Into<Blob>, order: &Order) -> Result<Vec<f32>, Error> {
        let mut items = vec![0.0f32; order.total() * dim];
        for (node, rows) in self.pull_from_owners(blob).await? {
            let of_owner = order.of_owner(&self.open.hosts, node);
            if rows.len() != of_owner.len() * dim * 4 {
                return Err(Error::Malformed { node, reason: "a table of another size".into() });
            }
            for (at, row) in of_owner.iter().zip(rows.chunks_exact(dim * 4)) {
                let to = &mut items[*at as usize * dim..][..dim];
                wire::read_floats(row, to);
            }
        }
        Ok(items)
    }

    /// Positives of all items, in their order.
    pub async fn positives(&self, order: &Order) -> Result<Vec<u32>, Error> {
        let pulled = self.pull_from_owners(Blob::Positives).await?;
        let mut positives = vec![0; order.total()];
        for (node, list) in pulled {
            let of_owner = order.of_owner(&self.open.hosts, node);
            if list.len() != of_owner.len() * 4 {
                return Err(Error::Malformed { node, reason: "positives of another number of items".into() });
            }
            of_owner.iter().zip(wire::numbers(&list)).for_each(|(at, count)| positives[*at as usize] = count);
        }
        Ok(positives)
    }

    /// For each item that this host's users touched its number in the order of all, `u32::MAX` for one that is not in the model.
    pub async fn places(&self, users: &Users, order: &Order) -> Result<Vec<u32>, Error> {
        let pulled = self.pull_from_owners(Blob::Places { reader: self.context.options.node }).await?;
        let mut places = vec![u32::MAX; users.side.touched.len()];
        for (node, list) in pulled {
            let of_owner = order.of_owner(&self.open.hosts, node);
            let touched = users.touched.get(&node).map_or(&[][..], |touched| touched.as_slice());
            if list.len() != touched.len() * 4 {
                return Err(Error::Malformed { node, reason: "places of another number of items".into() });
            }
            for (at, place) in touched.iter().zip(wire::numbers(&list)).filter(|(_, place)| *place != u32::MAX) {
                let number = of_owner.get(place as usize);
                let malformed = || Error::Malformed { node, reason: "a place beyond its items".into() };
                places[*at as usize] = *number.ok_or_else(malformed)?;
            }
        }
        Ok(places)
    }

    /// The same blob of every owner of items.
    pub async fn pull_from_owners(&self, blob: impl Into<Blob>) -> Result<Vec<(u64, Bytes)>, Error> {
        let (owners, blob) = (self.open.hosts.item_nodes(), &blob.into());
        try_join_all(owners.into_iter().map(|node| async move { Ok((node, self.pull(node, blob.clone()).await?)) }))
            .await
    }
}

impl Measure {
    /// At these cut-offs, in a cluster of so many users.
    fn at(self, users_total: u64, cutoffs: &[u16]) -> Result<Self, Error> {
        match cutoffs.len() {
            1..=16 => Ok(Self { users_total, cutoffs: cutoffs.to_vec(), ..self }),
            _ => Err(Error::Invalid("evaluation needs 1 to 16 cut-offs".into())),
        }
    }

    /// The same users, with another version's items: their keys, sorted, and their positives.
    pub fn with_items(&self, keys: &[ItemKey], positives: Vec<u32>) -> Self {
        let place = |key: &ItemKey| keys.binary_search(key).map_or(u32::MAX, |place| place as u32);
        let places = self.users.side.touched.iter().map(place).collect();
        let (users, cutoffs, stop) = (self.users.clone(), self.cutoffs.clone(), self.stop.clone());
        Self { users, positives, places: Arc::new(places), cutoffs, stop, ..*self }
    }

    /// The number of a touched item, if the model has it.
    pub fn place(&self, touched: u32) -> Option<u32> {
        self.places.get(touched as usize).copied().filter(|place| *place != u32::MAX)
    }

    /// Partial sums, and in how many lists each item is, cut-off by cut-off.
    fn run(&self, ranking: &dyn Ranking) -> Result<(PartialSums, Vec<u32>), Error> {
        let mut shown = vec![0; self.cutoffs.len() * self.positives.len()];
        let mut popular: Vec<u32> = (0..self.positives.len() as u32).collect();
        popular.sort_by_key(|item| Reverse(self.positives[*item as usize]));
        let mut leaves = Vec::new();
        for (vworker, range) in &self.users.side.vworkers {
            let value = self.vworker((ranking, &popular), range.clone(), &mut shown)?;
            leaves.push(tree::Node { level: 0, index: *vworker, value });
        }
        Ok((tree::fold(leaves), shown))
    }

    /// The users of a virtual worker that are measured, and what each has: numbers of items, ascending.
    pub fn measured(&self, range: Range<usize>) -> Result<(Vec<usize>, Vec<Vec<u32>>), Error> {
        if self.stop.load(Ordering::Relaxed) {
            return Err(Error::Cancelled);
        }
        let side = &self.users.side;
        let mut measured: Vec<usize> = range.filter(|user| !side.held_out.row(*user).0.is_empty()).collect();
        if measured.len() > self.users_max {
            measured.sort_unstable_by_key(|user| (side.lots[*user], *user));
            measured.truncate(self.users_max);
            measured.sort_unstable();
        }
        let seen = measured.iter().map(|user| self.in_table(side.adjacency.row(*user).0)).collect();
        Ok((measured, seen))
    }

    /// Numbers of touched items, ascending; of those that the model has.
    pub fn in_table(&self, touched: &[u32]) -> Vec<u32> {
        let places = touched.iter().map(|at| self.places[*at as usize]);
        let mut list: Vec<u32> = places.filter(|row| *row != u32::MAX).collect();
        list.sort_unstable();
        list
    }

    /// Sums over the users of one virtual worker, cut-off by cut-off, and behind them those of the comparison with popular items (best first).
    fn vworker(
        &self,
        (ranking, popular): (&dyn Ranking, &[u32]),
        range: Range<usize>,
        shown: &mut [u32],
    ) -> Result<Vec<f64>, Error> {
        let side = &self.users.side;
        let (measured, seen) = self.measured(range)?;
        let seen: Vec<&[u32]> = seen.iter().map(Vec::as_slice).collect();
        let deepest = self.cutoffs.iter().copied().max().unwrap_or(1);
        let lists = ranking.lists(self, &measured, &seen, usize::from(deepest))?;
        let catalogue = ItemCounts { positives: &self.positives, users: self.users_total };
        let mut sums = vec![Sums::default(); self.cutoffs.len()];
        let mut beside = [0.0; Comparison::SUMS];
        for ((user, list), seen) in measured.iter().zip(lists).zip(&seen) {
            let judged = Judged {
                list: &list,
                truth: &self.in_table(side.held_out.row(*user).0),
                truths: side.held_out.row(*user).0.len(),
                positives: side.adjacency.row(*user).0.len() as u32,
                weights: &weights(side.lots[*user]),
            };
            let shown = shown.chunks_exact_mut(self.positives.len().max(1));
            for ((sums, cutoff), shown) in sums.iter_mut().zip(&self.cutoffs).zip(shown) {
                sums.add(&judged, &catalogue, usize::from(*cutoff));
                list.iter().take(usize::from(*cutoff)).for_each(|item| shown[*item as usize] += 1);
            }
            let k = CUTOFF.min(usize::from(deepest));
            let is_hit = |item: &u32| judged.truth.binary_search(item).is_ok();
            let unseen = popular.iter().filter(|item| seen.binary_search(item).is_err());
            let ours = Metrics::of_hits(list.iter().take(k).map(is_hit), judged.truths, k).ndcg;
            let theirs = Metrics::of_hits(unseen.take(k).map(is_hit), judged.truths, k).ndcg;
            let of_user = [1.0, ours, theirs, (ours - theirs) * (ours - theirs)];
            beside.iter_mut().zip(of_user).for_each(|(sum, number)| *sum += number);
        }
        Ok(sums.iter().flat_map(Sums::to_vec).chain(beside).collect())
    }
}
