//! Section `only-ids`: data without times or metadata, on which the default model must never be below popularity.

use crate::quality::QualityArgs;
use crate::quality::acceptance::baselines::score_popularity;
use crate::quality::acceptance::protocol::{EvaluationProtocol, ProtocolCluster, TestCase};
use crate::quality::datasets::{self, CITEULIKE, GOWALLA, TrainTestEvents, items_by_user};
use crate::quality::scoring::{NDCG_20, QualityReport, QualityRequirement, RECALL_20};
use anyhow::Result;
use docent_chaos::corpus::{CorpusEvent, seeded_random};

const K: usize = 20;

pub(crate) fn gowalla(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let train = datasets::read_pairs(GOWALLA, "train.txt")?;
    let split = if args.validation {
        datasets::hold_out(train, 10, "validation")
    } else {
        (train, datasets::read_pairs(GOWALLA, "test.txt")?)
    };
    let requirements = [0.1918, 0.1593].map(|recorded| QualityRequirement::Keep { recorded, target: None });
    measure(args, report, split, "Only ids", requirements)
}

pub(crate) fn citeulike(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let test_file = if args.validation { "warm_val.csv" } else { "warm_test.csv" };
    let split = (datasets::read_pairs(CITEULIKE, "warm_emb.csv")?, datasets::read_pairs(CITEULIKE, test_file)?);
    measure(args, report, split, "Only ids", [QualityRequirement::NotLose; 2])
}

pub(crate) fn foursquare(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let (train, test) = datasets::foursquare(args.validation)?;
    let train = train.iter().map(|event| datasets::untimed_event(event.user, event.item)).collect();
    measure(args, report, (train, test), "Only ids", [QualityRequirement::NotLose; 2])
}

/// Measures on generated data for which popularity is almost the best possible ranking. A model can at best draw level
/// with it, so only a loss beyond the interval is a miss.
pub(crate) fn mostly_popularity(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let (train, test) = datasets::hold_out(generate_popularity_driven_likes(), 5, "test");
    let split = if args.validation { datasets::hold_out(train, 5, "validation") } else { (train, test) };
    let title = "Only ids, where popularity is nearly all there is";
    measure(args, report, split, title, [QualityRequirement::NotClearlyLose; 2])
}

/// `requirements` are those for recall and for NDCG.
fn measure(
    args: &QualityArgs,
    report: &mut QualityReport,
    (train, test): TrainTestEvents,
    title: &str,
    requirements: [QualityRequirement; 2],
) -> Result<()> {
    let cases = TestCase::for_known_users(&items_by_user(&train), &items_by_user(&test));
    let mut protocol = EvaluationProtocol::ending_with_last_event(datasets::without_repeats(train), cases, K);
    // The recorded figures are means over all users, and a sample has a different mean.
    protocol.sample(args, usize::MAX);
    let scores = ProtocolCluster::start(args, &protocol)?.train_and_score(report)?;
    let popularity = score_popularity(&protocol);
    report.print_title(title, scores.len());
    for (metric, requirement) in [RECALL_20, NDCG_20].into_iter().zip(requirements) {
        report.compare(metric, ("default", &scores), ("popularity", &popularity), requirement);
    }
    Ok(())
}

/// Draws all users' likes from one Zipf distribution, except for one in twenty, which depends on the user's group.
fn generate_popularity_driven_likes() -> Vec<CorpusEvent> {
    const USERS: u32 = 5_000;
    const ITEMS: u32 = 2_000;
    const DRAWS_PER_USER: u32 = 16;
    const GROUPS: u32 = 10;
    let mut events = Vec::new();
    for user in 0..USERS {
        for draw in 0..DRAWS_PER_USER {
            let uniform = f64::from(seeded_random("rank", (user, draw))) / f64::from(u32::MAX);
            let rank = f64::from(ITEMS).powf(uniform) as u32;
            let is_personal = seeded_random("personal", (user, draw)).is_multiple_of(20);
            let item = if is_personal { rank / GROUPS * GROUPS + user % GROUPS } else { rank };
            events.push(datasets::untimed_event(user, item));
        }
    }
    // Otherwise a model that breaks ties by id would get the ranking by popularity for free.
    datasets::shuffle_item_ids(&mut events);
    datasets::without_repeats(events)
}
