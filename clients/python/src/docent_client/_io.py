"""The few operations in which the blocking client differs from the one for asyncio.

All logic of the client is written once, as coroutines that await nothing but an `Io`. With `AsyncIo` they are ordinary
asyncio coroutines. The methods of `BlockingIo` block instead of suspending, so `run_blocking` completes such a
coroutine in one step, in the caller's thread and without an event loop.
"""

import asyncio
import os
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent import futures
from itertools import chain, islice
from typing import Any, Generic, Protocol, TypeVar

import httpcore

from ._connections import KEEPALIVE_EXPIRY_S, ConnectionPool, HttpRequest
from ._settings import NodeAddress

T = TypeVar("T")
AsyncAction = Callable[[T], Coroutine[Any, Any, None]]
_BlockingPool = ConnectionPool[httpcore.HTTPConnection, threading.Semaphore]
_AsyncPool = ConnectionPool[httpcore.AsyncHTTPConnection, asyncio.Semaphore]


class Io(Protocol):
    """Network access, waiting and concurrency."""

    async def acquire_slot(self, address: NodeAddress, timeout_s: float) -> bool:
        """Waits until a node has fewer than the maximum of requests in flight. Returns false after the timeout."""

    def release_slot(self, address: NodeAddress) -> None:
        """Ends what `acquire_slot` began."""

    async def send(self, request: HttpRequest) -> httpcore.Response:
        """Sends a request once, and reads the whole response."""

    async def sleep(self, seconds: float) -> None:
        """Waits."""

    async def call_blocking(self, function: Callable[[], T]) -> T:
        """Calls a function that may block for long."""

    async def for_each(self, values: Iterator[T], action: AsyncAction[T], concurrency: int) -> None:
        """Runs `action` on up to `concurrency` values at a time. The first error ends the run and is raised.

        Only the calling thread advances `values`, which may be a database cursor that belongs to that thread.
        """

    async def close(self) -> None:
        """Closes the open connections."""


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that awaits only a `BlockingIo`, and returns its result."""
    try:
        coroutine.send(None)
    except StopIteration as finished:
        result: T = finished.value
        return result
    coroutine.close()
    raise RuntimeError("a coroutine of the blocking client has suspended")


class PerProcess(Generic[T]):
    """A value that each process creates for itself on first use, so that a forked child does not share its parent's."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values_by_pid: dict[int, T] = {}

    def get(self) -> T:
        # This takes no lock, because a child would inherit one that another thread held during the fork.
        pid = os.getpid()
        if pid not in self._values_by_pid:
            for ancestor_pid in set(self._values_by_pid) - {pid}:
                self._values_by_pid.pop(ancestor_pid, None)
            self._values_by_pid.setdefault(pid, self._create())
        return self._values_by_pid[pid]


class BlockingIo:
    """Blocks the calling thread."""

    def __init__(self, tls_context: ssl.SSLContext) -> None:
        self._tls_context = tls_context
        self._pool: PerProcess[_BlockingPool] = PerProcess(lambda: ConnectionPool(threading.Semaphore))

    async def acquire_slot(self, address: NodeAddress, timeout_s: float) -> bool:
        return self._pool.get().for_node(address).slots.acquire(timeout=min(timeout_s, threading.TIMEOUT_MAX))

    def release_slot(self, address: NodeAddress) -> None:
        self._pool.get().for_node(address).slots.release()

    async def send(self, request: HttpRequest) -> httpcore.Response:
        connections = self._pool.get().for_node(request.address)
        while (connection := connections.take_idle()) is not None and connection.has_expired():
            connection.close()
        url = request.url()
        if connection is None:
            connection = httpcore.HTTPConnection(url.origin, self._tls_context, KEEPALIVE_EXPIRY_S)
        # A connection closes itself when a request fails or is interrupted.
        response = connection.request(
            request.method, url, headers=request.headers, content=request.body, extensions=request.extensions()
        )
        if connection.is_available():
            connections.idle.append(connection)
        return response

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def call_blocking(self, function: Callable[[], T]) -> T:
        return function()

    async def for_each(self, values: Iterator[T], action: AsyncAction[T], concurrency: int) -> None:
        first_values = list(islice(values, 2))
        if len(first_values) < 2:
            # A single value needs no threads.
            for value in first_values:
                await action(value)
            return

        with futures.ThreadPoolExecutor(concurrency, thread_name_prefix="docent-batch") as executor:
            running: set[futures.Future[None]] = set()
            for value in chain(first_values, values):
                if len(running) == concurrency:
                    finished, running = futures.wait(running, return_when=futures.FIRST_COMPLETED)
                    for future in finished:
                        future.result()
                running.add(executor.submit(run_blocking, action(value)))
            for future in running:
                future.result()

    async def close(self) -> None:
        for connection in self._pool.get().take_all_idle():
            connection.close()


class AsyncIo:
    """Suspends the calling asyncio task."""

    def __init__(self, tls_context: ssl.SSLContext) -> None:
        self._tls_context = tls_context
        # A connection belongs to the event loop that opened it, and a program may call `asyncio.run` many times.
        self._pools: dict[asyncio.AbstractEventLoop, _AsyncPool] = {}

    def _current_pool(self) -> _AsyncPool:
        loop = asyncio.get_running_loop()
        if loop not in self._pools:
            for other_loop in list(self._pools):
                if other_loop.is_closed():
                    self._pools.pop(other_loop, None)
            self._pools[loop] = ConnectionPool(asyncio.Semaphore)
        return self._pools[loop]

    async def acquire_slot(self, address: NodeAddress, timeout_s: float) -> bool:
        slots = self._current_pool().for_node(address).slots
        if timeout_s == 0:
            return not slots.locked() and await slots.acquire()
        try:
            async with asyncio.timeout(timeout_s):
                return await slots.acquire()
        except TimeoutError:
            return False

    def release_slot(self, address: NodeAddress) -> None:
        self._current_pool().for_node(address).slots.release()

    async def send(self, request: HttpRequest) -> httpcore.Response:
        connections = self._current_pool().for_node(request.address)
        while (connection := connections.take_idle()) is not None and connection.has_expired():
            await connection.aclose()
        url = request.url()
        if connection is None:
            connection = httpcore.AsyncHTTPConnection(url.origin, self._tls_context, KEEPALIVE_EXPIRY_S)
        response = await connection.request(
            request.method, url, headers=request.headers, content=request.body, extensions=request.extensions()
        )
        if connection.is_available():
            connections.idle.append(connection)
        return response

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def call_blocking(self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    async def for_each(self, values: Iterator[T], action: AsyncAction[T], concurrency: int) -> None:
        async def run_worker() -> None:
            for value in values:
                await action(value)

        try:
            async with asyncio.TaskGroup() as workers:
                for _ in range(concurrency):
                    workers.create_task(run_worker())
        except ExceptionGroup as group:
            first_error = group.exceptions[0]
            raise first_error from first_error.__cause__

    async def close(self) -> None:
        for connection in self._current_pool().take_all_idle():
            await connection.aclose()
