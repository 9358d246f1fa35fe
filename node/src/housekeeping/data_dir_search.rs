//! Searches every file in the data directory of a stopped member for a text, to show that a purge has removed it.
//!
//! Tables and snapshots are compressed, so a search of their bytes would pass falsely. Each file is therefore
//! classified and decoded as its format requires, and a file of an unknown format makes the search incomplete.

use docent_store::file_decoder;
use memchr::memmem::Finder;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The number of bytes that are read at a time.
pub const READ_BYTES: u64 = 1 << 20;

/// The size of the largest file that is recognized as text without a known name.
const MAX_TEXT_FILE_BYTES: u64 = 1 << 30;

/// The format of a file in a data directory. Only the store's tables and Raft snapshots are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataDirFileFormat {
    JournalSegment,
    RaftSnapshot,
    StoreTable,
    StoreJournal,
    /// A list of the store's tables, or one of its marker files.
    StoreManifest,
    MetaStore,
    ModelPart,
    Checkpoint,
    Scratch,
    /// One encoded record, such as a coordinator's cluster metadata.
    Record,
    /// Any UTF-8 text, including empty files and files of zeros.
    Text,
}

impl DataDirFileFormat {
    /// Returns the name that the command line shows.
    pub fn name(self) -> &'static str {
        match self {
            DataDirFileFormat::JournalSegment => "journal_segment",
            DataDirFileFormat::RaftSnapshot => "raft_snapshot",
            DataDirFileFormat::StoreTable => "store_table",
            DataDirFileFormat::StoreJournal => "store_journal",
            DataDirFileFormat::StoreManifest => "store_manifest",
            DataDirFileFormat::MetaStore => "meta_store",
            DataDirFileFormat::ModelPart => "model_part",
            DataDirFileFormat::Checkpoint => "checkpoint",
            DataDirFileFormat::Scratch => "scratch",
            DataDirFileFormat::Record => "record",
            DataDirFileFormat::Text => "text",
        }
    }
}

/// The result of a search. Paths are relative to the data directory, and sorted.
#[derive(Debug, Default)]
pub struct SearchReport {
    /// The number of files that were searched completely.
    pub searched_count: u64,
    /// The files that contain the text.
    pub matches: Vec<(PathBuf, DataDirFileFormat)>,
    /// The files that could not be classified, read or decoded, each with the reason. They may contain the text.
    pub failures: Vec<(PathBuf, String)>,
}

/// Searches all files under `data_dir` for `text`, which must not be empty. It changes nothing.
///
/// # Errors
/// Fails if a directory cannot be listed, or if `data_dir` is not the data directory of a node or a coordinator.
pub fn search(data_dir: &Path, text: &str) -> io::Result<SearchReport> {
    let mut paths = Vec::new();
    list_files(data_dir, Path::new(""), &mut paths)?;
    if !paths.iter().any(|path| path.starts_with("journal")) {
        return Err(io::Error::other("it has no folder named journal, so it is not a member's data directory"));
    }
    paths.sort();

    let finder = Finder::new(text);
    let mut report = SearchReport::default();
    for relative_path in paths {
        match search_file(data_dir, &relative_path, &finder) {
            Ok(found_in) => {
                report.searched_count += 1;
                report.matches.extend(found_in.map(|format| (relative_path, format)));
            }
            Err(error) => report.failures.push((relative_path, error.to_string())),
        }
    }
    Ok(report)
}

fn list_files(data_dir: &Path, relative_dir: &Path, paths: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(data_dir.join(relative_dir))? {
        let entry = entry?;
        let relative_path = relative_dir.join(entry.file_name());
        if entry.path().is_dir() {
            list_files(data_dir, &relative_path, paths)?;
        } else {
            paths.push(relative_path);
        }
    }
    Ok(())
}

/// Returns the file's format if the file contains the text.
fn search_file(data_dir: &Path, relative_path: &Path, finder: &Finder<'_>) -> io::Result<Option<DataDirFileFormat>> {
    let path = data_dir.join(relative_path);
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let format = match format_from_path(relative_path) {
        Some(format) => format,
        None if is_text_file(&path)? => DataDirFileFormat::Text,
        None => return Err(io::Error::other("its format is unknown")),
    };

    let mut is_found = contains_bytes(&path, finder)?;
    match format {
        DataDirFileFormat::StoreTable => {
            file_decoder::visit_table(&path, &mut |bytes| is_found |= finder.find(bytes).is_some())?;
        }
        DataDirFileFormat::RaftSnapshot => {
            docent_raft::visit_compressed_snapshot(&path, &mut |bytes| is_found |= finder.find(bytes).is_some())?;
        }
        DataDirFileFormat::StoreJournal => file_decoder::ensure_journal_is_uncompressed(&path)?,
        _ => {}
    }
    Ok(is_found.then_some(format))
}

fn format_from_path(relative_path: &Path) -> Option<DataDirFileFormat> {
    let names: Vec<&str> = relative_path.iter().map(|name| name.to_str()).collect::<Option<_>>()?;
    // A file that is replaced atomically is first written under a temporary name.
    let file_name = names.last()?.trim_end_matches(".new");
    let is_in_store = names[0] == "state" || names[0].starts_with("state.");
    match names.as_slice() {
        ["journal", _] if file_name.ends_with(".journal") => Some(DataDirFileFormat::JournalSegment),
        ["snapshots", _] if file_name.contains(".snap") => Some(DataDirFileFormat::RaftSnapshot),
        [_, "keyspaces", _, "tables", _] if is_in_store => Some(DataDirFileFormat::StoreTable),
        [_, _] if is_in_store && file_name.ends_with(".jnl") => Some(DataDirFileFormat::StoreJournal),
        [_, "version"] | [_, "keyspaces", _, _] if is_in_store => Some(DataDirFileFormat::StoreManifest),
        ["meta", "conf" | "db" | "db.new"] | ["meta", "blobs" | "rewrite" | "values", ..] => {
            Some(DataDirFileFormat::MetaStore)
        }
        ["meta", _] if file_name.starts_with("snap.") => Some(DataDirFileFormat::MetaStore),
        ["parts", _] if starts_with_hash(file_name) => Some(DataDirFileFormat::ModelPart),
        ["scratch", _] if file_name.ends_with(".scratch") => Some(DataDirFileFormat::Scratch),
        ["checkpoints", _] if starts_with_hash(file_name) => Some(DataDirFileFormat::Checkpoint),
        [_] | ["journal", _] if file_name.ends_with(".bin") => Some(DataDirFileFormat::Record),
        _ => None,
    }
}

fn starts_with_hash(file_name: &str) -> bool {
    file_name.get(..64).is_some_and(|hash| hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn is_text_file(path: &Path) -> io::Result<bool> {
    Ok(path.metadata()?.len() <= MAX_TEXT_FILE_BYTES && std::str::from_utf8(&fs::read(path)?).is_ok())
}

fn contains_bytes(path: &Path, finder: &Finder<'_>) -> io::Result<bool> {
    let file = File::open(path)?;
    let mut buffer = Vec::new();
    while (&file).take(READ_BYTES).read_to_end(&mut buffer)? > 0 {
        if finder.find(&buffer).is_some() {
            return Ok(true);
        }
        // The text may begin at the end of this piece and continue in the next.
        buffer.drain(..buffer.len().saturating_sub(finder.needle().len()));
    }
    Ok(false)
}
