//! Tests the input of an owner that has no replica of its items.

use docent_node::replicas::local_replica::LocalReplicas;
use docent_node::training::input::NodeInputs;
use docent_node::training::item_cache::TrainingItemCache;
use docent_node::training::item_copies::add_page;
use docent_node::training::snapshot::{AttemptSpec, TrainingSnapshots};
use docent_placement::SlotHasher;
use docent_runtime::Deadline;
use docent_shard::items::state_machine::read_raw_item_page;
use docent_shard::layout::key::{self, RecordKind};
use docent_shard::layout::record::ItemRecord;
use docent_shard::{InMemoryView, WriteBatch};
use docent_train::input::TrainingInputs;
use docent_types::item::Item;
use docent_types::{CollectionId, ItemId, Slot, SlotRange, codec};
use std::sync::Arc;
use std::time::Duration;

#[tokio::test]
async fn an_owner_reads_copied_items_until_the_next_attempt() {
    let mut batch = WriteBatch::default();
    for (slot, id) in [(63, "before"), (64, "a"), (64, "b"), (127, "c"), (128, "after")] {
        let item_id = ItemId::new(id).unwrap();
        let record = ItemRecord::new(Item::stub(item_id.clone()), false);
        batch.put(key::item(Slot(slot), RecordKind::Item, &item_id), codec::encode(&record));
    }
    let mut shard = InMemoryView::default();
    shard.commit(batch);

    let slots = SlotRange { first: 64, end: 128 };
    let mut copy = InMemoryView::default();
    let mut after: Vec<u8> = Vec::new();
    while let Some(last_key) = add_page(&mut copy, read_raw_item_page(&shard, slots, &after, 1).unwrap()) {
        after = last_key;
    }
    assert_eq!(copy.len(), 3);

    let snapshots = Arc::new(TrainingSnapshots::default());
    let hasher = SlotHasher::new(&[0; 16]);
    let inputs = NodeInputs {
        training_snapshots: snapshots.clone(),
        hasher,
        item_cache: Arc::new(TrainingItemCache::new(32 << 20)),
    };
    let deadline = Deadline::after(Duration::from_secs(1));
    snapshots.pin(&LocalReplicas::default(), attempt(1), &[], deadline).await.unwrap();
    snapshots.add_copied_items(7, 1, 1, copy.clone()).unwrap();
    let items = inputs.items(7, 1).unwrap().items(1).unwrap();
    assert_eq!(Vec::from_iter(items.iter().map(|item| &*item.id)), ["a", "b", "c"]);

    snapshots.pin(&LocalReplicas::default(), attempt(2), &[], deadline).await.unwrap();
    assert!(snapshots.add_copied_items(7, 1, 1, copy).is_err(), "a late copy may be of another snapshot");
    assert!(inputs.items(7, 2).unwrap().items(1).is_err());
}

fn attempt(job_epoch: u64) -> AttemptSpec {
    AttemptSpec { collection: CollectionId::DEFAULT, job_id: 7, job_epoch, schema: Default::default(), now_ms: 0 }
}
