"""Upgrades a shop's cluster under page views, takes it back, upgrades it again and finalizes.

The shop has impressions, orders that a connector reads from PostgreSQL, and a running experiment. After each stage, the
stored events, the results and the experiment must equal what the shop has done. `make test-upgrade` runs this.
"""

import argparse
import contextlib
import json
import random
import tempfile
import threading
import time
import uuid
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from local_cluster import LocalCluster, ServerProcess, wait_until
from local_databases import Connector, DatabaseServer, PostgresServer, start_database

PRODUCT_COUNT = 80
CUSTOMER_COUNT = 2_000
EARLIER_ORDER_COUNT = 1_500
PAGE_VIEWS_BETWEEN_RESTARTS = 15
CLICKED_SHARE = 0.5
ORDERED_SHARE = 0.6
CANCELLED_SHARE = 0.2
SETTLING_SECONDS = 90

# `is_credited` says that the customer has clicked the product before. Docent does not read it.
SCHEMA = f"""
    CREATE TABLE products AS SELECT id, 'Tea ' || id AS name FROM generate_series(1, {PRODUCT_COUNT}) id;
    CREATE TABLE order_lines (
        id serial, order_id text, customer int, product int, price int, is_credited boolean,
        placed timestamptz DEFAULT now(), state text DEFAULT 'paid', changed timestamptz DEFAULT now());
    INSERT INTO order_lines (order_id, customer, product, price, is_credited, placed, changed)
    SELECT 'earlier-' || n, n, 1 + (n + line * 7) % {PRODUCT_COUNT}, 5 + n % 20, false, time, time
    FROM generate_series(1, {EARLIER_ORDER_COUNT}) n, generate_series(1, 3) line,
        (SELECT now() - interval '3 days' AS time) earlier;
"""
# A long overlap would have each poll read all lines of the test, and so hide any that a restart has lost.
CONNECTOR_FLAGS = [
    "--overlap=5",
    "--items-query=SELECT id AS item_id, name AS title FROM products",
    """--events-query=SELECT id AS line_id, order_id, customer AS user_id, product AS item_id, price, state AS status,
        placed AS timestamp FROM order_lines WHERE changed >= :since""",
]


class Shop:
    """Sends page views, and remembers what the cluster has acknowledged."""

    def __init__(self, cluster: LocalCluster, database: DatabaseServer) -> None:
        self.cluster = cluster
        self.database = database
        self.random = random.Random(1)
        # A load balancer would learn this from /readyz.
        self.restarting_member: ServerProcess | None = None
        self.page_view_count = 0
        self.compact_call_count = 0
        self.customers: set[int] = set()
        self.event_counts: Counter[tuple[str, str, str]] = Counter()

    def post(self, path: str, body: object) -> Any:
        """Calls a random node. No call is repeated, so any failure ends the test."""
        nodes = [index for index, node in enumerate(self.cluster.node_processes) if node is not self.restarting_member]
        return self.cluster.call("POST", path, body, self.random.choice(nodes))

    def send_events(self, body: dict[str, Any]) -> None:
        outcomes = {result["outcome"] for result in self.post("/v1/events", body)["results"]}
        assert outcomes == {"accepted"}, outcomes

    def send_event(self, user_id: str, item_id: str, event_type: str, **fields: object) -> None:
        self.send_events({"events": [new_event(user_id, item_id, event_type, **fields)]})
        self.event_counts[user_id, item_id, event_type] += 1

    def send_impressions(self, user_id: str, item_ids: list[str], list_id: str) -> None:
        """Sends one entry, or events to a node that does not know such entries, as Docent's clients do."""
        try:
            entry = {"user_id": user_id, "item_ids": item_ids, "recommendation_id": list_id}
            self.send_events({"impressions": [entry]})
            self.compact_call_count += 1
        except RuntimeError as error:
            if "impressions" not in str(error):
                raise
            events = [
                new_event(user_id, item_id, "impression", recommendation_id=list_id, position=position)
                for position, item_id in enumerate(item_ids, start=1)
            ]
            self.send_events({"events": events})
        self.event_counts.update((user_id, item_id, "impression") for item_id in item_ids)

    def view_page(self) -> None:
        is_returning = self.customers and self.random.random() < 0.5
        customer = self.random.choice(sorted(self.customers) if is_returning else range(1, CUSTOMER_COUNT))
        user_id = str(customer)
        self.send_event(user_id, str(self.random.randint(1, PRODUCT_COUNT)), "view")
        response = self.post("/v1/recommend", {"user_id": user_id, "scenario": "home", "deadline_ms": 30_000})
        item_ids = [item["id"] for item in response["items"]]
        assert len(item_ids) == 6 and response["coverage"]["asked"] == response["coverage"]["answered"], response
        self.customers.add(customer)
        self.send_impressions(user_id, item_ids, response["recommendation_id"])

        if self.random.random() < CLICKED_SHARE:
            clicked = self.random.choice(item_ids)
            self.send_event(user_id, clicked, "click", recommendation_id=response["recommendation_id"])
            if self.random.random() < ORDERED_SHARE:
                self.place_order(customer, {clicked, str(self.random.randint(1, PRODUCT_COUNT))})
        self.page_view_count += 1

    def place_order(self, customer: int, item_ids: set[str]) -> None:
        """Stores an order, and sometimes cancels one that may date from another stage."""
        order_id = f"order-{self.page_view_count}"
        lines = []
        for item_id in sorted(item_ids):
            is_credited = (str(customer), item_id, "click") in self.event_counts
            lines.append(f"('{order_id}', {customer}, {item_id}, {self.random.randint(5, 40)}, {is_credited})")
        columns = "order_id, customer, product, price, is_credited"
        self.database.sql(f"INSERT INTO order_lines ({columns}) VALUES {', '.join(lines)}")
        if self.random.random() < CANCELLED_SHARE:
            self.database.sql("""
                UPDATE order_lines SET state = 'cancelled', changed = now() WHERE order_id = (
                    SELECT order_id FROM order_lines WHERE is_credited AND state = 'paid'
                    ORDER BY md5(order_id) LIMIT 1)""")

    @contextlib.contextmanager
    def serving(self) -> Iterator[None]:
        """Sends page views during a block, and raises the error of any that has failed."""
        stopped = threading.Event()

        def view_pages() -> None:
            while not stopped.wait(0.05):
                self.view_page()

        with ThreadPoolExecutor(1) as pool:
            self.traffic = pool.submit(view_pages)
            try:
                yield
            finally:
                stopped.set()
                self.traffic.result()

    def wait_for_page_views(self, count: int = PAGE_VIEWS_BETWEEN_RESTARTS) -> None:
        goal = self.page_view_count + count
        wait_until("more pages were viewed", lambda: self.page_view_count >= goal or self.traffic.done())
        assert not self.traffic.done(), "the page views have ended"

    def count_events(self, event_type: str) -> int:
        return sum(count for (_, _, counted_type), count in self.event_counts.items() if counted_type == event_type)

    def expected_figures(self) -> dict[str, float]:
        def query(figure: str, condition: str = "true") -> float:
            [[value]] = self.database.sql(f"SELECT {figure} FROM order_lines WHERE state = 'paid' AND {condition}")
            return float(value)

        return {
            "impressions": self.count_events("impression"),
            "clicks": self.count_events("click"),
            "purchases": query("count(*)", "is_credited"),
            "revenue": query("sum(price)", "is_credited"),
            "shop_orders": query("count(DISTINCT order_id)"),
            "shop_revenue": query("sum(price)"),
            "experiment users": len(self.customers),
            "experiment clicks": self.count_events("click"),
            "experiment purchases": query("count(*)", "is_credited"),
            "experiment revenue": query("sum(price)", "is_credited"),
            "experiment total_revenue": query("sum(price)", "order_id LIKE 'order-%'"),
        }

    def reported_figures(self) -> dict[str, float]:
        figures: dict[str, float] = dict(self.cluster.call("GET", "/v1/results")["total"])
        arms = self.cluster.call("GET", "/v1/experiments/variety")["arms"]
        figures["experiment users"] = sum(arm["users"] for arm in arms)
        for metric in ["clicks", "purchases", "revenue", "total_revenue"]:
            figures[f"experiment {metric}"] = sum(arm[metric]["total"] for arm in arms)
        return figures

    def assert_exact(self, stage: str) -> None:
        """Asserts that each event and each paid line is stored once, and that the results and the experiment agree."""
        paid_lines = self.database.sql("SELECT customer, product, 'purchase' FROM order_lines WHERE state = 'paid'")
        expected_events = self.event_counts + Counter(map(tuple, paid_lines))
        events = map(json.loads, self.cluster.run_cli("export", "events").splitlines())
        # Release 0.2.0 stores a cancelled line as a return.
        counted_events = (event for event in events if event["type"] not in ("cancel", "return"))
        stored_events = Counter((event["user_id"], event["item_id"], event["type"]) for event in counted_events)
        assert not expected_events - stored_events, f"{stage}: lost {expected_events - stored_events}"
        assert not stored_events - expected_events, f"{stage}: doubled {stored_events - expected_events}"

        expected = self.expected_figures()
        deadline = time.monotonic() + SETTLING_SECONDS
        while True:
            reported = self.reported_figures()
            wrong = {name: (reported[name], value) for name, value in expected.items() if reported[name] != value}
            if not wrong:
                break
            assert time.monotonic() < deadline, f"{stage}: reported and true figures differ: {wrong}"
            time.sleep(1)
        self.cluster.run_cli("verify")
        print(f"{stage}: exact after {self.page_view_count} page views: {expected}", flush=True)


def new_event(user_id: str, item_id: str, event_type: str, **fields: object) -> dict[str, Any]:
    return {"event_id": uuid.uuid4().hex, "user_id": user_id, "item_id": item_id, "type": event_type, **fields}


def restart_all(shop: Shop, connector: Connector, binary: Path) -> None:
    """Restarts one member at a time with `binary`, and then the connector."""
    cluster = shop.cluster
    for member in cluster.node_processes + cluster.coordinator_processes:
        shop.restarting_member = member
        shop.wait_for_page_views(2)
        member.stop()
        member.command[0] = binary
        member.start()
        wait_until("the member is ready", member.is_ready)
        shop.restarting_member = None
        shop.wait_for_page_views()
    cluster.binary = binary
    connector.command[0] = str(binary)
    connector.restart()


def start_experiment(cluster: LocalCluster) -> None:
    cluster.run_cli("train", "--wait", "--force")
    cluster.call("PUT", "/v1/scenarios/home", {"n": 6})
    cluster.call("PUT", "/v1/scenarios/varied", {"n": 6, "diversity": 0.5})
    arms = ["--arm=control", "--arm=varied:scenario=varied"]
    cluster.run_cli("experiments", "start", "variety", "--scenario=home", *arms)
    time.sleep(2)  # New cluster metadata reaches all nodes within this time.


def upgrade(shop: Shop, connector: Connector, old_binary: Path, new_binary: Path) -> None:
    cluster = shop.cluster
    old_format = cluster.call("GET", "/v1/cluster")["format"]
    with shop.serving():
        shop.wait_for_page_views(100)
    connector.wait_for_two()
    shop.assert_exact("before")

    for stage, binary in [("upgraded", new_binary), ("taken back", old_binary), ("upgraded again", new_binary)]:
        with shop.serving():
            restart_all(shop, connector, binary)
        connector.wait_for_two()
        shop.assert_exact(stage)
        assert cluster.call("GET", "/v1/cluster")["format"] == old_format

    with shop.serving():
        shop.wait_for_page_views()
        cluster.run_cli("upgrade", "finalize")
        shop.compact_call_count = 0
        shop.wait_for_page_views(100)
        cluster.run_cli("train", "--wait", "--force")
        shop.wait_for_page_views()
    connector.wait_for_two()
    assert cluster.call("GET", "/v1/cluster")["format"] == old_format + 1
    assert shop.compact_call_count >= 100
    wait_until("the events are migrated", lambda: "event_migration_percent" not in cluster.call("GET", "/v1/cluster"))
    shop.assert_exact("finalized")

    connector.restart("--reconcile")
    wait_until("the connector has read all rows", lambda: connector.metric("reconciliations_total") >= 1)
    shop.assert_exact("source read again")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old_binary", type=Path)
    parser.add_argument("new_binary", type=Path, help="a binary of the next format")
    arguments = parser.parse_args()
    with start_database(PostgresServer) as database, tempfile.TemporaryDirectory(prefix="docent-") as directory:
        database.sql(SCHEMA)
        cluster = LocalCluster(arguments.old_binary, Path(directory), node_count=3)
        cluster.coordinator_count = 3
        with cluster.running(), Connector(cluster, database, *CONNECTOR_FLAGS) as connector:
            connector.wait_for_two()
            start_experiment(cluster)
            upgrade(Shop(cluster, database), connector, cluster.binary, arguments.new_binary.resolve())


if __name__ == "__main__":
    main()
