//! Sends a member's traces to a collector, as OTLP over HTTP. The spans come from [`docent_runtime::traces`].
//!
//! | module | contents |
//! |---|---|
//! | `config` | the settings and the standard `OTEL_*` variables, validated |
//! | `queue` | the bounded queue between requests and the collector, and the reports of lost spans |

mod config;
mod queue;

use config::ExportConfig;
use docent_commands::error::{CliError, Result};
use docent_runtime::traces::{self, TraceSettings};
use opentelemetry::trace::TracerProvider;
use opentelemetry::{KeyValue, global};
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::SdkTracerProvider;
use queue::SpanQueue;
use reqwest::blocking::Client;
use std::sync::Arc;
use std::time::Duration;

/// How long a member that shuts down waits for the collector to take the remaining spans.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// The export of this process's traces.
pub(crate) struct TraceExport {
    /// `None` if tracing is off.
    provider: Option<SdkTracerProvider>,
}

impl TraceExport {
    /// Turns tracing on if the settings or the environment name a collector, which need not be running yet. Logs and
    /// metrics must have been started. `service_name` applies unless `OTEL_SERVICE_NAME` is set.
    ///
    /// # Errors
    /// A usage error that names an invalid setting, variable or file.
    pub(crate) fn start(settings: &TraceSettings, service_name: &'static str) -> Result<TraceExport> {
        queue::register_metrics();
        let Some(config) = ExportConfig::resolve(settings, &read_variable)? else {
            if *settings != TraceSettings::default() {
                tracing::warn!("telemetry.traces has no effect: no endpoint is set, or an OTEL variable turns it off");
            }
            return Ok(TraceExport { provider: None });
        };

        let provider = SdkTracerProvider::builder()
            .with_resource(describe_process(service_name))
            .with_sampler(config.sampler.clone())
            .with_span_processor(SpanQueue::new(build_exporter(&config)?, config.collector_name()))
            .build();
        global::set_text_map_propagator(TraceContextPropagator::new());
        traces::install_tracer(global::BoxedTracer::new(Box::new(provider.tracer("docent"))));
        tracing::info!(collector = config.collector_name(), sampler = ?config.sampler, "exporting traces");
        Ok(TraceExport { provider: Some(provider) })
    }

    /// Sends the spans that are still queued, and blocks for at most [`FLUSH_TIMEOUT`].
    pub(crate) fn flush(self) {
        if let Some(provider) = self.provider
            && provider.shutdown_with_timeout(FLUSH_TIMEOUT).is_err()
        {
            tracing::warn!("the trace collector did not take the last spans within {FLUSH_TIMEOUT:?}; they are lost");
        }
    }
}

/// Validates the settings, the variables and the files that [`TraceExport::start`] would use.
///
/// # Errors
/// `Invalid`, with the message that would end the member.
pub(crate) fn check(settings: &TraceSettings) -> docent_types::Result<()> {
    match ExportConfig::resolve(settings, &read_variable) {
        Ok(_) => Ok(()),
        Err(failure) => Err(docent_types::Error::invalid("telemetry.traces", failure.error.message.as_str())),
    }
}

fn read_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the attributes that all spans of this process share. Those from the environment take precedence.
fn describe_process(service_name: &'static str) -> Resource {
    let mut builder = Resource::builder_empty()
        .with_service_name(service_name)
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_detector(Box::new(EnvResourceDetector::new()));
    if let Some(name) = read_variable("OTEL_SERVICE_NAME") {
        builder = builder.with_service_name(name);
    }
    builder.build()
}

/// Builds the exporter, which itself adds the headers of `OTEL_EXPORTER_OTLP_HEADERS`.
fn build_exporter(config: &ExportConfig) -> Result<SpanExporter> {
    SpanExporter::builder()
        .with_http()
        .with_protocol(Protocol::HttpBinary)
        .with_endpoint(config.url.as_str())
        .with_timeout(config.timeout)
        .with_http_client(build_http_client(config)?)
        .build()
        .map_err(|error| CliError::usage(format!("cannot set up the export of traces: {error}")))
}

fn build_http_client(config: &ExportConfig) -> Result<Client> {
    // The HTTP client takes its cryptography from the process's default. An error means that this is set already.
    drop(Arc::unwrap_or_clone(docent_security::tls_provider()).install_default());

    // A redirect could hand the headers, which hold credentials, to another server.
    let mut builder = Client::builder()
        .timeout(config.timeout)
        .redirect(reqwest::redirect::Policy::none())
        .default_headers(config.headers.clone());
    // Without TLS, the system's authorities are not loaded, because a minimal container may have none.
    if !config.authorities.is_empty() || config.url.scheme() == "http" {
        builder = builder.tls_certs_only(config.authorities.clone());
    }

    // The blocking client must not be built on a thread of the async runtime.
    match std::thread::spawn(move || builder.build()).join() {
        Ok(Ok(client)) => Ok(client),
        Ok(Err(error)) => {
            let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
            let message = format!("cannot set up TLS for traces: {cause}; check telemetry.traces.ca_file");
            Err(CliError::usage(message))
        }
        Err(_) => Err(CliError::failed("cannot start the HTTP client for traces")),
    }
}
