//! Triggers that wait for a phase of a replica move.
//!
//! Joint consensus lasts for two round trips, so polling would find it only by luck. While a step waits, the nodes are
//! therefore set to hold a move in that phase, and they continue once the step's fault has been injected.

use super::LocalBackend;
use anyhow::Result;
use docent_checker::MemberName;
use docent_checker::schedule::MovePhase;
use std::collections::BTreeSet;

/// The progress of a step that waits for a phase of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MoveTriggerState {
    Idle,
    /// A step is waiting, and no move can get past joint consensus.
    Armed,
    /// The phase has been reached, and the next fault is that step's.
    Fired,
}

impl LocalBackend {
    /// Returns whether any replica move is in the given phase.
    pub(super) fn has_move_in_phase(&mut self, phase: MovePhase) -> Result<bool> {
        if self.move_trigger == MoveTriggerState::Idle && phase != MovePhase::Leaving {
            self.observer.read_logs(&self.cluster);
            self.observer.has_entered_joint_consensus = false;
            self.hold_joint_consensus(true)?;
            self.move_trigger = MoveTriggerState::Armed;
        }

        let moving_shards = self.poll_moving_shards();
        self.observer.read_logs(&self.cluster);
        let is_reached = match phase {
            MovePhase::Begun => !moving_shards.is_empty(),
            MovePhase::Learner => {
                moving_shards.iter().any(|shard| self.observer.last_step(shard) == Some("AddLearner"))
            }
            MovePhase::Joint => self.observer.has_entered_joint_consensus && !moving_shards.is_empty(),
            MovePhase::Leaving => self.observer.has_swapped(),
        };
        if is_reached {
            self.move_trigger = MoveTriggerState::Fired;
        }
        Ok(is_reached)
    }

    /// Lets moves continue, once the fault that waited for them has been injected or the cluster is being healed.
    pub(super) fn release_moves(&mut self) -> Result<()> {
        self.move_trigger = MoveTriggerState::Idle;
        self.hold_joint_consensus(false)
    }

    /// Returns the nodes whose syncs are being held.
    pub(crate) fn nodes_with_held_syncs(&self) -> BTreeSet<MemberName> {
        let mut members = BTreeSet::new();
        for (node, number) in self.cluster.nodes.iter().zip(1..) {
            if node.sandbox.shim.as_ref().is_some_and(|shim| shim.is_holding_syncs().unwrap_or(false)) {
                members.insert(MemberName::node(number));
            }
        }
        members
    }

    fn hold_joint_consensus(&self, is_armed: bool) -> Result<()> {
        let mut shims = self.cluster.nodes.iter().filter_map(|node| node.sandbox.shim.as_ref());
        shims.try_for_each(|shim| shim.hold_joint_consensus(is_armed))
    }
}
