//! Tests that models outlive the code that wrote them, with presets that have one more channel and one more feature.
use crate::fixture::{TestDataset, TrainingFixture, blend_plan, hybrid_plan, with_settings};
use bytes::Bytes;
use docent_algorithms::channels::transitions::TransitionsChannel;
use docent_algorithms::channels::{
    CandidateList, CandidateRequest, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch, ChannelTrainer,
    CompositeQuery,
};
use docent_algorithms::composite::CompositePreset;
use docent_algorithms::items::IndexedItems;
use docent_algorithms::part::{CompositePart, PartFormatError};
use docent_algorithms::presets::{BLEND, HYBRID};
use docent_algorithms::ranker::features::ExtraFeature;
use docent_feedback::Interaction;
use docent_index::{IndexSettings, SearchEngineKind};
use docent_serving::algorithm::{PartBytes, RetrievalRequest, RowsByItem, ServableAlgorithm, ShardItems, UserFeedback};
use docent_train::{JobPlan, JobResult, WorkerAssignment};
use docent_types::item::ItemState;
use docent_types::{ErrorKind, ItemId, Result, SLOTS, SlotRange};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

/// A trained channel that changes every score of a model that uses it.
#[derive(Debug)]
struct AddedChannel;

impl Channel for AddedChannel {
    fn name(&self) -> &'static str {
        "added_channel"
    }

    fn trainer(&self) -> Option<&dyn ChannelTrainer> {
        Some(&TransitionsChannel)
    }

    fn build_index(&self, _: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        Ok(Box::new(AddedChannel))
    }
}

impl ChannelIndex for AddedChannel {
    fn search<'a>(&'a self, _: &'a CompositeQuery, _: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        Box::new(AddedChannel)
    }
}

impl ChannelSearch for AddedChannel {
    fn propose(&self, _: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        Ok(Vec::new())
    }

    fn score(&self, _: u32, scores: &mut ChannelScores) {
        scores.graph += 1.0;
    }
}

/// It moves the window features to other positions of the feature vector.
const ADDED_FEATURE: ExtraFeature = ExtraFeature { name: "added_feature", value: |input| 5.0 * input.scores.cosine };

/// Adds a feature to a preset, and a channel at `position`.
fn extend(preset: CompositePreset, position: usize) -> CompositePreset {
    let mut channels = preset.channels.to_vec();
    channels.insert(position, &AddedChannel);
    CompositePreset { channels: channels.leak(), extra_features: &[ADDED_FEATURE], ..preset }
}

/// The hybrid of a later release. The training fixture knows it beside the real algorithms.
pub(crate) static EXTENDED_HYBRID: LazyLock<CompositePreset> =
    LazyLock::new(|| CompositePreset { name: "extended", ..extend(HYBRID, 1) });

/// Returns the items and the scores that `preset` serves from a trained model, for a user with three likes.
pub(crate) fn served_list(
    preset: &CompositePreset,
    cluster: &TrainingFixture,
    trained: &JobResult,
) -> Vec<(String, f32)> {
    let model = preset.load(&trained.global).unwrap();
    let stored = cluster.parts.lock().unwrap();
    let parts = trained.parts[..64].iter().map(|part| stored[&part.blake3].clone());
    let parts = parts.map(|bytes| PartBytes { name: String::new(), bytes }).collect();
    let shard = ShardItems {
        slots: SlotRange { first: 0, end: SLOTS }.into(),
        engine: SearchEngineKind::Exact,
        settings: &IndexSettings::default(),
        scratch: None,
        disabled_scoring: &[],
        for_each_item: &visit_items,
    };
    let index = model.build_retriever(parts, &shard).unwrap();

    let liked = ["item-0", "item-1", "item-2"].map(|id| Interaction::new(ItemId::new(id).unwrap(), 1.0, 0));
    let feedback = UserFeedback { liked: liked.into(), ..UserFeedback::default() };
    let mut rows = RowsByItem::new();
    for id in model.required_rows(&feedback) {
        let row = index.item_payloads(&[id.as_str()], &model.row_payload_kind()).unwrap().remove(0);
        rows.extend(row.map(|row| (id, row)));
    }
    let query = model.build_offline_query(&feedback, &rows, 60_000).unwrap().unwrap();
    let request = RetrievalRequest {
        query: &query,
        exclude: &[],
        seen_fingerprints: &[],
        allowed_items: None,
        sufficient_score: None,
    };
    let hits = index.search(&[request], 20).remove(0).unwrap();
    hits.iter().map(|hit| (hit.id.to_string(), hit.score)).collect()
}

#[tokio::test]
async fn a_model_gives_the_same_list_after_a_channel_and_a_feature_were_added() {
    for (preset, plan) in [(HYBRID, small_plan()), (BLEND, blend_plan(WorkerAssignment::single_node(1)))] {
        let cluster = small_cluster();
        let trained = cluster.run(plan).await.unwrap();
        let expected = served_list(&preset, &cluster, &trained);
        assert!(!expected.is_empty());
        for position in [0, 1, preset.channels.len()] {
            let served = served_list(&extend(preset, position), &cluster, &trained);
            assert_eq!(served, expected, "{preset:?} with a channel at {position}");
        }
    }
}

fn small_dataset() -> Arc<TestDataset> {
    TestDataset::planted(25, 60).cyclic()
}

fn visit_items(visit: &mut dyn FnMut(&ItemState)) -> Result<()> {
    for item in small_dataset().metadata() {
        visit(&ItemState::new(item, false));
    }
    Ok(())
}

fn small_plan() -> JobPlan {
    with_settings(hybrid_plan(WorkerAssignment::single_node(1)), "trees=0 replay_points=64")
}

fn small_cluster() -> TrainingFixture {
    let cluster = TrainingFixture::healthy(1, &small_dataset());
    // The added feature takes the place of a window feature.
    cluster.states.omitted_window_features.store(1, Ordering::Relaxed);
    cluster
}

async fn train_extended() -> JobResult {
    let mut plan = small_plan();
    plan.settings.algorithm.name = EXTENDED_HYBRID.name.to_owned();
    small_cluster().run(plan).await.unwrap()
}

#[tokio::test]
async fn a_model_with_an_unknown_channel_or_feature_is_refused_with_its_name() {
    let global = train_extended().await.global;
    EXTENDED_HYBRID.load(&global).unwrap();
    let without_channel = CompositePreset { channels: HYBRID.channels, ..*EXTENDED_HYBRID };
    let without_feature = CompositePreset { extra_features: &[], ..*EXTENDED_HYBRID };
    for (preset, name) in [(without_channel, "added_channel"), (without_feature, "added_feature")] {
        let error = preset.load(&global).unwrap_err();
        assert!(error.kind == ErrorKind::Unsupported && error.message.contains(name), "{error}");
    }
}

#[test]
fn a_model_of_release_0_1_0_is_refused() {
    let global_header = b"DOCM\x01\x01\x08\x00";
    let error = HYBRID.load(global_header).unwrap_err();
    assert!(error.kind == ErrorKind::Unsupported && error.message.contains("docent 0.1.0"), "{error}");

    let item_header = Bytes::from_static(b"DOCM\x01\x00\x08\x00");
    assert_eq!(CompositePart::decode(&item_header), Err(PartFormatError::RetiredLayout));
}
