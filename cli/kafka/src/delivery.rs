//! Sends batches to the cluster, and releases their offsets for the next commit.
//!
//! Several batches are in flight, and may finish in any order. Their offsets are released strictly in the order in
//! which they were read, because committing an offset also commits everything before it.

use super::batch::Batch;
use super::dead_letters::{DeadLetter, DeadLetterSink};
use super::offsets::PartitionOffsets;
use super::report::{ConnectorReport, ProblemSource};
use docent_commands::error::{Result, is_transient};
use docent_commands::import::pipeline::send_with_retries;
use docent_commands::import::sender::{BatchSender, SendAttempt};
use docent_ingest::batch::{BatchResult, RecordOutcome};
use docent_ingest::row::ImportRecord;
use docent_types::Error;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};
use std::collections::{HashSet, VecDeque};
use std::time::Duration;
use tokio::sync::mpsc;

/// How records are sent to the cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeliveryOptions {
    /// The maximum number of records in a batch.
    pub(super) batch_size: usize,
    /// The maximum number of batches that have been sent and whose offsets are not released yet.
    pub(super) max_in_flight: usize,
    /// Removes the fields of items and users that their records do not mention.
    pub(super) replace: bool,
}

/// A batch to which nothing more is added.
pub(super) struct ClosedBatch<T> {
    pub(super) batch: Batch<T>,
    /// The offsets to commit once this batch and all before it are stored.
    pub(super) next_offsets: PartitionOffsets,
    /// The offsets after its records. They are ahead of `next_offsets` where an order is held back.
    pub(super) position: PartitionOffsets,
}

/// The destinations of batches.
pub(super) struct BatchDelivery<'a, S> {
    pub(super) sender: S,
    pub(super) dead_letters: &'a DeadLetterSink,
    pub(super) report: &'a ConnectorReport,
    pub(super) max_in_flight: usize,
}

impl<S> BatchDelivery<'_, S> {
    /// Delivers batches until the channel is closed and empty, and passes the offsets of each to `release`. Dropping
    /// the future abandons the batches in flight without releasing anything.
    ///
    /// # Errors
    /// The cluster refuses a request as a whole, for example because of the key. An outage is waited out.
    pub(super) async fn run<T: ImportRecord + Sync>(
        &self,
        mut batches: mpsc::Receiver<ClosedBatch<T>>,
        release: impl Fn(&PartitionOffsets),
    ) -> Result<()>
    where
        S: BatchSender<T>,
    {
        let mut in_flight = FuturesOrdered::new();
        // The ordering keys of each batch in `in_flight`, in the same order.
        let mut keys_in_flight: VecDeque<HashSet<u64>> = VecDeque::new();
        // A batch waits while an earlier one with the same item, user or event id is in flight, so that the last wins.
        let mut waiting: Option<ClosedBatch<T>> = None;
        let mut is_channel_open = true;
        // Batches are spread over the nodes in turn.
        let mut next_node = 0;
        loop {
            let is_independent = |closed: &mut ClosedBatch<T>| {
                keys_in_flight.iter().all(|keys| keys.is_disjoint(&closed.batch.ordering_keys))
            };
            if let Some(mut closed) = waiting.take_if(is_independent) {
                keys_in_flight.push_back(std::mem::take(&mut closed.batch.ordering_keys));
                next_node += 1;
                in_flight.push_back(self.deliver(closed, next_node));
            }
            let has_room = waiting.is_none() && in_flight.len() < self.max_in_flight;
            tokio::select! {
                closed = batches.recv(), if is_channel_open && has_room => {
                    is_channel_open = closed.is_some();
                    waiting = closed;
                }
                Some(delivered) = in_flight.next() => {
                    keys_in_flight.pop_front();
                    let (next_offsets, position) = delivered?;
                    release(&next_offsets);
                    self.report.held_orders.record_delivery(&position);
                }
                else => return Ok(()),
            }
        }
    }

    /// Returns a batch's next offsets and its position once each of its records is stored, knowingly left out, or a
    /// durable dead letter.
    async fn deliver<T: ImportRecord + Sync>(
        &self,
        closed: ClosedBatch<T>,
        node: usize,
    ) -> Result<(PartitionOffsets, PartitionOffsets)>
    where
        S: BatchSender<T>,
    {
        let record_count = closed.batch.record_count();
        let Batch { records, tombstone_count, requests, mut rejections, .. } = closed.batch;
        let sender = ReportingSender { sender: &self.sender, report: self.report };
        for request in requests {
            let sent = send_with_retries(&sender, node, request, Duration::MAX).await?;
            self.report.record_outcomes(&sent);
            for (index, reason) in sent.rejected {
                rejections.entry(index).or_insert(reason);
            }
        }

        let collection = self.dead_letters.collection.as_deref();
        let letters: Vec<DeadLetter<'_>> = rejections
            .into_iter()
            .map(|(index, reason)| DeadLetter { collection, record: &records[index as usize], reason })
            .collect();
        self.dead_letters.write(&letters).await;
        self.report.record_dead_letters(&letters, self.dead_letters);
        self.report.record_batch(record_count, tombstone_count);
        Ok((closed.next_offsets, closed.position))
    }
}

/// Reports the attempts that will be repeated. They are repeated without end, so an outage would otherwise be silent.
struct ReportingSender<'a, S> {
    sender: &'a S,
    report: &'a ConnectorReport,
}

impl<T: Sync, S: BatchSender<T>> BatchSender<T> for ReportingSender<'_, S> {
    fn send_batch<'a>(&'a self, attempt: SendAttempt, batch: &'a [T]) -> BoxFuture<'a, Result<BatchResult, Error>> {
        async move {
            let result = self.sender.send_batch(attempt, batch).await;
            let cause = match &result {
                Ok(sent) => sent.outcomes.iter().find_map(failure_to_retry),
                Err(error) => is_transient(error).then_some(error.message.as_str()),
            };
            if let Some(cause) = cause {
                let message = format!("the cluster did not confirm a batch: {cause}; trying again");
                self.report.record_problem(ProblemSource::Cluster, "write", &message);
            }
            result
        }
        .boxed()
    }
}

/// Returns why a record must be sent again, unless that is only because another record of its request was invalid.
fn failure_to_retry(outcome: &RecordOutcome) -> Option<&str> {
    match outcome {
        RecordOutcome::Retry { after, reason } if *after != Some(Duration::ZERO) => Some(reason),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offsets::PartitionId;
    use docent_ingest::events::EventDefaults;
    use docent_ingest::row::RejectReason;
    use docent_ingest::stream::{EventOrOrder, EventOrOrderReader, StreamFormat};
    use docent_ingest::time::TimestampParser;
    use docent_types::ErrorKind;
    use parking_lot::Mutex;
    use rdkafka::Timestamp;
    use rdkafka::message::OwnedMessage;
    use std::sync::Arc;

    /// A cluster that acts on the item of a batch's first event, and logs what happens in order.
    struct ScriptedCluster<'a> {
        log: &'a Mutex<Vec<String>>,
    }

    impl BatchSender<EventOrOrder> for ScriptedCluster<'_> {
        fn send_batch<'a>(
            &'a self,
            _: SendAttempt,
            batch: &'a [EventOrOrder],
        ) -> BoxFuture<'a, Result<BatchResult, Error>> {
            async move {
                let EventOrOrder::Event(event) = &batch[0] else { panic!("expected an event") };
                let item = event.item_id.as_str();
                match item {
                    "slow" => tokio::time::sleep(Duration::from_secs(60)).await,
                    "down" => return Err(Error::new(ErrorKind::Unavailable, "users/0 has no leader")),
                    "denied" => return Err(Error::new(ErrorKind::Unauthenticated, "the API key was revoked")),
                    "bad" => return Ok(vec![RecordOutcome::Rejected(RejectReason::for_line("refused"))].into()),
                    _ => {}
                }
                self.log.lock().push(format!("stored {item}"));
                Ok(vec![RecordOutcome::Accepted].into())
            }
            .boxed()
        }
    }

    fn closed_batch(offset: i64, event_id: &str, item_id: &str) -> ClosedBatch<EventOrOrder> {
        let defaults = EventDefaults {
            event_type: String::new(),
            timestamp_ms: None,
            timestamp_parser: TimestampParser::default(),
            now_ms: 0,
            unrated: None,
        };
        let mut reader = EventOrOrderReader::new(StreamFormat {
            map: Vec::new(),
            event_format: Default::default(),
            encoding: None,
            defaults,
        })
        .unwrap();
        let value = serde_json::json!({"event_id": event_id, "user_id": "u", "item_id": item_id}).to_string();
        let record = OwnedMessage::new(Some(value.into()), None, "t".into(), Timestamp::CreateTime(1), 0, offset, None);
        let mut batch = Batch::new(10);
        batch.add(&record, &mut reader, 1);
        let position = PartitionOffsets::from([(PartitionId { topic: "t".into(), partition: 0 }, offset + 1)]);
        ClosedBatch { batch, next_offsets: position.clone(), position }
    }

    /// Delivers a batch for each event id and item, with dead letters going to `file`. Gives up after an hour of the
    /// test's paused clock. Returns the log.
    async fn deliver_events(events: &[(&str, &str)], file: &std::path::Path) -> Vec<String> {
        let (batch_tx, batch_rx) = mpsc::channel(events.len());
        for (offset, (event_id, item_id)) in (0..).zip(events) {
            batch_tx.send(closed_batch(offset, event_id, item_id)).await.unwrap();
        }
        drop(batch_tx);

        let log = Mutex::new(Vec::new());
        let report = Arc::new(ConnectorReport::new(Default::default()));
        let dead_letters = DeadLetterSink::for_file(file.to_owned(), true, report.clone());
        let sender = ScriptedCluster { log: &log };
        let delivery = BatchDelivery { sender, dead_letters: &dead_letters, report: &report, max_in_flight: 4 };
        let release =
            |offsets: &PartitionOffsets| log.lock().push(format!("released {}", offsets.values().sum::<i64>()));
        match tokio::time::timeout(Duration::from_secs(3_600), delivery.run(batch_rx, release)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => log.lock().push(format!("failed: {}", error.error.message)),
            Err(_) => log.lock().push("still trying".to_owned()),
        }
        log.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn offsets_are_released_in_order_when_a_later_batch_is_stored_first() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = deliver_events(&[("a", "slow"), ("b", "fast")], file.path()).await;
        assert_eq!(log, ["stored fast", "stored slow", "released 1", "released 2"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_waits_for_an_earlier_one_with_the_same_id() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = deliver_events(&[("a", "slow"), ("a", "fast")], file.path()).await;
        assert_eq!(log, ["stored slow", "released 1", "stored fast", "released 2"]);
    }

    #[tokio::test(start_paused = true)]
    async fn neither_an_outage_nor_a_refused_key_releases_an_offset_or_makes_a_dead_letter() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert_eq!(deliver_events(&[("a", "down"), ("b", "fast")], file.path()).await, ["stored fast", "still trying"]);
        assert_eq!(deliver_events(&[("a", "denied")], file.path()).await, ["failed: the API key was revoked"]);
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "");
    }

    #[tokio::test(start_paused = true)]
    async fn the_offset_of_a_rejected_record_is_released_only_once_its_dead_letter_is_written() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(deliver_events(&[("a", "bad")], &dir.path().join("missing/dead")).await, ["still trying"]);
        assert_eq!(deliver_events(&[("a", "bad")], &dir.path().join("dead")).await, ["released 1"]);
        assert!(std::fs::read_to_string(dir.path().join("dead")).unwrap().contains("refused"));
    }
}
