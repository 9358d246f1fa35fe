//! Tests that models outlive the code that wrote them, with those of 0.1.0 from `chaos-tests/fixtures`, and with presets
//! that have one more channel and one more feature.
use crate::fixture::{TestDataset, TrainingFixture, hybrid_plan, with_settings};
use crate::incremental::continuing_from;
use bytes::Bytes;
use docent_algorithms::channels::transitions::TransitionsChannel;
use docent_algorithms::channels::{
    CandidateList, CandidateRequest, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch, ChannelTrainer,
    CompositeQuery,
};
use docent_algorithms::composite::{CompositeGlobal, CompositePreset};
use docent_algorithms::items::IndexedItems;
use docent_algorithms::part::{CompositePart, GlobalPart, VectorPart};
use docent_algorithms::presets::{BLEND, HYBRID};
use docent_algorithms::ranker::features::ExtraFeature;
use docent_feedback::Interaction;
use docent_index::{IndexSettings, SearchEngineKind};
use docent_serving::algorithm::{PartBytes, RetrievalRequest, RowsByItem, ServableAlgorithm, ShardItems, UserFeedback};
use docent_train::wire::ByteReader;
use docent_train::{JobPlan, JobResult, ParentVersion, PartRef, WorkerAssignment};
use docent_types::item::{Item, ItemState};
use docent_types::{ErrorKind, ItemId, Result, SLOTS, SlotRange};
use serde_json::Value;
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::Ordering;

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

fn read_fixture(name: &str) -> Vec<u8> {
    std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../chaos-tests/fixtures/0.1.0").join(name)).unwrap()
}

fn read_json_lines(name: &str) -> Vec<Value> {
    let text = String::from_utf8(read_fixture(name)).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

fn visit_released_items(visit: &mut dyn FnMut(&ItemState)) -> Result<()> {
    for record in read_json_lines("items.jsonl") {
        let mut item = Item::stub(ItemId::new(text(&record["item_id"]))?);
        item.title = Some(text(&record["title"]));
        item.categories = vec![text(&record["categories"][0])];
        visit(&ItemState::new(item, false));
    }
    Ok(())
}

/// Converts the events of a recorded request.
fn session_feedback(request: &Value) -> UserFeedback {
    let mut liked = Vec::new();
    for event in request["events"].as_array().unwrap() {
        let item_id = ItemId::new(text(&event["item_id"])).unwrap();
        liked.push(Interaction::new(item_id, 1.0, event["timestamp"].as_i64().unwrap()));
    }
    liked.sort_by(|a, b| a.item_id.cmp(&b.item_id));
    UserFeedback { liked, ..UserFeedback::default() }
}

fn first_slot(part: &Bytes) -> u16 {
    let channels = CompositePart::decode(part).unwrap().channels;
    VectorPart::decode(channels.get("vectors").unwrap()).unwrap().slots.0
}

struct ModelFiles {
    global: Vec<u8>,
    /// The model's encoded item parts, sorted by the first slot that each covers.
    item_parts: Vec<Bytes>,
}

impl ModelFiles {
    fn released(preset: &CompositePreset) -> ModelFiles {
        let bytes = read_fixture(&format!("{}.parts", preset.name));
        let mut reader = ByteReader(&bytes);
        let mut item_parts = Vec::new();
        while let Some(len) = reader.u32() {
            item_parts.push(Bytes::copy_from_slice(reader.take(len as usize).unwrap()));
        }
        let global = item_parts.pop().unwrap().to_vec();
        item_parts.sort_by_key(first_slot);
        ModelFiles { global, item_parts }
    }

    fn with_names(&self) -> ModelFiles {
        let parts = self.item_parts.iter().map(|bytes| CompositePart::decode(bytes).unwrap());
        ModelFiles {
            global: CompositeGlobal::decode_any_format(&self.global).unwrap().encode().unwrap(),
            item_parts: parts.map(|part| part.encode().into()).collect(),
        }
    }

    /// Asserts that `preset` serves the items and the scores that 0.1.0 served.
    fn assert_serves_released_lists(&self, preset: &CompositePreset) {
        let model = preset.load(&self.global).unwrap();
        let parts = self.item_parts.iter().map(|bytes| PartBytes { name: String::new(), bytes: bytes.to_vec() });
        let shard = ShardItems {
            slots: SlotRange { first: 0, end: SLOTS }.into(),
            engine: SearchEngineKind::Auto,
            settings: &IndexSettings::default(),
            scratch: None,
            disabled_scoring: &[],
            for_each_item: &visit_released_items,
        };
        let index = model.build_retriever(parts.collect(), &shard).unwrap();

        for recorded in read_json_lines(&format!("{}-lists.jsonl", preset.name)) {
            let request = &recorded["request"];
            let feedback = session_feedback(request);
            let mut rows = RowsByItem::new();
            for id in model.required_rows(&feedback) {
                let row = index.item_payloads(&[id.as_str()], &model.row_payload_kind()).unwrap().remove(0);
                rows.extend(row.map(|row| (id, row)));
            }
            let query = model.build_offline_query(&feedback, &rows, request["at"].as_i64().unwrap()).unwrap().unwrap();
            let exclude: Vec<ItemId> = feedback.liked.iter().map(|like| like.item_id.clone()).collect();
            let search =
                RetrievalRequest { query: &query, exclude: &exclude, seen_fingerprints: &[], allowed_items: None };
            let hits = index.search(&[search], 20).remove(0).unwrap();

            let served: Vec<(String, f32)> = hits.iter().map(|hit| (hit.id.to_string(), hit.score)).collect();
            let expected: Vec<(String, f32)> = serde_json::from_value(recorded["items"].clone()).unwrap();
            assert_eq!(served, expected, "{preset:?} for {request}");
        }
    }
}

#[test]
fn models_of_the_first_release_give_the_same_lists_also_after_a_channel_and_a_feature_were_added() {
    for preset in [HYBRID, BLEND] {
        let released = ModelFiles::released(&preset);
        for files in [released.with_names(), released] {
            files.assert_serves_released_lists(&preset);
            for position in [0, 1, preset.channels.len()] {
                files.assert_serves_released_lists(&extend(preset, position));
            }
        }
    }
}

fn small_plan() -> JobPlan {
    with_settings(hybrid_plan(WorkerAssignment::single_node(1)), "trees=0 replay_points=64")
}

fn small_cluster() -> TrainingFixture {
    let cluster = TrainingFixture::healthy(1, &TestDataset::planted(25, 60).cyclic());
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

fn store_part(cluster: &TrainingFixture, bytes: &[u8]) -> PartRef {
    let hash = *blake3::hash(bytes).as_bytes();
    cluster.parts.lock().unwrap().insert(hash, bytes.to_vec());
    PartRef { blake3: hash, bytes: bytes.len() as u64, holders: Vec::new() }
}

#[tokio::test]
async fn an_incremental_job_continues_from_a_parent_in_the_format_of_the_first_release() {
    let cluster = small_cluster();
    let released = ModelFiles::released(&HYBRID);
    let parts: Vec<PartRef> = released.item_parts.iter().map(|part| store_part(&cluster, part)).collect();
    let snapshot_positions = vec![1; parts.len()];
    let parent = ParentVersion { parts, global: store_part(&cluster, &released.global), snapshot_positions };

    let child = cluster.run(continuing_from(with_settings(small_plan(), "dim=8"), 6, parent)).await.unwrap();

    let parent = CompositeGlobal::decode_any_format(&released.global).unwrap();
    let child = CompositeGlobal::decode_any_format(&child.global).unwrap();
    assert_eq!(child.features, parent.features);
    assert_eq!(child.ranker, parent.ranker);
}
