//! Tests the storage of a training worker's checkpoints.

use docent_node::models::part_store::part_file_name;
use docent_node::training::checkpoints::DiskCheckpoints;
use docent_runtime::Platform;
use docent_runtime::disk::MemDisk;
use docent_train::CheckpointStore;
use std::path::Path;
use std::sync::Arc;

#[test]
fn checkpoints_are_verified_and_do_not_survive_a_restart() {
    let platform = Platform { disk: Arc::new(MemDisk::default()), ..Platform::real() };
    let dir = Path::new("/data/checkpoints");
    let checkpoints = DiskCheckpoints::open(&platform, dir).unwrap();
    let kept = checkpoints.put(b"rows").unwrap();
    let dropped = checkpoints.put(b"old").unwrap();
    assert_eq!(checkpoints.put(b"rows"), Ok(kept), "a second put is harmless");
    checkpoints.retain(&|hash| *hash == kept).unwrap();
    assert_eq!(checkpoints.get(&kept).unwrap(), b"rows");
    assert!(checkpoints.get(&dropped).is_err());
    platform.disk.open(&dir.join(part_file_name(&kept))).unwrap().write_at(b"r0ws", 0).unwrap();
    assert!(checkpoints.get(&kept).is_err(), "a corrupted checkpoint is rejected");
    assert!(DiskCheckpoints::open(&platform, dir).unwrap().get(&kept).is_err(), "checkpoints do not survive a restart");
    assert_eq!(platform.disk.list(dir).unwrap(), Vec::<String>::new());
}
