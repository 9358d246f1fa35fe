//! Ranks items with a blend, for fitting its weights and for the offline evaluation.

use super::{CANDIDATES_PER_MODEL, CHANNELS};
use docent_model::{
    blend::{
        Blend, ChannelWeights, TopScoreStats,
        search::{BlendExample, NdcgGain, cross_fit_fold},
    },
    parallel,
    reduction_tree::{self, ReductionNode, TreeSum},
};
use docent_train::TrainError;
use docent_train::algorithm::{CandidateScorer, EvaluationRanker};
use docent_train::message::PartialSums;
use docent_train::worker::EvaluationInput;
use parking_lot::Mutex;
use std::sync::Arc;

/// The weights are fitted to maximize NDCG at this cutoff.
const CUTOFF: usize = 20;

/// The rankers of the graph filter and of the vector model.
pub(super) type ChannelRankers = [Arc<dyn EvaluationRanker>; 2];

/// Ranks items with a blend.
pub(super) struct BlendRanker {
    /// The blend to use for each half of the users.
    pub(super) blends: [Blend; 2],
    pub(super) models: ChannelRankers,
    /// Cached candidates on which the weights were fitted.
    pub(super) candidate_cache: Option<Arc<CandidateCache>>,
}

/// A user's candidate items, with every channel's scores.
#[derive(Default, Clone)]
struct BlendCandidates {
    items: Vec<u32>,
    /// Shape `[items][channels]`.
    scores: Vec<f32>,
}

/// The scored candidates of this worker's evaluated users, grouped by virtual worker.
pub(super) struct CandidateCache {
    users: Vec<(u16, Vec<LabeledUser>)>,
    /// The same candidates with their scores transformed by the channels' units.
    examples: Mutex<Option<CachedExamples>>,
}

/// The channels' score units (the divisors that normalize their scores), and the examples that were built with them.
type CachedExamples = (Vec<f32>, Arc<Vec<VirtualWorkerExamples>>);
/// A virtual worker's examples, each with the cross-validation fold (0 or 1) that its user belongs to.
type VirtualWorkerExamples = (u16, Vec<(u8, BlendExample)>);

/// A user's candidates, each labeled with whether it is a held-out positive.
struct LabeledUser {
    number: usize,
    half: u8,
    history_len: usize,
    candidates: BlendCandidates,
    hits: Vec<bool>,
    ground_truth_count: usize,
}

impl CandidateCache {
    /// Retrieves and scores the candidates of the evaluated users. Also returns the partial sums of the graph filter's
    /// top scores, from which the driver derives that channel's unit.
    pub(super) fn new(
        models: &ChannelRankers,
        evaluation: &EvaluationInput,
    ) -> Result<(CandidateCache, PartialSums), TrainError> {
        let mut cached = Vec::new();
        let mut leaves = Vec::new();
        for (virtual_worker, range) in &evaluation.users.side.virtual_workers {
            let (users, seen) = evaluation.evaluated_users(range.clone())?;
            let seen: Vec<&[u32]> = seen.iter().map(Vec::as_slice).collect();
            let candidates = retrieve_candidates(models, evaluation, &users, &seen, CANDIDATES_PER_MODEL)?;

            let mut labeled = Vec::with_capacity(users.len());
            let mut top_scores = TopScoreStats::default();
            for ((user, seen), candidates) in users.iter().zip(&seen).zip(candidates) {
                let graph_scores = candidates.scores.iter().step_by(CHANNELS);
                top_scores.add(graph_scores.copied().fold(0.0, f32::max), seen.len());
                labeled.push(label_candidates(evaluation, *user, seen, candidates));
            }
            leaves.push(ReductionNode { level: 0, index: *virtual_worker, value: top_scores.to_array().to_vec() });
            cached.push((*virtual_worker, labeled));
        }
        Ok((CandidateCache { users: cached, examples: Mutex::default() }, reduction_tree::merge_siblings(leaves)))
    }

    /// Returns the partial sums of each proposal's NDCG gain over `blend`, on one half of the users or on all.
    pub(super) fn gains(
        &self,
        blend: &Blend,
        proposals: &[Vec<ChannelWeights>],
        half: Option<u8>,
        threads: usize,
    ) -> Result<PartialSums, TrainError> {
        blend.validate()?;
        let channels = blend.channels.len();
        if channels != CHANNELS || proposals.iter().any(|proposal| proposal.len() != channels) {
            return Err(TrainError::Invalid(format!("a blend and each proposal must have {CHANNELS} channels")));
        }
        let examples = self.examples(blend)?;
        let current: Vec<ChannelWeights> = blend.channels.iter().map(|channel| channel.weights).collect();
        let mut sums = vec![vec![NdcgGain::default(); proposals.len()]; examples.len()];
        parallel::for_each(
            threads,
            sums.iter_mut().zip(examples.iter()).collect(),
            || (),
            |(), (sums, (_, examples)): (&mut Vec<NdcgGain>, &VirtualWorkerExamples)| {
                for (_, example) in examples.iter().filter(|(user_half, _)| half.is_none_or(|half| half == *user_half))
                {
                    sums.add(example.gains(&current, proposals, CUTOFF));
                }
            },
        );
        let leaves = examples.iter().zip(sums).map(|((virtual_worker, _), gains)| {
            let value = gains.iter().flat_map(|gain| [gain.user_count, gain.sum, gain.sum_of_squares]).collect();
            ReductionNode { level: 0, index: *virtual_worker, value }
        });
        Ok(reduction_tree::merge_siblings(leaves.collect()))
    }

    /// Returns the cached candidates of a user, if any.
    fn for_user(&self, number: usize) -> Option<&BlendCandidates> {
        self.users.iter().find_map(|(_, users)| {
            let index = users.binary_search_by_key(&number, |user| user.number).ok()?;
            Some(&users[index].candidates)
        })
    }

    /// Returns the candidates as training examples. They are cached, because the units do not change during the search.
    fn examples(&self, blend: &Blend) -> Result<Arc<Vec<VirtualWorkerExamples>>, TrainError> {
        let units: Vec<f32> = blend.channels.iter().map(|channel| channel.unit).collect();
        let mut cache = self.examples.lock();
        if let Some((cached_units, examples)) = &*cache
            && *cached_units == units
        {
            return Ok(examples.clone());
        }

        let mut examples = Vec::with_capacity(self.users.len());
        for (virtual_worker, users) in &self.users {
            let mut group = Vec::with_capacity(users.len());
            for user in users {
                let example = BlendExample::new(
                    blend,
                    user.history_len,
                    &user.candidates.scores,
                    user.hits.clone(),
                    user.ground_truth_count,
                )?;
                group.push((user.half, example));
            }
            examples.push((*virtual_worker, group));
        }
        let examples = Arc::new(examples);
        *cache = Some((units, examples.clone()));
        Ok(examples)
    }
}

impl EvaluationRanker for BlendRanker {
    fn top_items(
        &self,
        evaluation: &EvaluationInput,
        users: &[usize],
        seen: &[&[u32]],
        limit: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        // The cached candidates are too few for longer lists.
        let cache = self.candidate_cache.as_deref().filter(|_| limit <= CANDIDATES_PER_MODEL);
        let cached = |user: usize| cache?.for_user(user);
        let (uncached_users, uncached_seen): (Vec<usize>, Vec<&[u32]>) =
            users.iter().zip(seen).filter(|(user, _)| cached(**user).is_none()).unzip();
        let depth = limit.max(CANDIDATES_PER_MODEL);
        let mut retrieved =
            retrieve_candidates(&self.models, evaluation, &uncached_users, &uncached_seen, depth)?.into_iter();

        let mut lists = Vec::with_capacity(users.len());
        for (&user, seen) in users.iter().zip(seen) {
            let BlendCandidates { items, scores } = match cached(user) {
                Some(candidates) => candidates,
                None => &retrieved.next().ok_or_else(|| {
                    TrainError::Internal("the candidates of an evaluated user were not retrieved".into())
                })?,
            };
            let half = cross_fit_fold(evaluation.users.side.user_hashes[user]);
            let scored = items.iter().copied().zip(scores.chunks_exact(CHANNELS));
            let top = self.blends[usize::from(half)].for_user(seen.len()).top(scored, limit)?;
            lists.push(top.into_iter().map(|(item, _)| item).collect());
        }
        Ok(lists)
    }
}

/// Labels each of a user's candidates with whether it is held out.
fn label_candidates(
    evaluation: &EvaluationInput,
    user: usize,
    seen: &[u32],
    candidates: BlendCandidates,
) -> LabeledUser {
    let held_out = evaluation.users.side.held_out.row(user).0;
    let relevant = evaluation.to_item_numbers(held_out);
    let hits = candidates.items.iter().map(|item| relevant.binary_search(item).is_ok()).collect();
    let half = cross_fit_fold(evaluation.users.side.user_hashes[user]);
    LabeledUser { number: user, half, history_len: seen.len(), candidates, hits, ground_truth_count: held_out.len() }
}

/// Returns, for each user, the union of both models' top `depth` items with the scores of all channels.
fn retrieve_candidates(
    models: &ChannelRankers,
    evaluation: &EvaluationInput,
    users: &[usize],
    seen: &[&[u32]],
    depth: usize,
) -> Result<Vec<BlendCandidates>, TrainError> {
    let mut candidates = vec![BlendCandidates::default(); users.len()];
    for model in models {
        for (candidates, list) in candidates.iter_mut().zip(model.top_items(evaluation, users, seen, depth)?) {
            candidates.items.extend(list);
        }
    }
    let tasks = candidates.into_iter().zip(users).zip(seen).map(|((candidates, user), seen)| ScoringTask {
        user: *user,
        seen,
        outcome: Ok(candidates),
    });
    let mut tasks: Vec<ScoringTask<'_>> = tasks.collect();
    parallel::for_each(
        evaluation.threads,
        tasks.iter_mut().collect(),
        || models.each_ref().map(|model| model.scorer(evaluation)),
        |models, task: &mut ScoringTask<'_>| {
            let candidates = std::mem::replace(&mut task.outcome, Ok(BlendCandidates::default()));
            task.outcome =
                candidates.and_then(|candidates| candidates.with_scores(models, evaluation, task.user, task.seen));
        },
    );
    tasks.into_iter().map(|task| task.outcome).collect()
}

/// One user's candidates, to be scored.
struct ScoringTask<'a> {
    user: usize,
    seen: &'a [u32],
    outcome: Result<BlendCandidates, TrainError>,
}

impl BlendCandidates {
    /// Removes duplicate items and scores the rest in every channel.
    fn with_scores(
        mut self,
        models: &mut [CandidateScorer<'_>; 2],
        evaluation: &EvaluationInput,
        user: usize,
        seen: &[u32],
    ) -> Result<Self, TrainError> {
        self.items.sort_unstable();
        self.items.dedup();
        let model_scores = models.iter_mut().map(|model| model(user, seen, &self.items));
        let mut channels: Vec<Vec<f32>> = model_scores.collect::<Result<_, TrainError>>()?;
        channels.push(self.items.iter().map(|item| evaluation.positives[*item as usize] as f32).collect());
        self.scores =
            (0..self.items.len()).flat_map(|index| channels.iter().map(move |scores| scores[index])).collect();
        Ok(self)
    }
}
