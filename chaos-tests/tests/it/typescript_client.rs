//! Tests the TypeScript client, installed from its package, while nodes restart, hang and crash.
//!
//! The tests are ignored because they need Node.js, and the examples that `make typescript-examples` builds. The
//! client's other tests are in `clients/typescript/test`.

use crate::client_faults::{FaultPlan, assert_survives_faults};
use docent_chaos::docs;
use std::process::Command;

fn load_command() -> Command {
    let program = docs::workspace_root().join("clients/typescript/examples/dist/load.js");
    assert!(program.exists(), "{} is missing; run `make typescript-examples`", program.display());
    let mut command = Command::new("node");
    command.arg(program);
    command
}

#[test]
#[ignore = "run by `make test-web`"]
fn a_restart_and_a_crash_cause_no_error_and_no_repeated_event() {
    assert_survives_faults(load_command(), &FaultPlan::SHORT);
}

#[test]
#[ignore = "run by `make test-clients`"]
fn a_rolling_restart_and_a_crash_store_each_of_100_000_events_once() {
    assert_survives_faults(load_command(), &FaultPlan::FULL);
}
