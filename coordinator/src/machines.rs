//! Keeps the machine on which each member runs up to date in the cluster metadata.

use crate::metadata::CoordinatorCommand;
use docent_types::NodeId;
use docent_types::metadata::ClusterMetadata;
use docent_types::upgrade::Feature;

/// Returns the command that records a member's machine, unless the metadata has it already or cannot hold it yet.
pub(crate) fn machine_change(
    metadata: &ClusterMetadata,
    member: NodeId,
    machine: Option<&str>,
) -> Option<CoordinatorCommand> {
    let machine = machine?;
    if !metadata.supports(Feature::MachineNames) || metadata.member(member)?.machine.as_deref() == Some(machine) {
        return None;
    }
    Some(CoordinatorCommand::RecordMachine { member, machine: machine.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::CoordinatorState;

    #[test]
    fn a_machine_is_recorded_once_and_only_in_a_format_that_has_it() {
        for (format, is_recorded) in [(35, false), (36, true)] {
            let mut state = CoordinatorState::default();
            let register = CoordinatorCommand::RegisterCoordinators(vec![(NodeId(1), "c:1".to_owned())]);
            state.apply(1, CoordinatorCommand::InitializeFormat(format)).unwrap();
            state.apply(2, register.clone()).unwrap();
            if let Some(command) = machine_change(state.metadata(), NodeId(1), Some("rack-1")) {
                state.apply(3, command).unwrap();
            }
            state.apply(4, register).unwrap();
            assert_eq!(state.metadata().coordinators[&NodeId(1)].machine.is_some(), is_recorded);
            assert_eq!(machine_change(state.metadata(), NodeId(1), Some("rack-1")), None);
            assert_eq!(machine_change(state.metadata(), NodeId(1), Some("rack-2")).is_some(), is_recorded);
        }
    }
}
