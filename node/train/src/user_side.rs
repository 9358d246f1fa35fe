//! Pure: a host's users, sorted, split and numbered.
use crate::{
    ItemInterner, Positive, SLOTS, SLOTS_PER_VIRTUAL_WORKER, TrainError, UserHistory, VIRTUAL_WORKERS, item_interner,
    plan::{DatasetCounts, HoldoutStrategy, WorkerAssignment},
    timeline::{UserTimeline, UserTimelines},
};
use docent_model::{AdjacencyMatrix, parallel};
use std::{cmp::Reverse, collections::BTreeMap, iter::repeat, ops::Range, sync::Arc};

/// A key of an item in the order of everything: (slot, id bytes).
pub type ItemKey = (u16, Arc<str>);

/// A host's users. Rows are numbered over its virtual workers in order, touched items in the order of their keys.
pub struct UserSide {
    /// (virtual worker, its rows).
    pub virtual_workers: Vec<(u16, Range<usize>)>,
    /// Rows: users; columns: touched items.
    pub adjacency: AdjacencyMatrix,
    /// Rows: touched items; columns: users.
    pub by_item: AdjacencyMatrix,
    /// Rows: users; columns: touched items that were held out.
    pub held_out: AdjacencyMatrix,
    /// Of those, the ones that came after the live version's cut.
    pub held_out_since_live: AdjacencyMatrix,
    pub timelines: Arc<UserTimelines>,
    /// Users with too many items, and how many of those do not count.
    truncated: [u64; 2],
    /// Per user a hash, to draw those that are measured.
    pub user_hashes: Vec<u64>,
    /// Keys of touched items (trained on or held out), sorted.
    pub referenced_items: Arc<Vec<ItemKey>>,
}

/// One thread's output: the users of some virtual workers, and the numbers of their items.
pub(crate) struct LoadedBatch {
    pub(crate) items: ItemInterner,
    pub(crate) loaded: Vec<VirtualWorkerUsers>,
}

/// One virtual worker's users, sorted.
pub(crate) struct VirtualWorkerUsers(pub(crate) u16, pub(crate) Vec<UserHistory>);

/// Checks and sorts the users of `vworker`.
pub(crate) fn validate_and_sort_users(
    vworker: u16,
    mut users: Vec<UserHistory>,
) -> Result<VirtualWorkerUsers, TrainError> {
    for user in &users {
        if user.slot / SLOTS_PER_VIRTUAL_WORKER != vworker || user.slot >= SLOTS {
            return Err(TrainError::Input(format!("a user of slot {} came for virtual worker {vworker}", user.slot)));
        }
        let is_valid = |confidence: f32| confidence.is_finite() && confidence > 0.0;
        if !user.positives.iter().all(|positive| is_valid(positive.confidence)) {
            return Err(TrainError::Input("a positive's confidence is not a finite number above 0".into()));
        }
    }
    users.retain(|user| !user.positives.is_empty());
    users.sort_unstable_by(|a, b| a.sort_key().cmp(&b.sort_key()));
    if users.windows(2).any(|pair| pair[0].sort_key() == pair[1].sort_key()) {
        return Err(TrainError::Input(format!("a user came twice for virtual worker {vworker}")));
    }
    Ok(VirtualWorkerUsers(vworker, users))
}

/// Parameters for splitting users' positives.
#[derive(Clone, Copy)]
pub(crate) struct SplitOptions<'a> {
    pub(crate) hold_out: Option<HoldoutStrategy>,
    /// Draws among positives of equal time.
    pub(crate) seed: u64,
    /// Most items of a user that count.
    pub(crate) history_max: usize,
    /// By virtual worker, the cut of the live version; empty where there is none.
    pub(crate) live_snapshot_positions: &'a [u64],
    /// Whether the order in time is kept, for 24 bytes a positive.
    pub(crate) needs_event_order: bool,
    /// Whether some users are neither trained on nor measured, and have a timeline alone.
    pub(crate) holds_out_cold_start_users: bool,
}

/// The items of some users: keys of all, and the place of each number among them.
struct ItemLookup<'a> {
    keys: &'a [ItemKey],
    indexes: &'a [u32],
}

/// One virtual worker's users after the split.
struct SplitUsers {
    train: AdjacencyMatrix,
    held_out: AdjacencyMatrix,
    held_out_since_live: AdjacencyMatrix,
    timelines: Vec<UserTimeline>,
    user_hashes: Vec<u64>,
    truncated: [u64; 2],
}

impl SplitUsers {
    /// Items become their places in `users`.
    fn new(
        vworker: u16,
        users: &mut [UserHistory],
        items: &ItemLookup<'_>,
        splitting: SplitOptions<'_>,
    ) -> Result<Self, TrainError> {
        let entries = users.iter().map(|user| user.positives.len()).sum();
        let mut split = Self {
            train: AdjacencyMatrix::with_capacity(users.len(), entries),
            held_out: AdjacencyMatrix::new(),
            held_out_since_live: AdjacencyMatrix::new(),
            timelines: Vec::new(),
            user_hashes: Vec::with_capacity(users.len()),
            truncated: [0; 2],
        };
        let lots = SeededHasher::new(splitting.seed);
        let cut = splitting.live_snapshot_positions.get(usize::from(vworker)).copied();
        // An eighth of the users, but no more than 256 in all. Their order is that of a hash.
        let newcomers = if splitting.holds_out_cold_start_users { ((users.len() + 4) / 8).min(4) } else { 0 };
        for (at, user) in users.iter_mut().enumerate() {
            split.push_user(user, items, (splitting, cut, at < newcomers), &lots)?;
            split.user_hashes.push(lots.hash(&[&user.id]));
        }
        Ok(split)
    }

    /// Puts one user's positives into the order of their items and takes out what is held out.
    fn push_user(
        &mut self,
        user: &mut UserHistory,
        items: &ItemLookup<'_>,
        (SplitOptions { hold_out, history_max, needs_event_order: is_ordered, .. }, cut, is_newcomer): (
            SplitOptions<'_>,
            Option<u64>,
            bool,
        ),
        lots: &SeededHasher,
    ) -> Result<(), TrainError> {
        let positives = &mut user.positives;
        for positive in &mut *positives {
            let place = items.indexes.get(positive.item as usize);
            positive.item =
                *place.ok_or_else(|| TrainError::Input("a positive's item has a number of nobody's".into()))?;
        }
        positives.sort_unstable_by_key(|positive| positive.item);
        if positives.windows(2).any(|pair| pair[0].item == pair[1].item) {
            return Err(TrainError::Input("a user has two positives of one item".into()));
        }
        let newest = newest_positives(positives, history_max);
        if let Some(newest) = &newest {
            self.truncated[0] += 1;
            self.truncated[1] += (positives.len() - newest.len()) as u64;
        }
        let positives = newest.as_ref().unwrap_or(&*positives);
        let timeline = |parts| UserTimeline::new(user.id.clone(), parts, user.side_features.clone(), items.keys);
        if is_ordered && is_newcomer {
            self.timelines.push(timeline([Vec::new(), positives.clone()]));
            [&mut self.train, &mut self.held_out, &mut self.held_out_since_live]
                .into_iter()
                .for_each(|rows| rows.push_row([]));
            return Ok(());
        }
        let count = match hold_out {
            None => 0,
            Some(HoldoutStrategy::LastOne) => 1,
            Some(HoldoutStrategy::Newest(fraction) | HoldoutStrategy::Random(fraction)) => {
                (positives.len() as f64 * f64::from(fraction)).round() as usize
            }
        };
        let count = count.min(positives.len().saturating_sub(1));
        let mut newest: Vec<usize> = if count > 0 { (0..positives.len()).collect() } else { Vec::new() };
        newest.sort_by_cached_key(|&at| {
            let Positive { item, last_ts_ms, .. } = positives[at];
            // Without times, the lots alone decide.
            let time = if matches!(hold_out, Some(HoldoutStrategy::Random(_))) { 0 } else { last_ts_ms };
            Reverse((time, lots.hash(&[&user.id, &items.keys[item as usize].1])))
        });
        newest.truncate(count);
        newest.sort_unstable();
        let of = |is_held_out: bool| {
            let newest = &newest;
            let is_wanted = move |at: &usize| newest.binary_search(at).is_ok() == is_held_out;
            positives.iter().enumerate().filter(move |(at, _)| is_wanted(at)).map(|(_, of)| *of)
        };
        self.train.push_row(of(false).map(|of| (of.item, of.confidence)));
        self.held_out.push_row(of(true).map(|of| (of.item, of.confidence)));
        self.timelines.extend(is_ordered.then(|| timeline([of(false).collect(), of(true).collect()])));
        let held_out = newest.iter().map(|at| &positives[*at]);
        let newer = held_out.filter(|positive| cut.is_some_and(|cut| positive.first_log_index > cut));
        self.held_out_since_live.push_row(newer.map(|positive| (positive.item, positive.confidence)));
        Ok(())
    }
}

/// The `most` newest of a user's positives, which are sorted by item, and stay so; none where there are no more. Of equal times the first items count.
fn newest_positives(positives: &[Positive], most: usize) -> Option<Vec<Positive>> {
    if positives.len() <= most {
        return None;
    }
    let mut newest = positives.to_vec();
    newest.sort_by_key(|positive| Reverse(positive.last_ts_ms));
    newest.truncate(most);
    newest.sort_unstable_by_key(|positive| positive.item);
    Some(newest)
}

/// Random numbers from a seed and names, the same everywhere.
struct SeededHasher(blake3::Hasher);

impl SeededHasher {
    fn new(seed: u64) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("docent 2026 hold-out lot v1");
        hasher.update(&seed.to_le_bytes());
        Self(hasher)
    }

    fn hash(&self, names: &[&str]) -> u64 {
        let mut hasher = self.0.clone();
        for name in names {
            hasher.update(&(name.len() as u64).to_le_bytes()).update(name.as_bytes());
        }
        hasher.finalize().as_bytes().first_chunk().map_or(0, |eight| u64::from_le_bytes(*eight))
    }
}

/// Flags the `earlier` items that any user has, by item number.
fn flag_used_items(earlier: usize, read: &[LoadedBatch]) -> Vec<bool> {
    let mut is_used = vec![false; earlier];
    let users = read.iter().flat_map(|read| &read.loaded).flat_map(|VirtualWorkerUsers(_, users)| users);
    for positive in users.flat_map(|user| &user.positives) {
        if let Some(is_used) = is_used.get_mut(positive.item as usize) {
            *is_used = true;
        }
    }
    is_used
}

/// The bytes that histories take.
fn history_bytes(read: &[LoadedBatch]) -> u64 {
    let of_user = |user: &UserHistory| {
        let situations = user.side_features.iter().flat_map(|of| of.contexts.values());
        let contexts: usize =
            situations.map(|situation| 2 * size_of_val(situation) + size_of_val(&*situation.features)).sum();
        size_of::<UserHistory>() + user.id.len() + size_of_val(&*user.positives) + contexts
    };
    let users = read.iter().flat_map(|read| &read.loaded).flat_map(|VirtualWorkerUsers(_, users)| users);
    users.map(|user| of_user(user) as u64).sum()
}

/// Splits and joins a host's virtual workers. Gives back what was read, with the places of items among the touched ones as their numbers;
/// nothing where that takes more than `kept_bytes_max`.
pub(crate) fn build_user_side(
    threads: usize,
    read: Vec<LoadedBatch>,
    splitting: SplitOptions<'_>,
    kept_bytes_max: u64,
) -> Result<(UserSide, Vec<VirtualWorkerUsers>), TrainError> {
    let is_kept = history_bytes(&read) <= kept_bytes_max;
    let is_used = flag_used_items(read.first().map_or(0, |read| read.items.cached_item_count()), &read);
    let (numbers, loaded): (Vec<ItemInterner>, Vec<Vec<VirtualWorkerUsers>>) =
        read.into_iter().map(|read| (read.items, read.loaded)).unzip();
    let (touched, places) = item_interner::merge_sorted(numbers, &is_used)?;
    let mut tasks: Vec<(VirtualWorkerUsers, &[u32])> = loaded
        .into_iter()
        .zip(&places)
        .flat_map(|(loaded, places)| loaded.into_iter().zip(repeat(&**places)))
        .collect();
    tasks.sort_unstable_by_key(|(VirtualWorkerUsers(vworker, _), _)| *vworker);
    let split = |(VirtualWorkerUsers(vworker, mut users), places): (VirtualWorkerUsers, &[u32])| {
        let split = SplitUsers::new(vworker, &mut users, &ItemLookup { keys: &touched, indexes: places }, splitting)?;
        Ok::<_, TrainError>((vworker, is_kept.then_some(users), split))
    };
    let (mut vworkers, mut lots, mut histories, mut timelines) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let (mut train, mut held_out, mut newer, mut shortened) = (Vec::new(), Vec::new(), Vec::new(), [0; 2]);
    for split in parallel::map(threads, tasks, split) {
        let (vworker, users, split) = split?;
        let first = lots.len();
        lots.extend(split.user_hashes);
        vworkers.push((vworker, first..lots.len()));
        histories.extend(users.map(|users| VirtualWorkerUsers(vworker, users)));
        train.push(split.train);
        held_out.push(split.held_out);
        newer.push(split.held_out_since_live);
        timelines.extend(split.timelines);
        shortened.iter_mut().zip(split.truncated).for_each(|(sum, count)| *sum += count);
    }
    let (adjacency, held_out) = (AdjacencyMatrix::concat(threads, &train), AdjacencyMatrix::concat(threads, &held_out));
    let newer = AdjacencyMatrix::concat(threads, &newer);
    if u32::try_from(adjacency.row_count()).is_err() {
        return Err(TrainError::Input("this host has more than 2^32 users".into()));
    }
    let by_item = adjacency.transposed(touched.len());
    let touched = Arc::new(touched);
    let timelines = Arc::new(UserTimelines { users: timelines, items: touched.clone() });
    Ok((
        UserSide {
            virtual_workers: vworkers,
            adjacency,
            by_item,
            held_out,
            held_out_since_live: newer,
            timelines,
            truncated: shortened,
            user_hashes: lots,
            referenced_items: touched,
        },
        histories,
    ))
}

impl UserSide {
    /// The touched items that a user is trained on, oldest first. Empty unless a family of the job [asks for the order](crate::family::Trainable::is_ordered).
    pub fn sequence(&self, user: usize) -> Vec<u32> {
        let (UserTimelines { users, items }, (trained, _)) = (&*self.timelines, self.adjacency.row(user));
        let admitted = |positive: &Positive| match Arc::ptr_eq(items, &self.referenced_items) {
            true => Some(positive.item),
            false => {
                let key = &items[positive.item as usize];
                trained.binary_search_by_key(&key, |at| &self.referenced_items[*at as usize]).ok().map(|at| trained[at])
            }
        };
        users.get(user).into_iter().flat_map(|timeline| &timeline.trained).filter_map(admitted).collect()
    }

    /// All positives of a newcomer; none of anybody else.
    fn cold_start_positives(&self, user: usize) -> &[Positive] {
        self.timelines.users.get(user).filter(|timeline| timeline.trained.is_empty()).map_or(&[], |of| &of.held_out)
    }

    /// The same users, with nothing held out.
    pub(crate) fn without_holdout(&self) -> Self {
        let mut adjacency = AdjacencyMatrix::new();
        for user in 0..self.adjacency.row_count() {
            let of = |rows: &AdjacencyMatrix| -> Vec<(u32, f32)> {
                let (items, confidences) = rows.row(user);
                items.iter().copied().zip(confidences.iter().copied()).collect()
            };
            let mut both = of(&self.adjacency);
            both.extend(of(&self.held_out));
            both.extend(self.cold_start_positives(user).iter().map(|positive| (positive.item, positive.confidence)));
            both.sort_unstable_by_key(|(item, _)| *item);
            adjacency.push_row(both);
        }
        let mut held_out = AdjacencyMatrix::new();
        (0..adjacency.row_count()).for_each(|_| held_out.push_row([]));
        let by_item = adjacency.transposed(self.referenced_items.len());
        let (vworkers, lots, touched) =
            (self.virtual_workers.clone(), self.user_hashes.clone(), self.referenced_items.clone());
        let (newer, timelines, shortened) =
            (held_out.clone(), Arc::new(self.timelines.without_holdout()), self.truncated);
        Self {
            virtual_workers: vworkers,
            adjacency,
            by_item,
            held_out,
            held_out_since_live: newer,
            timelines,
            truncated: shortened,
            user_hashes: lots,
            referenced_items: touched,
        }
    }

    /// The same users without their positives of items that are not admitted (by touched item). What was held out of those stays to be measured.
    pub(crate) fn with_selected_items(&self, is_admitted: &[bool]) -> Self {
        let is_held_out = self.held_out.transposed(self.referenced_items.len());
        let mut touched = Vec::new();
        let mut number = |(at, key): (usize, &ItemKey)| {
            let is_known = is_admitted.get(at) == Some(&true) || !is_held_out.row(at).0.is_empty();
            is_known.then(|| {
                touched.push(key.clone());
                touched.len() as u32 - 1
            })
        };
        let numbers: Vec<Option<u32>> = self.referenced_items.iter().enumerate().map(&mut number).collect();
        let numbered = |rows: &AdjacencyMatrix, is_wanted: &dyn Fn(usize) -> bool| {
            let mut numbered = AdjacencyMatrix::new();
            for user in 0..rows.row_count() {
                let (items, confidences) = rows.row(user);
                let wanted = items.iter().zip(confidences).filter(|(item, _)| is_wanted(**item as usize));
                numbered.push_row(wanted.filter_map(|(item, c)| Some((numbers[*item as usize]?, *c))));
            }
            numbered
        };
        let adjacency = numbered(&self.adjacency, &|item| is_admitted.get(item) == Some(&true));
        let timelines = self.timelines.clone();
        let [held_out, newer] = [&self.held_out, &self.held_out_since_live].map(|rows| numbered(rows, &|_| true));
        let by_item = adjacency.transposed(touched.len());
        let (vworkers, lots, shortened) = (self.virtual_workers.clone(), self.user_hashes.clone(), self.truncated);
        Self {
            virtual_workers: vworkers,
            adjacency,
            by_item,
            held_out,
            held_out_since_live: newer,
            timelines,
            truncated: shortened,
            user_hashes: lots,
            referenced_items: Arc::new(touched),
        }
    }

    pub(crate) fn counts(&self) -> DatasetCounts {
        let withheld: usize = (0..self.timelines.users.len()).map(|user| self.cold_start_positives(user).len()).sum();
        DatasetCounts {
            users: self.adjacency.row_count() as u64,
            items: 0,
            positives: self.adjacency.entry_count() as u64,
            held_out: (self.held_out.entry_count() + withheld) as u64,
            truncated_users: self.truncated[0],
            truncated_positives: self.truncated[1],
            has_side_information: self.timelines.users.iter().any(UserTimeline::has_side_information),
        }
    }

    /// Touched items of an item virtual worker.
    pub fn referenced_item_range(&self, vworker: u16) -> Range<usize> {
        let from =
            |vworker: u16| self.referenced_items.partition_point(|(slot, _)| slot / SLOTS_PER_VIRTUAL_WORKER < vworker);
        from(vworker)..from(vworker + 1)
    }

    /// Per owner, the touched items that it owns, in order: the rows that it sends.
    pub(crate) fn referenced_items_by_owner(&self, hosts: &WorkerAssignment) -> BTreeMap<u64, Vec<u32>> {
        let mut lists: BTreeMap<u64, Vec<u32>> =
            hosts.item_nodes().into_iter().map(|node| (node, Vec::new())).collect();
        for vworker in 0..VIRTUAL_WORKERS {
            if let Some(list) = lists.get_mut(&hosts.items[usize::from(vworker)]) {
                list.extend(self.referenced_item_range(vworker).map(|at| at as u32));
            }
        }
        lists
    }

    /// Per owner, the rows of users that trained on an item that it owns, sorted: the rows that it asks for.
    pub(crate) fn user_rows_by_owner(&self, hosts: &WorkerAssignment) -> BTreeMap<u64, Vec<u32>> {
        let nodes: Vec<u64> = hosts.item_nodes().into_iter().collect();
        let mut lists: Vec<Vec<u32>> = vec![Vec::new(); nodes.len()];
        // The place of each touched item's owner among the nodes.
        let owners: Vec<Option<usize>> = self
            .referenced_items
            .iter()
            .map(|(slot, _)| nodes.binary_search(&hosts.items[usize::from(slot / SLOTS_PER_VIRTUAL_WORKER)]).ok())
            .collect();
        for row in 0..self.adjacency.row_count() {
            for item in self.adjacency.row(row).0 {
                if let Some(owner) = owners[*item as usize]
                    && lists[owner].last() != Some(&(row as u32))
                {
                    lists[owner].push(row as u32);
                }
            }
        }
        nodes.into_iter().zip(lists).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A user of virtual worker 0 with an item for each time.
    fn user(items: &mut ItemInterner, times: &[i64]) -> UserHistory {
        let mut number = |at: usize| items.intern(&format!("i{at}"), || at as u16).unwrap();
        let positive = |(at, time): (usize, &i64)| Positive {
            item: number(at),
            confidence: 1.0,
            last_ts_ms: *time,
            first_log_index: 5,
        };
        UserHistory {
            slot: 3,
            id: "u".into(),
            positives: times.iter().enumerate().map(positive).collect(),
            side_features: None,
        }
    }

    fn splitting(hold_out: Option<HoldoutStrategy>, seed: u64) -> SplitOptions<'static> {
        SplitOptions {
            hold_out,
            seed,
            history_max: 10,
            live_snapshot_positions: &[],
            needs_event_order: true,
            holds_out_cold_start_users: false,
        }
    }

    fn side(times: &[i64], hold_out: HoldoutStrategy, seed: u64) -> UserSide {
        let mut items = ItemInterner::default();
        let loaded = vec![validate_and_sort_users(0, vec![user(&mut items, times)]).unwrap()];
        build_user_side(2, vec![LoadedBatch { items, loaded }], splitting(Some(hold_out), seed), 0).unwrap().0
    }

    fn held_out(times: &[i64], hold_out: HoldoutStrategy, seed: u64) -> Vec<Arc<str>> {
        let side = side(times, hold_out, seed);
        side.held_out.row(0).0.iter().map(|item| side.referenced_items[*item as usize].1.clone()).collect()
    }

    #[test]
    fn the_newest_are_held_out_and_one_positive_always_stays() {
        let counts = |times: &[i64], hold_out| {
            let counts = side(times, hold_out, 1).counts();
            (counts.positives, counts.held_out)
        };
        assert_eq!(held_out(&[5, 9, 7, 1], HoldoutStrategy::LastOne, 1), ["i1".into()]);
        assert_eq!(counts(&[5, 9, 7, 1], HoldoutStrategy::LastOne), (3, 1));
        assert_eq!(counts(&[5, 9, 7, 1], HoldoutStrategy::Newest(0.5)), (2, 2));
        assert_eq!(counts(&[5], HoldoutStrategy::LastOne), (1, 0));
        assert_eq!(counts(&[5, 6], HoldoutStrategy::Newest(0.99)), (1, 1));
    }

    #[test]
    fn a_sequence_goes_by_time_and_has_only_what_is_trained_on() {
        let side = side(&[5, 9, 5, 1], HoldoutStrategy::LastOne, 1);
        assert_eq!(side.sequence(0), [3, 2, 0]);
        assert_eq!(side.without_holdout().sequence(0), [3, 2, 0, 1]);
        assert_eq!(side.with_selected_items(&[false, true, true, true]).sequence(0), [2, 1], "numbered anew");
    }

    #[test]
    fn a_random_split_takes_as_many_whatever_their_times() {
        let drawn = held_out(&[1, 2, 3, 4, 5], HoldoutStrategy::Random(0.4), 1);
        assert_eq!(drawn.len(), 2);
        assert_eq!(drawn, held_out(&[5, 4, 3, 2, 1], HoldoutStrategy::Random(0.4), 1));
        let seeds: std::collections::BTreeSet<_> =
            (0..20).map(|seed| held_out(&[1; 5], HoldoutStrategy::Random(0.4), seed)).collect();
        assert!(seeds.len() > 3, "{seeds:?}");
    }

    #[test]
    fn what_was_held_out_can_be_put_back() {
        let mut items = ItemInterner::default();
        let loaded = vec![validate_and_sort_users(0, vec![user(&mut items, &[4, 2, 8, 1])]).unwrap()];
        let whole = build_user_side(1, vec![LoadedBatch { items, loaded }], splitting(None, 1), 0).unwrap().0;
        let put_back = side(&[4, 2, 8, 1], HoldoutStrategy::Newest(0.5), 1).without_holdout();
        assert_eq!((&put_back.adjacency, &put_back.by_item), (&whole.adjacency, &whole.by_item));
        assert_eq!((&put_back.held_out, &put_back.user_hashes), (&whole.held_out, &whole.user_hashes));
        assert_eq!(
            (&put_back.referenced_items, &put_back.virtual_workers),
            (&whole.referenced_items, &whole.virtual_workers)
        );
    }

    #[test]
    fn of_a_user_with_too_many_items_the_newest_count() {
        let times: Vec<i64> = (0..25).map(|at| at / 2 % 11).collect();
        let long = side(&times, HoldoutStrategy::Newest(0.2), 1);
        let counts = long.counts();
        assert_eq!(
            (counts.positives, counts.held_out, counts.truncated_users, counts.truncated_positives),
            (8, 2, 1, 15)
        );
        let kept = |rows: &AdjacencyMatrix| -> Vec<i64> {
            let id = |item: &u32| long.referenced_items[*item as usize].1[1..].parse::<usize>().unwrap();
            rows.row(0).0.iter().map(|item| times[id(item)]).collect()
        };
        assert!(kept(&long.adjacency).iter().chain(&kept(&long.held_out)).all(|time| *time >= 6));
        assert_eq!(side(&times[..10], HoldoutStrategy::Newest(0.2), 1).counts().truncated_users, 0);
    }

    #[test]
    fn what_the_live_version_was_trained_on_is_told_from_what_came_later() {
        let mut items = ItemInterner::default();
        let mut user = user(&mut items, &[1, 2, 3, 4]);
        user.positives[3].first_log_index = 9;
        let of = |cut: u64| {
            let cuts = [cut; 64];
            let mut items = ItemInterner::default();
            (0..4).for_each(|at| _ = items.intern(&format!("i{at}"), || at).unwrap());
            let loaded = vec![validate_and_sort_users(0, vec![user.clone()]).unwrap()];
            let splitting =
                SplitOptions { live_snapshot_positions: &cuts, ..splitting(Some(HoldoutStrategy::Newest(0.5)), 1) };
            let side = build_user_side(1, vec![LoadedBatch { items, loaded }], splitting, 0).unwrap().0;
            (side.held_out.row(0).0.to_vec(), side.held_out_since_live.row(0).0.to_vec())
        };
        assert_eq!(of(4), (vec![2, 3], vec![2, 3]));
        assert_eq!(of(8), (vec![2, 3], vec![3]));
        assert_eq!(of(9), (vec![2, 3], vec![]));
    }

    #[test]
    fn input_that_breaks_the_contract_is_refused() {
        let user = user(&mut ItemInterner::default(), &[1]);
        assert!(validate_and_sort_users(1, vec![user.clone()]).is_err(), "slot of another virtual worker");
        assert!(validate_and_sort_users(0, vec![user.clone(), user.clone()]).is_err(), "the same user twice");
        let mut bad = user.clone();
        bad.positives[0].confidence = f32::NAN;
        assert!(validate_and_sort_users(0, vec![bad]).is_err());
        let join_of = |positives: Vec<Positive>| {
            let mut items = ItemInterner::default();
            items.intern("i0", || 0).unwrap();
            let loaded = vec![validate_and_sort_users(0, vec![UserHistory { positives, ..user.clone() }]).unwrap()];
            build_user_side(1, vec![LoadedBatch { items, loaded }], splitting(None, 1), 0)
        };
        assert!(join_of(vec![user.positives[0]]).is_ok());
        assert!(join_of(vec![user.positives[0]; 2]).is_err(), "an item twice");
        assert!(join_of(vec![Positive { item: 1, ..user.positives[0] }]).is_err(), "a number of nobody's");
    }
}
