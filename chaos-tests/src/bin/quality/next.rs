//! Section `next`: evaluates next-item prediction with a leave-one-out split, ranking all training items.

use crate::figures::{HR_10, Must, NDCG_10, Report, Scores};
use crate::sets::{self, AMAZON};
use crate::trial::Trial;
use crate::{Args, Section, ranker};
use anyhow::Result;
use docent_chaos::corpus::{Event, Metadata};

pub(crate) fn movielens(args: &Args, report: &mut Report) -> Result<()> {
    let mut trial = start(args, sets::ratings()?, &sets::movies()?)?;
    let ours = trial.live()?;
    compare(report, &mut trial, &ours, [Must::Reach(0.121, 0.130), Must::Reach(0.066, 0.072)])
}

/// Evaluates next-item prediction on Amazon groceries, and runs the section `ranker` on the same cluster.
pub(crate) fn amazon(args: &Args, report: &mut Report) -> Result<()> {
    let mut trial = start(args, sets::timed(AMAZON, "interactions.csv")?, &sets::groceries()?)?;
    let ours = trial.live()?;
    if args.wants(Section::Next) {
        compare(report, &mut trial, &ours, [Must::Reach(0.104, 0.115), Must::Reach(0.063, 0.070)])?;
    }
    if args.wants(Section::Ranker) {
        ranker::compare(report, &mut trial, &ours)?;
    }
    Ok(())
}

/// Holds out the last item of each user who has three or more.
fn start<'a>(args: &'a Args, events: Vec<Event>, metadata: &Metadata) -> Result<Trial<'a>> {
    let events = sets::without_repeats(events);
    let mut events: Vec<Event> = sets::histories(&events).filter(|all| all.len() >= 3).flatten().cloned().collect();
    sets::break_ties(&mut events);
    Trial::start(args, sets::cut(&events, |length| length - 1, args.validation), metadata, "--horizon 1", 10)
}

fn compare(report: &mut Report, trial: &mut Trial<'_>, ours: &Scores, musts: [Must; 2]) -> Result<()> {
    let baseline = trial.baseline("transitions")?;
    report.title("2. Next item", ours.len());
    for (metric, must) in [HR_10, NDCG_10].into_iter().zip(musts) {
        report.compare(metric, ("hybrid", ours), ("transitions", &baseline), must);
    }
    Ok(())
}
