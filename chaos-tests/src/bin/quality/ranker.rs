//! Section `ranker`: compares the hybrid model with each single retrieval channel and with the default blend.

use crate::figures::{Estimate, Must, NDCG_10, Report, Scores};
use crate::trial::Trial;
use crate::{Args, Section, dials, sets};
use anyhow::Result;

/// Evaluates the ranker on MovieLens with titles and genres, and runs the section `dials` on the same cluster.
pub(crate) fn movielens(args: &Args, report: &mut Report) -> Result<()> {
    let movies = sets::movies()?;
    let mut trial = Trial::start(args, sets::movielens(args.validation)?, &movies, "", 10)?;
    let ours = trial.live()?;
    // Re-ranking is measured first, while the hybrid model is live. Its error is returned last, so that the ranker's
    // results are still printed.
    let dialled = if args.wants(Section::Dials) { dials::measure(args, report, &trial, &movies) } else { Ok(()) };
    if args.wants(Section::Ranker) {
        compare(report, &mut trial, &ours)?;
    }
    dialled
}

pub(crate) fn compare(report: &mut Report, trial: &mut Trial<'_>, ours: &Scores) -> Result<()> {
    let channels = ["popularity", "transitions", "graph", "ials"].into_iter();
    let channels = channels.map(|name| Ok((name, trial.baseline(name)?))).collect::<Result<Vec<_>>>()?;
    let blend = trial.baseline("blend")?;
    let ndcg = |scores| Estimate::level(NDCG_10, scores).mean;
    let best = channels.iter().map(|(_, scores)| ndcg(scores)).fold(0.0, f64::max);
    report.title("5. Ranker, against the best channel and the blend", ours.len());
    for (name, scores) in &channels {
        let must = if ndcg(scores) < best { Must::Nothing } else { Must::ClearlyWin };
        report.compare(NDCG_10, ("hybrid", ours), (*name, scores), must);
    }
    report.compare(NDCG_10, ("hybrid", ours), ("blend", &blend), Must::ClearlyWin);
    Ok(())
}
