"""Compares a cluster that has one small trained collection with one that has many.

For each, it starts three nodes and a coordinator, and measures the idle CPU time and memory of all
members. It then freezes, and later kills, the node that leads the default collection's users, and measures the time
until every collection has taken a write. Both clusters get the same number of writes, so that the client's own work does
not count as failover. A collection has one user shard and one item shard.

    bench/run idle-collections --collections 50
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
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from local_cluster import LocalCluster

MIB = 1 << 20
NODES = range(3)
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
        except (OSError, RuntimeError) as error:
            last_error = error
        time.sleep(0.05)
    raise SystemExit(f"timed out after {timeout_s} s; the last error was {last_error}")


def is_stored(response: Any) -> bool:
    return response["results"][0]["outcome"] == "accepted"


class ThreeNodeCluster(LocalCluster):
    def __init__(self, binary: Path, directory: Path) -> None:
        super().__init__(binary, directory, len(NODES))
        self.settings["coordinator"] |= {"user_shards": 1, "item_shards": 1}

    def memory_mib(self, field: str) -> float:
        return sum(member.memory_bytes(field) for member in self.members) / MIB

    def load_and_train(self, collection: str) -> None:
        """Writes 1,000 events of 100 users on 50 items, and waits for a job that trains the default model."""
        generator = random.Random(collection)
        pairs = [(user, item) for user in range(100) for item in generator.sample(range(50), 10)]
        events = [{"user_id": f"u{user}", "item_id": f"i{item}"} for user, item in pairs]
        self.call("POST", f"/v1/events?collection={collection}", {"events": events})
        self.run_cli("train", "--wait", "--force", "--collection", collection)

    def write_event(self, collection: str, node: int) -> None:
        retry_until(lambda: is_stored(self.call("POST", f"/v1/events?collection={collection}", EVENT_BODY, node)), 120)

    def write_events(self, collections: list[str], node: int) -> None:
        """Sends one event for each entry before it reads any response, and then repeats those that have failed."""
        connections = [http.client.HTTPConnection(self.nodes[node]) for _ in collections]
        for collection, connection in zip(collections, connections):
            connection.request("POST", "/v1/events", json.dumps(EVENT_BODY), {"docent-collection": collection})
        for collection, connection in zip(collections, connections):
            response = connection.getresponse()
            if response.status != 200 or not is_stored(json.load(response)):
                self.write_event(collection, node)
            connection.close()

    def measure_failover(self, collections: list[str], fault: signal.Signals) -> float:
        leader = self.call("GET", "/v1/cluster")["shards"][0]["leader"]
        victim = next(node for node in NODES if self.call("GET", "/v1/cluster", node=node)["node"] == leader)
        survivor = next(node for node in NODES if node != victim)
        process = self.node_processes[victim]
        started_at = time.monotonic()
        os.kill(process.pid, fault)
        try:
            self.write_events(collections, survivor)
            return time.monotonic() - started_at
        finally:
            if fault == signal.SIGSTOP:
                os.kill(process.pid, signal.SIGCONT)
            else:
                process.stop()


def measure(cluster: ThreeNodeCluster, collection_count: int, write_count: int, idle_seconds: int) -> Measurement:
    collections = ["default"] + [f"shop-{number}" for number in range(1, collection_count)]
    durations = []
    for collection in collections[1:]:
        started_at = time.monotonic()
        cluster.call("POST", "/v1/collections", {"name": collection})
        cluster.write_event(collection, node=0)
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
    arguments = parser.parse_args()

    results = []
    for count in [1, arguments.collections]:
        with tempfile.TemporaryDirectory(prefix="docent-idle-") as directory:
            cluster = ThreeNodeCluster(arguments.binary, Path(directory))
            with cluster.running():
                measurement = measure(cluster, count, arguments.collections, arguments.idle_seconds)
                results.append(dataclasses.asdict(measurement))
    one, many = results
    print(f"\n{'collections':<24}{1:>10}{arguments.collections:>10}{'ratio':>10}")
    for figure in one:
        print(f"{figure:<24}{one[figure]:>10.2f}{many[figure]:>10.2f}{many[figure] / one[figure]:>10.2f}")


if __name__ == "__main__":
    main()
