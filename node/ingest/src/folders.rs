//! Finds the files of an import: tables that are folders, their partition columns, and table formats with a log.
//!
//! Delta, Iceberg, Hudi and Paimon leave deleted rows in old Parquet files. Rows are often deleted because a person
//! asked for it, so such files are read only if the table's log says that they are current.

use crate::delta::{self, DeltaSnapshot};
use crate::error::{IngestError, Result};
use crate::file::{InputFile, PartitionColumn};
use crate::file_system::{InputPath, MAX_FILES, PathKind, file_name, too_many_files};
use crate::messages;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The maximum number of skipped files that are named.
const MAX_LISTED_SKIPPED_FILES: usize = 5;
/// The partition value with which Hive and Spark write null.
const NULL_PARTITION: &str = "__HIVE_DEFAULT_PARTITION__";
const PARTIAL_EXPORT_REASON: &str = "an unfinished export";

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
pub fn find_files(paths: &[InputPath]) -> Result<FoundFiles> {
    let mut search = FileSearch::default();
    for path in paths {
        if is_marker_file(path) {
            search.skip("not data", path);
        } else if is_partial_export(path) {
            search.skip(PARTIAL_EXPORT_REASON, path);
        } else if path.kind()? == PathKind::Folder {
            search.add_folder(path, 0)?;
        } else if is_json_lines(path.as_path()) {
            // An export without records writes an empty file.
            search.add_file(path, InputFile::open_or_empty(path)?, 0)?;
        } else {
            search.add_file(path, InputFile::open_at(path)?, 0)?;
        }
    }
    if let [path] = paths
        && search.inputs.is_empty()
        && search.snapshots.is_empty()
    {
        if is_partial_export(path) {
            return Err(IngestError::invalid_options(format!("{path} is {PARTIAL_EXPORT_REASON}"))
                .with_hint("export again; to import the file all the same, rename it"));
        }
        if !is_marker_file(path) && path.kind()? == PathKind::Folder {
            return Err(IngestError::invalid_options(format!("the folder {path} has no files to import")));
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
    /// Whether the search for a table's log was denied access to a folder, which is reported once.
    was_denied_access: bool,
}

impl FileSearch {
    fn skip(&mut self, reason: &'static str, path: &InputPath) {
        let skipped = self.skipped.entry(reason).or_default();
        skipped.count += 1;
        if skipped.names.len() < MAX_LISTED_SKIPPED_FILES {
            skipped.names.push(path.to_string());
        }
    }

    fn push(&mut self, input: InputFile) -> Result<()> {
        if self.inputs.len() == MAX_FILES {
            return Err(too_many_files());
        }
        self.inputs.push(input);
        Ok(())
    }

    /// Adds the files below a folder. `depth` is the number of folders between the path that the user gave and its
    /// entries, without that path itself.
    fn add_folder(&mut self, folder: &InputPath, depth: usize) -> Result<()> {
        let canonical = folder.canonicalize()?;
        if let Some(table) = self.find_delta_table(&canonical)? {
            return self.add_delta_folder(folder, &canonical, &table);
        }
        if !self.visited_folders.insert(canonical.as_path().to_owned()) {
            return Ok(());
        }
        for path in folder.list()? {
            if path.name().starts_with(['_', '.']) {
                self.skip("the name begins with _ or .", &path);
            } else if path.name().starts_with("~$") {
                self.skip("the lock file of a workbook", &path);
            } else if is_partial_export(&path) {
                self.skip(PARTIAL_EXPORT_REASON, &path);
            } else if path.kind()? == PathKind::Folder {
                self.add_folder(&path, depth + 1)?;
            } else {
                self.add_file(&path, InputFile::open_or_empty(&path)?, depth)?;
            }
        }
        Ok(())
    }

    /// Adds the current files of a Delta table that lie below `folder`. A file that is missing is an error.
    fn add_delta_folder(&mut self, folder: &InputPath, canonical: &InputPath, table: &InputPath) -> Result<()> {
        let mut inputs = Vec::new();
        for (path, partition) in &self.snapshot(table)?.files {
            if let Ok(relative) = path.strip_prefix(canonical.as_path()) {
                inputs.push(InputFile::open_at(&folder.join(relative))?.with_partition(partition.clone()));
            }
        }
        for input in inputs {
            self.push(input)?;
        }
        Ok(())
    }

    fn add_file(&mut self, path: &InputPath, input: InputFile, depth: usize) -> Result<()> {
        if input.size_bytes() == 0 {
            self.skip("empty", path);
            return Ok(());
        }
        if input.is_parquet() {
            let canonical = path.canonicalize()?;
            let folder = canonical.with_path(canonical.as_path().parent().unwrap_or(canonical.as_path()));
            if let Some(table) = self.find_delta_table(&folder)? {
                let Some(partition) = self.snapshot(&table)?.files.get(canonical.as_path()).cloned() else {
                    self.skip("not in the current version of the Delta table", path);
                    return Ok(());
                };
                return self.push(input.with_partition(partition));
            }
        }
        self.push(input.with_partition(partition_from_path(path.as_path(), depth)))
    }

    /// Returns the newest version of a Delta table, reading its log on first use.
    fn snapshot(&mut self, table: &InputPath) -> Result<&DeltaSnapshot> {
        match self.snapshots.entry(table.as_path().to_owned()) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => {
                let snapshot = DeltaSnapshot::read(table)?;
                let files = messages::pluralize(snapshot.files.len() as u64, "file");
                let version = snapshot.version;
                self.notes.push(format!("{table} is a Delta table; its version {version} has {files}"));
                Ok(entry.insert(snapshot))
            }
        }
    }

    /// Returns the root of the Delta table that a canonical folder is or lies in.
    ///
    /// # Errors
    /// It lies in a table of a format whose log is not read.
    fn find_delta_table(&mut self, folder: &InputPath) -> Result<Option<InputPath>> {
        let ancestors: Vec<InputPath> = folder.as_path().ancestors().map(|path| folder.with_path(path)).collect();
        // Delta goes first, because a Delta table may publish Iceberg or Hudi metadata as well.
        for ancestor in &ancestors {
            if self.has_subfolders(ancestor, &[delta::LOG_FOLDER])? {
                return Ok(Some(ancestor.clone()));
            }
        }
        for ancestor in &ancestors {
            let format = if self.has_subfolders(ancestor, &[".hoodie"])? {
                "a Hudi"
            } else if self.has_subfolders(ancestor, &["metadata"])? && has_iceberg_metadata(ancestor)? {
                "an Iceberg"
            } else if self.has_subfolders(ancestor, &["snapshot", "manifest", "schema"])? {
                "a Paimon"
            } else {
                continue;
            };
            let message = format!("{ancestor} is {format} table, whose files may hold deleted and outdated rows");
            return Err(IngestError::unreadable(message).with_hint(delta::EXPORT_HINT));
        }
        Ok(None)
    }

    /// Returns true if a folder has all of these subfolders. Credentials often reach no further than the data itself,
    /// so a refusal does not stop the import.
    fn has_subfolders(&mut self, folder: &InputPath, names: &[&str]) -> Result<bool> {
        for name in names {
            match folder.join(name).is_folder() {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    if !self.was_denied_access {
                        self.was_denied_access = true;
                        self.notes.push(format!(
                            "{folder} may not be listed; if it is a Delta or Iceberg table, deleted rows are imported"
                        ));
                    }
                    return Ok(false);
                }
                Err(error) => return Err(folder.read_error(&error)),
            }
        }
        Ok(true)
    }
}

/// Returns true for the marker files that writers put next to their data, and that a pattern such as `table/*` matches.
fn is_marker_file(path: &InputPath) -> bool {
    const NAMES: [&str; 7] =
        ["_SUCCESS", "_metadata", "_common_metadata", "_temporary", "_spark_metadata", "_delta_log", "_change_data"];
    const PREFIXES: [&str; 3] = ["_started_", "_committed_", "deletion_vector_"];
    let name = path.name();
    NAMES.contains(&name.as_str()) || PREFIXES.iter().any(|prefix| name.starts_with(prefix)) || name.ends_with(".crc")
}

/// Returns true for the file that `docent export` leaves behind if it is killed.
fn is_partial_export(path: &InputPath) -> bool {
    path.name().ends_with(".partial")
}

fn has_iceberg_metadata(folder: &InputPath) -> Result<bool> {
    let metadata = folder.join("metadata");
    match metadata.list_unsorted() {
        Ok(paths) => Ok(paths.iter().any(|path| file_name(path).contains(".metadata.json"))),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(false),
        Err(error) => Err(metadata.read_error(&error)),
    }
}

/// Reads the folders named `column=value` above a file. Among the nearest `depth` folders, which lie inside the table
/// that the user named, others are passed over. Further up, the first other folder ends the search.
fn partition_from_path(path: &Path, depth: usize) -> Vec<PartitionColumn> {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let mut columns = Vec::new();
    for (distance, folder) in path.ancestors().skip(1).map(file_name).enumerate() {
        match folder.split_once('=').filter(|(name, _)| !name.is_empty()) {
            Some((name, value)) => {
                let value = (value != NULL_PARTITION).then(|| percent_decode(value));
                columns.insert(0, PartitionColumn { name: percent_decode(name), value });
            }
            None if distance < depth => {}
            None => break,
        }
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
            ("type=view/batch 1/part.csv", "user\nbob\n"),
            ("type=view/events.jsonl.partial", "{}"),
        ]);
        // The folder is named once as a whole, and once by its entries, as a shell expands `folder/*`.
        let table = InputPath::local(folder.path());
        for paths in [vec![table.clone()], table.list().unwrap()] {
            let found = find_files(&paths).unwrap();
            assert!(found.notes.concat().contains("_SUCCESS"), "{found:?}");
            let [json, csv] = &found.inputs[..] else { panic!("{found:?}") };
            let object = ObjectReader::open(json).unwrap().next_object().unwrap().unwrap().record.unwrap();
            assert_eq!(Value::Object(object), json!({ "user": "ada", "type": "add to cart", "day": null }));
            let mut records = CsvDialect::default().open_records(csv).unwrap();
            let lines = std::iter::from_fn(|| records.next_record().unwrap()).map(|record| record.record.unwrap());
            assert_eq!(lines.collect::<Vec<_>>(), [["user", "type"], ["bob", "view"]]);
        }
    }

    #[test]
    fn tables_whose_log_is_not_read_are_refused() {
        for (marker, format) in [("metadata/v1.metadata.json", "Iceberg"), (".hoodie/hoodie.properties", "Hudi")] {
            let folder = temp_folder(&[(marker, "{}"), ("data/part.parquet", "PAR1")]);
            for path in ["", "data", "data/part.parquet"] {
                let failure = find_files(&[InputPath::local(folder.path().join(path))]).unwrap_err();
                assert!(failure.to_string().contains(format), "{failure}");
            }
        }
    }
}
