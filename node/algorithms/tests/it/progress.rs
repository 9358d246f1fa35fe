//! The progress reports of a job.
use crate::fixture::{TestDataset, TrainingFixture, blend_plan, random_assignment};
use docent_train::{TrainRequest, plan::TrainingPhase};
use std::sync::Arc;
use tokio::sync::watch;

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
