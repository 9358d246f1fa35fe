//! Scratch files take only large data, leave room on the disk, and do not outlive their use.

use bytes::Bytes;
use docent_node::models::scratch_space::DiskScratchSpace;
use docent_runtime::disk::{Disk, MemDisk};
use docent_types::scratch::{ScratchAccess, ScratchFile, ScratchSpace};
use std::path::Path;
use std::sync::Arc;

/// Stores `chunk_bytes` ones, followed by as many twos.
fn store(space: &DiskScratchSpace, access: ScratchAccess, chunk_bytes: usize) -> Option<Box<dyn ScratchFile>> {
    let mut chunks = (1..=2_u8).map(|byte| Bytes::from(vec![byte; chunk_bytes]));
    space.store(access, 2 * chunk_bytes as u64, &mut chunks)
}

#[test]
fn scratch_files_hold_large_data_until_they_are_dropped_and_never_fill_the_disk() {
    let disk = MemDisk::new();
    disk.set_capacity(Some(8 << 30));
    let dir = Path::new("/scratch");
    disk.create_dir_all(dir).unwrap();
    disk.create(&dir.join("0.scratch")).unwrap();
    let space = DiskScratchSpace::open(Arc::new(disk.clone()), dir, 0).unwrap();
    assert!(store(&space, ScratchAccess::Job, 1_000).is_none());
    assert!(store(&space, ScratchAccess::Random { catalog_bytes: 60 << 20 }, 200_000).is_none());

    for access in [ScratchAccess::Job, ScratchAccess::Random { catalog_bytes: 1 << 30 }] {
        let file = store(&space, access, 200_000).unwrap();
        let mut buffer = [0_u8; 2];
        file.read_exact_at(&mut buffer, 199_999).unwrap();
        assert_eq!(buffer, [1, 2]);
        assert!(file.read_exact_at(&mut buffer, 399_999).is_err());
        assert_eq!(space.check_readable().is_ok(), access == ScratchAccess::Job);
    }
    assert!(disk.list(dir).unwrap().is_empty());

    disk.set_capacity(Some(1 << 30));
    assert!(store(&space, ScratchAccess::Job, 200_000).is_some(), "a small disk that is empty has room");
    disk.set_capacity(Some(500_000));
    assert!(store(&space, ScratchAccess::Job, 200_000).is_none());
}

#[test]
fn a_file_of_a_job_stays_open_only_if_it_is_read_in_pieces() {
    for (offset, stays_open) in [(0, false), (8, true)] {
        let disk = MemDisk::new();
        disk.set_capacity(Some(8 << 30));
        let dir = Path::new("/scratch");
        let space = DiskScratchSpace::open(Arc::new(disk.clone()), dir, 0).unwrap();
        let file = store(&space, ScratchAccess::Job, 200_000).unwrap();
        file.read_exact_at(&mut [0; 8], offset).unwrap();
        disk.rename(&dir.join("0.scratch"), &dir.join("moved")).unwrap();
        assert_eq!(file.read_exact_at(&mut [0; 8], offset).is_ok(), stays_open);
    }
}
