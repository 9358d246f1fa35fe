//! Checks the length of the manual, that the site lists its pages, and that the paths in the documents for contributors
//! exist.

use crate::root;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A code span that starts with one of these folders is a path from the repository's root.
const SOURCE_FOLDERS: &[&str] =
    &["bench/", "chaos-tests/", "cli/", "clients/", "cluster/", "coordinator/", "docs/", "node/", "proto/"];

/// Returns the committed documents that match these patterns of Git.
fn find_documents(patterns: &[&str]) -> Vec<PathBuf> {
    let listed = Command::new("git").arg("ls-files").args(patterns).current_dir(root()).output().unwrap();
    let names = String::from_utf8(listed.stdout).unwrap();
    let documents: Vec<PathBuf> = names.lines().map(|name| root().join(name)).collect();
    assert!(documents.len() > patterns.len(), "the documents were not found");
    documents
}

#[test]
fn the_paths_that_documents_name_exist() {
    let mut missing = Vec::new();
    for document in find_documents(&["ARCHITECTURE.md", "CONTRIBUTING.md", "*/README.md"]) {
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

/// Counts the words of the Markdown files at or below `path` as `wc -w` does, including those in code blocks.
fn count_words(path: &Path) -> usize {
    if path.ends_with("node_modules") {
        0
    } else if path.is_dir() {
        std::fs::read_dir(path).unwrap().map(|entry| count_words(&entry.unwrap().path())).sum()
    } else if path.extension().is_some_and(|extension| extension == "md") {
        std::fs::read_to_string(path).unwrap().split_whitespace().count()
    } else {
        0
    }
}

#[test]
fn the_manual_has_at_most_115_000_words() {
    let word_count = count_words(&root().join("docs"));
    assert!(word_count > 0, "the manual was not found");
    assert!(word_count <= 115_000, "the manual has {word_count} words; remove history and what it says twice");
}

/// `make site` fails for a page that its navigation lacks, but CI does not build the site.
#[test]
fn the_site_lists_every_page_of_the_manual() {
    let manual = root().join("docs");
    let settings = std::fs::read_to_string(manual.join("site/mkdocs.yml")).unwrap();
    let mut pages = find_documents(&["docs/*.md", ":!docs/site"]);
    pages.retain(|page| !settings.split_whitespace().any(|word| manual.join(word) == *page));
    assert!(pages.is_empty(), "add these pages to `nav` in docs/site/mkdocs.yml: {pages:#?}");
}
