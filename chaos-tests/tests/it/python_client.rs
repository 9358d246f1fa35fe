//! Tests the Python client in `clients/python`, installed from its wheel.

use crate::client_faults::{FaultPlan, assert_survives_faults};
use docent_chaos::docs::workspace_root;
use docent_chaos::test_cluster::docent_binary;
use std::process::{Command, Stdio};

/// A temporary installation of the client, beside the packages that its tests need.
pub(crate) struct InstalledClient {
    pub(crate) python_path: String,
    dir: tempfile::TempDir,
}

impl InstalledClient {
    /// Builds and installs the wheel. `requirements` is `test` or `slow`, as in the names of the files that list them.
    pub(crate) fn install(requirements: &str) -> InstalledClient {
        let dir = tempfile::tempdir().unwrap();
        let mut install = Command::new(workspace_root().join(".ci/python-client"));
        let output = install.arg(requirements).arg(dir.path()).stderr(Stdio::inherit()).output().unwrap();
        assert!(output.status.success(), "the Python client could not be built and installed");
        InstalledClient { python_path: String::from_utf8(output.stdout).unwrap().trim().to_owned(), dir }
    }

    fn python(&self) -> Command {
        let mut command = Command::new("python3");
        command.env("PYTHONPATH", &self.python_path).current_dir(self.dir.path());
        command
    }

    /// Runs the client's own tests that have, or lack, a marker.
    fn assert_tests_pass(&self, marker_expression: &str) {
        let mut pytest = self.python();
        pytest.args(["-m", "pytest", "--quiet", "-p", "no:cacheprovider", "-m", marker_expression]);
        pytest.arg(workspace_root().join("clients/python/tests")).env("DOCENT_BINARY", docent_binary().unwrap());
        assert!(pytest.status().unwrap().success(), "the tests in clients/python/tests failed");
    }

    /// Returns the load program for the `blocking` or the `async` client.
    fn load_command(&self, client_kind: &str) -> Command {
        let mut command = self.python();
        command.arg(workspace_root().join("chaos-tests/clients/python_load.py")).arg(client_kind);
        command
    }
}

#[test]
fn the_client_passes_its_own_tests() {
    InstalledClient::install("test").assert_tests_pass("not slow");
}

#[test]
fn the_evaluation_notebook_and_the_guides_to_own_models_run() {
    InstalledClient::install("slow").assert_tests_pass("long");
}

#[test]
fn no_error_reaches_the_caller_and_no_event_is_doubled_when_nodes_restart_and_crash() {
    let client = InstalledClient::install("test");
    assert_survives_faults(client.load_command("blocking"), &FaultPlan::SHORT);
}

#[test]
#[ignore = "run by `make test-clients`"]
fn the_client_passes_its_type_checks_and_its_notebook_runs_in_jupyter() {
    InstalledClient::install("slow").assert_tests_pass("slow");
}

#[test]
#[ignore = "run by `make test-clients`"]
fn the_blocking_client_stores_100_000_events_once_while_every_node_restarts() {
    let client = InstalledClient::install("test");
    assert_survives_faults(client.load_command("blocking"), &FaultPlan::FULL);
}

#[test]
#[ignore = "run by `make test-clients`"]
fn the_async_client_stores_100_000_events_once_while_every_node_restarts() {
    let client = InstalledClient::install("test");
    assert_survives_faults(client.load_command("async"), &FaultPlan::FULL);
}
