//! The member of the consumer group: polls its partitions into batches, and hands the partitions back in a rebalance.
//!
//! Each rebalance takes all partitions away before it assigns any. So everything that is in flight belongs to one
//! assignment, and is finished or abandoned with it. No batch is sent for a partition that has been handed back.

use super::batch::Batch;
use super::client_context::{KafkaConsumer, KafkaContext, RebalanceStep};
use super::config::{KafkaConfig, client_creation_failed};
use super::dead_letters::DeadLetterSink;
use super::delivery::{BatchDelivery, ClosedBatch, DeliveryOptions};
use super::offsets::{PartitionOffsets, to_partition_list, to_partition_offsets};
use super::report::{ConnectorReport, ProblemSource};
use super::rewinds::PartitionRewinds;
use docent_client::ClusterClient;
use docent_commands::error::{CliError, Result};
use docent_commands::import::sender::{BatchSender, ImportTarget};
use docent_ingest::row::ImportRecord;
use docent_ingest::stream::StreamReader;
use docent_runtime::{Clock, Supervisor, SystemClock};
use docent_types::schema::Schema;
use docent_types::schema::orders::OrderSettings;
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::BorrowedMessage;
use rdkafka::{Message, Offset, TopicPartitionList};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// The longest wait for a record.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
/// A batch that is not full is sent after this time, if no further record is waiting and there is room for it.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// The partitions are paused if a full batch has waited this long. Pausing discards the records that were fetched
/// ahead, so it is kept for outages.
const PAUSE_DELAY: Duration = Duration::from_secs(2);
/// The time that batches in flight get when their assignment ends. The whole group waits for that.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum time between two explicit commits.
const REWIND_COMMIT_INTERVAL: Duration = Duration::from_millis(500);
/// The longest wait for a partition to move back to its held orders.
const SEEK_TIMEOUT: Duration = Duration::from_secs(5);

/// One member of the consumer group. Dropping it commits the released offsets and leaves the group.
pub(super) struct GroupMember {
    consumer: KafkaConsumer,
    topics: Vec<String>,
    cluster: Arc<ClusterClient>,
    schema: watch::Receiver<Schema>,
    dead_letters: DeadLetterSink,
    options: DeliveryOptions,
    report: Arc<ConnectorReport>,
    /// Cancelled when the connector is to stop.
    supervisor: Supervisor,
    runtime: Handle,
}

/// Why the reading of an assignment has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AssignmentEnd {
    /// The group is rebalancing, and waits for this member.
    Revoked,
    /// The group has gone on without this member, so another may be reading the partitions already.
    Lost,
    /// The connector is to stop, or the delivery has failed.
    Stopped,
}

impl GroupMember {
    /// Creates a member that has not joined yet. It must be called inside the runtime that is to send the batches.
    pub(super) fn new(
        config: &KafkaConfig,
        cluster: Arc<ClusterClient>,
        schema: watch::Receiver<Schema>,
        dead_letters: DeadLetterSink,
        options: DeliveryOptions,
        report: Arc<ConnectorReport>,
        supervisor: Supervisor,
    ) -> Result<GroupMember> {
        let context = KafkaContext::new(report.clone());
        let consumer = config.client_config().create_with_context(context).map_err(client_creation_failed)?;
        let topics = config.topics.clone();
        let runtime = Handle::current();
        Ok(GroupMember { consumer, topics, cluster, schema, dead_letters, options, report, supervisor, runtime })
    }

    /// Joins the group, and stores the records of one assignment after the other until the connector is to stop.
    /// Blocks.
    ///
    /// # Errors
    /// The cluster or the brokers refuse the connector in a way that waiting does not change.
    pub(super) fn run<R: StreamReader>(self, mut reader: R) -> Result<()>
    where
        for<'a> ImportTarget<'a>: BatchSender<R::Record>,
    {
        let topics: Vec<&str> = self.topics.iter().map(String::as_str).collect();
        self.consumer.subscribe(&topics).map_err(kafka_failed)?;
        while !self.supervisor.is_cancelled() {
            // Without an assignment there are no records.
            self.poll(POLL_TIMEOUT)?;
            let Some(step) = self.consumer.context().take_rebalance() else { continue };
            if let RebalanceStep::Assign(partitions) = step {
                self.consumer.assign(&partitions).map_err(kafka_failed)?;
                self.report.record_assignment(&partitions);
                if self.process_assignment(&partitions, &mut reader)? == AssignmentEnd::Stopped {
                    break;
                }
            }
            // This also commits the released offsets.
            self.consumer.unassign().map_err(kafka_failed)?;
            self.report.record_revocation();
            self.report.held_orders.clear();
        }
        Ok(())
    }

    /// Reads the partitions on this thread and delivers their batches on another, until the assignment ends.
    fn process_assignment<R: StreamReader>(
        &self,
        partitions: &TopicPartitionList,
        reader: &mut R,
    ) -> Result<AssignmentEnd>
    where
        for<'a> ImportTarget<'a>: BatchSender<R::Record>,
    {
        let (batch_tx, batch_rx) = mpsc::channel(1);
        let (drain_tx, drain_rx) = oneshot::channel();
        let rewinds = PartitionRewinds::default();
        // These concern an earlier assignment.
        self.consumer.context().take_resets();
        std::thread::scope(|scope| {
            let delivering = scope.spawn(|| self.runtime.block_on(self.deliver_batches(batch_rx, drain_rx, &rewinds)));
            let end = self.read_batches(partitions, reader, batch_tx, &rewinds);
            let drain_timeout = if matches!(end, Ok(AssignmentEnd::Lost)) { Duration::ZERO } else { DRAIN_TIMEOUT };
            // The receiver is gone if the delivery has ended already.
            let _ = drain_tx.send(drain_timeout);
            delivering.join().map_err(|_| CliError::failed("the thread that sends batches has panicked"))??;
            end
        })
    }

    /// Delivers batches until there are no more, or until the time that arrives through `drain_timeout` has passed.
    async fn deliver_batches<T: ImportRecord + Sync>(
        &self,
        batches: mpsc::Receiver<ClosedBatch<T>>,
        drain_timeout: oneshot::Receiver<Duration>,
        rewinds: &PartitionRewinds,
    ) -> Result<()>
    where
        for<'a> ImportTarget<'a>: BatchSender<T>,
    {
        let delivery = BatchDelivery {
            sender: ImportTarget { replace: self.options.replace, ..ImportTarget::new(&self.cluster) },
            dead_letters: &self.dead_letters,
            report: &self.report,
            max_in_flight: self.options.max_in_flight,
        };
        let drain_timed_out = async { tokio::time::sleep(drain_timeout.await.unwrap_or_default()).await };
        tokio::select! {
            result = delivery.run(batches, |offsets| self.release_offsets(offsets, rewinds)) => result,
            () = drain_timed_out => {
                tracing::warn!("giving up the batches in flight; the partitions' next reader reads them again");
                Ok(())
            }
        }
    }

    /// Allows librdkafka to commit offsets. It does so periodically, and when partitions are handed back.
    fn release_offsets(&self, offsets: &PartitionOffsets, rewinds: &PartitionRewinds) {
        if let Err(error) = to_partition_list(offsets).and_then(|list| self.consumer.store_offsets(&list)) {
            let message =
                format!("cannot commit offsets: {error}; stored records may be read again, which is harmless");
            self.report.record_problem(ProblemSource::Kafka, "commit", &message);
        }
        rewinds.record_release(offsets);
    }

    /// Commits the offsets that have moved back. It does not wait for the cluster, because reading again loses nothing.
    fn commit_rewinds(&self, rewinds: &PartitionRewinds) {
        let offsets = rewinds.uncommitted();
        if offsets.is_empty() {
            return;
        }
        match to_partition_list(&offsets).and_then(|list| self.consumer.commit(&list, CommitMode::Sync)) {
            Ok(()) => rewinds.record_commit(&offsets),
            Err(error) => {
                let message = format!("cannot commit the offsets after a reset: {error}; trying again");
                self.report.record_problem(ProblemSource::Kafka, "rewind", &message);
            }
        }
    }

    /// Polls records into batches until the assignment ends. The batch that is open then is dropped, uncommitted.
    fn read_batches<R: StreamReader>(
        &self,
        partitions: &TopicPartitionList,
        reader: &mut R,
        batch_tx: mpsc::Sender<ClosedBatch<R::Record>>,
        rewinds: &PartitionRewinds,
    ) -> Result<AssignmentEnd> {
        let clock = SystemClock::default();
        let mut batch = Batch::new(self.options.batch_size);
        let mut batch_due = Instant::now() + BATCH_INTERVAL;
        let mut sent_offsets = PartitionOffsets::new();
        let mut order_settings = OrderSettings::default();
        let held_orders = &self.report.held_orders;
        let mut is_paused = false;
        let mut rewind_commit_due = Instant::now();
        let end = loop {
            // A backlog goes into full batches, which cost the cluster much less for each event. So a batch that is due
            // still takes the records that have been fetched already, but waits for no more.
            let is_due = Instant::now() >= batch_due;
            let record = self.poll(if is_due && !is_paused { Duration::ZERO } else { POLL_TIMEOUT })?;
            let is_ready = is_due && record.is_none();
            for reset in self.consumer.context().take_resets() {
                self.release_offsets(&rewinds.record_reset(reset), rewinds);
                sent_offsets.clear();
                rewind_commit_due = Instant::now();
            }
            if let Some(record) = record {
                rewinds.record_read(record.topic(), record.partition());
                if batch.record_count() == 0 {
                    let schema = self.schema.borrow();
                    reader.set_attribute_schema(schema.attributes.clone());
                    order_settings = schema.orders.clone().unwrap_or_default();
                    reader.set_order_settings(order_settings.clone());
                }
                batch.add(&record, reader, clock.now_ms());
                let is_held = reader.take_held_order();
                held_orders.record_read(record.topic(), record.partition(), record.offset(), is_held, &order_settings);
            }
            if let Some(end) = self.assignment_end(batch_tx.is_closed()) {
                break end;
            }
            if Instant::now() >= rewind_commit_due {
                self.commit_rewinds(rewinds);
                rewind_commit_due = Instant::now() + REWIND_COMMIT_INTERVAL;
            }
            if !batch.is_full() && !is_ready {
                continue;
            }

            if batch.is_full() && !is_paused {
                self.wait_for_room(&batch_tx);
            }
            let Ok(permit) = batch_tx.try_reserve() else {
                // A member that does not poll is thrown out of the group. With its partitions paused it can poll
                // without getting more records.
                if batch.is_full() && !is_paused {
                    self.consumer.pause(partitions).map_err(kafka_failed)?;
                    is_paused = true;
                }
                batch_due = Instant::now() + BATCH_INTERVAL;
                continue;
            };
            // The position also moves past the markers of transactions, so a batch without records may have new
            // offsets.
            let position = self.consumer.position().and_then(|position| to_partition_offsets(&position));
            let mut position = position.map_err(kafka_failed)?;
            rewinds.correct_position(&mut position);
            if batch.record_count() > 0 || position != sent_offsets {
                sent_offsets.clone_from(&position);
                batch.leave_out_personal_data(reader);
                let batch = std::mem::replace(&mut batch, Batch::new(self.options.batch_size));
                permit.send(ClosedBatch { batch, next_offsets: held_orders.limit(&position), position });
            }
            batch_due = Instant::now() + BATCH_INTERVAL;
            if is_paused {
                self.consumer.resume(partitions).map_err(kafka_failed)?;
                is_paused = false;
            }
            // No batch is open here, so the next record is read with the new answers.
            self.rewind_answered_orders();
        };
        // librdkafka would keep a partition paused if it is assigned again.
        if is_paused {
            self.consumer.resume(partitions).map_err(kafka_failed)?;
        }
        Ok(end)
    }

    /// Moves the partitions back to their held orders if the schema has other answers now.
    fn rewind_answered_orders(&self) {
        if self.report.held_orders.is_empty() {
            return;
        }
        let settings = self.schema.borrow().orders.clone().unwrap_or_default();
        self.report.held_orders.rewind_answered(&settings, |id, offset| {
            let result = self.consumer.seek(&id.topic, id.partition, Offset::Offset(offset), SEEK_TIMEOUT);
            if let Err(error) = &result {
                let message = format!("cannot go back to the orders that were held back: {error}; trying again");
                self.report.record_problem(ProblemSource::Kafka, "seek", &message);
            }
            result.is_ok()
        });
    }

    /// Waits until the channel has room for a batch, but no longer than [`PAUSE_DELAY`].
    fn wait_for_room<T>(&self, batch_tx: &mpsc::Sender<T>) {
        // The permit is given back at once. Nobody else sends, so the room stays free.
        let _ = self.runtime.block_on(async { tokio::time::timeout(PAUSE_DELAY, batch_tx.reserve()).await });
    }

    fn assignment_end(&self, has_delivery_failed: bool) -> Option<AssignmentEnd> {
        // While there is an assignment, the only step of a rebalance is its revocation.
        if self.consumer.context().take_rebalance().is_some() {
            return Some(if self.consumer.assignment_lost() { AssignmentEnd::Lost } else { AssignmentEnd::Revoked });
        }
        (has_delivery_failed || self.supervisor.is_cancelled()).then_some(AssignmentEnd::Stopped)
    }

    /// Returns the next record, if one arrives in time. librdkafka recovers from most errors by itself, and the context
    /// has reported them already.
    fn poll(&self, timeout: Duration) -> Result<Option<BorrowedMessage<'_>>> {
        let error = match self.consumer.poll(timeout).transpose() {
            Ok(record) => return Ok(record),
            Err(error) => error,
        };
        let hint = match error.rdkafka_error_code() {
            Some(RDKafkaErrorCode::TopicAuthorizationFailed | RDKafkaErrorCode::GroupAuthorizationFailed) => {
                "the Kafka user needs the permission Read on the topics and on the group"
            }
            Some(RDKafkaErrorCode::InconsistentGroupProtocol) => {
                "another kind of consumer uses this group; choose another with --group"
            }
            Some(RDKafkaErrorCode::InvalidSessionTimeout) => "set session.timeout.ms within the brokers' limits",
            _ if self.consumer.client().fatal_error().is_some() => "nothing is lost; start the connector again",
            _ => return Ok(None),
        };
        let reason = self.consumer.context().last_error().map_or_else(|| error.to_string(), |cause| cause.reason);
        Err(CliError::failed(format!("cannot read from Kafka: {reason}")).with_hint(hint))
    }
}

impl Drop for GroupMember {
    /// Prepares the consumer's own `drop`, which waits until the partitions have been handed back.
    fn drop(&mut self) {
        self.consumer.context().set_closing();
        // This answers a step of a rebalance that is still open. It fails only if the client cannot go on anyway.
        let _ = self.consumer.unassign();
    }
}

fn kafka_failed(error: KafkaError) -> CliError {
    CliError::failed(format!("the Kafka client failed: {error}"))
        .with_hint("nothing is lost; start the connector again")
}
