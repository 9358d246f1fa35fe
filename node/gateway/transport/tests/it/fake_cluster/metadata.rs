//! The metadata of the fake cluster.

use super::{PLACEMENT_KEY, VERSION};
use docent_placement::initial::{CandidateNode, place_shards};
use docent_types::collection::{CollectionMap, CollectionState};
use docent_types::metadata::{
    ClusterConfig, ClusterMember, ClusterMetadata, ModelActivation, ModelPart, ModelState, RegisteredModel,
};
use docent_types::placement::NodeState;
use docent_types::training::{AlgorithmRegistry, RawSettings, TrainSettings};
use docent_types::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Returns metadata with five nodes, eight user shards and four item shards, each with three replicas. The gateway's
/// own node is not a member.
pub(crate) fn fake_cluster_metadata() -> ClusterMetadata {
    let nodes: Vec<NodeId> = (1..=5).map(NodeId).collect();
    let candidates: Vec<CandidateNode> =
        nodes.iter().map(|node| CandidateNode { node: *node, zone: String::new() }).collect();
    let member = |node: &NodeId| ClusterMember {
        id: *node,
        name: None,
        internal_addr: format!("node-{node}:1"),
        query_addr: format!("node-{node}:2"),
        zone: String::new(),
        is_alive: true,
        state: NodeState::Active,
        machine: None,
    };
    let settings = fake_algorithms().parse_settings(RawSettings::default()).unwrap();
    ClusterMetadata {
        index: 5,
        cluster: Some(ClusterConfig {
            id: ClusterId(1),
            placement_key: PLACEMENT_KEY,
            user_shards: 8,
            item_shards: 4,
            replication: 3,
            expect_nodes: 5,
        }),
        nodes: nodes.iter().map(|node| (*node, member(node))).collect(),
        collections: CollectionMap::from(vec![Arc::new(CollectionState {
            shards: place_shards(8, 4, 3, &candidates, 1).unwrap().into_iter().map(|shard| (shard.id, shard)).collect(),
            models: BTreeMap::from([(VERSION, live_model(settings))]),
            live: Some(ModelActivation { version: VERSION, epoch: 2, previous: None, auto_activate_above: 0 }),
            ..CollectionState::default()
        })]),
        ..ClusterMetadata::default()
    }
}

/// Returns a registry that contains only the live model's algorithm.
pub(crate) fn fake_algorithms() -> AlgorithmRegistry {
    AlgorithmRegistry::from_iter([&docent_algorithms::channels::ials::IalsAlgorithm as _])
}

fn live_model(settings: TrainSettings) -> RegisteredModel {
    let slots = SlotRange { first: 0, end: SLOTS };
    RegisteredModel {
        version: VERSION,
        state: ModelState::Live,
        job: 1,
        settings,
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
        metrics: BTreeMap::new().into(),
        parent: None,
        created_ms: 0,
        staged: BTreeSet::new(),
        activate: true,
        error: None,
    }
}
