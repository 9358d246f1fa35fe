//! The admission control that every request passes: permissions, concurrency limits and deadlines.

use super::Gateway;
use super::pool::PUBLIC_LIMIT_NAME;
use crate::admission::long_list_queue::ListPermit;
use crate::admission::request_count::{count_request, metric_code};
use crate::admission::shares::CollectionPermit;
use crate::admission::slot_queue::{CallerKey, RequestSlot};
use docent_api::operations::{AccessKind, Operation};
use docent_runtime::Deadline;
use docent_types::user::UserChange;
use docent_types::{Error, ErrorKind, Result};
use futures::future::BoxFuture;
use std::future::Future;
use std::time::Duration;

/// The longest wait for a slot. A request also keeps half of its time for its work.
const MAX_SLOT_WAIT: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// How long the current operation has waited for its slot.
    static SLOT_WAIT: Duration;
}

/// Returns how long the current operation has waited for its slot, or zero outside of an operation.
pub(super) fn slot_wait() -> Duration {
    SLOT_WAIT.try_with(|waited| *waited).unwrap_or_default()
}

/// Returns the deadline for a timeout that includes the current operation's wait for its slot.
fn deadline_after_ms(timeout_ms: u64) -> Deadline {
    Deadline::after(Duration::from_millis(timeout_ms).saturating_sub(slot_wait()))
}

/// The kinds of requests that have slots of their own.
#[derive(Clone, Copy, PartialEq)]
enum SlotKind {
    Query,
    Write,
    Restriction,
}

impl SlotKind {
    fn of(operation: Operation) -> SlotKind {
        let permission = operation.permission();
        if permission.is_restriction {
            SlotKind::Restriction
        } else if permission.kind == AccessKind::Write {
            SlotKind::Write
        } else {
            SlotKind::Query
        }
    }
}

impl Gateway {
    /// Rejects a client's `deadline_ms` if it is longer than this node allows.
    pub fn check_deadline_ms(&self, deadline_ms: u32) -> Result<()> {
        let max_ms = self.settings().deadline_ms_max;
        if u64::from(deadline_ms) > max_ms {
            let message =
                format!("deadline_ms is {deadline_ms}; it must be at most {max_ms} (gateway.deadline_ms_max)");
            return Err(Error::invalid("deadline_ms", message));
        }
        Ok(())
    }

    /// Returns the deadline of a query from its `deadline_ms`, where 0 selects the default. The node's own queries,
    /// such as those of an export, are held to the same maximum as a client's.
    pub fn query_deadline(&self, deadline_ms: u32) -> Deadline {
        let timeout_ms = if deadline_ms == 0 { self.settings().deadline_ms_default } else { u64::from(deadline_ms) };
        deadline_after_ms(timeout_ms.min(self.settings().deadline_ms_max))
    }

    pub fn write_deadline(&self) -> Deadline {
        deadline_after_ms(self.settings().write_deadline_ms)
    }

    /// Runs `work` as `operation`, if the caller has the operation's permission and gets a slot in time. Records the
    /// request metrics under the operation's name.
    ///
    /// Writes have their own concurrency limit. Otherwise writes that wait for a lost quorum until their deadline would
    /// shut out queries, which need no quorum.
    ///
    /// # Errors
    /// `PermissionDenied` without the permission, `Unauthenticated` if the caller's key is no longer active,
    /// `Overloaded` without a slot, or the error of `work`.
    pub fn admit<'a, T: Send + 'a>(
        &'a self,
        operation: Operation,
        work: impl Future<Output = Result<T>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T>> {
        self.admit_boxed(operation, SlotKind::of(operation), None, Box::pin(work))
    }

    /// Works like [`Gateway::admit`], for a change of a user. One that sets attributes counts as an ordinary write, so
    /// that a synchronization of profiles cannot take the slots of erasures and opt-outs.
    pub fn admit_user_change<'a, T: Send + 'a>(
        &'a self,
        operation: Operation,
        change: &UserChange,
        work: impl Future<Output = Result<T>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T>> {
        let kind = if change.attributes.is_empty() { SlotKind::Restriction } else { SlotKind::Write };
        self.admit_boxed(operation, kind, None, Box::pin(work))
    }

    /// Works like [`Gateway::admit`], for a request that has a deadline of its own.
    pub fn admit_within<'a, T: Send + 'a>(
        &'a self,
        operation: Operation,
        deadline: Deadline,
        work: impl Future<Output = Result<T>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T>> {
        self.admit_boxed(operation, SlotKind::of(operation), Some(deadline), Box::pin(work))
    }

    fn admit_boxed<'a, T: Send + 'a>(
        &'a self,
        operation: Operation,
        kind: SlotKind,
        deadline: Option<Deadline>,
        work: BoxFuture<'a, Result<T>>,
    ) -> BoxFuture<'a, Result<T>> {
        Box::pin(async move {
            let started_at = self.inner.clock.monotonic();
            let unfinished = self
                .is_collection_traffic(operation)
                .then(|| self.flood_throttle().start_request(self.collection_id(), self.caller_class()));
            let window = unfinished.as_ref().map_or(f64::INFINITY, |request| request.window);
            let mut slot = self.acquire_slot(operation, kind, window, deadline, started_at).await?;
            slot.load = unfinished;
            let result = SLOT_WAIT.scope(slot.waited, slot.run(work)).await;
            self.record_request_metrics(operation, started_at, result.as_ref().err());
            result
        })
    }

    /// Checks the caller's permission, and waits for one of the slots for this kind of operation.
    async fn acquire_slot(
        &self,
        operation: Operation,
        kind: SlotKind,
        window: f64,
        deadline: Option<Deadline>,
        started_at: Duration,
    ) -> Result<RequestSlot<'_>> {
        self.principal.authorize(operation)?;
        self.check_not_dropped(operation)?;
        let is_write = kind != SlotKind::Query;
        let pool = self.caller_pool();
        let slots = match kind {
            SlotKind::Query => &pool.query_slots,
            SlotKind::Write => &pool.write_slots,
            SlotKind::Restriction => &pool.restriction_slots,
        };
        let deadline = match deadline {
            Some(deadline) => deadline,
            None if is_write => self.write_deadline(),
            None => self.query_deadline(0),
        };
        let can_wait = self.memory_budget().can_current_request_wait();
        let max_wait = if can_wait { (deadline.remaining() / 2).min(MAX_SLOT_WAIT) } else { Duration::ZERO };
        let caller = CallerKey { collection: self.collection_id(), key_id: self.principal.key().map(|key| key.id) };

        let Some(slot) = slots.acquire(caller, window, max_wait).await else {
            let limit_setting = if is_write {
                "gateway.writes_in_flight_max"
            } else if slots.is_limited_by_active_requests() {
                "gateway.active_queries_max"
            } else {
                "gateway.in_flight_max"
            };
            let error = if window.is_finite() { self.throttled_error() } else { self.overloaded_error(limit_setting) };
            self.record_request_metrics(operation, started_at, Some(&error));
            return Err(error);
        };
        if !is_write {
            // A query of local replicas may never wait. Without this, the excess would pile up in the runtime's queue,
            // which knows neither keys nor deadlines, and ahead of Raft's messages.
            tokio::task::yield_now().await;
        }
        if !slot.waited.is_zero() {
            let kind = if is_write { "write" } else { "query" };
            metrics::histogram!("docent_admission_wait_seconds", "kind" => kind).record(slot.waited);
            // The key may have been revoked meanwhile.
            self.principal.authorize(operation)?;
            self.check_not_dropped(operation)?;
        }
        self.reject_late_administration(operation)?;
        Ok(slot)
    }

    /// Waits for a permit to compute a list of `n` items. A short list gets one at once.
    ///
    /// Without this limit, one client that requests long lists over many connections could occupy all processors.
    ///
    /// # Errors
    /// `DeadlineExceeded` if no permit becomes free in time.
    pub async fn acquire_list_permit(&self, n: u32, deadline: Deadline) -> Result<ListPermit<'_>> {
        self.caller_pool().long_lists.acquire(self.collection_id(), n, deadline).await
    }

    /// Admits an operation that returns a stream or scans a keyspace, like [`Gateway::admit`]. The caller must keep the
    /// returned permit for as long as the stream lives.
    pub async fn admit_export<T>(
        &self,
        operation: Operation,
        open: impl Future<Output = Result<T>>,
    ) -> Result<(T, CollectionPermit)> {
        self.principal.authorize(operation)?;
        self.check_not_dropped(operation)?;
        let started_at = self.inner.clock.monotonic();
        let result = match self.inner.export_permits.try_acquire(self.collection_id()) {
            Some(permit) => open.await.map(|opened| (opened, permit)),
            None => Err(self.overloaded_error("gateway.exports_max")),
        };
        self.record_request_metrics(operation, started_at, result.as_ref().err());
        result
    }

    fn throttled_error(&self) -> Error {
        self.inner.recent_alerts.record_limit_reached("the fair share of a collection");
        let message = format!(
            "collection {} is using more than its share of this busy node; send fewer requests at once, or add nodes",
            self.collection_name()
        );
        Error::overloaded(message, self.settings().retry_after_ms)
    }

    fn overloaded_error(&self, setting: &'static str) -> Error {
        let limit_name = if self.principal.is_browser() { PUBLIC_LIMIT_NAME } else { setting };
        self.inner.recent_alerts.record_limit_reached(limit_name);
        Error::overloaded(
            format!(
                "this node has reached its limit of concurrent requests ({setting}); try again or ask another node"
            ),
            self.settings().retry_after_ms,
        )
    }

    /// Counts a request that was refused before its handler ran.
    pub fn count_refusal(&self, operation: Operation, error: &Error) {
        count_request(operation.name(), metric_code(error));
        if let Some(collection) = self.collection_label() {
            self.inner.collection_metrics.record(collection, operation, metric_code(error), Duration::ZERO);
        }
    }

    fn record_request_metrics(&self, operation: Operation, started_at: Duration, error: Option<&Error>) {
        let method = operation.name();
        let code = error.map_or("ok", metric_code);
        let duration = self.inner.clock.monotonic().saturating_sub(started_at);
        count_request(method, code);
        if let Some(collection) = self.collection_label() {
            self.inner.collection_metrics.record(collection, operation, code, duration);
        }
        metrics::histogram!("docent_request_seconds", "method" => method).record(duration);
        self.context.traffic.record_request(operation, duration, error.map(|error| error.kind));
        if let Some(error) = error
            && matches!(error.kind, ErrorKind::Internal | ErrorKind::Corrupt)
        {
            // These messages never contain user data, so they are safe to log.
            tracing::warn!(method, %error, "request failed with an internal error");
        }
    }
}
