//! Sections `later-visit` and `clicks`, which split each user's history near 80 % of its length.

use crate::quality::QualityArgs;
use crate::quality::acceptance::baselines::score_popularity;
use crate::quality::acceptance::protocol::{EvaluationProtocol, ProtocolCluster, TestCase};
use crate::quality::datasets::{self, items_by_user, split_histories};
use crate::quality::scoring::{NDCG_10, QualityReport, QualityRequirement};
use anyhow::Result;
use docent_chaos::corpus::{CorpusEvent, CorpusMetadata, seeded_random};

const K: usize = 10;
/// A pause of at least this length separates two visits.
const MIN_PAUSE_MS: i64 = 3_600_000;
const MIN_TRAINING_EVENTS: usize = 5;

pub(crate) fn movielens(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    measure_later_visit(args, report, datasets::ratings()?)
}

pub(crate) fn movielens_clicks(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    measure_clicks(args, report, datasets::ratings()?, datasets::movies()?)
}

/// Tests on the likes that follow a pause, so that the rest of the current visit earns nothing.
pub(super) fn measure_later_visit(
    args: &QualityArgs,
    report: &mut QualityReport,
    mut events: Vec<CorpusEvent>,
) -> Result<()> {
    // MovieLens lists simultaneous ratings by film, and numbers films by age. A model must gain from neither.
    datasets::shuffle_item_ids(&mut events);
    events.sort_by_cached_key(|event| (event.user, event.time_ms, seeded_random("ties", (event.user, event.item))));
    let mut protocol = split_protocol(&events, length_before_later_visit, args.validation);
    protocol.sample(args, usize::MAX);
    if let Some(path) = &args.write_split {
        return protocol.write_split(path, &[]);
    }

    let mut run = ProtocolCluster::start(args, &protocol)?;
    let scores = run.train_and_score(report)?;
    run.ablate("later-visit", &[])?;
    run.train(report, "--algorithm blend")?;
    let blend = run.score_live_version()?;
    report.print_title("A later visit", scores.len());
    let popularity = score_popularity(&protocol);
    report.compare(NDCG_10, ("default", &scores), ("popularity", &popularity), QualityRequirement::ClearlyWin);
    report.compare(NDCG_10, ("default", &scores), ("blend", &blend), QualityRequirement::Reach(0.173, 0.185));
    Ok(())
}

/// Sends the events as clicks, which do not hide their items, and scores the lists as they are served.
pub(super) fn measure_clicks(
    args: &QualityArgs,
    report: &mut QualityReport,
    mut events: Vec<CorpusEvent>,
    metadata: CorpusMetadata,
) -> Result<()> {
    for event in &mut events {
        event.event_type = "click";
    }
    let mut protocol = split_protocol(&events, |history| history.len() * 4 / 5, args.validation);
    protocol.listed_items = metadata.items.keys().copied().collect();
    protocol.metadata = metadata;
    protocol.sample(args, usize::MAX);

    let mut run = ProtocolCluster::start(args, &protocol)?;
    run.train(report, &args.train_args)?;
    let lists = run.recommend(&[])?;
    report.print_title("Clicks, lists as served", lists.len());
    report.compare(
        NDCG_10,
        ("default", &protocol.score(&lists)),
        ("popularity", &score_popularity(&protocol)),
        QualityRequirement::ClearlyWinWithTarget(0.165),
    );
    let mut own_item_count = 0;
    for (case, list) in protocol.cases.iter().zip(&lists) {
        own_item_count += list.iter().filter(|item| case.known_items.contains(item)).count();
    }
    let own_percent = 100.0 * own_item_count as f64 / (lists.len() * K) as f64;
    report.print_line(&format!("  the user's own items take {own_percent:.1} % of the places"));
    run.ablate("clicks", &[])
}

fn split_protocol(
    events: &[CorpusEvent],
    train_length: fn(&[CorpusEvent]) -> usize,
    is_validation: bool,
) -> EvaluationProtocol {
    let (train, test) = split_histories(events, train_length, is_validation);
    let cases = TestCase::for_known_users(&items_by_user(&train), &items_by_user(&test));
    EvaluationProtocol::ending_with_last_event(train, cases, K)
}

/// Returns the number of events before the pause that is nearest to 80 % of the history. A history without a pause is
/// used entirely for training.
fn length_before_later_visit(history: &[CorpusEvent]) -> usize {
    let preferred_length = history.len() * 4 / 5;
    (MIN_TRAINING_EVENTS..history.len())
        .filter(|length| history[*length].time_ms - history[length - 1].time_ms >= MIN_PAUSE_MS)
        .min_by_key(|length| length.abs_diff(preferred_length))
        .unwrap_or(history.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a history in which item numbers count up, with a pause after each visit.
    fn history(visit_lengths: &[u32]) -> Vec<CorpusEvent> {
        let mut events = Vec::new();
        for (visit, length) in (0..).zip(visit_lengths) {
            for _ in 0..*length {
                events.push(CorpusEvent::like(1, events.len() as u32, visit * MIN_PAUSE_MS));
            }
        }
        events
    }

    #[test]
    fn a_history_is_split_only_between_visits() {
        assert_eq!(length_before_later_visit(&history(&[6, 8, 5, 1])), 14);
        assert_eq!(length_before_later_visit(&history(&[20])), 20);
        assert_eq!(length_before_later_visit(&history(&[4, 16])), 20);
    }

    #[test]
    fn validation_splits_the_training_visits_again() {
        let events = history(&[6, 2, 2]);
        let test = split_protocol(&events, length_before_later_visit, false);
        assert_eq!((test.events.len(), &test.cases[0].relevant_items), (8, &[8, 9].into()));
        let validation = split_protocol(&events, length_before_later_visit, true);
        assert_eq!((validation.events.len(), &validation.cases[0].relevant_items), (6, &[6, 7].into()));
    }
}
