//! Tests that the report's curves are correct, and that its page is self-contained and escapes the cluster's text.

use super::progress_history::{ReportChart, build_charts};
use super::*;
use docent_types::training::{RawSettings, SettingValue};

fn sample(phase: &str, epoch: u32, seconds: f64, loss: Option<f64>) -> v1::ProgressSample {
    let bytes = (seconds * 1e6) as u64;
    let progress =
        v1::JobProgress { phase: phase.into(), epoch, epochs: 4, loss, seconds, bytes, ..Default::default() };
    v1::ProgressSample { progress: Some(progress), waited_seconds: seconds / 2.0, workers: 2 }
}

fn history() -> Vec<v1::ProgressSample> {
    let mut history = vec![sample("load", 0, 1.0, None), sample("shuffle", 0, 2.0, None)];
    // The sample of the second epoch was dropped.
    history.extend(
        [(1, 4.0), (3, 6.0), (4, 7.0)]
            .map(|(epoch, seconds)| sample("train_for_evaluation", epoch, seconds, Some(1.0 / seconds))),
    );
    history.push(sample("evaluate", 4, 9.0, Some(1.0)));
    history.extend([(1, 10.0), (2, 11.0)].map(|(epoch, seconds)| sample("train", epoch, seconds, Some(0.5 / seconds))));
    history
}

/// Returns the points of a curve, which are empty if the chart has no curve of that name.
fn curve_points(charts: &[ReportChart], chart_title: &str, curve_name: &str) -> Vec<(f64, f64)> {
    let chart = charts.iter().find(|chart| chart.title == chart_title).unwrap();
    let curve = chart.curves.iter().find(|curve| curve.name == curve_name);
    curve.map(|curve| curve.points.clone()).unwrap_or_default()
}

#[test]
fn curves_average_over_the_epochs_between_two_samples() {
    let charts = build_charts(&history(), Some(1_000.0));
    let titles: Vec<&str> = charts.iter().map(|chart| chart.title).collect();
    assert_eq!(
        titles,
        ["Objective", "Time per epoch", "Throughput", "Exchanged between nodes", "Waiting for the slowest worker"]
    );
    assert_eq!(curve_points(&charts, "Time per epoch", "train_for_evaluation"), [(1.0, 2.0), (3.0, 1.0), (4.0, 1.0)]);
    assert_eq!(
        curve_points(&charts, "Throughput", "train_for_evaluation"),
        [(1.0, 500.0), (3.0, 1_000.0), (4.0, 1_000.0)]
    );
    assert_eq!(curve_points(&charts, "Time per epoch", "train"), [(1.0, 1.0), (2.0, 1.0)]);
    assert_eq!(curve_points(&charts, "Objective", "train"), [(1.0, 0.05), (2.0, 0.5 / 11.0)]);
}

#[test]
fn a_phase_without_epochs_has_no_curve() {
    let charts = build_charts(&history(), Some(1_000.0));
    assert!(curve_points(&charts, "Objective", "evaluate").is_empty());
    assert!(curve_points(&charts, "Time per epoch", "evaluate").is_empty());
}

#[test]
fn waiting_is_shown_in_percent_and_traffic_in_mebibytes() {
    let charts = build_charts(&history(), Some(1_000.0));
    // Two workers together wait for half a second in every second.
    for (_, percent) in curve_points(&charts, "Waiting for the slowest worker", "waiting") {
        assert!((percent - 25.0).abs() < 1e-9, "{percent}");
    }
    let (_, first_mib) = curve_points(&charts, "Exchanged between nodes", "bytes")[0];
    assert!((first_mib - 1e6 / 1_048_576.0).abs() < 1e-9, "{first_mib}");
}

#[test]
fn a_page_has_all_charts_and_escapes_text_from_the_cluster() {
    let job = v1::Job {
        id: 7,
        state: "succeeded".into(),
        settings: Some(RawSettings::default().with("algorithm", SettingValue::Text("ials".into())).into()),
        error: "<script>alert(1)</script>".into(),
        progress_history: history(),
        version: 3,
        ..v1::Job::default()
    };
    let metrics = [("positives", 1_000.0), ("ndcg@20", 0.1), ("ndcg@20.low", 0.09), ("ndcg@20.high", 0.11)];
    let metrics = metrics.map(|(name, value)| (name.to_owned(), value)).into_iter().collect();
    let model = v1::Model { version: 3, state: "live".into(), metrics, ..v1::Model::default() };
    let page = render_page(&job, Some(&model)).unwrap();
    assert_eq!(page.matches("<svg ").count(), 5);
    assert!(page.contains("Training job 7: succeeded"));
    assert!(page.contains("3, live"));
    assert!(page.contains("0.0900 to 0.1100"));
    assert!(page.contains("&lt;script&gt;"));
    assert!(!page.contains("<script"));
    assert_eq!(
        page.matches("http://").count(),
        page.matches("http://www.w3.org/2000/svg").count(),
        "the only URL in the page must be the SVG namespace"
    );
}

#[test]
fn a_job_without_a_history_has_a_page_without_charts() {
    let page = render_page(&v1::Job { id: 1, state: "failed".into(), ..v1::Job::default() }, None).unwrap();
    assert!(page.contains("is not kept"));
    assert!(!page.contains("<svg"));
}

#[test]
fn non_finite_values_do_not_break_a_chart() {
    let invalid_samples = [f64::NAN, f64::INFINITY, -1.0].map(|loss| sample("train", 1, loss, Some(loss)));
    let equal_samples = [sample("train", 1, 0.0, Some(2.0)), sample("train", 2, 0.0, Some(2.0))];
    let job =
        v1::Job { progress_history: invalid_samples.into_iter().chain(equal_samples).collect(), ..v1::Job::default() };
    assert!(render_page(&job, None).is_ok());
}
