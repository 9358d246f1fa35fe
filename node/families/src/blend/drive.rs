//! A blend: its models one after the other, weights on what was held out, then one version of all.
//!
//! While a run is under way hosts keep what earlier ones left for the blend (`host.rs`): what ranks, and parts.

use super::{BlendGlobal, Request, partner};
use crate::graph::Graph;
use crate::part::{self, Global};
use docent_model::{
    blend::{
        Bests, Blend, Channel, Scale, Weights,
        search::{Gain, Search},
    },
    tree::Sum,
};
use docent_train::driver::{Job, Saved, Trained};
use docent_train::message::{Key, Message};
use docent_train::plan::Phase;
use docent_train::{Error, Evaluate, Outcome, wire};
use docent_types::quality::ALONE;
use docent_types::training::Declared;

/// Users that weights are learned on, about. On gowalla weighing with all 24,000, and measuring, took four times as long as training both models.
const USERS_MAX: u32 = 8_192;

fn weights(blend: &Blend) -> Vec<Weights> {
    blend.channels.iter().map(|channel| channel.weights).collect()
}

/// Trains, weighs, measures and publishes a blend of a graph filter and the job's model.
pub(super) async fn blend(job: &mut Job<'_>) -> Result<Outcome, Error> {
    let evaluate = job.plan.settings.evaluate.clone();
    let evaluate = evaluate.ok_or_else(|| Error::Invalid("a blend needs something held out".into()))?;
    let mut saved = job.saved().await;
    let mut measured = None;
    match saved.as_ref().map(Saved::findings).filter(|findings| !findings.learned.is_empty()) {
        Some(findings) => job.findings.clone_from(findings),
        None => {
            let both = models(job, 0, &evaluate, &mut saved).await?;
            learn(job, &both[1].0).await?;
            measured = Some(both);
        }
    }
    let last = match measured {
        Some(models) if !evaluate.retrain => models,
        _ => models(job, 2, &evaluate, &mut saved).await?,
    };
    let [(_, filter), (trained, with)] = last;
    let parts = job.publish(Request::Compose.request(trained.linked.key)).await?;
    let (Ok(blend), Some(graph), Some(with)) = (postcard::from_bytes(&job.findings.learned), filter, with) else {
        return Err(Error::Internal("a blend without its models".into()));
    };
    let global = BlendGlobal { blend, graph, with }.encode().map_err(part::Error::diverged)?;
    Ok(job.outcome(parts, global, trained))
}

/// Weighs and measures the blend, and leaves its constants and figures in the job's findings.
async fn learn(job: &mut Job<'_>, trained: &Trained) -> Result<(), Error> {
    let key = trained.linked.key;
    let (blend, blends) = weigh_models(job, trained).await?;
    let ahead = alone(job, key, &blends).await?;
    job.all(&job.plan.hosts.user_nodes(), &Request::Adopt { blends }.request(key)).await?;
    job.measure(trained).await?;
    let (findings, names) = (&mut job.findings, [Graph.name(), partner(&job.plan.settings.algorithm)?.name()]);
    if let Some(report) = findings.reports.iter().find(|report| report.cutoff == 20) {
        let alone = |(name, ahead)| (format!("{name}{ALONE}"), report.means.ndcg + ahead);
        findings.figures.extend(names.into_iter().zip(ahead).map(alone));
    }
    for (name, Channel { unit, weights, .. }) in ["graph", "with", "popularity"].into_iter().zip(&blend.channels) {
        let figures = [("unit", *unit), ("weight", weights.base), ("slope", weights.slope)];
        findings.figures.extend(figures.map(|(figure, value)| (format!("blend_{name}_{figure}"), f64::from(value))));
    }
    findings.learned = wire::encode(&blend);
    Ok(())
}

/// Trains both models, in runs `first` (0 to measure them, 2 to publish them) and the one after it. What an earlier attempt left of the second is of use
/// although the first begins anew: a graph filter is soon counted.
async fn models(
    job: &mut Job<'_>,
    first: u8,
    evaluate: &Evaluate,
    saved: &mut Option<Saved>,
) -> Result<[(Trained, Option<Vec<u8>>); 2], Error> {
    let mut of_run = |run| saved.take_if(|saved| saved.run() == run);
    let (of_filter, of_other) = (of_run(first), of_run(first + 1));
    Ok([model(job, first, evaluate, of_filter).await?, model(job, first + 1, evaluate, of_other).await?])
}

/// Trains one of the models and has hosts keep what the blend needs of it; with its global part if it is to be published.
async fn model(
    job: &mut Job<'_>,
    run: u8,
    evaluate: &Evaluate,
    saved: Option<Saved>,
) -> Result<(Trained, Option<Vec<u8>>), Error> {
    let is_measuring = job.is_measuring(run);
    let trained = job.train(run, saved).await?;
    let (key, items) = (trained.linked.key, trained.linked.items.clone());
    if is_measuring {
        trained.fit.prepare_ranking(job, &trained.linked).await?;
        job.exchange(&job.plan.hosts.user_nodes(), &Request::Rank { items }.request(key)).await?;
    }
    if is_measuring && evaluate.retrain {
        return Ok((trained, None));
    }
    job.publish(Request::Shelve.request(key)).await?;
    let global = job.global(&trained).await?;
    Ok((trained, Some(global)))
}

/// Finds the weights of the models that hosts rank by; `trained` is the last of them. Also what to judge the blend by: for each half of the users
/// the weights that the other half found. If a blend is not ahead of the first weights in this way, those it keeps.
async fn weigh_models(job: &mut Job<'_>, trained: &Trained) -> Result<(Blend, [Blend; 2]), Error> {
    let first = first_weights(job, trained).await?;
    let key = trained.linked.key;
    let crosswise = [search(job, key, &first, Some(1)).await?, search(job, key, &first, Some(0)).await?];
    let mut ahead = Gain::default();
    for (half, blend) in (0..).zip(&crosswise) {
        let proposals = vec![weights(blend)];
        gains(job, key, &first, proposals, Some(half)).await?.into_iter().for_each(|gain| ahead.add(gain));
    }
    let found = match ahead.is_proven() {
        true => (search(job, key, &first, None).await?, crosswise),
        false => (first.clone(), [first.clone(), first]),
    };
    job.report(Phase::Weigh, trained.fit.epochs(), None);
    Ok(found)
}

/// The gains of the graph filter alone and of the other model alone over a blend. Each half of the users is compared
/// with its own blend.
async fn alone(job: &mut Job<'_>, key: Key, blends: &[Blend; 2]) -> Result<[f64; 2], Error> {
    let (counts, not) = (Weights { base: 1.0, slope: 0.0 }, Weights::default());
    let proposals = vec![vec![counts, not, not], vec![not, counts, not]];
    let mut ahead = vec![Gain::default(); 2];
    for (half, blend) in (0..).zip(blends) {
        ahead.add(gains(job, key, blend, proposals.clone(), Some(half)).await?);
    }
    Ok([ahead[0].mean(), ahead[1].mean()])
}

/// The blend that the search begins with: the graph filter, and the other model as its family wants it.
async fn first_weights(job: &mut Job<'_>, trained: &Trained) -> Result<Blend, Error> {
    let (key, items, hosts) = (trained.linked.key, trained.linked.items.clone(), job.plan.hosts.user_nodes());
    let sums = job.sums(&hosts, &Request::Candidates { items, users_max: USERS_MAX }.request(key)).await?;
    let bests = sums.try_into().map_err(|_| Error::Internal("best scores of another length".into()))?;
    let channel = |scale, unit, is_sum| Channel { scale, unit, is_sum, weights: Weights::default() };
    let popularity = channel(Scale::Logarithm, 1.0, false);
    let graph = channel(Scale::Logarithm, Bests::from_array(bests).unit(), true);
    let algorithm = &job.plan.settings.algorithm;
    let with = partner(algorithm)?.channel(algorithm)?;
    let mut channels = vec![graph, with, popularity];
    channels[0].weights.base = 1.0;
    Ok(Blend { channels })
}

/// The weights that a half of the users wants, or all of them.
async fn search(job: &mut Job<'_>, key: Key, first: &Blend, half: Option<u8>) -> Result<Blend, Error> {
    let (mut blend, mut search) = (first.clone(), Search::from(weights(first)));
    loop {
        let proposals = search.proposals();
        if proposals.is_empty() {
            return Ok(blend);
        }
        search.advance(&gains(job, key, &blend, proposals, half).await?)?;
        blend.channels.iter_mut().zip(search.weights()).for_each(|(channel, weights)| channel.weights = *weights);
    }
}

/// By how much each of `proposals` is ahead of a blend.
async fn gains(
    job: &mut Job<'_>,
    key: Key,
    blend: &Blend,
    proposals: Vec<Vec<Weights>>,
    half: Option<u8>,
) -> Result<Vec<Gain>, Error> {
    let request = Request::Gains { blend: blend.clone(), proposals, half }.request(key);
    let sums = job.sums(&job.plan.hosts.user_nodes(), &request).await?;
    let gain = |[users, sum, squares]: &[f64; 3]| Gain { users: *users, sum: *sum, squares: *squares };
    Ok(sums.as_chunks().0.iter().map(gain).collect())
}
