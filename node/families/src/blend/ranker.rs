//! Ranking by a blend, to weigh and to measure it.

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

/// Weights are found for NDCG at this cut-off.
const CUTOFF: usize = 20;

/// The graph filter and the other model.
pub(super) type ChannelRankers = [Arc<dyn EvaluationRanker>; 2];

/// Ranks items with a blend.
pub(super) struct BlendRanker {
    /// For each half of the users.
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

/// Candidates of this host's measured users, by virtual worker.
pub(super) struct CandidateCache {
    users: Vec<(u16, Vec<LabeledUser>)>,
    /// The same in nats, by the units of the channels.
    examples: Mutex<Option<CachedExamples>>,
}

/// Units, and what weights are judged on.
type CachedExamples = (Vec<f32>, Arc<Vec<VirtualWorkerExamples>>);
/// A virtual worker's, with the half of the users that each is of.
type VirtualWorkerExamples = (u16, Vec<(u8, BlendExample)>);

struct LabeledUser {
    number: usize,
    half: u8,
    history_len: usize,
    candidates: BlendCandidates,
    hits: Vec<bool>,
    ground_truth_count: usize,
}

impl CandidateCache {
    /// Scores the candidates of users with something held out; also gives the sums of the graph filter's best scores.
    pub(super) fn new(
        models: &ChannelRankers,
        measure: &EvaluationInput,
    ) -> Result<(CandidateCache, PartialSums), TrainError> {
        let (mut chosen, mut leaves) = (Vec::new(), Vec::new());
        for (vworker, range) in &measure.users.side.virtual_workers {
            let (users, seen) = measure.evaluated_users(range.clone())?;
            let seen: Vec<&[u32]> = seen.iter().map(Vec::as_slice).collect();
            let found = retrieve_candidates(models, measure, &users, &seen, CANDIDATES_PER_MODEL)?;
            let found: Vec<LabeledUser> = users
                .iter()
                .zip(&seen)
                .zip(found)
                .map(|((user, seen), found)| label_candidates(measure, *user, seen, found))
                .collect();
            let mut bests = TopScoreStats::default();
            for user in &found {
                let scores = user.candidates.scores.iter().step_by(CHANNELS);
                bests.add(scores.copied().fold(0.0, f32::max), user.history_len);
            }
            leaves.push(ReductionNode { level: 0, index: *vworker, value: bests.to_array().to_vec() });
            chosen.push((*vworker, found));
        }
        Ok((CandidateCache { users: chosen, examples: Mutex::default() }, reduction_tree::merge_siblings(leaves)))
    }

    /// By how much each of `proposals` is ahead of the blend's weights for a half of the users, or for all.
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
            return Err(TrainError::Invalid(format!(
                "a blend has {CHANNELS} channels, and a proposal a weight for each"
            )));
        }
        let examples = self.examples(blend)?;
        let present: Vec<ChannelWeights> = blend.channels.iter().map(|channel| channel.weights).collect();
        let mut sums = vec![vec![NdcgGain::default(); proposals.len()]; examples.len()];
        parallel::for_each(
            threads,
            sums.iter_mut().zip(examples.iter()).collect(),
            || (),
            |(), (sums, (_, examples)): (&mut Vec<NdcgGain>, &VirtualWorkerExamples)| {
                for (_, example) in examples.iter().filter(|(of, _)| half.is_none_or(|half| half == *of)) {
                    sums.add(example.gains(&present, proposals, CUTOFF));
                }
            },
        );
        let flat =
            |gains: Vec<NdcgGain>| gains.into_iter().flat_map(|gain| [gain.user_count, gain.sum, gain.sum_of_squares]);
        let leaf = |((vworker, _), gains): (&VirtualWorkerExamples, _)| ReductionNode {
            level: 0,
            index: *vworker,
            value: flat(gains).collect(),
        };
        Ok(reduction_tree::merge_siblings(examples.iter().zip(sums).map(leaf).collect()))
    }

    /// The cached candidates of a user, if any.
    fn for_user(&self, number: usize) -> Option<&BlendCandidates> {
        self.users.iter().find_map(|(_, users)| {
            let at = users.binary_search_by_key(&number, |user| user.number).ok()?;
            Some(&users[at].candidates)
        })
    }

    /// In nats, made once: units do not change while weights are found.
    fn examples(&self, blend: &Blend) -> Result<Arc<Vec<VirtualWorkerExamples>>, TrainError> {
        let units: Vec<f32> = blend.channels.iter().map(|channel| channel.unit).collect();
        let mut made = self.examples.lock();
        if let Some((_, examples)) = made.as_ref().filter(|(of, _)| *of == units) {
            return Ok(examples.clone());
        }
        let example = |user: &LabeledUser| {
            let scores = &user.candidates.scores;
            Ok((
                user.half,
                BlendExample::new(blend, user.history_len, scores, user.hits.clone(), user.ground_truth_count)?,
            ))
        };
        let of_vworker = |(vworker, users): &(u16, Vec<LabeledUser>)| {
            Ok((*vworker, users.iter().map(example).collect::<Result<Vec<_>, docent_model::ModelError>>()?))
        };
        let examples = Arc::new(self.users.iter().map(of_vworker).collect::<Result<Vec<_>, TrainError>>()?);
        *made = Some((units, examples.clone()));
        Ok(examples)
    }
}

impl EvaluationRanker for BlendRanker {
    fn top_items(
        &self,
        measure: &EvaluationInput,
        users: &[usize],
        seen: &[&[u32]],
        n: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        let known = |user: &usize| self.candidate_cache.as_ref().filter(|_| n <= CANDIDATES_PER_MODEL)?.for_user(*user);
        let (new, seen_of_new): (Vec<usize>, Vec<&[u32]>) =
            users.iter().zip(seen).filter(|(user, _)| known(user).is_none()).unzip();
        let mut found =
            retrieve_candidates(&self.models, measure, &new, &seen_of_new, n.max(CANDIDATES_PER_MODEL))?.into_iter();
        let lots = &measure.users.side.user_hashes;
        let list = |(user, seen): (&usize, &&[u32])| {
            let BlendCandidates { items, scores } = match known(user) {
                Some(known) => known,
                None => &found.next().ok_or_else(|| TrainError::Internal("a user without candidates".into()))?,
            };
            let scored = items.iter().copied().zip(scores.chunks_exact(CHANNELS));
            let blend = &self.blends[usize::from(cross_fit_fold(lots[*user]))];
            let top = blend.for_user(seen.len()).top(scored, n)?;
            Ok(top.into_iter().map(|(item, _)| item).collect())
        };
        users.iter().zip(seen).map(list).collect()
    }
}

/// A user's candidates beside what was held out.
fn label_candidates(measure: &EvaluationInput, user: usize, seen: &[u32], candidates: BlendCandidates) -> LabeledUser {
    let held_out = measure.users.side.held_out.row(user).0;
    let truth = measure.to_item_numbers(held_out);
    let hits = candidates.items.iter().map(|item| truth.binary_search(item).is_ok()).collect();
    let half = cross_fit_fold(measure.users.side.user_hashes[user]);
    LabeledUser { number: user, half, history_len: seen.len(), candidates, hits, ground_truth_count: held_out.len() }
}

/// The `depth` best of both models for each user, with all channels' scores.
fn retrieve_candidates(
    models: &ChannelRankers,
    measure: &EvaluationInput,
    users: &[usize],
    seen: &[&[u32]],
    depth: usize,
) -> Result<Vec<BlendCandidates>, TrainError> {
    let mut found = vec![BlendCandidates::default(); users.len()];
    for model in models {
        for (found, list) in found.iter_mut().zip(model.top_items(measure, users, seen, depth)?) {
            found.items.extend(list);
        }
    }
    let tasks = found.into_iter().zip(users).zip(seen).map(|((found, user), seen)| ScoringTask {
        user: *user,
        seen,
        outcome: Ok(found),
    });
    let mut tasks: Vec<ScoringTask<'_>> = tasks.collect();
    parallel::for_each(
        measure.threads,
        tasks.iter_mut().collect(),
        || models.each_ref().map(|model| model.scorer(measure)),
        |models, task: &mut ScoringTask<'_>| {
            let found = std::mem::replace(&mut task.outcome, Ok(BlendCandidates::default()));
            task.outcome = found.and_then(|found| found.with_scores(models, measure, task.user, task.seen));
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
    /// Each item once, with all channels' scores.
    fn with_scores(
        mut self,
        models: &mut [CandidateScorer<'_>; 2],
        measure: &EvaluationInput,
        user: usize,
        seen: &[u32],
    ) -> Result<Self, TrainError> {
        self.items.sort_unstable();
        self.items.dedup();
        let of_models = models.iter_mut().map(|model| model(user, seen, &self.items));
        let mut channels: Vec<Vec<f32>> = of_models.collect::<Result<_, TrainError>>()?;
        channels.push(self.items.iter().map(|item| measure.positives[*item as usize] as f32).collect());
        self.scores = (0..self.items.len()).flat_map(|at| channels.iter().map(move |scores| scores[at])).collect();
        Ok(self)
    }
}
