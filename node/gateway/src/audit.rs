//! The audit log: a record of each administrative call, each access to personal data and each refusal on this node.
//!
//! A request only adds its record to a bounded queue, and [`AuditWriter`] appends the queues to files as JSON lines. A
//! record has no field that a client can fill with text, so it cannot hold a user id or a secret. Each
//! [`AuditCategory`] has its own queue and files. Records that do not fit are counted, and the count is written in
//! their place.

mod writer;

pub use writer::{AuditSettings, AuditWriter};

use crate::rate_limiter::RateLimiter;
use docent_api::operations::{AuditCategory, Operation};
use docent_runtime::Clock;
use docent_security::oidc::Person;
use docent_types::api_key::{ApiKey, ApiKeyId};
use docent_types::{CollectionName, NodeId};
use parking_lot::Mutex;
use serde::Serialize;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::Notify;

/// The most records of one category that wait for the writer.
const MAX_QUEUED_RECORDS: usize = 20_000;
/// Refusals beyond this rate are only counted. Otherwise a stranger could keep the disk busy, and displace all earlier
/// refusals within seconds.
const REFUSALS_PER_SECOND: u32 = 100;
/// The number of refusals that are recorded before [`REFUSALS_PER_SECOND`] applies.
const REFUSAL_BURST: u32 = 10_000;

/// What the audit log records about one call.
pub struct AuditRecord {
    /// The caller's key, if it has proved that it holds one.
    pub key: Option<Arc<ApiKey>>,
    /// The caller, if the OpenID Connect provider has signed its token.
    pub person: Option<Arc<Person>>,
    /// The collection of the call. It is `None` for a call about the cluster, and while `default` is the only one.
    pub collection: Option<CollectionName>,
    /// `None` for an unknown path or method.
    pub operation: Option<Operation>,
    /// `ok`, the name of an error's kind, or the reason for a refusal.
    pub result: &'static str,
    /// The address from which the connection came.
    pub peer: Option<SocketAddr>,
    /// The key that the call created or revoked.
    pub target_key: Option<ApiKeyId>,
}

/// A line of the log that describes one call.
#[derive(Serialize)]
struct AuditLogLine<'a> {
    time: jiff::Timestamp,
    node: u64,
    key_id: Option<String>,
    key_name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    person: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    collection: Option<&'a str>,
    operation: Option<&'static str>,
    result: &'static str,
    peer: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    target_key_id: Option<String>,
}

/// A line of the log that takes the place of the records that were dropped since the last such line.
#[derive(Serialize)]
struct DroppedLine {
    time: jiff::Timestamp,
    node: u64,
    dropped: u64,
}

/// The records of one category that have not been written yet.
#[derive(Default)]
struct AuditQueue {
    /// Each record with its time in milliseconds since 1970.
    records: Vec<(i64, AuditRecord)>,
    dropped_count: u64,
    rate_limiter: RateLimiter,
}

/// The queues between a node's requests and its [`AuditWriter`].
pub struct AuditLog {
    node: NodeId,
    clock: Arc<dyn Clock>,
    /// Indexed by [`AuditCategory`].
    queues: [Mutex<AuditQueue>; 3],
    has_records: Notify,
}

impl AuditLog {
    pub(crate) fn new(node: NodeId, clock: Arc<dyn Clock>) -> AuditLog {
        AuditLog { node, clock, queues: Default::default(), has_records: Notify::new() }
    }

    /// Queues a record, or counts it as dropped. It never waits for the disk.
    pub fn record(&self, category: AuditCategory, record: AuditRecord) {
        let mut queue = self.queues[category as usize].lock();
        let is_over_rate = category == AuditCategory::Refusals
            && queue.rate_limiter.try_acquire(self.clock.monotonic(), REFUSALS_PER_SECOND, REFUSAL_BURST).is_err();
        if is_over_rate || queue.records.len() >= MAX_QUEUED_RECORDS {
            queue.dropped_count += 1;
            metrics::counter!("docent_audit_records_dropped_total", "file" => category.name()).increment(1);
            if queue.dropped_count == 1 && category != AuditCategory::Refusals {
                tracing::warn!(file = category.name(), "dropping audit records; check the disk of the audit log");
            }
        } else {
            queue.records.push((self.clock.now_ms(), record));
        }
        self.has_records.notify_one();
    }

    /// Empties the queue of a category, and returns its contents as JSON lines.
    fn take_lines(&self, category: AuditCategory) -> Vec<u8> {
        let mut queue = self.queues[category as usize].lock();
        let records = std::mem::take(&mut queue.records);
        let dropped = std::mem::take(&mut queue.dropped_count);
        drop(queue);

        let mut lines = Vec::new();
        for (time_ms, record) in &records {
            let line = AuditLogLine {
                time: to_timestamp(*time_ms),
                node: self.node.0,
                key_id: record.key.as_ref().map(|key| key.id.to_string()),
                key_name: record.key.as_ref().map(|key| key.name.as_str()),
                person: record.person.as_ref().map(|person| person.name.as_str()),
                subject: record.person.as_ref().map(|person| person.subject.as_str()),
                operation: record.operation.map(Operation::name),
                collection: record.collection.as_ref().map(CollectionName::as_str),
                result: record.result,
                peer: record.peer,
                target_key_id: record.target_key.map(|id| id.to_string()),
            };
            append_line(&mut lines, &line);
        }
        if dropped > 0 {
            let line = DroppedLine { time: to_timestamp(self.clock.now_ms()), node: self.node.0, dropped };
            append_line(&mut lines, &line);
        }
        lines
    }
}

fn to_timestamp(time_ms: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_millisecond(time_ms).unwrap_or(jiff::Timestamp::MAX)
}

fn append_line(lines: &mut Vec<u8>, line: &impl Serialize) {
    serde_json::to_writer(&mut *lines, line).expect("an audit record is serializable");
    lines.push(b'\n');
}
