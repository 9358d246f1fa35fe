//! Receives librdkafka's callbacks. They run inside `poll`, on the thread that calls it.

use super::report::{ConnectorReport, ProblemSource};
use super::rewinds::OffsetReset;
use parking_lot::Mutex;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::producer::{DeliveryResult, ProducerContext};
use rdkafka::types::RDKafkaRespErr;
use rdkafka::{ClientContext, TopicPartitionList};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::oneshot;

pub(super) type KafkaConsumer = BaseConsumer<KafkaContext>;

/// A step of a rebalance. The group waits until the consumer has followed it by `assign` or `unassign`.
pub(super) enum RebalanceStep {
    Assign(TopicPartitionList),
    /// All partitions are to be handed back.
    Revoke,
}

/// An error that librdkafka has reported.
#[derive(Clone, Debug)]
pub(super) struct ClientError {
    pub(super) code: RDKafkaErrorCode,
    pub(super) reason: String,
}

/// The state of one client's callbacks.
pub(super) struct KafkaContext {
    report: Arc<ConnectorReport>,
    last_error: Mutex<Option<ClientError>>,
    pending_rebalance: Mutex<Option<RebalanceStep>>,
    pending_resets: Mutex<Vec<OffsetReset>>,
    is_closing: AtomicBool,
}

impl KafkaContext {
    pub(super) fn new(report: Arc<ConnectorReport>) -> KafkaContext {
        KafkaContext {
            report,
            last_error: Mutex::default(),
            pending_rebalance: Mutex::default(),
            pending_resets: Mutex::default(),
            is_closing: AtomicBool::new(false),
        }
    }

    /// Returns the latest error. It has the details that the errors of calls lack, such as why a connection failed.
    pub(super) fn last_error(&self) -> Option<ClientError> {
        self.last_error.lock().clone()
    }

    /// Returns the step that the last `poll` has received, if any.
    pub(super) fn take_rebalance(&self) -> Option<RebalanceStep> {
        self.pending_rebalance.lock().take()
    }

    /// Returns the resets that `poll` has received since the last call.
    pub(super) fn take_resets(&self) -> Vec<OffsetReset> {
        std::mem::take(&mut *self.pending_resets.lock())
    }

    /// Makes later rebalances hand back the partitions at once. A consumer that is being closed waits for that.
    pub(super) fn set_closing(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }
}

impl ClientContext for KafkaContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        // The first word is the name of librdkafka's thread, as in `[thrd:main]:`.
        let message =
            message.split_once("]: ").filter(|_| message.starts_with("[thrd:")).map_or(message, |text| text.1);
        match (facility, level) {
            (_, RDKafkaLogLevel::Debug | RDKafkaLogLevel::Info | RDKafkaLogLevel::Notice) => {
                tracing::info!("librdkafka: {facility}: {message}");
            }
            // librdkafka has no other way of telling that it has moved to another offset.
            ("OFFSET", _) if message.contains("offset reset") => {
                self.report.record_offset_reset(message);
                self.pending_resets.lock().extend(OffsetReset::parse(message));
            }
            // The consumers and the producer of dead letters share one set of settings.
            ("CONFWARN", _) if message.contains("will be ignored by this") => {}
            // These arrive as errors or as failed commits too.
            ("FAIL" | "COMMITFAIL", _) => {}
            _ => self.report.record_problem(ProblemSource::Kafka, facility, message),
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let code = error.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Unknown);
        self.report.record_problem(ProblemSource::Kafka, &format!("{code:?}"), reason);
        // This one follows the errors of the single brokers, and would hide their causes.
        if code != RDKafkaErrorCode::AllBrokersDown {
            *self.last_error.lock() = Some(ClientError { code, reason: reason.to_owned() });
        }
    }
}

impl ConsumerContext for KafkaContext {
    /// Called during `poll` when the consumer group assigns or revokes partitions. The change is not applied here, but
    /// stored for [`KafkaContext::take_rebalance`], so that the connector can first store the records that it has read
    /// and commit their offsets. A consumer that is closing gives up its partitions at once.
    fn rebalance(&self, consumer: &KafkaConsumer, step: RDKafkaRespErr, partitions: &mut TopicPartitionList) {
        if self.is_closing.load(Ordering::Relaxed) {
            if let Err(error) = consumer.unassign() {
                self.report.record_problem(ProblemSource::Kafka, "close", &format!("cannot leave the group: {error}"));
            }
            return;
        }
        let step = match step {
            RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS => RebalanceStep::Assign(partitions.clone()),
            _ => RebalanceStep::Revoke,
        };
        *self.pending_rebalance.lock() = Some(step);
    }

    fn commit_callback(&self, result: KafkaResult<()>, offsets: &TopicPartitionList) {
        let result = result.and_then(|()| offsets.elements().iter().try_for_each(|partition| partition.error()));
        let Some(code) = result.err().and_then(|error| error.rdkafka_error_code()) else { return };
        if code != RDKafkaErrorCode::NoOffset {
            let message = format!("cannot commit offsets: {code}; stored records may be read again, which is harmless");
            self.report.record_problem(ProblemSource::Kafka, "commit", &message);
        }
    }
}

impl ProducerContext for KafkaContext {
    /// Receives the outcome of sending one record.
    type DeliveryOpaque = Box<oneshot::Sender<KafkaResult<()>>>;

    fn delivery(&self, result: &DeliveryResult<'_>, confirmation: Self::DeliveryOpaque) {
        let outcome = match result {
            Ok(_) => Ok(()),
            Err((error, _)) => Err(error.clone()),
        };
        // Nobody waits for the outcome if the record's batch has been abandoned.
        let _ = confirmation.send(outcome);
    }
}
