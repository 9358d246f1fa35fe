"""Measures what more nodes and more item shards do to the cost of training, lists, events and page views. Needs wrk.

The nodes share one machine, so wall times mean nothing. On separate machines the busiest node would saturate first, so
*capacity* is the number of requests that the cluster answers in one CPU-second of that node. Clusters are measured in
turns, and each figure is the median of the rounds.
"""

import argparse
import contextlib
import csv
import hashlib
import json
import random
import statistics
import subprocess
import tempfile
from collections import defaultdict
from pathlib import Path

from local_cluster import LocalCluster, wait_until

LOAD_SCRIPT = Path(__file__).with_suffix(".lua")
# A busy node batches events, so they get this many connections on each node. Other kinds share a dozen in all.
EVENT_CONNECTIONS_PER_NODE = 16
CONNECTIONS = 12
# Page views come last, because impressions change what a list costs.
KINDS = ["personal", "popular", "event", "page-view"]


def generate_data(binary: Path, directory: Path, size: int) -> None:
    """Writes a catalog with an attribute to filter by, its events, and the ids from which requests are drawn."""
    counts = [f"--users={size}", f"--items={size}", f"--events={20 * size}"]
    subprocess.run([binary, "generate", *counts, "--format=csv", f"--out={directory}"], check=True, capture_output=True)
    rng = random.Random(1)
    items = [json.loads(line) for line in (directory / "items.jsonl").read_text().splitlines()]
    for item in items:
        item.setdefault("attributes", {})["bucket"] = rng.randrange(1000)
    (directory / "items.jsonl").write_text("".join(json.dumps(item) + "\n" for item in items))
    with open(directory / "events.csv") as file:
        last_items = {row["user_id"]: row["item_id"] for row in csv.DictReader(file)}
    pairs = [f"{user} {item}\n" for user, item in last_items.items()]
    rng.shuffle(pairs)
    (directory / "ids").write_text("".join(pairs))


class MeasuredCluster(LocalCluster):
    def __init__(self, binary: Path, directory: Path, shape: str, data: Path) -> None:
        node_count, item_shards = map(int, shape.split("x"))
        super().__init__(binary, directory, node_count)
        self.data = data
        self.used_user_count = 0
        self.settings["coordinator"] = {
            "user_shards": min(64, max(8, 2 * node_count)),
            "item_shards": item_shards,
            "placement_key": "0123456789abcdef" * 2,
        }
        # Waiting for a shared core would trigger hedged reads, which separate machines would not send.
        self.settings["node"] = {"gateway.hedge_after_ms": 5000, "gateway.force_hedge_after_ms": 10000}

    def node_seconds(self) -> list[float]:
        return [node.cpu_seconds() for node in self.node_processes]

    def node_seconds_since(self, before: list[float]) -> list[float]:
        return [now - then for now, then in zip(self.node_seconds(), before)]

    def import_and_train(self) -> str:
        schema = self.run_cli("schema", "show").replace("[item_attributes]\n", '[item_attributes]\nbucket = "number"\n')
        self.run_cli("schema", "apply", str(self.write_file("schema.toml", schema)))
        self.run_cli("import", "items", str(self.data / "items.jsonl"))
        self.run_cli("import", "csv", str(self.data / "events.csv"))
        wait_until("the cluster is idle", self.is_idle)
        before = self.node_seconds()
        self.run_cli("train", "--wait", "--force", "--sequence-budget=0")
        seconds = self.node_seconds_since(before)
        peak_mib = max(node.memory_bytes("VmHWM") for node in self.node_processes) >> 20
        cost = f"{sum(seconds):.0f} CPU-s in all, {max(seconds):.1f} on the busiest node, peak {peak_mib} MiB"
        return f"{cost}, model {self.model_digest()}"

    def model_digest(self) -> str:
        model = self.call("GET", "/v1/models")["models"][0]
        hashes = sorted(part["hash"] for part in [*model["parts"], model["global"]])
        return hashlib.sha256("".join(hashes).encode()).hexdigest()[:12]

    def measure(self, kind: str, duration_seconds: int) -> tuple[float, float]:
        """Returns the CPU-ms of all nodes for each good response or page view, and the capacity."""
        threads = max(CONNECTIONS, self.node_count)
        connections = EVENT_CONNECTIONS_PER_NODE * self.node_count if kind == "event" else threads
        command = ["wrk", f"-t{threads}", f"-c{connections}", f"-d{duration_seconds}s", "--timeout=30s"]
        command += [f"--script={LOAD_SCRIPT}", self.url(), "--", kind, str(self.data / "ids")]
        command += [str(self.used_user_count), str(threads)]
        before = self.node_seconds()
        output = subprocess.check_output(command, text=True, env=self.environment())
        seconds = self.node_seconds_since(before)
        good, bad, self.used_user_count = map(int, output.split("RESULT")[1].split())
        if good <= 100 * bad:
            print(f"{kind}: {bad} of {good + bad} responses failed or were degraded, and count as cost", flush=True)
        return 1000 * sum(seconds) / good, good / max(seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--shapes", default="3x4,6x4,12x4,3x32", help="the nodes and item shards of each cluster")
    parser.add_argument("--against", type=Path, help="another binary, which is measured with the first shape")
    parser.add_argument("--size", type=int, default=100_000, help="the number of users, and of items")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=8, help="the length of one measurement")
    arguments = parser.parse_args()
    shapes = arguments.shapes.split(",")
    variants = [(shape, arguments.binary, shape) for shape in shapes]
    if arguments.against:
        variants.append((f"other-{shapes[0]}", arguments.against, shapes[0]))

    with tempfile.TemporaryDirectory(prefix="docent-") as directory, contextlib.ExitStack() as stack:
        data = Path(directory, "data")
        generate_data(arguments.binary, data, arguments.size)
        clusters = {}
        for name, binary, shape in variants:
            cluster = clusters[name] = MeasuredCluster(binary, Path(directory, name), shape, data)
            stack.callback(cluster.kill)
            cluster.start()
            print(f"{name} training: {cluster.import_and_train()}", flush=True)

        for kind in KINDS:
            results = defaultdict(list)
            for _ in range(arguments.rounds):
                for name, cluster in clusters.items():
                    results[name].append(cluster.measure(kind, arguments.seconds))
            for name, rounds in results.items():
                cost_ms, capacity = map(statistics.median, zip(*rounds))
                print(f"{name} {kind}: {cost_ms:.2f} CPU-ms, capacity {capacity:.0f} a second", flush=True)


if __name__ == "__main__":
    main()
