//! Sections `plain` and `ids-plain`: compare `docent train` with default settings and no metadata against the blend.

use crate::Args;
use crate::figures::{Must, NDCG_10, NDCG_20, RECALL_20, Report};
use crate::sets::{self, CITEULIKE, GOWALLA, Parts};
use crate::trial::Trial;
use anyhow::Result;
use docent_chaos::corpus::{Event, Metadata};

/// Evaluates the default model on MovieLens, training on each user's oldest 80 % of ratings.
pub(crate) fn movielens(args: &Args, report: &mut Report) -> Result<()> {
    let mut trial = Trial::start(args, sets::movielens(args.validation)?, &Metadata::default(), "", 10)?;
    let (ours, popularity, blend) = (trial.live()?, trial.baseline("popularity")?, trial.baseline("blend")?);
    report.title("3. Plain `docent train`", ours.len());
    report.compare(NDCG_10, ("hybrid", &ours), ("popularity", &popularity), Must::Nothing);
    report.compare(NDCG_10, ("hybrid", &ours), ("blend", &blend), Must::Reach(0.130, 0.135));
    Ok(())
}

pub(crate) fn citeulike(args: &Args, report: &mut Report) -> Result<()> {
    let test = if args.validation { "warm_val.csv" } else { "warm_test.csv" };
    ids_alone(args, report, (sets::pairs(CITEULIKE, "warm_emb.csv")?, sets::pairs(CITEULIKE, test)?))
}

pub(crate) fn foursquare(args: &Args, report: &mut Report) -> Result<()> {
    let (train, test) = sets::foursquare(args.validation)?;
    let train: Vec<Event> = train.iter().map(|event| sets::untimed(event.user, event.item)).collect();
    ids_alone(args, report, (train, test))
}

pub(crate) fn gowalla(args: &Args, report: &mut Report) -> Result<()> {
    let train = sets::pairs(GOWALLA, "train.txt")?;
    let parts = match args.validation {
        true => sets::hold_out(train, 10, "validation"),
        false => (train, sets::pairs(GOWALLA, "test.txt")?),
    };
    ids_alone(args, report, parts)
}

fn ids_alone(args: &Args, report: &mut Report, (train, test): Parts) -> Result<()> {
    let mut trial = Trial::start(args, (sets::without_repeats(train), test), &Metadata::default(), "", 20)?;
    let (ours, blend) = (trial.live()?, trial.baseline("blend")?);
    report.title("9. Ids alone", ours.len());
    for metric in [RECALL_20, NDCG_20] {
        report.compare(metric, ("default", &ours), ("blend", &blend), Must::NotClearlyLose);
    }
    Ok(())
}
