//! Captures log lines by host, for the checkers and the trace. Turmoil runs each host inside a span that names it.

use crate::trace::RunTrace;
use docent_checker::history::LogLevel;
use parking_lot::Mutex;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// The `tracing` target of events that report an applied entry. Their fields are `group`, `index`, `term` and `hash`.
pub const APPLIED_TARGET: &str = "docent_raft::applied";

/// The `tracing` target of events that report the truncation of entries that conflict with a later leader's log.
pub const TRUNCATED_TARGET: &str = "docent_raft::truncated";

/// The `tracing` target of the event that reports the end of a pass that has folded events.
const FOLDED_TARGET: &str = "docent_node::housekeeping::event_folding";

thread_local! {
    /// The hosts whose spans are entered, innermost last.
    static HOSTS: RefCell<Vec<Arc<str>>> = const { RefCell::new(Vec::new()) };
}

/// Returns the name of the host whose code is currently running, if any.
pub fn current_host() -> Option<Arc<str>> {
    HOSTS.with_borrow(|hosts| hosts.last().cloned())
}

/// A line of a member's log.
#[derive(Clone, Debug)]
pub struct LogLine {
    /// Simulated time.
    pub at: Duration,
    /// The host's name; empty for a line logged outside any host.
    pub host: String,
    pub level: LogLevel,
    /// Target, message and fields.
    pub text: String,
}

/// An entry that a replica applied.
#[derive(Clone, Debug)]
pub struct AppliedEntry {
    /// Simulated time.
    pub at: Duration,
    pub host: String,
    /// The Raft group id.
    pub group: u64,
    pub index: u64,
    pub term: u64,
    /// The hash of the entry's content.
    pub hash: u64,
}

/// The log output captured so far. Clones share it.
#[derive(Clone, Default)]
pub struct LogCapture {
    shared: Arc<Mutex<LogOutput>>,
}

/// The log output captured from all hosts.
#[derive(Default)]
pub struct LogOutput {
    /// Warnings, errors and panics.
    pub lines: Vec<LogLine>,
    pub applied: Vec<AppliedEntry>,
    /// Number of Raft log truncations.
    pub truncations: u64,
    /// Number of passes that have folded events into blocks.
    pub folds: u64,
    /// How many of them were their shard's first.
    pub first_folds: u64,
}

impl LogCapture {
    /// Takes the output captured since the last call.
    pub fn take(&self) -> LogOutput {
        std::mem::take(&mut *self.shared.lock())
    }

    /// Adds a line that did not come through `tracing`, such as a panic message.
    pub fn push_line(&self, level: LogLevel, text: String) {
        let host = current_host().map_or_else(String::new, |host| host.to_string());
        let at = turmoil::sim_elapsed().unwrap_or_default();
        self.shared.lock().lines.push(LogLine { at, host, level, text });
    }

    /// Installs the global `tracing` subscriber and a panic hook. If `verbose` is set, lines up to that level are also
    /// printed to stderr.
    pub fn install(&self, trace: RunTrace, verbose: Option<Level>) {
        let subscriber = LogSubscriber {
            log: self.clone(),
            trace,
            verbose,
            spans: Mutex::default(),
            next_span_id: AtomicU64::new(1),
        };
        // This fails only if a subscriber is already installed, and nothing else in this process installs one.
        let _ignored = tracing::subscriber::set_global_default(subscriber);
        let log = self.clone();
        std::panic::set_hook(Box::new(move |panic| {
            if verbose.is_some() {
                eprintln!("{panic}\n{}", std::backtrace::Backtrace::force_capture());
            }
            log.push_line(LogLevel::Panic, panic.to_string());
        }));
    }
}

struct LogSubscriber {
    log: LogCapture,
    trace: RunTrace,
    verbose: Option<Level>,
    spans: Mutex<BTreeMap<u64, Arc<str>>>,
    next_span_id: AtomicU64,
}

#[derive(Default)]
struct FieldVisitor {
    message: String,
    other_fields: String,
    numbers: BTreeMap<&'static str, u64>,
}

impl Visit for FieldVisitor {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.numbers.insert(field.name(), value);
        let _infallible = write!(self.other_fields, " {}={value}", field.name());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.message.push_str(value),
            name => drop(write!(self.other_fields, " {name}={value}")),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        let _infallible = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.other_fields, " {name}={value:?}"),
        };
    }
}

struct HostNameVisitor(Option<Arc<str>>);

impl Visit for HostNameVisitor {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "name" {
            self.0 = Some(value.into());
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn std::fmt::Debug) {}
}

fn is_host_span(metadata: &Metadata<'_>) -> bool {
    metadata.is_span() && metadata.name() == "node" && metadata.target().starts_with("turmoil")
}

impl Subscriber for LogSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        if metadata.is_span() {
            return is_host_span(metadata);
        }
        let max_level = self.verbose.unwrap_or(Level::WARN).max(Level::WARN);
        [APPLIED_TARGET, TRUNCATED_TARGET, FOLDED_TARGET].contains(&metadata.target())
            || (metadata.target().starts_with("docent") && *metadata.level() <= max_level)
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut name = HostNameVisitor(None);
        span.record(&mut name);
        let id = self.next_span_id.fetch_add(1, Ordering::Relaxed);
        if let Some(name) = name.0 {
            self.spans.lock().insert(id, name);
        }
        Id::from_u64(id)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut fields = FieldVisitor::default();
        event.record(&mut fields);
        let now = turmoil::sim_elapsed().unwrap_or_default();
        let host = current_host().map_or_else(String::new, |host| host.to_string());
        let number = |name: &str| fields.numbers.get(name).copied().unwrap_or_default();
        if event.metadata().target() == APPLIED_TARGET {
            let group = number("group");
            let index = number("index");
            let term = number("term");
            let hash = number("hash");
            self.trace.record(now, "applied", format_args!("{host} {group} {index} {term} {hash:016x}"));
            let mut output = self.log.shared.lock();
            output.applied.push(AppliedEntry { at: now, host, group, index, term, hash });
            return;
        }
        if event.metadata().target() == TRUNCATED_TARGET {
            self.trace.record(now, "truncated", format_args!("{host}{}", fields.other_fields));
            self.log.shared.lock().truncations += 1;
            return;
        }
        if event.metadata().target() == FOLDED_TARGET && number("record_count") > 0 {
            self.trace.record(now, "folded", format_args!("{host}{}", fields.other_fields));
            let mut output = self.log.shared.lock();
            output.folds += 1;
            output.first_folds += u64::from(fields.other_fields.contains("is_migration=true"));
        }
        let level = *event.metadata().level();
        let target = event.metadata().target();
        let text = format!("{target}: {}{}", fields.message, fields.other_fields);
        if self.verbose.is_some() {
            eprintln!("{:>9.3} {host:<14} {level:<5} {text}", now.as_secs_f64());
        }
        let log_level = if level == Level::ERROR { LogLevel::Error } else { LogLevel::Warn };
        if level <= Level::WARN {
            self.trace.record(now, "log", format_args!("{host} {level} {text}"));
            let mut output = self.log.shared.lock();
            output.lines.push(LogLine { at: now, host, level: log_level, text });
        }
    }

    fn enter(&self, id: &Id) {
        let name = self.spans.lock().get(&id.into_u64()).cloned();
        HOSTS.with_borrow_mut(|hosts| hosts.push(name.unwrap_or_else(|| "".into())));
    }

    fn exit(&self, _: &Id) {
        HOSTS.with_borrow_mut(|hosts| drop(hosts.pop()));
    }

    fn try_close(&self, id: Id) -> bool {
        self.spans.lock().remove(&id.into_u64());
        true
    }
}
