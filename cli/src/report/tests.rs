//! Tests that the report's curves are correct, and that its page is self-contained and escapes the cluster's text.

use super::*;
use docent_types::training::{RawSettings, SettingValue};

fn step(phase: &str, epoch: u32, seconds: f64, loss: Option<f64>) -> v1::ProgressSample {
    let bytes = (seconds * 1e6) as u64;
    let progress =
        v1::JobProgress { phase: phase.into(), epoch, epochs: 4, loss, seconds, bytes, ..Default::default() };
    v1::ProgressSample { progress: Some(progress), waited_seconds: seconds / 2.0, workers: 2 }
}

fn history() -> Vec<v1::ProgressSample> {
    let mut history = vec![step("load", 0, 1.0, None), step("shuffle", 0, 2.0, None)];
    // The sample of the second epoch was dropped.
    history.extend(
        [(1, 4.0), (3, 6.0), (4, 7.0)]
            .map(|(epoch, seconds)| step("train_for_evaluation", epoch, seconds, Some(1.0 / seconds))),
    );
    history.push(step("evaluate", 4, 9.0, Some(1.0)));
    history.extend([(1, 10.0), (2, 11.0)].map(|(epoch, seconds)| step("train", epoch, seconds, Some(0.5 / seconds))));
    history
}

#[test]
fn curves_average_over_the_epochs_between_two_samples() {
    let charts = progress_history::build_charts(&history(), Some(1_000.0));
    let titles: Vec<&str> = charts.iter().map(|chart| chart.title).collect();
    assert_eq!(
        titles,
        ["Objective", "Time per epoch", "Throughput", "Exchanged between nodes", "Waiting for the slowest worker"]
    );
    let curve = |chart: usize, name: &str| -> Vec<(f64, f64)> {
        let found = charts[chart].curves.iter().find(|curve| curve.name == name);
        found.map(|curve| curve.points.clone()).unwrap_or_default()
    };
    assert_eq!(curve(1, "train_for_evaluation"), [(1.0, 2.0), (3.0, 1.0), (4.0, 1.0)]);
    assert_eq!(curve(2, "train_for_evaluation"), [(1.0, 500.0), (3.0, 1_000.0), (4.0, 1_000.0)]);
    assert_eq!(curve(1, "train"), [(1.0, 1.0), (2.0, 1.0)]);
    assert!(curve(0, "evaluate").is_empty() && curve(1, "evaluate").is_empty(), "no pass");
    assert_eq!(curve(0, "train"), [(1.0, 0.05), (2.0, 0.5 / 11.0)]);
    // Two workers together wait for half a second in every second.
    assert!(curve(4, "waiting").iter().all(|point| (point.1 - 25.0).abs() < 1e-9));
    assert!((curve(3, "bytes")[0].1 - 1e6 / 1_048_576.0).abs() < 1e-9);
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
    assert!(page.contains("Training job 7: succeeded") && page.contains("3, live"));
    assert!(page.contains("0.0900 to 0.1100") && page.contains("&lt;script&gt;") && !page.contains("<script"));
    assert!(
        !page.contains("http://")
            || page.matches("http://").count() == page.matches("http://www.w3.org/2000/svg").count()
    );
}

#[test]
fn a_job_without_a_history_has_a_page_without_charts() {
    let page = render_page(&v1::Job { id: 1, state: "failed".into(), ..v1::Job::default() }, None).unwrap();
    assert!(page.contains("is not kept") && !page.contains("<svg"));
}

#[test]
fn non_finite_values_do_not_break_a_chart() {
    let strange = [f64::NAN, f64::INFINITY, -1.0].map(|loss| step("train", 1, loss, Some(loss)));
    let same = [step("train", 1, 0.0, Some(2.0)), step("train", 2, 0.0, Some(2.0))];
    let job = v1::Job { progress_history: strange.into_iter().chain(same).collect(), ..v1::Job::default() };
    assert!(render_page(&job, None).is_ok());
}
