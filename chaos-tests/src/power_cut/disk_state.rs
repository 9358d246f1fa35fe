//! The files and directories at one position of a trace, and what a power cut leaves of them.

use super::SeededChoices;
use super::trace::{FileOperation, Trace};
use anyhow::Result;
use nix::libc::{S_IFDIR, S_IFMT};
use std::collections::HashMap;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The unit in which a disk writes.
const SECTOR_BYTES: usize = 512;

/// What survives of the changes that were not synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survivors {
    Nothing,
    /// All names but no data, as on a file system whose journal holds only metadata. New files are empty.
    Names,
    /// Each directory and each file keeps its changes up to a point of its own, which may lie within a write.
    Torn {
        seed: u64,
    },
    /// The processes were killed, but the power stayed on.
    Everything,
}

/// The history of every file and directory up to one position of a trace.
pub struct DiskState<'a> {
    files: Vec<FileHistory<'a>>,
    /// The index in `files` of the file that has each inode now.
    by_inode: HashMap<u64, usize>,
    root: usize,
}

/// The changes of one file or directory, oldest first.
#[derive(Default)]
struct FileHistory<'a> {
    changes: Vec<FileChange<'a>>,
    synced_count: usize,
}

enum FileChange<'a> {
    Write { offset: u64, bytes: &'a [u8] },
    Resize { size: u64 },
    Entries(Vec<NamedFile<'a>>),
}

#[derive(PartialEq)]
struct NamedFile<'a> {
    name: &'a str,
    mode: u32,
    /// The index in [`DiskState::files`].
    file: usize,
}

impl NamedFile<'_> {
    fn is_dir(&self) -> bool {
        u64::from(self.mode) & u64::from(S_IFMT) == u64::from(S_IFDIR)
    }
}

impl<'a> DiskState<'a> {
    /// Replays the trace up to `position`.
    pub fn at(trace: &'a Trace, position: usize) -> Result<DiskState<'a>> {
        let mut state = DiskState { files: Vec::new(), by_inode: HashMap::new(), root: 0 };
        state.root = state.file_index(trace.root_inode);
        for record in trace.records(position)? {
            if matches!(record.operation, FileOperation::Created) {
                state.by_inode.remove(&record.inode);
            }
            let index = state.file_index(record.inode);
            match record.operation {
                FileOperation::Created => {}
                FileOperation::Written { offset, bytes } => {
                    state.files[index].changes.push(FileChange::Write { offset, bytes });
                }
                FileOperation::Resized { size } => state.files[index].changes.push(FileChange::Resize { size }),
                FileOperation::Listed { entries } => {
                    let mut named = Vec::new();
                    for entry in entries {
                        named.push(NamedFile {
                            name: entry.name,
                            mode: entry.mode,
                            file: state.file_index(entry.inode),
                        });
                    }
                    state.files[index].changes.push(FileChange::Entries(named));
                }
                FileOperation::Synced { size } => {
                    let file = &mut state.files[index];
                    if !matches!(file.changes.last(), Some(FileChange::Entries(_))) {
                        file.changes.push(FileChange::Resize { size });
                    }
                    file.synced_count = file.changes.len();
                }
            }
        }
        Ok(state)
    }

    fn file_index(&mut self, inode: u64) -> usize {
        *self.by_inode.entry(inode).or_insert_with(|| {
            self.files.push(FileHistory::default());
            self.files.len() - 1
        })
    }

    /// Replaces each of `names` in `dir` by what a power cut leaves of the entry with that name in the trace's root.
    pub fn restore(&self, dir: &Path, names: &[&str], survivors: Survivors) -> Result<()> {
        for path in names.iter().map(|name| dir.join(name)) {
            if path.is_dir() {
                fs::remove_dir_all(path)?;
            } else if path.exists() {
                fs::remove_file(path)?;
            }
        }
        let seed = if let Survivors::Torn { seed } = survivors { seed } else { 0 };
        let mut cut = PowerCut { files: &self.files, survivors, choices: SeededChoices::new(seed) };
        for entry in cut.surviving_entries(self.root).iter().filter(|entry| names.contains(&entry.name)) {
            cut.write(entry, dir)?;
        }
        Ok(())
    }

    /// Returns the paths, relative to the root, whose creation, removal or contents a power cut would undo.
    pub fn unsynced_paths(&self) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        self.collect_unsynced(self.root, Path::new(""), &mut paths);
        paths
    }

    fn collect_unsynced(&self, dir: usize, dir_path: &Path, paths: &mut Vec<PathBuf>) {
        let history = &self.files[dir];
        let current = last_entries(&history.changes);
        let synced = last_entries(&history.changes[..history.synced_count]);
        paths.extend(synced.iter().filter(|entry| !current.contains(entry)).map(|entry| dir_path.join(entry.name)));
        for entry in current {
            let file = &self.files[entry.file];
            let has_unsynced_data = !entry.is_dir() && file.synced_count < file.changes.len();
            if has_unsynced_data || !synced.contains(entry) {
                paths.push(dir_path.join(entry.name));
            }
            if entry.is_dir() {
                self.collect_unsynced(entry.file, &dir_path.join(entry.name), paths);
            }
        }
    }
}

fn last_entries<'a>(changes: &'a [FileChange<'a>]) -> &'a [NamedFile<'a>] {
    match changes.last() {
        Some(FileChange::Entries(entries)) => entries,
        _ => &[],
    }
}

/// Decides what survives, and writes it to the real disk.
struct PowerCut<'a> {
    files: &'a [FileHistory<'a>],
    survivors: Survivors,
    choices: SeededChoices,
}

impl<'a> PowerCut<'a> {
    fn surviving_count(&mut self, history: &FileHistory<'_>, is_dir: bool) -> usize {
        let unsynced_count = history.changes.len() - history.synced_count;
        match self.survivors {
            Survivors::Names if is_dir => history.changes.len(),
            Survivors::Nothing | Survivors::Names => history.synced_count,
            Survivors::Torn { .. } => history.synced_count + self.choices.below(unsynced_count + 1),
            Survivors::Everything => history.changes.len(),
        }
    }

    fn surviving_entries(&mut self, dir: usize) -> &'a [NamedFile<'a>] {
        let history = &self.files[dir];
        last_entries(&history.changes[..self.surviving_count(history, true)])
    }

    fn write(&mut self, entry: &NamedFile<'_>, parent: &Path) -> Result<()> {
        let path = parent.join(entry.name);
        let permissions = entry.mode & 0o777;
        if entry.is_dir() {
            DirBuilder::new().mode(permissions).create(&path)?;
            return self.surviving_entries(entry.file).iter().try_for_each(|child| self.write(child, &path));
        }

        let history = &self.files[entry.file];
        let (kept, lost) = history.changes.split_at(self.surviving_count(history, false));
        let file = File::options().write(true).create_new(true).mode(permissions).open(&path)?;
        for change in kept {
            match change {
                FileChange::Write { offset, bytes } => file.write_all_at(bytes, *offset)?,
                FileChange::Resize { size } => file.set_len(*size)?,
                FileChange::Entries(_) => {}
            }
        }
        if let (Survivors::Torn { .. }, Some(FileChange::Write { offset, bytes })) = (self.survivors, lost.first()) {
            // The sectors of the write in progress reach the disk in any order.
            let mut start = 0;
            while start < bytes.len() {
                let sector_offset = offset + start as u64;
                let end = bytes.len().min(start + SECTOR_BYTES - usize::try_from(sector_offset)? % SECTOR_BYTES);
                if self.choices.below(4) > 0 {
                    file.write_all_at(&bytes[start..end], sector_offset)?;
                }
                start = end;
            }
        }
        Ok(())
    }
}
