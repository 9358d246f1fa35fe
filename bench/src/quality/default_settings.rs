//! Sections `plain` and `ids-plain`: compare `docent train` with default settings and no metadata against the blend.

use crate::quality::QualityArgs;
use crate::quality::datasets::{self, CITEULIKE, GOWALLA, TrainTestEvents};
use crate::quality::experiment::QualityExperiment;
use crate::quality::scoring::{NDCG_10, NDCG_20, QualityReport, QualityRequirement, RECALL_20};
use anyhow::Result;
use docent_chaos::corpus::{CorpusEvent, CorpusMetadata};

/// Evaluates the default model on MovieLens, training on each user's oldest 80 % of ratings.
pub(crate) fn movielens(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let mut experiment =
        QualityExperiment::start(args, datasets::movielens(args.validation)?, &CorpusMetadata::default(), "", 10)?;
    let scores = experiment.score_live_version()?;
    let popularity = experiment.score_baseline("popularity")?;
    let blend = experiment.score_baseline("blend")?;
    report.print_title("3. Plain `docent train`", scores.len());
    report.compare(NDCG_10, ("hybrid", &scores), ("popularity", &popularity), QualityRequirement::Unconstrained);
    report.compare(NDCG_10, ("hybrid", &scores), ("blend", &blend), QualityRequirement::Reach(0.130, 0.135));
    Ok(())
}

pub(crate) fn citeulike(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let test = if args.validation { "warm_val.csv" } else { "warm_test.csv" };
    measure_id_only(
        args,
        report,
        (datasets::read_pairs(CITEULIKE, "warm_emb.csv")?, datasets::read_pairs(CITEULIKE, test)?),
    )
}

pub(crate) fn foursquare(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let (train, test) = datasets::foursquare(args.validation)?;
    let train: Vec<CorpusEvent> = train.iter().map(|event| datasets::untimed_event(event.user, event.item)).collect();
    measure_id_only(args, report, (train, test))
}

pub(crate) fn gowalla(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let train = datasets::read_pairs(GOWALLA, "train.txt")?;
    let split = if args.validation {
        datasets::hold_out(train, 10, "validation")
    } else {
        (train, datasets::read_pairs(GOWALLA, "test.txt")?)
    };
    measure_id_only(args, report, split)
}

fn measure_id_only(args: &QualityArgs, report: &mut QualityReport, (train, test): TrainTestEvents) -> Result<()> {
    let mut experiment =
        QualityExperiment::start(args, (datasets::without_repeats(train), test), &CorpusMetadata::default(), "", 20)?;
    let scores = experiment.score_live_version()?;
    let blend = experiment.score_baseline("blend")?;
    report.print_title("9. Ids alone", scores.len());
    for metric in [RECALL_20, NDCG_20] {
        report.compare(metric, ("default", &scores), ("blend", &blend), QualityRequirement::NotClearlyLose);
    }
    Ok(())
}
