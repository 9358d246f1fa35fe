//! Looks up the partitions of the topics, their offsets, and the offsets that the group has committed.
//!
//! This uses a client of its own that never joins the group. A paused member learns nothing about new records, and its
//! requests would wait behind its fetches.

use super::client_context::{ClientError, KafkaConsumer, KafkaContext};
use super::config::{KafkaConfig, client_creation_failed};
use super::report::ConnectorReport;
use docent_commands::error::{CliError, Result};
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The time for one attempt to reach the brokers at the start, after which the errors so far are examined.
const CONNECT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a failed lookup is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The time for which queued callbacks are served.
const CALLBACK_TIMEOUT: Duration = Duration::from_millis(5);

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PartitionId {
    pub(super) topic: String,
    pub(super) partition: i32,
}

/// An offset for each of some partitions.
pub(super) type PartitionOffsets = BTreeMap<PartitionId, i64>;

/// Returns the partitions of a list that have a real offset.
pub(super) fn to_partition_offsets(list: &TopicPartitionList) -> KafkaResult<PartitionOffsets> {
    let mut offsets = PartitionOffsets::new();
    for element in list.elements() {
        element.error()?;
        if let Offset::Offset(offset) = element.offset() {
            offsets.insert(PartitionId { topic: element.topic().to_owned(), partition: element.partition() }, offset);
        }
    }
    Ok(offsets)
}

pub(super) fn to_partition_list(offsets: &PartitionOffsets) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    for (id, offset) in offsets {
        list.add_partition(&id.topic, id.partition).set_offset(Offset::Offset(*offset))?;
    }
    Ok(list)
}

/// A client for lookups. All its methods block.
pub(super) struct OffsetClient {
    consumer: KafkaConsumer,
    topics: Vec<String>,
    group: String,
    brokers: String,
    /// The time limit of one lookup.
    timeout: Duration,
}

impl OffsetClient {
    /// Creates the client, which connects in the background.
    pub(super) fn new(config: &KafkaConfig, report: Arc<ConnectorReport>, timeout: Duration) -> Result<OffsetClient> {
        let mut client_config = config.client_config();
        // A static id belongs to the member alone.
        client_config.remove("group.instance.id");
        let consumer = client_config.create_with_context(KafkaContext::new(report)).map_err(client_creation_failed)?;
        let KafkaConfig { topics, group, brokers, .. } = config;
        Ok(OffsetClient { consumer, topics: topics.clone(), group: group.clone(), brokers: brokers.clone(), timeout })
    }

    pub(super) fn consumer(&self) -> &KafkaConsumer {
        &self.consumer
    }

    pub(super) fn group(&self) -> &str {
        &self.group
    }

    /// Passes the client's queued logs and errors to its context.
    pub(super) fn serve_callbacks(&self) {
        while self.consumer.poll(CALLBACK_TIMEOUT).is_some() {}
    }

    /// Checks that the brokers accept this client, and that they have the topics to read and the one for dead letters.
    pub(super) fn check_topics(&self, dead_letter_topic: Option<&str>) -> Result<()> {
        self.topics.iter().map(String::as_str).chain(dead_letter_topic).try_for_each(|topic| self.check_topic(topic))
    }

    fn check_topic(&self, topic: &str) -> Result<()> {
        let started = Instant::now();
        loop {
            let Err(error) = self.fetch_partition_numbers(topic, CONNECT_ATTEMPT_TIMEOUT) else { return Ok(()) };
            match error.rdkafka_error_code() {
                Some(RDKafkaErrorCode::UnknownTopicOrPartition) => {
                    return Err(CliError::failed(format!("topic {topic} does not exist at {}", self.brokers))
                        .with_hint("check its name, or create it first"));
                }
                Some(RDKafkaErrorCode::TopicAuthorizationFailed) => {
                    return Err(CliError::failed(format!("the brokers deny access to topic {topic}"))
                        .with_hint("check the ACLs of the Kafka user"));
                }
                _ => {}
            }
            self.serve_callbacks();
            let cause = self.consumer.context().last_error();
            if let Some(refusal) = cause.as_ref().and_then(describe_refusal) {
                return Err(refusal);
            }
            if started.elapsed() >= self.timeout {
                let reason = cause.map_or_else(|| error.to_string(), |cause| cause.reason);
                return Err(CliError::unreachable(format!("cannot reach Kafka at {}: {reason}", self.brokers))
                    .with_hint("check --brokers, and whether the brokers need --broker-tls or --sasl"));
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }

    fn fetch_partition_numbers(&self, topic: &str, timeout: Duration) -> KafkaResult<Vec<i32>> {
        let metadata = self.consumer.fetch_metadata(Some(topic), timeout)?;
        let Some(found) = metadata.topics().iter().find(|found| found.name() == topic) else {
            return Err(KafkaError::MetadataFetch(RDKafkaErrorCode::UnknownTopicOrPartition));
        };
        match found.error() {
            Some(error) => Err(KafkaError::MetadataFetch(error.into())),
            None => Ok(found.partitions().iter().map(|partition| partition.id()).collect()),
        }
    }

    /// Returns the current partitions of all topics.
    pub(super) fn fetch_partitions(&self) -> KafkaResult<TopicPartitionList> {
        let mut partitions = TopicPartitionList::new();
        for topic in &self.topics {
            for number in self.fetch_partition_numbers(topic, self.timeout)? {
                partitions.add_partition(topic, number);
            }
        }
        Ok(partitions)
    }

    /// Returns each partition's first offset for [`Offset::Beginning`], or its end for [`Offset::End`]. The end is the
    /// offset after the last record, or that of the oldest open transaction.
    pub(super) fn fetch_bound(&self, partitions: &TopicPartitionList, bound: Offset) -> KafkaResult<PartitionOffsets> {
        // Kafka's protocol has special timestamps for the two bounds, with the same numbers as these offsets.
        let mut request = partitions.clone();
        request.set_all_offsets(bound)?;
        let offsets = to_partition_offsets(&self.consumer.offsets_for_times(request, self.timeout)?)?;
        if offsets.len() < partitions.count() {
            return Err(KafkaError::OffsetFetch(RDKafkaErrorCode::OffsetNotAvailable));
        }
        Ok(offsets)
    }

    /// Returns the group's committed offsets. Partitions for which it has none are left out.
    pub(super) fn fetch_committed(&self, partitions: &TopicPartitionList) -> KafkaResult<PartitionOffsets> {
        to_partition_offsets(&self.consumer.committed_offsets(partitions.clone(), self.timeout)?)
    }

    /// Returns the current end of every partition of the topics.
    pub(super) fn fetch_end_offsets(&self) -> Result<PartitionOffsets> {
        self.retry("look up the end of the topics", || self.fetch_bound(&self.fetch_partitions()?, Offset::End))
    }

    /// Returns the group's offsets in the topics, or `None` if the brokers deny access to the group.
    pub(super) fn fetch_position(&self) -> Result<Option<PartitionOffsets>> {
        let is_denial = |code| code == Some(RDKafkaErrorCode::GroupAuthorizationFailed);
        self.retry("look up the offsets", || {
            let partitions = self.fetch_partitions()?;
            let committed = self.consumer.committed_offsets(partitions, CONNECT_ATTEMPT_TIMEOUT);
            let error = match committed.and_then(|committed| to_partition_offsets(&committed)) {
                Ok(position) => return Ok(Some(position)),
                Err(error) => error,
            };
            // If the brokers do not even name the group's coordinator, the lookup itself only times out.
            self.serve_callbacks();
            let cause = self.consumer.context().last_error().map(|cause| cause.code);
            if is_denial(error.rdkafka_error_code()) || is_denial(cause) { Ok(None) } else { Err(error) }
        })
    }

    /// Commits 0 for each of the group's `offsets` that lies beyond its partition's end, and returns their number.
    pub(super) fn rewind_offsets_beyond_end(&self, mut offsets: PartitionOffsets) -> KafkaResult<usize> {
        let ends = self.fetch_bound(&self.fetch_partitions()?, Offset::End)?;
        offsets.retain(|id, offset| ends.get(id).is_some_and(|end| *offset > *end));
        offsets.values_mut().for_each(|offset| *offset = 0);
        if !offsets.is_empty() {
            self.consumer.commit(&to_partition_list(&offsets)?, CommitMode::Sync)?;
        }
        Ok(offsets.len())
    }

    /// Commits `start` for each topic in which the group has no offset yet.
    ///
    /// For the end of the topics, librdkafka's `auto.offset.reset=latest` would lose records: those that arrive in an
    /// idle partition during a restart, the first ones of a new partition, and all after an offset out of range.
    pub(super) fn start_new_topics_at(&self, start: &PartitionOffsets) -> Result<()> {
        // The commit fails if another copy has formed the group meanwhile. The next attempt then finds its offsets.
        self.retry("commit the first offsets", || {
            let committed = self.fetch_committed(&self.fetch_partitions()?)?;
            let mut start = start.clone();
            start.retain(|id, _| !committed.keys().any(|read| read.topic == id.topic));
            if start.is_empty() {
                return Ok(());
            }
            self.consumer.commit(&to_partition_list(&start)?, CommitMode::Sync)
        })
    }

    /// Repeats a lookup until it succeeds or the time limit has passed. `action` completes "cannot ...".
    fn retry<T>(&self, action: &str, lookup: impl Fn() -> KafkaResult<T>) -> Result<T> {
        let started = Instant::now();
        loop {
            match lookup() {
                Ok(found) => return Ok(found),
                Err(error) if started.elapsed() >= self.timeout => {
                    return Err(CliError::failed(format!("cannot {action} for group {}: {error}", self.group)));
                }
                Err(_) => std::thread::sleep(RETRY_DELAY),
            }
        }
    }
}

/// Returns the error to exit with if the brokers were reached, but waiting would not make the connection succeed.
fn describe_refusal(cause: &ClientError) -> Option<CliError> {
    match cause.code {
        RDKafkaErrorCode::Authentication => Some(
            CliError::failed(format!("the brokers refused the sign-in: {}", cause.reason))
                .with_hint("check --sasl, --sasl-username and the password"),
        ),
        RDKafkaErrorCode::SSL => Some(
            CliError::failed(format!("TLS with the brokers failed: {}", cause.reason))
                .with_hint("check --broker-ca-file, and whether the brokers need --client-cert-file"),
        ),
        _ => None,
    }
}
