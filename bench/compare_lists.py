"""Checks that two binaries give the same top 20s with the same scores, and compares their CPU time for a query.

Use it after a change that must not affect any list. It exits with status 1 if a list or a model differs.
There are two parts:

- training: each binary trains every algorithm on the same small shop, with the same keys and seed. The models must
  have the same bytes.
- serving: the old binary trains a hybrid on a feed, and both serve a copy of its files, with and without boosts and
  formulas. That is repeated with clicks, and with variants. They take turns, so that noise affects both alike.

    bench/run compare-lists OLD_BINARY
"""

import argparse
import math
import shutil
import statistics
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import small_feed
from local_cluster import wait_until
from small_shop import END_MS, HYBRID_FLAGS, USER_COUNT, SmallCluster, scored_items

JOBS = {
    "ials": "--algorithm ials --dim 8 --epochs 3",
    "graph": "--algorithm graph",
    "softmax": "--algorithm softmax --dim 8 --epochs 3",
    "sequence": "--algorithm sequence --dim 16 --epochs 3",
    "transitions": "--algorithm transitions",
    "blend": "--algorithm blend --dim 8 --epochs 3",
    "hybrid": f"--algorithm hybrid {HYBRID_FLAGS}",
    "incremental hybrid": f"--algorithm hybrid {HYBRID_FLAGS} --incremental",
}
PATHS = [f"/v1/users/u{user}/recommendations?n=20&at={END_MS}" for user in range(0, USER_COUNT, 5)]
PATHS += [f"/v1/items/i{item}/similar?n=20" for item in range(0, 100, 5)]

FEED_JOB = "--algorithm hybrid --dim 32 --epochs 3 --sequence-budget 0 --replay-points 256"
BOOSTS = {"boost": [{"filter": "price < 20", "factor": 3}, {"filter": "price > 80", "factor": 0.5}]}
FORMULA = {"boost_formula": "sqrt(price)"}
RULES = {"no rules": {}, "boosts": BOOSTS, "formula": FORMULA, "boosts and formula": BOOSTS | FORMULA}
# Served lists do not count as shown to users who send impressions, as these do, so one request cannot change the next.
SUBJECTS: list[dict[str, Any]] = [{"user_id": f"u{user}"} for user in range(80)]
SUBJECTS += [{"user_id": f"unknown{user}"} for user in range(10)]
SUBJECTS += [{"item_ids": [f"i{item}", f"i{item + 100}"]} for item in range(10)]
TURNS = 40
QUERIES_PER_TURN = 5


def report_differences(name: str, requests: list[Any], old_lists: list[Any], new_lists: list[Any]) -> bool:
    """Prints how many lists are identical, and one that is not. Returns true if all are."""
    compared = zip(requests, old_lists, new_lists)
    different = [(request, old, new) for request, old, new in compared if not is_same_list(old, new)]
    print(f"{name}: {len(requests) - len(different)} of {len(requests)} lists are identical", flush=True)
    if different:
        reordered = [(request, old, new) for request, old, new in different if item_ids(old) != item_ids(new)]
        request, old, new = (reordered or different)[0]
        print(f"  {len(reordered)} have other items or another order\n  {request}\n    old: {old}\n    new: {new}")
    return not different


def is_same_list(old: list[Any], new: list[Any]) -> bool:
    """Returns true if the rows differ at most by rounding, which follows the order in which a score is summed."""
    if item_ids(old) != item_ids(new):
        return False
    return all(a[2:] == b[2:] and math.isclose(a[1], b[1], rel_tol=1e-6, abs_tol=1e-5) for a, b in zip(old, new))


def item_ids(rows: list[Any]) -> list[str]:
    return [row[0] for row in rows]


@dataclass
class JobOutput:
    part_hashes: list[str]
    # One for each of `PATHS`.
    lists: list[Any]


def run_jobs(binary: Path) -> dict[str, JobOutput]:
    outputs = {}
    with tempfile.TemporaryDirectory() as directory:
        cluster = SmallCluster(binary, Path(directory))
        with cluster.running():
            cluster.load_shop()
        # A restarted node is ready only once its live counts include all events.
        with cluster.running():
            for name, flags in JOBS.items():
                model = cluster.train(flags)
                query = "&backfill=false&deadline_ms=30000"
                lists = [scored_items(cluster.call("GET", path + query)) for path in PATHS]
                if not all(lists):
                    raise RuntimeError(f"{binary} returned an empty list for {name}")
                outputs[name] = JobOutput([part["hash"] for part in [*model["parts"], model["global"]]], lists)
    return outputs


def compare_training(old_binary: Path, new_binary: Path) -> list[bool]:
    old = run_jobs(old_binary)
    new = run_jobs(new_binary)
    verdicts = []
    for name in JOBS:
        verdicts.append(report_differences(name, PATHS, old[name].lists, new[name].lists))
        has_same_bytes = old[name].part_hashes == new[name].part_hashes
        print(f"  the models have {'the same' if has_same_bytes else 'OTHER'} bytes")
        verdicts.append(has_same_bytes)
    return verdicts


def fetch_lists(cluster: SmallCluster, subjects: list[Any], options: dict[str, Any]) -> list[Any]:
    """Returns the id, score and source of each row, for each subject."""
    lists = []
    for subject in subjects:
        request = {"n": 20, "deadline_ms": 30_000, "exclude_ids": small_feed.unique_exclusion()} | subject | options
        response = cluster.call("POST", "/v1/recommend", request)
        if not response["items"] or response["coverage"]["degraded"]:
            raise RuntimeError(f"{cluster.binary} returned an empty or degraded list for {request}: {response}")
        lists.append([(item["id"], item["score"], item["source"]) for item in response["items"]])
    return lists


def compare_cpu_time(old: SmallCluster, new: SmallCluster, options: dict[str, Any]) -> list[float]:
    """Prints the nodes' CPU time for a query, and returns the ratio of new to old in each turn."""
    costs_us: dict[SmallCluster, list[float]] = {old: [], new: []}
    for turn in range(TURNS):
        first = turn * QUERIES_PER_TURN % len(SUBJECTS)
        for cluster in [old, new] if turn % 2 == 0 else [new, old]:
            [node] = cluster.node_processes
            before = node.cpu_seconds()
            fetch_lists(cluster, SUBJECTS[first : first + QUERIES_PER_TURN], options)
            costs_us[cluster].append((node.cpu_seconds() - before) / QUERIES_PER_TURN * 1e6)
    ratios = [new_cost / old_cost for old_cost, new_cost in zip(costs_us[old], costs_us[new])]
    medians = f"old {statistics.median(costs_us[old]):.0f} µs, new {statistics.median(costs_us[new]):.0f} µs"
    print(f"  CPU time: {medians}, {describe_ratios(ratios)}")
    return ratios


def describe_ratios(ratios: list[float]) -> str:
    lower, median, upper = statistics.quantiles(ratios)
    return f"ratio {median:.3f} (quartiles {lower:.2f} to {upper:.2f})"


class ServingComparison:
    """Compares two binaries on copies of stopped clusters, and collects the results."""

    def __init__(self, new_binary: Path) -> None:
        self.new_binary = new_binary
        self.verdicts: list[bool] = []
        self.cpu_ratios: list[float] = []

    def compare(self, name: str, original: SmallCluster, at_ms: int, has_clicks: bool) -> None:
        with tempfile.TemporaryDirectory() as directory:
            old = copy_cluster(original, original.binary, Path(directory, "old"))
            new = copy_cluster(original, self.new_binary, Path(directory, "new"))
            with old.running(), new.running():
                wait_until("the nodes are idle", lambda: old.is_idle() and new.is_idle())
                for rules_name, rules in RULES.items():
                    options = rules | {"at": at_ms}
                    old_lists = fetch_lists(old, SUBJECTS, options)
                    new_lists = fetch_lists(new, SUBJECTS, options)
                    if has_clicks and not any(source == "trial" for rows in old_lists for _, _, source in rows):
                        raise RuntimeError("no list has a trial, so the click model would not be compared")
                    self.verdicts.append(report_differences(f"{name}, {rules_name}", SUBJECTS, old_lists, new_lists))
                    self.cpu_ratios += compare_cpu_time(old, new, options)


def copy_cluster(original: SmallCluster, binary: Path, directory: Path) -> SmallCluster:
    shutil.copytree(original.directory, directory)
    copy = SmallCluster(binary, directory)
    copy.settings = original.settings
    return copy


def compare_serving(old_binary: Path, new_binary: Path) -> list[bool]:
    comparison = ServingComparison(new_binary)
    now_ms = int(time.time() * 1_000)
    for catalog, schema in ("items", ""), ("variants", 'product_attribute = "product"\n'):
        with tempfile.TemporaryDirectory() as directory:
            cluster = SmallCluster(old_binary, Path(directory))
            cluster.settings["coordinator"]["item_shards"] = 2
            for settings in cluster.settings.values():
                # Segments are allocated in full, and would make the copies slow.
                settings["journal.segment_bytes_max"] = 8 << 20
            with cluster.running():
                cluster.write_file("schema.toml", schema + cluster.run("schema show"))
                cluster.run("schema apply schema.toml")
                small_feed.load_likes(cluster, now_ms)
                cluster.train(FEED_JOB)
            comparison.compare(catalog, cluster, now_ms, has_clicks=False)
            with cluster.running():
                small_feed.show_lists(cluster, now_ms)
            comparison.compare(f"{catalog} with clicks", cluster, now_ms, has_clicks=True)
    print(f"CPU time over all turns: {describe_ratios(comparison.cpu_ratios)}")
    return comparison.verdicts


def main() -> int:
    parts = {"training": compare_training, "serving": compare_serving}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old_binary", type=Path)
    parser.add_argument("new_binary", type=Path)
    parser.add_argument("--only", choices=parts)
    arguments = parser.parse_args()
    verdicts = []
    for name in [arguments.only] if arguments.only else parts:
        verdicts += parts[name](arguments.old_binary, arguments.new_binary)
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
