//! Runs the local scenarios of `make chaos-smoke` as separate tests, so that they run in parallel with the other tests.
//!
//! The scenario `leader-loss` is run by `drills.rs`, and simulated clusters by the tests of `docent-sim`.

use std::process::Command;

/// The exit code of `docent-chaos` when the machine does not allow a scenario's faults.
const NOT_POSSIBLE_HERE: i32 = 4;

fn assert_scenario_passes(name: &str) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_docent-chaos"));
    command.args(["run", "--scenario", name, "--backend", "local"]);
    let output = command.output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.code() == Some(NOT_POSSIBLE_HERE) {
        println!("SKIPPED: {stderr}");
        return;
    }
    assert!(output.status.success(), "{stderr}\n{stdout}");
}

#[test]
fn a_partitioned_node_acknowledges_nothing_alone_and_follows_again_afterwards() {
    assert_scenario_passes("partition-symmetric");
}

#[test]
fn replicas_agree_after_events_were_taken_back_and_the_schema_changed_while_nodes_died() {
    assert_scenario_passes("event-deletion-and-schema-change");
}

#[test]
fn killing_every_process_at_once_loses_nothing_that_was_acknowledged() {
    assert_scenario_passes("whole-cluster-kill");
}

#[test]
fn collections_with_the_same_ids_keep_every_guarantee_while_nodes_fail() {
    assert_scenario_passes("collections-node-loss");
}
