"""Measures the disk space and memory that one replica needs for each item, user and event.

Starts one node, and imports generated items, users and two halves of the events, in that order. After
each step it purges, takes a backup and restarts the node. The growth since the previous step, divided by the number of
records, is the cost of a record. No model is trained: `docent-bench scale` measures that.
docs/reference/measurements.md has results.

    bench/run footprint
"""

import argparse
import contextlib
import csv
import dataclasses
import itertools
import os
import random
import string
import tempfile
import time
import uuid
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from local_cluster import LocalCluster

MIB = 1 << 20
SECONDS_PER_YEAR = 365 * 86_400
# The time in which a restarted node has counted its events and become idle.
SETTLE_SECONDS = 10


@dataclasses.dataclass
class Footprint:
    """The sizes of a node at one point of the run, in bytes."""

    disk_after_import: int
    disk_peak_during_purge: int
    disk_after_purge: int
    store: int
    snapshots: int
    backup: int
    memory_after_import: int
    memory_after_restart: int


class ShopGenerator:
    """Generates the rows of a shop's CSV files. User and event ids are UUIDs, which do not compress."""

    def __init__(self, item_count: int, user_count: int) -> None:
        self.random = random.Random(1)
        self.item_ids = [f"sku-{number:08}" for number in range(item_count)]
        self.user_ids = [self.new_uuid() for _ in range(user_count)]
        self.words = ["".join(self.random.choices(string.ascii_lowercase, k=7)) for _ in range(20_000)]

    def new_uuid(self) -> str:
        return str(uuid.UUID(int=self.random.getrandbits(128)))

    def text(self, word_count: int) -> str:
        return " ".join(self.random.choices(self.words, k=word_count))

    def items(self) -> Iterator[list[object]]:
        yield ["item_id", "title", "description", "categories", "brand", "price", "in_stock"]
        for item_id in self.item_ids:
            categories = "|".join(self.random.choices(self.words[:200], k=2))
            brand = self.random.choice(self.words[:1_000])
            yield [item_id, self.text(5), self.text(40), categories, brand, self.random.randrange(1, 500), "true"]

    def users(self) -> Iterator[list[object]]:
        yield ["user_id", "country", "segment", "age"]
        for user_id in self.user_ids:
            country = self.random.choice(["de", "fr", "gb", "us"])
            yield [user_id, country, self.random.choice(self.words[:10]), self.random.randrange(18, 80)]

    def events(self, count: int) -> Iterator[list[object]]:
        yield ["event_id", "user_id", "item_id", "type", "timestamp"]
        now = int(time.time())
        for _ in range(count):
            user_id = self.random.choice(self.user_ids)
            item_id = self.random.choice(self.item_ids)
            yield [self.new_uuid(), user_id, item_id, "view", now - self.random.randrange(SECONDS_PER_YEAR)]


def disk_usage(path: Path) -> int:
    """Returns the bytes that the files under `path` occupy. The node may delete files meanwhile."""
    total = 0
    for folder, _, names in os.walk(path):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.stat(os.path.join(folder, name)).st_blocks * 512
    return total


class MeasuredCluster(LocalCluster):
    """One node and one coordinator with default settings."""

    @property
    def node_dir(self) -> Path:
        return self.directory / "node-1"

    def node_memory(self) -> int:
        """Returns the node's resident memory in bytes, without the pages of its binary and other files."""
        return self.node_processes[0].memory_bytes("RssAnon")

    def import_rows(self, kind: str, rows: Iterable[list[object]]) -> int:
        """Runs `docent import KIND` on the rows, and returns the size of their CSV file in bytes."""
        path = self.directory / "rows.csv"
        with open(path, "w", newline="") as file:
            csv.writer(file).writerows(rows)
        self.run_cli("import", kind, str(path))
        return path.stat().st_size

    def purge(self) -> int:
        """Runs a purge, and returns the most disk space that the node used meanwhile."""
        # A node whose shards have only accepted events skips the copy of its store, so something has to be erased.
        self.run_cli("users", "erase", "nobody")
        peak = 0
        with ThreadPoolExecutor() as pool:
            purge = pool.submit(self.run_cli, "purge", "--wait")
            while not purge.done():
                peak = max(peak, disk_usage(self.node_dir))
                time.sleep(0.05)
            purge.result()
        return peak

    def measure(self, backup_name: str) -> Footprint:
        disk_after_import = disk_usage(self.node_dir)
        memory_after_import = self.node_memory()
        disk_peak_during_purge = self.purge()
        self.run_cli("backup", "create", "backups", "--name", backup_name)
        self.stop()
        self.start()
        time.sleep(SETTLE_SECONDS)
        return Footprint(
            disk_after_import=disk_after_import,
            disk_peak_during_purge=disk_peak_during_purge,
            disk_after_purge=disk_usage(self.node_dir),
            store=sum(disk_usage(path) for path in self.node_dir.glob("state*")),
            snapshots=disk_usage(self.node_dir / "snapshots"),
            backup=disk_usage(self.directory / "backups" / backup_name),
            memory_after_import=memory_after_import,
            memory_after_restart=self.node_memory(),
        )


@dataclasses.dataclass
class Step:
    """One import, and the node's sizes after it."""

    name: str
    record_count: int
    csv_bytes: int
    footprint: Footprint


def print_report(steps: list[Step]) -> None:
    figures = [field.name for field in dataclasses.fields(Footprint)]
    print(f"\n{'MiB in total':<24}" + "".join(f"{step.name:>12}" for step in steps))
    for figure in figures:
        print(f"{figure:<24}" + "".join(f"{getattr(step.footprint, figure) / MIB:>12.1f}" for step in steps))

    print(f"\n{'bytes per added record':<36}" + "".join(f"{step.name:>12}" for step in steps[1:]))
    line_lengths = [step.csv_bytes / step.record_count for step in steps[1:]]
    print(f"{'line of the CSV file':<36}" + "".join(f"{length:>12.0f}" for length in line_lengths))
    for figure in ["disk_after_purge", "store", "snapshots", "backup", "memory_after_restart"]:
        line = f"{figure:<36}"
        for previous, step in itertools.pairwise(steps):
            growth = getattr(step.footprint, figure) - getattr(previous.footprint, figure)
            line += f"{growth / step.record_count:>12.0f}"
        print(line)


def record_count_argument(text: str) -> int:
    if int(text) < 2:
        raise argparse.ArgumentTypeError("must be at least 2")
    return int(text)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the docent binary")
    parser.add_argument("--items", type=record_count_argument, default=200_000)
    parser.add_argument("--users", type=record_count_argument, default=200_000)
    parser.add_argument("--events", type=record_count_argument, default=2_000_000)
    arguments = parser.parse_args()

    shop = ShopGenerator(arguments.items, arguments.users)
    half = arguments.events // 2
    imports = [
        ("items", "items", arguments.items, shop.items()),
        ("users", "users", arguments.users, shop.users()),
        ("events-1", "csv", half, shop.events(half)),
        ("events-2", "csv", half, shop.events(half)),
    ]
    with tempfile.TemporaryDirectory(prefix="docent-footprint-") as directory:
        cluster = MeasuredCluster(arguments.binary, Path(directory))
        with cluster.running():
            steps = [Step("empty", 0, 0, cluster.measure("empty"))]
            for name, kind, record_count, rows in imports:
                print(f"importing {record_count} records: {name}", flush=True)
                csv_bytes = cluster.import_rows(kind, rows)
                steps.append(Step(name, record_count, csv_bytes, cluster.measure(name)))
    print_report(steps)


if __name__ == "__main__":
    main()
