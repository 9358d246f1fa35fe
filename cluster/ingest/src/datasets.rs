//! Import recipes for known data sets: a table of names and flags, which users can extend with a file.

use crate::error::{IngestError, Result};
use crate::folders;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Those that everybody has.
const BUILT_IN_DEFINITIONS: &str = include_str!("datasets.toml");
/// Files that are named of those that are not read.
const MAX_LISTED_UNREAD_FILES: usize = 10;
/// Endings of packed files.
const COMPRESSION_SUFFIXES: [&str; 3] = ["", ".gz", ".zst"];

/// One data set.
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

/// Files of a data set.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct DatasetFileSpec {
    /// With at most one `*`.
    name: String,
    read: Vec<String>,
}

/// Files of a data set that are read alike, and what stands behind `docent import` to read them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatasetFileGroup {
    pub paths: Vec<PathBuf>,
    /// Without the files.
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
        let line = error.span().map_or(1, |span| 1 + text[..span.start.min(text.len())].matches('\n').count());
        IngestError::invalid_options(format!(
            "{}:{line}: {}",
            path.display(),
            error.message().trim().replace('\n', ", ")
        ))
    })
}

impl DatasetDefinition {
    /// Its files that are in `dir`, in the order in which they are read, and what to say of the rest.
    ///
    /// # Errors
    /// The directory cannot be read, or has none of them.
    pub fn find_files(&self, dir: &Path) -> Result<(Vec<DatasetFileGroup>, Vec<String>)> {
        let entries = folders::list_entries(dir)?;
        // Names that are no text are nobody's.
        let names: BTreeSet<String> =
            entries.iter().filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect();
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        let mut taken = BTreeSet::new();
        for DatasetFileSpec { name, read } in &self.files {
            let files = names.iter().filter(|file| matches_pattern(name, file) && taken.insert(*file));
            let paths: Vec<PathBuf> = files.map(|file| dir.join(file)).collect();
            match paths.is_empty() {
                true => missing.push(name.as_str()),
                false => found.push(DatasetFileGroup { paths, import_args: read.clone() }),
            }
        }
        if found.is_empty() {
            return Err(IngestError::invalid_options(format!(
                "{} has none of the files {}",
                dir.display(),
                missing.join(", ")
            ))
            .with_hint("unpack the archive first; other names are read with `docent import csv|jsonl|items|users`"));
        }
        let others: Vec<&str> = names.iter().filter(|name| !taken.contains(name)).map(String::as_str).collect();
        let more = others.len().saturating_sub(MAX_LISTED_UNREAD_FILES);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let told = [
            ("has no", missing.join(", ")),
            ("has more, which is not read:", others[..others.len().min(MAX_LISTED_UNREAD_FILES)].join(", ") + &more),
        ];
        let told = told.into_iter().filter(|(_, names)| !names.is_empty());
        Ok((found, told.map(|(what, names)| format!("{} {what} {names}", dir.display())).collect()))
    }
}

/// Whether a file is meant by a name with at most one `*`, packed or not.
fn matches_pattern(name: &str, file: &str) -> bool {
    COMPRESSION_SUFFIXES.iter().filter_map(|packed| file.strip_suffix(packed)).any(|file| match name.split_once('*') {
        None => file == name,
        Some((start, end)) => file.len() >= start.len() + end.len() && file.starts_with(start) && file.ends_with(end),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_found_by_name_once_and_in_order() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["meta_Toys.jsonl.gz", "Toys.jsonl", "Toys.csv"] {
            std::fs::write(dir.path().join(name), "x").unwrap();
        }
        let all = built_in_definitions().unwrap();
        let (found, rest) = all["amazon-reviews"].find_files(dir.path()).unwrap();
        let names: Vec<_> =
            found.iter().map(|found| (found.paths[0].file_name().unwrap(), &*found.import_args[0])).collect();
        assert_eq!(names, [("meta_Toys.jsonl.gz".as_ref(), "items"), ("Toys.jsonl".as_ref(), "jsonl")]);
        assert!(rest.len() == 1 && rest[0].ends_with("has more, which is not read: Toys.csv"), "{rest:?}");
        let refused = all["mind"].find_files(dir.path()).unwrap_err().to_string();
        assert!(refused.contains("none of the files news.tsv, behaviors.tsv"), "{refused}");
    }

    #[test]
    fn custom_definitions_are_parsed_and_their_errors_name_the_line() {
        let path = Path::new("mine.toml");
        let text = "[shop]\nabout = \"Ours\"\nfiles = [{ name = \"log.csv\", read = [\"csv\"] }]\n";
        assert_eq!(parse_definitions(path, text).unwrap()["shop"].about, "Ours");
        let refused = parse_definitions(path, &text.replace("about", "abuot")).unwrap_err().to_string();
        assert!(refused.contains("mine.toml:2:") && refused.contains("abuot"), "{refused}");
    }
}
