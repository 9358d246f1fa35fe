//! `--dry-run`: shows how the first records of the topics would be read. It needs no cluster, and does not join the
//! group.

use super::batch::read_record;
use super::offsets::{OffsetClient, to_partition_offsets};
use super::report::print_warnings;
use docent_commands::error::{CliError, Result};
use docent_commands::output::{self, OutputFormat, pluralize};
use docent_ingest::row::EntityUpdate;
use docent_ingest::stream::{EventOrOrder, StreamReader};
use docent_proto::v1::{Item, Order, User};
use docent_runtime::{Clock, SystemClock};
use rdkafka::Offset;
use rdkafka::consumer::Consumer;
use rdkafka::error::KafkaResult;
use std::time::Duration;

/// The number of records that are read.
const MAX_RECORDS: u64 = 1_000;
/// The number of good records, and of bad ones, that are shown.
const MAX_EXAMPLES: usize = 5;
/// The longest wait for a record, after which the end of the topics is checked.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// The sample ends after this many waits, even if the end of the topics was not seen.
const MAX_EMPTY_POLLS: u32 = 300;

/// A record that can be shown in one line.
pub(super) trait Describe {
    fn describe(&self) -> String;
}

impl Describe for EventOrOrder {
    fn describe(&self) -> String {
        match self {
            EventOrOrder::Event(event) => docent_commands::import::event_preview::describe_event(event),
            EventOrOrder::Order(Order { order_id, user_id, status, lines, refunds, .. }) => {
                let lines = Vec::from_iter(lines.iter().map(|line| (&line.item_id, line.paid, &line.status)));
                format!(
                    "order {order_id} of {user_id}, status {status}, lines {lines:?}, {}",
                    pluralize(refunds.len() as u64, "refund")
                )
            }
        }
    }
}

impl Describe for EntityUpdate<Item> {
    fn describe(&self) -> String {
        let Item { item_id, title, categories, attributes, .. } = &self.record;
        format!("item {item_id}, title {title:?}, categories {categories:?}, attributes {attributes:?}")
    }
}

impl Describe for EntityUpdate<User> {
    fn describe(&self) -> String {
        format!("user {}, attributes {:?}", self.record.user_id, self.record.attributes)
    }
}

/// What the first records gave.
#[derive(Default, serde::Serialize)]
struct TopicSample {
    records: u64,
    dead_letters: u64,
    tombstones: u64,
    examples: Vec<String>,
    rejections: Vec<String>,
}

/// Reads the start of the topics, and prints the result. Blocks.
///
/// # Errors
/// The topics cannot be read.
pub(super) fn run<R>(offsets: &OffsetClient, mut reader: R, format: OutputFormat) -> Result<()>
where
    R: StreamReader<Record: Describe>,
{
    offsets.check_topics(None)?;
    let sample = read_sample(offsets, &mut reader)
        .map_err(|error| CliError::failed(format!("cannot read from Kafka: {error}")))?;
    if format == OutputFormat::Json {
        let mut summary = serde_json::json!(sample);
        summary["warnings"] = serde_json::json!(reader.warnings().counts());
        output::print_json(&summary);
        return Ok(());
    }
    sample.examples.iter().chain(&sample.rejections).for_each(output::print_line);
    print_warnings(&reader.warnings());
    output::print_line(format!(
        "dry run: of the first {}, {} would be dead letters and {} skipped as tombstones; nothing was stored",
        pluralize(sample.records, "record"),
        sample.dead_letters,
        sample.tombstones,
    ));
    Ok(())
}

fn read_sample<R: StreamReader<Record: Describe>>(offsets: &OffsetClient, reader: &mut R) -> KafkaResult<TopicSample> {
    let mut partitions = offsets.fetch_partitions()?;
    let first = offsets.fetch_bound(&partitions, Offset::Beginning)?;
    let end = offsets.fetch_bound(&partitions, Offset::End)?;
    let consumer = offsets.consumer();
    partitions.set_all_offsets(Offset::Beginning)?;
    consumer.assign(&partitions)?;

    let mut sample = TopicSample::default();
    let mut empty_polls = 0;
    while sample.records < MAX_RECORDS && empty_polls < MAX_EMPTY_POLLS {
        if let Some(record) = consumer.poll(POLL_TIMEOUT).transpose()? {
            sample.add(&record, reader);
            continue;
        }
        empty_polls += 1;
        let position = to_partition_offsets(&consumer.position()?)?;
        if end.iter().all(|(id, end)| position.get(id).or(first.get(id)) >= Some(end)) {
            break;
        }
    }
    consumer.unassign()?;
    Ok(sample)
}

impl TopicSample {
    fn add<R: StreamReader<Record: Describe>>(&mut self, record: &impl rdkafka::Message, reader: &mut R) {
        self.records += 1;
        let Some(mut results) = read_record(record, reader, SystemClock::default().now_ms()) else {
            self.tombstones += 1;
            return;
        };
        let origin = format!("{} partition {} offset {}", record.topic(), record.partition(), record.offset());
        reader.personal_data_filter().apply(results.iter_mut().flatten());
        self.dead_letters += u64::from(results.iter().any(Result::is_err));
        for result in results {
            match result {
                Ok(parsed) if self.examples.len() < MAX_EXAMPLES => {
                    self.examples.push(format!("{origin}: {}", parsed.describe()));
                }
                Err(reason) if self.rejections.len() < MAX_EXAMPLES => {
                    self.rejections.push(format!("{origin}: rejected: {reason}"));
                }
                _ => {}
            }
        }
    }
}
