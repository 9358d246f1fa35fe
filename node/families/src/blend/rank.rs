//! Ranking by a blend, to weigh and to measure it.

use super::{CHANNELS, DEPTH};
use docent_model::{
    blend::{
        Bests, Blend, Weights,
        search::{Example, Gain, half_of},
    },
    parallel,
    tree::{self, Node, Sum},
};
use docent_train::Error;
use docent_train::family::{Ranking, Scorer};
use docent_train::message::Sums;
use docent_train::worker::Measure;
use parking_lot::Mutex;
use std::sync::Arc;

/// Weights are found for NDCG at this cut-off.
const CUTOFF: usize = 20;

/// The graph filter and the other model.
pub(super) type Models = [Arc<dyn Ranking>; 2];

/// Ranks items with a blend.
pub(super) struct Blended {
    /// For each half of the users.
    pub(super) blends: [Blend; 2],
    pub(super) models: Models,
    /// Cached candidates on which the weights were fitted.
    pub(super) chosen: Option<Arc<Chosen>>,
}

/// A user's candidate items, with every channel's scores.
#[derive(Default, Clone)]
struct Candidates {
    items: Vec<u32>,
    /// Shape `[items][channels]`.
    scores: Vec<f32>,
}

/// Candidates of this host's measured users, by virtual worker.
pub(super) struct Chosen {
    users: Vec<(u16, Vec<User>)>,
    /// The same in nats, by the units of the channels.
    examples: Mutex<Option<Examples>>,
}

/// Units, and what weights are judged on.
type Examples = (Vec<f32>, Arc<Vec<OfVworker>>);
/// A virtual worker's, with the half of the users that each is of.
type OfVworker = (u16, Vec<(u8, Example)>);

struct User {
    number: usize,
    half: u8,
    entries: usize,
    candidates: Candidates,
    hits: Vec<bool>,
    truths: usize,
}

impl Chosen {
    /// Scores the candidates of users with something held out; also gives the sums of the graph filter's best scores.
    pub(super) fn new(models: &Models, measure: &Measure) -> Result<(Chosen, Sums), Error> {
        let (mut chosen, mut leaves) = (Vec::new(), Vec::new());
        for (vworker, range) in &measure.users.side.vworkers {
            let (users, seen) = measure.measured(range.clone())?;
            let seen: Vec<&[u32]> = seen.iter().map(Vec::as_slice).collect();
            let found = candidates(models, measure, &users, &seen, DEPTH)?;
            let found: Vec<User> = users
                .iter()
                .zip(&seen)
                .zip(found)
                .map(|((user, seen), found)| judged(measure, *user, seen, found))
                .collect();
            let mut bests = Bests::default();
            for user in &found {
                let scores = user.candidates.scores.iter().step_by(CHANNELS);
                bests.add(scores.copied().fold(0.0, f32::max), user.entries);
            }
            leaves.push(Node { level: 0, index: *vworker, value: bests.to_array().to_vec() });
            chosen.push((*vworker, found));
        }
        Ok((Chosen { users: chosen, examples: Mutex::default() }, tree::fold(leaves)))
    }

    /// By how much each of `proposals` is ahead of the blend's weights for a half of the users, or for all.
    pub(super) fn gains(
        &self,
        blend: &Blend,
        proposals: &[Vec<Weights>],
        half: Option<u8>,
        threads: usize,
    ) -> Result<Sums, Error> {
        blend.validate()?;
        let channels = blend.channels.len();
        if channels != CHANNELS || proposals.iter().any(|proposal| proposal.len() != channels) {
            return Err(Error::Invalid(format!("a blend has {CHANNELS} channels, and a proposal a weight for each")));
        }
        let examples = self.examples(blend)?;
        let present: Vec<Weights> = blend.channels.iter().map(|channel| channel.weights).collect();
        let mut sums = vec![vec![Gain::default(); proposals.len()]; examples.len()];
        parallel::for_each(
            threads,
            sums.iter_mut().zip(examples.iter()).collect(),
            || (),
            |(), (sums, (_, examples)): (&mut Vec<Gain>, &OfVworker)| {
                for (_, example) in examples.iter().filter(|(of, _)| half.is_none_or(|half| half == *of)) {
                    sums.add(example.gains(&present, proposals, CUTOFF));
                }
            },
        );
        let flat = |gains: Vec<Gain>| gains.into_iter().flat_map(|gain| [gain.users, gain.sum, gain.squares]);
        let leaf =
            |((vworker, _), gains): (&OfVworker, _)| Node { level: 0, index: *vworker, value: flat(gains).collect() };
        Ok(tree::fold(examples.iter().zip(sums).map(leaf).collect()))
    }

    /// The cached candidates of a user, if any.
    fn of(&self, number: usize) -> Option<&Candidates> {
        self.users.iter().find_map(|(_, users)| {
            let at = users.binary_search_by_key(&number, |user| user.number).ok()?;
            Some(&users[at].candidates)
        })
    }

    /// In nats, made once: units do not change while weights are found.
    fn examples(&self, blend: &Blend) -> Result<Arc<Vec<OfVworker>>, Error> {
        let units: Vec<f32> = blend.channels.iter().map(|channel| channel.unit).collect();
        let mut made = self.examples.lock();
        if let Some((_, examples)) = made.as_ref().filter(|(of, _)| *of == units) {
            return Ok(examples.clone());
        }
        let example = |user: &User| {
            let scores = &user.candidates.scores;
            Ok((user.half, Example::new(blend, user.entries, scores, user.hits.clone(), user.truths)?))
        };
        let of_vworker = |(vworker, users): &(u16, Vec<User>)| {
            Ok((*vworker, users.iter().map(example).collect::<Result<Vec<_>, docent_model::Error>>()?))
        };
        let examples = Arc::new(self.users.iter().map(of_vworker).collect::<Result<Vec<_>, Error>>()?);
        *made = Some((units, examples.clone()));
        Ok(examples)
    }
}

impl Ranking for Blended {
    fn lists(&self, measure: &Measure, users: &[usize], seen: &[&[u32]], n: usize) -> Result<Vec<Vec<u32>>, Error> {
        let known = |user: &usize| self.chosen.as_ref().filter(|_| n <= DEPTH)?.of(*user);
        let (new, seen_of_new): (Vec<usize>, Vec<&[u32]>) =
            users.iter().zip(seen).filter(|(user, _)| known(user).is_none()).unzip();
        let mut found = candidates(&self.models, measure, &new, &seen_of_new, n.max(DEPTH))?.into_iter();
        let lots = &measure.users.side.lots;
        let list = |(user, seen): (&usize, &&[u32])| {
            let Candidates { items, scores } = match known(user) {
                Some(known) => known,
                None => &found.next().ok_or_else(|| Error::Internal("a user without candidates".into()))?,
            };
            let scored = items.iter().copied().zip(scores.chunks_exact(CHANNELS));
            let blend = &self.blends[usize::from(half_of(lots[*user]))];
            let top = blend.for_user(seen.len()).top(scored, n)?;
            Ok(top.into_iter().map(|(item, _)| item).collect())
        };
        users.iter().zip(seen).map(list).collect()
    }
}

/// A user's candidates beside what was held out.
fn judged(measure: &Measure, user: usize, seen: &[u32], candidates: Candidates) -> User {
    let held_out = measure.users.side.held_out.row(user).0;
    let truth = measure.in_table(held_out);
    let hits = candidates.items.iter().map(|item| truth.binary_search(item).is_ok()).collect();
    let half = half_of(measure.users.side.lots[user]);
    User { number: user, half, entries: seen.len(), candidates, hits, truths: held_out.len() }
}

/// The `depth` best of both models for each user, with all channels' scores.
fn candidates(
    models: &Models,
    measure: &Measure,
    users: &[usize],
    seen: &[&[u32]],
    depth: usize,
) -> Result<Vec<Candidates>, Error> {
    let mut found = vec![Candidates::default(); users.len()];
    for model in models {
        for (found, list) in found.iter_mut().zip(model.lists(measure, users, seen, depth)?) {
            found.items.extend(list);
        }
    }
    let tasks = found.into_iter().zip(users).zip(seen).map(|((found, user), seen)| Task {
        user: *user,
        seen,
        outcome: Ok(found),
    });
    let mut tasks: Vec<Task<'_>> = tasks.collect();
    parallel::for_each(
        measure.threads,
        tasks.iter_mut().collect(),
        || models.each_ref().map(|model| model.scorer(measure)),
        |models, task: &mut Task<'_>| {
            let found = std::mem::replace(&mut task.outcome, Ok(Candidates::default()));
            task.outcome = found.and_then(|found| found.scored(models, measure, task.user, task.seen));
        },
    );
    tasks.into_iter().map(|task| task.outcome).collect()
}

/// One user's candidates, to be scored.
struct Task<'a> {
    user: usize,
    seen: &'a [u32],
    outcome: Result<Candidates, Error>,
}

impl Candidates {
    /// Each item once, with all channels' scores.
    fn scored(
        mut self,
        models: &mut [Scorer<'_>; 2],
        measure: &Measure,
        user: usize,
        seen: &[u32],
    ) -> Result<Self, Error> {
        self.items.sort_unstable();
        self.items.dedup();
        let of_models = models.iter_mut().map(|model| model(user, seen, &self.items));
        let mut channels: Vec<Vec<f32>> = of_models.collect::<Result<_, Error>>()?;
        channels.push(self.items.iter().map(|item| measure.positives[*item as usize] as f32).collect());
        self.scores = (0..self.items.len()).flat_map(|at| channels.iter().map(move |scores| scores[at])).collect();
        Ok(self)
    }
}
