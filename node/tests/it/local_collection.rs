//! Tests when the tasks of an idle collection are suspended.

use docent_node::replicas::local_collection::LocalCollections;
use docent_types::CollectionId;
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

#[tokio::test]
async fn a_task_is_suspended_only_after_a_complete_round_that_began_while_idle() {
    let collections = LocalCollections::new(watch::channel(Arc::default()).1);
    let collection = collections.get(CollectionId::DEFAULT).unwrap();
    let mut timer = collection.round_timer();
    collection.set_idle(true);
    assert!(!timer.wait(Duration::ZERO, true).await);
    assert!(!timer.wait(Duration::ZERO, false).await);
    assert_eq!(timer.wait(Duration::ZERO, true).now_or_never(), None);
    collection.set_idle(false);
    assert_eq!(timer.wait(Duration::ZERO, true).now_or_never(), Some(true));
    assert!(!timer.wait(Duration::ZERO, true).await);
}
