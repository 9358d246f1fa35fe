"""Compares the CPU time that a node of each of two binaries needs for a query and for an imported event.

The two take short turns, so that a noisy machine affects both alike. The catalog is small, which makes the result most
sensitive to the path around the model. `make bench-scale` measures large catalogs.

With --feed, the catalog has thousands of items and recent events, and queries are compared twice: with likes alone, and
once the node also knows what was shown and clicked. Storing those events is not counted, but storing lists is. A last
comparison leaves that out too.

    python3 -B bench/compare_cost.py [--feed] path/to/old/docent path/to/new/docent
"""

import argparse
import contextlib
import statistics
import tempfile
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import small_feed
from small_shop import END_MS, HYBRID_FLAGS, USER_COUNT, SmallCluster, wait_until

ROUNDS = 20
EVENTS_PER_ROUND = 20_000
FEED_QUERIES_PER_ROUND = 100
MAX_IDLE_CORES = 0.05


def node_cpu_seconds(cluster: SmallCluster) -> float:
    # This is the id that clock_getcpuclockid(3) returns on Linux, which Python does not wrap.
    clock_id = (~cluster.process_ids["node"] << 3) | 2
    return time.clock_gettime(clock_id)


def unique_exclusion() -> list[str]:
    """Returns an exclusion that changes no list, but keeps a node from reusing an earlier search."""
    return [uuid.uuid4().hex]


def send_queries(cluster: SmallCluster, _round_number: int) -> int:
    for user in range(USER_COUNT):
        small_feed.recommend(cluster, user, exclude_ids=unique_exclusion())
    return USER_COUNT


def send_feed_queries(cluster: SmallCluster, round_number: int) -> int:
    first = round_number * FEED_QUERIES_PER_ROUND
    for number in range(first, first + FEED_QUERIES_PER_ROUND):
        small_feed.recommend(cluster, number % small_feed.ACTIVE_USER_COUNT, exclude_ids=unique_exclusion())
    return FEED_QUERIES_PER_ROUND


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


def start_cluster(binary: Path, stack: contextlib.ExitStack) -> SmallCluster:
    cluster = SmallCluster(binary, Path(stack.enter_context(tempfile.TemporaryDirectory())))
    # By default training gets only an idle processor, which a busy machine never has.
    cluster.settings["node"]["train.niceness"] = 0
    stack.enter_context(cluster.running())
    return cluster


def compare_on_shop(old: SmallCluster, new: SmallCluster) -> None:
    for cluster in old, new:
        cluster.load_shop()
        cluster.train(f"--algorithm hybrid {HYBRID_FLAGS}")
    compare("query", send_queries, old, new)
    compare("imported event", import_events, old, new)


def are_idle(clusters: list[SmallCluster]) -> bool:
    sample_seconds = 3
    before = sum(map(node_cpu_seconds, clusters))
    time.sleep(sample_seconds)
    return sum(map(node_cpu_seconds, clusters)) - before < MAX_IDLE_CORES * sample_seconds * len(clusters)


def compare_on_feed(old: SmallCluster, new: SmallCluster) -> None:
    now_ms = int(time.time() * 1_000)
    for name, load in ("without exposure", small_feed.load_and_train), ("with exposure", small_feed.show_lists):
        with ThreadPoolExecutor() as pool:
            for future in [pool.submit(load, cluster, now_ms) for cluster in (old, new)]:
                future.result()
        wait_until("the events are counted", lambda: are_idle([old, new]))

        # Lists are stored and counted after their responses, so some of that work falls outside a cluster's turns.
        before = {cluster: node_cpu_seconds(cluster) for cluster in (old, new)}
        compare(f"query {name}", send_feed_queries, old, new)
        wait_until("the lists are counted", lambda: are_idle([old, new]))
        ratio = (node_cpu_seconds(new) - before[new]) / (node_cpu_seconds(old) - before[old])
        print(f"  including the time between and after the turns: ratio {ratio:.2f}")
        print(f"  uses click rates: old {small_feed.uses_click_rates(old)}, new {small_feed.uses_click_rates(new)}")

    # The lists of users who refuse collection are not stored. The other users keep the click rates known.
    for cluster in old, new:
        for user in range(FEED_QUERIES_PER_ROUND):
            cluster.call("PUT", f"/v1/users/u{user}/consent", {"collect": False, "train": True, "recommend": True})
    wait_until("the counts have followed", lambda: are_idle([old, new]))
    compare("query with exposure, not stored", lambda cluster, _: send_feed_queries(cluster, 0), old, new)
    print(f"  uses click rates: new {small_feed.uses_click_rates(new)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old_binary", type=Path)
    parser.add_argument("new_binary", type=Path)
    parser.add_argument("--feed", action="store_true", help="compare queries without and with exposure")
    arguments = parser.parse_args()
    with contextlib.ExitStack() as stack:
        old = start_cluster(arguments.old_binary, stack)
        new = start_cluster(arguments.new_binary, stack)
        if arguments.feed:
            compare_on_feed(old, new)
        else:
            compare_on_shop(old, new)


if __name__ == "__main__":
    main()
