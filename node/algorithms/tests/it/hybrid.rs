//! The hybrid is deterministic, uses its fitted ranker only if that is significantly better, and has no
//! training-serving skew.
use crate::fixture::{
    TestDataset, TestUser, TrainingFixture, blob, device, hybrid_plan, phase, random_assignment, slot,
    train_on_one_node, with_settings,
};
use crate::hashes;
use docent_algorithms::composite::{CompositeBlob, CompositeRequest};
use docent_algorithms::presets::HYBRID;
use docent_algorithms::ranker::ReplayedUser;
use docent_feedback::Interaction;
use docent_feedback::popularity_counts::{BucketLayout, PERIOD_MS, period_number};
use docent_index::{IndexSettings, SearchEngineKind};
use docent_serving::algorithm::{
    LikeBucket, PartBytes, Retriever, ServableAlgorithm, ServingModel, ShardItems, UserFeedback,
};
use docent_train::algorithm::TrainableAlgorithm;
use docent_train::{
    HoldoutStrategy, JobPlan, JobResult, WorkerAssignment, WorkerTransport, message::SessionKey, plan::ItemSelection,
};
use docent_types::{ItemId, SlotRange, context::RequestContext, item::ItemState, query::FeatureContribution};
use futures::TryStreamExt;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

#[tokio::test]
async fn a_model_without_likes_loads_and_has_the_same_bytes_on_one_and_on_three_workers() {
    let data = TestDataset::planted(0, 240);
    let one = train_on_one_node(&data, hybrid_plan).await;
    HYBRID.load(&one.global).unwrap();
    assert!(one.metrics["vocabulary.terms"] > 0.0 && one.metrics.values().all(|value| value.is_finite()));
    let three = TrainingFixture::healthy(3, &data).run(hybrid_plan(random_assignment(3, 3))).await.unwrap();
    assert_eq!(hashes(&one), hashes(&three));
}

#[tokio::test]
async fn ranker_and_trees_have_the_same_bytes_on_one_and_on_three_workers() {
    let data = TestDataset::planted(1_500, 240).cyclic().with_shown_lists();
    let one = train_on_one_node(&data, time_split_plan).await;
    assert_eq!([one.metrics["ranker.enabled"], one.metrics["ranker.trees"]], [1.0, 40.0], "{:?}", one.metrics);
    assert!(
        one.metrics["ranker.stored_recommendations"] > 300.0 && one.metrics["ranker.position_bias"] < 0.3,
        "{:?}",
        one.metrics
    );
    assert_eq!(one.metrics["replay.common_cut"], 1.0);
    assert!(one.metrics["replay.best_sellers.ndcg@20"] > 0.0, "{:?}", one.metrics);
    assert!(one.metrics["replay.ndcg@20"] > 2.0 * one.metrics["replay.baseline.ndcg@20"], "{:?}", one.metrics);
    let positives: usize = data.users.iter().map(|user| user.positives.len()).sum();
    assert_eq!(one.counts.positives, positives as u64, "cold-start users are in the published model");
    // Node 3 fits the ranker and owns no items, and node 2 has no users.
    let assignment = WorkerAssignment { users: [3, 1].repeat(32), ..random_assignment(2, 1) };
    let many =
        TrainingFixture::healthy(3, &data).with_duplicate_requests().run(time_split_plan(assignment)).await.unwrap();
    assert_eq!((hashes(&one), &one.metrics, &one.reports), (hashes(&many), &many.metrics, &many.reports));
}

#[tokio::test]
async fn the_fit_of_similar_items_is_the_same_on_one_and_on_three_workers() {
    let mut data = Arc::unwrap_or_clone(TestDataset::planted(800, 120).cyclic());
    // Each user's likes become one visit.
    for (_, _, timestamp_ms) in data.users.iter_mut().flat_map(|user| &mut user.positives) {
        *timestamp_ms /= 1_000;
    }
    let data = Arc::new(data);
    let plan = |assignment: WorkerAssignment| with_settings(time_split_plan(assignment), "trees=0");
    let one = TrainingFixture::healthy(1, &data).run(plan(WorkerAssignment::single_node(1))).await.unwrap();
    assert!(one.metrics.contains_key("similar.fit.gain"), "{:?}", one.metrics);
    let three = TrainingFixture::healthy(3, &data).run(plan(random_assignment(3, 3))).await.unwrap();
    assert_eq!((hashes(&one), &one.metrics), (hashes(&three), &three.metrics));
}

#[tokio::test]
async fn a_front_page_is_recognized_on_any_number_of_workers_once_the_upgrade_is_finalized() {
    let mut data = Arc::unwrap_or_clone(TestDataset::planted(300, 120));
    // The items of a day are its front page, of which each visitor reads three.
    for (number, user) in (0_i64..).zip(&mut data.users) {
        let mut page = Vec::from_iter((0..6).map(|place| format!("item-{}", number / 15 * 6 + place)));
        page.sort_by_key(|item| slot(&format!("{number} {item}")));
        let times_ms = (0..3).map(|step| (96 * number + step) * 60_000);
        user.positives = page.into_iter().zip(times_ms).map(|(item, time_ms)| (item.into(), 1.0, time_ms)).collect();
    }
    let data = Arc::new(data);
    let plan = |assignment: WorkerAssignment| with_settings(hybrid_plan(assignment), "trees=0");
    let is_discounted = |outcome: &JobResult| outcome.global.windows(7).any(|bytes| bytes == b"chance.");

    let one = TrainingFixture::healthy(1, &data).run(plan(WorkerAssignment::single_node(1))).await.unwrap();
    assert!(one.metrics["similar.chance_share"] > 0.8 && is_discounted(&one), "{:?}", one.metrics);
    let three = TrainingFixture::healthy(3, &data).run(plan(random_assignment(3, 3))).await.unwrap();
    assert_eq!((hashes(&one), &one.metrics), (hashes(&three), &three.metrics));

    let before_upgrade = JobPlan { cluster_format: 35, ..plan(WorkerAssignment::single_node(1)) };
    assert!(!is_discounted(&TrainingFixture::healthy(1, &data).run(before_upgrade).await.unwrap()));
}

#[tokio::test]
async fn the_fitted_ranker_is_not_used_with_too_few_users() {
    let mut plan = hybrid_plan(random_assignment(2, 0));
    plan.settings.item_selection = ItemSelection { min_positives: 2, ..ItemSelection::default() };
    let outcome = TrainingFixture::healthy(2, &TestDataset::planted(25, 60).cyclic()).run(plan).await.unwrap();
    assert_eq!([outcome.metrics["ranker.enabled"], outcome.metrics["ranker.trees"]], [0.0, 0.0]);
}

/// Serving, on four shards, gets only the history before each replay point, so a feature that leaked the future would
/// differ.
#[tokio::test]
async fn training_saw_the_features_that_serving_gives_at_the_same_moment() {
    let data = TestDataset::planted(400, 120).cyclic().with_shown_lists();
    let (cluster, outcome, replayed) = train_and_capture_examples(&data).await;
    let model = HYBRID.load(&outcome.global).unwrap();
    let shards = [0, 1, 2, 3].map(|shard| build_shard_retriever(&*model, &cluster, &outcome, &data, shard));
    let mut served = Vec::new();
    for replay_point in 1..data.users.iter().map(|user| user.positives.len()).max().unwrap() {
        let users: Vec<&TestUser> = data.users.iter().filter(|user| replay_point < user.positives.len()).collect();
        count_likes_before(&shards, &data, users[0].positives[replay_point].2);
        for user in users {
            served.extend(
                [false, true].map(|has_context| served_features(&*model, &shards, user, replay_point, has_context)),
            );
        }
    }
    let mut examples = replayed.iter().flat_map(|user| &user.examples);
    assert!(examples.all(|example| example.hits[0].position == 4), "every like was in the fourth position");
    assert!(replayed.iter().flat_map(|user| &user.logged).count() > 150);
    let mut with_lists = replayed.iter().filter(|user| !user.logged.is_empty());
    assert!(with_lists.all(|user| user.examples.is_empty()), "a like from a list is no evidence against other items");
    let examples = replayed.iter().flat_map(ReplayedUser::all_examples);
    let training_features: Vec<_> =
        examples.map(|example| example.candidates.unpack()[example.hits[0].candidate as usize]).collect();
    assert!(training_features.len() > 1_000, "{} examples", training_features.len());
    // These are 0 in the examples, because only the fit of freshness reads them.
    let freshness = ["age", "content.vector", "content.strongest"];
    for values in &training_features {
        let is_equal = |features: &Vec<FeatureContribution>| {
            let mut pairs =
                features.iter().zip(values).filter(|(served, _)| !freshness.contains(&served.name.as_str()));
            pairs.all(|(served, trained)| (served.value - trained).abs() < 1e-5)
        };
        assert!(served.iter().any(is_equal), "serving never computes the training features {values:?}");
    }

    // No event has a location, is a purchase, a repeat or part of a longer visit, and there are too few for a sequence
    // model. No vectors are imported.
    let absent = ["proximity.request", "orders", "repeat", "visit.length", "sequence", "trend.surge", "imported"];
    // An explanation lists the priors after the features.
    for (index, feature) in served[0].iter().take(training_features[0].len()).enumerate() {
        let is_used = training_features.iter().any(|values| values[index] != 0.0);
        assert!(
            is_used || absent.iter().chain(&freshness).any(|prefix| feature.name.starts_with(prefix)),
            "{} is always 0",
            feature.name
        );
    }
}

/// Gives the shards the live counts of all likes before `time_ms`.
fn count_likes_before(shards: &[Box<dyn Retriever>], data: &TestDataset, time_ms: i64) {
    let mut by_item = BTreeMap::<&str, BTreeMap<i64, u64>>::new();
    let mut catalog = BTreeMap::new();
    for (id, _, liked_ms) in data.users.iter().flat_map(|user| &user.positives).filter(|like| like.2 < time_ms) {
        let bucket_ms = i64::from(BucketLayout::at(time_ms).bucket_start(period_number(*liked_ms))) * PERIOD_MS;
        *by_item.entry(id).or_default().entry(bucket_ms).or_default() += 1;
        *catalog.entry(bucket_ms).or_default() += 1;
    }
    let to_buckets = |counts: BTreeMap<i64, u64>| {
        Vec::from_iter(counts.into_iter().map(|(time_ms, likes)| LikeBucket { time_ms, likes }))
    };
    let items: Vec<_> = by_item.into_iter().map(|(id, counts)| (id, to_buckets(counts))).collect();
    let catalog = to_buckets(catalog);
    for shard in shards {
        shard.update_live_counts(&items, &catalog);
    }
}

/// Returns the hybrid's plan with a split by time.
fn time_split_plan(assignment: WorkerAssignment) -> JobPlan {
    let mut plan = hybrid_plan(assignment);
    plan.settings.evaluation.as_mut().unwrap().hold_out = HoldoutStrategy::Time(0.25);
    plan
}

/// Trains and publishes the evaluated model, and captures the examples just before the ranker worker pulls them.
async fn train_and_capture_examples(data: &Arc<TestDataset>) -> (TrainingFixture, JobResult, Vec<ReplayedUser>) {
    let cluster = TrainingFixture::healthy(1, data);
    let captured = Arc::new(Mutex::new(Vec::new()));
    let network = cluster.network.clone();
    let replayed = captured.clone();
    let cluster = cluster.with_gate(Box::new(move |node, request| {
        let network = network.clone();
        let captured = captured.clone();
        let virtual_workers = if matches!(phase(request), Some(CompositeRequest::FitRanker(_))) { 64 } else { 0 };
        Box::pin(async move {
            for virtual_worker in 0..virtual_workers {
                let request = blob(
                    SessionKey { job: 5, job_epoch: 1, restart: 0, run: HYBRID.model_count() - 1 },
                    CompositeBlob::Examples(virtual_worker),
                    0,
                );
                let pages: Vec<_> =
                    network.read(node, request, Duration::MAX).await.unwrap().pages.try_collect().await.unwrap();
                captured.lock().unwrap().extend(postcard::from_bytes::<Vec<ReplayedUser>>(&pages.concat()).unwrap());
            }
        })
    }));
    let mut plan = with_settings(time_split_plan(WorkerAssignment::single_node(1)), "trees=0");
    plan.settings.evaluation.as_mut().unwrap().retrain = false;
    let outcome = cluster.run(plan).await.unwrap();
    (cluster, outcome, std::mem::take(&mut *replayed.lock().unwrap()))
}

/// Builds the retriever of one of four item shards, as a serving node would.
fn build_shard_retriever(
    model: &dyn ServingModel,
    cluster: &TrainingFixture,
    outcome: &JobResult,
    data: &TestDataset,
    shard: u16,
) -> Box<dyn Retriever> {
    let slots = SlotRange { first: shard * 1_024, end: (shard + 1) * 1_024 };
    let stored = cluster.parts.lock().unwrap();
    let parts =
        outcome.parts[..64].iter().map(|part| PartBytes { name: String::new(), bytes: stored[&part.blake3].clone() });
    let items = &|visit: &mut dyn FnMut(&ItemState)| {
        let own = data.metadata().filter(|item| crate::slot(item.item_id.as_str()) / 1_024 == shard);
        own.for_each(|item| visit(&ItemState::new(item, false)));
        Ok(())
    };
    let settings = IndexSettings::default();
    let shard_items = ShardItems {
        slots: slots.into(),
        engine: SearchEngineKind::Exact,
        settings: &settings,
        scratch: None,
        disabled_scoring: &[],
        for_each_item: items,
    };
    model.build_retriever(parts.collect(), &shard_items).unwrap()
}

/// Returns the features that serving computes for a user's next like.
fn served_features(
    model: &dyn ServingModel,
    shards: &[Box<dyn Retriever>],
    user: &TestUser,
    replay_point: usize,
    has_context: bool,
) -> Vec<FeatureContribution> {
    let shard = |id: &str| &shards[usize::from(crate::slot(id) / 1_024)];
    let interaction = |(id, confidence, last_ms)| Interaction::new(ItemId::new(id).unwrap(), confidence, last_ms);
    let mut liked: Vec<Interaction> = user.positives[..replay_point].iter().cloned().map(interaction).collect();
    liked.sort_by(|a, b| a.item_id.cmp(&b.item_id));
    let feedback = UserFeedback { liked, attribute_features: user.attributes(), ..UserFeedback::default() };
    let row = |id: ItemId| {
        let mut payloads = shard(id.as_str()).item_payloads(&[id.as_str()], &model.row_payload_kind()).unwrap();
        Some((id, payloads.remove(0)?))
    };
    let rows = model.required_rows(&feedback).into_iter().filter_map(row).collect();
    let mut query = model.build_query(&feedback, &rows).unwrap();
    let (next, _, now_ms) = &user.positives[replay_point];
    // Empty values suppress the hour and weekday that would be derived from the clock.
    let context = if has_context { vec![("device", device(next))] } else { vec![("hour", ""), ("weekday", "")] };
    let context: RequestContext = context.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
    model.apply_context(&mut query, &context, *now_ms).unwrap();
    shard(next).feature_contributions(&query.unwrap(), next).unwrap()
}
