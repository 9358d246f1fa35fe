//! The live version measured beside a job's model.
use crate::{
    fixture::{PLANS, TestDataset, TrainingFixture, blend_plan, changed, hosts, hybrid_plan, plan},
    hashes, measured,
};
use docent_train::{
    JobPlan, JobResult, JobSettings, LiveBaseline, LiveComparison, PartRef, PublishedPart, WorkerAssignment,
};
use std::sync::Arc;

/// Trains a version on `then`, and after that another on `now`, beside the first.
async fn both(
    nodes: u64,
    [then, now]: [&Arc<TestDataset>; 2],
    [first, second]: [JobPlan; 2],
) -> (TrainingFixture, JobResult) {
    let cluster = TrainingFixture::healthy(nodes, then);
    let family = first.settings.algorithm.name.clone();
    let live = cluster.run(JobPlan { job_epoch: 1, ..first }).await.unwrap();
    cluster.parts.lock().unwrap().insert(live.parts[64].blake3, live.global.to_vec());
    cluster.states.push(now);
    let part = |part: &PublishedPart| PartRef { blake3: part.blake3, bytes: part.bytes, holders: vec![part.node] };
    let incumbent = LiveBaseline {
        version: 3,
        algorithm: family,
        global: part(&live.parts[64]),
        parts: live.parts[..64].iter().map(part).collect(),
        snapshot_positions: vec![1; 64],
    };
    let outcome = cluster.run(JobPlan { job_epoch: 2, live_baseline: Some(incumbent), ..second }).await.unwrap();
    (cluster, outcome)
}

fn by(plan: fn(WorkerAssignment) -> JobPlan, hosts: WorkerAssignment) -> JobPlan {
    let plan = plan(hosts);
    // A blend has its own split.
    if plan.settings.evaluation.is_some() { plan } else { measured(plan, true) }
}

/// F1: figures of a pilot's day are higher than any of a grown catalogue.
#[tokio::test]
async fn a_pilot_is_behind_the_model_of_a_catalogue_that_grew_tenfold_whatever_the_family_and_the_hosts() {
    let now = TestDataset::planted(400, 120);
    let pilot = now.before(400, 12);
    // One of each way to a user's vector, and none.
    for plan in [PLANS[0], PLANS[2], PLANS[5], PLANS[6], PLANS[9], blend_plan, hybrid_plan] {
        let single = || WorkerAssignment::single_node(1);
        let (_, one) = both(1, [&pilot, &now], [plan(single()), by(plan, single())]).await;
        let comparison = one.comparison.unwrap();
        let LiveComparison { version, users, candidate_ndcg: ours, baseline_ndcg: theirs, standard_error: error } =
            comparison;
        assert!(version == 3 && users > 100.0 && ours > theirs + 5.0 * error, "{comparison:?}");
        let (_, many) = both(3, [&pilot, &now], [plan(hosts(3, 1)), by(plan, hosts(3, 1))]).await;
        assert_eq!((hashes(&one), one.comparison), (hashes(&many), many.comparison));
    }
}

#[tokio::test]
async fn a_version_is_no_worse_than_itself_on_what_came_since_and_a_poor_one_is() {
    let now = TestDataset::planted(400, 120);
    let then = now.before(400, 120);
    for family in [PLANS[0], PLANS[2], PLANS[4]] {
        let single = || WorkerAssignment::single_node(1);
        let (_, again) = both(1, [&then, &now], [family(single()), by(family, single())]).await;
        let LiveComparison { candidate_ndcg: ours, baseline_ndcg: theirs, standard_error: error, .. } =
            again.comparison.unwrap();
        assert!((ours - theirs).abs() < 3.0 * error + 0.02, "{:?}", again.comparison);
    }
    let poor = changed(measured(plan(WorkerAssignment::single_node(1)), true), "dim=1 epochs=1");
    let (_, outcome) = both(1, [&then, &now], [plan(WorkerAssignment::single_node(1)), poor]).await;
    let LiveComparison { candidate_ndcg: ours, baseline_ndcg: theirs, standard_error: error, .. } =
        outcome.comparison.unwrap();
    assert!(theirs - ours > 2.0 * error, "{:?}", outcome.comparison);
}

#[tokio::test]
async fn nothing_is_compared_where_nothing_came_since_and_a_live_version_that_is_gone_fails_no_job() {
    let now = TestDataset::planted(200, 60);
    let single = || WorkerAssignment::single_node(1);
    let (cluster, same) = both(1, [&now, &now], [plan(single()), measured(plan(single()), true)]).await;
    assert_eq!((same.comparison, same.reports.len()), (None, 2));
    let gone = PartRef { blake3: [9; 32], bytes: 1, holders: vec![1] };
    let incumbent = LiveBaseline {
        version: 3,
        algorithm: "ials".into(),
        global: gone.clone(),
        parts: vec![gone; 64],
        snapshot_positions: vec![0; 64],
    };
    let plan = JobPlan { job_epoch: 3, live_baseline: Some(incumbent), ..measured(plan(single()), true) };
    let outcome = cluster.run(plan).await.unwrap();
    assert_eq!((outcome.comparison, &outcome.reports), (None, &same.reports));
}

/// F4: figures of nobody are no figures.
#[tokio::test]
async fn a_job_in_which_nobody_has_enough_positives_to_hold_any_out_has_no_figures() {
    let data = TestDataset::planted(200, 60);
    let mut plan = measured(plan(WorkerAssignment::single_node(1)), true);
    plan.settings.evaluation.as_mut().unwrap().hold_out = docent_train::HoldoutStrategy::Newest(0.001);
    let outcome = TrainingFixture::healthy(1, &data).run(plan).await.unwrap();
    assert_eq!((outcome.reports, outcome.parts.len()), (Vec::new(), 65));
}

/// D3: a graph filter's work grows with the square of the longest history.
#[tokio::test]
async fn of_a_user_with_too_many_items_the_newest_count_on_any_hosts_and_it_is_told() {
    let data = TestDataset::planted(400, 120);
    for family in [PLANS[0], PLANS[2], PLANS[4]] {
        let short = |hosts: WorkerAssignment| {
            let plan = family(hosts);
            JobPlan { settings: JobSettings { history_max: 6, ..plan.settings }, ..plan }
        };
        let one = TrainingFixture::healthy(1, &data).run(short(WorkerAssignment::single_node(1))).await.unwrap();
        let many = TrainingFixture::healthy(3, &data).run(short(hosts(3, 1))).await.unwrap();
        assert_eq!((hashes(&one), one.counts), (hashes(&many), many.counts));
        let whole = TrainingFixture::healthy(1, &data).run(family(WorkerAssignment::single_node(1))).await.unwrap();
        assert_eq!(one.counts.positives + one.counts.truncated_positives, whole.counts.positives);
        assert!(one.counts.truncated_users > 100 && whole.counts.truncated_users == 0);
    }
}

#[tokio::test]
async fn a_live_version_that_reads_the_order_gets_it_beside_a_job_that_does_not() {
    let now = TestDataset::planted(400, 120);
    let single = || WorkerAssignment::single_node(1);
    let (_, outcome) = both(1, [&now.before(400, 120), &now], [PLANS[9](single()), by(plan, single())]).await;
    assert!(outcome.comparison.unwrap().baseline_ndcg > 0.1, "{:?}", outcome.comparison);
}
