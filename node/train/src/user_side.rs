//! Builds a worker's user-item matrix from its users' histories and splits off the holdout. It does no I/O.
use crate::{
    ItemInterner, Positive, SLOTS, SLOTS_PER_VIRTUAL_WORKER, TrainError, UserHistory, VIRTUAL_WORKERS, item_interner,
    new_likes::NewLikeSampler,
    plan::{DatasetCounts, HoldoutStrategy, WorkerAssignment},
    time_split::TimeCut,
    timeline::{PackedTimelines, UserTimeline, UserTimelines, earlier_events},
};
use docent_model::{AdjacencyMatrix, parallel};
use docent_placement::hash::fingerprint;
use parking_lot::Mutex;
use std::{cmp::Reverse, collections::BTreeMap, iter::repeat, ops::Range, sync::Arc};

/// The number of [`UserSide::sampled_user_ids`] per virtual worker.
const MAX_SAMPLED_USER_IDS: usize = 1_024;
/// The seed of [`UserSide::user_hashes`]. It is the same for every job, so that any two are validated on the same users.
/// On a small site, another sample changes the ranker more than most settings do.
const USER_SAMPLE_SEED: u64 = 42;

/// An item's slot and id. Every worker orders items by this key.
pub type ItemKey = (u16, Arc<str>);

/// The rows of the user-item matrix for one worker's users.
///
/// Users are numbered by virtual worker, slot and id. Items are numbered by their index in `referenced_items`.
pub struct UserSide {
    /// The worker's user virtual workers, each with its range of rows.
    pub virtual_workers: Vec<(u16, Range<usize>)>,
    /// The training positives, with one row per user and one column per referenced item.
    pub adjacency: AdjacencyMatrix,
    /// The transpose of `adjacency`, while a shuffle needs it.
    by_item: Mutex<Option<Arc<AdjacencyMatrix>>>,
    /// The held-out positives, in the same shape as `adjacency`. No user was trained on the items of their row.
    pub held_out: AdjacencyMatrix,
    /// The training positives that also have held-out events, with the confidence of all their events.
    held_out_repeats: AdjacencyMatrix,
    /// For each user, whether any positive was kept for training.
    has_history: Vec<bool>,
    /// The held-out positives that arrived after the live version's training snapshot.
    pub held_out_since_live: AdjacencyMatrix,
    pub timelines: Arc<UserTimelines>,
    truncated: TruncationCounts,
    /// A hash of each user's id, used to sample the users to evaluate.
    pub user_hashes: Vec<u64>,
    /// By row, the ids of some users with held-out positives, with which the evaluation reads what they were shown.
    pub(crate) sampled_user_ids: BTreeMap<usize, Arc<str>>,
    /// The sorted keys of all items that these users train on or hold out.
    pub referenced_items: Arc<Vec<ItemKey>>,
}

/// Counts what was dropped from histories longer than `history_max`.
#[derive(Clone, Copy, Default)]
struct TruncationCounts {
    users: u64,
    positives: u64,
}

/// The output of one loading thread: the users of some virtual workers, and the interner that numbered their items.
pub(crate) struct LoadedBatch {
    pub(crate) items: ItemInterner,
    pub(crate) loaded: Vec<VirtualWorkerUsers>,
    /// The virtual workers from which the users of a burst were removed.
    pub(crate) with_bursts: Vec<u16>,
}

/// A virtual worker and its sorted users.
pub(crate) struct VirtualWorkerUsers(pub(crate) u16, pub(crate) Vec<UserHistory>);

/// Validates the users of one virtual worker, drops those without positives, and sorts the rest.
pub(crate) fn validate_and_sort_users(
    virtual_worker: u16,
    mut users: Vec<UserHistory>,
) -> Result<VirtualWorkerUsers, TrainError> {
    for user in &users {
        if user.slot / SLOTS_PER_VIRTUAL_WORKER != virtual_worker || user.slot >= SLOTS {
            return Err(TrainError::Input(format!("slot {} is not in virtual worker {virtual_worker}", user.slot)));
        }
        let is_valid = |confidence: f32| confidence.is_finite() && confidence > 0.0;
        if !user.positives.iter().all(|positive| is_valid(positive.confidence)) {
            return Err(TrainError::Input("a positive's confidence is not a finite number above 0".into()));
        }
    }
    users.retain(|user| !user.positives.is_empty());
    users.sort_unstable_by(|a, b| a.sort_key().cmp(&b.sort_key()));
    if users.windows(2).any(|pair| pair[0].sort_key() == pair[1].sort_key()) {
        return Err(TrainError::Input(format!("duplicate user in virtual worker {virtual_worker}")));
    }
    Ok(VirtualWorkerUsers(virtual_worker, users))
}

/// Parameters for splitting users' positives.
#[derive(Clone, Copy)]
pub(crate) struct SplitOptions<'a> {
    pub(crate) hold_out: Option<HoldoutStrategy>,
    /// Where [`HoldoutStrategy::Time`] splits, or `None` if the data has no usable times.
    pub(crate) time_cut: Option<TimeCut>,
    /// Seeds the random split and the tie-breaking between equal timestamps.
    pub(crate) seed: u64,
    /// The maximum number of positives per user.
    pub(crate) history_max: usize,
    /// The log index of the live version's training snapshot per virtual worker. Empty if no version is live.
    pub(crate) live_snapshot_positions: &'a [u64],
    /// See [`crate::LiveBaseline::trained_until_ms`].
    pub(crate) live_trained_until_ms: Option<i64>,
    /// The same for the version from which the run continues. Empty if there is none.
    pub(crate) parent_snapshot_positions: &'a [u64],
    /// Whether to build timelines, which cost about 14 bytes per positive.
    pub(crate) needs_event_order: bool,
    /// Whether to hold out some users entirely. They get a timeline but are neither trained on nor evaluated.
    pub(crate) holds_out_cold_start_users: bool,
}

/// Translates the item numbers of one interner.
struct ItemLookup<'a> {
    /// All referenced items, sorted.
    keys: &'a [ItemKey],
    /// The fingerprint of each key's id.
    fingerprints: &'a [u64],
    /// The index in `keys` for each of the interner's numbers.
    indexes: &'a [u32],
}

impl ItemLookup<'_> {
    /// Replaces interned item numbers by indexes into `keys`, and sorts the positives by them.
    fn renumber(&self, positives: &mut [Positive]) -> Result<(), TrainError> {
        for positive in &mut *positives {
            let Some(index) = self.indexes.get(positive.item as usize) else {
                return Err(TrainError::Input("a positive has an unknown item number".into()));
            };
            positive.item = *index;
        }
        positives.sort_unstable_by_key(|positive| positive.item);
        if positives.windows(2).any(|pair| pair[0].item == pair[1].item) {
            return Err(TrainError::Input("a user has two positives for the same item".into()));
        }
        Ok(())
    }
}

/// One virtual worker's users after the split.
struct SplitUsers {
    train: AdjacencyMatrix,
    held_out: AdjacencyMatrix,
    held_out_repeats: AdjacencyMatrix,
    held_out_since_live: AdjacencyMatrix,
    timelines: PackedTimelines,
    user_hashes: Vec<u64>,
    sampled_user_ids: Vec<(usize, Arc<str>)>,
    truncated: TruncationCounts,
}

impl SplitUsers {
    /// Splits the users of one virtual worker. As a side effect, the items in `users` are renumbered.
    fn new(
        virtual_worker: u16,
        users: &mut [UserHistory],
        items: &ItemLookup<'_>,
        options: SplitOptions<'_>,
    ) -> Result<Self, TrainError> {
        let hasher = SeededHasher::new(options.seed);
        let user_sampler = SeededHasher::new(USER_SAMPLE_SEED);
        let entry_count = users.iter().map(|user| user.positives.len()).sum();
        let mut split = Self {
            train: AdjacencyMatrix::with_capacity(users.len(), entry_count),
            held_out: AdjacencyMatrix::new(),
            held_out_repeats: AdjacencyMatrix::new(),
            held_out_since_live: AdjacencyMatrix::new(),
            timelines: PackedTimelines::default(),
            user_hashes: users.iter().map(|user| user_sampler.hash(&[&user.id])).collect(),
            sampled_user_ids: Vec::new(),
            truncated: TruncationCounts::default(),
        };
        let live_position = options.live_snapshot_positions.get(usize::from(virtual_worker)).copied();
        let parent_position = options.parent_snapshot_positions.get(usize::from(virtual_worker));
        let mut new_likes = NewLikeSampler::new(parent_position.copied().unwrap_or(u64::MAX));
        let cold_start_users = choose_cold_start_users(&split.user_hashes, options);

        for (index, user) in users.iter_mut().enumerate() {
            items.renumber(&mut user.positives)?;
            let newest = newest_positives(&user.positives, options.history_max);
            if let Some(newest) = &newest {
                split.truncated.users += 1;
                split.truncated.positives += (user.positives.len() - newest.len()) as u64;
            }
            let positives = newest.as_deref().unwrap_or(&user.positives);

            let timeline = match (options.hold_out, options.time_cut) {
                _ if cold_start_users.contains(&index) => {
                    split_by_index(user, positives, &Vec::from_iter(0..positives.len()))
                }
                (Some(HoldoutStrategy::Time(fraction)), Some(cut)) => match cut.for_user(user, fraction) {
                    Some(cut_ms) => split_at_time(user, positives, cut_ms, items.keys),
                    None => split_by_index(user, positives, &[]),
                },
                (Some(HoldoutStrategy::SinceParent), _) => {
                    split_by_index(user, positives, &new_likes.choose(positives, || hasher.hash(&[&user.id, ""])))
                }
                (strategy, _) => split_by_index(
                    user,
                    positives,
                    &choose_holdout(&user.id, positives, items.fingerprints, strategy, &hasher),
                ),
            };
            split.push_rows(&timeline, live_position, options.live_trained_until_ms);
            if options.needs_event_order {
                split.timelines.push(&timeline.into_chronological(items.keys));
            }
        }

        let mut sampled = Vec::from_iter((0..users.len()).filter(|index| !split.held_out.row(*index).0.is_empty()));
        sampled.sort_by_key(|index| split.user_hashes[*index]);
        sampled.truncate(MAX_SAMPLED_USER_IDS);
        split.sampled_user_ids = sampled.into_iter().map(|index| (index, users[index].id.clone())).collect();
        Ok(split)
    }

    /// Appends a user's matrix rows. The user's positives must be sorted by item.
    fn push_rows(&mut self, user: &UserTimeline, live_position: Option<u64>, live_trained_until_ms: Option<i64>) {
        self.train.push_row(user.trained.iter().map(matrix_entry));
        self.held_out.push_row(user.held_out.iter().map(matrix_entry));
        self.held_out_repeats.push_row(user.held_out_repeats.iter().map(matrix_entry));
        // Without a history there is nothing from which the two versions could rank.
        let live_position = live_position.filter(|_| !user.trained.is_empty());
        let is_since_live = |positive: &&Positive| {
            live_position.is_some_and(|at| positive.first_log_index > at)
                && live_trained_until_ms.is_none_or(|until_ms| positive.last_ts_ms >= until_ms)
        };
        self.held_out_since_live.push_row(user.held_out.iter().filter(is_since_live).map(matrix_entry));
    }
}

/// Returns the indexes of the users of a virtual worker who are held out entirely: one in eight, and at most 4, which
/// makes 256 in total.
fn choose_cold_start_users(user_hashes: &[u64], options: SplitOptions<'_>) -> Vec<usize> {
    let has_new_users = options.time_cut.is_some_and(|cut| cut.has_new_users);
    if !options.holds_out_cold_start_users || !options.needs_event_order || has_new_users {
        return Vec::new();
    }
    let mut indexes = Vec::from_iter(0..user_hashes.len());
    // The users with the smallest hashes are the ones who are evaluated.
    indexes.sort_unstable_by_key(|index| Reverse((user_hashes[*index], *index)));
    indexes.truncate(((user_hashes.len() + 4) / 8).min(4));
    indexes
}

/// Holds out the positives at the ascending indexes `held_out`.
fn split_by_index(user: &UserHistory, positives: &[Positive], held_out: &[usize]) -> UserTimeline {
    let mut trained = Vec::with_capacity(positives.len() - held_out.len());
    trained.extend(training_positives(positives, held_out));
    UserTimeline {
        id: user.id.clone(),
        trained,
        held_out: held_out.iter().map(|index| positives[*index]).collect(),
        side_features: user.side_features.clone(),
        ..UserTimeline::default()
    }
}

/// Holds out all events from `cut_ms` on. An item with events on both sides is trained on as it was before that time.
fn split_at_time(user: &UserHistory, positives: &[Positive], cut_ms: i64, keys: &[ItemKey]) -> UserTimeline {
    let mut timeline = UserTimeline { cut_ms: Some(cut_ms), ..split_by_index(user, &[], &[]) };
    for positive in positives {
        if positive.last_ts_ms < cut_ms {
            timeline.trained.push(*positive);
            continue;
        }
        let earlier = earlier_events(user.side_features.as_deref(), || fingerprint(&keys[positive.item as usize].1));
        let before_cut = &earlier[..earlier.partition_point(|event| event.timestamp_ms < cut_ms)];
        let Some(newest) = before_cut.last() else {
            timeline.held_out.push(*positive);
            continue;
        };
        timeline.trained.push(Positive {
            confidence: before_cut.iter().map(|event| event.weight).fold(0.0, f32::max),
            last_ts_ms: newest.timestamp_ms,
            details: newest.details,
            ..*positive
        });
        timeline.held_out_repeats.push(*positive);
    }
    timeline
}

fn matrix_entry(positive: &Positive) -> (u32, f32) {
    (positive.item, positive.confidence)
}

/// Returns the positives whose indexes are not in the ascending list `held_out`.
fn training_positives<'a>(positives: &'a [Positive], held_out: &'a [usize]) -> impl Iterator<Item = &'a Positive> {
    positives
        .iter()
        .enumerate()
        .filter(move |(index, _)| held_out.binary_search(index).is_err())
        .map(|(_, positive)| positive)
}

/// Returns the ascending indexes of the positives to hold out. At least one positive always remains for training.
fn choose_holdout(
    user_id: &str,
    positives: &[Positive],
    fingerprints: &[u64],
    strategy: Option<HoldoutStrategy>,
    hasher: &SeededHasher,
) -> Vec<usize> {
    let count = match strategy {
        None | Some(HoldoutStrategy::SinceParent) => 0,
        Some(HoldoutStrategy::LastOne) => 1,
        Some(
            HoldoutStrategy::Newest(fraction) | HoldoutStrategy::Random(fraction) | HoldoutStrategy::Time(fraction),
        ) => (positives.len() as f64 * f64::from(fraction)).round() as usize,
    };
    let count = count.min(positives.len().saturating_sub(1));
    if count == 0 {
        return Vec::new();
    }

    let is_random = matches!(strategy, Some(HoldoutStrategy::Random(_)));
    let mut indexes: Vec<usize> = (0..positives.len()).collect();
    if !is_random {
        // Hashing is slow, and matters only if the oldest held-out positive ties with one that is trained on.
        indexes.sort_unstable_by_key(|index| Reverse(positives[*index].last_ts_ms));
        if positives[indexes[count - 1]].last_ts_ms != positives[indexes[count]].last_ts_ms {
            indexes.truncate(count);
            indexes.sort_unstable();
            return indexes;
        }
    }
    let user_hash = hasher.hash(&[user_id, "holdout"]);
    indexes.sort_by_cached_key(|&index| {
        let Positive { item, last_ts_ms, .. } = positives[index];
        // A random split ignores the time, so that the hash alone decides.
        let time = if is_random { 0 } else { last_ts_ms };
        Reverse((time, mix_bits(user_hash ^ fingerprints[item as usize])))
    });
    indexes.truncate(count);
    indexes.sort_unstable();
    indexes
}

/// Makes each bit of the result depend on all bits of `value`, as the finalizer of SplitMix64 does.
fn mix_bits(mut value: u64) -> u64 {
    for (shift, factor) in [(30, 0xbf58_476d_1ce4_e5b9), (27, 0x94d0_49bb_1331_11eb)] {
        value = (value ^ value >> shift).wrapping_mul(factor);
    }
    value ^ value >> 31
}

/// Returns the `limit` newest positives, or `None` if there are no more than that. Both input and output are sorted
/// by item, and on equal timestamps the lower item wins.
fn newest_positives(positives: &[Positive], limit: usize) -> Option<Vec<Positive>> {
    if positives.len() <= limit {
        return None;
    }
    let mut newest = positives.to_vec();
    newest.sort_by_key(|positive| Reverse(positive.last_ts_ms));
    newest.truncate(limit);
    newest.sort_unstable_by_key(|positive| positive.item);
    Some(newest)
}

/// Derives pseudo-random numbers from a seed and ids, identically on every node.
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

/// Returns, for each cached item number, whether any loaded user still references the item.
fn flag_used_items(cached_item_count: usize, batches: &[LoadedBatch]) -> Vec<bool> {
    let mut is_used = vec![false; cached_item_count];
    let users = batches.iter().flat_map(|batch| &batch.loaded).flat_map(|VirtualWorkerUsers(_, users)| users);
    for positive in users.flat_map(|user| &user.positives) {
        if let Some(is_used) = is_used.get_mut(positive.item as usize) {
            *is_used = true;
        }
    }
    is_used
}

/// Estimates the memory that a user's history takes in the history cache.
pub(crate) fn history_bytes(user: &UserHistory) -> u64 {
    let mut bytes = size_of::<UserHistory>() + user.id.len() + size_of_val(&*user.positives);
    if let Some(features) = &user.side_features {
        bytes += size_of_val(&**features) + size_of_val(&*features.contexts) + size_of_val(&*features.repeated_events);
        bytes += size_of_val(&*features.bad_ratings);
        bytes += features.contexts.iter().map(|context| size_of_val(&*context.features)).sum::<usize>();
    }
    bytes as u64
}

/// Splits the loaded users and concatenates them into one [`UserSide`].
///
/// Also returns the histories for the history cache, renumbered to the referenced items, unless they take more than
/// `history_cache_bytes_max`.
pub(crate) fn build_user_side(
    threads: usize,
    batches: Vec<LoadedBatch>,
    options: SplitOptions<'_>,
    history_cache_bytes_max: u64,
) -> Result<(UserSide, Vec<VirtualWorkerUsers>), TrainError> {
    let all_users = batches.iter().flat_map(|batch| &batch.loaded).flat_map(|VirtualWorkerUsers(_, users)| users);
    let should_cache = all_users.map(history_bytes).sum::<u64>() <= history_cache_bytes_max;

    // Merge the threads' interners into one sorted list of referenced items.
    let is_used = flag_used_items(batches.first().map_or(0, |batch| batch.items.cached_item_count()), &batches);
    let (interners, loaded): (Vec<ItemInterner>, Vec<Vec<VirtualWorkerUsers>>) =
        batches.into_iter().map(|batch| (batch.items, batch.loaded)).unzip();
    let (referenced_items, index_tables) = item_interner::merge_sorted(interners, &is_used)?;

    // Split the virtual workers in parallel.
    let mut tasks: Vec<(VirtualWorkerUsers, &[u32])> = Vec::new();
    for (batch_users, indexes) in loaded.into_iter().zip(&index_tables) {
        tasks.extend(batch_users.into_iter().zip(repeat(indexes.as_slice())));
    }
    tasks.sort_unstable_by_key(|(VirtualWorkerUsers(virtual_worker, _), _)| *virtual_worker);
    let fingerprints = Vec::from_iter(referenced_items.iter().map(|(_, id)| fingerprint(id)));
    let splits = parallel::map(
        threads,
        tasks,
        |(VirtualWorkerUsers(virtual_worker, mut users), indexes): (VirtualWorkerUsers, &[u32])| {
            let items = ItemLookup { keys: &referenced_items, fingerprints: &fingerprints, indexes };
            let split = SplitUsers::new(virtual_worker, &mut users, &items, options)?;
            Ok::<_, TrainError>((virtual_worker, should_cache.then_some(users), split))
        },
    );

    // Concatenate the results in the order of the virtual workers.
    let mut virtual_workers = Vec::new();
    let mut user_hashes = Vec::new();
    let mut sampled_user_ids = BTreeMap::new();
    let mut histories = Vec::new();
    let mut timelines = Vec::new();
    let mut train = Vec::new();
    let mut held_out = Vec::new();
    let mut held_out_repeats = Vec::new();
    let mut held_out_since_live = Vec::new();
    let mut truncated = TruncationCounts::default();
    for result in splits {
        let (virtual_worker, users_to_cache, split) = result?;
        let first_row = user_hashes.len();
        user_hashes.extend(split.user_hashes);
        sampled_user_ids.extend(split.sampled_user_ids.into_iter().map(|(index, id)| (first_row + index, id)));
        virtual_workers.push((virtual_worker, first_row..user_hashes.len()));
        if let Some(users) = users_to_cache {
            histories.push(VirtualWorkerUsers(virtual_worker, users));
        }
        train.push(split.train);
        held_out.push(split.held_out);
        held_out_repeats.push(split.held_out_repeats);
        held_out_since_live.push(split.held_out_since_live);
        timelines.push(split.timelines);
        truncated.users += split.truncated.users;
        truncated.positives += split.truncated.positives;
    }
    let adjacency = AdjacencyMatrix::concat(threads, &train);
    let held_out = AdjacencyMatrix::concat(threads, &held_out);
    let held_out_repeats = AdjacencyMatrix::concat(threads, &held_out_repeats);
    let held_out_since_live = AdjacencyMatrix::concat(threads, &held_out_since_live);
    if u32::try_from(adjacency.row_count()).is_err() {
        return Err(TrainError::Input("this worker has more than 2^32 users".into()));
    }

    let has_history = (0..adjacency.row_count()).map(|user| !adjacency.row(user).0.is_empty()).collect();
    let referenced_items = Arc::new(referenced_items);
    let timelines =
        Arc::new(UserTimelines { users: PackedTimelines::concat(timelines), items: referenced_items.clone() });
    let side = UserSide {
        virtual_workers,
        adjacency,
        by_item: Mutex::default(),
        held_out,
        held_out_repeats,
        has_history,
        held_out_since_live,
        timelines,
        truncated,
        user_hashes,
        sampled_user_ids,
        referenced_items,
    };
    Ok((side, histories))
}

/// Returns the (item, confidence) pairs in a user's row.
fn row_entries(matrix: &AdjacencyMatrix, user: usize) -> impl Iterator<Item = (u32, f32)> {
    let (items, confidences) = matrix.row(user);
    items.iter().copied().zip(confidences.iter().copied())
}

/// Returns a copy of `matrix` with every column mapped by `new_column`. Entries that map to `None` are dropped.
fn map_columns(matrix: &AdjacencyMatrix, new_column: impl Fn(usize) -> Option<u32>) -> AdjacencyMatrix {
    let mut mapped = AdjacencyMatrix::new();
    for user in 0..matrix.row_count() {
        mapped.push_row(
            row_entries(matrix, user).filter_map(|(item, confidence)| Some((new_column(item as usize)?, confidence))),
        );
    }
    mapped
}

impl UserSide {
    /// Returns the transpose of `adjacency`, which is kept until [`Self::release_by_item`].
    pub(crate) fn by_item(&self) -> Arc<AdjacencyMatrix> {
        let cached = self.by_item.lock().clone();
        let by_item = cached.unwrap_or_else(|| Arc::new(self.adjacency.transposed(self.referenced_items.len())));
        *self.by_item.lock() = Some(by_item.clone());
        by_item
    }

    pub(crate) fn release_by_item(&self) {
        *self.by_item.lock() = None;
    }

    /// Returns a user's training items, oldest first, as indexes into `referenced_items`. Empty unless an algorithm of
    /// the job [needs the event order](crate::algorithm::TrainableAlgorithm::needs_event_order).
    pub fn sequence(&self, user: usize) -> Vec<u32> {
        let Some(timeline) = self.timelines.users.get(user) else { return Vec::new() };
        timeline.trained.iter().filter_map(|positive| self.referenced_item(user, positive.item)).collect()
    }

    /// Converts a training item of a user's timeline to an index into `referenced_items`. Returns `None` if item
    /// selection has left it out.
    pub fn referenced_item(&self, user: usize, timeline_item: u32) -> Option<u32> {
        if Arc::ptr_eq(&self.timelines.items, &self.referenced_items) {
            return Some(timeline_item);
        }
        // Item selection has renumbered the referenced items, so look the item up by its key.
        let (selected, _) = self.adjacency.row(user);
        let key = &self.timelines.items[timeline_item as usize];
        let index = selected.binary_search_by_key(&key, |item| &self.referenced_items[*item as usize]).ok()?;
        Some(selected[index])
    }

    /// Returns true if a user has both a history and a held-out item that is new to them.
    pub fn is_evaluated(&self, user: usize) -> bool {
        self.has_history[user] && !self.held_out.row(user).0.is_empty()
    }

    /// Returns a copy in which the held-out positives are merged back into the training data.
    pub(crate) fn without_holdout(&self) -> Self {
        let mut adjacency = AdjacencyMatrix::new();
        let mut empty_rows = AdjacencyMatrix::new();
        for user in 0..self.adjacency.row_count() {
            let (repeated, _) = self.held_out_repeats.row(user);
            let unchanged =
                row_entries(&self.adjacency, user).filter(|(item, _)| repeated.binary_search(item).is_err());
            let mut entries: Vec<(u32, f32)> = unchanged.collect();
            entries.extend(row_entries(&self.held_out_repeats, user));
            entries.extend(row_entries(&self.held_out, user));
            entries.sort_unstable_by_key(|(item, _)| *item);
            adjacency.push_row(entries);
            empty_rows.push_row([]);
        }
        Self {
            virtual_workers: self.virtual_workers.clone(),
            by_item: Mutex::default(),
            adjacency,
            held_out: empty_rows.clone(),
            held_out_repeats: empty_rows.clone(),
            has_history: vec![true; self.has_history.len()],
            held_out_since_live: empty_rows,
            timelines: Arc::new(self.timelines.without_holdout()),
            truncated: self.truncated,
            user_hashes: self.user_hashes.clone(),
            sampled_user_ids: self.sampled_user_ids.clone(),
            referenced_items: self.referenced_items.clone(),
        }
    }

    /// Returns a copy that trains only on the referenced items flagged in `is_selected`.
    ///
    /// Held-out positives of the other items remain, so that the evaluation counts them as misses.
    pub(crate) fn with_selected_items(&self, is_selected: &[bool]) -> Self {
        let is_selected = |item: usize| is_selected.get(item) == Some(&true);
        let held_out_by_item = self.held_out.transposed(self.referenced_items.len());
        let mut referenced_items = Vec::new();
        let mut new_numbers: Vec<Option<u32>> = vec![None; self.referenced_items.len()];
        for (item, key) in self.referenced_items.iter().enumerate() {
            if is_selected(item) || !held_out_by_item.row(item).0.is_empty() {
                new_numbers[item] = Some(referenced_items.len() as u32);
                referenced_items.push(key.clone());
            }
        }

        let adjacency = map_columns(&self.adjacency, |item| if is_selected(item) { new_numbers[item] } else { None });
        Self {
            virtual_workers: self.virtual_workers.clone(),
            by_item: Mutex::default(),
            adjacency,
            held_out: map_columns(&self.held_out, |item| new_numbers[item]),
            held_out_repeats: map_columns(&self.held_out_repeats, |item| new_numbers[item]),
            has_history: self.has_history.clone(),
            held_out_since_live: map_columns(&self.held_out_since_live, |item| new_numbers[item]),
            timelines: self.timelines.clone(),
            truncated: self.truncated,
            user_hashes: self.user_hashes.clone(),
            sampled_user_ids: self.sampled_user_ids.clone(),
            referenced_items: Arc::new(referenced_items),
        }
    }

    pub(crate) fn counts(&self) -> DatasetCounts {
        DatasetCounts {
            users: self.adjacency.row_count() as u64,
            items: 0,
            positives: self.adjacency.entry_count() as u64,
            held_out: self.held_out.entry_count() as u64,
            truncated_users: self.truncated.users,
            truncated_positives: self.truncated.positives,
            has_side_information: self.timelines.users.has_side_information(),
            accepted_events: 0,
        }
    }

    /// Returns the range of `referenced_items` that belongs to an item virtual worker.
    pub fn referenced_item_range(&self, virtual_worker: u16) -> Range<usize> {
        let first_item = |virtual_worker: u16| {
            self.referenced_items.partition_point(|(slot, _)| slot / SLOTS_PER_VIRTUAL_WORKER < virtual_worker)
        };
        first_item(virtual_worker)..first_item(virtual_worker + 1)
    }

    /// Groups the referenced items by owner, in the order in which each owner sends their rows.
    pub(crate) fn referenced_items_by_owner(&self, assignment: &WorkerAssignment) -> BTreeMap<u64, Vec<u32>> {
        let mut lists: BTreeMap<u64, Vec<u32>> =
            assignment.item_nodes().into_iter().map(|node| (node, Vec::new())).collect();
        for virtual_worker in 0..VIRTUAL_WORKERS {
            if let Some(list) = lists.get_mut(&assignment.items[usize::from(virtual_worker)]) {
                list.extend(self.referenced_item_range(virtual_worker).map(|item| item as u32));
            }
        }
        lists
    }

    /// Returns, for each owner, the sorted rows of the users that train on one of its items. These are the user rows
    /// that the owner pulls.
    pub(crate) fn user_rows_by_owner(&self, assignment: &WorkerAssignment) -> BTreeMap<u64, Vec<u32>> {
        let nodes = assignment.item_nodes();
        let mut lists: Vec<Vec<u32>> = vec![Vec::new(); nodes.len()];
        // The index in `nodes` of each referenced item's owner.
        let owners: Vec<Option<usize>> = self
            .referenced_items
            .iter()
            .map(|(slot, _)| nodes.binary_search(&assignment.items[usize::from(slot / SLOTS_PER_VIRTUAL_WORKER)]).ok())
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
    use crate::timeline::TimelineEvent;
    use docent_types::context::{RepeatedEvent, UserSideFeatures};

    /// Returns a user of virtual worker 0 with one item per timestamp.
    fn user(items: &mut ItemInterner, times: &[i64]) -> UserHistory {
        let mut number = |index: usize| items.intern(&format!("i{index}"), || index as u16).unwrap();
        let positive = |(index, time): (usize, &i64)| Positive {
            item: number(index),
            confidence: 1.0,
            last_ts_ms: *time,
            first_log_index: 5,
            details: Default::default(),
        };
        UserHistory {
            slot: 3,
            id: "u".into(),
            positives: times.iter().enumerate().map(positive).collect(),
            side_features: None,
            depth: Default::default(),
            is_customer: false,
        }
    }

    fn split_options(hold_out: Option<HoldoutStrategy>, seed: u64) -> SplitOptions<'static> {
        SplitOptions {
            hold_out,
            time_cut: None,
            seed,
            history_max: 10,
            live_snapshot_positions: &[],
            live_trained_until_ms: None,
            parent_snapshot_positions: &[],
            needs_event_order: true,
            holds_out_cold_start_users: false,
        }
    }

    fn side(times: &[i64], hold_out: HoldoutStrategy, seed: u64) -> UserSide {
        let mut items = ItemInterner::default();
        let loaded = vec![validate_and_sort_users(0, vec![user(&mut items, times)]).unwrap()];
        build_user_side(
            2,
            vec![LoadedBatch { items, loaded, with_bursts: Vec::new() }],
            split_options(Some(hold_out), seed),
            0,
        )
        .unwrap()
        .0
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
    fn a_sequence_is_chronological_and_contains_only_training_items() {
        let side = side(&[5, 9, 5, 1], HoldoutStrategy::LastOne, 1);
        assert_eq!(side.sequence(0), [3, 2, 0]);
        assert_eq!(side.without_holdout().sequence(0), [3, 2, 0, 1]);
        assert_eq!(
            side.with_selected_items(&[false, true, true, true]).sequence(0),
            [2, 1],
            "the selected items should be renumbered"
        );
    }

    #[test]
    fn a_random_split_ignores_timestamps() {
        let drawn = held_out(&[1, 2, 3, 4, 5], HoldoutStrategy::Random(0.4), 1);
        assert_eq!(drawn.len(), 2);
        assert_eq!(drawn, held_out(&[5, 4, 3, 2, 1], HoldoutStrategy::Random(0.4), 1));
        let seeds: std::collections::BTreeSet<_> =
            (0..20).map(|seed| held_out(&[1; 5], HoldoutStrategy::Random(0.4), seed)).collect();
        assert!(seeds.len() > 3, "{seeds:?}");
    }

    #[test]
    fn jobs_with_different_seeds_sample_the_same_users() {
        let [first, second] = [1, 2].map(|seed| side(&[5, 9, 7, 1], HoldoutStrategy::LastOne, seed).user_hashes);
        assert_eq!(first, second);
    }

    #[test]
    fn merging_the_holdout_back_equals_loading_without_a_holdout() {
        let mut items = ItemInterner::default();
        let loaded = vec![validate_and_sort_users(0, vec![user(&mut items, &[4, 2, 8, 1])]).unwrap()];
        let whole =
            build_user_side(1, vec![LoadedBatch { items, loaded, with_bursts: Vec::new() }], split_options(None, 1), 0)
                .unwrap()
                .0;
        let put_back = side(&[4, 2, 8, 1], HoldoutStrategy::Newest(0.5), 1).without_holdout();
        assert_eq!((&put_back.adjacency, put_back.by_item()), (&whole.adjacency, whole.by_item()));
        assert_eq!((&put_back.held_out, &put_back.user_hashes), (&whole.held_out, &whole.user_hashes));
        assert_eq!(
            (&put_back.referenced_items, &put_back.virtual_workers),
            (&whole.referenced_items, &whole.virtual_workers)
        );
    }

    #[test]
    fn an_item_that_is_liked_again_after_the_cut_is_trained_on_as_it_was_before() {
        let mut items = ItemInterner::default();
        let mut user = user(&mut items, &[1, 8, 9]);
        user.positives[1].confidence = 20.0;
        let item_fingerprint = fingerprint("i1");
        let view = RepeatedEvent { item_fingerprint, timestamp_ms: 2, weight: 1.0, details: Default::default() };
        user.side_features = Some(Arc::new(UserSideFeatures { repeated_events: vec![view], ..Default::default() }));
        let loaded = vec![validate_and_sort_users(0, vec![user]).unwrap()];
        let cut = TimeCut { cut_ms: 5, separate_from_ms: 5, replay_from_ms: 0, has_new_users: true };
        let options = SplitOptions { time_cut: Some(cut), ..split_options(Some(HoldoutStrategy::Time(0.1)), 1) };
        let side =
            build_user_side(1, vec![LoadedBatch { items, loaded, with_bursts: Vec::new() }], options, 0).unwrap().0;

        assert_eq!(side.adjacency.row(0), (&[0, 1][..], &[1.0, 1.0][..]));
        assert_eq!(side.held_out.row(0).0, [2]);
        let timeline = &side.timelines.users[0];
        let fingerprint = |positive: &Positive| fingerprint(side.timelines.item_id(positive));
        let times = |events: Vec<TimelineEvent>| Vec::from_iter(events.iter().map(|event| event.timestamp_ms));
        assert_eq!(times(timeline.trained_events(fingerprint)), [1, 2]);
        assert_eq!(times(timeline.held_out_events(fingerprint)), [8, 9]);
        let whole = side.without_holdout();
        assert_eq!(whole.adjacency.row(0).1, [1.0, 20.0, 1.0]);
        assert_eq!(times(whole.timelines.users[0].trained_events(fingerprint)), [1, 2, 8, 9]);
    }

    #[test]
    fn a_long_history_is_truncated_to_its_newest_items() {
        let times: Vec<i64> = (0..25).map(|index| index / 2 % 11).collect();
        let long = side(&times, HoldoutStrategy::Newest(0.2), 1);
        let counts = long.counts();
        assert_eq!(
            (counts.positives, counts.held_out, counts.truncated_users, counts.truncated_positives),
            (8, 2, 1, 15)
        );
        let timestamps = |rows: &AdjacencyMatrix| -> Vec<i64> {
            let id = |item: &u32| long.referenced_items[*item as usize].1[1..].parse::<usize>().unwrap();
            rows.row(0).0.iter().map(|item| times[id(item)]).collect()
        };
        assert!(timestamps(&long.adjacency).iter().chain(&timestamps(&long.held_out)).all(|time| *time >= 6));
        assert_eq!(side(&times[..10], HoldoutStrategy::Newest(0.2), 1).counts().truncated_users, 0);
    }

    #[test]
    fn only_positives_after_the_live_snapshot_are_held_out_since_live() {
        let mut items = ItemInterner::default();
        let mut user = user(&mut items, &[1, 2, 3, 4]);
        user.positives[3].first_log_index = 9;
        let held_out_items = |position: u64, live_trained_until_ms| {
            let positions = [position; 64];
            let mut items = ItemInterner::default();
            (0..4).for_each(|index| _ = items.intern(&format!("i{index}"), || index).unwrap());
            let loaded = vec![validate_and_sort_users(0, vec![user.clone()]).unwrap()];
            let split_options = SplitOptions {
                live_snapshot_positions: &positions,
                live_trained_until_ms,
                ..split_options(Some(HoldoutStrategy::Newest(0.5)), 1)
            };
            let side =
                build_user_side(1, vec![LoadedBatch { items, loaded, with_bursts: Vec::new() }], split_options, 0)
                    .unwrap()
                    .0;
            (side.held_out.row(0).0.to_vec(), side.held_out_since_live.row(0).0.to_vec())
        };
        assert_eq!(held_out_items(4, None), (vec![2, 3], vec![2, 3]));
        assert_eq!(held_out_items(8, None), (vec![2, 3], vec![3]));
        assert_eq!(held_out_items(9, None), (vec![2, 3], vec![]));
        assert_eq!(held_out_items(4, Some(4)), (vec![2, 3], vec![3]), "an outside trainer has seen the earlier like");
    }

    #[test]
    fn invalid_input_is_rejected() {
        let user = user(&mut ItemInterner::default(), &[1]);
        assert!(
            validate_and_sort_users(1, vec![user.clone()]).is_err(),
            "a user of another virtual worker should be rejected"
        );
        assert!(
            validate_and_sort_users(0, vec![user.clone(), user.clone()]).is_err(),
            "a duplicate user should be rejected"
        );
        let mut bad = user.clone();
        bad.positives[0].confidence = f32::NAN;
        assert!(validate_and_sort_users(0, vec![bad]).is_err());
        let build_with = |positives: Vec<Positive>| {
            let mut items = ItemInterner::default();
            items.intern("i0", || 0).unwrap();
            let loaded = vec![validate_and_sort_users(0, vec![UserHistory { positives, ..user.clone() }]).unwrap()];
            build_user_side(1, vec![LoadedBatch { items, loaded, with_bursts: Vec::new() }], split_options(None, 1), 0)
        };
        assert!(build_with(vec![user.positives[0]]).is_ok());
        assert!(build_with(vec![user.positives[0]; 2]).is_err(), "a duplicate item should be rejected");
        assert!(
            build_with(vec![Positive { item: 1, ..user.positives[0] }]).is_err(),
            "an unknown item number should be rejected"
        );
    }
}
