//! File layouts of well-known datasets: which files they have, and the import arguments for each.

use crate::error::{IngestError, Result};
use crate::file_system::InputPath;
use crate::gorse;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const BUILT_IN_DEFINITIONS: &str = include_str!("datasets.toml");
/// The maximum number of unread files that a note lists by name.
const MAX_LISTED_UNREAD_FILES: usize = 10;
/// The suffixes that a file may have in addition to its defined name.
const COMPRESSION_SUFFIXES: [&str; 3] = ["", ".gz", ".zst"];

/// The layout of one dataset.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DatasetDefinition {
    /// A one-line description.
    pub about: String,
    /// A reference to the publisher's description.
    #[serde(default)]
    pub source: String,
    files: Vec<DatasetFileSpec>,
}

/// A file name pattern, and how the matching files are imported.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct DatasetFileSpec {
    /// A file name with at most one `*`.
    name: String,
    /// The arguments of `docent import` that read these files.
    read: Vec<String>,
}

/// Files of a dataset that are imported with the same arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatasetFileGroup {
    /// The names of the files in the dataset's directory.
    pub file_names: Vec<String>,
    /// The arguments of `docent import`, without the paths.
    pub import_args: Vec<String>,
}

/// Returns the built-in dataset definitions by name.
///
/// # Errors
/// Fails only if the definitions that are compiled into the crate are malformed.
pub fn built_in_definitions() -> Result<BTreeMap<String, DatasetDefinition>> {
    parse_definitions(Path::new("datasets.toml"), BUILT_IN_DEFINITIONS)
}

/// Parses a TOML file of dataset definitions. `path` is used only in error messages.
///
/// # Errors
/// Fails with the line number if `text` is not a valid table of definitions.
pub fn parse_definitions(path: &Path, text: &str) -> Result<BTreeMap<String, DatasetDefinition>> {
    toml::from_str(text).map_err(|error| {
        let error_offset = error.span().map_or(0, |span| span.start.min(text.len()));
        let line = 1 + text[..error_offset].matches('\n').count();
        let reason = error.message().trim().replace('\n', ", ");
        IngestError::invalid_options(format!("{}:{line}: {reason}", path.display()))
    })
}

impl DatasetDefinition {
    /// Returns the dataset's files in `dir` in import order, and notes on missing and unread files.
    ///
    /// # Errors
    /// The directory cannot be read, or has none of the files.
    pub fn find_files(&self, dir: &InputPath) -> Result<(Vec<DatasetFileGroup>, Vec<String>)> {
        let entries = dir.list()?;
        // A name that is not UTF-8 cannot match any pattern.
        let names: BTreeSet<String> =
            entries.iter().filter_map(|path| Some(path.as_path().file_name()?.to_str()?.to_owned())).collect();
        let mut found = Vec::new();
        let mut missing = Vec::new();
        let mut matched: BTreeSet<&String> = BTreeSet::new();
        for DatasetFileSpec { name, read } in &self.files {
            // A file belongs to the first pattern that matches it.
            let matching = names.iter().filter(|file| matches_pattern(name, file) && matched.insert(file));
            let file_names: Vec<String> = matching.cloned().collect();
            if file_names.is_empty() {
                missing.push(name.as_str());
            } else {
                found.push(DatasetFileGroup { file_names, import_args: read.clone() });
            }
        }
        if found.is_empty() {
            return Err(IngestError::invalid_options(format!("{dir} has none of the files {}", missing.join(", ")))
                .with_hint(
                    "unpack the archive first; other names are read with `docent import csv|jsonl|items|users`",
                ));
        }

        // A file is not missing if it is there in another format.
        missing.retain(|name| matched.iter().all(|file| file.split('.').next() != name.split('.').next()));
        let mut notes = Vec::new();
        if !missing.is_empty() {
            notes.push(format!("{dir} has no {}", missing.join(", ")));
        }
        // A configuration holds no records that could be missed.
        matched.extend(names.get(gorse::CONFIG_FILE));
        let unread: Vec<&str> = names.iter().filter(|name| !matched.contains(name)).map(String::as_str).collect();
        if !unread.is_empty() {
            let (listed, unlisted) = unread.split_at(unread.len().min(MAX_LISTED_UNREAD_FILES));
            let more = if unlisted.is_empty() { String::new() } else { format!(" and {} more", unlisted.len()) };
            notes.push(format!("{dir} has files that are not imported: {}{more}", listed.join(", ")));
        }
        Ok((found, notes))
    }
}

/// Returns true if a file, compressed or not, matches a pattern with at most one `*`.
fn matches_pattern(pattern: &str, file: &str) -> bool {
    let mut uncompressed_names = COMPRESSION_SUFFIXES.iter().filter_map(|suffix| file.strip_suffix(suffix));
    uncompressed_names.any(|name| matches_wildcard(pattern, name))
}

fn matches_wildcard(pattern: &str, name: &str) -> bool {
    let Some((prefix, suffix)) = pattern.split_once('*') else { return name == pattern };
    name.len() >= prefix.len() + suffix.len() && name.starts_with(prefix) && name.ends_with(suffix)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amazon_reviews_folder() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for name in ["meta_Toys.jsonl.gz", "Toys.jsonl", "Toys.csv"] {
            std::fs::write(dir.path().join(name), "x").unwrap();
        }
        dir
    }

    #[test]
    fn files_are_found_by_name_once_and_in_order() {
        let dir = amazon_reviews_folder();
        let definitions = built_in_definitions().unwrap();
        let (groups, notes) = definitions["amazon-reviews"].find_files(&InputPath::local(dir.path())).unwrap();
        let first_files: Vec<&str> = groups.iter().map(|group| group.file_names[0].as_str()).collect();
        assert_eq!(first_files, ["meta_Toys.jsonl.gz", "Toys.jsonl"]);
        let subcommands: Vec<&str> = groups.iter().map(|group| group.import_args[0].as_str()).collect();
        assert_eq!(subcommands, ["items", "jsonl"]);
        assert_eq!(notes.len(), 1, "{notes:?}");
        assert!(notes[0].ends_with("has files that are not imported: Toys.csv"), "{notes:?}");
    }

    #[test]
    fn the_folder_of_another_dataset_is_rejected() {
        let dir = amazon_reviews_folder();
        let definitions = built_in_definitions().unwrap();
        let error = definitions["mind"].find_files(&InputPath::local(dir.path())).unwrap_err().to_string();
        assert!(error.contains("none of the files news.tsv, behaviors.tsv"), "{error}");
    }

    #[test]
    fn custom_definitions_are_parsed_and_their_errors_name_the_line() {
        let path = Path::new("mine.toml");
        let text = "[shop]\nabout = \"Ours\"\nfiles = [{ name = \"log.csv\", read = [\"csv\"] }]\n";
        assert_eq!(parse_definitions(path, text).unwrap()["shop"].about, "Ours");
        let error = parse_definitions(path, &text.replace("about", "abuot")).unwrap_err().to_string();
        assert!(error.contains("mine.toml:2:"), "{error}");
        assert!(error.contains("abuot"), "{error}");
    }
}
