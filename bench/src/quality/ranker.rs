//! Section `ranker`: compares the hybrid model with each single retrieval channel and with the default blend.

use crate::quality::experiment::QualityExperiment;
use crate::quality::scoring::{MeanEstimate, NDCG_10, QualityReport, QualityRequirement, ScoresByUser};
use crate::quality::{QualityArgs, QualitySection, datasets, rerank};
use anyhow::Result;

/// Evaluates the ranker on MovieLens with titles and genres, and runs the section `rerank` on the same cluster.
pub(crate) fn movielens(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let movies = datasets::movies()?;
    let mut experiment = QualityExperiment::start(args, datasets::movielens(args.validation)?, &movies, "", 10)?;
    let hybrid = experiment.score_live_version()?;
    // Re-ranking is measured first, while the hybrid model is live. Its error is returned last, so that the ranker's
    // results are still printed.
    let rerank_result = if args.includes_section(QualitySection::Rerank) {
        rerank::measure(args, report, &experiment, &movies)
    } else {
        Ok(())
    };
    if args.includes_section(QualitySection::Ranker) {
        compare(report, &mut experiment, &hybrid)?;
    }
    rerank_result
}

pub(crate) fn compare(
    report: &mut QualityReport,
    experiment: &mut QualityExperiment<'_>,
    hybrid: &ScoresByUser,
) -> Result<()> {
    let channels = ["popularity", "transitions", "graph", "ials"].into_iter();
    let channels = channels.map(|name| Ok((name, experiment.score_baseline(name)?))).collect::<Result<Vec<_>>>()?;
    let blend = experiment.score_baseline("blend")?;
    let ndcg = |scores| MeanEstimate::for_metric(NDCG_10, scores).mean;
    let best = channels.iter().map(|(_, scores)| ndcg(scores)).fold(0.0, f64::max);
    report.print_title("5. Ranker, against the best channel and the blend", hybrid.len());
    for (name, scores) in &channels {
        let requirement =
            if ndcg(scores) < best { QualityRequirement::Unconstrained } else { QualityRequirement::ClearlyWin };
        report.compare(NDCG_10, ("hybrid", hybrid), (*name, scores), requirement);
    }
    report.compare(NDCG_10, ("hybrid", hybrid), ("blend", &blend), QualityRequirement::ClearlyWin);
    Ok(())
}
