//! Section `next-days`: trains on everything before one date, and tests on the 28 days that follow.
//!
//! This is what a shop sees in production, so the section also checks the gain that the training job reported.

use crate::quality::QualityArgs;
use crate::quality::acceptance::baselines::score_recent_popularity;
use crate::quality::acceptance::protocol::{DAY_MS, EvaluationProtocol, ProtocolCluster, TestCase};
use crate::quality::datasets::{self, AMAZON, items_by_user};
use crate::quality::scoring::{MeanEstimate, NDCG_20, QualityReport, QualityRequirement};
use anyhow::{Context, Result};
use docent_chaos::corpus::{CorpusEvent, CorpusMetadata};
use serde_json::Value;

const K: usize = 20;
pub(super) const TEST_PERIOD_MS: i64 = 28 * DAY_MS;

/// Measures at the date to which the requirements apply.
pub(crate) fn groceries(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    measure_groceries(args, report, "2013-12-05", QualityRequirement::ClearlyWinWithTarget(0.085))
}

/// Measures at two more dates. Being ahead on them is a target, so a miss does not fail the run.
pub(crate) fn groceries_at_other_dates(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    // The split that is written is that of the main date.
    if args.write_split.is_some() {
        return Ok(());
    }
    report.make_requirements_optional();
    for date in ["2013-06-05", "2014-03-05"] {
        measure_groceries(args, report, date, QualityRequirement::Win)?;
    }
    Ok(())
}

fn measure_groceries(
    args: &QualityArgs,
    report: &mut QualityReport,
    date: &str,
    requirement: QualityRequirement,
) -> Result<()> {
    let events = datasets::read_event_log(AMAZON, "interactions.csv")?;
    let mut protocol = split_at_time(events, datasets::parse_utc_ms(date)?, args.validation);
    // The lists of related items are left out, because they were collected after all of the dates.
    protocol.metadata = CorpusMetadata { item_attributes: &[], ..datasets::groceries()? };
    for item in protocol.metadata.items.values_mut().filter_map(Value::as_object_mut) {
        item.remove("attributes");
    }
    measure(args, report, protocol, &format!("The next 28 days, cut at {date}"), requirement)
}

pub(super) fn measure(
    args: &QualityArgs,
    report: &mut QualityReport,
    mut protocol: EvaluationProtocol,
    title: &str,
    requirement: QualityRequirement,
) -> Result<()> {
    protocol.sample(args, usize::MAX);
    if let Some(path) = &args.write_split {
        return protocol.write_split(path, &[]);
    }
    let mut run = ProtocolCluster::start(args, &protocol)?;
    let scores = run.train_and_score(report)?;
    report.print_title(title, scores.len());
    let week = score_recent_popularity(&protocol, 7 * DAY_MS);
    let month = score_recent_popularity(&protocol, 30 * DAY_MS);
    report.compare(NDCG_20, ("default", &scores), ("last 7 days", &week), requirement);
    report.compare(NDCG_20, ("default", &scores), ("last 30 days", &month), requirement);
    // The other dates would add little to an ablation.
    if !report.has_optional_requirements() {
        run.ablate("next-days", &[])?;
    }

    let gain_over_week = MeanEstimate::paired_difference(NDCG_20, &scores, &week);
    let gain_over_month = MeanEstimate::paired_difference(NDCG_20, &scores, &month);
    let actual_gain = if gain_over_week.mean < gain_over_month.mean { gain_over_week } else { gain_over_month };
    let reported_gain = match reported_gain(&run.cluster.live_model()?["metrics"]) {
        Ok(gain) => gain,
        // An older binary lacks the metrics. That is a miss, which lets the other dates still be measured.
        Err(error) => {
            report.record_verdict(&error.to_string(), false);
            return Ok(());
        }
    };
    report.record_verdict(
        &format!(
            "NDCG@20   gain over the best baseline: reported by the job {reported_gain:+}, in the next 28 days \
             {actual_gain:+}   intervals must overlap"
        ),
        reported_gain.overlaps(actual_gain),
    );
    Ok(())
}

/// Splits the events at `cut_ms`. Validation tests on the 28 days before that time instead. Items that sell only in the
/// test period are in the catalog from the start.
pub(super) fn split_at_time(events: Vec<CorpusEvent>, cut_ms: i64, is_validation: bool) -> EvaluationProtocol {
    let cut_ms = if is_validation { cut_ms - TEST_PERIOD_MS } else { cut_ms };
    let (train, mut test): (Vec<_>, Vec<_>) = events.into_iter().partition(|event| event.time_ms < cut_ms);
    test.retain(|event| event.time_ms < cut_ms + TEST_PERIOD_MS);
    let cases = TestCase::for_known_users(&items_by_user(&train), &items_by_user(&test));
    let listed_items = test.iter().map(|event| event.item).collect();
    EvaluationProtocol { listed_items, ..EvaluationProtocol::new(train, cut_ms, cases, K) }
}

/// Reads the gain over its baseline from a version's metrics.
fn reported_gain(metrics: &Value) -> Result<MeanEstimate> {
    let mean = metric(metrics, "replay.ndcg@20")? - metric(metrics, "replay.baseline.ndcg@20")?;
    Ok(MeanEstimate::from_standard_error(mean, metric(metrics, "replay.standard_error")?))
}

fn metric(metrics: &Value, name: &str) -> Result<f64> {
    metrics[name].as_f64().with_context(|| format!("the job did not report the metric {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_test_period_is_28_days_and_validation_ends_where_it_begins() {
        // Each item is named after the day of its only event.
        let events = [0, 71, 72, 99, 100, 127, 128].map(|day| CorpusEvent::like(1, day, i64::from(day) * DAY_MS));
        let test = split_at_time(events.to_vec(), 100 * DAY_MS, false);
        assert_eq!(test.cases[0].known_items, [0, 71, 72, 99]);
        assert_eq!(test.cases[0].relevant_items, [100, 127].into());
        assert_eq!(test.events[3].time_ms, -DAY_MS);
        let validation = split_at_time(events.to_vec(), 100 * DAY_MS, true);
        assert_eq!(validation.cases[0].known_items, [0, 71]);
        assert_eq!(validation.cases[0].relevant_items, [72, 99].into());
        assert_eq!(validation.listed_items, [72, 99].into());
    }

    #[test]
    fn the_reported_gain_needs_all_three_metrics() {
        let mut metrics = json!({ "replay.ndcg@20": 0.09, "replay.baseline.ndcg@20": 0.07 });
        assert!(reported_gain(&metrics).unwrap_err().to_string().contains("replay.standard_error"));
        metrics["replay.standard_error"] = json!(0.005);
        assert_eq!(format!("{:+}", reported_gain(&metrics).unwrap()), "+0.0200 ±0.0098");
    }
}
