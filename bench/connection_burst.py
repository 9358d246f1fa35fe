"""Opens many TLS connections to one node at once, as clients do after a failover, and sends one request on each.

It reports how many were answered and when, and the latency of a connection that was already open meanwhile.

    bench/run connection-burst --connections 2000
"""

import argparse
import asyncio
import contextlib
import http.client
import multiprocessing
import resource
import ssl
import statistics
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from local_cluster import start_cluster

REQUEST = b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n"
PROBE_INTERVAL_S = 0.01
READ_BYTES = 1 << 16


class Client:
    """A client that computes its first message in advance, so that one process can send a burst at once."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self.incoming = ssl.MemoryBIO()
        self.outgoing = ssl.MemoryBIO()
        self.tls = context.wrap_bio(self.incoming, self.outgoing, server_hostname="127.0.0.1")
        with contextlib.suppress(ssl.SSLWantReadError):
            self.tls.do_handshake()

    async def is_answered(self, port: int) -> bool:
        try:
            self.reader, self.writer = await asyncio.open_connection("127.0.0.1", port)
            await self.complete(self.tls.do_handshake)
            self.tls.write(REQUEST)
            response = await self.complete(self.tls.read)
            self.writer.close()
        except OSError:
            return False
        return response.startswith(b"HTTP/1.1 200")

    async def complete(self, operation: Callable[[], Any]) -> Any:
        """Exchanges bytes with the node until the TLS operation succeeds, and returns its result."""
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                return operation()
            self.writer.write(self.outgoing.read())
            received = await self.reader.read(READ_BYTES)
            if not received:
                raise ConnectionError("the node closed the connection")
            self.incoming.write(received)


async def send_burst(port: int, clients: list[Client]) -> None:
    started_at = time.monotonic()
    answers = await asyncio.gather(*(client.is_answered(port) for client in clients))
    print(f"new connections: {sum(answers)} of {len(clients)} answered in {time.monotonic() - started_at:.1f} s")


def probe_ms(connection: http.client.HTTPSConnection) -> float:
    started_at = time.monotonic()
    connection.request("GET", "/healthz")
    connection.getresponse().read()
    return 1_000 * (time.monotonic() - started_at)


def measure(port: int, context: ssl.SSLContext, count: int) -> None:
    clients = [Client(context) for _ in range(count)]
    connection = http.client.HTTPSConnection("127.0.0.1", port, context=context)
    probe_ms(connection)
    # The burst has a process of its own, so that the probes do not wait for the interpreter.
    burst = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(send_burst(port, clients)))
    burst.start()
    latencies_ms = []
    while burst.is_alive():
        latencies_ms.append(probe_ms(connection))
        time.sleep(PROBE_INTERVAL_S)
    if burst.exitcode != 0:
        raise SystemExit("the burst failed")
    print(f"open connection: median {statistics.median(latencies_ms):.1f} ms, at most {max(latencies_ms):.1f} ms")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the docent binary")
    parser.add_argument("--connections", type=int, default=2_000)
    parser.add_argument("--offer-p384", action="store_true", help="send the P-384 key share in the first ClientHello")
    arguments = parser.parse_args()

    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    with start_cluster(is_secure=True, binary=arguments.binary) as cluster:
        context = ssl.create_default_context(cafile=cluster.ca_file)
        if arguments.offer_p384:
            context.set_ecdh_curve("secp384r1")
        _, port = cluster.nodes[0].split(":")
        measure(int(port), context, arguments.connections)


if __name__ == "__main__":
    main()
