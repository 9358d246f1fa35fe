//! An in-memory [`Disk`] that tracks which writes have been synced, so that a simulated crash can discard the rest.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use super::{Disk, DiskFile, DiskLock, DiskSpace};

/// A torn write is kept or lost in sectors of this size, as on a real device.
const SECTOR_BYTES: usize = 512;

/// The kind of simulated crash, which determines the data lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashKind {
    /// Only the process dies. Everything that it wrote survives, synced or not.
    KillProcess,
    /// A power loss that discards everything that was not synced.
    DropUnsynced,
    /// A power loss that keeps some of the unsynced data: a random subset of the sectors, and a random prefix of the
    /// directory changes. The value seeds these choices.
    Tear(u64),
}

/// A snapshot of a disk's contents, to be restored later.
#[derive(Debug, Clone, Default)]
pub struct DiskSnapshot(BTreeMap<PathBuf, Vec<u8>>);

impl DiskSnapshot {
    /// Returns true if the snapshot contains no files.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// An in-memory fake of a disk. Clones share their state. Files opened before a [`MemDisk::crash`] fail after it.
#[derive(Debug, Clone, Default)]
pub struct MemDisk {
    inner: Arc<MemDiskInner>,
    /// The `epoch` (number of crashes) for which this handle is valid. It is set only by [`MemDisk::process_handle`].
    process: Option<u64>,
}

#[derive(Debug, Default)]
struct MemDiskInner {
    state: Mutex<MemDiskState>,
    syncs_released: Condvar,
}

#[derive(Debug, Default)]
struct MemDiskState {
    /// The inode of each path, as running processes see it.
    names: BTreeMap<PathBuf, u64>,
    /// The inode of each path, as of the last directory syncs.
    durable_names: BTreeMap<PathBuf, u64>,
    /// The unsynced directory changes, oldest first.
    name_changes: Vec<NameChange>,
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    locks: Vec<PathBuf>,
    /// The number of crashes so far. Handles from an earlier epoch fail.
    epoch: u64,
    capacity_bytes: Option<u64>,
    syncs_until_failure: Option<u64>,
    syncs_held: bool,
    sync_count: u64,
    write_count: u64,
}

/// A change to a directory.
#[derive(Debug, Clone)]
enum NameChange {
    Link { path: PathBuf, inode: u64 },
    Rename { from: PathBuf, to: PathBuf, inode: u64 },
    Unlink { path: PathBuf },
}

/// A file's contents, both as processes see them and as of its last sync.
#[derive(Debug, Default)]
struct Inode {
    current: Vec<u8>,
    durable: Vec<u8>,
    /// The offset and bytes of each write since the last sync, oldest first.
    unsynced: Vec<(usize, Vec<u8>)>,
}

impl MemDisk {
    /// Creates an empty disk with unlimited capacity.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a handle for one simulated process. After the next crash every call through it fails, so that tasks that
    /// are still running cannot change the disk.
    #[must_use]
    pub fn process_handle(&self) -> Self {
        let epoch = self.state().epoch;
        Self { inner: Arc::clone(&self.inner), process: Some(epoch) }
    }

    /// Simulates a crash: invalidates all process handles and open files, releases all locks, and discards the data
    /// that this kind of crash loses.
    pub fn crash(&self, crash: CrashKind) {
        let mut state = self.state();
        state.epoch += 1;
        state.locks.clear();
        state.syncs_until_failure = None;
        state.syncs_held = false;
        match crash {
            CrashKind::KillProcess => {}
            CrashKind::DropUnsynced => state.lose_power(&mut || false),
            CrashKind::Tear(seed) => {
                let mut rng = SplitMix64::seed_from_u64(seed);
                state.lose_power(&mut || rng.next_u64() & 1 == 1);
            }
        }
        self.inner.syncs_released.notify_all();
    }

    /// Copies the current contents of every file, synced or not, like a snapshot of a running machine.
    #[must_use]
    pub fn snapshot(&self) -> DiskSnapshot {
        let state = self.state();
        let mut files = BTreeMap::new();
        for (path, id) in &state.names {
            if let Some(inode) = state.inodes.get(id) {
                files.insert(path.clone(), inode.current.clone());
            }
        }
        DiskSnapshot(files)
    }

    /// Replaces all files durably with those of a snapshot. Call [`MemDisk::crash`] first, so that no process is using
    /// the disk.
    pub fn restore_snapshot(&self, files: &DiskSnapshot) {
        let mut state = self.state();
        state.inodes.clear();
        state.names.clear();
        state.name_changes.clear();
        for (path, content) in &files.0 {
            let id = state.next_inode;
            state.next_inode += 1;
            state.inodes.insert(id, Inode { current: content.clone(), durable: content.clone(), unsynced: Vec::new() });
            state.names.insert(path.clone(), id);
        }
        state.durable_names = state.names.clone();
    }

    /// Lets `successes` more file or directory syncs succeed, and then fails every sync until the next crash.
    pub fn fail_syncs_after(&self, successes: u64) {
        self.state().syncs_until_failure = Some(successes);
    }

    /// Limits the total size of all files. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().capacity_bytes = bytes;
    }

    /// Blocks all file syncs while `should_hold` is true, so that a test can observe writes that are not yet durable.
    pub fn hold_syncs(&self, should_hold: bool) {
        self.state().syncs_held = should_hold;
        self.inner.syncs_released.notify_all();
    }

    /// Returns the number of successful file syncs so far.
    #[must_use]
    pub fn sync_count(&self) -> u64 {
        self.state().sync_count
    }

    /// Returns the number of successful file writes so far.
    #[must_use]
    pub fn write_count(&self) -> u64 {
        self.state().write_count
    }

    /// Returns the total number of bytes that have been written but not synced.
    #[must_use]
    pub fn unsynced_bytes(&self) -> u64 {
        self.state().inodes.values().flat_map(|inode| &inode.unsynced).map(|(_, bytes)| bytes.len() as u64).sum()
    }

    /// Returns the total size of all files.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.state().used_bytes()
    }

    /// Simulates bit rot by XORing `mask` into the byte at `offset`. The change is durable.
    ///
    /// # Panics
    /// Panics if the file does not exist or is too short.
    pub fn corrupt(&self, path: &Path, offset: u64, mask: u8) {
        let mut state = self.state();
        let id = *state.names.get(path).expect("the file to corrupt exists");
        let inode = state.inodes.get_mut(&id).expect("every directory entry should have an inode");
        let index = usize::try_from(offset).expect("the offset should fit in usize");
        inode.current[index] ^= mask;
        if let Some(byte) = inode.durable.get_mut(index) {
            *byte ^= mask;
        }
    }

    fn state(&self) -> MutexGuard<'_, MemDiskState> {
        self.inner.state.lock()
    }

    fn state_if_alive(&self) -> io::Result<MutexGuard<'_, MemDiskState>> {
        let state = self.state();
        match self.process {
            Some(epoch) if epoch != state.epoch => Err(io::Error::other("the process has died in a simulated crash")),
            _ => Ok(state),
        }
    }

    fn open_file(&self, state: &MemDiskState, inode: u64) -> Arc<dyn DiskFile> {
        Arc::new(MemFile { disk: self.clone(), inode, epoch: state.epoch })
    }
}

impl MemDiskState {
    fn used_bytes(&self) -> u64 {
        self.names.values().filter_map(|id| self.inodes.get(id)).map(|inode| inode.current.len() as u64).sum()
    }

    fn change_name(&mut self, change: NameChange) {
        change.apply_to(&mut self.names);
        self.name_changes.push(change);
    }

    /// Counts a sync towards [`MemDisk::fail_syncs_after`], and fails if no successes are left.
    fn count_sync(&mut self) -> io::Result<()> {
        match &mut self.syncs_until_failure {
            Some(0) => Err(io::Error::other("injected sync failure")),
            Some(successes_left) => {
                *successes_left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Discards unsynced data. `survives` decides whether each unsynced directory change and sector is kept. Once a
    /// directory change is lost, so are all later ones, because file systems journal them in order.
    fn lose_power(&mut self, survives: &mut dyn FnMut() -> bool) {
        for change in std::mem::take(&mut self.name_changes) {
            if !survives() {
                break;
            }
            change.apply_to(&mut self.durable_names);
        }
        self.names = self.durable_names.clone();

        for inode in self.inodes.values_mut() {
            for (offset, bytes) in std::mem::take(&mut inode.unsynced) {
                apply_torn_write(&mut inode.durable, offset, &bytes, survives);
            }
            inode.current.clone_from(&inode.durable);
        }

        let linked_inodes: Vec<u64> = self.names.values().copied().collect();
        self.inodes.retain(|id, _| linked_inodes.contains(id));
    }
}

impl NameChange {
    fn apply_to(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            NameChange::Link { path, inode } => {
                names.insert(path.clone(), *inode);
            }
            NameChange::Rename { from, to, inode } => {
                names.remove(from);
                names.insert(to.clone(), *inode);
            }
            NameChange::Unlink { path } => {
                names.remove(path);
            }
        }
    }

    /// Returns the directory whose sync makes this change durable.
    fn dir(&self) -> Option<&Path> {
        match self {
            NameChange::Link { path, .. } | NameChange::Unlink { path } | NameChange::Rename { to: path, .. } => {
                path.parent()
            }
        }
    }
}

/// Applies those sectors of an unsynced write that survive a power loss.
fn apply_torn_write(content: &mut Vec<u8>, offset: usize, bytes: &[u8], survives: &mut dyn FnMut() -> bool) {
    let mut start = 0;
    while start < bytes.len() {
        let left_in_sector = SECTOR_BYTES - (offset + start) % SECTOR_BYTES;
        let end = bytes.len().min(start + left_in_sector);
        if survives() {
            write_into(content, offset + start, &bytes[start..end]);
        }
        start = end;
    }
}

/// Copies `bytes` into `content` at `offset`, extending it with zeros if necessary.
fn write_into(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[offset..end].copy_from_slice(bytes);
}

impl Disk for MemDisk {
    /// Does nothing, because the fake has no directories apart from the paths of its files.
    fn create_dir_all(&self, _dir: &Path) -> io::Result<()> {
        self.state_if_alive().map(drop)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state_if_alive()?;
        let paths = state.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(paths.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state_if_alive()?;
        if state.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let inode = state.next_inode;
        state.next_inode += 1;
        state.inodes.insert(inode, Inode::default());
        state.change_name(NameChange::Link { path: path.to_owned(), inode });
        Ok(self.open_file(&state, inode))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let state = self.state_if_alive()?;
        let inode = *state.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.open_file(&state, inode))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state_if_alive()?;
        let inode = *state.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        state.change_name(NameChange::Rename { from: from.to_owned(), to: to.to_owned(), inode });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state_if_alive()?;
        if !state.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.change_name(NameChange::Unlink { path: path.to_owned() });
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state_if_alive()?;
        state.count_sync()?;
        for change in std::mem::take(&mut state.name_changes) {
            if change.dir() == Some(dir) {
                change.apply_to(&mut state.durable_names);
            } else {
                state.name_changes.push(change);
            }
        }
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let mut state = self.state_if_alive()?;
        if state.locks.iter().any(|locked_path| locked_path == path) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        state.locks.push(path.to_owned());
        let epoch = state.epoch;
        Ok(Box::new(MemLock { disk: self.clone(), path: path.to_owned(), epoch }))
    }

    fn space(&self, _dir: &Path) -> io::Result<DiskSpace> {
        let state = self.state_if_alive()?;
        let total_bytes = state.capacity_bytes.unwrap_or(u64::MAX);
        Ok(DiskSpace { total_bytes, free_bytes: total_bytes.saturating_sub(state.used_bytes()) })
    }
}

#[derive(Debug)]
struct MemFile {
    disk: MemDisk,
    inode: u64,
    epoch: u64,
}

impl MemFile {
    fn state(&self) -> io::Result<MutexGuard<'_, MemDiskState>> {
        let state = self.disk.state();
        if state.epoch == self.epoch { Ok(state) } else { Err(stale_file_error()) }
    }
}

fn stale_file_error() -> io::Error {
    io::Error::other("the file was opened before a simulated crash")
}

fn inode_mut(state: &mut MemDiskState, id: u64) -> io::Result<&mut Inode> {
    state.inodes.get_mut(&id).ok_or_else(|| io::ErrorKind::NotFound.into())
}

impl DiskFile for MemFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut state = self.state()?;
        let content = &inode_mut(&mut state, self.inode)?.current;
        let start = usize::try_from(offset).map_or(content.len(), |offset| offset.min(content.len()));
        let length = buf.len().min(content.len() - start);
        buf[..length].copy_from_slice(&content[start..start + length]);
        Ok(length)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.state()?;
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        let used = state.used_bytes();
        let capacity = state.capacity_bytes;
        let inode = inode_mut(&mut state, self.inode)?;
        let grows_by = (offset + bytes.len()).saturating_sub(inode.current.len()) as u64;
        if capacity.is_some_and(|limit| grows_by > 0 && used + grows_by > limit) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        write_into(&mut inode.current, offset, bytes);
        inode.unsynced.push((offset, bytes.to_vec()));
        state.write_count += 1;
        Ok(())
    }

    fn sync(&self) -> io::Result<Duration> {
        let mut state = self.state()?;
        while state.syncs_held && state.epoch == self.epoch {
            self.disk.inner.syncs_released.wait(&mut state);
        }
        if state.epoch != self.epoch {
            return Err(stale_file_error());
        }
        state.count_sync()?;
        let inode = inode_mut(&mut state, self.inode)?;
        // Copy only the written ranges. Copying the whole file would make long tests take quadratic time.
        for (offset, bytes) in std::mem::take(&mut inode.unsynced) {
            write_into(&mut inode.durable, offset, &bytes);
        }
        state.sync_count += 1;
        Ok(Duration::ZERO)
    }

    fn size(&self) -> io::Result<u64> {
        let mut state = self.state()?;
        Ok(inode_mut(&mut state, self.inode)?.current.len() as u64)
    }
}

#[derive(Debug)]
struct MemLock {
    disk: MemDisk,
    path: PathBuf,
    epoch: u64,
}

impl Drop for MemLock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.epoch == self.epoch {
            state.locks.retain(|locked_path| *locked_path != self.path);
        }
    }
}

impl DiskLock for MemLock {}
