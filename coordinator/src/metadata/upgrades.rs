//! Rolling upgrades: the binaries that the members report, and the cluster's format.

use super::{ApplyResult, CommandEffect, CommandOutput, CoordinatorState, conflict};
use docent_types::NodeId;
use docent_types::upgrade::BuildInfo;
use std::sync::Arc;

impl CoordinatorState {
    pub(super) fn record_build(&mut self, member: NodeId, build: BuildInfo) -> CommandEffect {
        if self.metadata.member(member).is_none() || self.metadata.member_build(member) == Some(&build) {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        let metadata = self.metadata_mut();
        metadata.upgrade.builds.insert(member, build);
        // Forget the nodes that have been removed since.
        metadata.upgrade.builds.retain(|id, _| id.is_coordinator() || metadata.nodes.contains_key(id));
        CommandEffect::Changed(CommandOutput::Done)
    }

    pub(super) fn initialize_format(&mut self, format: u8) -> CommandEffect {
        if self.metadata.is_format_initialized() {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        let metadata = self.metadata_mut();
        metadata.upgrade.finalized_format = Some(format);
        if metadata.collections.default_collection().schema.is_initial() {
            let schema = super::legacy::initial_schema(metadata);
            metadata.collections.default_collection_mut().schema = Arc::new(schema);
        }
        CommandEffect::Changed(CommandOutput::Done)
    }

    pub(super) fn finalize_upgrade(&mut self) -> ApplyResult {
        let format = self.metadata.newest_member_format();
        if format == self.metadata.format() {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        let obstacles = self.metadata.finalization_obstacles(format);
        if !obstacles.is_empty() {
            return Err(conflict(format!(
                "the upgrade to format {format} cannot be finalized: {}. Every member must be up with the new \
                 binary; remove a node that will not return with `docent nodes remove ID`",
                obstacles.join("; ")
            )));
        }
        self.metadata_mut().upgrade.finalized_format = Some(format);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }
}

#[cfg(test)]
mod tests {
    use super::super::CoordinatorCommand;
    use super::*;
    use docent_types::codec::FORMAT_VERSION;
    use docent_types::metadata::ClusterMember;
    use docent_types::placement::NodeState;

    const OLD_FORMAT: u8 = FORMAT_VERSION;
    const NEW_FORMAT: u8 = FORMAT_VERSION + 1;

    /// Returns a cluster of coordinator 1 and nodes 101 and 102, which all run the old binary.
    fn old_cluster() -> CoordinatorState {
        let mut state = CoordinatorState::default();
        state.apply(1, CoordinatorCommand::RegisterCoordinators(vec![(NodeId(1), "c:1".to_owned())])).unwrap();
        state.apply(2, CoordinatorCommand::InitializeFormat(OLD_FORMAT)).unwrap();
        for id in [NodeId(101), NodeId(102)] {
            let node = ClusterMember { id, ..state.metadata.coordinators[&NodeId(1)].clone() };
            state.metadata_mut().nodes.insert(id, node);
        }
        report_format(&mut state, &[1, 101, 102], OLD_FORMAT);
        state
    }

    fn report_format(state: &mut CoordinatorState, members: &[u64], format: u8) {
        for member in members {
            let build = BuildInfo { format, ..BuildInfo::with_commit("abc") };
            state.apply(3, CoordinatorCommand::RecordBuild { member: NodeId(*member), build }).unwrap();
        }
    }

    fn finalization_error(state: &mut CoordinatorState) -> String {
        let error = state.apply(4, CoordinatorCommand::FinalizeUpgrade).unwrap_err();
        assert_eq!(state.metadata.format(), OLD_FORMAT);
        error.message
    }

    #[test]
    fn the_first_leader_sets_the_format() {
        let mut state = CoordinatorState::default();
        assert!(!state.metadata.is_format_initialized());
        for command in crate::upgrades::leader_commands(&state.metadata, NodeId(1), &BuildInfo::with_commit("abc")) {
            state.apply(2, command).unwrap();
        }
        assert_eq!(state.metadata.upgrade.finalized_format, Some(FORMAT_VERSION));
    }

    #[test]
    fn the_format_rises_only_on_request_and_only_when_every_member_supports_it() {
        let mut state = old_cluster();
        state.apply(4, CoordinatorCommand::FinalizeUpgrade).unwrap();
        assert_eq!(state.metadata.format(), OLD_FORMAT);

        report_format(&mut state, &[101], NEW_FORMAT);
        assert!(state.metadata.has_nodes_of_different_formats());
        let message = finalization_error(&mut state);
        assert!(message.contains("coordinator 1 runs") && message.contains("node 102 runs"), "{message}");
        assert!(!message.contains("node 101"), "{message}");

        report_format(&mut state, &[1, 102], NEW_FORMAT);
        assert!(!state.metadata.has_nodes_of_different_formats());
        state.apply(4, CoordinatorCommand::InitializeFormat(NEW_FORMAT)).unwrap();
        assert_eq!(state.metadata.format(), OLD_FORMAT);
        assert!(state.metadata.require_format(NEW_FORMAT, "the feature").is_err());

        state.apply(5, CoordinatorCommand::FinalizeUpgrade).unwrap();
        assert_eq!(state.metadata.format(), NEW_FORMAT);
        assert!(state.metadata.require_format(NEW_FORMAT, "the feature").is_ok());
        assert!(state.metadata.check_format_is_supported().is_err());
    }

    #[test]
    fn a_member_that_has_gone_back_or_may_have_prevents_finalization() {
        let mut state = old_cluster();
        report_format(&mut state, &[1, 101, 102], NEW_FORMAT);

        state.apply(4, CoordinatorCommand::SetAlive(vec![(NodeId(102), false)])).unwrap();
        assert!(finalization_error(&mut state).contains("node 102 is down"));

        state.apply(4, CoordinatorCommand::SetAlive(vec![(NodeId(102), true)])).unwrap();
        report_format(&mut state, &[102], OLD_FORMAT);
        assert!(finalization_error(&mut state).contains("node 102 runs"));

        state.metadata_mut().nodes.get_mut(&NodeId(102)).unwrap().state = NodeState::Removed;
        state.apply(5, CoordinatorCommand::FinalizeUpgrade).unwrap();
        assert_eq!(state.metadata.format(), NEW_FORMAT);
    }

    #[test]
    fn only_a_cluster_that_begins_after_release_0_2_0_has_automatic_expiry() {
        for (format, is_expected) in [(34, false), (FORMAT_VERSION, true)] {
            let mut state = CoordinatorState::default();
            state.apply(1, CoordinatorCommand::InitializeFormat(format)).unwrap();
            state.apply(2, CoordinatorCommand::InitializeFormat(FORMAT_VERSION)).unwrap();
            assert_eq!(state.metadata.collections.default_collection().schema.has_automatic_expiry, is_expected);
        }
    }
}
