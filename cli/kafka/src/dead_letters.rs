//! Writes bad records to a topic or a file, each with its origin and the reason.

use super::client_context::KafkaContext;
use super::config::{KafkaConfig, client_creation_failed};
use super::report::{ConnectorReport, ProblemSource};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use docent_commands::commands::connect::KafkaArgs;
use docent_commands::error::{CliError, Result};
use docent_ingest::row::RejectReason;
use docent_ingest::stream::StreamMessage;
use futures::future::join_all;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, ThreadedProducer};
use serde_json::{Value, json};
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The file that is used if no destination is given.
const DEFAULT_FILE: &str = "docent-dead-letters.jsonl";
/// The key and the value of a larger record are left out of its dead letter. This is Kafka's default limit too.
const MAX_CONTENT_BYTES: usize = 1 << 20;
/// The pause before a failed write is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What a dead letter needs of a Kafka record.
pub(super) struct RecordCopy {
    topic: String,
    partition: i32,
    offset: i64,
    timestamp_ms: Option<i64>,
    /// `None` if the record is too large.
    content: Option<RecordContent>,
}

struct RecordContent {
    key: Option<Vec<u8>>,
    value: Vec<u8>,
}

impl RecordCopy {
    pub(super) fn new(message: &StreamMessage<'_>, key: Option<&[u8]>) -> RecordCopy {
        let fits = key.map_or(0, <[u8]>::len) + message.value.len() <= MAX_CONTENT_BYTES;
        RecordCopy {
            topic: message.topic.to_owned(),
            partition: message.partition,
            offset: message.offset,
            timestamp_ms: message.timestamp_ms,
            content: fits.then(|| RecordContent { key: key.map(<[u8]>::to_vec), value: message.value.to_vec() }),
        }
    }

    /// Returns the approximate size in memory.
    pub(super) fn size_bytes(&self) -> usize {
        let content_bytes = match &self.content {
            Some(content) => content.key.as_ref().map_or(0, Vec::len) + content.value.len(),
            None => 0,
        };
        size_of::<Self>() + self.topic.len() + content_bytes
    }
}

/// Formats the record's origin.
impl fmt::Display for RecordCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} partition {} offset {}", self.topic, self.partition, self.offset)
    }
}

/// A record of which something could not be stored.
pub(super) struct DeadLetter<'a> {
    pub(super) collection: Option<&'a str>,
    pub(super) record: &'a RecordCopy,
    pub(super) reason: RejectReason,
}

/// Where dead letters go.
pub(super) struct DeadLetterSink {
    /// The collection that the letters name, unless it is the default one. Several may share a destination.
    pub(super) collection: Option<String>,
    destination: Destination,
    report: Arc<ConnectorReport>,
}

enum Destination {
    Topic { name: String, producer: ThreadedProducer<KafkaContext> },
    File { path: PathBuf, has_content: bool },
}

impl DeadLetterSink {
    /// Opens the destination that the flags name, so that one that cannot be written is noticed before it is needed.
    pub(super) fn open(args: &KafkaArgs, config: &KafkaConfig, report: Arc<ConnectorReport>) -> Result<DeadLetterSink> {
        if let Some(name) = &args.dead_letter_topic {
            let context = KafkaContext::new(report.clone());
            let producer = config.client_config().create_with_context(context).map_err(client_creation_failed)?;
            return Ok(DeadLetterSink {
                collection: None,
                destination: Destination::Topic { name: name.clone(), producer },
                report,
            });
        }
        // Records hold personal data that no erasure reaches in a file, so they are copied only on request.
        let has_content = args.dead_letter_file.is_some();
        let path = args.dead_letter_file.clone().unwrap_or_else(|| DEFAULT_FILE.into());
        append_durably(&path, b"").map_err(|error| {
            CliError::io("write dead letters to", &path, &error)
                .with_hint("name a regular file with --dead-letter-file, or a topic with --dead-letter-topic")
        })?;
        Ok(DeadLetterSink::for_file(path, has_content, report))
    }

    /// Creates a sink that appends to a file. `has_content` says whether the records' keys and values are written.
    pub(super) fn for_file(path: PathBuf, has_content: bool, report: Arc<ConnectorReport>) -> DeadLetterSink {
        DeadLetterSink { collection: None, destination: Destination::File { path, has_content }, report }
    }

    /// Returns once the letters are durable. Failures are reported and retried, because giving up would lose records.
    pub(super) async fn write(&self, letters: &[DeadLetter<'_>]) {
        match &self.destination {
            _ if letters.is_empty() => {}
            Destination::Topic { name, producer } => {
                join_all(letters.iter().map(|letter| self.write_to_topic(producer, name, letter))).await;
            }
            Destination::File { path, has_content } => self.write_to_file(path, letters, *has_content).await,
        }
    }

    async fn write_to_file(&self, path: &Path, letters: &[DeadLetter<'_>], has_content: bool) {
        let lines: String = letters.iter().map(|letter| format!("{}\n", letter.to_json(has_content))).collect();
        // This blocks only the thread that delivers batches, which also keeps two writes from overlapping.
        while let Err(error) = append_durably(path, lines.as_bytes()) {
            self.wait_after_failure(&error).await;
        }
    }

    async fn write_to_topic(&self, producer: &ThreadedProducer<KafkaContext>, topic: &str, letter: &DeadLetter<'_>) {
        let mut content = letter.record.content.as_ref();
        while let Err(error) = produce(producer, topic, letter, content).await {
            let is_too_large = matches!(
                error.rdkafka_error_code(),
                Some(RDKafkaErrorCode::MessageSizeTooLarge | RDKafkaErrorCode::MessageBatchTooLarge)
            );
            if is_too_large && content.is_some() {
                content = None;
            } else {
                self.wait_after_failure(&error).await;
            }
        }
    }

    async fn wait_after_failure(&self, error: &impl fmt::Display) {
        let message = format!("cannot write dead letters to {self}: {error}; nothing is committed until this succeeds");
        self.report.record_problem(ProblemSource::DeadLetters, "write", &message);
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

impl fmt::Display for DeadLetterSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.destination {
            Destination::Topic { name, .. } => write!(f, "topic {name}"),
            Destination::File { path, .. } => write!(f, "file {}", path.display()),
        }
    }
}

/// Sends one letter, and waits until all in-sync replicas have it. It gets the current time, because with that of the
/// bad record the topic's retention might delete it at once.
async fn produce(
    producer: &ThreadedProducer<KafkaContext>,
    topic: &str,
    letter: &DeadLetter<'_>,
    content: Option<&RecordContent>,
) -> KafkaResult<()> {
    let (confirmation_tx, confirmation_rx) = oneshot::channel();
    let mut record = BaseRecord::<[u8], [u8], _>::with_opaque_to(topic, Box::new(confirmation_tx));
    record.headers = Some(letter.headers(content.is_some()));
    record.key = content.and_then(|content| content.key.as_deref());
    record.payload = Some(content.map(|content| content.value.as_slice()).unwrap_or_default());
    producer.send(record).map_err(|(error, _)| error)?;
    confirmation_rx.await.unwrap_or(Err(KafkaError::Canceled))
}

impl DeadLetter<'_> {
    fn headers(&self, has_content: bool) -> OwnedHeaders {
        let record = self.record;
        let entries = [
            ("docent.reason", Some(self.reason.to_string())),
            ("docent.collection", self.collection.map(str::to_owned)),
            ("docent.topic", Some(record.topic.clone())),
            ("docent.partition", Some(record.partition.to_string())),
            ("docent.offset", Some(record.offset.to_string())),
            ("docent.timestamp_ms", record.timestamp_ms.map(|time_ms| time_ms.to_string())),
            ("docent.too_large", (!has_content).then(|| "true".to_owned())),
        ];
        let mut headers = OwnedHeaders::new();
        for (key, value) in entries.iter().filter(|(_, value)| value.is_some()) {
            headers = headers.insert(Header { key, value: value.as_ref() });
        }
        headers
    }

    fn to_json(&self, has_content: bool) -> Value {
        let record = self.record;
        let mut line = json!({
            "reason": self.reason.to_string(),
            "topic": record.topic,
            "partition": record.partition,
            "offset": record.offset,
            "timestamp_ms": record.timestamp_ms,
        });
        if let Some(collection) = self.collection {
            line["collection"] = json!(collection);
        }
        match &record.content {
            _ if !has_content => {}
            None => line["too_large"] = json!(true),
            Some(content) => {
                if let Some(key) = &content.key {
                    insert_bytes(&mut line, "key", key);
                }
                insert_bytes(&mut line, "value", &content.value);
            }
        }
        line
    }
}

/// Adds bytes as the text `name`, or as `name_base64` if they are not UTF-8.
fn insert_bytes(line: &mut Value, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => line[name] = json!(text),
        Err(_) => line[format!("{name}_base64")] = json!(BASE64_STANDARD.encode(bytes)),
    }
}

/// Appends lines to a file that only its owner may read, and syncs them to the disk.
///
/// The file is opened anew each time, so that it can be rotated by moving it away. Several connectors can share it.
fn append_durably(path: &Path, lines: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path)?;
    let length = file.metadata()?.len();
    if length == 0 {
        // The file may be new, and then its name must be durable too.
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(directory.unwrap_or(Path::new(".")))?.sync_all()?;
    } else {
        // A crash or a full disk may have left half a line, which must not spoil the next one.
        let mut last_byte = [0];
        file.read_exact_at(&mut last_byte, length - 1)?;
        if last_byte != *b"\n" {
            file.write_all(b"\n")?;
        }
    }
    file.write_all(lines)?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn letter_as_json(value: &[u8], has_content: bool) -> Value {
        let message = StreamMessage { topic: "clicks", partition: 1, offset: 2, timestamp_ms: Some(3), value };
        let record = RecordCopy::new(&message, Some(b"ada"));
        DeadLetter { collection: None, record: &record, reason: RejectReason::for_field("item_id", "is missing") }
            .to_json(has_content)
    }

    #[test]
    fn the_default_file_has_the_origin_and_the_reason_but_nothing_of_the_record() {
        let expected =
            json!({"reason": "item_id: is missing", "topic": "clicks", "partition": 1, "offset": 2, "timestamp_ms": 3});
        assert_eq!(letter_as_json(b"{}", false), expected);
    }

    #[test]
    fn a_value_is_written_as_text_or_base64_unless_it_is_too_large() {
        assert_eq!(letter_as_json(b"{}", true)["value"], "{}");
        assert_eq!(letter_as_json(b"{}", true)["key"], "ada");
        assert_eq!(letter_as_json(b"\xff", true)["value_base64"], "/w==");
        assert_eq!(letter_as_json(&vec![b'x'; MAX_CONTENT_BYTES], true)["too_large"], true);
    }

    #[test]
    fn the_file_is_private_and_a_torn_line_does_not_spoil_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("dead");
        append_durably(&path, b"{\"half").unwrap();
        append_durably(&path, b"{}\n").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "{\"half\n{}\n");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
