//! Records and reads the trace of what processes write and sync. A position in a trace is a number of bytes.

use crate::test_cluster::host_tools::{self, path_str};
use anyhow::{Context, Result, bail};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The kinds of records, as in `shim/record.c`.
const CREATED: u64 = 0;
const WRITTEN: u64 = 1;
const RESIZED: u64 = 2;
const LISTED: u64 = 3;
const SYNCED: u64 = 4;
/// A record starts with four words: its kind, an inode, an offset or a size, and the length of the bytes that follow.
const HEADER_BYTES: usize = 32;

/// Records what the processes with its [environment](TraceRecorder::environment) do below one directory.
#[derive(Clone, Debug)]
pub struct TraceRecorder {
    root: PathBuf,
    library: PathBuf,
    trace_path: PathBuf,
    _dir: Arc<tempfile::TempDir>,
}

impl TraceRecorder {
    /// Starts a trace in which all that is below `root` now counts as synced.
    pub fn start(root: &Path) -> Result<TraceRecorder> {
        let dir = tempfile::tempdir()?;
        let trace_path = dir.path().join("trace");
        record_as_synced(root, &mut File::create(&trace_path)?)?;
        let library = host_tools::RECORDER.build(dir.path())?;
        Ok(TraceRecorder { root: root.canonicalize()?, library, trace_path, _dir: Arc::new(dir) })
    }

    /// Returns the environment variables that make a process and its children write to the trace.
    pub fn environment(&self) -> Result<Vec<(String, String)>> {
        let variables =
            [("LD_PRELOAD", &self.library), ("DOCENT_TRACE", &self.trace_path), ("DOCENT_TRACE_ROOT", &self.root)];
        variables.into_iter().map(|(name, path)| Ok((name.to_owned(), path_str(path)?.to_owned()))).collect()
    }

    /// Holds every process before its next recorded operation, until the result is dropped. A process may only be
    /// killed meanwhile, or it could leave half a record.
    pub fn pause(&self) -> Result<File> {
        let file = File::open(&self.trace_path)?;
        file.lock()?;
        Ok(file)
    }

    /// Returns the position that follows all operations so far.
    pub fn position(&self) -> Result<usize> {
        Ok(usize::try_from(self.pause()?.metadata()?.len())?)
    }

    /// Reads the trace as it is now.
    pub fn read(&self) -> Result<Trace> {
        let _paused = self.pause()?;
        Ok(Trace { root_inode: self.root.metadata()?.ino(), bytes: fs::read(&self.trace_path)? })
    }
}

fn record_as_synced(path: &Path, trace: &mut File) -> Result<()> {
    let metadata = path.metadata()?;
    let mut bytes = Vec::new();
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            record_as_synced(&entry.path(), trace)?;
            let child = entry.metadata()?;
            write!(bytes, "{} {} {}\0", child.ino(), child.mode(), entry.file_name().to_string_lossy())?;
        }
    } else {
        bytes = fs::read(path)?;
    }
    let kind = if metadata.is_dir() { LISTED } else { WRITTEN };
    trace.write_all([kind, metadata.ino(), 0, bytes.len() as u64].map(u64::to_ne_bytes).as_flattened())?;
    trace.write_all(&bytes)?;
    Ok(trace.write_all([SYNCED, metadata.ino(), metadata.len(), 0].map(u64::to_ne_bytes).as_flattened())?)
}

/// All operations of a run, in the order in which they happened.
pub struct Trace {
    pub(super) root_inode: u64,
    bytes: Vec<u8>,
}

pub(super) struct TraceRecord<'a> {
    /// The position that follows this record.
    pub(super) end: usize,
    pub(super) inode: u64,
    pub(super) operation: FileOperation<'a>,
}

pub(super) enum FileOperation<'a> {
    /// A new file or directory has taken the inode, which a deleted one may have had.
    Created,
    Written {
        offset: u64,
        bytes: &'a [u8],
    },
    Resized {
        size: u64,
    },
    /// The directory has these entries now.
    Listed {
        entries: Vec<DirectoryEntry<'a>>,
    },
    Synced {
        size: u64,
    },
}

pub(super) struct DirectoryEntry<'a> {
    pub(super) inode: u64,
    /// The file's type and permissions, as in `stat`.
    pub(super) mode: u32,
    pub(super) name: &'a str,
}

impl Trace {
    /// Returns the position at the end of the trace.
    pub fn end(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the position after each operation.
    pub fn positions(&self) -> Result<Vec<usize>> {
        Ok(self.records(self.end())?.iter().map(|record| record.end).collect())
    }

    /// Returns the positions at which a directory that has an entry called `name` changed or was synced.
    pub fn positions_with_entry(&self, name: &str) -> Result<Vec<usize>> {
        let mut positions = Vec::new();
        for record in self.records(self.end())? {
            if let FileOperation::Listed { entries } = record.operation
                && entries.iter().any(|entry| entry.name == name)
            {
                positions.push(record.end);
            }
        }
        Ok(positions)
    }

    /// Returns the records before `position`.
    pub(super) fn records(&self, position: usize) -> Result<Vec<TraceRecord<'_>>> {
        let mut records = Vec::new();
        let mut start = 0;
        while start < position {
            let header = self.bytes.get(start..start + HEADER_BYTES).context("the trace ends within a record")?;
            let (words, _) = header.as_chunks::<8>();
            let [kind, inode, number, length] = [0, 1, 2, 3].map(|index| u64::from_ne_bytes(words[index]));
            let end = start + HEADER_BYTES + usize::try_from(length)?;
            let bytes = self.bytes.get(start + HEADER_BYTES..end).context("the trace ends within a record")?;
            let operation = match kind {
                CREATED => FileOperation::Created,
                WRITTEN => FileOperation::Written { offset: number, bytes },
                RESIZED => FileOperation::Resized { size: number },
                LISTED => FileOperation::Listed { entries: parse_entries(bytes)? },
                SYNCED => FileOperation::Synced { size: number },
                _ => bail!("the trace has a record of kind {kind} at {start}"),
            };
            records.push(TraceRecord { end, inode, operation });
            start = end;
        }
        Ok(records)
    }
}

fn parse_entries(bytes: &[u8]) -> Result<Vec<DirectoryEntry<'_>>> {
    let mut entries = Vec::new();
    for text in std::str::from_utf8(bytes)?.split_terminator('\0') {
        let (inode, rest) = text.split_once(' ').context("a directory entry has no mode")?;
        let (mode, name) = rest.split_once(' ').context("a directory entry has no name")?;
        entries.push(DirectoryEntry { inode: inode.parse()?, mode: mode.parse()?, name });
    }
    Ok(entries)
}
