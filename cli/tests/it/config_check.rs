//! Tests `docent config check`.

use crate::{docent, stderr};
use serde_json::{Value, json};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};
use tempfile::TempDir;

/// Creates a directory with the files `secret`, `data.key`, `token` and `node.toml`.
fn create_files() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    docent(dir.path(), &["secret", "create", "secret"]);
    docent(dir.path(), &["data-key", "create", "data.key"]);
    let token = docent(dir.path(), &["token", "create", "--secret-file", "secret"]).stdout;
    std::fs::write(dir.path().join("token"), token).unwrap();
    set_mode(&dir.path().join("token"), 0o440);
    let settings = "data_dir = 'data'\ndata_key_file = 'data.key'\ntoken_file = 'token'\nzone = 'a'\n";
    std::fs::write(dir.path().join("node.toml"), settings).unwrap();
    dir
}

fn set_mode(path: &Path, mode: u32) {
    std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn check(dir: &TempDir, args: &[&str], variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_docent"));
    command.args(["config", "check"]).args(args).current_dir(dir.path());
    command.env_clear().envs(variables.iter().copied()).output().unwrap()
}

#[test]
fn the_check_shows_the_source_of_each_value_and_changes_nothing() {
    let dir = create_files();
    let args = ["node", "--config", "node.toml", "--set", "train.threads=2", "--output", "json"];
    let output = check(&dir, &args, &[("DOCENT_NODE__ZONE", "1")]);
    assert!(output.status.success(), "{}", stderr(&output));

    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let expected = json!([
        { "key": "data_dir", "value": "data", "source": "node.toml" },
        { "key": "data_key_file", "value": "data.key", "source": "node.toml" },
        { "key": "token_file", "value": "token", "source": "node.toml" },
        { "key": "train.threads", "value": 2, "source": "--set" },
        { "key": "zone", "value": "1", "source": "DOCENT_NODE__ZONE" },
    ]);
    assert_eq!(report["settings"], expected);
    assert!(!dir.path().join("data").exists());
}

#[test]
fn an_unknown_key_is_rejected_with_its_line() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("old.toml"), "[raft]\n\ncolour = 'red'\n").unwrap();
    let output = check(&dir, &["coordinator", "--config", "old.toml"], &[]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("line 3") && stderr(&output).contains("colour"), "{}", stderr(&output));
}

#[test]
fn the_check_derives_a_coordinators_id_and_hides_the_placement_key() {
    let dir = create_files();
    let placement_key = "1".repeat(32);
    let variables = [
        ("DOCENT_COORDINATOR__POD_NAME", "coordinator-1"),
        ("DOCENT_COORDINATOR__COORDINATORS", "coordinator-0:7401,coordinator-1:7401"),
        ("DOCENT_COORDINATOR__LISTEN", "0.0.0.0:7401"),
        ("DOCENT_COORDINATOR__DATA_DIR", "data"),
        ("DOCENT_COORDINATOR__SECRET_FILE", "secret"),
        ("DOCENT_COORDINATOR__PLACEMENT_KEY", placement_key.as_str()),
    ];
    let output = check(&dir, &["coordinator", "--all"], &variables);
    assert!(output.status.success(), "{}", stderr(&output));

    let table = String::from_utf8(output.stdout).unwrap();
    assert!(table.contains("derived") && table.contains("default") && !table.contains(&placement_key), "{table}");
}

#[test]
fn the_check_fails_like_the_member_and_names_the_problem() {
    let dir = create_files();
    std::fs::copy(dir.path().join("token"), dir.path().join("open-token")).unwrap();
    set_mode(&dir.path().join("open-token"), 0o444);
    for (setting, expected) in [
        ("colour=red", "colour"),
        ("train.niceness=21", "0 to 20"),
        ("journal.segment_bytes_max=1", "segment_bytes_max"),
        ("store.files_max=1", "store.files_max"),
        ("telemetry.log=docent=loud", "telemetry.log"),
        ("internal_listen=0.0.0.0:7601", "advertise_internal"),
        ("data_key_file=missing", "does not exist"),
        ("token_file=open-token", "mode 0444"),
        ("data_dir=node.toml/data", "not a directory"),
    ] {
        let output = check(&dir, &["node", "--config", "node.toml", "--quiet", "--set", setting], &[]);
        assert_eq!(output.status.code(), Some(2), "{setting}");
        assert!(stderr(&output).contains(expected), "{setting}: {}", stderr(&output));
    }
}
