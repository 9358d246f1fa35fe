//! Tests what a shard's leader does next in a split.

use docent_node::housekeeping::split::{SplitAction, next_action};
use docent_shard::lifecycle::split::{SplitPhase, SplitRecord};
use docent_types::collection::CollectionState;
use docent_types::metadata::ShardPlacement;
use docent_types::split::{ShardSplit, SplitCommand, SplitId, SplitState};
use docent_types::{Keyspace, ShardId, SlotRange};

fn users(index: u16) -> ShardId {
    ShardId::in_default_collection(Keyspace::Users, index)
}

/// Returns metadata in which shard 0 is being split into 1 and 2.
fn splitting(state: SplitState) -> CollectionState {
    let placement = |index, first, end| ShardPlacement {
        id: users(index),
        slots: SlotRange { first, end },
        replicas: Vec::new(),
        membership_index: 0,
        active_move: None,
        serving_replicas: Vec::new(),
    };
    let split = ShardSplit { children: [placement(1, 0, 2_048), placement(2, 2_048, 4_096)], state };
    let mut metadata = CollectionState::default();
    metadata.shards.insert(users(0), placement(0, 0, 4_096));
    metadata.shard_splits.insert(users(0), split);
    metadata
}

#[test]
fn a_child_is_activated_only_after_the_retirement_for_its_own_split() {
    let mut metadata = splitting(SplitState::Running);
    let child = SplitRecord::empty_child();
    let activate = Some(SplitAction::Propose(SplitCommand::Activate));
    assert_eq!(next_action(&metadata, users(2), &child, |_| None), None);
    assert_eq!(next_action(&metadata, users(2), &child, |_| Some(SplitId(3))), None);
    assert_eq!(next_action(&metadata, users(2), &child, |_| Some(SplitId(1))), activate);

    metadata.replace_with_children(users(0));
    assert_eq!(next_action(&metadata, users(2), &child, |_| None), activate);
}

#[test]
fn a_new_leader_never_leaves_its_shard_sealed() {
    let mut sealed = SplitRecord::default();
    sealed.phase = SplitPhase::Sealed { attempt: 9 };
    let action = |metadata: &CollectionState| next_action(metadata, users(0), &sealed, |_| None);
    let stop = |cancelled| Some(SplitAction::Propose(SplitCommand::Stop { cancelled }));
    assert!(matches!(action(&splitting(SplitState::Running)), Some(SplitAction::Attempt(_))));
    assert_eq!(action(&splitting(SplitState::Cancelling)), stop(Some(SplitId(1))));
    assert_eq!(action(&splitting(SplitState::Queued)), stop(None));
    assert_eq!(action(&CollectionState::default()), stop(None));
}
