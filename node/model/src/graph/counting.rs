//! Counts how strongly one source item occurs together with every other item.
//!
//! The pairs of all sources together are far too many to store, so they are counted for one source at a time. Only the
//! sums that another worker needs are encoded, by [`encode_counts`].

use super::single_user::with_mark;
use super::{EdgeWeighting, MalformedData, NumberedEdge};
use crate::kernel::prefetch;
use crate::parallel;
use std::collections::HashSet;
use std::ops::Range;

/// The number of sources per parallel task. It is small because the work per source varies widely.
const SOURCES_PER_TASK: usize = 32;
/// How many occurrences ahead a history is prefetched.
const PREFETCH_DISTANCE: usize = 6;
/// The number of a history's items that are prefetched. The processor fetches the rest of a longer one by itself.
const PREFETCHED_ITEMS: usize = 48;

/// Defines which pairs of a history count, and how much. Weights are in units of 2^-32.
#[derive(Debug)]
pub enum PairWeights {
    /// Every pair counts, with the weight of its user. There is one weight per history.
    PerUser(Vec<u64>),
    /// Only items that are close together in a history count. Entry `n` is the weight of a distance of `n + 1`.
    ByDistance {
        /// The weights of the items after the source.
        later: Vec<u64>,
        /// The weights of the items before the source.
        earlier: Vec<u64>,
    },
}

/// The place of an item in a history.
#[derive(Debug, Clone, Copy, Default)]
struct Occurrence {
    user: u32,
    position: u32,
}

/// One worker's histories, with an index from each item to its places in them. It takes 12 bytes per positive.
#[derive(Debug)]
pub struct HistoryIndex {
    /// All histories, one after another.
    items: Vec<u32>,
    /// The start of each history in `items`, then the end of the last.
    history_starts: Vec<usize>,
    /// The occurrences, grouped by item.
    occurrences: Vec<Occurrence>,
    /// The start of each item's group in `occurrences`, then the end of the last.
    occurrence_starts: Vec<usize>,
    weights: PairWeights,
    /// The user of each history, or nothing if every history is that of another user.
    owners: Vec<u32>,
}

impl HistoryIndex {
    /// Indexes histories, each of which holds distinct item numbers.
    ///
    /// # Panics
    /// Panics if an item number is not below `item_count`.
    #[must_use]
    pub fn new(histories: &mut dyn Iterator<Item = Vec<u32>>, item_count: usize, weights: PairWeights) -> Self {
        let mut items = Vec::new();
        let mut history_starts = vec![0];
        for history in histories {
            items.extend(history);
            history_starts.push(items.len());
        }
        items.shrink_to_fit();

        let mut occurrence_starts = vec![0; item_count + 1];
        for item in &items {
            occurrence_starts[*item as usize + 1] += 1;
        }
        for item in 0..item_count {
            occurrence_starts[item + 1] += occurrence_starts[item];
        }
        let mut next_free = occurrence_starts.clone();
        let mut occurrences = vec![Occurrence::default(); items.len()];
        for (user, bounds) in (0..).zip(history_starts.windows(2)) {
            for (position, item) in (0..).zip(&items[bounds[0]..bounds[1]]) {
                let index = &mut next_free[*item as usize];
                occurrences[*index] = Occurrence { user, position };
                *index += 1;
            }
        }
        Self { items, history_starts, occurrences, occurrence_starts, weights, owners: Vec::new() }
    }

    /// Names the user of each history, so that a pair in several orders of one user counts as that of one user. A
    /// user's histories must be consecutive.
    #[must_use]
    pub fn with_owners(self, owners: Vec<u32>) -> Self {
        Self { owners, ..self }
    }

    /// Forgets the pairs of every source for which `is_counted` is false. Such an item is still a target of the others.
    pub fn retain_sources(&mut self, is_counted: &[bool]) {
        let mut kept = 0;
        for item in 0..self.item_count() {
            let range = self.occurrence_starts[item]..self.occurrence_starts[item + 1];
            self.occurrence_starts[item] = kept;
            if is_counted.get(item) == Some(&true) {
                self.occurrences.copy_within(range.clone(), kept);
                kept += range.len();
            }
        }
        let item_count = self.item_count();
        self.occurrence_starts[item_count] = kept;
        self.occurrences.truncate(kept);
    }

    /// Returns the number of items in the model.
    #[must_use]
    pub fn item_count(&self) -> usize {
        self.occurrence_starts.len() - 1
    }

    /// Returns, for each item, the sum of its users' weights. The sums are 0 if pairs are weighted by distance.
    #[must_use]
    pub fn user_weight_sums(&self) -> Vec<u64> {
        let mut sums = vec![0u64; self.item_count()];
        if let PairWeights::PerUser(weights) = &self.weights {
            for (user, weight) in (0..).zip(weights) {
                for item in self.history(user) {
                    sums[*item as usize] = sums[*item as usize].saturating_add(*weight);
                }
            }
        }
        sums
    }

    fn history(&self, user: u32) -> &[u32] {
        &self.items[self.history_starts[user as usize]..self.history_starts[user as usize + 1]]
    }

    /// Returns the indexes of an item's occurrences.
    fn occurrence_range(&self, item: u32) -> Range<usize> {
        self.occurrence_starts[item as usize]..self.occurrence_starts[item as usize + 1]
    }

    /// Prefetches what the occurrences after the one at `index` will read. Histories are scattered in memory, and
    /// waiting for them would take longer than counting them.
    #[inline]
    fn prefetch_after(&self, index: usize) {
        if let Some(distant) = self.occurrences.get(index + 2 * PREFETCH_DISTANCE) {
            let user = distant.user as usize;
            prefetch(&self.history_starts[user..=user]);
            if let PairWeights::PerUser(weights) = &self.weights {
                prefetch(&weights[user..=user]);
            }
        }
        if let Some(near) = self.occurrences.get(index + PREFETCH_DISTANCE) {
            let history = self.history(near.user);
            let first_read = match &self.weights {
                PairWeights::PerUser(_) => 0,
                PairWeights::ByDistance { earlier, .. } => (near.position as usize).saturating_sub(earlier.len()),
            };
            prefetch(&history[first_read..history.len().min(first_read + PREFETCHED_ITEMS)]);
        }
    }
}

/// Accumulates the co-occurrence sums of one source item at a time, reusing its buffers between sources.
#[derive(Debug)]
struct CooccurrenceCounter {
    sums: Vec<u64>,
    /// The first `touched_count` entries are the items whose sum is not 0. There is one spare entry after all items.
    touched: Vec<u32>,
    touched_count: usize,
    taken: Vec<(u32, u64)>,
    /// The number of users that each sum is from. It is `None` if users are not counted.
    user_counts: Option<Vec<u32>>,
    /// The items for which the owner of the current history has been counted, if histories have owners.
    counted_for_owner: HashSet<u32>,
}

impl CooccurrenceCounter {
    /// Creates a counter for the items `0..item_count`.
    fn new(item_count: usize, counts_users: bool) -> Self {
        Self {
            sums: vec![0; item_count],
            touched: vec![0; item_count + 1],
            touched_count: 0,
            taken: Vec::new(),
            user_counts: counts_users.then(|| vec![0; item_count]),
            counted_for_owner: HashSet::new(),
        }
    }

    /// Adds the pairs that `source` forms in the given histories.
    fn count(&mut self, histories: &HistoryIndex, source: u32) {
        let mut previous_owner = None;
        for index in histories.occurrence_range(source) {
            histories.prefetch_after(index);
            let occurrence = histories.occurrences[index];
            let history = histories.history(occurrence.user);
            let (before, from_source) = history.split_at(occurrence.position as usize);
            let after = &from_source[1..];
            let owner = histories.owners.get(occurrence.user as usize);
            if owner != std::mem::replace(&mut previous_owner, owner) {
                self.counted_for_owner.clear();
            }
            match &histories.weights {
                PairWeights::PerUser(weights) if owner.is_some() => {
                    let weight = weights[occurrence.user as usize];
                    self.add_owned_history(before.iter().chain(after).map(|item| (*item, weight)));
                }
                PairWeights::PerUser(weights) => {
                    let weight = weights[occurrence.user as usize];
                    self.add_user(before.iter().map(|item| (*item, weight)));
                    self.add_user(after.iter().map(|item| (*item, weight)));
                }
                PairWeights::ByDistance { later, earlier } => {
                    self.add_user(after.iter().copied().zip(later.iter().copied()));
                    self.add_user(before.iter().rev().copied().zip(earlier.iter().copied()));
                }
            }
        }
    }

    /// Returns the (item, sum) pairs that were accumulated since the last call, in no particular order.
    fn take(&mut self) -> &[(u32, u64)] {
        let touched = &self.touched[..std::mem::take(&mut self.touched_count)];
        let sums = &mut self.sums[..];
        self.taken.clear();
        self.taken.extend(touched.iter().map(|item| (*item, std::mem::take(&mut sums[*item as usize]))));
        &self.taken
    }

    /// Like [`CooccurrenceCounter::take`], but returns the source's strongest neighbours.
    fn take_neighbours(&mut self, weighting: &EdgeWeighting, source: u32) -> Vec<(u32, f32)> {
        self.take();
        let Some(user_counts) = &mut self.user_counts else { return weighting.neighbours(source, &self.taken) };
        let mut neighbours = if weighting.min_users > 1 {
            let frequent = self.taken.iter().filter(|(item, _)| user_counts[*item as usize] >= weighting.min_users);
            weighting.neighbours(source, &Vec::from_iter(frequent.copied()))
        } else {
            weighting.neighbours(source, &self.taken)
        };
        if weighting.marks_single_users {
            for (target, weight) in &mut neighbours {
                *weight = with_mark(*weight, user_counts[*target as usize] == 1);
            }
        }
        for (item, _) in &self.taken {
            user_counts[*item as usize] = 0;
        }
        neighbours
    }

    /// Takes the sums and encodes them, followed by their numbers of users if those are counted.
    fn take_encoded(&mut self) -> Vec<u8> {
        let encoded_sums = postcard::to_vec(self.take()).expect("writing to a vector cannot fail");
        let Some(user_counts) = &mut self.user_counts else { return encoded_sums };
        let users: Vec<u32> =
            self.taken.iter().map(|(item, _)| std::mem::take(&mut user_counts[*item as usize])).collect();
        postcard::serialize_with_flavor(&users, encoded_sums).expect("writing to a vector cannot fail")
    }

    /// Adds the weights that one user gives to distinct items.
    #[inline]
    fn add_user(&mut self, weights: impl Iterator<Item = (u32, u64)> + Clone) {
        if let Some(user_counts) = &mut self.user_counts {
            for (item, weight) in weights.clone() {
                user_counts[item as usize] += u32::from(weight != 0);
            }
        }
        self.add_all(weights);
    }

    /// Like [`Self::add_user`] for one of several histories of a user.
    fn add_owned_history(&mut self, weights: impl Iterator<Item = (u32, u64)> + Clone) {
        if let Some(user_counts) = &mut self.user_counts {
            for (item, weight) in weights.clone() {
                user_counts[item as usize] += u32::from(weight != 0 && self.counted_for_owner.insert(item));
            }
        }
        self.add_all(weights);
    }

    /// Adds each weight to the sum of its item.
    #[inline]
    fn add_all(&mut self, weights: impl Iterator<Item = (u32, u64)>) {
        // Local copies stay in registers, whereas fields would be read again after every store.
        let sums = &mut self.sums[..];
        let touched = &mut self.touched[..];
        let mut touched_count = self.touched_count;
        for (item, weight) in weights {
            let sum = &mut sums[item as usize];
            let is_new = (*sum == 0) & (weight != 0);
            // The sum cannot saturate in practice: that would take 2^32 users of weight 1.0.
            *sum = sum.saturating_add(weight);
            // Whether an item is new cannot be predicted, so it is always written, and only counted if it is new.
            touched[touched_count] = item;
            touched_count += usize::from(is_new);
        }
        self.touched_count = touched_count;
    }

    /// Adds one source's sums from [`encode_counts`]. Returns `None` if they are malformed.
    fn add_encoded(&mut self, bytes: &[u8]) -> Option<()> {
        let (sums, rest): (Vec<(u32, u64)>, _) = postcard::take_from_bytes(bytes).ok()?;
        if sums.iter().any(|(item, _)| *item as usize >= self.sums.len()) {
            return None;
        }
        if let Some(user_counts) = &mut self.user_counts {
            let (users, rest): (Vec<u32>, _) = postcard::take_from_bytes(rest).ok()?;
            if !rest.is_empty() || users.len() != sums.len() {
                return None;
            }
            for ((item, _), users) in sums.iter().zip(users) {
                user_counts[*item as usize] = user_counts[*item as usize].saturating_add(users);
            }
        } else if !rest.is_empty() {
            return None;
        }
        self.add_all(sums.into_iter());
        Some(())
    }
}

/// Runs `work` for each group of consecutive sources on up to `threads` threads, and returns the results in order.
fn map_source_groups<R: Send>(
    threads: usize,
    item_count: usize,
    counts_users: bool,
    sources: &Range<usize>,
    work: impl Fn(&mut CooccurrenceCounter, Range<usize>) -> R + Sync,
) -> Vec<R> {
    let group_starts = sources.clone().step_by(SOURCES_PER_TASK);
    let mut results: Vec<Option<R>> = group_starts.clone().map(|_| None).collect();
    parallel::for_each(
        threads,
        group_starts.zip(&mut results).collect(),
        || CooccurrenceCounter::new(item_count, counts_users),
        |counter, (start, result)| *result = Some(work(counter, start..sources.end.min(start + SOURCES_PER_TASK))),
    );
    results.into_iter().flatten().collect()
}

/// Counts the pairs of `sources` for another worker, which passes the concatenated chunks to [`select_neighbours`].
///
/// The encoding has one byte string per source, which holds its (item, sum) pairs. With `counts_users`, the number
/// of users of each pair follows. It must be set exactly if the receiver's weighting needs several users or marks edges.
///
/// # Errors
/// Returns the encoder's error, which does not occur when it writes to memory.
pub fn encode_counts(
    threads: usize,
    histories: &HistoryIndex,
    sources: &Range<usize>,
    counts_users: bool,
) -> Vec<Vec<u8>> {
    map_source_groups(threads, histories.item_count(), counts_users, sources, |counter, group| {
        let mut chunk = Vec::new();
        for source in group {
            counter.count(histories, source as u32);
            let sums = counter.take_encoded();
            postcard::to_extend(&sums.len(), &mut chunk).expect("writing to a vector cannot fail");
            chunk.extend_from_slice(&sums);
        }
        chunk
    })
}

/// Splits the output of [`encode_counts`] into the sums of each source. Returns `None` if it is malformed.
fn split_counts(mut bytes: &[u8], source_count: usize) -> Option<Vec<&[u8]>> {
    let mut by_source = Vec::with_capacity(source_count);
    for _ in 0..source_count {
        let (sums, rest) = postcard::take_from_bytes(bytes).ok()?;
        by_source.push(sums);
        bytes = rest;
    }
    bytes.is_empty().then_some(by_source)
}

/// Returns the edges from `sources` to their strongest neighbours, sorted by source and target.
///
/// `histories` are this worker's own, if it has users. `received` holds the id of every other worker that has users,
/// with its output of [`encode_counts`] for the same sources.
///
/// # Errors
/// Names the sender of counts that are malformed.
pub fn select_neighbours(
    threads: usize,
    weighting: &EdgeWeighting,
    sources: &Range<usize>,
    histories: Option<&HistoryIndex>,
    received: &[(u64, &[u8])],
) -> Result<Vec<NumberedEdge>, MalformedData> {
    let mut received_by_source = Vec::with_capacity(received.len());
    for &(sender, bytes) in received {
        received_by_source.push((sender, split_counts(bytes, sources.len()).ok_or(MalformedData { sender })?));
    }

    let counts_users = weighting.min_users > 1 || weighting.marks_single_users;
    let groups = map_source_groups(threads, weighting.item_count(), counts_users, sources, |counter, group| {
        let mut edges = Vec::new();
        for source in group {
            for (sender, by_source) in &received_by_source {
                counter.add_encoded(by_source[source - sources.start]).ok_or(MalformedData { sender: *sender })?;
            }
            let source = source as u32;
            if let Some(histories) = histories {
                counter.count(histories, source);
            }
            let neighbours = counter.take_neighbours(weighting, source);
            edges.extend(neighbours.into_iter().map(|(target, weight)| NumberedEdge { source, target, weight }));
        }
        Ok(edges)
    });
    Ok(groups.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::graph::GraphFilterSettings;
    use proptest::prelude::*;

    const ITEMS: usize = 70;

    fn index(histories: Vec<Vec<u32>>) -> HistoryIndex {
        let settings = GraphFilterSettings::default();
        let weights = histories.iter().map(|items| settings.user_pair_weight(items.len(), ITEMS)).collect();
        HistoryIndex::new(&mut histories.into_iter(), ITEMS, PairWeights::PerUser(weights))
    }

    fn weighting() -> EdgeWeighting {
        let settings = GraphFilterSettings { neighbours: 5, source_mass_exponent: 0.5, ..Default::default() };
        EdgeWeighting::new(&settings, &[2; ITEMS], &[])
    }

    proptest! {
        #[test]
        fn any_split_over_workers_and_threads_gives_the_same_edges(
            histories in prop::collection::vec(prop::collection::btree_set(0..ITEMS as u32, 1..20), 1..15),
            owners in prop::collection::vec(0usize..3, 15),
        ) {
            let sources = 3..ITEMS;
            let mut all = Vec::new();
            let mut by_worker = [Vec::new(), Vec::new(), Vec::new()];
            for (history, owner) in histories.iter().zip(owners) {
                all.push(Vec::from_iter(history.clone()));
                by_worker[owner].push(Vec::from_iter(history.clone()));
            }
            let expected = select_neighbours(1, &weighting(), &sources, Some(&index(all)), &[]).unwrap();

            let workers = by_worker.map(index);
            let encoded = workers.each_ref().map(|worker| encode_counts(2, worker, &sources, false).concat());
            let received = [(2, &encoded[2][..]), (1, &encoded[1][..]), (0, &encoded[0][..])];
            let with_users = select_neighbours(2, &weighting(), &sources, Some(&workers[0]), &received[..2]);
            prop_assert_eq!(&with_users.unwrap(), &expected);
            let without_users = select_neighbours(1, &weighting(), &sources, None, &received);
            prop_assert_eq!(&without_users.unwrap(), &expected);
        }

        #[test]
        fn no_bytes_make_the_decoder_panic(bytes in prop::collection::vec(0u8..4, 0..12)) {
            let _ = select_neighbours(1, &weighting(), &(0..2), None, &[(1, &bytes)]);
        }
    }

    #[test]
    fn counts_of_unknown_items_or_other_sources_are_rejected() {
        let select = |bytes: &[u8]| select_neighbours(1, &weighting(), &(0..1), None, &[(9, bytes)]);
        assert_eq!(select(&[3, 1, 69, 5]).unwrap().len(), 1);
        assert_eq!(select(&[3, 1, 70, 5]), Err(MalformedData { sender: 9 }));
        assert_eq!(select(&[3, 1, 69, 5, 1, 0]), Err(MalformedData { sender: 9 }));
        assert_eq!(select(&[]), Err(MalformedData { sender: 9 }));
    }

    #[test]
    fn a_pair_needs_its_minimum_of_users_across_all_workers() {
        let local = index(vec![vec![0, 1, 2], vec![0, 1]]);
        let remote = index(vec![vec![0, 1, 3], vec![0, 2], vec![2, 3]]);
        let sources = 0..4;
        let all_pairs = [(0, 1), (1, 0), (0, 2), (2, 0)];
        for (min_users, pair_count) in [(2, 4), (3, 2), (4, 0)] {
            let counts = encode_counts(1, &remote, &sources, true).concat();
            let weighting = weighting().with_min_users(min_users);
            let edges = select_neighbours(1, &weighting, &sources, Some(&local), &[(1, &counts)]).unwrap();
            assert_eq!(edges.len(), pair_count, "{min_users} users");
            assert!(edges.iter().all(|edge| all_pairs[..pair_count].contains(&(edge.source, edge.target))));
        }
    }

    #[test]
    fn pairs_are_weighted_by_their_distance_and_direction() {
        let weights = PairWeights::ByDistance { later: vec![100, 80], earlier: vec![5, 0] };
        let histories = HistoryIndex::new(&mut [vec![6, 5, 0, 1, 2, 3], vec![1, 0]].into_iter(), ITEMS, weights);
        let mut counter = CooccurrenceCounter::new(ITEMS, false);
        counter.count(&histories, 0);
        let mut sums = counter.take().to_vec();
        sums.sort_unstable();
        assert_eq!(sums, [(1, 105), (2, 80), (5, 5)]);
        assert_eq!(counter.take(), []);
    }
}
