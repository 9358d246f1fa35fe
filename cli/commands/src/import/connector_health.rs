//! Tells the cluster that a connector or an import works, so that the status can say when it no longer does.

use crate::output;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_runtime::{Clock, Deadline, SystemClock};
use docent_types::arrivals::is_forbidden_in_name;
use docent_types::import::MAX_SOURCE_BYTES;
use docent_types::{ErrorKind, Result};
use std::convert::Infallible;
use std::time::Duration;

/// The minimum time between two equal reports, each of which changes the cluster's metadata.
const MIN_REPORT_INTERVAL_S: u32 = 60;
/// A connector is failing once this many attempts in a row have failed.
const MIN_FAILED_ATTEMPTS: u64 = 3;
/// Data must keep flowing while the coordinators are down, so a report waits only briefly.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Reports for a connector that runs until it is stopped. It sends no error texts, which may quote a user's data.
pub struct ConnectorHealthReporter {
    name: String,
    interval_s: u32,
    failure_count: u64,
    reported_ms: i64,
    reason: String,
}

impl ConnectorHealthReporter {
    /// Creates the reporter of a connector that makes an attempt after each pause of `interval`.
    pub fn new(name: String, interval: Duration) -> ConnectorHealthReporter {
        let interval_s = u32::try_from(interval.as_secs()).unwrap_or(u32::MAX).max(MIN_REPORT_INTERVAL_S);
        ConnectorHealthReporter { name, interval_s, failure_count: 0, reported_ms: 0, reason: String::new() }
    }

    /// Sets the cause that the status gives while the connector is failing. It must not quote the source's data.
    pub fn set_reason(&mut self, reason: &str) {
        self.reason = reason.replace(is_forbidden_in_name, "_");
    }

    /// Repeats the connector's condition while an attempt runs, so that a long one is not taken for its death.
    pub async fn keep_reporting(&mut self, cluster: &ClusterClient) -> Infallible {
        loop {
            tokio::time::sleep(Duration::from_secs(MIN_REPORT_INTERVAL_S.into())).await;
            self.report(cluster).await;
        }
    }

    /// Counts an attempt, and reports if that is due or the connector's condition has changed.
    pub async fn record_attempt(&mut self, cluster: &ClusterClient, has_succeeded: bool) {
        let was_failing = self.failure_count >= MIN_FAILED_ATTEMPTS;
        self.failure_count = if has_succeeded { 0 } else { self.failure_count + 1 };
        let is_failing = self.failure_count >= MIN_FAILED_ATTEMPTS;
        // A connector that is restarted after each failure must not appear to work.
        if !has_succeeded && !is_failing {
            return;
        }
        let now_ms = SystemClock::default().now_ms();
        let is_recent = now_ms.abs_diff(self.reported_ms) < u64::from(MIN_REPORT_INTERVAL_S) * 1_000;
        if is_recent && is_failing == was_failing {
            return;
        }
        self.report(cluster).await;
    }

    async fn report(&mut self, cluster: &ClusterClient) {
        self.reported_ms = SystemClock::default().now_ms();
        let request = v1::UpdateConnectorRequest {
            name: self.name.clone(),
            interval_s: self.interval_s,
            is_failing: self.failure_count >= MIN_FAILED_ATTEMPTS,
            is_retired: false,
            reason: self.reason.clone(),
        };
        if let Err(error) = send_report(cluster, request).await {
            tracing::warn!("cannot report this connector's condition to the cluster: {error}");
        }
    }
}

/// Reports that a single run has succeeded. The cluster expects another only if there have been several.
pub async fn report_run(cluster: &ClusterClient, name: &str) {
    let request = v1::UpdateConnectorRequest { name: name.to_owned(), ..Default::default() };
    if let Err(error) = send_report(cluster, request).await {
        output::print_note(format!("`docent status` will not know of this run: {}", error.message));
    }
}

/// Makes the status forget a connector, if it knows it.
pub async fn retire(cluster: &ClusterClient, name: &str) -> Result<()> {
    let request = v1::UpdateConnectorRequest { name: name.to_owned(), is_retired: true, ..Default::default() };
    match send_report(cluster, request).await {
        Err(error) if error.kind == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Returns the name under which an import reports. Each number becomes `#`, so that dated files are one feed.
pub(super) fn import_name(source: &str) -> String {
    let mut name = "import ".to_owned();
    for character in source.chars() {
        if !character.is_ascii_digit() {
            name.push(character);
        } else if !name.ends_with('#') {
            name.push('#');
        }
    }
    name
}

/// Returns a connector's name as the cluster stores it.
pub fn stored_name(name: &str) -> String {
    name[..name.floor_char_boundary(MAX_SOURCE_BYTES)].replace(is_forbidden_in_name, "_")
}

async fn send_report(cluster: &ClusterClient, mut request: v1::UpdateConnectorRequest) -> Result<()> {
    request.name = stored_name(&request.name);
    let call = cluster.call_idempotent(GrpcClient::update_connector, request);
    Deadline::after(REPORT_TIMEOUT).run_with_timeout("the report", call).await.map(drop)
}
