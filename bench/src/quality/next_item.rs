//! Section `next`: evaluates next-item prediction with a leave-one-out split, ranking all training items.

use crate::quality::datasets::{self, AMAZON};
use crate::quality::experiment::QualityExperiment;
use crate::quality::scoring::{HR_10, NDCG_10, QualityReport, QualityRequirement, ScoresByUser};
use crate::quality::{QualityArgs, QualitySection, ranker};
use anyhow::Result;
use docent_chaos::corpus::{CorpusEvent, CorpusMetadata};

pub(crate) fn movielens(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let mut experiment = start(args, datasets::ratings()?, &datasets::movies()?)?;
    let hybrid = experiment.score_live_version()?;
    compare(
        report,
        &mut experiment,
        &hybrid,
        [QualityRequirement::Reach(0.121, 0.130), QualityRequirement::Reach(0.066, 0.072)],
    )
}

/// Evaluates next-item prediction on Amazon groceries, and runs the section `ranker` on the same cluster.
pub(crate) fn amazon(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let mut experiment =
        start(args, datasets::read_timed_events(AMAZON, "interactions.csv")?, &datasets::groceries()?)?;
    let hybrid = experiment.score_live_version()?;
    if args.includes_section(QualitySection::Next) {
        compare(
            report,
            &mut experiment,
            &hybrid,
            [QualityRequirement::Reach(0.104, 0.115), QualityRequirement::Reach(0.063, 0.070)],
        )?;
    }
    if args.includes_section(QualitySection::Ranker) {
        ranker::compare(report, &mut experiment, &hybrid)?;
    }
    Ok(())
}

/// Holds out the last item of each user who has three or more.
fn start<'a>(
    args: &'a QualityArgs,
    events: Vec<CorpusEvent>,
    metadata: &CorpusMetadata,
) -> Result<QualityExperiment<'a>> {
    let events = datasets::without_repeats(events);
    let mut events: Vec<CorpusEvent> =
        datasets::histories(&events).filter(|history| history.len() >= 3).flatten().cloned().collect();
    datasets::break_ties(&mut events);
    QualityExperiment::start(
        args,
        datasets::split_histories(&events, |length| length - 1, args.validation),
        metadata,
        "--horizon 1",
        10,
    )
}

fn compare(
    report: &mut QualityReport,
    experiment: &mut QualityExperiment<'_>,
    hybrid: &ScoresByUser,
    requirements: [QualityRequirement; 2],
) -> Result<()> {
    let baseline = experiment.score_baseline("transitions")?;
    report.print_title("2. Next item", hybrid.len());
    for (metric, requirement) in [HR_10, NDCG_10].into_iter().zip(requirements) {
        report.compare(metric, ("hybrid", hybrid), ("transitions", &baseline), requirement);
    }
    Ok(())
}
