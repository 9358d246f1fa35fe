"""Compares the CPU time that a node of each of two binaries needs for a query and for an imported event.

The two take short turns, so that a noisy machine affects both alike. The catalog is small, which makes the result most
sensitive to the path around the model. `make bench-scale` measures large catalogs.

    python3 -B bench/compare_cost.py path/to/old/docent path/to/new/docent
"""

import argparse
import contextlib
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from small_shop import END_MS, HYBRID_FLAGS, USER_COUNT, SmallCluster

ROUNDS = 20
EVENTS_PER_ROUND = 20_000


def node_cpu_seconds(cluster: SmallCluster) -> float:
    # This is the id that clock_getcpuclockid(3) returns on Linux, which Python does not wrap.
    clock_id = (~cluster.process_ids["node"] << 3) | 2
    return time.clock_gettime(clock_id)


def send_queries(cluster: SmallCluster, _round_number: int) -> int:
    for user in range(USER_COUNT):
        cluster.call("GET", f"/v1/users/u{user}/recommendations?n=20&deadline_ms=30000")
    return USER_COUNT


def import_events(cluster: SmallCluster, round_number: int) -> int:
    lines = [f"r{round_number}-{n // 20},i{n * 7 % 100},{END_MS - n}\n" for n in range(EVENTS_PER_ROUND)]
    cluster.write_file("events.csv", "user_id,item_id,timestamp\n" + "".join(lines))
    cluster.run("import csv events.csv")
    return EVENTS_PER_ROUND


def compare(name: str, work: Callable[[SmallCluster, int], int], old: SmallCluster, new: SmallCluster) -> None:
    """Runs `work`, which returns its number of operations, on both clusters in turns, and prints their costs."""
    costs_us: dict[SmallCluster, list[float]] = {old: [], new: []}
    for round_number in range(ROUNDS):
        for cluster in [old, new] if round_number % 2 == 0 else [new, old]:
            before = node_cpu_seconds(cluster)
            count = work(cluster, round_number)
            costs_us[cluster].append((node_cpu_seconds(cluster) - before) / count * 1e6)
    ratios = [new_cost / old_cost for old_cost, new_cost in zip(costs_us[old], costs_us[new])]
    lower, median, upper = statistics.quantiles(ratios)
    medians = f"old {statistics.median(costs_us[old]):.1f} µs, new {statistics.median(costs_us[new]):.1f} µs"
    print(f"{name}: {medians}; ratio {median:.2f} (quartiles {lower:.2f} to {upper:.2f})")


def start_trained_cluster(binary: Path, stack: contextlib.ExitStack) -> SmallCluster:
    cluster = SmallCluster(binary, Path(stack.enter_context(tempfile.TemporaryDirectory())))
    stack.enter_context(cluster.running())
    cluster.load_shop()
    cluster.train(f"--algorithm hybrid {HYBRID_FLAGS}")
    return cluster


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old_binary", type=Path)
    parser.add_argument("new_binary", type=Path)
    arguments = parser.parse_args()
    with contextlib.ExitStack() as stack:
        old = start_trained_cluster(arguments.old_binary, stack)
        new = start_trained_cluster(arguments.new_binary, stack)
        compare("query", send_queries, old, new)
        compare("imported event", import_events, old, new)


if __name__ == "__main__":
    main()
