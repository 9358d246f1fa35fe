//! Generates the ranker's training examples by replaying users' timelines against the item owners.
//!
//! A *replay point* lies just before a held-out event. Its query is built from the earlier events, and its ground truth
//! is the likes from that point on. A shown list is a replay point too, with its clicks as the ground truth. The
//! channels were not trained on either ground truth.
//!
//! A like that was chosen from a shown list says nothing against the items outside of that list. The point before such a
//! like is therefore only reported, and the ranker learns from the list instead.
//!
//! The user's liked items are always candidates, even those that serving would hide. A candidate's score does not
//! depend on the others, so one ranker serves lists both with and without them.
//!
//! A blend is fitted on one example per user, whose ground truth is all held-out items that are new to the user.

mod held_out_ratings;

use super::example_export::IdentifiedExample;
use super::kept_candidates::{CandidatesByUser, KeptCandidates};
use super::owner_index::{ChannelLists, ReplayQuery};
use super::owners::{ItemIds, KnownItems, RemoteOwners, ScoredCandidates};
use super::replay_points::{ChosenPoint, PointKind, TargetLike, choose_points, cold_start_points, next_likes};
use super::shown_lists::{ShownListSample, click_indexes, split_at_list};
use super::timeline::{TimelineView, UserEvents, into_batches};
use crate::channels::{CandidateList, CompositeQuery, EventTypeTable};
use crate::composite::query::with_time_features;
use crate::composite::{CompositePreset, ModelParameters};
use crate::ranker::learned::{LearnedRankerOptions, standalone_ndcg};
use crate::ranker::{LoggedExample, ReplayedRequest, ReplayedUser, SplitKey, TravelSample};
use docent_feedback::Interaction;
use docent_model::blend::search::cross_fit_fold;
use docent_model::parallel;
use docent_model::ranker::{Hit, PackedFeatures, RankingExample};
use docent_placement::hash::fingerprint;
use docent_serving::algorithm::UserFeedback;
use docent_train::timeline::TimelineEvent;
use docent_train::worker::{EvaluationInput, TrainingSession};
use docent_train::{DislikedItem, TrainError, UserInput, VIRTUAL_WORKERS};
use docent_types::clicked_lists::ClickedList;
use docent_types::ranker_examples::ExampleKind;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// The number of users per virtual worker on which a blend is fitted, 6,144 in total.
pub(super) const BLEND_USERS_PER_VIRTUAL_WORKER: u32 = 96;
/// The same in a large catalog, where a search costs more. These are the users of the evaluation.
pub(super) const PRUNED_BLEND_USERS_PER_VIRTUAL_WORKER: u32 = 64;
/// A job that reuses choices halves its replay points, but not below this.
const MIN_HALVED_POINTS: u32 = 4_096;
/// The number of replay points that a user may have. It is the larger the fewer users there are.
const POINTS_PER_USER: RangeInclusive<usize> = 3..=12;
/// The number of users per batch for whom the vector channel's recall is measured, 128 to 256 in total.
const VECTOR_RECALL_USERS_PER_BATCH: usize = 2;
/// The number of points per batch on which the model terms are fitted and calibrated, about 2,048 in total.
const SAMPLED_POINTS_PER_BATCH: usize = 32;
/// The number of a user's newest dislikes that are replayed. It bounds the cost of a bot.
const MAX_LOADED_DISLIKES: usize = 4_096;

/// Replays the users of one worker.
pub(super) struct Replayer {
    pub(super) preset: CompositePreset,
    pub(super) model: Arc<ModelParameters>,
    pub(super) evaluation: EvaluationInput,
    pub(super) input: Arc<dyn UserInput>,
    pub(super) shown_lists: Arc<ShownListSample>,
    pub(super) event_types: EventTypeTable,
    /// The fingerprints of the ancillary items, which no list has.
    pub(super) ancillary_items: Vec<u64>,
    /// The time from which everybody's events are held out, if the data is split by time.
    pub(super) common_cut_ms: Option<i64>,
    /// False if imported vectors may have seen the held-out events. A ranker would then trust them far too much, so the
    /// examples lack them, and their features keep the default weights.
    pub(super) uses_imported_vectors: bool,
    /// `None` for a blend.
    pub(super) options: Option<Arc<LearnedRankerOptions>>,
    /// True if the job selects no ranker. Fitting one needs only half as many points as showing that it is better.
    pub(super) reuses_choices: bool,
}

/// The result of replaying some users.
#[derive(Default)]
pub(super) struct ReplayOutput {
    pub(super) users: Vec<ReplayedUser>,
    /// Their examples again, if the job keeps them. These name their users, so they stay on this worker.
    pub(super) to_export: Vec<IdentifiedExample>,
    /// Their candidates, if the evaluation would make the same queries.
    pub(super) kept: CandidatesByUser,
}

/// A user who is going to be replayed.
struct SelectedUser {
    row: usize,
    events: UserEvents,
    /// Empty for a blend, and if only shown lists are used.
    points: Vec<ChosenPoint>,
    clicked: Vec<ClickedList>,
    /// The item and time of each like that was chosen from a shown list, whether or not that list is in `clicked`.
    listed_likes: BTreeSet<(u32, i64)>,
    /// The newest dislikes, sorted by item id. Empty for a blend without a rating model.
    dislikes: Vec<DislikedItem>,
}

impl SelectedUser {
    fn is_listed(&self, event: &TimelineEvent) -> bool {
        // The purchase that follows a click was chosen from the same list.
        let since_ms = if event.details.is_recommended { i64::MIN } else { event.timestamp_ms };
        self.listed_likes.range((event.item, since_ms)..=(event.item, event.timestamp_ms)).next().is_some()
    }
}

/// The likes that an example should predict.
#[derive(Default)]
struct GroundTruth {
    /// The likes whose item the model has, with the item's number in place of the candidate's index.
    known: Vec<Hit>,
    /// The number of all likes.
    count: u32,
}

impl GroundTruth {
    fn new(user: TimelineView<'_>, known: &KnownItems, likes: &[TargetLike]) -> GroundTruth {
        let hits = likes.iter().filter_map(|TargetLike { event, relevance }| {
            let number = known.get(user.item_id(event.item))?.number?;
            Some(Hit { relevance: *relevance, position: user.position(event.details), ..Hit::new(number) })
        });
        GroundTruth { known: hits.collect(), count: likes.len() as u32 }
    }

    /// Returns all held-out items that are new to the user.
    fn whole_holdout(user: TimelineView<'_>, known: &KnownItems) -> GroundTruth {
        let held_out = &user.timeline.held_out;
        let hits = held_out.iter().filter_map(|like| Some(Hit::new(known.get(user.item_id(like.item))?.number?)));
        GroundTruth { known: hits.collect(), count: held_out.len() as u32 }
    }

    fn to_example(&self, query: &CompositeQuery, candidates: &ScoredCandidates) -> RankingExample {
        let mut hits = Vec::new();
        for hit in &self.known {
            hits.extend(candidates.index_of(hit.candidate).map(|candidate| Hit { candidate, ..*hit }));
        }
        let candidates = PackedFeatures::new(&candidates.features);
        RankingExample { query: query.features(), candidates, hits, relevant_count: self.count, smoothing: Vec::new() }
    }
}

/// A query whose candidates and features are still to be fetched.
struct ReplayPoint {
    /// The user's index in the batch.
    user: usize,
    query: ReplayQuery,
    ground_truth: GroundTruth,
    /// The user's whole holdout, at the point just after the training events.
    whole_holdout: Option<GroundTruth>,
    /// The request without its candidates, unless the point is a shown list or has a context.
    /// Its hidden items are still given by their numbers.
    request: Option<ReplayedRequest>,
    /// For a shown list, the position at which each item was shown, by item number. These are its
    /// candidates.
    shown: Option<BTreeMap<u32, u32>>,
    /// True if the next like was chosen from a shown list.
    is_report_only: bool,
}

impl ReplayPoint {
    fn new(user: usize, query: ReplayQuery, ground_truth: GroundTruth) -> ReplayPoint {
        ReplayPoint {
            user,
            query,
            ground_truth,
            whole_holdout: None,
            request: None,
            shown: None,
            is_report_only: false,
        }
    }
}

impl Replayer {
    /// Replays a sample of a virtual worker's users and of their shown lists.
    pub(super) async fn replay_virtual_worker(
        self: &Arc<Self>,
        session: &TrainingSession,
        virtual_worker: u16,
        rows: Range<usize>,
    ) -> Result<ReplayOutput, TrainError> {
        let replayer = self.clone();
        let users = session.compute(move || replayer.select_users(virtual_worker, rows)).await??;
        let mut output = ReplayOutput::default();
        for batch in into_batches(users, |user| self.user(user.row).liked_count() + user.dislikes.len()) {
            let replayed = self.replay_batch(session, batch).await?;
            output.users.extend(replayed.users);
            output.to_export.extend(replayed.to_export);
            output.kept.extend(replayed.kept);
        }
        Ok(output)
    }

    pub(super) fn keeps_examples(&self) -> bool {
        self.options.as_ref().is_some_and(|options| options.keep_examples == Some(true))
    }

    /// Returns true for a blend, unless its queries have dislikes.
    fn makes_queries_of_evaluation(&self) -> bool {
        self.options.is_none() && self.model.ratings.is_none()
    }

    fn split_key(&self, row: usize, time_ms: i64) -> SplitKey {
        SplitKey::new(self.common_cut_ms.and(Some(time_ms)), self.user_hash(row))
    }

    fn user(&self, row: usize) -> TimelineView<'_> {
        TimelineView::new(&self.evaluation.users.side, row)
    }

    fn user_hash(&self, row: usize) -> u64 {
        self.evaluation.users.side.user_hashes[row]
    }

    fn without_points(&self, row: usize) -> SelectedUser {
        SelectedUser {
            row,
            events: self.user(row).events(self.user_hash(row)),
            points: Vec::new(),
            clicked: Vec::new(),
            listed_likes: BTreeSet::new(),
            dislikes: Vec::new(),
        }
    }

    fn select_users(&self, virtual_worker: u16, rows: Range<usize>) -> Result<Vec<SelectedUser>, TrainError> {
        let evaluated = self.evaluation.evaluated_users(rows.clone())?;
        let Some(options) = &self.options else {
            let mut users: Vec<SelectedUser> = evaluated.into_iter().map(|row| self.without_points(row)).collect();
            if self.model.ratings.is_some() {
                for selected in &mut users {
                    selected.dislikes = self.read_dislikes(virtual_worker, selected.row)?;
                }
            }
            return Ok(users);
        };
        let sampled_lists = self.shown_lists.by_row.range(rows.clone());
        let timelines = &self.evaluation.users.side.timelines.users;
        let mut rows: Vec<usize> = rows.filter(|row| timelines.has_held_out_events(*row)).collect();
        rows.sort_by_key(|row| self.user_hash(*row));

        let mut users = self.select_points(&rows, options);
        for selected in users.values_mut() {
            let user = self.user(selected.row);
            for list in self.input.exposure(virtual_worker, &user.timeline.id)?.lists {
                for index in click_indexes(user, &selected.events, &list) {
                    let click = selected.events.all[index];
                    selected.listed_likes.insert((click.item, click.timestamp_ms));
                }
            }
        }
        for (&row, lists) in sampled_lists {
            users.entry(row).or_insert_with(|| self.without_points(row)).clicked.clone_from(lists);
        }
        for selected in users.values_mut() {
            selected.dislikes = self.read_dislikes(virtual_worker, selected.row)?;
        }
        Ok(users.into_values().collect())
    }

    fn read_dislikes(&self, virtual_worker: u16, row: usize) -> Result<Vec<DislikedItem>, TrainError> {
        let mut dislikes = self.input.dislikes(virtual_worker, &self.user(row).timeline.id)?;
        dislikes.sort_by_key(|dislike| Reverse(dislike.last_ms));
        dislikes.truncate(MAX_LOADED_DISLIKES);
        dislikes.sort_by(|a, b| a.item_id.cmp(&b.item_id));
        Ok(dislikes)
    }

    /// Chooses the replay points of a virtual worker from the first of its `rows`, and those of its cold-start users.
    fn select_points(&self, rows: &[usize], options: &LearnedRankerOptions) -> BTreeMap<usize, SelectedUser> {
        let mut point_count = options.replay_points;
        if self.reuses_choices {
            point_count = point_count.min(MIN_HALVED_POINTS).max(point_count / 2);
        }
        let mut budget = point_count.div_ceil(u32::from(VIRTUAL_WORKERS)) as usize;
        let side = &self.evaluation.users.side;
        let mut timelines = rows.iter().map(|row| side.timelines.users.decode(*row));
        // A user whose likes have contexts is replayed twice at each point, so half as many points are enough.
        if self.model.statistics.has_clock
            || timelines.any(|timeline| TimelineView::from_decoded(side, &timeline).has_contexts())
        {
            budget = budget.div_ceil(2);
        }
        let max_points = (budget / rows.len().max(1)).clamp(*POINTS_PER_USER.start(), *POINTS_PER_USER.end());

        let mut users = BTreeMap::new();
        for &row in rows {
            let timeline = side.timelines.users.decode(row);
            let is_cold_start = timeline.trained.is_empty() && timeline.cut_ms.is_none();
            if budget == 0 && !is_cold_start {
                continue;
            }
            let mut user = self.without_points(row);
            if is_cold_start {
                user.points = cold_start_points(&user.events);
            } else {
                user.points = choose_points(&user.events, max_points, self.user_hash(row));
                budget = budget.saturating_sub(user.points.len());
            }
            if !user.points.is_empty() {
                users.insert(row, user);
            }
        }
        users
    }

    /// Replays some users, asking the owners first for the users' items and then for candidates with their features.
    async fn replay_batch(
        self: &Arc<Self>,
        session: &TrainingSession,
        users: Vec<SelectedUser>,
    ) -> Result<ReplayOutput, TrainError> {
        let owners = RemoteOwners(session);
        let known = owners.look_up_in_catalog(self.item_ids(&users)).await?;
        let mut replayed: Vec<ReplayedUser> = users.iter().map(|user| self.empty_result(user)).collect();
        let rows: Vec<usize> = users.iter().map(|user| user.row).collect();
        let replayer = self.clone();
        let plan =
            move || Ok::<_, TrainError>((replayer.plan_batch(&known, &users)?, replayer.plan_ratings(&known, &users)?));
        let (points, rated_points) = session.compute(plan).await??;
        self.replay_ratings(owners, rated_points, &mut replayed).await?;

        if self.model.search_limits.is_pruned {
            self.measure_vector_recall(owners, &points, &mut replayed).await?;
        }

        // The candidates of a shown list are the items that it showed, so they are not retrieved.
        let (logged, mut points): (Vec<_>, Vec<_>) = points.into_iter().partition(|point| point.shown.is_some());
        for point in &mut points {
            point.query.exclude(&self.ancillary_items);
        }
        let mut candidates = owners.retrieve(points.iter().map(|point| point.query.clone()).collect(), 0).await?;
        let mut to_score = Vec::with_capacity(logged.len());
        for point in &logged {
            to_score.push((point.query.query.clone(), point.shown.iter().flat_map(BTreeMap::keys).copied().collect()));
        }
        candidates.extend(owners.compute_features(to_score).await?);
        points.extend(logged);

        let replayer = self.clone();
        let work = move || {
            let point_count = points.len();
            let mut to_export = Vec::new();
            let mut kept = CandidatesByUser::new();
            for (index, (point, mut candidates)) in points.into_iter().zip(candidates).enumerate() {
                let is_sampled = index * SAMPLED_POINTS_PER_BATCH % point_count < SAMPLED_POINTS_PER_BATCH;
                if is_sampled {
                    replayer.add_dated_example(&mut replayed[point.user], &point, &candidates);
                }
                replayer.add_request(&mut replayed[point.user], &point, &candidates, is_sampled);
                if replayer.makes_queries_of_evaluation() {
                    let query = replayer.model.query_evidence(&point.query.query);
                    kept.insert(rows[point.user], KeptCandidates::new(query, &candidates));
                }
                candidates.remove_freshness(point.shown.is_some());
                if replayer.keeps_examples() {
                    to_export.extend(replayer.identify_example(rows[point.user], &point, &candidates));
                }
                replayer.add_example(&mut replayed[point.user], point, &candidates);
            }
            ReplayOutput { users: replayed, to_export, kept }
        };
        session.compute(work).await
    }

    /// Returns the ids of all items that the users liked, disliked or were shown.
    fn item_ids(&self, users: &[SelectedUser]) -> ItemIds {
        let mut ids = ItemIds::default();
        for selected in users {
            let user = self.user(selected.row);
            ids.extend(user.timeline.all_positives().map(|like| user.item_id(like.item).clone()));
            ids.extend(selected.dislikes.iter().map(|dislike| dislike.item_id.as_arc().clone()));
            let shown = selected.clicked.iter().flat_map(|clicked| &clicked.items);
            ids.extend(shown.map(|shown| shown.item_id.clone()));
        }
        ids
    }

    fn empty_result(&self, user: &SelectedUser) -> ReplayedUser {
        let cut_ms = self.user(user.row).timeline.cut_ms;
        ReplayedUser {
            half: cross_fit_fold(self.user_hash(user.row)),
            split_key: SplitKey::new(None, self.user_hash(user.row)),
            is_split_at_common_time: cut_ms.is_some() && cut_ms == self.common_cut_ms,
            ..ReplayedUser::default()
        }
    }

    /// Builds the queries of all replay points of a batch.
    fn plan_batch(&self, known: &KnownItems, users: &[SelectedUser]) -> Result<Vec<ReplayPoint>, TrainError> {
        let planned = parallel::map(self.evaluation.threads, users.iter().enumerate().collect(), |(index, user)| {
            let Some(options) = &self.options else { return Ok(vec![self.plan_whole_holdout(known, index, user)?]) };
            let mut points = Vec::new();
            for point in &user.points {
                points.extend(self.plan_point(known, index, user, point, options.horizon.into())?);
            }
            for clicked in &user.clicked {
                points.extend(self.plan_list(known, index, user, clicked)?);
            }
            Ok(points)
        });
        let planned: Vec<Vec<ReplayPoint>> = planned.into_iter().collect::<Result<_, TrainError>>()?;
        Ok(planned.into_iter().flatten().collect())
    }

    /// Returns the history of a replayed request: the likes in `past`, and the user's dislikes whose time is in
    /// `dislike_span_ms`. Of each, it keeps only as many of the newest as serving does by default.
    fn feedback_at(
        &self,
        selected: &SelectedUser,
        past: &[TimelineEvent],
        dislike_span_ms: Range<i64>,
    ) -> Result<UserFeedback, TrainError> {
        let liked = self.user(selected.row).interactions(past, &self.event_types)?;
        let mut disliked = Vec::new();
        for dislike in selected.dislikes.iter().filter(|dislike| dislike_span_ms.contains(&dislike.last_ms)) {
            disliked.push(Interaction::new(dislike.item_id.clone(), dislike.confidence, dislike.last_ms));
        }
        Ok(UserFeedback::from_newest(liked, disliked, UserFeedback::DEFAULT_HISTORY_MAX))
    }

    fn build_query(
        &self,
        user: TimelineView<'_>,
        known: &KnownItems,
        feedback: UserFeedback,
        now_ms: i64,
    ) -> Result<CompositeQuery, TrainError> {
        let mut query = user.build_query(&self.model, known, feedback, now_ms)?;
        if !self.uses_imported_vectors {
            query.imported = None;
        }
        Ok(query)
    }

    /// Plans a user's one example for a blend.
    fn plan_whole_holdout(
        &self,
        known: &KnownItems,
        index: usize,
        selected: &SelectedUser,
    ) -> Result<ReplayPoint, TrainError> {
        let user = self.user(selected.row);
        let query = self.query_before_holdout(known, selected)?;
        let mut point =
            ReplayPoint::new(index, ReplayQuery::without_repeats(query), GroundTruth::whole_holdout(user, known));
        if self.model.ratings.is_some() {
            point.request =
                Some(ReplayedRequest { discovery_count: point.ground_truth.count, ..ReplayedRequest::default() });
        }
        Ok(ReplayPoint { whole_holdout: Some(GroundTruth::whole_holdout(user, known)), ..point })
    }

    /// Plans the query at one point, and a second one with the context of the next like if the model can use that.
    /// Requests arrive both with and without a context, so the ranker is trained on both.
    fn plan_point(
        &self,
        known: &KnownItems,
        index: usize,
        selected: &SelectedUser,
        chosen: &ChosenPoint,
        horizon: usize,
    ) -> Result<Vec<ReplayPoint>, TrainError> {
        let user = self.user(selected.row);
        let past = &selected.events.all[chosen.history_start..chosen.offset];
        let future = &selected.events.all[chosen.offset..];
        let is_report_only = selected.is_listed(&future[0]);
        if is_report_only && chosen.request_weight == 0.0 {
            return Ok(Vec::new());
        }
        let mut next = next_likes(future, chosen.kind, horizon);
        next.retain(|like| is_report_only || !selected.is_listed(&like.event));
        next.retain(|like| !self.ancillary_items.contains(&fingerprint(user.item_id(like.event.item))));
        if next.is_empty() {
            return Ok(Vec::new());
        }
        let mut best_goal_weight: f32 = 0.0;
        for like in &mut next {
            let goal_weight = self.event_types.goal_weight_of(&like.event, future);
            like.relevance *= goal_weight;
            best_goal_weight = best_goal_weight.max(goal_weight);
        }
        let now_ms = future[0].timestamp_ms;
        let history_start_ms = match chosen.history_start {
            0 => i64::MIN,
            start => selected.events.all[start].timestamp_ms,
        };
        let feedback = self.feedback_at(selected, past, history_start_ms..now_ms)?;
        let query = self.build_query(user, known, feedback, now_ms)?;
        let with_context = if is_report_only { None } else { self.with_context(user, &query, &next) };

        let mut point = ReplayPoint::new(index, ReplayQuery::with_repeats(query), GroundTruth::new(user, known, &next));
        point.is_report_only = is_report_only;
        if chosen.offset == selected.events.trained_count
            && chosen.history_start == 0
            && !user.timeline.held_out.is_empty()
        {
            point.whole_holdout = Some(GroundTruth::whole_holdout(user, known));
        }
        let mut request = self.describe_request(selected.row, known, chosen, past, &next);
        request.weight *= best_goal_weight;
        point.request = Some(request);
        let mut points = vec![point];
        if let Some((query, likes)) = with_context {
            points.push(ReplayPoint::new(
                index,
                ReplayQuery::with_repeats(query),
                GroundTruth::new(user, known, &likes),
            ));
        }
        Ok(points)
    }

    /// Determines which items serving would have hidden at a point, and which of the `next` likes are repeats.
    fn describe_request(
        &self,
        row: usize,
        known: &KnownItems,
        chosen: &ChosenPoint,
        past: &[TimelineEvent],
        next: &[TargetLike],
    ) -> ReplayedRequest {
        let user = self.user(row);
        let now_ms = next.first().map_or(i64::MAX, |like| like.event.timestamp_ms);
        let own: BTreeSet<u32> = past.iter().map(|event| event.item).collect();
        let hiding = past.iter().filter(|event| self.event_types.hides_at(event, now_ms));
        let hidden: BTreeSet<u32> = hiding.map(|event| event.item).collect();
        let count_among =
            |items: &BTreeSet<u32>| next.iter().filter(|like| items.contains(&like.event.item)).count() as u32;
        ReplayedRequest {
            is_visit_start: chosen.kind == PointKind::VisitStart,
            split_key: self.split_key(row, now_ms),
            weight: chosen.request_weight,
            hidden: hidden.iter().filter_map(|item| known.get(user.item_id(*item))?.number).collect(),
            discovery_count: next.len() as u32 - count_among(&own),
            repeat_count: count_among(&own),
            hidden_repeat_count: count_among(&hidden),
            ..ReplayedRequest::default()
        }
    }

    /// Adds the context of the first of the `next` likes to a query, and returns it with those of them that have the
    /// same context. Returns `None` if the model cannot use that context.
    fn with_context(
        &self,
        user: TimelineView<'_>,
        query: &CompositeQuery,
        next: &[TargetLike],
    ) -> Option<(CompositeQuery, Vec<TargetLike>)> {
        let has_clock = self.model.statistics.has_clock;
        let context_of =
            |like: &TargetLike| user.encoded_context(like.event.details, has_clock.then_some(like.event.timestamp_ms));
        let context = context_of(next.first()?);
        let mut with_context = query.clone();
        with_context.apply_context(&self.model, &context);
        if !with_context.has_context() {
            return None;
        }
        let mut likes_in_context = next.to_vec();
        likes_in_context.retain(|like| {
            let other = context_of(like);
            self.model.features_with_priors(&other.features) == with_context.context
                && other.location == context.location
        });
        Some((with_context, likes_in_context))
    }

    /// Plans the replay point of a shown list. Returns `None` unless the model knows both a clicked item and
    /// one that was not clicked.
    fn plan_list(
        &self,
        known: &KnownItems,
        index: usize,
        selected: &SelectedUser,
        clicked: &ClickedList,
    ) -> Result<Option<ReplayPoint>, TrainError> {
        let user = self.user(selected.row);
        let Some((past, clicks)) = split_at_list(user, &selected.events, clicked) else { return Ok(None) };
        let mut shown = BTreeMap::new();
        let mut ground_truth = GroundTruth::default();
        for item in &clicked.items {
            let Some(number) = known.get(&item.item_id).and_then(|found| found.number) else { continue };
            shown.insert(number, item.position);
            if let Some(click) = clicks.iter().find(|click| *user.item_id(click.item) == item.item_id) {
                let relevance = self.event_types.goal_weight_of(click, &selected.events.all);
                ground_truth.known.push(Hit { position: item.position, relevance, ..Hit::new(number) });
                ground_truth.count += 1;
            }
        }
        if ground_truth.known.is_empty() || ground_truth.known.len() == shown.len() {
            return Ok(None);
        }
        // A list may be dated after its click, which the live counts must not include.
        let now_ms = clicks.iter().map(|click| click.timestamp_ms).fold(clicked.time_ms, i64::min);
        let feedback = self.feedback_at(selected, &past, i64::MIN..now_ms)?;
        let mut query = self.build_query(user, known, feedback, now_ms)?;
        let clock_ms = self.model.statistics.has_clock.then_some(now_ms);
        query.apply_context(&self.model, &with_time_features(clicked.context.clone(), clock_ms));
        Ok(Some(ReplayPoint {
            shown: Some(shown),
            ..ReplayPoint::new(index, ReplayQuery::with_repeats(query), ground_truth)
        }))
    }

    /// Repeats the first few queries with an exhaustive search, and records how many of its nearest vectors the
    /// ordinary search had found.
    async fn measure_vector_recall(
        &self,
        owners: RemoteOwners<'_>,
        points: &[ReplayPoint],
        replayed: &mut [ReplayedUser],
    ) -> Result<(), TrainError> {
        let first_points = points.iter().filter(|point| point.whole_holdout.is_some());
        let measured: Vec<_> = first_points.take(VECTOR_RECALL_USERS_PER_BATCH).collect();
        let queries: Vec<_> = measured.iter().map(|point| point.query.clone()).collect();
        let ordinary = owners.propose(queries.clone(), 0, false).await?;
        let exhaustive = owners.propose(queries, 0, true).await?;
        for ((point, approximate), exact) in measured.into_iter().zip(&ordinary).zip(exhaustive) {
            let exact = self.vector_candidates(&exact);
            let found_count = self.vector_candidates(approximate).intersection(&exact).count();
            replayed[point.user].vector_recall = (!exact.is_empty()).then(|| found_count as f64 / exact.len() as f64);
        }
        Ok(())
    }

    fn vector_candidates(&self, lists: &ChannelLists) -> BTreeSet<u32> {
        lists.get(self.preset.vector_channel_index()).into_iter().flatten().flat_map(CandidateList::numbers).collect()
    }

    /// Adds an example for the fit of freshness, if the data has times and the point has a hit and a young candidate.
    fn add_dated_example(&self, user: &mut ReplayedUser, point: &ReplayPoint, candidates: &ScoredCandidates) {
        let Some(cut_ms) = self.common_cut_ms.filter(|_| !point.is_report_only) else { return };
        let query = &point.query.query;
        let is_after_cut = query.counts_time_ms.is_some_and(|now_ms| now_ms >= cut_ms);
        let Some(available) = candidates.for_freshness(is_after_cut) else { return };
        let example = point.ground_truth.to_example(query, &available);
        if !example.hits.is_empty() {
            user.dated.push(example);
        }
    }

    /// Returns a point's example for an export, or `None` if the ranker is not fitted on it.
    fn identify_example(
        &self,
        row: usize,
        point: &ReplayPoint,
        candidates: &ScoredCandidates,
    ) -> Option<IdentifiedExample> {
        let example = point.ground_truth.to_example(&point.query.query, candidates);
        if point.is_report_only || example.hits.is_empty() {
            return None;
        }
        let kind = match (&point.shown, &point.request) {
            (Some(_), _) => ExampleKind::Shown,
            (None, Some(request)) if request.weight > 0.0 => ExampleKind::Replayed,
            (None, _) => ExampleKind::Varied,
        };
        let timestamp_ms = point.query.query.counts_time_ms?;
        Some(IdentifiedExample {
            user_id: self.user(row).timeline.id.clone(),
            timestamp_ms,
            split_key: self.split_key(row, timestamp_ms),
            kind,
            item_numbers: candidates.numbers.clone(),
            positions: point.shown.as_ref().map(|shown| shown.values().copied().collect()),
            example,
        })
    }

    fn add_example(&self, user: &mut ReplayedUser, point: ReplayPoint, candidates: &ScoredCandidates) {
        let example = point.ground_truth.to_example(&point.query.query, candidates);
        if let Some(shown) = point.shown {
            user.logged.push(LoggedExample { example, positions: shown.into_values().collect() });
            return;
        }
        if user.travel.is_none() {
            user.travel = TravelSample::new(&point.query.query, &candidates.features);
        }
        let is_for_learned_ranker = self.options.is_some();
        if let Some(whole_holdout) = point.whole_holdout {
            let whole = whole_holdout.to_example(&point.query.query, candidates);
            user.candidate_recall = Some(whole.hits.len() as f64 / f64::from(whole.relevant_count.max(1)));
            user.standalone_ndcg = is_for_learned_ranker.then(|| standalone_ndcg(&whole));
        }
        if point.is_report_only {
            return;
        }
        user.replay_point_count += 1;
        if !example.hits.is_empty() || !is_for_learned_ranker {
            user.examples.push(example);
        }
    }

    /// Keeps all candidates of a point that stands for real requests, or that is sampled to calibrate the model terms.
    fn add_request(
        &self,
        user: &mut ReplayedUser,
        point: &ReplayPoint,
        candidates: &ScoredCandidates,
        is_sampled: bool,
    ) {
        if is_sampled && point.shown.is_some() && self.model.ratings.is_some() {
            user.shown_samples.push(self.request_among(&point.query.query, &point.ground_truth, candidates));
        }
        // A like from a shown list would count against every term that brings in other items.
        let is_sampled = is_sampled && !point.is_report_only;
        let Some(mut request) = point.request.clone().filter(|request| is_sampled || request.weight > 0.0) else {
            return;
        };
        let candidates = candidates.available();
        request.is_report_only = point.is_report_only;
        request.query = self.model.query_evidence(&point.query.query);
        request.hidden = request.hidden.iter().filter_map(|number| candidates.index_of(*number)).collect();
        request.hidden.sort_unstable();
        let example = point.ground_truth.to_example(&point.query.query, &candidates);
        if !example.hits.is_empty() {
            request.example = example;
            request.evidence.clone_from(&candidates.evidence);
            request.fingerprints.clone_from(&candidates.fingerprints);
        }
        if is_sampled {
            user.samples.push(ReplayedRequest { weight: 1.0, ..request.clone() });
        }
        if request.weight > 0.0 {
            user.requests.push(request);
        }
    }
}
