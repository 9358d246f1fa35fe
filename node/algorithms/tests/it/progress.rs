//! The progress reports of a job.
use crate::fixture::{
    TestDataset, TrainingFixture, blend_plan, phase, random_assignment, softmax_plan, stale_plan, trainable_algorithms,
};
use docent_algorithms::channels::gradient::GradientRequest;
use docent_train::{JobPlan, TrainRequest, TrainingDriver, TrainingProgress, WorkerAssignment, plan::TrainingPhase};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

#[tokio::test]
async fn a_job_reports_a_growing_share_and_an_estimate_while_it_is_still_loading() {
    // Node 1 loads its users at once, but its request is held until the driver has polled it again afterwards.
    let cluster = TrainingFixture::healthy(1, &TestDataset::planted(200, 60));
    let network = cluster.network.clone();
    let polls = Arc::new(watch::Sender::new(0u32));
    let cluster = cluster.with_gate(Box::new(move |node, request| {
        let request = request.clone();
        let polls = polls.clone();
        let network = network.clone();
        Box::pin(async move {
            match request {
                TrainRequest::GetProgress => polls.send_modify(|count| *count += 1),
                TrainRequest::Load(key) if key.run == 0 => {
                    network.worker(node).handle(request).await.unwrap();
                    let polled = *polls.borrow();
                    polls.subscribe().wait_for(|count| *count >= polled + 2).await.unwrap();
                }
                _ => {}
            }
        })
    }));
    let reports = cluster.run_with_polling(blend_plan(random_assignment(1, 0))).await;

    let while_loading: Vec<_> = reports.iter().take_while(|report| report.phase == TrainingPhase::Load).collect();
    assert!(while_loading.len() >= 2, "only the end of the phase was reported: {while_loading:?}");
    assert!(reports[0].step == 1 && reports[0].share > 0.0 && reports[0].share < 0.2, "{:?}", reports[0]);
    assert!(reports.iter().all(|report| report.remaining_seconds.is_some()));
    assert!(reports.is_sorted_by(|earlier, later| earlier.share <= later.share && earlier.step <= later.step));
    let last = reports.last().unwrap();
    assert_eq!((last.share, last.remaining_seconds, last.step), (1.0, Some(0.0), last.steps));
}

/// Trains `plan`, and returns the progress reports from before the end of its first epoch.
/// The clock advances by `step_s` seconds in each gradient step, and otherwise stands still.
async fn reports_within_first_epoch(plan: fn(WorkerAssignment) -> JobPlan, step_s: u64) -> Vec<TrainingProgress> {
    let now_s = Arc::new(AtomicU64::new(0));
    let advanced_s = now_s.clone();
    let cluster = TrainingFixture::healthy(1, &TestDataset::planted(400, 60)).with_gate(Box::new(move |_, request| {
        if let Some(GradientRequest::ComputeGradients { .. }) = phase(request) {
            advanced_s.fetch_add(step_s, Ordering::Relaxed);
        }
        Box::pin(tokio::task::yield_now())
    }));
    let clock = Arc::new(move || Duration::from_secs(now_s.load(Ordering::Relaxed)));
    let driver = TrainingDriver::new(trainable_algorithms(), clock).with_progress_polling(Duration::from_secs(1));
    let reports = Mutex::new(Vec::new());
    let record = |report| reports.lock().unwrap().push(report);
    driver.run(plan(random_assignment(1, 0)), cluster.network.clone(), record, CancellationToken::new()).await.unwrap();
    let mut reports: Vec<TrainingProgress> = reports.into_inner().unwrap();
    reports.retain(|report| report.phase == TrainingPhase::Epoch && report.epoch == 0);
    reports
}

#[tokio::test]
async fn a_long_epoch_reports_its_progress_and_a_short_one_does_not() {
    for plan in [softmax_plan, stale_plan] {
        let reports = reports_within_first_epoch(plan, 60).await;
        assert!(reports.len() >= 2, "{reports:?}");
        assert!(reports.is_sorted_by(|earlier, later| earlier.share < later.share), "{reports:?}");
        assert!(reports_within_first_epoch(plan, 0).await.is_empty());
    }
}
