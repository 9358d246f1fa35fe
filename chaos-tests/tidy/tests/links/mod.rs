//! Checks that no link in a Markdown file, and no page of the manual that another file cites, is dead.

use crate::root;
use regex::Regex;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the path and the text of each of the repository's files that is text.
fn text_files() -> Vec<(PathBuf, String)> {
    let listed = Command::new("git").args(["ls-files", "-z"]).current_dir(root()).output().unwrap();
    let mut files = Vec::new();
    for name in String::from_utf8(listed.stdout).unwrap().split_terminator('\0') {
        let path = root().join(name);
        if let Ok(text) = std::fs::read_to_string(&path) {
            files.push((path, text));
        }
    }
    assert!(files.len() > 50, "the files were not found");
    files
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// Returns the lines of a Markdown text that are outside its code blocks.
fn prose_lines(markdown: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut is_in_code_block = false;
    for line in markdown.lines() {
        if line.trim_start().starts_with("```") {
            is_in_code_block = !is_in_code_block;
        } else if !is_in_code_block {
            lines.push(line);
        }
    }
    lines
}

/// Returns the anchors that GitHub gives to the headings of a Markdown text.
fn anchors(markdown: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose_lines(markdown).into_iter().filter(|line| line.starts_with('#')) {
        let mut anchor = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        anchor.retain(|character| character.is_alphanumeric() || character == '-' || character == '_');
        anchors.insert(anchor);
    }
    anchors
}

/// Returns true if `path` exists and, if it is Markdown and an anchor is given, has that heading.
fn target_exists(path: &Path, anchor: &str) -> bool {
    if anchor.is_empty() || !is_markdown(path) {
        return path.exists();
    }
    std::fs::read_to_string(path).is_ok_and(|markdown| anchors(&markdown).contains(anchor))
}

#[test]
fn anchors_come_from_headings_outside_code_blocks() {
    let markdown = "# `docent up`\n```sh\n# a comment\n```\n## 1. Boosts, pins and `max_n`\n";
    assert_eq!(Vec::from_iter(anchors(markdown)), ["1-boosts-pins-and-max_n", "docent-up"]);
}

#[test]
fn no_link_in_a_markdown_file_is_dead() {
    // An address with a scheme has a colon, and does not match.
    let relative_link = Regex::new(r"\]\(([^\s:#)]*)#?([^\s:)]*)\)").unwrap();
    let mut dead = Vec::new();
    for (document, text) in text_files().into_iter().filter(|(path, _)| is_markdown(path)) {
        let prose = prose_lines(&text).join("\n");
        for link in relative_link.captures_iter(&prose) {
            let target = if link[1].is_empty() { document.clone() } else { document.parent().unwrap().join(&link[1]) };
            if !target_exists(&target, &link[2]) {
                dead.push(format!("{}: {}", document.display(), &link[0]));
            }
        }
    }
    assert!(dead.is_empty(), "these links lead nowhere: {dead:#?}");
}

#[test]
fn no_page_that_a_source_file_cites_is_missing() {
    let citation = Regex::new(r"\b(docs/[\w/.-]*\w)#?([\w-]*)").unwrap();
    let mut dead = Vec::new();
    for (source, text) in text_files().into_iter().filter(|(path, _)| !is_markdown(path)) {
        // The addresses of other projects' manuals have the same folder.
        let words = text.split_whitespace().filter(|word| word.contains("docs/") && !word.contains("://"));
        for cited in words.flat_map(|word| citation.captures_iter(word)) {
            if !target_exists(&root().join(&cited[1]), &cited[2]) {
                dead.push(format!("{}: {}", source.display(), &cited[0]));
            }
        }
    }
    assert!(dead.is_empty(), "these pages or headings do not exist: {dead:#?}");
}
