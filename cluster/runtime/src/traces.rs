//! The spans of distributed traces, on top of the OpenTelemetry API. The binary supplies the SDK and the exporter.
//!
//! A trace starts at a client's request ([`TraceSpan::for_request`]). Every other span is created only within a sampled
//! trace, so background work has no spans, and a request that is not sampled pays for one thread-local read at each
//! place that could have one. A process that has not called [`install_tracer`], such as a simulation, reads no clock
//! and draws no random number here.
//!
//! Spans must not hold user ids, pseudonyms or keys. Their names are therefore made of constants, an [`Attribute`]
//! cannot carry text from a request, errors are recorded by their kind alone, and log events never become span events.

use docent_types::{CollectionName, ErrorKind, NodeId, Result, ShardId};
use futures::FutureExt as _;
use futures::future::Either;
use opentelemetry::global::{self, BoxedTracer};
use opentelemetry::trace::{
    FutureExt as _, Link, Span as _, SpanBuilder, SpanKind, Status, TraceContextExt, Tracer, WithContext,
};
use opentelemetry::{Array, Context, KeyValue, StringValue, Value};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::OnceLock;

/// The header of W3C Trace Context that names a trace and the caller's span.
pub const TRACEPARENT_HEADER: &str = "traceparent";
/// A longer `traceparent` is ignored. One of version 00 has 55 bytes, and later versions may append fields.
const MAX_TRACEPARENT_BYTES: usize = 256;

static TRACER: OnceLock<BoxedTracer> = OnceLock::new();

/// Where traces are sent, and which share of the requests is traced.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TraceSettings {
    /// The base URL of a collector that accepts OTLP over HTTP, such as `http://localhost:4318`. Without it,
    /// `OTEL_EXPORTER_OTLP_ENDPOINT` applies, and without that, nothing is traced.
    pub endpoint: Option<String>,
    /// The share of requests that start a trace, from 0 to 1. Without it, `OTEL_TRACES_SAMPLER` and
    /// `OTEL_TRACES_SAMPLER_ARG` apply, and without those, 0.01. A backend's `traceparent` decides for its request.
    pub sample_ratio: Option<f64>,
    /// A file of HTTP headers for the collector, such as its credentials, with one `Name: value` on each line.
    pub headers_file: Option<PathBuf>,
    /// A PEM file of the authorities that an `https` collector is checked against, in place of the system's.
    pub ca_file: Option<PathBuf>,
}

/// Turns tracing on for this process. Only the first call has an effect.
pub fn install_tracer(tracer: BoxedTracer) {
    TRACER.get_or_init(|| tracer);
}

/// Everything that a span can say about its work. `docs/reference/telemetry.md` lists the keys.
#[derive(Clone, Debug)]
pub enum Attribute {
    /// The name of an operation of the public API, or of a request between members.
    Operation(&'static str),
    /// `http` or `grpc`.
    Protocol(&'static str),
    /// The status code of an HTTP response.
    HttpStatus(u16),
    /// The member that does the work.
    Node(NodeId),
    /// The member at the other end of a call.
    Peer(NodeId),
    /// The collection in which a client's request acts.
    Collection(CollectionName),
    /// The shards that a request addresses.
    Shards(Vec<ShardId>),
    /// The version of the model, or 0 if there is none.
    ModelVersion(u64),
    /// The number of item shards that did not contribute to a list.
    MissingShards(u32),
}

impl From<Attribute> for KeyValue {
    fn from(attribute: Attribute) -> KeyValue {
        match attribute {
            Attribute::Operation(name) => KeyValue::new("docent.operation", name),
            Attribute::Protocol(name) => KeyValue::new("docent.protocol", name),
            Attribute::HttpStatus(code) => KeyValue::new("http.response.status_code", i64::from(code)),
            Attribute::Node(node) => KeyValue::new("docent.node", node.to_string()),
            Attribute::Peer(node) => KeyValue::new("docent.peer", node.to_string()),
            Attribute::Collection(name) => KeyValue::new("docent.collection", name.to_string()),
            Attribute::Shards(shards) => {
                let names = shards.iter().map(|shard| StringValue::from(shard.to_string())).collect();
                KeyValue::new("docent.shards", Value::Array(Array::String(names)))
            }
            Attribute::ModelVersion(version) => {
                KeyValue::new("docent.model.version", i64::try_from(version).unwrap_or(i64::MAX))
            }
            Attribute::MissingShards(count) => KeyValue::new("docent.missing_shards", i64::from(count)),
        }
    }
}

/// Whether a client may decide that its request is traced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientTrust {
    /// The request continues the client's trace, and is sampled if that is.
    Trusted,
    /// The request starts a new trace, which links to the client's. Ignoring the client's sampling flag would not be
    /// enough, because the sampler decides by the trace id, which the client chooses too.
    Untrusted,
}

/// A future that runs within a span if its trace is sampled, and is the plain future otherwise.
pub type Traced<F> = Either<F, WithContext<F>>;

/// A span, which ends when it is dropped. Outside a sampled trace it is empty, and its methods do nothing.
#[derive(Debug, Default)]
#[must_use = "the span ends when it is dropped"]
pub struct TraceSpan {
    context: Option<Context>,
    /// How a request or call ended. Stages have no outcome of their own.
    outcome: Option<SpanOutcome>,
}

#[derive(Clone, Copy, Debug)]
enum SpanOutcome {
    Succeeded,
    Failed(ErrorKind),
    /// The work was dropped before it finished, like the slower of two hedged calls.
    Cancelled,
}

impl TraceSpan {
    /// Starts the span of a client's request, if the request is sampled. An invalid `traceparent` is ignored.
    pub fn for_request(operation: &'static str, traceparent: Option<&str>, trust: ClientTrust) -> TraceSpan {
        let Some(tracer) = TRACER.get() else { return TraceSpan::default() };
        let builder = SpanBuilder::from_name(operation).with_kind(SpanKind::Server);
        match (traceparent.and_then(parse_traceparent), trust) {
            (Some(client), ClientTrust::Trusted) => TraceSpan::start(tracer, builder, &client),
            (Some(client), ClientTrust::Untrusted) => {
                let link = Link::with_context(client.span().span_context().clone());
                TraceSpan::start(tracer, builder.with_links(vec![link]), &Context::new())
            }
            (None, _) => TraceSpan::start(tracer, builder, &Context::new()),
        }
    }

    /// Starts the span of a call to a service of a member, within the current trace.
    pub fn for_call(service: &'static str) -> TraceSpan {
        let Some((tracer, parent)) = current_trace() else { return TraceSpan::default() };
        let builder = SpanBuilder::from_name(format!("call {service}")).with_kind(SpanKind::Client);
        TraceSpan::start(tracer, builder, &parent)
    }

    /// Starts the span of a call's handler, within the trace that the caller has named by [`TraceSpan::traceparent`].
    pub fn for_handler(service: &'static str, traceparent: &str) -> TraceSpan {
        let Some(tracer) = TRACER.get() else { return TraceSpan::default() };
        let Some(caller) = parse_traceparent(traceparent) else { return TraceSpan::default() };
        let builder = SpanBuilder::from_name(handler_span_name(service)).with_kind(SpanKind::Server);
        TraceSpan::start(tracer, builder, &caller)
    }

    /// Starts the span of a stage that does not wait, within the current trace. See [`InSpan`] for those that do.
    pub fn for_stage(name: &'static str) -> TraceSpan {
        TraceSpan { context: start_stage(name), outcome: None }
    }

    fn start(tracer: &BoxedTracer, builder: SpanBuilder, parent: &Context) -> TraceSpan {
        TraceSpan { context: start_if_sampled(tracer, builder, parent), outcome: Some(SpanOutcome::Cancelled) }
    }

    /// Adds an attribute.
    pub fn record(&self, attribute: Attribute) {
        if let Some(context) = &self.context {
            context.span().set_attribute(attribute.into());
        }
    }

    /// Returns the `traceparent` that makes another span a child of this one. It is empty outside a sampled trace.
    pub fn traceparent(&self) -> String {
        let Some(context) = &self.context else { return String::new() };
        let mut headers: HashMap<String, String> = HashMap::new();
        global::get_text_map_propagator(|propagator| propagator.inject_context(context, &mut headers));
        headers.remove(TRACEPARENT_HEADER).unwrap_or_default()
    }

    /// Makes this span the current one whenever `work` is polled.
    pub fn scope<F: Future>(&self, work: F) -> Traced<F> {
        run_in_context(work, self.context.clone())
    }

    /// Runs `work` within this span, and ends the span with its result.
    pub fn run<T, F: Future<Output = Result<T>>>(self, work: F) -> impl Future<Output = Result<T>> {
        let scoped_work = self.scope(work);
        scoped_work.inspect(move |result| self.finish(result.as_ref().err().map(|error| error.kind)))
    }

    /// Ends the span of a request or call, which has succeeded unless there is an `error`.
    pub fn finish(mut self, error: Option<ErrorKind>) {
        self.outcome = Some(error.map_or(SpanOutcome::Succeeded, SpanOutcome::Failed));
        drop(self);
    }
}

impl Drop for TraceSpan {
    fn drop(&mut self) {
        let Some(context) = &self.context else { return };
        let span = context.span();
        if let Some(outcome) = self.outcome {
            span.set_attribute(KeyValue::new("docent.status", outcome.name()));
        }
        if let Some(SpanOutcome::Failed(kind)) = self.outcome
            && is_server_fault(kind)
        {
            span.set_attribute(KeyValue::new("error.type", kind.name()));
            span.set_status(Status::error(kind.name()));
        }
        span.end();
    }
}

impl SpanOutcome {
    fn name(self) -> &'static str {
        match self {
            SpanOutcome::Succeeded => "ok",
            SpanOutcome::Failed(kind) => kind.name(),
            SpanOutcome::Cancelled => "cancelled",
        }
    }
}

/// Gives a stage of a request its own span.
///
/// ```
/// use docent_runtime::traces::InSpan;
///
/// # futures::executor::block_on(async {
/// let candidates = async { vec!["desk", "lamp"] }.in_span("retrieve").await;
/// assert_eq!(candidates.len(), 2);
/// # });
/// ```
pub trait InSpan: Future + Sized {
    /// Starts a span within the current trace, in which this future runs. The span ends when the future is dropped.
    fn in_span(self, name: &'static str) -> Traced<Self> {
        run_in_context(self, start_stage(name))
    }

    /// Keeps this future within the current span when it is moved to another task.
    fn in_current_span(self) -> Traced<Self> {
        run_in_context(self, current_trace().map(|(_, context)| context))
    }
}

impl<F: Future> InSpan for F {}

/// Returns true within a sampled trace. It lets a caller skip the work of computing attributes.
pub fn is_sampled() -> bool {
    current_trace().is_some()
}

/// Adds an attribute to the current span.
pub fn record(attribute: Attribute) {
    if let Some((_, context)) = current_trace() {
        context.span().set_attribute(attribute.into());
    }
}

/// Names the current span, which is that of a handler, after the request that the handler has decoded.
pub fn name_handler_span(request: &'static str) {
    if let Some((_, context)) = current_trace() {
        context.span().update_name(handler_span_name(request));
        context.span().set_attribute(Attribute::Operation(request).into());
    }
}

fn handler_span_name(subject: &str) -> String {
    format!("handle {subject}")
}

/// Returns the tracer and the current span's context, or `None` outside a sampled trace.
fn current_trace() -> Option<(&'static BoxedTracer, Context)> {
    let tracer = TRACER.get()?;
    let context = Context::map_current(|context| context.has_active_span().then(|| context.clone()))?;
    Some((tracer, context))
}

fn start_stage(name: &'static str) -> Option<Context> {
    let (tracer, parent) = current_trace()?;
    start_if_sampled(tracer, SpanBuilder::from_name(name), &parent)
}

fn start_if_sampled(tracer: &BoxedTracer, builder: SpanBuilder, parent: &Context) -> Option<Context> {
    let span = tracer.build_with_context(builder, parent);
    span.span_context().is_sampled().then(|| parent.with_span(span))
}

fn run_in_context<F: Future>(work: F, context: Option<Context>) -> Traced<F> {
    match context {
        None => Either::Left(work),
        Some(context) => Either::Right(work.with_context(context)),
    }
}

/// Returns the context of the remote span that a valid `traceparent` names. The accompanying `tracestate` and `baggage`
/// are never read, because they are free text that can hold user ids.
fn parse_traceparent(traceparent: &str) -> Option<Context> {
    if traceparent.is_empty() || traceparent.len() > MAX_TRACEPARENT_BYTES {
        return None;
    }
    let headers = HashMap::from([(TRACEPARENT_HEADER.to_owned(), traceparent.to_owned())]);
    let context =
        global::get_text_map_propagator(|propagator| propagator.extract_with_context(&Context::new(), &headers));
    context.has_active_span().then_some(context)
}

/// Returns false for a client's mistakes, and for the redirections that are part of finding a leader.
fn is_server_fault(kind: ErrorKind) -> bool {
    !matches!(
        kind,
        ErrorKind::Invalid
            | ErrorKind::NotFound
            | ErrorKind::Conflict
            | ErrorKind::Unauthenticated
            | ErrorKind::PermissionDenied
            | ErrorKind::NotLeader
            | ErrorKind::WrongShard
    )
}
