"""Measures the disk space and memory that one replica needs for each item, user and event.

Starts one node with `docent up`, and imports generated items, users and two halves of the events, in that order. After
each step it purges, takes a backup and restarts the node. The growth since the previous step, divided by the number of
records, is the cost of a record. No model is trained: `docent-bench scale` measures that. docs/sizing.md has results.

    python3 bench/footprint.py target/release/docent
"""

import argparse
import contextlib
import csv
import dataclasses
import itertools
import os
import random
import string
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterable, Iterator
from pathlib import Path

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


class LocalCluster:
    """One node and one coordinator with default settings, whose files are under `directory`."""

    def __init__(self, binary: Path, directory: Path, base_port: int) -> None:
        self.binary = binary
        self.directory = directory
        self.base_port = base_port
        self.node_dir = directory / "docent-data" / "node-1" / "data"
        # The empty configuration folder keeps the user's profiles, and thus their clusters, out of reach.
        self.environment = {"DOCENT_NODES": f"127.0.0.1:{base_port + 1}", "XDG_CONFIG_HOME": str(directory / "config")}
        self.up_process: subprocess.Popen[bytes] | None = None

    def spawn(self, *arguments: str) -> subprocess.Popen[bytes]:
        with open(self.directory / "commands.log", "ab") as log:
            command = [self.binary, *arguments]
            return subprocess.Popen(command, cwd=self.directory, env=self.environment, stdout=log, stderr=log)

    def wait_for_success(self, process: subprocess.Popen[bytes]) -> None:
        if process.wait() != 0:
            raise SystemExit(f"{process.args} failed:\n{(self.directory / 'commands.log').read_text()[-2_000:]}")

    def run(self, *arguments: str) -> None:
        self.wait_for_success(self.spawn(*arguments))

    def start(self) -> None:
        shape = ["--nodes", "1", "--coordinators", "1"]
        self.up_process = self.spawn("up", *shape, "--base-port", str(self.base_port), "--wait-timeout", "600")
        self.run("status", "--wait", "--wait-timeout", "600")

    def stop(self) -> None:
        if self.up_process is not None:
            self.up_process.terminate()
            self.up_process.wait()

    def node_memory(self) -> int:
        """Returns the node's resident memory in bytes, without the pages of its binary and other files."""
        assert self.up_process is not None
        for children in Path(f"/proc/{self.up_process.pid}/task").glob("*/children"):
            for pid in children.read_text().split():
                if Path(f"/proc/{pid}/cmdline").read_text().split("\0")[1] == "node":
                    status = Path(f"/proc/{pid}/status").read_text()
                    return int(status.split("RssAnon:")[1].split()[0]) * 1_024
        raise SystemExit("the node is not running")

    def import_rows(self, kind: str, rows: Iterable[list[object]]) -> int:
        """Runs `docent import KIND` on the rows, and returns the size of their CSV file in bytes."""
        path = self.directory / "rows.csv"
        with open(path, "w", newline="") as file:
            csv.writer(file).writerows(rows)
        self.run("import", kind, str(path))
        return path.stat().st_size

    def purge(self) -> int:
        """Runs a purge, and returns the most disk space that the node used meanwhile."""
        # A node whose shards have only accepted events skips the copy of its store, so something has to be erased.
        self.run("users", "erase", "nobody")
        purge = self.spawn("purge", "--wait")
        peak = 0
        while purge.poll() is None:
            peak = max(peak, disk_usage(self.node_dir))
            time.sleep(0.05)
        self.wait_for_success(purge)
        return peak

    def measure(self, backup_name: str) -> Footprint:
        disk_after_import = disk_usage(self.node_dir)
        memory_after_import = self.node_memory()
        disk_peak_during_purge = self.purge()
        self.run("backup", "create", "backups", "--name", backup_name)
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
    parser.add_argument("--base-port", type=int, default=17_500, help="as for `docent up`")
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
        cluster = LocalCluster(arguments.binary.resolve(), Path(directory), arguments.base_port)
        try:
            cluster.start()
            steps = [Step("empty", 0, 0, cluster.measure("empty"))]
            for name, kind, record_count, rows in imports:
                print(f"importing {record_count} records: {name}", flush=True)
                csv_bytes = cluster.import_rows(kind, rows)
                steps.append(Step(name, record_count, csv_bytes, cluster.measure(name)))
        finally:
            cluster.stop()
    print_report(steps)


if __name__ == "__main__":
    main()
