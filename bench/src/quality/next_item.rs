//! Section `next`: evaluates next-item prediction with a leave-one-out split, ranking all training items.

use crate::quality::QualityArgs;
use crate::quality::datasets::{self, AMAZON};
use crate::quality::experiment::QualityExperiment;
use crate::quality::scoring::{HR_10, NDCG_10, QualityReport, QualityRequirement};
use anyhow::Result;
use docent_chaos::corpus::{CorpusEvent, CorpusMetadata};

pub(crate) fn movielens(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let experiment = start(args, datasets::ratings()?, &datasets::movies()?)?;
    compare(report, experiment, [QualityRequirement::Reach(0.121, 0.130), QualityRequirement::Reach(0.066, 0.072)])
}

pub(crate) fn amazon(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let experiment = start(args, datasets::read_timed_events(AMAZON, "interactions.csv")?, &datasets::groceries()?)?;
    compare(report, experiment, [QualityRequirement::Reach(0.104, 0.115), QualityRequirement::Reach(0.063, 0.070)])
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
        datasets::split_histories(&events, |history| history.len() - 1, args.validation),
        metadata,
        "--horizon 1",
        10,
    )
}

fn compare(
    report: &mut QualityReport,
    mut experiment: QualityExperiment<'_>,
    requirements: [QualityRequirement; 2],
) -> Result<()> {
    let hybrid = experiment.score_live_version()?;
    let baseline = experiment.train_and_score_algorithm("transitions")?;
    report.print_title("Next item", hybrid.len());
    for (metric, requirement) in [HR_10, NDCG_10].into_iter().zip(requirements) {
        report.compare(metric, ("hybrid", &hybrid), ("transitions", &baseline), requirement);
    }
    Ok(())
}
