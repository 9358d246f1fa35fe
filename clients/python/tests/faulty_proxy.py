"""A proxy in front of a real node, which answers some requests as a failing node would.

A fault is a function that takes an `Exchange` and handles it. The proxy speaks plain HTTP and adds the admin's key.
"""

import json
import socket
import ssl
import threading
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from local_cluster import LocalCluster

# Nothing listens on this port.
DEAD_NODE = "127.0.0.1:1"


@dataclass(frozen=True)
class SeenRequest:
    method: str
    path: str
    body: Any


class Exchange(BaseHTTPRequestHandler):
    server: "FaultyProxy"
    body: Any

    def handle_request(self) -> None:
        content = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.body = json.loads(content) if content else None
        if self.server.is_hanging:
            self.server.stopped.wait()
        elif self.path == "/healthz":
            self.respond(200, "ok")
        else:
            self.server.requests.append(SeenRequest(self.command, self.path, self.body))
            fault = self.server.faults.popleft() if self.server.faults else no_fault
            fault(self)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = handle_request

    def forward(self, body: Any) -> tuple[int, Any]:
        cluster = self.server.cluster
        connection = HTTPSConnection(cluster.nodes[0], context=self.server.tls_context)
        content = None if body is None else json.dumps(body)
        connection.request(self.command, self.path, content, {"authorization": f"Bearer {cluster.key}"})
        response = connection.getresponse()
        result = response.status, json.load(response)
        connection.close()
        return result

    def respond(self, status: int, body: Any, headers: dict[str, str] | None = None) -> None:
        self.send_response(status)
        for name, value in (headers or {}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *arguments: Any) -> None:
        pass


Fault = Callable[[Exchange], None]


class FaultyProxy(ThreadingHTTPServer):
    def __init__(self, cluster: LocalCluster, faults: Iterable[Fault]) -> None:
        super().__init__(("127.0.0.1", 0), Exchange)
        self.cluster = cluster
        self.tls_context = ssl.create_default_context(cafile=cluster.ca_file)
        self.faults = deque(faults)
        self.requests: list[SeenRequest] = []
        # Whether every request, even a health check, goes unanswered.
        self.is_hanging = False
        self.stopped = threading.Event()
        self.address = f"127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=[0.005], daemon=True).start()

    def stop(self) -> None:
        self.stopped.set()
        self.shutdown()
        self.server_close()


def no_fault(exchange: Exchange) -> None:
    exchange.respond(*exchange.forward(exchange.body))


def lose_response(exchange: Exchange) -> None:
    """The node applies the request and dies before it responds."""
    exchange.forward(exchange.body)
    exchange.connection.shutdown(socket.SHUT_RDWR)


def refuse(status: int, kind: str, headers: dict[str, str] | None = None, **detail: Any) -> Fault:
    """The node does nothing, and says so."""
    error = {"kind": kind, "message": "planned fault", **detail}
    return lambda exchange: exchange.respond(status, {"error": error}, headers)


def wait_for(event: threading.Event) -> Fault:
    """The node is slow."""

    def fault(exchange: Exchange) -> None:
        event.wait()
        no_fault(exchange)

    return fault


def fail_first_two_events(exchange: Exchange) -> None:
    """The first event is stored without a confirmation, and the shard of the second has no leader."""
    if columns := exchange.body.get("columns"):
        lists = {name: cells[:1] + cells[2:] for name, cells in columns.items() if name != "batch_key"}
        status, response = exchange.forward({"columns": columns | lists})
    else:
        first, _, *others = exchange.body["events"]
        status, response = exchange.forward({"events": [first, *others]})
    response["results"][:1] = [
        {"outcome": "unknown", "error": {"kind": "unknown", "message": "planned fault"}},
        {"outcome": "rejected", "error": {"kind": "unavailable", "message": "planned fault"}},
    ]
    exchange.respond(status, response)


def fail_first_list(exchange: Exchange) -> None:
    """The first list of a batch or a page times out."""
    status, response = exchange.forward(exchange.body)
    response["results"][0] = {"error": {"kind": "deadline_exceeded", "message": "planned fault"}}
    exchange.respond(status, response)
