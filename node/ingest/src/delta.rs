//! Lists the current files of a Delta table by replaying its newest checkpoint and the commits after it.
//!
//! This follows `PROTOCOL.md` of Delta Lake. A table that needs more than a list of files to be read correctly, such as
//! deletion vectors or column mapping, is rejected.

use crate::error::{IngestError, Result};
use crate::file::{InputFile, PartitionColumn};
use crate::file_system::{InputPath, MAX_FILES, too_many_files};
use crate::object_reader::ObjectReader;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Component, PathBuf};

pub(crate) const LOG_FOLDER: &str = "_delta_log";
pub(crate) const EXPORT_HINT: &str = "export the table's current rows as plain Parquet, and import that. In Spark: \
                                        spark.table(NAME).write.parquet(FOLDER)";

const MAX_READER_VERSION: u32 = 3;
/// Reader features that either do not change how a file is read, or whose use is detected and rejected below.
const KNOWN_FEATURES: [&str; 9] = [
    "columnMapping",
    "deletionVectors",
    "timestampNtz",
    "typeWidening",
    "typeWidening-preview",
    "v2Checkpoint",
    "vacuumProtocolCheck",
    "variantType",
    "variantType-preview",
];

/// One line of a commit, or one row of a checkpoint.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LogAction {
    add: Option<FileAction>,
    remove: Option<FileAction>,
    meta_data: Option<TableMetadata>,
    protocol: Option<TableProtocol>,
    sidecar: Option<FileAction>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct FileAction {
    /// A URI, relative to the table.
    path: String,
    partition_values: Option<BTreeMap<String, Option<String>>>,
    deletion_vector: Option<DeletionVector>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeletionVector {
    path_or_inline_dv: String,
    offset: Option<i64>,
}

#[derive(Deserialize)]
struct TableMetadata {
    configuration: Option<BTreeMap<String, Option<String>>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TableProtocol {
    min_reader_version: u32,
    reader_features: Option<Vec<String>>,
}

/// Identifies a file in the log. One commit may remove a path and add it with another deletion vector, in either order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LogicalFile {
    path: String,
    deletion_vector: Option<DeletionVector>,
}

/// The newest version of a table.
pub(crate) struct DeltaSnapshot {
    pub(crate) version: u64,
    /// The current files with their partition columns.
    pub(crate) files: BTreeMap<PathBuf, Vec<PartitionColumn>>,
}

impl DeltaSnapshot {
    /// Reads the log of the table at the canonical path `table`.
    pub(crate) fn read(table: &InputPath) -> Result<DeltaSnapshot> {
        let log_files = table.join(LOG_FOLDER).list()?;
        let segment = LogSegment::from_files(log_files).map_err(|reason| unsupported_table(table, &reason))?;
        let mut replay = LogReplay::default();
        for file in &segment.files {
            replay.apply_file(table, file, false)?;
        }
        replay.check_supported().map_err(|reason| unsupported_table(table, &reason))?;

        let mut files = BTreeMap::new();
        for (file, partition) in replay.files {
            if file.deletion_vector.is_some() {
                let error = unsupported_table(table, "it has deletion vectors, so its files still hold deleted rows");
                return Err(error.with_hint(format!("run REORG TABLE NAME APPLY (PURGE), or {EXPORT_HINT}")));
            }
            let Some(path) = resolve_uri(table, &file.path) else {
                return Err(unsupported_table(table, &format!("{} lies outside it", file.path)));
            };
            files.insert(path.as_path().to_owned(), partition);
        }
        Ok(DeltaSnapshot { version: segment.version, files })
    }
}

fn unsupported_table(table: &InputPath, reason: &str) -> IngestError {
    let message = format!("the Delta table {table} cannot be read: {reason}");
    IngestError::unreadable(message).with_hint(EXPORT_HINT)
}

fn corrupt_log(log_file: &InputPath, line: u64, reason: &str) -> IngestError {
    let message = format!("{log_file}:{line}: the Delta log cannot be read: {reason}");
    IngestError::unreadable(message).with_hint(EXPORT_HINT)
}

/// Resolves a relative URI. Returns `None` if it leads out of `folder`, as those of a shallow clone do.
fn resolve_uri(folder: &InputPath, uri: &str) -> Option<InputPath> {
    let path = PathBuf::from(percent_encoding::percent_decode_str(uri).decode_utf8().ok()?.as_ref());
    let is_inside = !uri.contains(":/") && path.components().all(|part| matches!(part, Component::Normal(_)));
    is_inside.then(|| folder.join(path))
}

/// The log files that make up the newest version, in the order in which they are applied.
struct LogSegment {
    version: u64,
    files: Vec<InputPath>,
}

impl LogSegment {
    /// Selects the newest complete checkpoint and the commits after it from the files of a log folder.
    fn from_files(paths: Vec<InputPath>) -> Result<LogSegment, String> {
        let mut commits: BTreeMap<u64, InputPath> = BTreeMap::new();
        // Checkpoint files are grouped by version and number of parts.
        let mut checkpoints: BTreeMap<(u64, usize), Vec<InputPath>> = BTreeMap::new();
        for path in paths {
            let name = path.name();
            let name_parts: Vec<&str> = name.split('.').collect();
            let Ok(version) = name_parts[0].parse::<u64>() else { continue };
            match name_parts[1..] {
                ["json"] => {
                    commits.insert(version, path);
                }
                ["checkpoint", "parquet"] | ["checkpoint", _, "json" | "parquet"] => {
                    checkpoints.insert((version, 1), vec![path]);
                }
                ["checkpoint", _, part_count, "parquet"] => {
                    checkpoints.entry((version, part_count.parse().unwrap_or(0))).or_default().push(path);
                }
                _ => {}
            }
        }
        let newest_checkpoint = checkpoints.keys().next_back().map(|(version, _)| *version);
        let newest_commit = commits.keys().next_back().copied();
        let version = newest_commit.max(newest_checkpoint).ok_or("its log is empty")?;

        // A writer that crashed may have written only some of the parts of a checkpoint.
        let complete = checkpoints.into_iter().rev().find(|((_, part_count), parts)| parts.len() == *part_count);
        let (first_commit, mut files) = match complete {
            Some(((checkpoint_version, _), parts)) => (checkpoint_version.saturating_add(1), parts),
            None => (0, Vec::new()),
        };
        for commit in first_commit..=version {
            files.push(commits.remove(&commit).ok_or_else(|| format!("its log lacks version {commit}"))?);
        }
        Ok(LogSegment { version, files })
    }
}

/// The state of a table while its log is applied.
#[derive(Default)]
struct LogReplay {
    files: BTreeMap<LogicalFile, Vec<PartitionColumn>>,
    metadata: Option<TableMetadata>,
    protocol: Option<TableProtocol>,
}

impl LogReplay {
    /// Applies the actions of a commit, a checkpoint, or a sidecar file that holds a part of a checkpoint.
    fn apply_file(&mut self, table: &InputPath, log_file: &InputPath, is_sidecar: bool) -> Result<()> {
        let mut reader = ObjectReader::open(&InputFile::open_at(log_file)?)?;
        while let Some(row) = reader.next_object()? {
            let object = row.record.map_err(|reason| corrupt_log(log_file, row.line, &reason.message))?;
            let action: LogAction = serde_json::from_value(Value::Object(object))
                .map_err(|error| corrupt_log(log_file, row.line, &error.to_string()))?;

            if let Some(FileAction { path, deletion_vector, .. }) = action.remove {
                self.files.remove(&LogicalFile { path, deletion_vector });
            }
            if let Some(FileAction { path, partition_values, deletion_vector }) = action.add {
                let values = partition_values.unwrap_or_default();
                let partition = values.into_iter().map(|(name, value)| PartitionColumn { name, value }).collect();
                self.files.insert(LogicalFile { path, deletion_vector }, partition);
            }
            if self.files.len() > MAX_FILES {
                return Err(too_many_files());
            }
            if let Some(sidecar) = action.sidecar {
                // A sidecar must not refer to another one, or the recursion might never end.
                match resolve_uri(&table.join(LOG_FOLDER).join("_sidecars"), &sidecar.path) {
                    Some(path) if !is_sidecar => self.apply_file(table, &path, true)?,
                    _ => return Err(corrupt_log(log_file, row.line, "a sidecar file has an invalid path")),
                }
            }
            self.metadata = action.meta_data.or(self.metadata.take());
            self.protocol = action.protocol.or(self.protocol.take());
        }
        Ok(())
    }

    fn check_supported(&self) -> Result<(), String> {
        let (Some(protocol), Some(metadata)) = (&self.protocol, &self.metadata) else {
            return Err("its log has no protocol or no metadata".to_owned());
        };
        if protocol.min_reader_version > MAX_READER_VERSION {
            return Err(format!("it needs reader version {}", protocol.min_reader_version));
        }
        let mut features = protocol.reader_features.iter().flatten();
        if let Some(feature) = features.find(|feature| !KNOWN_FEATURES.contains(&feature.as_str())) {
            return Err(format!("it needs the reader feature {feature}"));
        }
        if let Some(configuration) = &metadata.configuration
            && let Some(Some(mode)) = configuration.get("delta.columnMapping.mode")
            && !mode.eq_ignore_ascii_case("none")
        {
            return Err("it uses column mapping, so its files do not have the names of its columns".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_system::file_name;
    use crate::folders;
    use crate::parquet::tests::{TestValues, write_file};
    use serde_json::json;

    /// A table with the data files `a`, `b c` and `d`, of which the first commit adds the first two.
    struct TestTable(tempfile::TempDir);

    impl TestTable {
        fn new() -> TestTable {
            let table = TestTable(tempfile::tempdir().unwrap());
            std::fs::create_dir(table.0.path().join(LOG_FOLDER)).unwrap();
            for name in ["a", "b c", "d"] {
                std::fs::write(table.0.path().join(name), "PAR1").unwrap();
            }
            let actions = [
                json!({ "protocol": { "minReaderVersion": 1 } }),
                json!({ "metaData": {} }),
                action("add", "a"),
                action("add", "b%20c"),
            ];
            table.commit(0, &actions);
            table
        }

        fn log_file(&self, version: u64, extension: &str) -> PathBuf {
            self.0.path().join(LOG_FOLDER).join(format!("{version:020}.{extension}"))
        }

        fn commit(&self, version: u64, actions: &[Value]) {
            let lines: Vec<String> = actions.iter().map(Value::to_string).collect();
            std::fs::write(self.log_file(version, "json"), lines.join("\n")).unwrap();
        }

        /// Returns the names of the files that an import of the given paths reads. The empty path is the whole table.
        fn imported_files(&self, names: &[&str]) -> Result<Vec<String>> {
            let paths: Vec<InputPath> = names.iter().map(|name| InputPath::local(self.0.path().join(name))).collect();
            Ok(folders::find_files(&paths)?.inputs.iter().map(|input| file_name(input.path())).collect())
        }
    }

    fn action(kind: &str, path: &str) -> Value {
        json!({ kind: { "path": path, "partitionValues": { "type": "view" } } })
    }

    #[test]
    fn removed_and_uncommitted_files_are_not_imported() {
        let table = TestTable::new();
        table.commit(1, &[action("remove", "a")]);
        assert_eq!(table.imported_files(&[""]).unwrap(), ["b c"]);
        assert_eq!(table.imported_files(&["_delta_log", "a", "b c", "d"]).unwrap(), ["b c"]);
        let found = folders::find_files(&[InputPath::local(table.0.path())]).unwrap();
        let column = PartitionColumn { name: "type".to_owned(), value: Some("view".to_owned()) };
        assert_eq!(found.inputs[0].partition(), [column]);
    }

    #[test]
    fn a_complete_checkpoint_replaces_the_commits_before_it() {
        let table = TestTable::new();
        table.commit(8, &[action("add", "d")]);
        assert!(table.imported_files(&[""]).unwrap_err().to_string().contains("its log lacks version 1"));

        let fields = "optional group add { required binary path (UTF8); }
            optional group protocol { required int32 minReaderVersion; }
            optional group metaData { required binary id (UTF8); }";
        let columns = vec![
            TestValues::texts(&["a"]).nested(&[1, 0, 0], &[]),
            TestValues::Integers(vec![1]).nested(&[0, 1, 0], &[]),
            TestValues::texts(&["id"]).nested(&[0, 0, 1], &[]),
        ];
        write_file(&table.log_file(7, "checkpoint.parquet"), fields, columns);
        std::fs::write(table.log_file(8, "checkpoint.0000000001.0000000002.parquet"), "half").unwrap();
        assert_eq!(table.imported_files(&[""]).unwrap(), ["a", "d"]);
    }

    #[test]
    fn a_table_that_would_be_misread_is_refused() {
        let with_vector = json!({ "add": { "path": "a", "deletionVector": { "pathOrInlineDv": "x" } } });
        let cases = [
            (vec![with_vector, action("remove", "a")], "deletion vectors"),
            (
                vec![json!({ "metaData": { "configuration": { "delta.columnMapping.mode": "name" } } })],
                "column mapping",
            ),
            (vec![json!({ "protocol": { "minReaderVersion": 3, "readerFeatures": ["new"] } })], "feature new"),
            (vec![action("add", "s3://bucket/a")], "outside"),
            (vec![json!({ "remove": 5 })], "log cannot be read"),
        ];
        for (actions, message) in cases {
            let table = TestTable::new();
            table.commit(1, &actions);
            for names in [[""], ["a"]] {
                let failure = table.imported_files(&names).unwrap_err();
                assert!(failure.to_string().contains(message), "{failure}");
            }
        }
    }
}
