"""Limits and reuses the connections to each node."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

import httpcore

from ._settings import NodeAddress

Connection = TypeVar("Connection")
Semaphore = TypeVar("Semaphore")

# A node closes a connection that has been idle for 90 seconds, so the client stops using it before that.
KEEPALIVE_EXPIRY_S = 60.0
# Without a limit, a slow cluster would get a TLS handshake for each waiting call, and become slower still.
MAX_CONNECTIONS_PER_NODE = 32


@dataclass(frozen=True)
class HttpRequest:
    """One attempt of a request, on one node."""

    address: NodeAddress
    method: str
    target: str
    headers: list[tuple[str, str]]
    body: bytes | None
    connect_timeout_s: float
    # The limit for each read and each write.
    timeout_s: float

    def url(self) -> httpcore.URL:
        address = self.address
        return httpcore.URL(scheme=address.scheme, host=address.host, port=address.port, target=self.target)

    def extensions(self) -> dict[str, object]:
        return {"timeout": {"connect": self.connect_timeout_s, "read": self.timeout_s, "write": self.timeout_s}}


@dataclass(frozen=True)
class NodeConnections(Generic[Connection, Semaphore]):
    """The connections to one node. A request holds one of `slots` while it uses a connection."""

    slots: Semaphore
    idle: deque[Connection]

    def take_idle(self) -> Connection | None:
        """Returns the connection that was used last. It may have expired."""
        try:
            return self.idle.pop()
        except IndexError:
            return None


class ConnectionPool(Generic[Connection, Semaphore]):
    """The connections to all nodes. It needs no lock, because each change is one atomic operation.

    The pool of httpcore examines all of its connections and waiting requests for each request. When hundreds of calls
    wait after a failover, that takes several times as long as the requests themselves.
    """

    def __init__(self, create_semaphore: Callable[[int], Semaphore]) -> None:
        self._create_semaphore = create_semaphore
        self._by_address: dict[NodeAddress, NodeConnections[Connection, Semaphore]] = {}

    def for_node(self, address: NodeAddress) -> NodeConnections[Connection, Semaphore]:
        if address not in self._by_address:
            slots = self._create_semaphore(MAX_CONNECTIONS_PER_NODE)
            self._by_address.setdefault(address, NodeConnections(slots, deque()))
        return self._by_address[address]

    def take_all_idle(self) -> list[Connection]:
        return [connection for node in list(self._by_address.values()) for connection in iter(node.take_idle, None)]
