//! Sets up a process's logs and metrics. Neither may ever contain an external user id.
//!
//! | module | contents |
//! |---|---|
//! | `counters` | creates counters at zero when a process starts |
//! | [`descriptions`] | the name, type and help text of every metric |
//! | `gauge_page` | gauges that are computed for each scrape |
//! | `process` | the standard process metrics: memory, CPU time and file descriptors |

mod counters;
pub mod descriptions;
mod gauge_page;
mod process;

pub use counters::{outcome_labels, register_counter};
pub use gauge_page::GaugePage;

use crate::clock::{Clock, SystemClock};
use crate::traces::TraceSettings;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tracing_subscriber::EnvFilter;

/// The settings of logs and traces.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TelemetrySettings {
    /// A filter in the syntax of `tracing`, such as `info` or `docent_raft=debug,info`.
    pub log: String,
    /// The format of log lines: `text` or `json`.
    pub format: LogFormat,
    /// The export of traces; see the [guide](../monitoring.md#tracing).
    pub traces: TraceSettings,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// Human-readable lines.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl Default for TelemetrySettings {
    fn default() -> Self {
        // openraft logs every election in detail. Docent's own logs and metrics cover what operators need.
        TelemetrySettings {
            log: "info,openraft=off".to_owned(),
            format: LogFormat::Text,
            traces: TraceSettings::default(),
        }
    }
}

impl TelemetrySettings {
    /// Checks the settings without installing anything.
    ///
    /// # Errors
    /// Returns a message that names the invalid setting.
    pub fn validate(&self) -> Result<(), String> {
        log_filter(&self.log).map(drop)
    }
}

/// The default histogram buckets, in seconds, from 0.1 ms to 10 s.
const LATENCY_BUCKETS: [f64; 16] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// The buckets of histograms that do not measure time, selected by the suffix of the metric's name.
const BUCKETS_BY_SUFFIX: [(&str, &[f64]); 3] =
    [("_gflops", &GFLOPS_BUCKETS), ("_records", &BATCH_SIZE_BUCKETS), ("_commands", &BATCH_SIZE_BUCKETS)];
const GFLOPS_BUCKETS: [f64; 10] = [1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1_000.0];
const BATCH_SIZE_BUCKETS: [f64; 13] =
    [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1_024.0, 4_096.0, 16_384.0];
/// The interval for draining histogram samples into buckets; until then every sample stays in memory.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Renders this process's metrics in the Prometheus text format.
#[derive(Clone)]
pub struct MetricsExporter {
    handle: PrometheusHandle,
    started_ms: i64,
}

impl std::fmt::Debug for MetricsExporter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MetricsExporter")
    }
}

impl MetricsExporter {
    /// Returns the current values of all metrics in the Prometheus text format.
    pub fn render(&self) -> String {
        self.handle.run_upkeep();
        self.handle.render() + &process::render(self.started_ms)
    }

    /// Drains histogram samples periodically, so that memory stays bounded even if no scraper calls. Never returns.
    pub async fn upkeep(self) -> docent_types::Result<()> {
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await; // The interval between two drains.
            self.handle.run_upkeep();
        }
    }
}

/// Libraries that log a warning when a peer breaks the protocol. Any client could fill the log through them.
const PROTOCOL_LIBRARIES: [&str; 2] = ["h2", "hyper"];

/// Builds the filter of the setting `telemetry.log`. Protocol libraries are silent unless the setting names them.
fn log_filter(setting: &str) -> Result<EnvFilter, String> {
    // The setting goes last, because the later of two directives for a target wins.
    let mut directives = PROTOCOL_LIBRARIES.map(|library| format!("{library}=off")).to_vec();
    directives.push(setting.to_owned());
    EnvFilter::try_new(directives.join(",")).map_err(|error| format!("telemetry.log {setting:?}: {error}"))
}

/// Installs the global logger, which writes to standard error, and the global metrics recorder.
///
/// # Errors
/// Fails if the log filter is invalid, or if it is called a second time in one process.
pub fn start(settings: &TelemetrySettings) -> Result<MetricsExporter, String> {
    let filter = log_filter(&settings.log)?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_target(true);
    let started = match settings.format {
        LogFormat::Text => builder.with_ansi(false).try_init(),
        LogFormat::Json => builder.json().try_init(),
    };
    started.map_err(|error| format!("logging was already initialized: {error}"))?;

    let mut builder = PrometheusBuilder::new().set_buckets(&LATENCY_BUCKETS).map_err(|error| error.to_string())?;
    for (suffix, buckets) in BUCKETS_BY_SUFFIX {
        let matcher = Matcher::Suffix(suffix.to_owned());
        builder = builder.set_buckets_for_metric(matcher, buckets).map_err(|error| error.to_string())?;
    }
    let handle = builder.install_recorder().map_err(|error| format!("metrics were already initialized: {error}"))?;
    descriptions::describe();
    Ok(MetricsExporter { handle, started_ms: SystemClock::default().now_ms() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn logs_http2_warnings(setting: &str) -> bool {
        let subscriber = tracing_subscriber::fmt().with_env_filter(log_filter(setting).unwrap()).finish();
        tracing::subscriber::with_default(subscriber, || {
            assert!(tracing::enabled!(target: "docent_node", tracing::Level::WARN));
            tracing::enabled!(target: "h2::proto::ping_pong", tracing::Level::WARN)
        })
    }

    #[test]
    fn the_http2_library_logs_only_when_the_setting_names_it() {
        assert!(!logs_http2_warnings(&TelemetrySettings::default().log));
        assert!(!logs_http2_warnings("debug"));
        assert!(logs_http2_warnings("info,h2=warn"));
    }
}
