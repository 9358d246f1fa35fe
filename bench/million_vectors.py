"""Imports many vectors while queries run, kills a node during the job, and restores the result from a backup.

    bench/run million-vectors [--items 1000000] [--dim 256] [--nodes 3] [--no-restore]

It prints the time and the peak memory of each stage, the recall, and the CPU time of a query beside that of the default
model on the same catalog. The exit status is 1 if a target is missed. It needs numpy.

Of three nodes, the killed one stays dead. A single node is restarted. The cost of a search depends on the vectors:
`factors` have topics and unequal lengths, `text` has topics and unit length, and no index helps with `noise`.
"""

import argparse
import base64
import contextlib
import json
import random
import statistics
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from local_cluster import wait_until
from small_feed import recommend, unique_exclusion
from small_shop import DAY_MS, SmallCluster, scored_items

MAX_COST_RATIO = 2
MIN_RECALL = 0.95
TOPIC_COUNT = 500
LIKES_PER_USER = 20
QUERY_COUNT = 100
JOB_TIMEOUT_S = 900


class MeasuredCluster(SmallCluster):
    """One coordinator and some nodes, each of which has a replica of all four item shards."""

    def __init__(self, binary: Path, directory: Path, node_count: int) -> None:
        super().__init__(binary, directory, node_count)
        self.settings["coordinator"]["item_shards"] = 4
        log_filter = "error,openraft=off,docent_algorithms::channels::vectors::retriever=info"
        self.settings["node"]["telemetry.log"] = log_filter

    def largest_mib(self, field: str) -> int:
        return max(member.memory_bytes(field) for member in self.members if member.process) >> 20

    @contextlib.contextmanager
    def stage(self, name: str) -> Iterator[None]:
        """Prints the duration of a block, and the memory of the largest member."""
        for member in self.members:
            if member.process:
                Path(f"/proc/{member.pid}/clear_refs").write_text("5")  # This resets the peak.
        started = time.monotonic()
        yield
        memory = f"peak {self.largest_mib('VmHWM')} MiB, then {self.largest_mib('VmRSS')} MiB"
        print(f"{name}: {time.monotonic() - started:.0f} s, {memory}", flush=True)


def generate_vectors(kind: str, count: int, dim: int) -> np.ndarray:
    """Item n has topic n modulo the number of topics, which explains half of its variance."""
    generator = np.random.default_rng(1)
    vectors = generator.standard_normal((count, dim), np.float32)
    if kind == "noise":
        return vectors
    for topic in range(TOPIC_COUNT):
        members = vectors[topic::TOPIC_COUNT]
        members += generator.standard_normal(dim, np.float32)
        members /= np.linalg.norm(members, axis=1, keepdims=True)
    if kind == "factors":
        vectors *= generator.lognormal(0, 0.5, (count, 1)).astype(np.float32)
    return vectors


def load_catalog(cluster: MeasuredCluster, item_count: int) -> list[list[int]]:
    """Imports the items, and users who like three topics each. Returns the histories."""
    generator = random.Random(1)
    items = [json.dumps({"item_id": f"i{item}", "categories": [f"c{item % 20}"]}) for item in range(item_count)]
    cluster.write_file("items.jsonl", "\n".join(items))
    cluster.run("import items items.jsonl")
    now_ms = int(time.time() * 1_000)
    histories = []
    lines = ["user_id,item_id,timestamp"]
    for user in range(max(QUERY_COUNT, item_count // 200)):
        topics = generator.choices(generator.sample(range(TOPIC_COUNT), 3), k=LIKES_PER_USER)
        ranks = [int((item_count // TOPIC_COUNT) ** generator.random()) - 1 for _ in topics]
        histories.append(sorted({rank * TOPIC_COUNT + topic for rank, topic in zip(ranks, topics, strict=True)}))
        lines += [f"u{user},i{item},{now_ms - generator.randrange(90 * DAY_MS)}" for item in histories[-1]]
    cluster.write_file("events.csv", "\n".join(lines))
    cluster.run("import csv events.csv")
    return histories


def fetch_lists(cluster: MeasuredCluster, **options: Any) -> list[Any]:
    users = range(QUERY_COUNT)
    return [scored_items(recommend(cluster, user, exclude_ids=unique_exclusion(), **options)) for user in users]


def measure_cpu_ms(cluster: MeasuredCluster, name: str, **options: Any) -> float:
    wait_until("the cluster is idle", cluster.is_idle)
    rounds_ms = []
    for _ in range(3):
        before = cluster.cpu_seconds()
        fetch_lists(cluster, **options)
        rounds_ms.append(round((cluster.cpu_seconds() - before) / QUERY_COUNT * 1e3, 2))
    print(f"{name}: {rounds_ms} CPU-ms; only the first round reads the histories", flush=True)
    return statistics.mean(rounds_ms)


@contextlib.contextmanager
def background_queries(cluster: MeasuredCluster, outcomes: Counter[str]) -> Iterator[None]:
    stop = threading.Event()
    latencies_ms = [0.0]

    def run() -> None:
        while not stop.wait(0.05):
            started = time.monotonic()
            try:
                response = recommend(cluster, random.randrange(QUERY_COUNT), exclude_ids=unique_exclusion())
                sources = {item["source"] for item in response["items"]}
                outcomes["personal" if "model" in sources else "backfilled" if sources else "failed"] += 1
            except (OSError, RuntimeError):
                outcomes["failed"] += 1
            latencies_ms.append((time.monotonic() - started) * 1e3)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    print(f"query latency at p50, p99 and p100: {np.percentile(latencies_ms, [50, 99, 100]).round()} ms")


def upload(cluster: MeasuredCluster, vectors: np.ndarray) -> int:
    """Sends the vectors, and returns the id of the job that imports them."""
    started = cluster.call("POST", "/v1/model-uploads", {"kind": "vectors", "dim": vectors.shape[1]})
    path = f"/v1/model-uploads/{started['id']}"
    chunk_rows = min(started["max_chunk_rows"], started["max_chunk_bytes"] // (vectors[0].nbytes + 16))
    firsts = range(0, len(vectors), chunk_rows)
    for index, first in enumerate(firsts):
        rows = vectors[first : first + chunk_rows]
        ids = [f"i{first + offset}" for offset in range(len(rows))]
        data = base64.b64encode(rows.tobytes()).decode()
        cluster.call("POST", f"{path}/chunks", {"index": index, "ids": ids, "data": data})
    settings = {"activate": False, "search": "approximate"}
    return cluster.call("POST", f"{path}:import", {"chunks": len(firsts), "settings": settings})["id"]


def wait_for_state(fetch_record: Callable[[], Any], states: set[str]) -> Any:
    deadline = time.monotonic() + JOB_TIMEOUT_S
    while (record := fetch_record())["state"] not in states:
        if record["state"] == "failed" or time.monotonic() > deadline:
            raise RuntimeError(f"expected one of {states}: {record}")
        time.sleep(0.1)
    return record


def newest_model(cluster: MeasuredCluster) -> Any:
    return max(cluster.call("GET", "/v1/models")["models"], key=lambda model: model["version"])


def served_version(cluster: MeasuredCluster) -> int | None:
    with contextlib.suppress(OSError, RuntimeError):
        return (recommend(cluster, 0).get("model") or {}).get("version")
    return None


def import_with_a_kill(cluster: MeasuredCluster, vectors: np.ndarray) -> bool:
    """Makes the vectors live. Returns true if every query was answered while a node was there to answer it."""
    outcomes: Counter[str] = Counter()
    with background_queries(cluster, outcomes), cluster.stage("upload"):
        fetch_job = partial(cluster.call, "GET", f"/v1/jobs/{upload(cluster, vectors)}")
    wait_for_state(fetch_job, {"running"})
    time.sleep(len(vectors) / 300_000)
    victim = cluster.node_processes[-1]
    victim.kill()
    if cluster.node_count == 1:
        victim.start()
        wait_until("the node serves again", lambda: cluster.is_ready() and served_version(cluster))
    with background_queries(cluster, outcomes):
        with cluster.stage("job after the kill"):
            version = wait_for_state(fetch_job, {"succeeded"})["version"]
        with cluster.stage("staging"):
            wait_for_state(partial(newest_model, cluster), {"staged"})
            cluster.run(f"models activate {version} --force")
            wait_until("the vectors are served", lambda: served_version(cluster) == version)
    print(f"queries during the import: {dict(outcomes)}")
    return not outcomes["failed"]


def measure_recall(vectors: np.ndarray, histories: list[list[int]], lists: list[Any]) -> float:
    """Compares the served lists with those of numpy, which also derives the users' vectors by itself."""
    mean = vectors.mean(axis=0, dtype=np.float64)
    covariance = vectors.T @ vectors / len(vectors) - np.outer(mean, mean)
    matrix = covariance / covariance.diagonal().mean() + np.eye(len(mean))
    users = np.linalg.solve(matrix, np.array([vectors[history].mean(axis=0) - mean for history in histories]).T)
    recalls = []
    for scores, history, served in zip(users.T.astype(np.float32) @ vectors.T, histories, lists, strict=True):
        scores[history] = -np.inf
        best = {f"i{item}" for item in np.argpartition(-scores, 20)[:20]}
        recalls.append(sum(item in best for item, _ in served) / 20)
    return statistics.mean(recalls)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--items", type=int, default=1_000_000)
    parser.add_argument("--dim", type=int, default=256)
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1)
    parser.add_argument("--vectors", choices=["factors", "text", "noise"], default="factors")
    parser.add_argument("--no-restore", action="store_true")
    arguments = parser.parse_args()
    vectors = generate_vectors(arguments.vectors, arguments.items, arguments.dim)
    with tempfile.TemporaryDirectory() as directory:
        cluster = MeasuredCluster(arguments.binary, Path(directory, "original"), arguments.nodes)
        with cluster.running():
            with cluster.stage("catalog and default model"):
                histories = load_catalog(cluster, arguments.items)
                cluster.train("--sequence-budget 0 --replay-points 256")
            default_ms = measure_cpu_ms(cluster, "a default query")
            is_met = import_with_a_kill(cluster, vectors)
            ratio = measure_cpu_ms(cluster, "a query to the vectors") / default_ms
            measure_cpu_ms(cluster, "the same within 5 % of the items", filter='category == "c1"')
            lists = fetch_lists(cluster)
            recall = measure_recall(vectors, histories[:QUERY_COUNT], lists)
            print(f"a query costs {ratio:.2f} default queries, with a Recall@20 of {recall:.3f}", flush=True)
            is_met &= ratio <= MAX_COST_RATIO and recall >= MIN_RECALL
            if arguments.no_restore:
                return 0 if is_met else 1
            with cluster.stage("backup"):
                cluster.run("backup create ../backups --name vectors")
        restored = MeasuredCluster(arguments.binary, Path(directory, "restored"), 1)
        with restored.running():
            with restored.stage("restore"):
                restored.run("backup restore ../backups/vectors")
            is_equal = fetch_lists(restored) == lists
            print(f"the restored lists are {'equal' if is_equal else 'different'}")
    return 0 if is_met and is_equal else 1


if __name__ == "__main__":
    sys.exit(main())
