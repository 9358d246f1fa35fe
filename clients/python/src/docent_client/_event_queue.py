"""Sends tracked events in batches from a background thread.

The thread exists only while events are waiting, and is not a daemon. Python therefore waits for it before a process
exits, which also holds for the workers of `multiprocessing`, where `atexit` handlers do not run.
"""

import logging
import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from ._errors import ApiError, DeliveryError, FailedEvent, UnavailableError
from ._events import MAX_BATCH_SIZE
from ._impressions import TrackedBatch
from ._io import run_blocking
from ._transport import Deadline, Transport

logger = logging.getLogger("docent_client")

_MAX_KEPT_FAILURES = 1_000
_MAX_LOGGED_WARNINGS = 100
# Nothing signals the end of the main thread, so a sender that waits for a batch to fill looks this often.
_EXIT_CHECK_INTERVAL_S = 0.1


@dataclass(frozen=True, kw_only=True)
class BatchingOptions:
    """How `track` sends events. Times are in seconds.

    Attributes:
        batch_size: The most events in one request, up to 10,000.
        interval: How long an event waits for others to fill its batch.
        queue_size: The most events that wait. A typical one takes about 250 bytes.
        delivery_timeout: How long a batch is retried before its events count as failed.
        wait_timeout: How long `track` waits for room in a full queue. Also how long `flush`, `close` and the exit of
            the process wait while no batch is delivered.
        on_error: Called in the background thread with events that were rejected or could not be delivered. Without it,
            they are logged, and the next `flush` or `close` raises `DeliveryError`.
    """

    batch_size: int = 1_000
    interval: float = 0.2
    queue_size: int = 100_000
    delivery_timeout: float = 300.0
    wait_timeout: float = 30.0
    on_error: Callable[[list[FailedEvent]], object] | None = None

    def __post_init__(self) -> None:
        if not 1 <= self.batch_size <= MAX_BATCH_SIZE:
            raise ValueError(f"batch_size must be from 1 to {MAX_BATCH_SIZE:,}")
        if self.queue_size < 1 or self.delivery_timeout <= 0:
            raise ValueError("queue_size and delivery_timeout must be more than 0")
        if self.interval < 0 or self.wait_timeout < 0:
            raise ValueError("interval and wait_timeout must not be negative")


def _is_process_exiting() -> bool:
    return not threading.main_thread().is_alive()


class _DeliveryDeadline(Deadline):
    """A deadline that shortens to `wait_timeout` once the client is closed or the process exits."""

    def __init__(self, options: BatchingOptions, is_stopping: Callable[[], bool]) -> None:
        super().__init__(options.delivery_timeout)
        self._wait_timeout_s = options.wait_timeout
        self._is_stopping = is_stopping

    def remaining_s(self) -> float:
        if self._is_stopping():
            self._ends_at = min(self._ends_at, time.monotonic() + self._wait_timeout_s)
        return super().remaining_s()


class EventQueue:
    """The encoded events of one process that wait to be sent. All methods are thread-safe."""

    def __init__(self, transport: Transport, options: BatchingOptions) -> None:
        """`transport` must use a `BlockingIo`."""
        self._transport = transport
        self._options = options
        self._full_batch_size = min(options.batch_size, options.queue_size)
        self._logged_warnings: set[str] = set()

        # The condition guards all following fields.
        self._changed = threading.Condition()
        self._events: deque[bytes] = deque()
        self._oldest_queued_at = 0.0
        self._has_sender = False
        self._is_closed = False
        # Totals since the start. An event is settled once it has been stored or its failure has been reported.
        self._queued_count = 0
        self._settled_count = 0
        # Events up to this total are sent without waiting for their batch to fill.
        self._flushed_count = 0
        self._unreported_failures: list[FailedEvent] = []
        self._unreported_count = 0

    def offer(self, event: bytes) -> bool:
        """Queues an event. Returns false if the queue is full."""
        caller = threading.current_thread()
        if _is_process_exiting() and (caller.daemon or caller is threading.main_thread()):
            # Python does not wait for a thread that an `atexit` handler starts, and a daemon thread that kept the queue
            # filled would keep the process alive.
            self._report(self._deliver([event]))
            return True

        with self._changed:
            if len(self._events) >= self._options.queue_size:
                return False
            if not self._has_sender:
                threading.Thread(target=self._run_sender, name="docent-events", daemon=False).start()
                self._has_sender = True
            if not self._events:
                self._oldest_queued_at = time.monotonic()
            self._events.append(event)
            self._queued_count += 1
            if len(self._events) == self._full_batch_size:
                self._changed.notify_all()
        return True

    def wait_until_settled(self) -> int:
        """Sends the queued events now, and waits for them. Returns how many are left if none settles in time."""
        with self._changed:
            target_count = self._flushed_count = self._queued_count
            self._changed.notify_all()
            while self._settled_count < target_count:
                if not self._wait_for_progress():
                    return target_count - self._settled_count
        return 0

    def _wait_for_progress(self) -> bool:
        count_before = self._settled_count
        return self._changed.wait_for(lambda: self._settled_count > count_before, self._options.wait_timeout)

    def flush(self) -> None:
        """Waits for the queued events, and raises the failures that nobody has been told of."""
        if remaining_count := self.wait_until_settled():
            message = f"timed out with {remaining_count:,} of the tracked events unconfirmed; they are still being sent"
            raise UnavailableError(message, kind="unknown")
        self._raise_failures()

    def close(self) -> None:
        """Waits until each event is stored or has failed, and raises the failures that nobody has been told of."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
            self._changed.wait_for(lambda: not self._has_sender)
        run_blocking(self._transport.io.close())
        self._raise_failures()

    def _raise_failures(self) -> None:
        with self._changed:
            failures, self._unreported_failures = self._unreported_failures, []
            count, self._unreported_count = self._unreported_count, 0
        if failures:
            message = f"{count:,} of the tracked events failed; the first error: {failures[0].error}"
            raise DeliveryError(message, failures=failures, count=count)

    def _is_stopping(self) -> bool:
        return self._is_closed or _is_process_exiting()

    def _run_sender(self) -> None:
        while events := self._take_batch():
            failures = self._deliver(events)
            timeouts = [failure.error for failure in failures if isinstance(failure.error, UnavailableError)]
            if timeouts and self._is_stopping():
                # Waiting as long again for each further batch could delay the exit by an hour.
                abandoned_events = self._take_all()
                failures += [FailedEvent(msgspec.json.decode(event), timeouts[0]) for event in abandoned_events]
                events += abandoned_events
            self._report(failures)
            with self._changed:
                self._settled_count += len(events)
                self._changed.notify_all()

    def _take_batch(self) -> list[bytes]:
        """Waits until a batch is due. If the queue is empty, returns nothing and expects the sender to end."""
        with self._changed:
            if not self._events:
                self._has_sender = False
                self._changed.notify_all()
                return []
            while len(self._events) < self._full_batch_size and self._settled_count >= self._flushed_count:
                remaining_s = self._oldest_queued_at + self._options.interval - time.monotonic()
                if remaining_s <= 0 or self._is_stopping():
                    break
                self._changed.wait(min(remaining_s, _EXIT_CHECK_INTERVAL_S))
            return [self._events.popleft() for _ in range(min(len(self._events), self._options.batch_size))]

    def _take_all(self) -> list[bytes]:
        with self._changed:
            events = list(self._events)
            self._events.clear()
        return events

    def _deliver(self, events: list[bytes]) -> list[FailedEvent]:
        """Sends one batch, and returns its events that failed."""
        batch = TrackedBatch(events)
        errors: dict[int, ApiError] = {}
        try:
            run_blocking(batch.deliver(self._transport, lambda: _DeliveryDeadline(self._options, self._is_stopping)))
        except ApiError as error:
            errors = dict.fromkeys(batch.pending_offsets(), error)
        except Exception as error:
            # The sender must survive even a bug, or every later event would wait forever.
            logger.exception("unexpected error while sending tracked events")
            errors = dict.fromkeys(batch.pending_offsets(), ApiError(f"unexpected error: {error!r}"))
        errors |= {rejected.row: rejected.error for rejected in batch.report.rejected}

        for warning in batch.report.warnings:
            if warning not in self._logged_warnings and len(self._logged_warnings) < _MAX_LOGGED_WARNINGS:
                self._logged_warnings.add(warning)
                logger.warning("tracked events: %s", warning)
        return [FailedEvent(msgspec.json.decode(events[offset]), errors[offset]) for offset in sorted(errors)]

    def _report(self, failures: list[FailedEvent]) -> None:
        if not failures:
            return
        if self._options.on_error is not None:
            try:
                self._options.on_error(failures)
                return
            except BaseException:
                # This includes `SystemExit`, which would end only the sender.
                logger.exception("on_error raised an exception")

        logger.error("%d of the tracked events failed; the first error: %s", len(failures), failures[0].error)
        with self._changed:
            self._unreported_failures += failures[: _MAX_KEPT_FAILURES - len(self._unreported_failures)]
            self._unreported_count += len(failures)
