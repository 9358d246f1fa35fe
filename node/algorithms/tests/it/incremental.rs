//! Incremental jobs, which update their parent version with what has changed.
use crate::{
    fixture::{
        TestDataset, TrainingFixture, as_parent, blend_plan, hybrid_plan, phase, random_assignment, with_checkpoints,
        with_settings,
    },
    hashes,
};
use docent_algorithms::channels::{graph::GraphRequest, ials::IalsRequest};
use docent_algorithms::composite::CompositeGlobal;
use docent_algorithms::part::{CompositePart, GlobalPart, NeighbourPart};
use docent_placement::hash::fingerprint;
use docent_train::{HoldoutStrategy, JobPlan, JobResult, LiveBaseline, TrainError, TrainRequest, WorkerAssignment};
use std::collections::BTreeMap;
use std::sync::Arc;

type Plan = fn(WorkerAssignment) -> JobPlan;

/// A hybrid that is quick to fit.
fn linear_hybrid_plan(assignment: WorkerAssignment) -> JobPlan {
    with_settings(hybrid_plan(assignment), "trees=0")
}

/// Returns the data before one user in `step` liked their newest item.
fn before_newest_likes(data: &TestDataset, step: usize) -> Arc<TestDataset> {
    let mut earlier = data.clone();
    for user in earlier.users.iter_mut().step_by(step) {
        user.positives.sort_by_key(|(_, _, time)| *time);
        user.positives.pop();
    }
    Arc::new(earlier)
}

/// Turns a plan into job number `job`, which continues from `parent`. That was trained on state number `position`.
pub(crate) fn continuing(plan: JobPlan, job: u64, parent: &JobResult, position: u64) -> JobPlan {
    let mut plan = with_settings(plan, "incremental=true");
    let evaluation = plan.settings.evaluation.as_mut().unwrap();
    evaluation.hold_out = HoldoutStrategy::SinceParent;
    evaluation.retrain = false;
    JobPlan { job, parent: Some(as_parent(parent, position)), ..plan }
}

/// Runs a job and stores its global part, as the driver's node would.
pub(crate) async fn train(cluster: &TrainingFixture, plan: JobPlan) -> JobResult {
    let outcome = cluster.run(plan).await.unwrap();
    cluster.parts.lock().unwrap().insert(*blake3::hash(&outcome.global).as_bytes(), outcome.global.to_vec());
    outcome
}

fn single_node() -> WorkerAssignment {
    WorkerAssignment::single_node(1)
}

/// Returns the weights of a version's graph filter, by the fingerprints of source and target.
fn graph_edges(cluster: &TrainingFixture, outcome: &JobResult) -> BTreeMap<(u64, u64), f32> {
    let stored = cluster.parts.lock().unwrap();
    let mut edges = BTreeMap::new();
    for part in &outcome.parts[..64] {
        let channels = CompositePart::decode(&stored[&part.blake3].clone().into()).unwrap().channels;
        let part = NeighbourPart::decode(channels.get("graph").unwrap()).unwrap();
        for edge in &part.neighbours {
            edges.insert((edge.source, fingerprint(&part.items[edge.target_index as usize].id)), edge.weight);
        }
    }
    edges
}

#[tokio::test(start_paused = true)]
async fn an_incremental_version_has_the_same_bytes_on_any_workers_and_after_a_worker_died() {
    let data = TestDataset::planted(200, 120).cyclic();
    let earlier = before_newest_likes(&data, 4);
    for plan in [linear_hybrid_plan as Plan, blend_plan] {
        let reference = TrainingFixture::healthy(1, &earlier);
        let parent = train(&reference, plan(single_node())).await;
        let files = reference.parts.lock().unwrap().clone();
        reference.states.push(&data);
        let expected = train(&reference, continuing(plan(single_node()), 6, &parent, 1)).await;
        assert!(expected.counts.held_out > 0 && expected.metrics["graph.recounted_items"] > 0.0);
        assert_ne!(hashes(&expected), hashes(&parent));
        let encoded_ranker =
            |outcome: &JobResult| postcard::to_vec(&CompositeGlobal::decode(&outcome.global).unwrap().ranker).unwrap();
        assert_eq!(encoded_ranker(&expected), encoded_ranker(&parent));

        let failure_points: [fn(&TrainRequest) -> bool; 3] = [
            |_| false,
            |request| matches!(phase(request), Some(GraphRequest::Count { round: 3, .. })),
            |request| matches!(phase(request), Some(IalsRequest::Step { .. })),
        ];
        for (index, is_failure_point) in failure_points.into_iter().enumerate() {
            let drops_response = move |node: u64, request: &TrainRequest| node == 3 && is_failure_point(request);
            let cluster = TrainingFixture::new(3, &earlier, Box::new(drops_response)).with_duplicate_requests();
            cluster.parts.lock().unwrap().extend(files.clone());
            cluster.states.push(&data);
            let attempt = |nodes| with_checkpoints(continuing(plan(random_assignment(nodes, 1)), 6, &parent, 1), nodes);
            let mut outcome = cluster.run(attempt(3)).await;
            if index > 0 {
                assert!(matches!(outcome, Err(TrainError::Peer { node: 3, .. })), "{outcome:?}");
                outcome = cluster.run(JobPlan { job_epoch: 2, ..attempt(2) }).await;
            }
            let outcome = outcome.unwrap();
            assert_eq!(hashes(&outcome), hashes(&expected), "failure point {index}");
            assert_eq!((&outcome.reports, &outcome.metrics), (&expected.reports, &expected.metrics));
        }
    }
}

#[tokio::test]
async fn few_sources_are_recounted_and_the_edges_stay_close_to_those_of_a_full_run() {
    let data = TestDataset::planted(600, 240);
    // About 1 % of the likes are new, one item has gone, and another is new.
    let mut earlier = TestDataset::clone(&before_newest_likes(&data, 14));
    for user in &mut earlier.users {
        for (item, ..) in user.positives.iter_mut().filter(|(item, ..)| &**item == "item-7") {
            *item = "discontinued".into();
        }
    }
    let plan = || with_settings(blend_plan(single_node()), "neighbours=100");
    let cluster = TrainingFixture::healthy(1, &Arc::new(earlier));
    let parent = train(&cluster, plan()).await;
    cluster.states.push(&data);
    // The parent is said to have seen the second state, so that no like is held out.
    let updated = train(&cluster, continuing(plan(), 6, &parent, 2)).await;
    let full = train(&cluster, JobPlan { job: 7, ..plan() }).await;
    assert_eq!(updated.counts, full.counts);
    let recounted = updated.metrics["graph.recounted_items"];
    assert!((1.0..24.0).contains(&recounted), "{recounted} of 240 items");
    assert!(updated.losses[0] < full.losses.last().unwrap() * 1.02, "{:?} {:?}", updated.losses, full.losses);

    let edges = graph_edges(&cluster, &updated);
    let expected = graph_edges(&cluster, &full);
    let gone = fingerprint("discontinued");
    assert!(graph_edges(&cluster, &parent).keys().any(|(source, _)| *source == gone));
    assert!(edges.keys().all(|(source, target)| *source != gone && *target != gone));
    assert!(edges.keys().any(|(source, _)| *source == fingerprint("item-7")));
    let error: f32 = expected.iter().map(|(key, weight)| (weight - edges.get(key).unwrap_or(&0.0)).abs()).sum();
    let total: f32 = expected.values().sum();
    assert!(error < 0.06 * total, "the weights differ by {error} of {total}");

    let again = train(&cluster, continuing(plan(), 8, &updated, 2)).await;
    assert_eq!(again.metrics["graph.recounted_items"], 0.0);
    for (key, weight) in graph_edges(&cluster, &again) {
        assert!((weight / edges[&key] - 1.0).abs() < 1e-5, "an update without changes moved a weight");
    }
}

#[tokio::test]
async fn small_changes_add_up_until_a_source_is_recounted() {
    let data = TestDataset::planted(1_200, 24);
    let first_users = |count: usize| {
        let mut state = TestDataset::clone(&data);
        state.users.truncate(count);
        Arc::new(state)
    };
    let cluster = TrainingFixture::healthy(1, &first_users(1_000));
    let mut version = train(&cluster, blend_plan(single_node())).await;
    let mut recounted = Vec::new();
    for (position, user_count) in (2..).zip([1_040, 1_080, 1_120, 1_160, 1_200]) {
        cluster.states.push(&first_users(user_count));
        version = train(&cluster, continuing(blend_plan(single_node()), 5 + position, &version, position)).await;
        recounted.push(version.metrics["graph.recounted_items"]);
    }
    assert!(recounted[0] == 0.0 && recounted.iter().sum::<f64>() >= 24.0, "{recounted:?}");
}

#[tokio::test]
async fn a_version_is_judged_only_on_likes_that_no_ancestor_saw_and_the_next_one_trains_on_them() {
    let data = TestDataset::planted(400, 120).cyclic();
    let earlier = before_newest_likes(&data, 2);
    let cluster = TrainingFixture::healthy(1, &earlier);
    let parent = train(&cluster, linear_hybrid_plan(single_node())).await;
    cluster.serve(1, "hybrid", &parent, &data);
    cluster.states.push(&data);

    let live = LiveBaseline {
        version: 1,
        algorithm: "hybrid".into(),
        snapshot_positions: vec![1; 64],
        trained_until_ms: None,
        ratings: None,
    };
    let plan = continuing(linear_hybrid_plan(single_node()), 6, &parent, 1);
    let child = train(&cluster, JobPlan { live_baseline: Some(live), ..plan }).await;
    // Each of 200 users has one new like, and about a quarter of them are sampled.
    let evaluated_users = child.baseline.unwrap().users;
    assert!((30.0..70.0).contains(&evaluated_users), "{evaluated_users}");
    assert_eq!(child.counts.held_out as f64, evaluated_users);
    assert_eq!(child.counts.positives + child.counts.held_out, parent.counts.positives + 200);
    // The comparison counts only likes that are newer than the live version. One item is taken down.
    let comparison = child.comparison.unwrap();
    assert!(comparison.users >= evaluated_users - 3.0, "{comparison:?}");
    assert!(comparison.candidate_ndcg > comparison.baseline_ndcg - 2.0 * comparison.standard_error, "{comparison:?}");
    assert!(comparison.candidate_ndcg > 2.0 * child.baseline.unwrap().ndcg, "{comparison:?} {:?}", child.baseline);

    let grandchild = train(&cluster, continuing(linear_hybrid_plan(single_node()), 7, &child, 2)).await;
    assert_eq!((grandchild.counts.positives, grandchild.counts.held_out), (parent.counts.positives + 200, 0));
    assert!(grandchild.reports.is_empty() && grandchild.baseline.is_none());
}

#[tokio::test]
async fn an_incremental_job_without_its_parent_fails() {
    let cluster = TrainingFixture::healthy(1, &TestDataset::planted(50, 30));
    let parent = train(&cluster, blend_plan(single_node())).await;
    let plan = continuing(blend_plan(single_node()), 6, &parent, 1);
    let unnamed = cluster.run(JobPlan { parent: None, ..plan.clone() }).await;
    assert!(matches!(unnamed, Err(TrainError::Invalid(_))), "{unnamed:?}");
    cluster.parts.lock().unwrap().clear();
    let lost = cluster.run(plan).await;
    assert!(matches!(&lost, Err(TrainError::Input(reason)) if reason.contains("no node has the part")), "{lost:?}");
}
