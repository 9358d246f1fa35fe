"""Compares a cluster that has one small trained collection with one that has many.

For each, it starts three nodes and a coordinator with `docent up`, and measures the idle CPU time and memory of all
members. It then freezes, and later kills, the node that leads the default collection's users, and measures the time
until every collection has taken a write. Both clusters get the same number of writes, so that the client's own work does
not count as failover. A collection has one user shard and one item shard.

    python3 bench/idle_collections.py target/release/docent --collections 50
"""

import argparse
import dataclasses
import http.client
import json
import os
import random
import signal
import statistics
import tempfile
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from footprint import MIB, LocalCluster

NODES = [1, 2, 3]
# The time in which leaders are balanced, background tasks are suspended and Raft groups fall asleep.
SETTLE_SECONDS = 30
EVENT_BODY = {"events": [{"user_id": "u1", "item_id": "i1"}]}


@dataclasses.dataclass
class Measurement:
    """The figures of one cluster. CPU time and memory are sums over its members."""

    idle_cpu_percent: float
    resident_mib: float
    anonymous_mib: float
    failover_after_stop_s: float
    failover_after_kill_s: float


def retry_until(condition: Callable[[], object], timeout_s: float) -> None:
    deadline = time.monotonic() + timeout_s
    last_error = None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError as error:
            last_error = error
        time.sleep(0.05)
    raise SystemExit(f"timed out after {timeout_s} s; the last error was {last_error}")


def is_stored(response: Any) -> bool:
    return response["results"][0]["outcome"] == "accepted"


class ThreeNodeCluster(LocalCluster):
    def start(self) -> None:
        shape = ["--nodes", "3", "--coordinators", "1"]
        self.environment |= {"DOCENT_COORDINATOR__USER_SHARDS": "1", "DOCENT_COORDINATOR__ITEM_SHARDS": "1"}
        self.up_process = self.spawn("up", *shape, "--base-port", str(self.base_port))
        self.run("status", "--wait")

    def call(self, collection: str, path: str, body: object = None, node: int = 1) -> Any:
        data = None if body is None else json.dumps(body).encode()
        url = f"http://127.0.0.1:{self.base_port + node}{path}"
        request = urllib.request.Request(url, data, {"docent-collection": collection})
        with urllib.request.urlopen(request, timeout=60) as response:
            return json.load(response)

    def member_processes(self) -> list[Path]:
        """Returns the members' directories in /proc."""
        assert self.up_process is not None
        lists = Path(f"/proc/{self.up_process.pid}/task").glob("*/children")
        return [Path("/proc", pid) for children in lists for pid in children.read_text().split()]

    def cpu_seconds(self) -> float:
        ticks = 0
        for process in self.member_processes():
            user, system = (process / "stat").read_text().rsplit(")", 1)[1].split()[11:13]
            ticks += int(user) + int(system)
        return ticks / os.sysconf("SC_CLK_TCK")

    def memory_mib(self, field: str) -> float:
        statuses = [(process / "status").read_text() for process in self.member_processes()]
        return sum(int(status.split(f"{field}:")[1].split()[0]) for status in statuses) * 1_024 / MIB

    def load_and_train(self, collection: str) -> None:
        """Writes 1,000 events of 100 users on 50 items, and waits for a job that trains the default model."""
        generator = random.Random(collection)
        pairs = [(user, item) for user in range(100) for item in generator.sample(range(50), 10)]
        events = [{"user_id": f"u{user}", "item_id": f"i{item}"} for user, item in pairs]
        self.call(collection, "/v1/events", {"events": events})
        self.run("train", "--wait", "--force", "--collection", collection)

    def write_event(self, collection: str, node: int) -> None:
        retry_until(lambda: is_stored(self.call(collection, "/v1/events", EVENT_BODY, node)), 120)

    def write_events(self, collections: list[str], node: int) -> None:
        """Sends one event for each entry before it reads any response, and then repeats those that have failed."""
        connections = [http.client.HTTPConnection("127.0.0.1", self.base_port + node) for _ in collections]
        for collection, connection in zip(collections, connections):
            connection.request("POST", "/v1/events", json.dumps(EVENT_BODY), {"docent-collection": collection})
        for collection, connection in zip(collections, connections):
            response = connection.getresponse()
            if response.status != 200 or not is_stored(json.load(response)):
                self.write_event(collection, node)
            connection.close()

    def measure_failover(self, collections: list[str], fault: signal.Signals) -> float:
        leader = self.call("default", "/v1/cluster")["shards"][0]["leader"]
        victim = next(node for node in NODES if self.call("default", "/v1/cluster", node=node)["node"] == leader)
        survivor = next(node for node in NODES if node != victim)
        process = next(path for path in self.member_processes() if f"node-{victim}" in (path / "cmdline").read_text())
        started_at = time.monotonic()
        os.kill(int(process.name), fault)
        try:
            self.write_events(collections, survivor)
            return time.monotonic() - started_at
        finally:
            if fault == signal.SIGSTOP:
                os.kill(int(process.name), signal.SIGCONT)


def measure(cluster: ThreeNodeCluster, collection_count: int, write_count: int, idle_seconds: int) -> Measurement:
    collections = ["default"] + [f"shop-{number}" for number in range(1, collection_count)]
    durations = []
    for collection in collections[1:]:
        started_at = time.monotonic()
        cluster.call("default", "/v1/collections", {"name": collection})
        cluster.write_event(collection, node=1)
        durations.append(time.monotonic() - started_at)
    if durations:
        print(f"creation and first write: median {statistics.median(durations):.2f} s, at most {max(durations):.2f} s")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(cluster.load_and_train, collections))
    print(f"collections trained: {collection_count}", flush=True)

    time.sleep(SETTLE_SECONDS)
    cpu_before = cluster.cpu_seconds()
    time.sleep(idle_seconds)
    cpu_percent = 100 * (cluster.cpu_seconds() - cpu_before) / idle_seconds
    resident_mib = cluster.memory_mib("VmRSS")
    anonymous_mib = cluster.memory_mib("RssAnon")
    written = collections * (write_count // collection_count)
    after_stop = cluster.measure_failover(written, signal.SIGSTOP)
    time.sleep(SETTLE_SECONDS)
    after_kill = cluster.measure_failover(written, signal.SIGKILL)
    return Measurement(cpu_percent, resident_mib, anonymous_mib, after_stop, after_kill)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the docent binary")
    parser.add_argument("--collections", type=int, default=50, help="including the default one")
    parser.add_argument("--idle-seconds", type=int, default=20)
    parser.add_argument("--base-port", type=int, default=18_500, help="as for `docent up`")
    arguments = parser.parse_args()

    results = []
    for count in [1, arguments.collections]:
        with tempfile.TemporaryDirectory(prefix="docent-idle-") as directory:
            cluster = ThreeNodeCluster(arguments.binary.resolve(), Path(directory), arguments.base_port)
            try:
                cluster.start()
                measurement = measure(cluster, count, arguments.collections, arguments.idle_seconds)
                results.append(dataclasses.asdict(measurement))
            finally:
                cluster.stop()
    one, many = results
    print(f"\n{'collections':<24}{1:>10}{arguments.collections:>10}{'ratio':>10}")
    for figure in one:
        print(f"{figure:<24}{one[figure]:>10.2f}{many[figure]:>10.2f}{many[figure] / one[figure]:>10.2f}")


if __name__ == "__main__":
    main()
