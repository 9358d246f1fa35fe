//! The unit tests of `src/local/layout.rs`.

use docent_commands::local::layout::{LocalClusterLayout, RequestedTopology, TOPOLOGY_FILE, create_private_dir};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

fn error_message(dir: &Path, requested: &RequestedTopology) -> String {
    LocalClusterLayout::prepare(dir, requested).err().expect("the directory should be rejected").to_string()
}

fn prepare_two_nodes(dir: &Path) -> LocalClusterLayout {
    LocalClusterLayout::prepare(dir, &RequestedTopology { nodes: Some(2), ..RequestedTopology::default() }).unwrap()
}

#[test]
fn a_new_directory_is_created_and_locked() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("a/b");
    let layout = prepare_two_nodes(&dir);
    assert!(layout.is_new);
    assert_eq!(layout.topology.replication, 2);
    assert_eq!(layout.members().len(), 5);
    assert!(error_message(&dir, &RequestedTopology::default()).contains("another `docent up`"));
}

#[test]
fn an_existing_cluster_is_reopened_with_the_same_tokens() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("cluster");
    let token_file = dir.join("node-2/token");
    drop(prepare_two_nodes(&dir));
    let token = std::fs::read_to_string(&token_file).unwrap();
    assert!(!prepare_two_nodes(&dir).is_new);
    assert_eq!(std::fs::read_to_string(&token_file).unwrap(), token);
}

#[test]
fn a_topology_written_by_hand_gets_a_data_key_once() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("cluster");
    create_private_dir(&dir).unwrap();
    let topology = "format = 1\nnodes = 2\ncoordinators = 1\nbase_port = 9700\nreplication = 1\n";
    std::fs::write(dir.join(TOPOLOGY_FILE), topology).unwrap();
    std::fs::remove_file(prepare_two_nodes(&dir).data_key_file).unwrap();
    assert!(error_message(&dir, &RequestedTopology::default()).contains("cluster.key does not exist"));
}

#[test]
fn existing_data_never_gets_a_new_data_key() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("cluster");
    let key_file = prepare_two_nodes(&dir).data_key_file;
    assert!(key_file.ends_with("cluster.key"));
    let moved = root.path().join("moved");
    std::fs::rename(&key_file, &moved).unwrap();
    assert!(error_message(&dir, &RequestedTopology::default()).contains("cluster.key does not exist"));
    assert!(!key_file.exists());

    docent_security::data_key::DataKey::create(&key_file).unwrap();
    assert!(error_message(&dir, &RequestedTopology::default()).contains("holds data key"));
    let requested = RequestedTopology { data_key_file: Some(moved), ..RequestedTopology::default() };
    assert!(LocalClusterLayout::prepare(&dir, &requested).unwrap().data_key_file.ends_with("moved"));
}

#[test]
fn only_the_owner_can_read_the_secret_tokens_and_settings() {
    let dir = tempfile::tempdir().unwrap();
    let layout = prepare_two_nodes(&dir.path().join("cluster"));
    for file in ["secret", "node-1/token", "node-1/config.toml", "coordinator-3/config.toml"] {
        assert_eq!(std::fs::metadata(layout.dir.join(file)).unwrap().permissions().mode() & 0o077, 0, "{file}");
    }
}

#[test]
fn a_directory_with_another_cluster_is_rejected_with_a_hint() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("cluster");
    drop(LocalClusterLayout::prepare(&dir, &RequestedTopology::default()).unwrap());
    for requested in [
        RequestedTopology { nodes: Some(4), ..RequestedTopology::default() },
        RequestedTopology { coordinators: Some(1), ..RequestedTopology::default() },
        RequestedTopology { base_port: Some(9_000), ..RequestedTopology::default() },
        RequestedTopology { placement_key: Some("0".repeat(32)), ..RequestedTopology::default() },
    ] {
        assert!(error_message(&dir, &requested).contains("--data-dir"), "{requested:?}");
    }
}

#[test]
fn a_directory_with_other_content_is_rejected_and_left_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("thesis.tex"), "").unwrap();
    assert!(error_message(dir.path(), &RequestedTopology::default()).contains("not empty"));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn invalid_topologies_are_usage_errors_and_leave_no_topology_file() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("cluster");
    for (requested, flag) in [
        (RequestedTopology { nodes: Some(0), ..RequestedTopology::default() }, "--nodes 0"),
        (RequestedTopology { coordinators: Some(10), ..RequestedTopology::default() }, "--coordinators 10"),
        (RequestedTopology { replication: Some(4), ..RequestedTopology::default() }, "--replication 4"),
        (RequestedTopology { base_port: Some(80), ..RequestedTopology::default() }, "--base-port 80"),
        (
            RequestedTopology { placement_key: Some("xyz".to_owned()), ..RequestedTopology::default() },
            "--placement-key",
        ),
    ] {
        assert!(error_message(&dir, &requested).contains(flag), "{flag}");
    }
    assert!(!dir.join(TOPOLOGY_FILE).exists());
    assert!(LocalClusterLayout::prepare(&dir, &RequestedTopology::default()).is_ok());
}

fn gateway_settings(dir: &Path) -> toml::Value {
    let text = std::fs::read_to_string(dir.join("node-2/config.toml")).unwrap();
    text.parse::<toml::Table>().unwrap()["gateway"].clone()
}

#[test]
fn a_cluster_stays_secure_in_its_settings_files_once_it_was_started_so() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("cluster");
    drop(prepare_two_nodes(&dir));
    assert_eq!(gateway_settings(&dir)["require_keys"].as_bool(), Some(false));

    let secure = RequestedTopology { is_secure: true, ..RequestedTopology::default() };
    drop(LocalClusterLayout::prepare(&dir, &secure).unwrap());
    assert!(prepare_two_nodes(&dir).credentials.is_some());
    for key in ["require_keys", "tls"] {
        assert_eq!(gateway_settings(&dir)[key].as_bool(), Some(true), "{key}");
    }
}

#[test]
fn a_start_opens_a_port_only_if_its_settings_file_is_silent_and_keeps_all_edits() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("cluster");
    drop(prepare_two_nodes(&dir));
    let file = dir.join("node-2/config.toml");
    for (own_line, requires_keys) in [("exports_max = 2", false), ("require_keys = true", true)] {
        let edited = format!("name = 'mine' # as on the diagram\n\n[gateway]\n{own_line}\n");
        std::fs::write(&file, &edited).unwrap();
        drop(prepare_two_nodes(&dir));
        assert_eq!(gateway_settings(&dir)["require_keys"].as_bool(), Some(requires_keys));
        assert!(std::fs::read_to_string(&file).unwrap().starts_with(&edited));
    }
}
