//! The unit tests of `src/import/change_filter.rs`.

use docent_commands::import::change_filter::ChangeFilter;
use docent_commands::import::sender::{BatchSender, SendAttempt};
use docent_ingest::batch::{BatchResult, RecordOutcome};
use docent_ingest::row::EntityUpdate;
use docent_proto::v1::{Event, Item};
use docent_types::Error;
use docent_types::legacy::reserved_keys::UNDATED_KEY;
use futures::future::BoxFuture;

struct AcceptingCluster;

impl<T> BatchSender<T> for AcceptingCluster {
    fn send_batch<'a>(&'a self, _: SendAttempt, batch: &'a [T]) -> BoxFuture<'a, Result<BatchResult, Error>> {
        Box::pin(std::future::ready(Ok(BatchResult::from(vec![RecordOutcome::Accepted; batch.len()]))))
    }
}

fn item(title: &str) -> Item {
    Item { item_id: "tea".to_owned(), title: title.to_owned(), ..Item::default() }
}

/// Runs a round that gives one item these titles, and returns the number of updates that were sent.
async fn run_round(filter: &mut ChangeFilter, stored: Option<Item>, titles: &[&str]) -> u64 {
    if let Some(stored) = stored {
        filter.add_stored_item(&stored);
    }
    let batch: Vec<_> = titles.iter().map(|title| EntityUpdate::new(item(title))).collect();
    filter
        .send_changes::<EntityUpdate<Item>>(&AcceptingCluster, SendAttempt::first(0), &batch)
        .await
        .expect("the cluster accepts all");
    let sent_count = filter.sent_count();
    *filter = std::mem::take(filter).into_next_round();
    sent_count
}

#[tokio::test]
async fn a_record_is_sent_only_if_it_differs_from_the_previous_round() {
    let mut filter = ChangeFilter::default();
    for (title, expected) in [("a", 1), ("a", 0), ("a", 0), ("b", 1), ("a", 1)] {
        assert_eq!(run_round(&mut filter, None, &[title]).await, expected);
    }
}

#[tokio::test]
async fn an_item_is_compared_with_the_stored_one_and_its_last_row_wins() {
    let mut filter = ChangeFilter::default();
    assert_eq!(run_round(&mut filter, Some(item("a")), &["a"]).await, 0);
    assert_eq!(run_round(&mut filter, Some(item("edited elsewhere")), &["a"]).await, 1);
    assert_eq!(run_round(&mut filter, Some(item("a")), &["b", "a"]).await, 2);
    assert_eq!(run_round(&mut filter, Some(item("a")), &["b"]).await, 1);
}

#[tokio::test]
async fn an_item_with_fields_from_another_source_is_not_sent_for_ever() {
    let mut filter = ChangeFilter::default();
    for expected in [1, 0, 0] {
        let stored = Item { description: "from a file".to_owned(), ..item("a") };
        assert_eq!(run_round(&mut filter, Some(stored), &["a"]).await, expected);
    }
}

#[tokio::test]
async fn a_row_without_a_time_is_not_sent_by_every_poll() {
    let mut filter = ChangeFilter::default();
    for (polled_ms, expected) in [(1_000, 1), (2_000, 0)] {
        let context = [(UNDATED_KEY.to_owned(), "1".to_owned())].into();
        let batch = [Event { timestamp_ms: Some(polled_ms), context, ..Event::default() }];
        filter
            .send_changes::<Event>(&AcceptingCluster, SendAttempt::first(0), &batch)
            .await
            .expect("the cluster accepts all");
        assert_eq!(filter.sent_count(), expected);
        filter = filter.into_next_round();
    }
}
