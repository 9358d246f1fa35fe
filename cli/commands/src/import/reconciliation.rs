//! Removes the lines that a connector has stored and its source no longer has.
//! See `cli/database/README.md#why-it-reconciles`.
//!
//! A line is an event that its next state replaces, such as that of an order line or of a row with a key.

use crate::error::Result;
use crate::output::pluralize;
use crate::page_stream::next_page;
use docent_api::uploads::OrderQuestion;
use docent_client::{ClusterClient, GrpcClient};
use docent_ingest::orders::InferredAmounts;
use docent_proto::convert::order::{LOCAL_TIME, UNKNOWN_TIME};
use docent_proto::v1;
use docent_types::connector_mark::{ConnectorMark, MAX_REMOVED_LINES};
use docent_types::legacy::reserved_keys::{REVISION_KEY, line_time_ms};
use docent_types::order::{Extent, OrderTime};
use docent_types::{DAY_MS, ErrorKind};
use jiff::tz::TimeZone;
use parking_lot::Mutex;
use std::collections::HashSet;

/// A removal needs confirmation if it exceeds both this number and this share of the source's lines.
const MAX_UNCONFIRMED_LINES: usize = 10;
const MAX_UNCONFIRMED_PERCENT: usize = 2;
/// An old period counts as archived if it lacks more than this many lines for each one that it still has.
const MIN_ARCHIVED_PER_KEPT_LINE: i64 = 2;
const MIN_ARCHIVE_AGE_MS: i64 = 7 * DAY_MS;

/// Marks the lines of one poll as the connector's, and remembers which they were.
pub struct LineTracker {
    connector_id: u64,
    /// How much of its orders the poll has.
    pub(crate) extent: Extent,
    /// The zone in which the cluster will store local times.
    pub time_zone: Option<TimeZone>,
    returned: Mutex<ReturnedLines>,
}

/// What the source has returned in one poll.
#[derive(Default)]
pub struct ReturnedLines {
    keys: HashSet<u64>,
    oldest_ms: Option<i64>,
    /// The time of the newest event, whether or not it is a line.
    pub newest_ms: Option<i64>,
    /// What must be answered. Orders with a doubtful status or amount were held back.
    pub questions: Vec<OrderQuestion>,
    pub inferred_amounts: InferredAmounts,
}

impl LineTracker {
    /// Starts a poll with what earlier ones have shown about the columns of amounts.
    pub fn new(connector_id: u64, extent: Extent, inferred_amounts: InferredAmounts) -> LineTracker {
        LineTracker {
            connector_id,
            extent,
            time_zone: None,
            returned: Mutex::new(ReturnedLines { inferred_amounts, ..ReturnedLines::default() }),
        }
    }

    pub(crate) fn inferred_amounts(&self) -> InferredAmounts {
        self.returned.lock().inferred_amounts.clone()
    }

    pub(crate) fn set_doubts(&self, questions: Vec<OrderQuestion>, inferred_amounts: InferredAmounts) {
        let mut returned = self.returned.lock();
        returned.questions = questions;
        returned.inferred_amounts = inferred_amounts;
    }

    /// Records that the source has returned this order, and adds the connector's marks to it.
    pub(crate) fn mark_order(&self, order: &mut v1::Order) {
        let mut time_ms = order.time_ms.filter(|_| order.time_kind != UNKNOWN_TIME).unwrap_or(0);
        if let Some(zone) = self.time_zone.as_ref().filter(|_| order.time_kind == LOCAL_TIME) {
            time_ms = OrderTime::Local { wall_ms: time_ms, offset_minutes: 0 }.in_zone(zone).timestamp_ms();
        }
        let mut returned = self.returned.lock();
        returned.newest_ms = returned.newest_ms.max(Some(time_ms));
        order.connector_id = self.connector_id;
        for line in &mut order.lines {
            line.connector_key = returned.add_line(time_ms, &line.event_id);
        }
        for refund in &mut order.refunds {
            refund.connector_key = returned.add_line(refund.time_ms.unwrap_or(time_ms), &refund.event_id);
        }
    }

    /// Records that the source has returned this event. If it is a line, adds the connector's mark to it.
    pub fn mark(&self, mut event: v1::Event) -> v1::Event {
        let time_ms = line_time_ms(&event.context, event.timestamp_ms.unwrap_or(0));
        let mut returned = self.returned.lock();
        returned.newest_ms = returned.newest_ms.max(Some(time_ms));
        let line_key = if event.context.contains_key(REVISION_KEY) {
            returned.add_line(time_ms, &event.event_id)
        } else if is_row_key(&event.event_id) {
            // An order moves to its new owner by itself. Any other row leaves an event under its former user.
            returned.add_line(time_ms, &format!("{} {}", event.event_id, event.user_id))
        } else {
            return event;
        };
        ConnectorMark { connector_id: self.connector_id, line_key }.write(&mut event.context);
        event
    }

    pub fn finish(self) -> ReturnedLines {
        self.returned.into_inner()
    }
}

impl ReturnedLines {
    /// Adds a line, and returns its key.
    fn add_line(&mut self, time_ms: i64, event_id: &str) -> u64 {
        // The time tells apart the lines of orders whose numbers repeat.
        let line_key = stable_hash(&format!("{time_ms} {event_id}"));
        self.keys.insert(line_key);
        // One row without a time must not extend the period back to 1970.
        if time_ms > 0 {
            self.oldest_ms = Some(self.oldest_ms.unwrap_or(time_ms).min(time_ms));
        }
        line_key
    }

    /// Lets lines count as deleted that are older than all returned ones, but too young to be archived. It is not for a
    /// query that may select only the last days.
    pub fn cover_recent_lines(&mut self, now_ms: i64) {
        self.oldest_ms = self.oldest_ms.map(|oldest_ms| oldest_ms.min(now_ms - MIN_ARCHIVE_AGE_MS));
    }

    /// Returns the keys of the stored lines that a complete read lacks, apart from those that seem to be archived.
    pub fn find_deleted(&self, mut stored: Vec<v1::ConnectorLine>, now_ms: i64) -> HashSet<u64> {
        if self.keys.is_empty() {
            return HashSet::new();
        }
        stored.retain(|line| line.time_ms >= self.oldest_ms.unwrap_or(0));
        stored.sort_unstable_by_key(|line| line.time_ms);
        let archive_end_ms = self.find_archive_end(&stored, now_ms);
        stored.retain(|line| Some(line.time_ms) > archive_end_ms && !self.keys.contains(&line.key));
        stored.into_iter().map(|line| line.key).collect()
    }

    /// An archive leaves some old orders behind, such as unpaid ones, so the oldest row does not tell where it ends.
    /// This returns the time up to which the missing lines outweigh the others by most.
    fn find_archive_end(&self, sorted: &[v1::ConnectorLine], now_ms: i64) -> Option<i64> {
        let mut end_ms = None;
        let mut balance = 0;
        let mut best_balance = 0;
        for lines in sorted.chunk_by(|first, second| first.time_ms == second.time_ms) {
            let time_ms = lines[0].time_ms;
            if !(1..now_ms - MIN_ARCHIVE_AGE_MS).contains(&time_ms) {
                break;
            }
            for line in lines {
                balance += if self.keys.contains(&line.key) { -MIN_ARCHIVED_PER_KEPT_LINE } else { 1 };
            }
            if balance > best_balance {
                best_balance = balance;
                end_ms = Some(time_ms);
            }
        }
        end_ms
    }

    /// Says why a person must decide on removing this many lines, if so.
    pub fn reason_to_confirm(&self, deleted_count: usize, rejected_count: u64) -> Option<String> {
        let missing = format!("--events-query no longer returns {}", pluralize(deleted_count as u64, "stored line"));
        if deleted_count > 0 && rejected_count > 0 {
            return Some(format!("{missing}, which may be among its {}", pluralize(rejected_count, "rejected row")));
        }
        let max_count = MAX_UNCONFIRMED_LINES.max(self.keys.len() * MAX_UNCONFIRMED_PERCENT / 100);
        (deleted_count > max_count).then(|| format!("{missing}, which is unusually many"))
    }
}

/// Returns false for an id that was derived from the content of a row without a key, which is 16 hexadecimal digits.
fn is_row_key(event_id: &str) -> bool {
    let is_hash = event_id.len() == 16 && event_id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    !is_hash
}

/// Returns a hash that is the same in every process and release.
pub fn stable_hash(text: &str) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&blake3::hash(text.as_bytes()).as_bytes()[..8]);
    u64::from_le_bytes(bytes)
}

/// Returns the lines that the connector was the last to write.
pub async fn list_lines(cluster: &ClusterClient, connector_id: u64) -> Result<Vec<v1::ConnectorLine>> {
    match scan_lines(cluster, connector_id, Vec::new()).await {
        Err(failure) if failure.error.kind == ErrorKind::Unsupported => {
            tracing::warn!("the lines of deleted rows stay until the nodes are upgraded");
            Ok(Vec::new())
        }
        result => result,
    }
}

/// Removes lines of the connector. After an error, some of them may be gone.
pub async fn remove_lines(cluster: &ClusterClient, connector_id: u64, keys: &[u64]) -> Result<()> {
    for keys in keys.chunks(MAX_REMOVED_LINES) {
        scan_lines(cluster, connector_id, keys.to_vec()).await?;
    }
    Ok(())
}

async fn scan_lines(
    cluster: &ClusterClient,
    connector_id: u64,
    removed_keys: Vec<u64>,
) -> Result<Vec<v1::ConnectorLine>> {
    let request = v1::ScanConnectorLinesRequest { connector_id, removed_keys };
    let mut pages = cluster.call_idempotent(GrpcClient::scan_connector_lines, request).await?;
    let mut lines = Vec::new();
    while let Some(page) = next_page(&mut pages).await? {
        lines.extend(page.lines);
    }
    Ok(lines)
}
