//! Tests the storage of model parts.

use docent_node::models::part_store::{PartStore, part_file_name};
use docent_proto::internal::parts::StorePartRequest;
use docent_runtime::Platform;
use docent_runtime::disk::{Disk, MemDisk};
use docent_types::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub(crate) fn in_memory_store() -> PartStore {
    let platform = Platform { disk: Arc::new(MemDisk::default()), ..Platform::real() };
    PartStore::open(&platform, Path::new("/data/parts")).unwrap()
}

#[test]
fn a_corrupt_part_is_rejected() {
    let platform = Platform { disk: Arc::new(MemDisk::default()), ..Platform::real() };
    let dir = Path::new("/data/parts");
    let parts = PartStore::open(&platform, dir).unwrap();
    let hash = parts.put(b"rows").unwrap();
    assert_eq!(parts.get(&hash).unwrap(), b"rows");
    platform.disk.open(&dir.join(part_file_name(&hash))).unwrap().write_at(b"r0ws", 0).unwrap();
    assert_eq!(parts.get(&hash).unwrap_err().kind, ErrorKind::Corrupt);
}

#[test]
fn an_uploaded_part_appears_only_complete_and_with_its_hash() {
    let parts = in_memory_store();
    let hash = *blake3::hash(b"rows").as_bytes();
    let put = |offset, content: &[u8]| {
        parts.put_piece(&StorePartRequest { hash, part_bytes: 4, offset, content: content.to_vec() })
    };
    assert_eq!(put(2, b"ws"), Ok(0), "a piece was accepted without those before it");
    assert_eq!(put(0, b"r0"), Ok(2));
    assert_eq!(put(2, b"ws").unwrap_err().kind, ErrorKind::Corrupt);
    assert_eq!(put(0, b"ro"), Ok(2));
    assert!(!parts.contains(&hash));
    assert_eq!(put(2, b"ws"), Ok(4));
    assert_eq!(parts.get(&hash).unwrap(), b"rows");
    assert_eq!(put(0, b"ro"), Ok(4), "a complete part should not be sent again");
}

#[test]
fn unreferenced_parts_are_removed_after_the_grace_period() {
    let parts = in_memory_store();
    let kept = parts.put(b"a").unwrap();
    let dropped = parts.put(b"b").unwrap();

    parts.retain(|_, arrival| arrival.time.elapsed() < Duration::from_secs(600)).unwrap();
    assert!(parts.contains(&dropped), "a part within its grace period should be kept");
    parts.retain(|hash, _| *hash == kept).unwrap();
    assert!(parts.contains(&kept) && !parts.contains(&dropped));
}

#[test]
fn leftovers_of_an_interrupted_write_are_removed_at_startup() {
    let disk = MemDisk::default();
    let platform = Platform { disk: Arc::new(disk.clone()), ..Platform::real() };
    let dir = Path::new("/data/parts");
    let hash = PartStore::open(&platform, dir).unwrap().put(b"rows").unwrap();
    disk.create(&dir.join("half.new")).unwrap();
    let parts = PartStore::open(&platform, dir).unwrap();
    assert_eq!(disk.list(dir).unwrap(), [part_file_name(&hash)]);
    parts.retain(|_, arrival| arrival.time.elapsed() < Duration::from_secs(600)).unwrap();
    assert!(parts.contains(&hash), "a part found at startup should get the full grace period");
}
