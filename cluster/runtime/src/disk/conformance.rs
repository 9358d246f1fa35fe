//! Conformance tests for every [`Disk`], real or fake, and tests specific to the fake.

use std::path::{Path, PathBuf};
use std::{env, fs, io, process};

use super::{CrashKind, Disk, DiskSnapshot, MemDisk, RealDisk};

/// A temporary directory on the real disk, removed when it is dropped.
struct ScratchDir(PathBuf);

impl ScratchDir {
    fn new(name: &str) -> Self {
        Self(env::temp_dir().join(format!("docent-disk-{}-{name}", process::id())))
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn on_each_disk(name: &str, check: impl Fn(&dyn Disk, &Path)) {
    let scratch = ScratchDir::new(name);
    for (disk, dir) in [(&RealDisk as &dyn Disk, scratch.0.join("a/b")), (&MemDisk::new(), PathBuf::from("/d"))] {
        disk.create_dir_all(&dir).unwrap();
        disk.create_dir_all(&dir).unwrap();
        check(disk, &dir);
    }
}

#[test]
fn writes_are_read_back_and_gaps_are_zeros() {
    on_each_disk("read", |disk, dir| {
        let file = disk.create(&dir.join("f")).unwrap();
        file.write_at(b"tail", 8).unwrap();
        file.write_at(b"he", 0).unwrap();
        file.sync().unwrap();
        assert_eq!(file.size().unwrap(), 12);
        let mut bytes = [9; 20];
        assert_eq!(disk.open(&dir.join("f")).unwrap().read_at(&mut bytes, 0).unwrap(), 12);
        assert_eq!(&bytes[..12], b"he\0\0\0\0\0\0tail");
        assert_eq!(file.read_at(&mut bytes, 12).unwrap(), 0);
        assert_eq!(file.read_at(&mut bytes, 1000).unwrap(), 0);
    });
}

#[test]
fn names_are_created_renamed_listed_and_removed() {
    on_each_disk("names", |disk, dir| {
        let [a, b, c] = ["a", "b", "c"].map(|name| dir.join(name));
        disk.create(&b).unwrap().write_at(b"b", 0).unwrap();
        disk.create(&a).unwrap();
        assert_eq!(disk.create(&a).err().unwrap().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(disk.list(dir).unwrap(), ["a", "b"]);
        let open = disk.open(&b).unwrap();
        disk.rename(&b, &a).unwrap();
        disk.rename(&a, &c).unwrap();
        disk.sync_dir(dir).unwrap();
        assert_eq!(disk.list(dir).unwrap(), ["c"]);
        disk.remove(&c).unwrap();
        assert_eq!(open.read_at(&mut [0], 0).unwrap(), 1, "a removed file should stay readable while it is open");
        for result in [disk.remove(&c), disk.open(&c).map(drop), disk.rename(&c, &a)] {
            assert_eq!(result.err().unwrap().kind(), io::ErrorKind::NotFound);
        }
    });
}

#[test]
fn a_lock_has_one_holder_until_it_is_dropped() {
    on_each_disk("lock", |disk, dir| {
        let path = dir.join("lock");
        let guard = disk.lock(&path).unwrap();
        assert_eq!(disk.lock(&path).err().unwrap().kind(), io::ErrorKind::WouldBlock);
        drop(guard);
        disk.lock(&path).unwrap();
    });
}

#[test]
fn the_in_memory_disk_loses_unsynced_writes_in_a_crash() {
    let disk = MemDisk::new();
    let dir = Path::new("/d");
    let process = disk.process_handle();
    let file = process.create(&dir.join("f")).unwrap();
    file.write_at(b"kept", 0).unwrap();
    file.sync().unwrap();
    process.sync_dir(dir).unwrap();
    file.write_at(b"lost", 2).unwrap();
    process.create(&dir.join("g")).unwrap().sync().unwrap();
    disk.crash(CrashKind::DropUnsynced);
    assert!(
        file.sync().is_err() && process.list(dir).is_err(),
        "disk operations should fail after the simulated crash"
    );
    assert_eq!(disk.list(dir).unwrap(), ["f"]);
    let mut bytes = [0; 6];
    assert_eq!(disk.open(&dir.join("f")).unwrap().read_at(&mut bytes, 0).unwrap(), 4);
    assert_eq!(&bytes[..4], b"kept");
}

#[test]
fn the_fake_tears_unsynced_writes_at_sector_boundaries_deterministically() {
    let contents_after_torn_crash = |seed| {
        let disk = MemDisk::new();
        let file = disk.create(Path::new("/f")).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        file.write_at(&[1; 512 * 64], 0).unwrap();
        disk.crash(CrashKind::Tear(seed));
        let file = disk.open(Path::new("/f")).unwrap();
        let mut bytes = vec![0; 512 * 64];
        file.read_at(&mut bytes, 0).unwrap();
        bytes
    };
    let bytes = contents_after_torn_crash(1);
    assert!(bytes.chunks(512).all(|sector| sector.iter().all(|byte| *byte == sector[0])));
    assert!(bytes.contains(&0) && bytes.contains(&1));
    assert_eq!(bytes, contents_after_torn_crash(1));
    assert_ne!(bytes, contents_after_torn_crash(2));
}

#[test]
fn the_fake_can_be_restored_from_a_snapshot() {
    let disk = MemDisk::new();
    let dir = Path::new("/d");
    disk.create(&dir.join("a")).unwrap().write_at(b"old", 0).unwrap();
    let copy = disk.snapshot();
    disk.open(&dir.join("a")).unwrap().write_at(b"new", 0).unwrap();
    disk.create(&dir.join("b")).unwrap();
    disk.crash(CrashKind::KillProcess);
    disk.restore_snapshot(&copy);
    disk.crash(CrashKind::DropUnsynced);
    let mut bytes = [0; 3];
    disk.open(&dir.join("a")).unwrap().read_at(&mut bytes, 0).unwrap();
    assert_eq!((disk.list(dir).unwrap(), &bytes), (vec!["a".to_owned()], b"old"));
    disk.restore_snapshot(&DiskSnapshot::default());
    assert!(disk.list(dir).unwrap().is_empty());
}

#[test]
fn the_fake_simulates_a_full_disk_and_failing_syncs() {
    let disk = MemDisk::new();
    let file = disk.create(Path::new("/f")).unwrap();
    disk.set_capacity(Some(10));
    file.write_at(&[1; 10], 0).unwrap();
    assert_eq!(file.write_at(&[1; 2], 9).unwrap_err().kind(), io::ErrorKind::StorageFull);
    file.write_at(&[2; 10], 0).unwrap();
    disk.fail_syncs_after(1);
    file.sync().unwrap();
    assert!(file.sync().is_err() && disk.sync_dir(Path::new("/")).is_err());
}
