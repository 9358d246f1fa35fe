"""Checks that users and backups level off in 400 days of anonymous traffic, and that the results lose nothing.

One node runs with the default settings. It needs a C compiler, for the library with which the chaos tests move clocks.

    bench/run time-lapse --visitors 100
"""

import argparse
import os
import random
import struct
import subprocess
import tempfile
import time
import uuid
from collections import Counter
from pathlib import Path

from local_cluster import LocalCluster

SHIM_SOURCE = Path(__file__).parent.parent / "chaos-tests/shim/shim.c"
DAY_SECONDS = 86_400
HALF_DAYS = 200
# Members renew their certificates between two steps.
STEP_DAYS = 5
ITEMS = [f"i{number}" for number in range(200)]
MAX_GROWTH = 0.1


class TimeLapse:
    def __init__(self, cluster: LocalCluster, controls: Path) -> None:
        self.cluster = cluster
        self.controls = controls
        self.day = 0
        self.random = random.Random(1)
        self.buyers: set[str] = set()
        # The numbers of events, by item and by their column in the results.
        self.sent: Counter[tuple[str, str]] = Counter()

    def run_days(self, days: int, visitors_per_step: int) -> None:
        for _ in range(days // STEP_DAYS):
            for _ in range(visitors_per_step):
                visitor = f"publishable:{uuid.uuid4().hex}"
                self.view_page(visitor)
                self.view_page(visitor)
            self.day += STEP_DAYS
            # The members have mapped the file, whose first field is the offset of the clock.
            with self.controls.open("r+b") as file:
                file.write(struct.pack("q", self.day * DAY_SECONDS * 10**9))
            self.cluster.run_cli("status", "--wait")
            self.cluster.run_cli("purge", "--wait")

    def view_page(self, visitor: str) -> None:
        response = self.cluster.call("POST", "/v1/recommend", {"user_id": visitor, "n": 10})
        listed = {"recommendation_id": response["recommendation_id"], "type": "impression"}
        events = [listed | {"item_id": item["id"], "position": n} for n, item in enumerate(response["items"], start=1)]
        if events and self.random.random() < 0.05:
            click = self.random.choice(events) | {"type": "click"}
            events.append(click)
            if self.random.random() < 0.1:
                events.append({"item_id": click["item_id"], "type": "purchase", "value": 10})
                self.buyers.add(visitor)
        self.sent.update((event["item_id"], event["type"] + "s") for event in events)
        events.append({"item_id": self.random.choice(ITEMS), "type": "view"})
        events = [event | {"user_id": visitor, "event_id": uuid.uuid4().hex} for event in events]
        self.cluster.call("POST", "/v1/events", {"events": events})

    def count_visitors(self) -> int:
        """Returns the number of users other than buyers, who must all be there."""
        page = self.cluster.call("GET", "/v1/users?limit=1000")
        users = {user["user_id"] for user in page["users"]}
        while page.get("next_cursor"):
            page = self.cluster.call("GET", f"/v1/users?limit=1000&cursor={page['next_cursor']}")
            users.update(user["user_id"] for user in page["users"])
        if not self.buyers <= users:
            raise SystemExit(f"buyers are missing on day {self.day}")
        return len(users - self.buyers)

    def measure(self) -> tuple[int, int]:
        """Checks the results, and returns the number of visitors and the bytes of a backup."""
        self.check_results()
        directory = self.cluster.directory / f"backup-{self.day}"
        self.cluster.run_cli("backup", "create", str(directory))
        backup_bytes = sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())
        visitors = self.count_visitors()
        print(f"day {self.day}: {visitors} visitors, {len(self.buyers)} buyers, backup {backup_bytes} B", flush=True)
        return visitors, backup_bytes

    def check_results(self) -> None:
        reported: Counter[tuple[str, str]] = Counter()
        now = time.time()
        # A report covers at most a year. The run may have begun before midnight.
        for first_day in range(-1, self.day + 1, HALF_DAYS):
            days = (first_day, first_day + HALF_DAYS - 1)
            first, last = (time.strftime("%F", time.gmtime(now + day * DAY_SECONDS)) for day in days)
            for row in self.cluster.call("GET", f"/v1/results?from={first}&to={last}&by=item&limit=1000")["rows"]:
                for column in ("impressions", "clicks", "purchases"):
                    reported[row["item_id"], column] += row[column]
        if +reported != self.sent:
            raise SystemExit(f"day {self.day}: the results lack {self.sent - reported} and add {reported - self.sent}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--visitors", type=int, default=100, help=f"new visitors in {STEP_DAYS} days")
    arguments = parser.parse_args()

    with tempfile.TemporaryDirectory() as name:
        library, controls = Path(name, "shim.so"), Path(name, "controls")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, SHIM_SOURCE], check=True)
        controls.write_bytes(bytes(struct.calcsize("7q")))
        os.environ.update(LD_PRELOAD=str(library), DOCENT_SHIM=str(controls))
        cluster = LocalCluster(arguments.binary, Path(name))
        cluster.settings["coordinator"]["clock_jump_wait_s"] = 0
        with cluster.running():
            cluster.call("PUT", "/v1/items", {"items": [{"item_id": item} for item in ITEMS]})
            lapse = TimeLapse(cluster, controls)
            _, empty_bytes = lapse.measure()
            lapse.run_days(HALF_DAYS, arguments.visitors)
            middle_visitors, middle_bytes = lapse.measure()
            lapse.run_days(HALF_DAYS, arguments.visitors)
            end_visitors, end_bytes = lapse.measure()
            # Without traffic, only the buyers and the daily totals remain. Each half has added half of them.
            lapse.run_days(HALF_DAYS, 0)
            remaining_visitors, remaining_bytes = lapse.measure()

    lasting_bytes = remaining_bytes - empty_bytes
    visitor_growth = end_visitors / middle_visitors - 1
    backup_growth = (end_bytes - lasting_bytes / 2) / middle_bytes - 1
    print(f"buyers and daily totals of {2 * HALF_DAYS} days: {lasting_bytes} B")
    print(f"growth in the second half without them: users {visitor_growth:.1%}, backup {backup_growth:.1%}")
    if remaining_visitors or max(visitor_growth, backup_growth) > MAX_GROWTH:
        raise SystemExit("the data does not level off")


if __name__ == "__main__":
    main()
