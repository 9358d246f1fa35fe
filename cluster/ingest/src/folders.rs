//! Finds the files of an import: tables that are folders, their partition columns, and table formats with a log.
//!
//! Delta, Iceberg, Hudi and Paimon leave deleted rows in old Parquet files. Rows are often deleted because a person
//! asked for it, so such files are read only if the table's log says that they are current.

use crate::delta::{self, DeltaSnapshot};
use crate::error::{IngestError, Result};
use crate::file::{InputFile, PartitionColumn};
use crate::listing::{MAX_FILES, file_name, list_entries, too_many_files};
use crate::messages;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The maximum number of skipped files that are named.
const MAX_LISTED_SKIPPED_FILES: usize = 5;
/// The partition value with which Hive and Spark write null.
const NULL_PARTITION: &str = "__HIVE_DEFAULT_PARTITION__";

/// The files to import, in order, and notes on those that were skipped.
#[derive(Debug)]
pub struct FoundFiles {
    pub inputs: Vec<InputFile>,
    pub notes: Vec<String>,
}

/// Opens the given files, and the files below the given folders.
///
/// # Errors
/// A path cannot be read, a folder has no files, or a table's deleted rows cannot be separated from its current ones.
pub fn find_files(paths: &[PathBuf]) -> Result<FoundFiles> {
    let mut search = FileSearch::default();
    for path in paths {
        if is_marker_file(path) {
            search.skip("not data", path);
        } else if path.is_dir() {
            let found_before = search.inputs.len();
            search.add_folder(path)?;
            if search.inputs.len() == found_before && search.snapshots.is_empty() && paths.len() == 1 {
                return Err(IngestError::invalid_options(format!(
                    "the folder {} has no files to import",
                    path.display()
                )));
            }
        } else if is_json_lines(path) {
            // An export without records writes an empty file.
            search.add_file(InputFile::open_or_empty(path)?)?;
        } else {
            search.add_file(InputFile::open(path)?)?;
        }
    }
    let mut notes = search.notes;
    for (reason, SkippedFiles { count, names }) in search.skipped {
        let more = if count > names.len() { ", ..." } else { "" };
        notes.push(format!(
            "skipped {} ({reason}): {}{more}",
            messages::pluralize(count as u64, "path"),
            names.join(", ")
        ));
    }
    Ok(FoundFiles { inputs: search.inputs, notes })
}

/// Returns true if the name is that of a file of JSON lines, compressed or not.
pub fn is_json_lines(path: &Path) -> bool {
    let name = file_name(path).to_lowercase();
    let name = name.strip_suffix(".gz").or_else(|| name.strip_suffix(".zst")).unwrap_or(&name);
    [".jsonl", ".ndjson", ".json"].iter().any(|ending| name.ends_with(ending))
}

#[derive(Default)]
struct SkippedFiles {
    count: usize,
    names: Vec<String>,
}

/// The state of a walk through the paths of an import.
#[derive(Default)]
struct FileSearch {
    inputs: Vec<InputFile>,
    notes: Vec<String>,
    /// The skipped files, by the reason for skipping them.
    skipped: BTreeMap<&'static str, SkippedFiles>,
    /// The Delta tables whose logs have been read, by their canonical paths.
    snapshots: BTreeMap<PathBuf, DeltaSnapshot>,
    /// The canonical paths of the folders that have been listed. Symbolic links could otherwise cause an endless walk.
    visited_folders: BTreeSet<PathBuf>,
}

impl FileSearch {
    fn skip(&mut self, reason: &'static str, path: &Path) {
        let skipped = self.skipped.entry(reason).or_default();
        skipped.count += 1;
        if skipped.names.len() < MAX_LISTED_SKIPPED_FILES {
            skipped.names.push(path.display().to_string());
        }
    }

    fn push(&mut self, input: InputFile) -> Result<()> {
        if self.inputs.len() == MAX_FILES {
            return Err(too_many_files());
        }
        self.inputs.push(input);
        Ok(())
    }

    fn add_folder(&mut self, folder: &Path) -> Result<()> {
        let canonical = canonicalize(folder)?;
        if let Some(table) = find_delta_table(&canonical)? {
            return self.add_delta_folder(folder, &canonical, table);
        }
        if !self.visited_folders.insert(canonical) {
            return Ok(());
        }
        for path in list_entries(folder)? {
            if file_name(&path).starts_with(['_', '.']) {
                self.skip("the name begins with _ or .", &path);
            } else if path.is_dir() {
                self.add_folder(&path)?;
            } else {
                self.add_file(InputFile::open_or_empty(&path)?)?;
            }
        }
        Ok(())
    }

    /// Adds the current files of a Delta table that lie below `folder`. A file that is missing is an error.
    fn add_delta_folder(&mut self, folder: &Path, canonical: &Path, table: &Path) -> Result<()> {
        let mut inputs = Vec::new();
        for (path, partition) in self.snapshot(table)?.files() {
            if let Ok(relative) = path.strip_prefix(canonical) {
                inputs.push(InputFile::open(&folder.join(relative))?.with_partition(partition.to_vec()));
            }
        }
        for input in inputs {
            self.push(input)?;
        }
        Ok(())
    }

    fn add_file(&mut self, input: InputFile) -> Result<()> {
        if input.size_bytes() == 0 {
            self.skip("empty", input.path());
            return Ok(());
        }
        if input.is_parquet() {
            let path = canonicalize(input.path())?;
            if let Some(table) = find_delta_table(&path)? {
                let Some(partition) = self.snapshot(table)?.partition_for_file(&path).map(<[_]>::to_vec) else {
                    self.skip("not in the current version of the Delta table", input.path());
                    return Ok(());
                };
                return self.push(input.with_partition(partition));
            }
        }
        let partition = partition_from_path(input.path());
        self.push(input.with_partition(partition))
    }

    /// Returns the newest version of a Delta table, reading its log on first use.
    fn snapshot(&mut self, table: &Path) -> Result<&DeltaSnapshot> {
        match self.snapshots.entry(table.to_owned()) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => {
                let snapshot = DeltaSnapshot::read(table)?;
                let files = messages::pluralize(snapshot.files().count() as u64, "file");
                let version = snapshot.version();
                self.notes.push(format!("{} is a Delta table; its version {version} has {files}", table.display()));
                Ok(entry.insert(snapshot))
            }
        }
    }
}

fn canonicalize(path: &Path) -> Result<PathBuf> {
    path.canonicalize().map_err(|error| IngestError::io(path, &error))
}

/// Returns true for the marker files that writers put next to their data, and that a pattern such as `table/*` matches.
fn is_marker_file(path: &Path) -> bool {
    const NAMES: [&str; 7] =
        ["_SUCCESS", "_metadata", "_common_metadata", "_temporary", "_spark_metadata", "_delta_log", "_change_data"];
    const PREFIXES: [&str; 3] = ["_started_", "_committed_", "deletion_vector_"];
    let name = file_name(path);
    NAMES.contains(&name.as_str()) || PREFIXES.iter().any(|prefix| name.starts_with(prefix)) || name.ends_with(".crc")
}

/// Returns the root of the Delta table that a canonical path lies in.
///
/// # Errors
/// It lies in a table of a format whose log is not read.
fn find_delta_table(path: &Path) -> Result<Option<&Path>> {
    // Delta goes first, because a Delta table may publish Iceberg or Hudi metadata as well.
    if let Some(table) = path.ancestors().find(|folder| folder.join(delta::LOG_FOLDER).is_dir()) {
        return Ok(Some(table));
    }
    for folder in path.ancestors() {
        let format = if folder.join(".hoodie").is_dir() {
            "a Hudi"
        } else if has_iceberg_metadata(folder) {
            "an Iceberg"
        } else if ["snapshot", "manifest", "schema"].iter().all(|name| folder.join(name).is_dir()) {
            "a Paimon"
        } else {
            continue;
        };
        let message = format!("{} is {format} table, whose files may hold deleted and outdated rows", folder.display());
        return Err(IngestError::unreadable(message).with_hint(delta::EXPORT_HINT));
    }
    Ok(None)
}

fn has_iceberg_metadata(folder: &Path) -> bool {
    let Ok(entries) = std::fs::read_dir(folder.join("metadata")) else { return false };
    entries.flatten().any(|entry| entry.file_name().to_string_lossy().contains(".metadata.json"))
}

/// Reads the folders named `column=value` directly above a file.
fn partition_from_path(path: &Path) -> Vec<PartitionColumn> {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let mut columns = Vec::new();
    for folder in path.ancestors().skip(1).map(file_name) {
        let Some((name, value)) = folder.split_once('=').filter(|(name, _)| !name.is_empty()) else { break };
        let value = (value != NULL_PARTITION).then(|| percent_decode(value));
        columns.insert(0, PartitionColumn { name: percent_decode(name), value });
    }
    columns
}

fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::csv::CsvDialect;
    use crate::object_reader::ObjectReader;
    use serde_json::{Value, json};

    fn temp_folder(files: &[(&str, &str)]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        folder
    }

    #[test]
    fn a_folder_is_a_table_and_its_subfolders_are_columns() {
        let folder = temp_folder(&[
            ("_SUCCESS", ""),
            ("_temporary/0/part.json", "{}"),
            ("type=add%20to%20cart/day=__HIVE_DEFAULT_PARTITION__/part.json", r#"{"user":"ada"}"#),
            ("type=view/.part.json.crc", "x"),
            ("type=view/part.csv", "user\nbob\n"),
        ]);
        // The folder is named once as a whole, and once by its entries, as a shell expands `folder/*`.
        for paths in [vec![folder.path().to_owned()], list_entries(folder.path()).unwrap()] {
            let found = find_files(&paths).unwrap();
            assert!(found.notes.concat().contains("_SUCCESS"), "{found:?}");
            let [json, csv] = &found.inputs[..] else { panic!("{found:?}") };
            let object = ObjectReader::open(json).unwrap().next_object().unwrap().unwrap().record.unwrap();
            assert_eq!(Value::Object(object), json!({ "user": "ada", "type": "add to cart", "day": null }));
            let mut records = CsvDialect::default().open_records(csv).unwrap();
            let lines = std::iter::from_fn(|| records.next_record().unwrap()).map(|record| record.fields.unwrap());
            assert_eq!(lines.collect::<Vec<_>>(), [["user", "type"], ["bob", "view"]]);
        }
    }

    #[test]
    fn tables_whose_log_is_not_read_are_refused() {
        for (marker, format) in [("metadata/v1.metadata.json", "Iceberg"), (".hoodie/hoodie.properties", "Hudi")] {
            let folder = temp_folder(&[(marker, "{}"), ("data/part.parquet", "PAR1")]);
            for path in ["", "data", "data/part.parquet"] {
                let failure = find_files(&[folder.path().join(path)]).unwrap_err();
                assert!(failure.to_string().contains(format), "{failure}");
            }
        }
    }
}
