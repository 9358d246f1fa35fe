//! The queue of finished spans. A request only ever adds to it without waiting, and a thread of the SDK exports it.
//!
//! The SDK's batch processor drops spans silently when its queue is full or an export fails. The two wrappers here
//! count every span, and log the losses.

use docent_runtime::{Clock, SystemClock};
use opentelemetry::Context;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{BatchConfigBuilder, BatchSpanProcessor, Span, SpanData, SpanExporter, SpanProcessor};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The number of spans that may wait or be in transit. Each takes about 1 KiB.
const MAX_PENDING_SPANS: usize = 8_192;
/// The least time between two warnings about lost spans.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// What became of a span.
#[derive(Clone, Copy)]
enum ExportOutcome {
    Exported,
    /// The collector could not be reached, or refused the span's batch.
    Failed,
    /// The queue was full.
    Dropped,
}

fn count_spans(outcome: ExportOutcome, count: usize) {
    let label = match outcome {
        ExportOutcome::Exported => "exported",
        ExportOutcome::Failed => "failed",
        ExportOutcome::Dropped => "dropped",
    };
    metrics::counter!("docent_trace_spans_total", "outcome" => label).increment(count as u64);
}

/// Creates the counters, so that their first increase is visible to Prometheus.
pub(super) fn register_metrics() {
    for outcome in [ExportOutcome::Exported, ExportOutcome::Failed, ExportOutcome::Dropped] {
        count_spans(outcome, 0);
    }
}

/// The counts that the two ends of the queue share.
#[derive(Debug, Default)]
struct QueueCounts {
    /// The spans that wait or are being exported.
    pending: AtomicUsize,
    /// The spans that found the queue full since the last warning about it.
    dropped: AtomicUsize,
}

/// Accepts finished spans while fewer than [`MAX_PENDING_SPANS`] are pending.
#[derive(Debug)]
pub(super) struct SpanQueue {
    processor: BatchSpanProcessor,
    counts: Arc<QueueCounts>,
}

impl SpanQueue {
    /// Starts the thread that passes batches to `exporter`. `collector` names the destination in warnings.
    pub(super) fn new(exporter: impl SpanExporter + 'static, collector: String) -> SpanQueue {
        let counts = Arc::new(QueueCounts::default());
        let exporter = ReportingExporter {
            exporter,
            collector,
            counts: counts.clone(),
            clock: SystemClock::default(),
            last_warning_at: Mutex::default(),
        };
        let config = BatchConfigBuilder::default().with_max_queue_size(MAX_PENDING_SPANS).build();
        SpanQueue { processor: BatchSpanProcessor::new(exporter, config), counts }
    }
}

impl SpanProcessor for SpanQueue {
    fn on_start(&self, _span: &mut Span, _context: &Context) {}

    fn on_end(&self, span: SpanData) {
        if self.counts.pending.fetch_add(1, Ordering::Relaxed) < MAX_PENDING_SPANS {
            self.processor.on_end(span);
            return;
        }
        self.counts.pending.fetch_sub(1, Ordering::Relaxed);
        self.counts.dropped.fetch_add(1, Ordering::Relaxed);
        count_spans(ExportOutcome::Dropped, 1);
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.processor.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.processor.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.processor.set_resource(resource);
    }
}

/// Exports batches, counts their spans and warns of losses.
#[derive(Debug)]
struct ReportingExporter<E> {
    exporter: E,
    collector: String,
    counts: Arc<QueueCounts>,
    clock: SystemClock,
    last_warning_at: Mutex<Option<Duration>>,
}

impl<E> ReportingExporter<E> {
    fn warn_of_losses(&self, result: &OTelSdkResult) {
        let has_dropped_spans = self.counts.dropped.load(Ordering::Relaxed) > 0;
        if (result.is_ok() && !has_dropped_spans) || !self.take_turn_to_warn() {
            return;
        }
        let collector = self.collector.as_str();
        let dropped_spans = self.counts.dropped.swap(0, Ordering::Relaxed);
        match result {
            Err(error) => tracing::warn!(
                collector,
                %error,
                "cannot export traces; check that the collector accepts OTLP over HTTP there, its certificate \
                 (telemetry.traces.ca_file) and its credentials (telemetry.traces.headers_file)"
            ),
            Ok(()) => tracing::warn!(
                collector,
                dropped_spans,
                "spans were dropped because the trace collector did not keep up; lower telemetry.traces.sample_ratio"
            ),
        }
    }

    /// Returns true at most once in [`WARNING_INTERVAL`].
    fn take_turn_to_warn(&self) -> bool {
        let now = self.clock.monotonic();
        let mut last_warning_at = self.last_warning_at.lock();
        if last_warning_at.is_some_and(|last| now < last + WARNING_INTERVAL) {
            return false;
        }
        *last_warning_at = Some(now);
        true
    }
}

impl<E: SpanExporter> SpanExporter for ReportingExporter<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let span_count = batch.len();
        let result = self.exporter.export(batch).await;
        self.counts.pending.fetch_sub(span_count, Ordering::Relaxed);
        self.warn_of_losses(&result);
        count_spans(if result.is_ok() { ExportOutcome::Exported } else { ExportOutcome::Failed }, span_count);
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use opentelemetry::trace::{Tracer, TracerProvider};
    use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider};
    use tokio::sync::Semaphore;

    /// A collector that takes nothing until it is given a permit.
    #[derive(Debug)]
    struct StalledExporter(Arc<Semaphore>);

    impl SpanExporter for StalledExporter {
        async fn export(&self, _batch: Vec<SpanData>) -> OTelSdkResult {
            let _permit = self.0.acquire().await;
            Ok(())
        }
    }

    #[test]
    fn a_stalled_collector_blocks_no_span_and_the_queue_stays_bounded() {
        let permits = Arc::new(Semaphore::new(0));
        let queue = SpanQueue::new(StalledExporter(permits.clone()), "http://collector".to_owned());
        let counts = queue.counts.clone();
        let provider = SdkTracerProvider::builder().with_sampler(Sampler::AlwaysOn).with_span_processor(queue).build();

        let tracer = provider.tracer("test");
        for _ in 0..MAX_PENDING_SPANS + 100 {
            drop(tracer.start("span"));
        }
        assert_eq!(counts.pending.load(Ordering::Relaxed), MAX_PENDING_SPANS);
        assert_eq!(counts.dropped.load(Ordering::Relaxed), 100);

        permits.add_permits(1);
        provider.shutdown_with_timeout(Duration::from_secs(60)).unwrap();
        assert_eq!(counts.pending.load(Ordering::Relaxed), 0);
    }
}
