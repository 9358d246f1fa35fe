"""Checks that a node stays within its memory budget while it serves lists to many different users.

    bench/run many-users [--users 300000] [--budget-mib 768]

The budget is the node's only setting for memory. The model is trained on the first users, and the others arrive later.
The exit status is 1 if the peak of the node's resident memory exceeds the budget.
"""

import argparse
import contextlib
import json
import random
import re
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

from small_shop import DAY_MS, SmallCluster

ITEM_COUNT = 3_000
EVENTS_PER_USER = 8
TRAINED_USERS = 5_000
USERS_PER_REPORT = 30_000
CLIENT_COUNT = 4


def import_users(cluster: SmallCluster, users: range) -> None:
    generator = random.Random(users.start)
    now_ms = int(time.time() * 1_000)
    lines = ["user_id,item_id,timestamp"]
    for user in users:
        for _ in range(EVENTS_PER_USER):
            item = int(ITEM_COUNT * generator.random() ** 2)
            lines.append(f"u{user},i{item},{now_ms - generator.randrange(28 * DAY_MS)}")
    path = cluster.write_file(f"events-{users.start}.csv", "\n".join(lines))
    cluster.run(f"import csv {path.name}")


def request_lists(cluster: SmallCluster, users: range) -> None:
    # A connection for each request would use up the local ports.
    with contextlib.closing(HTTPConnection(cluster.nodes[0], timeout=60)) as connection:
        for user in users:
            request = {"user_id": f"u{user}", "n": 10, "deadline_ms": 10_000}
            connection.request("POST", "/v1/recommend", json.dumps(request).encode())
            response = connection.getresponse()
            body = json.load(response)
            if response.status != 200 or len(body["items"]) != 10:
                raise RuntimeError(f"user u{user} got no full list: {body}")


def print_memory(cluster: SmallCluster, stage: str) -> None:
    with contextlib.closing(HTTPConnection(cluster.nodes[0], timeout=60)) as connection:
        connection.request("GET", "/metrics")
        metrics = connection.getresponse().read().decode()
    node = cluster.node_processes[0]
    sizes = [("resident", node.memory_bytes("VmRSS")), ("peak", node.memory_bytes("VmHWM"))]
    sizes += [(part, int(size)) for part, size in re.findall(r'memory_used_bytes\{.*part="(\w+)"\} (\d+)', metrics)]
    print(f"MiB after {stage}:", ", ".join(f"{name} {size >> 20}" for name, size in sizes if size >> 20), flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--users", type=int, default=300_000)
    parser.add_argument("--budget-mib", type=int, default=768)
    arguments = parser.parse_args()
    if arguments.users <= TRAINED_USERS:
        parser.error(f"--users must be above {TRAINED_USERS}")

    with tempfile.TemporaryDirectory() as directory:
        cluster = SmallCluster(arguments.binary, Path(directory))
        cluster.settings["node"]["memory_budget_bytes"] = arguments.budget_mib << 20
        with cluster.running(), ThreadPoolExecutor(CLIENT_COUNT) as clients:
            import_users(cluster, range(TRAINED_USERS))
            cluster.train("")
            print_memory(cluster, "training")
            import_users(cluster, range(TRAINED_USERS, arguments.users))
            print_memory(cluster, "the import")
            for first in range(0, arguments.users, USERS_PER_REPORT):
                end = min(first + USERS_PER_REPORT, arguments.users)
                shares = [range(first + client, end, CLIENT_COUNT) for client in range(CLIENT_COUNT)]
                list(clients.map(partial(request_lists, cluster), shares))
                print_memory(cluster, f"{end} lists")
            peak_mib = cluster.node_processes[0].memory_bytes("VmHWM") / (1 << 20)
    print(f"the node peaked at {peak_mib:.0f} MiB, and its budget is {arguments.budget_mib} MiB")
    return 0 if peak_mib <= arguments.budget_mib else 1


if __name__ == "__main__":
    sys.exit(main())
