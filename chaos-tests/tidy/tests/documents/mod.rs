//! Checks that the documents for contributors lead to files that exist. `make site` checks the anchors of their links.

use crate::root;
use std::path::PathBuf;
use std::process::Command;

/// A code span that starts with one of these folders is a path from the repository's root.
const SOURCE_FOLDERS: &[&str] =
    &["bench/", "chaos-tests/", "cli/", "clients/", "cluster/", "coordinator/", "docs/", "node/", "proto/"];

/// Returns ARCHITECTURE.md, CONTRIBUTING.md and the READMEs of all folders.
fn contributor_documents() -> Vec<PathBuf> {
    let patterns = ["ARCHITECTURE.md", "CONTRIBUTING.md", "*/README.md"];
    let listed = Command::new("git").arg("ls-files").args(patterns).current_dir(root()).output().unwrap();
    let names = String::from_utf8(listed.stdout).unwrap();
    let documents: Vec<PathBuf> = names.lines().map(|name| root().join(name)).collect();
    assert!(documents.len() > patterns.len(), "the documents were not found");
    documents
}

#[test]
fn the_paths_that_documents_name_exist() {
    let mut missing = Vec::new();
    for document in contributor_documents() {
        let text = std::fs::read_to_string(&document).unwrap();
        for code_span in text.split('`').skip(1).step_by(2) {
            // The path of a script may be followed by its arguments.
            let path = code_span.split_whitespace().next().unwrap_or_default();
            let is_from_root = SOURCE_FOLDERS.iter().any(|folder| path.starts_with(*folder));
            if is_from_root && !root().join(path).exists() {
                missing.push(format!("{}: {path}", document.display()));
            }
        }
    }
    assert!(missing.is_empty(), "these paths do not exist: {missing:#?}");
}

#[test]
fn the_links_of_documents_lead_to_files() {
    let mut broken = Vec::new();
    for document in contributor_documents() {
        let text = std::fs::read_to_string(&document).unwrap();
        let folder = document.parent().unwrap();
        for after_label in text.split("](").skip(1) {
            let target = after_label.split([')', '#']).next().unwrap();
            if !target.contains("://") && !folder.join(target).exists() {
                broken.push(format!("{}: {target}", document.display()));
            }
        }
    }
    assert!(broken.is_empty(), "these links lead nowhere: {broken:#?}");
}
