//! Keeps a reserve of free disk space, so that a member stops accepting data before its disk is full and can always
//! finish the writes that it has accepted.
//!
//! There are two watermarks and a *ballast file*, which holds no data and occupies space that can be freed in an
//! emergency. Below the first watermark the level is [`DiskSpaceLevel::Low`]: the member accepts no more data and
//! transfers its leaderships. Below the second it is [`DiskSpaceLevel::Exhausted`], and the ballast is deleted so that
//! writes in flight still fit. Another process can fill the disk between two polls, so the ballast is also deleted as
//! soon as a write through [`DiskReserve::disk`] finds the disk full.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::watch;

use super::{Disk, DiskFile, DiskLock, DiskSpace};

/// The reserve is at most the size of the disk divided by this number.
const MAX_RESERVE_DIVISOR: u64 = 8;
/// The polling interval while waiting for free space.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const BALLAST_FILE: &str = "ballast";

/// Free space relative to the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskSpaceLevel {
    /// Less than half of the reserve is free. The member accepts no writes.
    Exhausted,
    /// Less than the reserve is free. The member accepts no new data from others and transfers its leaderships.
    Low,
    /// The free space is at least as large as the reserve.
    Enough,
}

/// Monitors the free space of one file system, and keeps a placeholder file (the ballast) that it deletes to free space
/// when the disk fills up. Clones share their state.
#[derive(Clone)]
pub struct DiskReserve {
    inner: Arc<DiskReserveInner>,
}

struct DiskReserveInner {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    bytes: u64,
    space_level: watch::Sender<DiskSpaceLevel>,
    state: Mutex<ReserveState>,
    /// Notified by [`DiskReserve::close`], to wake the threads that wait for free space.
    closed: Condvar,
}

#[derive(Default)]
struct ReserveState {
    has_ballast: bool,
    is_closed: bool,
}

impl DiskReserve {
    /// Reserves `bytes` on the file system that contains `dir`, but at most an eighth of the disk. Zero disables the
    /// reserve. Opening succeeds even on a full disk, where deleting the ballast file of the previous run frees some
    /// space.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, bytes: u64) -> io::Result<DiskReserve> {
        let bytes = bytes.min(disk.space(dir)?.total_bytes / MAX_RESERVE_DIVISOR);
        // Delete the ballast file of the previous run. It may be sparse if the directory was copied, and on a full disk
        // its space is needed now.
        if disk.list(dir)?.iter().any(|name| name == BALLAST_FILE) {
            disk.remove(&dir.join(BALLAST_FILE))?;
        }

        let inner = DiskReserveInner {
            disk,
            dir: dir.to_owned(),
            bytes,
            space_level: watch::Sender::new(DiskSpaceLevel::Enough),
            state: Mutex::default(),
            closed: Condvar::new(),
        };
        let reserve = DiskReserve { inner: Arc::new(inner) };
        reserve.poll()?;
        Ok(reserve)
    }

    /// Returns the size of the reserve in bytes.
    pub fn bytes(&self) -> u64 {
        self.inner.bytes
    }

    /// Returns the level as of the last poll or failed write.
    pub fn space_level(&self) -> DiskSpaceLevel {
        *self.inner.space_level.borrow()
    }

    /// Subscribes to changes of the level.
    pub fn watch(&self) -> watch::Receiver<DiskSpaceLevel> {
        self.inner.space_level.subscribe()
    }

    /// Measures the free space, updates the level, and deletes or recreates the ballast file as needed. Blocks briefly.
    pub fn poll(&self) -> io::Result<DiskSpace> {
        let mut state = self.inner.state.lock();
        let space = self.inner.disk.space(&self.inner.dir)?;
        let level = next_space_level(*self.inner.space_level.borrow(), space.free_bytes, self.inner.bytes);
        match level {
            DiskSpaceLevel::Exhausted => self.inner.drop_ballast(&mut state)?,
            DiskSpaceLevel::Enough => self.inner.take_ballast(&mut state, space.free_bytes)?,
            DiskSpaceLevel::Low => {}
        }
        self.inner.set_space_level(level);
        Ok(space)
    }

    /// Blocks until `bytes` plus a margin of 1/16 of the reserve are free, or until [`DiskReserve::close`] is called.
    ///
    /// On a single-threaded runtime it returns without waiting, because no other task could run to free space.
    pub fn wait_for_space(&self, bytes: u64) -> io::Result<()> {
        let needed_bytes = bytes + self.inner.bytes / 16;
        if self.inner.bytes == 0 || self.inner.free_bytes()? >= needed_bytes {
            return Ok(());
        }

        let is_single_threaded =
            Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::CurrentThread);
        // Polling may delete the ballast file, so measure again afterwards and wait only if that freed too little.
        while self.poll()?.free_bytes < needed_bytes && self.inner.free_bytes()? < needed_bytes {
            let mut state = self.inner.state.lock();
            if state.is_closed || is_single_threaded {
                return Ok(());
            }
            self.inner.closed.wait_for(&mut state, POLL_INTERVAL);
        }
        Ok(())
    }

    /// Makes all current and future calls of [`DiskReserve::wait_for_space`] return, so that the process can shut down.
    pub fn close(&self) {
        self.inner.state.lock().is_closed = true;
        self.inner.closed.notify_all();
    }

    /// Returns a wrapper of the disk that deletes the ballast file and retries once when a write finds the disk full.
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(ReservedDisk(self.clone()))
    }

    /// Handles a write that found the disk full. Returns true if the ballast file was deleted, so that a retry may
    /// succeed.
    fn handle_disk_full(&self) -> bool {
        let mut state = self.inner.state.lock();
        let had_ballast = state.has_ballast;
        if self.inner.bytes == 0 {
            return false;
        }
        self.inner.set_space_level(DiskSpaceLevel::Exhausted);
        self.inner.drop_ballast(&mut state).is_ok() && had_ballast
    }
}

/// Returns the level for `free_bytes`. The watermarks are higher on the way up than on the way down, so that the level
/// does not flap.
fn next_space_level(current: DiskSpaceLevel, free_bytes: u64, reserve_bytes: u64) -> DiskSpaceLevel {
    let low_below = if current == DiskSpaceLevel::Enough { reserve_bytes } else { reserve_bytes + reserve_bytes / 2 };
    let exhausted_below = if current == DiskSpaceLevel::Exhausted { reserve_bytes } else { reserve_bytes / 2 };

    if free_bytes < exhausted_below {
        DiskSpaceLevel::Exhausted
    } else if free_bytes < low_below {
        DiskSpaceLevel::Low
    } else {
        DiskSpaceLevel::Enough
    }
}

impl DiskReserveInner {
    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.disk.space(&self.dir)?.free_bytes)
    }

    /// Publishes the level. Subscribers are woken only if it has changed.
    fn set_space_level(&self, level: DiskSpaceLevel) {
        self.space_level.send_if_modified(|current| std::mem::replace(current, level) != level);
    }

    fn drop_ballast(&self, state: &mut ReserveState) -> io::Result<()> {
        if std::mem::take(&mut state.has_ballast) {
            self.disk.remove(&self.dir.join(BALLAST_FILE))?;
        }
        Ok(())
    }

    /// Creates the ballast file, with a quarter of the reserve's size, unless that would bring the free space close to
    /// the level [`DiskSpaceLevel::Low`].
    fn take_ballast(&self, state: &mut ReserveState, free_bytes: u64) -> io::Result<()> {
        let ballast_bytes = self.bytes / 4;
        if state.has_ballast || ballast_bytes == 0 || free_bytes < self.bytes + 2 * ballast_bytes {
            return Ok(());
        }
        let path = self.dir.join(BALLAST_FILE);
        let file = self.disk.create(&path)?;
        match file.allocate(ballast_bytes) {
            Ok(()) => state.has_ballast = true,
            // Another writer has used the space since it was measured. The next poll tries again.
            Err(_) => self.disk.remove(&path)?,
        }
        Ok(())
    }
}

/// A [`Disk`] that deletes the ballast file to free space when a write finds the disk full, and then retries the write.
struct ReservedDisk(DiskReserve);

impl ReservedDisk {
    fn disk(&self) -> &dyn Disk {
        &*self.0.inner.disk
    }

    fn file(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(ReservedFile { file, reserve: self.0.clone() })
    }
}

impl Disk for ReservedDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk().create_dir_all(dir)
    }

    fn create_private_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk().create_private_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk().list(dir)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk().create(path).map(|file| self.file(file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk().open(path).map(|file| self.file(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk().rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk().remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk().sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk().lock(path)
    }

    fn space(&self, dir: &Path) -> io::Result<DiskSpace> {
        self.disk().space(dir)
    }
}

struct ReservedFile {
    file: Arc<dyn DiskFile>,
    reserve: DiskReserve,
}

impl DiskFile for ReservedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        match self.file.write_at(bytes, offset) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull && self.reserve.handle_disk_full() => {
                self.file.write_at(bytes, offset)
            }
            result => result,
        }
    }

    fn sync(&self) -> io::Result<Duration> {
        self.file.sync()
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.file.allocate(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemDisk;

    const MIB: u64 = 1 << 20;

    fn disk() -> (MemDisk, Arc<dyn Disk>) {
        let disk = MemDisk::new();
        disk.set_capacity(Some(128 * MIB));
        (disk.clone(), Arc::new(disk))
    }

    fn fill(disk: &dyn Disk, name: &str, bytes: u64) {
        disk.create(Path::new(name)).unwrap().allocate(bytes).unwrap();
    }

    #[test]
    fn the_level_drops_at_lower_watermarks_than_it_recovers_at() {
        let cases = [
            (DiskSpaceLevel::Enough, 99),
            (DiskSpaceLevel::Low, 149),
            (DiskSpaceLevel::Low, 49),
            (DiskSpaceLevel::Exhausted, 99),
            (DiskSpaceLevel::Exhausted, 149),
            (DiskSpaceLevel::Exhausted, 150),
        ];
        let next: Vec<DiskSpaceLevel> = cases.iter().map(|(last, free)| next_space_level(*last, *free, 100)).collect();
        assert_eq!(
            next,
            [
                DiskSpaceLevel::Low,
                DiskSpaceLevel::Low,
                DiskSpaceLevel::Exhausted,
                DiskSpaceLevel::Exhausted,
                DiskSpaceLevel::Low,
                DiskSpaceLevel::Enough
            ]
        );
        assert_eq!(super::next_space_level(DiskSpaceLevel::Enough, 0, 0), DiskSpaceLevel::Enough);
    }

    #[test]
    fn the_ballast_is_deleted_on_a_full_disk_and_recreated_when_space_returns() {
        let (fake, disk) = disk();
        let reserve = DiskReserve::open(Arc::clone(&disk), Path::new("/d"), 256 * MIB).unwrap();
        assert_eq!(
            (reserve.bytes(), reserve.space_level(), fake.used_bytes()),
            (16 * MIB, DiskSpaceLevel::Enough, 4 * MIB)
        );
        fill(&*disk, "/other", 110 * MIB);
        reserve.poll().unwrap();
        assert_eq!((reserve.space_level(), fake.used_bytes()), (DiskSpaceLevel::Low, 114 * MIB));
        fill(&*disk, "/another", 10 * MIB);
        reserve.poll().unwrap();
        assert_eq!(
            (reserve.space_level(), fake.used_bytes()),
            (DiskSpaceLevel::Exhausted, 120 * MIB),
            "the reserve file should be deleted to free its space"
        );
        disk.remove(Path::new("/other")).unwrap();
        reserve.poll().unwrap();
        assert_eq!((reserve.space_level(), fake.used_bytes()), (DiskSpaceLevel::Enough, 14 * MIB));
    }

    #[test]
    fn a_write_to_a_full_disk_uses_the_space_of_the_ballast() {
        let (_, disk) = disk();
        let reserve = DiskReserve::open(Arc::clone(&disk), Path::new("/d"), 16 * MIB).unwrap();
        let file = reserve.disk().create(Path::new("/d/journal")).unwrap();
        fill(&*disk, "/other", 124 * MIB);
        file.write_at(b"a vote", 0).unwrap();
        assert_eq!(reserve.space_level(), DiskSpaceLevel::Exhausted);
        fill(&*disk, "/more", 4 * MIB - 6);
        assert_eq!(file.write_at(b"more", 6).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn waiting_for_space_ends_when_space_is_freed_or_the_reserve_is_closed() {
        let (_, disk) = disk();
        let reserve = DiskReserve::open(Arc::clone(&disk), Path::new("/d"), 16 * MIB).unwrap();
        fill(&*disk, "/other", 124 * MIB);
        reserve.wait_for_space(MIB).unwrap();
        fill(&*disk, "/more", 4 * MIB);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| reserve.wait_for_space(MIB));
            disk.remove(Path::new("/more")).unwrap();
            waiting.join().unwrap().unwrap();
        });
        fill(&*disk, "/more", 4 * MIB);
        reserve.close();
        reserve.wait_for_space(MIB).unwrap();
    }
}
