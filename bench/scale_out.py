"""Measures what more nodes and more item shards do to the cost of training, lists, events and page views. Needs wrk.

The nodes share one machine, so wall times mean nothing. On separate machines the busiest node would saturate first, so
*capacity* is the number of requests that the cluster answers in one CPU-second of that node. Clusters are measured in
turns, and each figure is the median of the rounds after one that warms up.
"""

import argparse
import contextlib
import csv
import hashlib
import json
import math
import random
import statistics
import subprocess
import tempfile
from collections import Counter, defaultdict
from dataclasses import asdict, dataclass, field
from pathlib import Path

from local_cluster import LocalCluster, wait_until

LOAD_SCRIPT = Path(__file__).with_suffix(".lua")
# A busy node batches events, so they get this many connections on each node. Other kinds share a dozen in all.
EVENT_CONNECTIONS_PER_NODE = 16
CONNECTIONS = 12
# Page views come last, because impressions change what a list costs.
KINDS = ["personal", "popular", "event", "page-view"]
LIST_KINDS = ["personal", "popular"]
VARIANTS_PER_PRODUCT = 4
# All lines of the file of ids have this length, so that wrk can seek to one without reading the others.
ID_LINE_BYTES = 32
# Lists are stored in the background.
STORE_TIMEOUT_SECONDS = 30


def generate_data(binary: Path, directory: Path, size: int, has_variants: bool = False) -> None:
    """Writes a catalog with an attribute to filter by, its events, and the ids from which requests are drawn.

    Does nothing if `directory` exists.
    """
    if directory.exists():
        return
    directory.parent.mkdir(parents=True, exist_ok=True)
    # An interrupted run must not leave a directory that the next one would take for complete.
    with tempfile.TemporaryDirectory(dir=directory.parent) as scratch:
        data = Path(scratch, "data")
        counts = [f"--users={size}", f"--items={size}", f"--events={20 * size}"]
        subprocess.run([binary, "generate", *counts, "--format=csv", f"--out={data}"], check=True, capture_output=True)
        rng = random.Random(1)
        items = [json.loads(line) for line in (data / "items.jsonl").read_text().splitlines()]
        for item in items:
            item.setdefault("attributes", {})["bucket"] = rng.randrange(1000)
        if has_variants:
            # Users prefer categories, so products that mixed them would leave the model little to learn.
            for number, item in enumerate(sorted(items, key=lambda item: item["categories"][0])):
                item["attributes"]["product"] = f"p{number // VARIANTS_PER_PRODUCT}"
        (data / "items.jsonl").write_text("".join(json.dumps(item) + "\n" for item in items))
        with open(data / "events.csv") as file:
            last_items = {row["user_id"]: row["item_id"] for row in csv.DictReader(file)}
        pairs = [f"{user} {item}".ljust(ID_LINE_BYTES - 1) + "\n" for user, item in last_items.items()]
        rng.shuffle(pairs)
        (data / "ids").write_text("".join(pairs))
        data.rename(directory)


@dataclass
class TrainingCost:
    total_cpu_seconds: float
    busiest_cpu_seconds: float
    peak_mib: int
    model_digest: str

    def __str__(self) -> str:
        cost = f"{self.total_cpu_seconds:.0f} CPU-s in all, {self.busiest_cpu_seconds:.1f} on the busiest node"
        return f"{cost}, peak {self.peak_mib} MiB, model {self.model_digest}"


@dataclass
class RequestCost:
    """The medians for one kind of request, and the pair of figures of each round."""

    cpu_ms: float
    capacity: float
    rounds: list[tuple[float, float]]


@dataclass
class ClusterResult:
    name: str
    nodes: int
    item_shards: int
    is_other_binary: bool
    training: TrainingCost
    kinds: dict[str, RequestCost] = field(default_factory=dict)
    # The largest node's resident memory after the lists, and before any writes.
    resident_mib: int | None = None


@dataclass
class PageView:
    """A list, and the numbers of events on it that the cluster acknowledged."""

    user_id: str
    list_id: str
    impressions: int
    clicks: int


class MeasuredCluster(LocalCluster):
    def __init__(self, binary: Path, directory: Path, shape: str, data: Path, has_variants: bool = False) -> None:
        node_count, item_shards = map(int, shape.split("x"))
        super().__init__(binary, directory, node_count)
        self.item_shards = item_shards
        self.data = data
        self.has_variants = has_variants
        self.used_user_count = 0
        # A sample of the page views of the latest measurement.
        self.page_views: list[PageView] = []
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

    def largest_node_mib(self, status_field: str) -> int:
        return max(node.memory_bytes(status_field) for node in self.node_processes) >> 20

    def import_and_train(self) -> TrainingCost:
        schema = self.run_cli("schema", "show").replace("[item_attributes]\n", '[item_attributes]\nbucket = "number"\n')
        if self.has_variants:
            schema = 'product_attribute = "product"\n' + schema
        self.run_cli("schema", "apply", str(self.write_file("schema.toml", schema)))
        self.run_cli("import", "items", str(self.data / "items.jsonl"))
        self.run_cli("import", "csv", str(self.data / "events.csv"))
        wait_until("the cluster is idle", self.is_idle)
        before = self.node_seconds()
        self.run_cli("train", "--wait", "--force", "--sequence-budget=0")
        seconds = self.node_seconds_since(before)
        return TrainingCost(sum(seconds), max(seconds), self.largest_node_mib("VmHWM"), self.model_digest())

    def model_digest(self) -> str:
        model = self.call("GET", "/v1/models")["models"][0]
        hashes = sorted(part["hash"] for part in [*model["parts"], model["global"]])
        return hashlib.sha256("".join(hashes).encode()).hexdigest()[:12]

    def measure(self, kind: str, duration_seconds: int) -> tuple[float, float]:
        """Returns the CPU-ms of all nodes for each good response or page view, and the capacity."""
        threads_per_node = math.ceil(CONNECTIONS / self.node_count)
        threads = threads_per_node * self.node_count
        connections = EVENT_CONNECTIONS_PER_NODE * self.node_count if kind == "event" else threads
        command = ["wrk", f"-t{threads}", f"-c{connections}", f"-d{duration_seconds}s", "--timeout=30s"]
        command += [f"--script={LOAD_SCRIPT}", self.url(), "--", kind, str(self.data / "ids")]
        command += [str(self.used_user_count), str(threads)]
        before = self.node_seconds()
        output = subprocess.check_output(command, text=True, env=self.environment())
        seconds = self.node_seconds_since(before)
        report = json.loads(output.split("RESULT")[1])
        self.used_user_count = report["used_user_count"]
        self.page_views = [PageView(*values) for values in report["page_views"]]
        good_by_node = report["good_by_node"]
        good = sum(good_by_node)
        bad = report["bad"]
        if min(good_by_node) == 0:
            raise RuntimeError(f"{kind}: a node gave no good response: {good_by_node}, and {bad} were bad")
        if max(good_by_node) > 2 * min(good_by_node):
            print(f"{kind}: the nodes answered uneven numbers of requests: {good_by_node}", flush=True)
        if kind == "personal" and self.used_user_count > (self.data / "ids").stat().st_size // ID_LINE_BYTES:
            print(f"{kind}: some users were asked twice, so lists may be cached; lower --seconds", flush=True)
        if good <= 100 * bad:
            print(f"{kind}: {bad} of {good + bad} responses failed or were degraded, and count as cost", flush=True)
        return 1000 * sum(seconds) / good, good / max(seconds)

    def is_attributed(self, page_view: PageView) -> bool:
        """Returns true if the user's history has the list, with exactly the events that were acknowledged."""
        history = self.call("GET", f"/v1/users/{page_view.user_id}/recommendations/history?n=100")
        for stored in history["recommendations"]:
            if stored["recommendation_id"] == page_view.list_id:
                counts = Counter(event["type"] for item in stored["items"] for event in item["events"])
                return counts == Counter(impression=page_view.impressions, click=page_view.clicks)
        return False

    def check_page_views(self) -> bool:
        """Prints how many of the sampled page views are stored and attributed, and returns true if all are."""
        with contextlib.suppress(TimeoutError):
            wait_until("lists are stored", lambda: all(map(self.is_attributed, self.page_views)), STORE_TIMEOUT_SECONDS)
        attributed = list(filter(self.is_attributed, self.page_views))
        impressions = sum(page_view.impressions for page_view in attributed)
        clicks = sum(page_view.clicks for page_view in attributed)
        counts = f"{len(attributed)} of {len(self.page_views)} sampled lists"
        print(f"{self.directory.name}: {counts} are stored with their {impressions} impressions and {clicks} clicks")
        return attributed == self.page_views and clicks > 0


def measure_in_turns(
    clusters: dict[str, MeasuredCluster], kind: str, round_count: int, duration_seconds: int
) -> dict[str, RequestCost]:
    # This round opens connections and fills caches. Its feedback also makes the nodes store and rank lists as they
    # do from then on.
    for cluster in clusters.values():
        cluster.measure(kind, duration_seconds)
    rounds_by_name = defaultdict(list)
    for _ in range(round_count):
        for name, cluster in clusters.items():
            rounds_by_name[name].append(cluster.measure(kind, duration_seconds))
    costs = {}
    for name, rounds in rounds_by_name.items():
        cpu_ms, capacity = map(statistics.median, zip(*rounds))
        costs[name] = RequestCost(cpu_ms, capacity, rounds)
    return costs


def print_ratios(result: ClusterResult, base: ClusterResult) -> None:
    print(f"\n{result.name} over {base.name}:")
    for kind, cost in result.kinds.items():
        cpu_ratio = cost.cpu_ms / base.kinds[kind].cpu_ms
        capacity_ratio = cost.capacity / base.kinds[kind].capacity
        print(f"  {kind}: CPU time {cpu_ratio:.2f}, capacity {capacity_ratio:.2f}")
    if result.resident_mib and base.resident_mib:
        print(f"  memory of the largest node: {result.resident_mib / base.resident_mib:.2f}")
    training_ratio = result.training.busiest_cpu_seconds / base.training.busiest_cpu_seconds
    model = "the same" if result.training.model_digest == base.training.model_digest else "different"
    print(f"  training on the busiest node: {training_ratio:.2f}, with {model} model bytes")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--shapes", default="3x4,6x4,12x4,3x32", help="the nodes and item shards of each cluster")
    parser.add_argument("--against", type=Path, help="another binary, which is measured with the first shape")
    parser.add_argument("--size", type=int, default=100_000, help="the number of users, and of items")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=8, help="the length of one measurement")
    parser.add_argument("--variants", action="store_true", help="make the items variants of products")
    parser.add_argument("--kinds", default=",".join(KINDS), help="some of %(default)s; empty for training alone")
    parser.add_argument("--data", type=Path, metavar="DIR", help="keep the generated data here for later runs")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all figures to this file")
    parser.add_argument("--chart", type=Path, metavar="FILE.svg", help="draw capacity by nodes; needs --json")
    arguments = parser.parse_args()
    arguments.kinds = arguments.kinds.split(",") if arguments.kinds else []
    if not set(arguments.kinds) <= set(KINDS):
        parser.error(f"--kinds must be among {','.join(KINDS)}")
    arguments.kinds.sort(key=KINDS.index)
    if arguments.chart and not arguments.json:
        parser.error("--chart needs --json")
    return arguments


def report_results(arguments: argparse.Namespace, results: list[ClusterResult]) -> None:
    first, *others = results
    for result in others:
        if result.is_other_binary:
            print_ratios(first, result)
        else:
            print_ratios(result, first)
    if arguments.json:
        document = {"size": arguments.size, "variants": arguments.variants, "clusters": list(map(asdict, results))}
        arguments.json.write_text(json.dumps(document, indent=2) + "\n")
    if arguments.chart:
        bench_binary = arguments.binary.absolute().with_name("docent-bench")
        subprocess.run([bench_binary, "capacity-chart", arguments.json, arguments.chart], check=True)


def main() -> None:
    arguments = parse_arguments()
    shapes = arguments.shapes.split(",")
    setups = [(shape, arguments.binary, shape) for shape in shapes]
    if arguments.against:
        setups.append((f"other-{shapes[0]}", arguments.against, shapes[0]))

    with tempfile.TemporaryDirectory(prefix="docent-") as directory, contextlib.ExitStack() as stack:
        catalog = "variants" if arguments.variants else "items"
        data = Path(arguments.data or directory, f"{arguments.size}-{catalog}").resolve()
        generate_data(arguments.binary, data, arguments.size, arguments.variants)
        clusters = {}
        results = {}
        for name, binary, shape in setups:
            cluster = clusters[name] = MeasuredCluster(binary, Path(directory, name), shape, data, arguments.variants)
            stack.callback(cluster.kill)
            cluster.start()
            training = cluster.import_and_train()
            print(f"{name} training: {training}", flush=True)
            is_other_binary = name not in shapes
            results[name] = ClusterResult(name, cluster.node_count, cluster.item_shards, is_other_binary, training)

        for kind in arguments.kinds:
            for name, cost in measure_in_turns(clusters, kind, arguments.rounds, arguments.seconds).items():
                results[name].kinds[kind] = cost
                line = f"{name} {kind}: {cost.cpu_ms:.2f} CPU-ms, capacity {cost.capacity:.0f} a second"
                if kind in LIST_KINDS:
                    results[name].resident_mib = clusters[name].largest_node_mib("VmRSS")
                    line += f", largest node {results[name].resident_mib} MiB"
                print(line, flush=True)

        failed_names = []
        if "page-view" in arguments.kinds:
            failed_names = [name for name, cluster in clusters.items() if not cluster.check_page_views()]

    report_results(arguments, list(results.values()))
    if failed_names:
        raise SystemExit(f"impressions or clicks are missing from the stored lists of {', '.join(failed_names)}")


if __name__ == "__main__":
    main()
