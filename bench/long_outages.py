"""Checks that a cluster lives through 400 days, and catches up by itself after outages of months and wrong clocks.

After each fault it must be healthy, replace its model, take a backup, and have every event. Three machines run first,
and then a single one. It needs a C compiler, for the library with which the chaos tests move clocks.

    bench/run long-outages --days 400
"""

import argparse
import contextlib
import os
import random
import struct
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from local_cluster import LocalCluster, ServerProcess, wait_until
from time_lapse import DAY_SECONDS, SHIM_SOURCE

STEP_DAYS = 4
MONTH_DAYS = 31
MIN_BACKUPS = 3
WRONG_CLOCK_SECONDS = 10


class CalendarCluster(LocalCluster):
    """Each machine has a node, a coordinator and a wall clock. Clock 0 is that of the command line."""

    def __init__(self, binary: Path, directory: Path, machine_count: int) -> None:
        self.clocks = [directory / f"clock-{number}" for number in range(machine_count + 1)]
        directory.mkdir()
        for clock in self.clocks:
            clock.write_bytes(bytes(struct.calcsize("7q")))
        super().__init__(binary, directory, machine_count)
        self.coordinator_count = machine_count
        self.backup_dir = directory / "backups"
        self.backup_dir.mkdir()
        self.settings["node"] |= {"backup_dir": self.backup_dir}
        self.settings["coordinator"] |= {"item_shards": 1, "backup_interval_s": DAY_SECONDS, "clock_jump_wait_s": 3}
        self.day = 0
        self.event_count = 0
        self.random = random.Random(1)

    def _configure_member(self, role: str, number: int, address: str, settings: dict[str, Any]) -> ServerProcess:
        member = super()._configure_member(role, number, address, settings)
        member.command = ["env", f"DOCENT_SHIM={self.clocks[number]}", *member.command]
        return member

    def environment(self) -> dict[str, str]:
        return super().environment() | {"DOCENT_SHIM": str(self.clocks[0])}

    def set_clock(self, machine: int, day: int) -> None:
        # The members have mapped the file, whose first field is the offset of the clock.
        with self.clocks[machine].open("r+b") as file:
            file.write(struct.pack("q", day * DAY_SECONDS * 10**9))

    def pass_days(self, days: int) -> None:
        self.day += days
        for machine in range(len(self.clocks)):
            self.set_clock(machine, self.day)

    def status(self) -> Any:
        return self.call("GET", "/v1/cluster")

    def backups(self) -> set[Path]:
        return {path for path in self.backup_dir.glob("scheduled-*") if not path.suffix}

    def wait_for(self, goal: str, is_reached: Callable[[], object]) -> None:
        try:
            wait_until(goal, is_reached)
        except TimeoutError as error:
            raise SystemExit(f"day {self.day}: {error}; problems: {self.status()['problems']}") from None

    def send_likes(self, user_count: int) -> None:
        """Each new user likes five items of one of five tastes."""
        events = []
        for number in range(user_count):
            user = f"u{self.day}-{number}"
            for item in self.random.sample(range(number % 5, 60, 5), 5):
                events.append({"event_id": f"{user}-{item}", "user_id": user, "item_id": f"i{item}", "type": "like"})
        self.event_count += len(events)

        def is_stored() -> bool:
            with contextlib.suppress(RuntimeError):
                results = self.call("POST", "/v1/events", {"events": events})["results"]
                return all(result["outcome"] in ("accepted", "duplicate") for result in results)
            return False

        self.wait_for("the events are stored", is_stored)

    def replace_model(self, version: int) -> None:
        self.send_likes(5)
        self.wait_for("the model is replaced", lambda: self.status()["live_version"] > version)

    def has_caught_up(self) -> bool:
        status = self.status()
        is_purged = status["purge"] and not status["purge"]["pending_nodes"]
        return bool(is_purged and not status["problems"] and not status["backups"].get("running_node"))

    def live_through(self, days: int, stopped: list[ServerProcess]) -> None:
        """Lets days pass without the `stopped` members, and checks that the cluster catches up."""
        version = self.status()["live_version"]
        for member in reversed(stopped):
            member.stop()
        backups = self.backups()
        self.pass_days(days)
        for member in stopped:
            member.start()
        wait_until("the nodes are ready", self.is_ready)
        # Events that have stopped are a problem, so they come before the wait for health.
        self.replace_model(version)
        self.wait_for("a backup is taken", lambda: self.backups() - backups)
        self.wait_for("the cluster is healthy", self.has_caught_up)
        if len(self.backups()) < min(MIN_BACKUPS, len(backups)):
            raise SystemExit(f"day {self.day}: only these backups are left: {self.backups()}")

    def check_data(self, occasion: str) -> None:
        exported = len(self.run_cli("export", "events").splitlines())
        if exported != self.event_count:
            raise SystemExit(f"{occasion}: {exported} of {self.event_count} events are left")
        for node in range(self.node_count):
            if len(self.call("GET", "/v1/users/u0-0/recommendations?n=5", node=node)["items"]) != 5:
                raise SystemExit(f"{occasion}: node {node + 1} serves a short list")
        self.run_cli("verify")
        version = self.status()["live_version"]
        print(f"day {self.day}, {occasion}: version {version}, {len(self.backups())} backups", flush=True)


def run_partial_faults(cluster: CalendarCluster) -> None:
    node = cluster.node_processes[-1]
    node.stop()
    for _ in range(5):
        version = cluster.status()["live_version"]
        cluster.pass_days(MONTH_DAYS)
        cluster.replace_model(version)
    cluster.live_through(STEP_DAYS, [node])
    cluster.check_data("one node off for five months")

    cluster.live_through(100, cluster.coordinator_processes)
    cluster.check_data("the coordinators off for 100 days")

    for machine in range(1, cluster.node_count + 1):
        for offset_days in (-365, 365):
            newest_backup = max(cluster.backups(), key=lambda path: int(path.name.rpartition("-")[2]))
            cluster.set_clock(machine, cluster.day + offset_days)
            time.sleep(WRONG_CLOCK_SECONDS)
            cluster.set_clock(machine, cluster.day)
            if newest_backup not in cluster.backups():
                raise SystemExit(f"the clock of machine {machine} has deleted today's backup")
            cluster.live_through(STEP_DAYS, [])
            cluster.check_data(f"clock {machine} wrong by {offset_days} days")


def run_calendar(cluster: CalendarCluster, days: int) -> None:
    cluster.send_likes(200)
    cluster.run_cli("train", "--algorithm=graph", "--holdout=0", "--wait")
    while cluster.day < days:
        cluster.live_through(STEP_DAYS, [])
    cluster.check_data("no faults")
    for months in (2, 14):
        cluster.live_through(months * MONTH_DAYS, cluster.members)
        cluster.check_data(f"all off for {months} months")
    if cluster.node_count > 1:
        run_partial_faults(cluster)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--days", type=int, default=400, help="days before the first fault")
    arguments = parser.parse_args()

    with tempfile.TemporaryDirectory() as name:
        library = Path(name, "shim.so")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, SHIM_SOURCE], check=True)
        os.environ["LD_PRELOAD"] = str(library)
        for machine_count in (3, 1):
            print(f"machines: {machine_count}", flush=True)
            cluster = CalendarCluster(arguments.binary, Path(name, str(machine_count)), machine_count)
            with cluster.running():
                run_calendar(cluster, arguments.days)


if __name__ == "__main__":
    main()
