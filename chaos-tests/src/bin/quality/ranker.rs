//! Section `ranker`: the hybrid beside each single channel and the plain blend.

use crate::figures::{Estimate, Must, NDCG_10, Report, Scores};
use crate::trial::Trial;
use crate::{Args, Section, dials, sets};
use anyhow::Result;

/// The split of defaults.py with titles and genres. Also serves the section `dials`.
pub(crate) fn movielens(args: &Args, report: &mut Report) -> Result<()> {
    let movies = sets::movies()?;
    let mut trial = Trial::start(args, sets::movielens(args.validation)?, &movies, "", 10)?;
    let ours = trial.live()?;
    // The dials need the hybrid live. Their failure must not hide the ranker's figures.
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
