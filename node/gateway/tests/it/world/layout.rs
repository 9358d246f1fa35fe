//! The fake cluster's catalog.

use super::{KEY, VERSION};
use docent_placement::initial::{Candidate, place};
use docent_types::catalog::{Activation, Catalog, Cluster, Member, Model, ModelPart, ModelState};
use docent_types::placement::NodeState;
use docent_types::training::{Families, GivenSettings, TrainSettings};
use docent_types::*;
use std::collections::{BTreeMap, BTreeSet};

/// Five nodes (the gateway's is none of them), eight user and four item shards at RF 3.
pub(crate) fn catalog() -> Catalog {
    let nodes: Vec<NodeId> = (1..=5).map(NodeId).collect();
    let candidates: Vec<Candidate> = nodes.iter().map(|node| Candidate { node: *node, zone: String::new() }).collect();
    let member = |node: &NodeId| Member {
        id: *node,
        internal_addr: format!("node-{node}:1"),
        query_addr: format!("node-{node}:2"),
        zone: String::new(),
        is_alive: true,
        state: NodeState::Active,
    };
    let ials = families().settings(GivenSettings::default()).unwrap();
    Catalog {
        index: 5,
        cluster: Some(Cluster {
            id: ClusterId(1),
            placement_key: KEY,
            user_shards: 8,
            item_shards: 4,
            replication: 3,
            expect_nodes: 5,
        }),
        nodes: nodes.iter().map(|node| (*node, member(node))).collect(),
        shards: place(8, 4, 3, &candidates, 1).unwrap().into_iter().map(|shard| (shard.id, shard)).collect(),
        models: BTreeMap::from([(VERSION, model(ials))]),
        live: Some(Activation { version: VERSION, epoch: 2, previous: None, settled: 0 }),
        ..Catalog::default()
    }
}

/// The live model.
pub(crate) fn families() -> Families {
    Families::from_iter([&docent_families::ials::Ials as _])
}

fn model(settings: TrainSettings) -> Model {
    let slots = SlotRange { first: 0, end: SLOTS };
    Model {
        version: VERSION,
        state: ModelState::Live,
        job: 1,
        settings,
        cut: Vec::new(),
        parts: Vec::new(),
        global: ModelPart { keyspace: Keyspace::Items, slots, hash: [0; 32], bytes: 0, holders: Vec::new() },
        metrics: BTreeMap::new(),
        parent: None,
        created_ms: 0,
        staged: BTreeSet::new(),
        activate: true,
        error: None,
    }
}
