"""Delivers a request to some node of the cluster, and decides when it may be sent again."""

import gzip
import random
import ssl
import time
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import httpcore
import msgspec

from ._connections import HttpRequest
from ._errors import ApiError, DocentError, NotFoundError, TlsError, UnavailableError, error_from_detail
from ._io import Io
from ._nodes import Node, NodePool
from ._settings import NodeAddress

# A node gives up on a write after 10 seconds, so one that takes longer is presumed to hang.
DEFAULT_ATTEMPT_TIMEOUT_S = 12.0
_CONNECT_TIMEOUT_S = 2.0
_MIN_ATTEMPT_TIMEOUT_S = 0.01
_MIN_BACKOFF_S = 0.05
_MAX_BACKOFF_S = 2.0


@dataclass(frozen=True)
class ApiRequest:
    """An encoded request with the rules for sending it."""

    method: str
    # The percent-encoded path and query string.
    target: str
    body: bytes | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    # Whether applying the request twice has the same effect as applying it once.
    is_idempotent: bool = True
    # Whether requests of this kind go to all nodes in turn.
    is_balanced: bool = False
    attempt_timeout_s: float = DEFAULT_ATTEMPT_TIMEOUT_S


@dataclass(frozen=True)
class ApiResponse:
    """A response of the HTTP API. The names of `headers` are in lower case."""

    status: int
    headers: Mapping[str, str]
    content: bytes

    def json(self) -> Any:
        """Decodes the body."""
        try:
            return msgspec.json.decode(self.content)
        except msgspec.DecodeError as error:
            raise DocentError("the response is not JSON; check the address and any proxy") from error


class Deadline:
    """The time limit of a call with all of its retries."""

    def __init__(self, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self._ends_at = time.monotonic() + timeout_s

    def remaining_s(self) -> float:
        return self._ends_at - time.monotonic()


class Backoff:
    """The pauses between the attempts of one call: exponential, with jitter."""

    def __init__(self, io: Io, deadline: Deadline, immediate_retries: int = 0) -> None:
        self._io = io
        self._deadline = deadline
        self._immediate_retries = immediate_retries
        self._backoff_s = _MIN_BACKOFF_S

    async def wait(self, retry_after_s: float | None) -> bool:
        """Pauses for at least the time that a node asked for. Returns false at once if no time would be left."""
        if retry_after_s is None and self._immediate_retries > 0:
            self._immediate_retries -= 1
            return self._deadline.remaining_s() > _MIN_ATTEMPT_TIMEOUT_S

        pause_s = (retry_after_s or 0.0) + self._backoff_s * random.uniform(0.5, 1.0)
        self._backoff_s = min(2 * self._backoff_s, _MAX_BACKOFF_S)
        if self._deadline.remaining_s() - pause_s <= _MIN_ATTEMPT_TIMEOUT_S:
            return False
        await self._io.sleep(pause_s)
        return True


class Transport:
    """Sends requests with failover."""

    def __init__(self, io: Io, nodes: NodePool, headers: Mapping[str, str]) -> None:
        self.io = io
        self._nodes = nodes
        self._headers = {"accept-encoding": "gzip", "user-agent": "docent-client-python", **headers}

    async def send(self, request: ApiRequest, deadline: Deadline) -> ApiResponse:
        """Tries nodes until one gives a definite answer.

        Raises:
            UnavailableError: The deadline has passed, or a request that is not idempotent has an unknown outcome.
            TlsError: TLS failed with every node.
            ApiError: A node gave an error that a retry would not change.
        """
        backoff = Backoff(self.io, deadline, immediate_retries=len(self._nodes) - 1)
        errors_by_node: dict[NodeAddress, ApiError] = {}
        may_have_been_applied = False
        while True:
            node = await self._reserve_node(request, deadline)
            if node is None:
                problem = "the call timed out while it waited behind too many others; the cluster is slow"
                raise UnavailableError(problem, kind="unknown" if may_have_been_applied else "overloaded")
            try:
                return await self._attempt_and_release(node, request, deadline)
            except ApiError as error:
                if isinstance(error, NotFoundError) and request.method == "DELETE" and may_have_been_applied:
                    # The attempt whose outcome was unknown has deleted it.
                    return ApiResponse(200, {}, b"{}")
                if not error.is_transient:
                    raise

                errors_by_node[node.address] = error
                may_have_been_applied |= error.may_have_been_applied
                if may_have_been_applied and not request.is_idempotent:
                    problem = "the request may have been applied, and is not safe to repeat; check before you do"
                    raise UnavailableError(_describe(problem, errors_by_node), kind="unknown") from error
                if sum(isinstance(each, TlsError) for each in errors_by_node.values()) == len(self._nodes):
                    problem = "TLS failed; give the cluster's CA as ca_file, or use http:// for a port without TLS"
                    raise TlsError(_describe(problem, errors_by_node), kind="invalid") from error
                if not await backoff.wait(error.retry_after):
                    message = _describe("no node could serve the request before the timeout", errors_by_node)
                    kind = "unknown" if may_have_been_applied else error.kind
                    raise UnavailableError(message, kind=kind, retry_after=error.retry_after) from error

    async def _reserve_node(self, request: ApiRequest, deadline: Deadline) -> Node | None:
        """Chooses a node and acquires one of its slots. Returns `None` if the deadline passes first."""
        if request.is_balanced:
            # Otherwise calls would queue up for a slow node, such as one that catches up, while others are idle.
            for _ in range(len(self._nodes)):
                node = self._nodes.next_in_turn()
                if await self.io.acquire_slot(node.address, timeout_s=0):
                    return node

        while True:
            node = self._nodes.next_in_turn() if request.is_balanced else self._nodes.preferred()
            was_suspect = node.is_suspect
            if not await self.io.acquire_slot(node.address, max(deadline.remaining_s(), _MIN_ATTEMPT_TIMEOUT_S)):
                return None
            if was_suspect or not node.is_suspect:
                return node
            # The node has failed while this call waited for it.
            self.io.release_slot(node.address)

    async def _attempt_and_release(self, node: Node, request: ApiRequest, deadline: Deadline) -> ApiResponse:
        """Makes an attempt, and records how the node did before the next waiting call gets its slot."""
        try:
            response = await self._attempt(node, request, deadline)
            node.record_success()
            return response
        except ApiError as error:
            _record_error(node, error)
            raise
        finally:
            self.io.release_slot(node.address)

    async def _attempt(self, node: Node, request: ApiRequest, deadline: Deadline) -> ApiResponse:
        has_other_nodes = len(self._nodes) > 1
        # With a short deadline, a node that hangs must leave time for another one.
        timeout_s = min(request.attempt_timeout_s, deadline.timeout_s / 2 if has_other_nodes else deadline.timeout_s)
        if has_other_nodes and (node.is_suspect or not request.is_idempotent):
            await self._check_health(node, min(timeout_s, _CONNECT_TIMEOUT_S, deadline.remaining_s()))

        # A request that cannot be repeated gains nothing by giving up early.
        timeout_s = min(timeout_s, deadline.remaining_s()) if request.is_idempotent else deadline.remaining_s()
        response = await self._exchange(node, request, timeout_s)
        if not 200 <= response.status < 300:
            raise _error_from_response(response)
        return response

    async def _check_health(self, node: Node, timeout_s: float) -> None:
        """Fails unless the node responds. This detects a hanging node quickly, without putting a write in doubt."""
        try:
            await self._exchange(node, ApiRequest("GET", "/healthz"), timeout_s)
        except ApiError as error:
            error.kind = "unavailable"
            raise

    async def _exchange(self, node: Node, request: ApiRequest, timeout_s: float) -> ApiResponse:
        """Sends a request once. A network error becomes an `ApiError` whose kind says whether it may have arrived."""
        timeout_s = max(timeout_s, _MIN_ATTEMPT_TIMEOUT_S)
        connect_timeout_s = min(timeout_s, _CONNECT_TIMEOUT_S)
        headers = {**self._headers, "host": node.address.authority, **request.headers}
        if request.body is not None:
            headers.setdefault("content-type", "application/json")
        attempt = HttpRequest(
            node.address,
            request.method,
            request.target,
            list(headers.items()),
            request.body,
            connect_timeout_s,
            timeout_s,
        )
        try:
            return _decode_response(await self.io.send(attempt))
        except (httpcore.ConnectError, httpcore.ConnectTimeout) as error:
            error_class = TlsError if _is_tls_misconfigured(error) else ApiError
            raise error_class(f"cannot connect: {str(error) or 'timed out'}", kind="unavailable") from error
        except httpcore.LocalProtocolError:
            # The original message would quote the header, which may hold a secret.
            raise ValueError("the method or a header has characters that HTTP does not allow") from None
        except httpcore.TimeoutException as error:
            raise ApiError(f"no response within {timeout_s:.3g} s", kind="unknown") from error
        except (httpcore.NetworkError, httpcore.RemoteProtocolError, OSError, EOFError, zlib.error) as error:
            raise ApiError(f"the connection broke: {str(error) or type(error).__name__}", kind="unknown") from error


def _decode_response(response: httpcore.Response) -> ApiResponse:
    headers = {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in response.headers}
    is_compressed = headers.get("content-encoding") == "gzip"
    return ApiResponse(
        response.status, headers, gzip.decompress(response.content) if is_compressed else response.content
    )


def _record_error(node: Node, error: ApiError) -> None:
    """Suspends the node if another one might do better. A request to wait applies to the whole cluster."""
    if error.is_transient and error.retry_after is None:
        node.record_failure(error.message if error.status is None else f"status {error.status} ({error.kind})")
    else:
        node.record_success()


def _describe(problem: str, errors_by_node: Mapping[NodeAddress, ApiError]) -> str:
    reasons = "; ".join(f"{address}: {error}" for address, error in errors_by_node.items())
    return f"{problem} ({reasons})"


def _is_tls_misconfigured(error: BaseException) -> bool:
    """Returns true if a handshake failed for another reason than a node that went away during it."""
    cause: BaseException | None = error
    while cause is not None:
        # The other subclasses of `SSLError` report the state of the connection.
        if type(cause) in (ssl.SSLError, ssl.SSLCertVerificationError):
            return "EOF" not in str(cause)
        cause = cause.__cause__ or cause.__context__
    return False


def _error_from_response(response: ApiResponse) -> ApiError:
    status = response.status
    try:
        error = error_from_detail(msgspec.json.decode(response.content)["error"], status)
    except (msgspec.DecodeError, UnicodeError, LookupError, TypeError):
        message = f"the response has the status {status} and is not from Docent; check the address and any proxy"
        error = ApiError(message, kind=_kind_of_proxy_status(status), status=status)

    retry_after = response.headers.get("retry-after", "")
    if error.retry_after is None and retry_after.isdecimal():
        error.retry_after = float(retry_after)
    return error


def _kind_of_proxy_status(status: int) -> str:
    if status >= 500 or status == 408:
        # The proxy may have forwarded the request.
        return "unknown"
    # A proxy's 404 means a wrong address, and must not be mistaken for a missing user or item.
    return {401: "unauthenticated", 403: "permission_denied", 429: "overloaded"}.get(status, "invalid")
