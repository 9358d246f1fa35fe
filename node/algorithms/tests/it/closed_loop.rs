//! Training and the promotion check when users click only on what they are shown.
use crate::fixture::{CLUSTERS, TestDataset, TrainingFixture, hybrid_plan, random_assignment, slot, with_settings};
use crate::hashes;
use docent_algorithms::composite::CompositeRequest;
use docent_algorithms::ranker::ModelRanker;
use docent_model::ranker::{LinearRanker, VisitRankers};
use docent_train::input::HistoryLike;
use docent_train::message::AlgorithmMessage;
use docent_train::{
    AnonymousHistory, HoldoutStrategy, JobPlan, JobResult, LiveBaseline, LiveRecommender, TrainRequest,
    WorkerAssignment,
};
use docent_types::clicked_lists::{ClickedList, ListedItem};
use docent_types::collection::CollectionState;
use docent_types::metadata::{ModelActivation, ModelPart, ModelState, RegisteredModel};
use docent_types::quality::LIVE_COMPARISON_METRICS;
use docent_types::{Keyspace, SLOTS, SlotRange};
use std::sync::Arc;

const ITEMS: u32 = 240;
const EDITOR_DAYS: u64 = 3;
const NIGHTS: u64 = 10;
const SHUFFLED_JOB_EPOCH: u64 = 99;

/// Shows each user `proposed` items and then an editor's favourites, ten in all. Users mostly click on the items of
/// their own cluster, and less often further down.
fn play_day(data: &mut TestDataset, day: u64, proposed: &[Vec<Arc<str>>]) {
    for (number, user) in data.users.iter_mut().enumerate() {
        let random = |draw: u32| f64::from(slot(&format!("{day} {number} {draw}"))) / f64::from(SLOTS);
        let favourites = (100..200).map(|draw| (random(draw) * random(draw) * f64::from(ITEMS)) as u32);
        let favourites = favourites.map(|item| Arc::<str>::from(format!("item-{item}")));
        let mut list =
            ClickedList { time_ms: day as i64 * 86_400_000 + number as i64 * 60_000, ..ClickedList::default() };
        for item_id in proposed.get(number).into_iter().flatten().cloned().chain(favourites) {
            let position = list.items.len() as u32 + 1;
            if position > 10 {
                break;
            }
            if user.positives.iter().any(|like| like.0 == item_id)
                || list.items.iter().any(|item| item.item_id == item_id)
            {
                continue;
            }
            let cluster = item_id["item-".len()..].parse::<u32>().unwrap() % CLUSTERS;
            let appeal = if cluster == number as u32 % CLUSTERS { 0.5 } else { 0.02 };
            let is_clicked = random(position) < appeal / f64::from(position).sqrt();
            if is_clicked {
                user.positives.push((item_id.clone(), 1.0, list.time_ms + i64::from(position)));
            }
            list.items.push(ListedItem { item_id, position, is_clicked });
        }
        if list.items.iter().any(|item| item.is_clicked) {
            user.lists.insert(0, list);
        }
    }
}

fn editors_data() -> TestDataset {
    let mut data = Arc::unwrap_or_clone(TestDataset::planted(400, ITEMS));
    for user in &mut data.users {
        user.positives.clear();
    }
    for day in 0..EDITOR_DAYS {
        play_day(&mut data, day, &[]);
    }
    data
}

async fn recommend_to_all(cluster: &TrainingFixture, data: &TestDataset, version: u64, day: u64) -> Vec<Vec<Arc<str>>> {
    let mut lists = Vec::new();
    for user in &data.users {
        let mut history = AnonymousHistory { now_ms: day as i64 * 86_400_000, ..AnonymousHistory::default() };
        for (item_id, confidence, last_ts_ms) in user.positives.iter().cloned() {
            history.excluded.push(item_id.clone());
            history.likes.push(HistoryLike { item_id, confidence, last_ts_ms });
        }
        history.likes.sort_by(|a, b| a.item_id.cmp(&b.item_id));
        lists.push(cluster.served.top_items(1, version, history, 6).await.unwrap());
    }
    lists
}

/// Version n is trained on the dataset's state n.
fn nightly_plan(job_epoch: u64, metadata: &CollectionState) -> JobPlan {
    let mut plan = with_settings(hybrid_plan(WorkerAssignment::single_node(1)), "trees=0 time_context=false");
    plan.settings.evaluation.as_mut().unwrap().hold_out = HoldoutStrategy::Time(0.1);
    let live_baseline = metadata.live.map(|live| LiveBaseline {
        version: live.version,
        algorithm: "hybrid".into(),
        snapshot_positions: vec![live.version; 64],
        trained_until_ms: None,
        ratings: None,
    });
    JobPlan { job_epoch, live_baseline, ..plan }
}

fn staged(version: u64, outcome: &JobResult) -> RegisteredModel {
    let mut metrics = outcome.metrics.clone();
    metrics.extend(outcome.choices.to_metrics());
    if let Some(live) = outcome.comparison {
        let values = [live.version as f64, live.users, live.candidate_ndcg, live.baseline_ndcg, live.standard_error];
        metrics.extend(LIVE_COMPARISON_METRICS.map(str::to_owned).into_iter().zip(values));
    }
    let slots = SlotRange { first: 0, end: SLOTS };
    RegisteredModel {
        version,
        state: ModelState::Staged,
        job: version,
        settings: docent_types::training::TrainSettings::default(),
        requested_algorithm: None,
        schema_revision: 0,
        anonymity_threshold: 1,
        product_attribute: None,
        full_run_ms: 0,
        is_scheduled: false,
        text_encoder: None,
        snapshot_positions: Vec::new(),
        parts: Vec::new(),
        global: ModelPart { keyspace: Keyspace::Items, slots, hash: [0; 32], bytes: 0, holders: Vec::new() },
        metrics: metrics.into(),
        parent: None,
        created_ms: 0,
        staged: Default::default(),
        activate: true,
        error: None,
    }
}

/// Gives the job with [`SHUFFLED_JOB_EPOCH`] a ranker without weights, which orders items by a hash of their ids.
fn with_shuffled_job(cluster: TrainingFixture) -> TrainingFixture {
    let network = cluster.network.clone();
    let cold_start_lines = [[[0.0f32; 3]; 4]; 2];
    let terms = docent_scoring::TermParameters::default();
    let scorer = postcard::to_vec(&(VisitRankers::from(LinearRanker::default()), cold_start_lines, terms)).unwrap();
    let ranker = ModelRanker::Learned(postcard::from_bytes(&scorer).unwrap());
    cluster.with_gate(Box::new(move |node, request| {
        let network = network.clone();
        let replacement = match request {
            TrainRequest::Evaluate { key, .. } if key.job_epoch == SHUFFLED_JOB_EPOCH => {
                Some(CompositeRequest::SetRankers([ranker.clone(), ranker.clone()]).to_request(*key))
            }
            _ => None,
        };
        Box::pin(async move {
            if let Some(request) = replacement {
                network.worker(node).handle(request).await.unwrap();
            }
        })
    }))
}

#[tokio::test]
async fn nine_nightly_versions_in_ten_go_live_but_not_one_with_shuffled_scores() {
    let mut data = editors_data();
    let cluster = with_shuffled_job(TrainingFixture::healthy(1, &Arc::new(data.clone())));
    let mut metadata = CollectionState::default();
    let mut reasons = Vec::new();
    for version in 1..=NIGHTS {
        let outcome = cluster.run(nightly_plan(version, &metadata)).await.unwrap();
        let model = staged(version, &outcome);
        if let Some(reason) = metadata.held_back_reason(&model) {
            reasons.push(reason);
        } else {
            cluster.serve(version, "hybrid", &outcome, &data);
            metadata.models.insert(version, RegisteredModel { state: ModelState::Live, ..model });
            metadata.live = Some(ModelActivation { version, epoch: 1, previous: None, auto_activate_above: 0 });
        }
        let live = metadata.live.unwrap_or_else(|| panic!("the first version was held back: {reasons:?}"));
        let day = EDITOR_DAYS + version - 1;
        let proposed = recommend_to_all(&cluster, &data, live.version, day).await;
        play_day(&mut data, day, &proposed);
        cluster.states.push(&Arc::new(data.clone()));
    }
    assert!(reasons.len() <= 1, "{reasons:?}");

    let shuffled = staged(NIGHTS + 1, &cluster.run(nightly_plan(SHUFFLED_JOB_EPOCH, &metadata)).await.unwrap());
    let description = metadata.describe_comparison(&shuffled).unwrap();
    assert!(metadata.worse_than_live_reason(&shuffled).is_some(), "{description}");
    assert!(description.contains("100 % of the held-out likes came from Docent's own lists"), "{description}");
    assert!(shuffled.metrics["live_comparison.exposure.baseline_auc"] > 0.55, "{description}");
}

#[tokio::test]
async fn lists_of_items_that_appeared_after_the_cut_teach_the_ranker_on_any_number_of_nodes() {
    let mut data = Arc::unwrap_or_clone(TestDataset::planted(0, ITEMS + 10));
    data.users = editors_data().users;
    // The last day is held out entirely, and shows nothing but ten new items.
    let new_items = Vec::from_iter((ITEMS..ITEMS + 10).map(|item| Arc::<str>::from(format!("item-{item}"))));
    play_day(&mut data, EDITOR_DAYS, &vec![new_items; 400]);
    for user in &mut data.users {
        user.lists.retain(|list| list.time_ms >= EDITOR_DAYS as i64 * 86_400_000);
    }
    let data = Arc::new(data);
    let mut plan = nightly_plan(1, &CollectionState::default());
    plan.settings.evaluation.as_mut().unwrap().hold_out = HoldoutStrategy::Time(0.35);

    let one = TrainingFixture::healthy(1, &data).run(plan.clone()).await.unwrap();
    assert!(one.metrics["ranker.stored_recommendations"] > 50.0, "{:?}", one.metrics);
    let plan = JobPlan { assignment: random_assignment(3, 1), ..plan };
    let many = TrainingFixture::healthy(3, &data).run(plan).await.unwrap();
    assert_eq!((hashes(&one), &one.metrics), (hashes(&many), &many.metrics));
}
