//! Sections `sequence` and `sequence-alone`: predict the last item of each user's sequence, ranking all items.

use crate::quality::QualityArgs;
use crate::quality::acceptance::baselines::score_popularity;
use crate::quality::acceptance::protocol::{EvaluationProtocol, ProtocolCluster, TestCase};
use crate::quality::datasets::{self, BEAUTY, items_by_user};
use crate::quality::scoring::{HR_10, NDCG_10, QualityReport, QualityRequirement};
use anyhow::Result;
use docent_chaos::corpus::CorpusEvent;

const K: usize = 10;
const SAMPLE_SIZE: usize = 6_000;
/// The file has an order but no times, so a user's likes are this far apart.
const LIKE_INTERVAL_MS: i64 = 3_600_000;

/// Checks that the default model keeps its recorded results.
pub(crate) fn beauty(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let mut protocol = read_beauty(args)?;
    protocol.sample(args, SAMPLE_SIZE);
    let mut run = ProtocolCluster::start(args, &protocol)?;
    let scores = run.train_and_score(report)?;
    let popularity = score_popularity(&protocol);
    report.print_title("The next item of a sequence", scores.len());
    for (metric, recorded, target) in [(HR_10, 0.102, 0.112), (NDCG_10, 0.062, 0.068)] {
        let requirement = QualityRequirement::Keep { recorded, target: Some(target) };
        report.compare(metric, ("default", &scores), ("popularity", &popularity), requirement);
    }
    run.ablate("sequence", &[])
}

/// Measures the sequence model alone, and checks that three nodes train the same model as one.
pub(crate) fn beauty_with_sequence_model(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let mut protocol = read_beauty(args)?;
    // The requirement allows no interval, so all users are scored.
    protocol.sample(args, usize::MAX);
    let flags = format!("--algorithm sequence {}", args.train_args);
    let mut run = ProtocolCluster::start(args, &protocol)?;
    run.train(report, &flags)?;
    let scores = run.score_live_version()?;
    let popularity = score_popularity(&protocol);
    report.print_title("The sequence model alone", scores.len());
    for (metric, required, target) in [(HR_10, 0.092, 0.097), (NDCG_10, 0.053, 0.058)] {
        let requirement = QualityRequirement::Reach(required, target);
        report.compare(metric, ("sequence", &scores), ("popularity", &popularity), requirement);
    }
    if args.validation {
        return Ok(());
    }

    let hashes_of_one_node = run.cluster.live_part_hashes()?;
    let mut run = run.restart_with_nodes(3)?;
    run.train(report, &flags)?;
    let is_identical = run.cluster.live_part_hashes()? == hashes_of_one_node;
    report.record_verdict("the model's bytes must be the same on one node and on three", is_identical);
    Ok(())
}

fn read_beauty(args: &QualityArgs) -> Result<EvaluationProtocol> {
    let mut events = datasets::read_pairs(BEAUTY, "sequences.txt")?;
    // The file numbers items in the order of their first occurrence, which reveals what follows what.
    datasets::shuffle_item_ids(&mut events);
    Ok(leave_one_out(&events, args.validation))
}

/// Tests on each user's last event. `events` are grouped by user and in order, and their times are ignored.
fn leave_one_out(events: &[CorpusEvent], is_validation: bool) -> EvaluationProtocol {
    let (mut train, test) = datasets::split_histories(events, |history| history.len() - 1, is_validation);
    for history in train.chunk_by_mut(|a, b| a.user == b.user) {
        // The newest training event is three intervals old.
        for (age, event) in (3..).zip(history.iter_mut().rev()) {
            event.time_ms = -age * LIKE_INTERVAL_MS;
        }
    }
    let cases = TestCase::for_known_users(&items_by_user(&train), &items_by_user(&test));
    EvaluationProtocol::new(train, 0, cases, K)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_item_is_the_test_and_the_one_before_it_the_validation() {
        let events = [9, 7, 8, 6].map(|item| datasets::untimed_event(1, item));
        let test = leave_one_out(&events, false);
        assert_eq!(test.cases[0].relevant_items, [6].into());
        assert!(test.events.is_sorted_by(|a, b| a.time_ms < b.time_ms));
        let validation = leave_one_out(&events, true);
        assert_eq!(validation.cases[0].known_items, [7, 9]);
        assert_eq!(validation.cases[0].relevant_items, [8].into());
    }
}
