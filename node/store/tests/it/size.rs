//! Tests the count of a shard's bytes.

use crate::support::{apply, open, sample_log, shard};
use bytes::Bytes;
use docent_shard::WriteBatch;
use docent_shard::layout::key;
use docent_store::size::estimate_bytes;
use docent_types::{Keyspace, SLOTS, Slot, SlotRange};

#[test]
fn the_count_is_exact_although_records_come_and_go_during_and_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).shard(shard(0)).unwrap();
    let mut filler = WriteBatch::default();
    for number in 0..3 * SLOTS {
        filler.put(key::erasure_mark(Slot(number % SLOTS), number.into()), Bytes::from_static(b"mark"));
    }
    store.commit(filler, b"0").unwrap();

    let log = sample_log(60);
    for step in 0..6 {
        store.advance_size_count().unwrap();
        apply(&store, &log, 10 * step, 10 * (step + 1), 3);
        let scanned = estimate_bytes(&store.view().unwrap(), Keyspace::Users, SlotRange { first: 0, end: SLOTS });
        assert_eq!(store.counted_bytes().map(|bytes| bytes.total), (step >= 2).then_some(scanned.unwrap()));
    }
}
