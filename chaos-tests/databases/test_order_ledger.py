"""Compares a shop's revenue and its rows' credit with a ledger, while orders arrive by file, database and collector.

DOCENT_SEED=N gives another history, and DOCENT_ROUNDS=N makes it N times as long.
"""

import contextlib
import csv
import io
import os
import random
import unittest
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any
from zoneinfo import ZoneInfo

from local_cluster import LocalCluster, start_cluster, wait_until
from local_databases import PASSWORD, PostgresServer, start_database
from test_databases import export

SEED = int(os.environ.get("DOCENT_SEED", "1"))
ROUND_COUNT = 4 * int(os.environ.get("DOCENT_ROUNDS", "1"))
# It is behind UTC, so an order whose wall clock is misread precedes its click.
ZONE = ZoneInfo("America/New_York")
ROWS = ["home", "cart"]
COLUMNS = {
    "order_id": "text",
    "line_id": "text",
    "customer_id": "text",
    "visitor_id": "text",
    "sku": "text",
    "quantity": "int",
    "price": "numeric",
    "line_discount": "numeric",
    "returned_quantity": "int",
    "currency": "text",
    "status": "text",
    "created_at": "timestamp",
    "updated_at": "timestamptz",
}


@dataclass
class Line:
    line_id: int
    item: str
    quantity: int
    price: int
    returned: int = 0
    # The row in which the buyer has clicked the item.
    row: str | None = None


@dataclass
class Order:
    number: str
    customer: str | None
    visitor: str | None
    placed: datetime
    changed: datetime
    currency: str
    paid_share: float
    lines: list[Line] = field(default_factory=list)
    is_cancelled: bool = False
    is_erased: bool = False


def ledger(orders: list[Order]) -> dict[tuple[str, str], float]:
    """Returns what the shop and each row have earned in each currency."""
    earned: Counter[tuple[str, str]] = Counter()
    for order in orders:
        for line in [] if order.is_cancelled else order.lines:
            for account in filter(None, ["shop", line.row]):
                earned[account, order.currency] += (line.quantity - line.returned) * line.price * order.paid_share
    return {key: round(amount, 2) for key, amount in earned.items() if amount}


def last_change_of_clocks(now: datetime) -> datetime:
    day = now - timedelta(days=6)
    while day.astimezone(ZONE).utcoffset() == (day - timedelta(days=1)).astimezone(ZONE).utcoffset():
        day -= timedelta(days=1)
    return day


class Shop:
    """A shop's orders, and the tracking calls that its changes cause."""

    def __init__(self, cluster: LocalCluster, generator: random.Random) -> None:
        self.cluster = cluster
        self.random = generator
        self.now = datetime.now(UTC).replace(microsecond=0)
        self.clock = self.now - timedelta(days=2)
        self.customers = [f"customer-{number}" for number in range(3 * ROUND_COUNT)]
        self.orders: list[Order] = []
        self.calls: list[dict[str, Any]] = []
        self.merges: list[tuple[str, str]] = []
        self.line_count = 0

    def tick(self) -> datetime:
        self.clock += timedelta(minutes=2)
        return self.clock

    def new_line(self) -> Line:
        self.line_count += 1
        return Line(self.line_count, f"p{self.line_count}", self.random.randint(1, 4), 4 * self.random.randint(1, 30))

    def track(self, event: str, order: Order, time: datetime, products: list[tuple[Line, int]]) -> None:
        listed = sum(line.price * quantity for line, quantity in products)
        properties = {
            "order_id": order.number,
            "currency": order.currency,
            "discount": listed * (1 - order.paid_share),
            "products": [{"sku": line.item, "price": line.price, "quantity": quantity} for line, quantity in products],
        }
        buyer = {"userId": order.customer} if order.customer else {"userId": "undefined", "anonymousId": order.visitor}
        call = {"type": "track", "event": event, "messageId": f"m{len(self.calls)}", "timestamp": time.isoformat()}
        self.calls.append(call | buyer | {"properties": properties})

    def track_state(self, event: str, order: Order, time: datetime) -> None:
        self.track(event, order, time, [(line, line.quantity) for line in order.lines])

    def place_order(self) -> None:
        day = self.random.choice([self.now - timedelta(days=6), last_change_of_clocks(self.now)])
        local_day = (day + timedelta(days=self.random.randint(-2, 2))).astimezone(ZONE)
        placed = local_day.replace(hour=self.random.randint(5, 23), minute=self.random.randrange(60), second=17)
        customer = self.random.choice([None, self.random.choice(self.customers), self.random.choice(self.customers)])
        visitor = self.random.choice([None, f"{self.random.getrandbits(128):032x}"])
        currency = self.random.choice(["EUR", "JPY"])
        paid_share = self.random.choice([1, 0.75, 0.5])
        order = Order(f"A{len(self.orders)}", customer, visitor, placed, placed, currency, paid_share)
        order.lines = [self.new_line() for _ in range(self.random.randint(1, 3))]
        self.orders.append(order)
        if shopper := f"publishable:{visitor}" if visitor else customer:
            self.click(shopper, order.lines[0], placed - timedelta(minutes=10))
        if customer and visitor:
            self.merges.append((customer, f"publishable:{visitor}"))
        self.track_state("Order Completed", order, placed)

    def click(self, user: str, line: Line, time: datetime) -> None:
        line.row = self.random.choice(ROWS)
        request = {"user_id": user, "scenario": line.row, "deadline_ms": 30_000}
        list_id = self.cluster.call("POST", "/v1/recommend", request)["recommendation_id"]
        event = {"user_id": user, "item_id": line.item, "type": "click", "recommendation_id": list_id}
        self.cluster.call("POST", "/v1/events", {"events": [event | {"timestamp": time.isoformat()}]})

    def change(self, is_eligible: Callable[[Order], object]) -> Order | None:
        """Chooses an order, and gives it a new time of change."""
        eligible = [order for order in self.orders if not order.is_erased and is_eligible(order)]
        order = self.random.choice(eligible) if eligible else None
        if order:
            order.changed = self.tick()
        return order

    def edit_order(self) -> None:
        if order := self.change(lambda order: not order.is_cancelled and not order.lines[-1].returned):
            order.lines[-1:] = self.random.choice([[self.new_line()], [order.lines[-1], self.new_line()]])
            self.track_state("Order Updated", order, order.changed)

    def refund_unit(self) -> None:
        if order := self.change(
            lambda order: not order.is_cancelled and order.lines[0].returned < order.lines[0].quantity
        ):
            order.lines[0].returned += 1
            self.track("Order Refunded", order, order.changed, [(order.lines[0], 1)])

    def cancel_order(self) -> None:
        if order := self.change(lambda order: not order.is_cancelled):
            order.is_cancelled = True
            self.track("Order Cancelled", order, order.changed, [])

    def reinstate_order(self) -> None:
        """The shop's tracking knows no call for this."""
        if order := self.change(lambda order: order.is_cancelled):
            order.is_cancelled = False

    def register_guest(self) -> None:
        if order := self.change(lambda order: not order.customer and not order.visitor):
            order.customer = self.random.choice(self.customers)

    def erase_customer(self) -> None:
        """The shop keeps the orders, under the customer or as a guest's, and cancels one of them."""
        customer = self.random.choice([order.customer for order in self.orders if order.customer in self.customers])
        self.customers.remove(customer)
        self.cluster.run_cli("users", "erase", customer)
        orders = [order for order in self.orders if order.customer == customer]
        orders[0].is_cancelled = True
        for order in orders:
            order.is_erased, order.changed = True, self.tick()
            if self.random.random() < 0.5:
                order.customer = order.visitor = None

    def table(self) -> str:
        text = io.StringIO()
        writer = csv.writer(text, lineterminator="\n")
        writer.writerow(COLUMNS)
        for order in self.orders:
            for line in order.lines:
                discount = line.quantity * line.price * (1 - order.paid_share)
                ids = [order.number, line.line_id, order.customer, order.visitor, line.item]
                amounts = [line.quantity, line.price, discount, line.returned, order.currency]
                times = [f"{order.placed:%F %T}", f"{order.changed.astimezone(UTC):%FT%TZ}"]
                writer.writerow([*ids, *amounts, "cancelled" if order.is_cancelled else "paid", *times])
        return text.getvalue()


class OrderLedgerTests(unittest.TestCase):
    maxDiff = 4_000

    def test_revenue_and_credit_equal_the_ledger_whichever_way_and_however_often_orders_arrive(self) -> None:
        self.random = random.Random(SEED)
        self.database = self.enterContext(start_database(PostgresServer))
        self.database.sql(f"CREATE TABLE lines ({', '.join(f'{name} {kind}' for name, kind in COLUMNS.items())})")
        self.cluster = self.enterContext(start_cluster())
        self.cluster.call("PUT", "/v1/schema", self.cluster.call("GET", "/v1/schema") | {"time_zone": ZONE.key})
        self.cluster.call("PUT", "/v1/items", {"items": [{"item_id": "p1"}]})
        for row in ROWS:
            self.cluster.call("PUT", f"/v1/scenarios/{row}", {"n": 3})
        self.shop = shop = Shop(self.cluster, self.random)
        self.steps: list[str] = []
        exports: list[str] = []

        for number in range(ROUND_COUNT):
            sent_count = len(shop.calls)
            edits = [shop.edit_order, shop.refund_unit, shop.refund_unit, shop.cancel_order, shop.register_guest]
            changes = 2 * edits + [shop.reinstate_order] * (number > 0)
            self.random.shuffle(changes)
            for change in 6 * [shop.place_order] + changes:
                change()

            exports.append(shop.table())
            arrivals = [partial(self.merge, *pair) for pair in shop.merges]
            if number == 0:
                self.collect(shop.calls)
                self.deliver(arrivals)
                self.assert_books_balance("the collector alone")
            records = [partial(self.import_file, exports[-1]), partial(self.read_database, exports[-1])]
            arrivals += self.random.sample(records, self.random.randint(1, 2))
            arrivals.append(partial(self.import_file, self.random.choice(exports)))
            calls = shop.calls[sent_count:] + self.random.sample(shop.calls, 8)
            self.random.shuffle(calls)
            self.deliver(arrivals + [partial(self.collect, calls[start::3]) for start in range(3)])
            shop.merges.clear()
            self.assert_books_balance(f"round {number}")
            if number % 2:
                shop.erase_customer()

        self.read_database(shop.table())
        self.assert_books_balance("the last erasure")
        self.assert_undo_gives_the_state_before()

    def deliver(self, arrivals: list[Callable[[], None]]) -> None:
        for arrival in self.random.sample(arrivals, len(arrivals)):
            arrival()

    def merge(self, customer: str, visitor: str) -> None:
        self.cluster.call("POST", f"/v1/users/{customer}/merge", {"from": visitor})

    def collect(self, calls: list[dict[str, Any]]) -> None:
        self.steps.append("collector")
        self.cluster.call("POST", "/v1/batch", {"batch": calls})

    def import_file(self, table: str) -> None:
        self.steps.append("file")
        self.cluster.run_cli("import", self.cluster.write_file("orders.csv", table).name)

    def read_database(self, table: str) -> None:
        self.steps.append("database")
        self.database.sql(f"TRUNCATE lines; COPY lines FROM STDIN (FORMAT csv, HEADER);\n{table}\\.\n")
        password = f"--password-file={self.cluster.write_file('password', PASSWORD)}"
        query = "--events-query=SELECT * FROM lines WHERE updated_at >= :since ORDER BY order_id"
        self.cluster.run_cli("connect", "database", self.database.url, password, query, "--once", "--reconcile")

    def reported(self) -> dict[tuple[str, str], float]:
        first_day = last_change_of_clocks(self.shop.now) - timedelta(days=4)
        report = self.cluster.call("GET", f"/v1/results?by=scenario&from={first_day:%F}")
        amounts = {}
        for row in report["rows"]:
            for part in row["by_currency"] or [row | {"currency": report["currency"]}]:
                amounts[row.get("scenario"), part["currency"]] = part["revenue"]
        for part in report["total"]["by_currency"] or [report["total"] | {"currency": report["currency"]}]:
            amounts["shop", part["currency"]] = part["shop_revenue"]
        return {key: round(amount, 2) for key, amount in amounts.items() if amount}

    def assert_books_balance(self, step: str, expected: dict[tuple[str, str], float] | None = None) -> None:
        expected = expected or ledger(self.shop.orders)
        with contextlib.suppress(TimeoutError):
            wait_until("the revenue is counted", lambda: self.reported() == expected, timeout_seconds=30)
        self.assertEqual(self.reported(), expected, f"with DOCENT_SEED={SEED}, after {step} ({', '.join(self.steps)})")
        self.steps.clear()

    def assert_undo_gives_the_state_before(self) -> None:
        shop = self.shop
        events, earned = export(self.cluster, "events"), ledger(shop.orders)
        for change in 2 * [
            shop.edit_order,
            shop.refund_unit,
            shop.cancel_order,
            shop.reinstate_order,
            shop.register_guest,
        ]:
            change()
        self.import_file(shop.table())
        self.assert_books_balance("the last import")
        number = self.cluster.call("GET", "/v1/imports")["imports"][-1]["number"]
        self.cluster.run_cli("imports", "undo", str(number))
        self.assert_books_balance("its undo", earned)
        self.assertCountEqual(map(content, export(self.cluster, "events")), map(content, events))


def content(event: dict[str, Any]) -> tuple[object, ...]:
    return tuple(event.get(name) for name in ["user_id", "session_id", "item_id", "type", "value", "timestamp"])


if __name__ == "__main__":
    unittest.main()
