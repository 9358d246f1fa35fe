"""Measures what a page view costs in CPU time, log and disk space, for new users and after long histories.

A page view is a view, a personal list, and a second later the list's impressions, with a click on one list in ten.
With `--calls advised`, the list request carries the view, and one deferred call stores it with the compact impressions.
With `--calls plain`, which 0.2.0 understands too, the list waits for the view's write, and each impression is an event.

Each row has a fixed number of page views and users of its own, so a faster build gets the same data. It ends when the
background work that it caused has ended. Figures are for one page view, summed over all members, without the idle cost.
The run fails unless every impression and click is counted. Times vary, so `--against OLD` measures two builds in turns,
on clusters that run side by side, and prints the medians of three rounds.

    busy                     new users, from 16 clients
    steady                   new users, 20 a second
    long-lists               `busy` with 50 items instead of 10
    reasons                  lists alone, without and with reasons
    slow                     eight new users who each open a page every two seconds
    impressions-20000        `slow` after that many impressions each
    views-2000, views-20000  `slow` after that many views each
    neighbour                the latency of another user's lists, alone and beside the users of the rows with 20,000
    disk                     the bytes that anonymous visitors leave in the store and the snapshots of a single node

    bench/run page-views --rows slow,impressions-20000
"""

import argparse
import asyncio
import contextlib
import csv
import json
import random
import re
import statistics
import sys
import tempfile
import time
import urllib.request
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from local_cluster import LocalCluster, wait_until

# The type and the number of each user's earlier events.
HISTORIES = {
    "slow": ("view", 0),
    "impressions-20000": ("impression", 20_000),
    "views-2000": ("view", 2_000),
    "views-20000": ("view", 20_000),
}
ROWS = ["busy", "steady", "long-lists", "reasons", *HISTORIES, "neighbour", "disk"]
COMPARED_ROWS = ["busy", "steady", *HISTORIES, "neighbour"]
COMPARISON_ROUNDS = 3
COUNTERS = {
    "log entries": "docent_raft_proposals_total",
    "syncs": "docent_journal_sync_seconds_count",
    "bytes of log": "docent_journal_bytes_total",
}
CLIENT_COUNT = 16
# A shard is folded after 30 seconds without an event.
FOLD_WAIT_SECONDS = 40
REGULAR_COUNT = 8
# The page views a second of all regular users together.
REGULARS_RATE = 4
# A snapshot follows a burst of writes within this time, and would cost more than a whole row of slow page views.
SNAPSHOT_DELAY_SECONDS = 70
CLICKED_SHARE = 0.1
MAX_ATTEMPTS = 20
DAY_MS = 86_400_000

Json = dict[str, Any]
Visit = Callable[[str], Awaitable[object]]


class Shop:
    """Sends a shop's traffic to random nodes, and remembers what the cluster must have counted."""

    def __init__(self, cluster: LocalCluster, is_advised: bool) -> None:
        self.cluster = cluster
        self.is_advised = is_advised
        self.random = random.Random(1)
        with open(cluster.directory / "data/events.csv") as file:
            events = list(csv.DictReader(file))
        # Popular items occur more often.
        self.items = [event["item_id"] for event in events]
        self.unused_users = sorted({event["user_id"] for event in events})
        self.random.shuffle(self.unused_users)
        self.idle_connections: dict[str, list[tuple[asyncio.StreamReader, asyncio.StreamWriter]]] = defaultdict(list)
        self.pending_reports: list[asyncio.Task[None]] = []
        self.sent_counts: Counter[str] = Counter()
        # The events about each user's newest list.
        self.newest_reactions: dict[str, list[Json]] = {}
        self.faults: Counter[str] = Counter()

    def take_users(self, count: int) -> list[str]:
        return [self.unused_users.pop() for _ in range(count)]

    def new_id(self) -> str:
        return self.random.randbytes(16).hex()

    def new_event(self, user: str, item: str, event_type: str, **fields: object) -> Json:
        return {"event_id": self.new_id(), "user_id": user, "item_id": item, "type": event_type, **fields}

    async def post(self, path: str, body: Json) -> Any:
        """Sends a request on a kept connection, and repeats it while the node is overloaded."""
        address = self.random.choice(self.cluster.nodes)
        idle = self.idle_connections[address]
        text = json.dumps(body)
        request = f"POST {path} HTTP/1.1\r\nhost: {address}\r\ncontent-length: {len(text)}\r\n\r\n{text}"
        for _ in range(MAX_ATTEMPTS):
            reader, writer = idle.pop() if idle else await asyncio.open_connection(*address.split(":"))
            writer.write(request.encode())
            try:
                head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
            except (asyncio.IncompleteReadError, ConnectionError):
                # The node has closed this connection, and the others have been idle for longer.
                idle.clear()
                continue
            content = await reader.readexactly(int(head.split("content-length:")[1].split()[0]))
            idle.append((reader, writer))
            status = int(head.split()[1])
            if status == 200:
                return json.loads(content)
            if status not in (429, 503, 504):
                raise RuntimeError(f"POST {path}: {content.decode()}")
            await asyncio.sleep(0.5)
        raise RuntimeError(f"POST {path} failed {MAX_ATTEMPTS} times; the cluster is overloaded")

    async def send_events(self, events: list[Json], **fields: object) -> None:
        response = await self.post("/v1/events", {"events": events, **fields})
        for result in response["results"]:
            if result["outcome"] not in ("accepted", "duplicate"):
                self.faults[f"events with the outcome {result['outcome']}"] += 1

    async def request_list(self, user: str, n: int = 10, **fields: object) -> Any:
        response = await self.post("/v1/recommend", {"user_id": user, "n": n, "deadline_ms": 30_000, **fields})
        if len(response["items"]) != n or response["backfilled"] == n:
            self.faults["short or impersonal lists"] += 1
        for degradation in response["coverage"]["degraded"]:
            # A busy machine causes stale items.
            if degradation["kind"] != "stale_items":
                self.faults[f"lists with {degradation['kind']}"] += 1
        return response

    async def view_page(self, user: str, n: int = 10) -> None:
        """Returns once the page has its list. Nobody waits for the impressions."""
        view = self.new_event(user, self.random.choice(self.items), "view")
        if self.is_advised:
            pending_view = {"item_id": view["item_id"], "type": "view"}
            response = await self.request_list(user, n, pending_events=[pending_view])
        else:
            await self.send_events([view])
            response = await self.request_list(user, n)
        self.pending_reports.append(asyncio.create_task(self.report_list(user, view, response)))

    async def report_list(self, user: str, view: Json, response: Json) -> None:
        await asyncio.sleep(1)
        item_ids = [item["id"] for item in response["items"]]
        origin = {"recommendation_id": response["recommendation_id"], "session_id": user.rjust(32, "0")}
        reactions = [
            self.new_event(user, item, "impression", position=position, **origin)
            for position, item in enumerate(item_ids, start=1)
        ]
        if self.is_advised:
            await self.send_events([view], impressions=[{"user_id": user, "item_ids": item_ids, **origin}], defer=True)
        else:
            await self.send_events(reactions)
        self.sent_counts["impressions"] += len(item_ids)

        if self.random.random() < CLICKED_SHARE:
            click = self.random.choice(reactions) | {"event_id": self.new_id(), "type": "click"}
            await self.send_events([click])
            reactions.append(click)
            self.sent_counts["clicks"] += 1
        self.newest_reactions[user] = reactions

    async def play(self, visit: Visit, users: list[str], rate: float | None = None) -> float:
        """Visits with each user, at random moments with a mean `rate` or else at once. Returns the rate reached."""
        clients = asyncio.Semaphore(CLIENT_COUNT)

        async def visit_when_due(user: str) -> None:
            if rate:
                await asyncio.sleep(self.random.uniform(0, len(users) / rate))
            async with clients:
                await visit(user)

        started = time.monotonic()
        await asyncio.gather(*map(visit_when_due, users))
        reached_rate = len(users) / (time.monotonic() - started)
        while self.pending_reports:
            await self.pending_reports.pop()
        return reached_rate

    async def add_history(self, user: str, event_type: str, count: int) -> None:
        """Stores events of the last three weeks. Impressions come in lists of ten, which the results do not count."""
        events = []
        for _ in range(count // 10):
            start_ms = int(time.time() * 1_000 - self.random.uniform(1, 21) * DAY_MS)
            origin = {"recommendation_id": self.new_id() + self.new_id(), "session_id": user.rjust(32, "0")}
            for position, item in enumerate(self.random.sample(self.items, 10), start=1):
                if event_type == "impression":
                    fields = {"timestamp": start_ms, "position": position, **origin}
                else:
                    fields = {"timestamp": start_ms + position * 10_000}
                events.append(self.new_event(user, item, event_type, **fields))
        events.sort(key=lambda event: event["timestamp"])
        for start in range(0, count, 1_000):
            await self.send_events(events[start : start + 1_000])

    def miscounts(self) -> Counter[str]:
        total = self.cluster.call("GET", "/v1/results")["total"]
        differences = {f"miscounted {kind}": abs(total[kind] - count) for kind, count in self.sent_counts.items()}
        return +Counter(differences)

    def check(self) -> bool:
        """Returns whether the results equal what was sent, and sampled lists are stored with exactly their events."""
        with contextlib.suppress(TimeoutError):
            wait_until("the results are complete", lambda: not self.miscounts(), timeout_seconds=120)
        self.faults += self.miscounts()
        for user, reactions in list(self.newest_reactions.items())[::10]:
            stored = []
            for entry in self.cluster.call("GET", f"/v1/users/{user}/recommendations/history")["recommendations"]:
                if entry["recommendation_id"] == reactions[0]["recommendation_id"]:
                    stored += [(item["item_id"], event["type"]) for item in entry["items"] for event in item["events"]]
            if sorted(stored) != sorted((event["item_id"], event["type"]) for event in reactions):
                self.faults["sampled lists without their events"] += 1
        verdict = f"FAILED: {dict(self.faults)}" if self.faults else "all counted and attributed"
        print(f"{self.sent_counts['impressions']} impressions, {self.sent_counts['clicks']} clicks: {verdict}")
        return not self.faults


class CostMeter:
    """Measures rows on a cluster that is idle when the meter is created."""

    def __init__(self, shop: Shop) -> None:
        self.shop = shop
        self.cluster = shop.cluster
        self.idle_cores = min(self.used_cores(seconds=4) for _ in range(3))
        self.regulars_by_row: dict[str, list[str]] = {}
        self.milliseconds: dict[str, list[float]] = defaultdict(list)

    def record(self, name: str, milliseconds: float, description: str) -> None:
        label = f"{name}, {'advised' if self.shop.is_advised else 'plain'} calls"
        self.milliseconds[label].append(milliseconds)
        print(f"{label}: {milliseconds:.1f} {description}")

    def used_cores(self, seconds: float) -> float:
        before = self.cluster.cpu_seconds()
        time.sleep(seconds)
        return (self.cluster.cpu_seconds() - before) / seconds

    def settle(self) -> None:
        """Waits until the cluster has been nearly idle for longer than the interval of its background counts."""
        time.sleep(2)
        for _ in range(20):
            if self.used_cores(seconds=3) < 1.5 * self.idle_cores + 0.005:
                return
        print("warning: the cluster is still busy after a minute, which distorts the next figure")

    def read_counters(self) -> dict[str, float]:
        sums = dict.fromkeys(COUNTERS, 0.0)
        for node in range(self.cluster.node_count):
            with urllib.request.urlopen(f"{self.cluster.url(node)}/metrics", timeout=60) as response:
                text = response.read().decode()
            for label, metric in COUNTERS.items():
                sums[label] += sum(map(float, re.findall(rf"(?m)^{metric}\b.* (\S+)$", text)))
        return sums

    async def measure(self, name: str, visit: Visit, users: list[str], rate: float | None = None) -> None:
        counters_before = self.read_counters()
        cpu_before = self.cluster.cpu_seconds()
        started = time.monotonic()
        reached_rate = await self.shop.play(visit, users, rate)
        self.settle()
        idle_seconds = self.idle_cores * (time.monotonic() - started)
        cpu_seconds = self.cluster.cpu_seconds() - cpu_before - idle_seconds
        figures = ["CPU-ms"]
        for label, count in self.read_counters().items():
            figures.append(f"{(count - counters_before[label]) / len(users):.2f} {label}")
        self.record(name, cpu_seconds * 1_000 / len(users), f"{', '.join(figures)}, at {reached_rate:.1f}/s")

    async def add_regulars(self, rows: list[str]) -> None:
        """Chooses new users for the rows of `HISTORIES` that `rows` need, and stores their histories."""
        needed = [row for row in HISTORIES if row in rows or "neighbour" in rows]
        for row in needed:
            self.regulars_by_row[row] = self.shop.take_users(REGULAR_COUNT)
            for user in self.regulars_by_row[row]:
                await self.shop.add_history(user, *HISTORIES[row])
        if needed:
            time.sleep(SNAPSHOT_DELAY_SECONDS)
            self.settle()

    async def median_latency_ms(self, user: str) -> float:
        """Returns how long a user waits for a page's list, in ten seconds of page views."""
        latencies = []
        deadline = time.monotonic() + 10
        while (started := time.monotonic()) < deadline:
            await self.shop.view_page(user)
            latencies.append(time.monotonic() - started)
            await asyncio.sleep(0.2)
        return statistics.median(latencies) * 1_000

    async def measure_neighbour(self) -> None:
        # In 0.2.0, only users with more than 1,000 events wait for each other.
        (user,) = self.shop.take_users(1)
        await self.shop.add_history(user, "impression", 1_100)
        self.settle()
        self.record("neighbour alone", await self.median_latency_ms(user), "ms in the median")
        for row in ["impressions-20000", "views-20000"]:
            # Each opens a page a second. Without pauses, any users would fill a small machine's cores.
            load = self.shop.play(self.shop.view_page, self.regulars_by_row[row] * 10, rate=REGULAR_COUNT)
            latency_ms, _ = await asyncio.gather(self.median_latency_ms(user), load)
            self.record(f"neighbour beside {row}", latency_ms, "ms in the median")
            await asyncio.gather(*self.shop.pending_reports)
            self.settle()

    async def measure_row(self, row: str) -> None:
        shop = self.shop
        if row == "busy":
            await self.measure(row, shop.view_page, shop.take_users(1_500))
        elif row == "steady":
            await self.measure(row, shop.view_page, shop.take_users(400), rate=20)
        elif row == "long-lists":
            await self.measure(row, partial(shop.view_page, n=50), shop.take_users(300))
        elif row == "reasons":
            await self.measure("list without reasons", shop.request_list, shop.take_users(800))
            await self.measure("list with reasons", partial(shop.request_list, explain=True), shop.take_users(800))
        elif row == "neighbour":
            await self.measure_neighbour()
        else:
            await self.measure(row, shop.view_page, self.regulars_by_row[row] * 10, REGULARS_RATE)


async def warm_up(shop: Shop) -> None:
    """Sends enough clicks that the click model ranks the following lists, and that they are stored."""
    await shop.play(shop.view_page, shop.take_users(400))
    await asyncio.sleep(8)


async def measure_costs(shop: Shop, rows: list[str]) -> None:
    await warm_up(shop)
    meter = CostMeter(shop)
    print(f"idle: {meter.idle_cores:.3f} cores")
    await meter.add_regulars(rows)
    for row in rows:
        await meter.measure_row(row)


async def compare_costs(shop: Shop, old_shop: Shop, rows: list[str]) -> None:
    await warm_up(shop)
    await warm_up(old_shop)
    meter = CostMeter(shop)
    old_meter = CostMeter(old_shop)
    await meter.add_regulars(rows)
    await old_meter.add_regulars(["impressions-20000"])
    for _ in range(COMPARISON_ROUNDS):
        meter.regulars_by_row["slow"] = shop.take_users(REGULAR_COUNT)
        for row in rows:
            shop.is_advised = True
            await meter.measure_row(row)
            if row in ("busy", "steady"):
                shop.is_advised = False
                await meter.measure_row(row)
            if row in ("busy", "steady", "impressions-20000"):
                print("the old build: ", end="")
                await old_meter.measure_row(row)
    for build, measured in {"this build": meter, "the old build": old_meter}.items():
        for label, milliseconds in measured.milliseconds.items():
            print(f"median of {build}, {label}: {statistics.median(milliseconds):.1f} ms")


def compare_builds(binary: Path, old_binary: Path, node_count: int, rows: list[str]) -> bool:
    with (
        trained_cluster(binary, node_count, item_count=30_000, settings={}) as cluster,
        trained_cluster(old_binary, node_count, item_count=30_000, settings={}) as old_cluster,
    ):
        shop = Shop(cluster, is_advised=True)
        old_shop = Shop(old_cluster, is_advised=False)
        asyncio.run(compare_costs(shop, old_shop, rows))
        return shop.check() and old_shop.check()


def stored_bytes(shop: Shop) -> Counter[str]:
    """Has the node rewrite its store and its snapshots, and returns their sizes without the store's own journal."""
    # The events take their lasting size once they are folded into blocks, which starts when none has arrived lately.
    time.sleep(FOLD_WAIT_SECONDS)
    wait_until("the node has folded its events", shop.cluster.is_idle)
    # A purge skips the shards in which nothing was erased, and this many users reach them all.
    for _ in range(60):
        shop.cluster.run_cli("users", "erase", shop.new_id())
    shop.cluster.run_cli("purge", "--wait")
    wait_until("the node is idle", shop.cluster.is_idle)
    sizes: Counter[str] = Counter()
    for part, pattern in {"store": "state*/**/*", "snapshots": "snapshots/**/*"}.items():
        paths = (shop.cluster.directory / "node-1").glob(pattern)
        sizes[part] = sum(path.stat().st_size for path in paths if path.is_file() and path.suffix != ".jnl")
    return sizes


async def measure_disk(shop: Shop) -> None:
    await warm_up(shop)
    before = stored_bytes(shop)
    for n, visitor_count in [(10, 2_000), (50, 400)]:
        # Four visitors in five see two pages, and the others twelve.
        visits = []
        for number in range(visitor_count):
            visits += [shop.new_id()] * (2 if number % 5 else 12)
        shop.random.shuffle(visits)
        await shop.play(partial(shop.view_page, n=n), visits)
        after = stored_bytes(shop)
        growth = {part: round((after[part] - before[part]) / len(visits)) for part in after}
        print(f"disk, lists of {n}: {sum(growth.values())} bytes, {growth}")
        before = after


@contextlib.contextmanager
def trained_cluster(binary: Path, node_count: int, item_count: int, settings: Json) -> Iterator[LocalCluster]:
    with tempfile.TemporaryDirectory(prefix="docent-page-views-") as directory:
        cluster = LocalCluster(binary, Path(directory), node_count)
        cluster.settings["node"] |= settings
        sizes = [f"--items={item_count}", f"--users={item_count // 2}", f"--events={item_count * 10}"]
        cluster.run_cli("generate", *sizes, "--format=csv", "--out=data")
        with cluster.running():
            cluster.run_cli("import", "items", "data/items.jsonl")
            cluster.run_cli("import", "csv", "data/events.csv")
            cluster.run_cli("train", "--wait", "--force", "--sequence-budget=0")
            yield cluster


def rows_argument(text: str) -> list[str]:
    rows = text.split(",")
    if not set(rows) <= set(ROWS):
        raise argparse.ArgumentTypeError(f"choose from {','.join(ROWS)}")
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the docent binary")
    parser.add_argument("--calls", choices=["advised", "plain"], default="advised")
    parser.add_argument("--rows", type=rows_argument, default=ROWS, help="separated by commas; default: all")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--against", type=Path, metavar="OLD", help="compare with this binary, in both kinds of call")
    arguments = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    if arguments.against:
        rows = [row for row in arguments.rows if row in COMPARED_ROWS]
        if arguments.rows not in (ROWS, rows):
            parser.error(f"--against compares only the rows {','.join(COMPARED_ROWS)}")
        sys.exit(0 if compare_builds(arguments.binary, arguments.against, arguments.nodes, rows) else 1)

    is_advised = arguments.calls == "advised"
    is_correct = True
    if cost_rows := [row for row in arguments.rows if row != "disk"]:
        with trained_cluster(arguments.binary, arguments.nodes, item_count=30_000, settings={}) as cluster:
            shop = Shop(cluster, is_advised)
            asyncio.run(measure_costs(shop, cost_rows))
            is_correct &= shop.check()
    if "disk" in arguments.rows:
        # With the default write buffers, little would reach the store's tables.
        settings = {"store.memtable_bytes": 1 << 20}
        with trained_cluster(arguments.binary, node_count=1, item_count=2_000, settings=settings) as cluster:
            shop = Shop(cluster, is_advised)
            asyncio.run(measure_disk(shop))
            is_correct &= shop.check()
    sys.exit(0 if is_correct else 1)


if __name__ == "__main__":
    main()
