//! Section `next-click`: predicts an anonymous visitor's next click from the clicks of the session so far.

use crate::quality::QualityArgs;
use crate::quality::acceptance::baselines::{first_distinct, top_scored};
use crate::quality::acceptance::protocol::{DAY_MS, EvaluationProtocol, ProtocolCluster, TestCase, item_ids};
use crate::quality::datasets::{self, DIGINETICA};
use crate::quality::scoring::{HR_20, MRR_20, QualityReport, QualityRequirement};
use anyhow::Result;
use docent_chaos::corpus::CorpusEvent;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const K: usize = 20;
const SAMPLE_SIZE: usize = 4_000;
const MAX_REQUEST_EVENTS: usize = 50;
/// The share of the training sessions that validation holds out. It is about the size of the published test set.
const VALIDATION_PERCENT: usize = 8;
/// The files have an order but no times, so sessions start at this interval.
const SESSION_INTERVAL_MS: i64 = 20_000;
const CLICK_INTERVAL_MS: i64 = 30_000;

pub(crate) fn diginetica(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let mut sessions = datasets::parse_lines(DIGINETICA, "train_sessions.txt", parse_clicks)?;
    let cases = if args.validation {
        hold_out_newest_sessions(&mut sessions)
    } else {
        datasets::parse_lines(DIGINETICA, "test_prefix_target.txt", |line| {
            let (clicks, next_click) = line.split_once('\t')?;
            Some(test_case(&parse_clicks(clicks)?, next_click.parse().ok()?))
        })?
    };
    // The last session starts a day before the requests, so that even the longest one has ended.
    let end_ms = sessions.len() as i64 * SESSION_INTERVAL_MS + DAY_MS;
    let mut protocol = EvaluationProtocol::new(view_events(&sessions), end_ms, cases, K);
    protocol.sample(args, SAMPLE_SIZE);
    if let Some(path) = &args.write_split {
        return protocol.write_split(path, &[]);
    }

    let mut run = ProtocolCluster::start(args, &protocol)?;
    let scores = run.train_and_score(report)?;
    let baseline = NearbyClicks::count(&sessions);
    let baseline_scores = protocol.score_baseline(|clicks| baseline.recommend(clicks));
    report.print_title("The next click", scores.len());
    for (metric, target) in [(HR_20, 0.545), (MRR_20, 0.191)] {
        let requirement = QualityRequirement::ClearlyWinWithTarget(target);
        report.compare(metric, ("default", &scores), ("own, nearby", &baseline_scores), requirement);
    }
    run.ablate("next-click", &[])
}

fn parse_clicks(text: &str) -> Option<Vec<u32>> {
    text.split(' ').map(|item| item.parse().ok()).collect()
}

fn test_case(clicks: &[u32], next_click: u32) -> TestCase {
    let recent_clicks = item_ids(&clicks[clicks.len().saturating_sub(MAX_REQUEST_EVENTS)..]);
    let events: Vec<Value> = recent_clicks.iter().map(|item| json!({ "item_id": item, "type": "view" })).collect();
    TestCase {
        request: json!({ "events": events, "include_seen": true }),
        known_items: clicks.to_vec(),
        relevant_items: [next_click].into(),
    }
}

/// Removes the newest sessions and returns a case for each of their clicks but the first. As in the published test set,
/// clicks on items that do not occur in training are dropped.
fn hold_out_newest_sessions(sessions: &mut Vec<Vec<u32>>) -> Vec<TestCase> {
    let held_out = sessions.split_off(sessions.len() * (100 - VALIDATION_PERCENT) / 100);
    let training_items: BTreeSet<u32> = sessions.iter().flatten().copied().collect();
    let mut cases = Vec::new();
    for mut clicks in held_out {
        clicks.retain(|item| training_items.contains(item));
        cases.extend((1..clicks.len()).map(|length| test_case(&clicks[..length], clicks[length])));
    }
    cases
}

/// Returns the clicks as events. Each session has a user of its own.
fn view_events(sessions: &[Vec<u32>]) -> Vec<CorpusEvent> {
    let mut events = Vec::new();
    for (session, clicks) in (0..).zip(sessions) {
        for (position, item) in (0..).zip(clicks) {
            let time_ms = i64::from(session) * SESSION_INTERVAL_MS + position * CLICK_INTERVAL_MS;
            let like = CorpusEvent::like(session, *item, time_ms);
            events.push(CorpusEvent { event_type: "view", session: Some(session), ..like });
        }
    }
    events
}

/// The baseline: the session's own items, newest first, and then the items that were clicked near them in training.
struct NearbyClicks {
    /// For each item, its strongest neighbours and their shares of the item's total weight.
    neighbours: BTreeMap<u32, Vec<(u32, f64)>>,
}

impl NearbyClicks {
    /// The largest distance in clicks at which two items count as neighbours.
    const MAX_DISTANCE: usize = 3;
    /// The weight of an earlier click relative to a later one at the same distance.
    const BACKWARD_WEIGHT: f64 = 0.5;
    /// Added to an item's total weight, so that the neighbours of a rare item count for less.
    const SMOOTHING: f64 = 10.0;
    const MAX_NEIGHBOURS: usize = 100;
    /// The number of latest clicks that are themselves recommended.
    const REPEATED_CLICKS: usize = 8;
    /// The number of latest clicks whose neighbours are recommended.
    const SOURCE_CLICKS: usize = 5;
    /// The weight of a click relative to the one after it.
    const DECAY: f64 = 0.6;

    fn count(sessions: &[Vec<u32>]) -> NearbyClicks {
        let mut weights = BTreeMap::<u32, BTreeMap<u32, f64>>::new();
        for clicks in sessions {
            for (position, earlier) in clicks.iter().enumerate() {
                for (distance, later) in (1..=Self::MAX_DISTANCE).zip(&clicks[position + 1..]) {
                    let weight = 1.0 / distance as f64;
                    *weights.entry(*earlier).or_default().entry(*later).or_default() += weight;
                    *weights.entry(*later).or_default().entry(*earlier).or_default() += Self::BACKWARD_WEIGHT * weight;
                }
            }
        }
        let mut neighbours = BTreeMap::new();
        for (item, item_weights) in weights {
            let total = item_weights.values().sum::<f64>() + Self::SMOOTHING;
            let shares = item_weights.into_iter().map(|(neighbour, weight)| (neighbour, weight / total));
            neighbours.insert(item, top_scored(shares, Self::MAX_NEIGHBOURS));
        }
        NearbyClicks { neighbours }
    }

    fn recommend(&self, clicks: &[u32]) -> Vec<u32> {
        let mut scores = BTreeMap::<u32, f64>::new();
        for (age, item) in (0..).zip(clicks.iter().rev().take(Self::SOURCE_CLICKS)) {
            for (neighbour, share) in self.neighbours.get(item).into_iter().flatten() {
                *scores.entry(*neighbour).or_default() += share * Self::DECAY.powi(age);
            }
        }
        let own_items = clicks.iter().rev().take(Self::REPEATED_CLICKS).copied();
        let nearby_items = top_scored(scores, K + Self::REPEATED_CLICKS).into_iter().map(|(item, _)| item);
        first_distinct(own_items.chain(nearby_items), K)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_baseline_lists_own_items_and_then_what_followed_or_preceded_them() {
        let baseline = NearbyClicks::count(&[vec![4, 0, 1, 9, 8, 7, 6]]);
        // The weights of the neighbours of item 1 are 1 (9), 1/2 (0 and 8), 1/3 (7) and 1/4 (4). Item 6 is too far.
        assert_eq!(baseline.recommend(&[1, 50, 1]), [1, 50, 9, 0, 8, 7, 4]);
    }

    #[test]
    fn validation_tests_each_later_click_of_the_newest_sessions() {
        let mut sessions = vec![vec![1, 2, 3]; 11];
        sessions.push(vec![3, 99, 2, 1]);
        let cases = hold_out_newest_sessions(&mut sessions);
        assert_eq!(sessions.len(), 11);
        assert_eq!(cases, [test_case(&[3], 2), test_case(&[3, 2], 1)]);
    }
}
