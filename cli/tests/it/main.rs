//! Tests the binary as scripts use it: its exit codes, messages and files.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod api_compatibility;
mod config_check;
mod formats;
mod import_inputs;
mod import_queries;
mod import_workbooks;
mod json_messages;
mod reference;
mod setup;

use std::path::Path;
use std::process::{Command, Output};

/// Runs `docent` in `dir` with a clean environment.
fn docent(dir: &Path, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_docent")).args(args).current_dir(dir).env_clear().output().unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Returns an address on which nothing listens, by binding a free port and releasing it.
fn unused_address() -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap().to_string()
}

#[test]
fn an_unreachable_cluster_is_exit_code_3_and_says_what_to_do() {
    let dir = tempfile::tempdir().unwrap();
    let node = unused_address();
    for args in [&["status"][..], &["recommend", "u1"], &["jobs"], &["train"], &["export", "events"]] {
        let output = docent(dir.path(), &[args, &["--node", &node]].concat());
        assert_eq!(output.status.code(), Some(3), "{args:?}: {}", stderr(&output));
        assert!(stderr(&output).contains(&node) && stderr(&output).contains("docent up"), "{}", stderr(&output));
    }
    let output = docent(dir.path(), &["status", "--output", "json", "--node", &node]);
    let error: serde_json::Value = serde_json::from_str(&stderr(&output)).unwrap();
    assert_eq!(error["error"]["kind"], "unavailable");
    assert!(output.stdout.is_empty());
}

#[test]
fn an_import_into_an_unreachable_cluster_fails_and_explains_how_to_resume() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("e.csv"), "user_id,item_id\nu,i\n").unwrap();
    let output = docent(dir.path(), &["import", "csv", "e.csv", "--retry-timeout", "0", "--node", &unused_address()]);
    assert_eq!(output.status.code(), Some(3));
    assert!(stderr(&output).contains("same import again"), "{}", stderr(&output));
}

#[test]
fn the_allocator_gets_its_options_from_the_program_and_not_from_the_checkout() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_docent"));
    let report = stderr(&command.arg("--version").env("_RJEM_MALLOC_CONF", "confirm_conf:true").output().unwrap());
    let source = report.lines().find(|line| line.contains("dirty_decay_ms:1000"));
    assert!(source.is_some_and(|line| line.contains("global variable")), "{report}");
}

#[test]
fn wrong_usage_is_exit_code_2() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("no-header.csv"), "1,2\n").unwrap();
    for args in [
        &["recommend"][..],
        &["no-such-command"],
        &["status", "--node", "nowhere"],
        &["import", "csv", "no-header.csv"],
        &["import", "csv", "no-header.csv", "--batch", "0"],
        &["generate", "--users", "0"],
        &["node", "--config", "missing.toml"],
        &["up", "--nodes", "0", "--data-dir", "d"],
    ] {
        let output = docent(dir.path(), args);
        assert_eq!(output.status.code(), Some(2), "{args:?}: {}", stderr(&output));
        assert!(!stderr(&output).is_empty());
    }
}

#[test]
fn every_command_accepts_nodes_from_the_environment() {
    let dir = tempfile::tempdir().unwrap();
    for (args, code) in [(&["jobs"][..], 3), (&["up", "--nodes", "0"], 2)] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_docent"));
        command.args(args).current_dir(dir.path()).env_clear().env("DOCENT_NODES", unused_address());
        assert_eq!(command.output().unwrap().status.code(), Some(code), "{args:?}");
    }
}

#[test]
fn completion_scripts_name_commands_and_flags() {
    let dir = tempfile::tempdir().unwrap();
    for shell in ["bash", "zsh", "fish"] {
        let output = docent(dir.path(), &["completions", shell]);
        assert!(output.status.success(), "{shell}: {}", stderr(&output));
        let script = String::from_utf8(output.stdout).unwrap();
        assert!(script.contains("recommend") && script.contains("base-port"), "{shell}");
    }
}

#[test]
fn nested_commands_have_manual_pages_with_their_own_flags_before_the_global_ones() {
    let dir = tempfile::tempdir().unwrap();
    let output = docent(dir.path(), &["manpages", "--out", "man/man1"]);
    assert!(output.status.success(), "{}", stderr(&output));
    let read_page = |name: &str| std::fs::read_to_string(dir.path().join("man/man1").join(name)).unwrap();
    assert!(read_page("docent.1").contains(r"docent\-token(1)"));
    let page = read_page("docent-token-create.1");
    let (own_part, global_part) = page.split_once("GLOBAL OPTIONS").unwrap();
    assert!(own_part.contains(r"\-\-secret\-file") && global_part.contains(r"\-\-ca\-file"), "{page}");
}

#[test]
fn a_file_that_is_empty_or_missing_is_named() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("empty.csv"), "").unwrap();
    for (file, word) in [("empty.csv", "is empty"), ("missing.csv", "cannot read missing.csv")] {
        let output = docent(dir.path(), &["import", "csv", file]);
        assert_eq!(output.status.code(), Some(1));
        assert!(stderr(&output).contains(word), "{}", stderr(&output));
    }
}

#[test]
fn a_join_token_is_for_one_node_and_expires_by_default() {
    let dir = tempfile::tempdir().unwrap();
    assert!(docent(dir.path(), &["secret", "create", "s"]).status.success());
    let again = docent(dir.path(), &["secret", "create", "s"]);
    assert_eq!(again.status.code(), Some(1), "a secret is never replaced");
    let token = |_| String::from_utf8(docent(dir.path(), &["token", "create", "--secret-file", "s"]).stdout).unwrap();
    let [a, b] = [0, 1].map(token);
    assert_ne!(a, b);
    let claims = a.trim_end().parse::<docent_security::JoinToken>().unwrap().claims();
    assert!(!claims.is_reusable && claims.expires_ms.is_some(), "{claims:?}");
    let endless = docent(dir.path(), &["token", "create", "--secret-file", "s", "--no-expiry"]);
    assert_eq!(endless.status.code(), Some(2), "only a reusable token may have no expiry");
}

#[test]
fn generated_files_are_the_same_for_the_same_seed() {
    let dir = tempfile::tempdir().unwrap();
    for (out, seed) in [("a", "1"), ("b", "1"), ("c", "2")] {
        let output = docent(
            dir.path(),
            &["generate", "--users", "20", "--items", "50", "--events", "300", "--seed", seed, "--out", out],
        );
        assert!(output.status.success(), "{}", stderr(&output));
    }
    let read = |path: &str| std::fs::read(dir.path().join(path)).unwrap();
    for file in ["events.jsonl", "items.jsonl", "users.jsonl"] {
        assert_eq!(read(&format!("a/{file}")), read(&format!("b/{file}")));
        assert_ne!(read(&format!("a/{file}")), read(&format!("c/{file}")));
    }
    assert_eq!(String::from_utf8(read("a/events.jsonl")).unwrap().lines().count(), 300);
}

#[test]
fn up_leaves_a_foreign_directory_alone() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("d")).unwrap();
    std::fs::write(dir.path().join("d/thesis.tex"), "x").unwrap();
    let output = docent(dir.path(), &["up", "--data-dir", "d"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("--data-dir"), "{}", stderr(&output));
    assert_eq!(std::fs::read_dir(dir.path().join("d")).unwrap().count(), 1);
}

#[test]
fn a_url_is_never_taken_for_a_local_path_or_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let node = unused_address();
    for (command, url) in [
        ("backup create", "gs://bucket/hunter2"),
        ("backup restore", "gs://bucket/hunter2"),
        ("backup list", "gs://bucket/hunter2"),
        ("export all --out", "gs://bucket/hunter2"),
        ("export events --out", "gs://bucket/hunter2"),
        ("import all", "gs://bucket/hunter2"),
        ("import csv local.csv", "http://host/events.csv?token=hunter2"),
        ("generate --out", "gs://bucket/hunter2"),
        ("up --from-backup", "gs://bucket/hunter2"),
        ("import csv local.csv --rejects", "s3://bucket/hunter2"),
        ("schema apply", "s3://bucket/hunter2"),
    ] {
        let mut args: Vec<&str> = command.split(' ').collect();
        args.extend([url, "--node", &node]);
        let output = docent(dir.path(), &args);
        let message = stderr(&output);
        assert!(message.contains("URLs are not supported") && !message.contains("hunter2"), "{command}: {message}");
        assert_eq!(output.status.code(), Some(2), "{command}");
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}
