"""Compares sending a frame of events with `docent import` of the same events from a CSV file.

The methods take turns, and each run gets a new cluster. The table has medians with their ranges. CPU time is that of
the sender plus that of all members, and depends less than the elapsed time on what else the machine is doing.
"""

import argparse
import resource
import statistics
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import numpy
import pandas
import polars
from local_cluster import BINARY, LocalCluster, start_cluster

from docent_client import Client

IMPORT = "docent import"


@dataclass(frozen=True)
class Measurement:
    elapsed_s: float
    sender_cpu_s: float
    total_cpu_s: float


def generate_events(count: int) -> pandas.DataFrame:
    """Returns events in the order of their times, without event ids, with a long tail of items."""
    generator = numpy.random.default_rng(1)
    first_ms = 1_700_000_000_000
    return pandas.DataFrame(
        {
            "user_id": generator.integers(count // 20 + 1, size=count),
            "item_id": [f"sku-{number}" for number in (generator.random(count) ** 3 * 20_000).astype(int)],
            "type": generator.choice(["view", "cart", "purchase"], size=count, p=[0.85, 0.1, 0.05]),
            "value": generator.integers(100, 10_000, size=count) / 100,
            "timestamp": pandas.to_datetime(first_ms + numpy.arange(count) * 1_000, unit="ms", utc=True),
        }
    )


def sender_cpu_s() -> float:
    """Returns the CPU time of this process and of its children that have ended."""
    usages = [resource.getrusage(resource.RUSAGE_SELF), resource.getrusage(resource.RUSAGE_CHILDREN)]
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


def measure(send: Callable[[LocalCluster], None], node_count: int) -> Measurement:
    with start_cluster(node_count) as cluster:
        members_before_s = cluster.cpu_seconds()
        sender_before_s = sender_cpu_s()
        started = time.perf_counter()
        send(cluster)
        elapsed_s = time.perf_counter() - started
        sender_s = sender_cpu_s() - sender_before_s
        return Measurement(elapsed_s, sender_s, sender_s + cluster.cpu_seconds() - members_before_s)


def import_file(cluster: LocalCluster, path: Path) -> None:
    cluster.run_cli("import", "csv", str(path))


def send_frame(cluster: LocalCluster, frame: pandas.DataFrame | polars.DataFrame) -> None:
    with Client(cluster.nodes) as docent:
        report = docent.send_events(frame)
    if report.accepted + report.duplicate != len(frame):
        raise RuntimeError(f"not all events were stored: {report}")


def summarize(values: list[float]) -> str:
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def print_table(results: dict[str, list[Measurement]]) -> None:
    print("| method | seconds | ratio to the import | sender's CPU seconds | all CPU seconds | ratio to the import |")
    print("|---|---|---|---|---|---|")
    for name, runs in results.items():
        pairs = list(zip(runs, results[IMPORT], strict=True))
        columns = [
            [run.elapsed_s for run in runs],
            [run.elapsed_s / baseline.elapsed_s for run, baseline in pairs],
            [run.sender_cpu_s for run in runs],
            [run.total_cpu_s for run in runs],
            [run.total_cpu_s / baseline.total_cpu_s for run, baseline in pairs],
        ]
        print(f"| {name} | {' | '.join(map(summarize, columns))} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--events", type=int, default=1_000_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()

    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "events.csv")
        pandas_frame = generate_events(arguments.events)
        pandas_frame.to_csv(path, index=False)
        polars_frame = polars.read_csv(path, try_parse_dates=True)
        methods: dict[str, Callable[[LocalCluster], None]] = {
            IMPORT: lambda cluster: import_file(cluster, path),
            "pandas": lambda cluster: send_frame(cluster, pandas_frame),
            "polars": lambda cluster: send_frame(cluster, polars_frame),
        }
        results: dict[str, list[Measurement]] = {name: [] for name in methods}
        for _ in range(arguments.rounds):
            for name, send in methods.items():
                results[name].append(measure(send, arguments.nodes))

    print(f"{arguments.events:,} events; nodes: {arguments.nodes}; rounds: {arguments.rounds}; binary: {BINARY}\n")
    print_table(results)


if __name__ == "__main__":
    main()
