"""Changes a shop's orders at random during faults, and checks that Docent keeps its revenue and nothing of the erased.

DOCENT_SEED=N gives another history, and DOCENT_ROUNDS=N repeats each fault N times.
"""

import contextlib
import functools
import os
import random
import time
import unittest
from collections.abc import Iterator

from local_cluster import LocalCluster, start_cluster, wait_until
from local_databases import Connector, DatabaseServer, PostgresServer, PostgresStandby, start_database
from test_databases import export

SEED = int(os.environ.get("DOCENT_SEED", 1))
ROUND_COUNT = int(os.environ.get("DOCENT_ROUNDS", 1))
# Beside this many orders, the deleted ones are few enough to be reconciled without a confirmation.
FIRST_ORDER_COUNT = 200
PRODUCT_COUNT = 100
OVERLAP_SECONDS = 2

SCHEMA = f"""
    CREATE TABLE products (id int PRIMARY KEY);
    CREATE TABLE orders (
        id int PRIMARY KEY, customer text, visitor text, placed timestamptz, status text DEFAULT 'paid',
        changed timestamptz DEFAULT now());
    CREATE TABLE lines (
        id serial PRIMARY KEY, order_id int REFERENCES orders ON DELETE CASCADE,
        product int REFERENCES products ON DELETE SET NULL, quantity int, price numeric);
    INSERT INTO products SELECT generate_series(1, {PRODUCT_COUNT});
"""
ALL_LINES = "lines JOIN orders ON orders.id = order_id"
CONNECTOR_FLAGS = [
    "--items-query=SELECT id AS item_id, 'Tea ' || id AS title FROM products",
    f"""--events-query=SELECT lines.id AS line_id, order_id, customer AS user_id, visitor AS visitor_id,
        product AS item_id, placed AS timestamp, quantity, price, status FROM {ALL_LINES} WHERE changed >= :since""",
    f"--overlap={OVERLAP_SECONDS}",
    "--time-zone=UTC",
]


class GeneratedShop:
    """A shop's tables, and the changes that its customers and its staff make."""

    def __init__(self, database: DatabaseServer, generator: random.Random) -> None:
        self.database = database
        self.random = generator
        self.products = list(range(1, PRODUCT_COUNT + 1))
        self.customers = [f"customer-{number}" for number in range(30 * ROUND_COUNT)]
        self.last_order = 1_000
        self.erased_users: set[str] = set()
        self.erased_orders: set[str] = set()
        orders = [self.compose_order(age_hours) for age_hours in range(FIRST_ORDER_COUNT, 0, -1)]
        database.sql(SCHEMA + "".join(orders))

    def compose_order(self, age_hours: int) -> str:
        """Returns the statements for an order of a customer or a guest, with or without the cookie of the tag."""
        self.last_order += 1
        customer = self.random.choice(["NULL", f"'{self.random.choice(self.customers)}'"])
        visitor = self.random.choice(["NULL", f"'{self.random.getrandbits(128):032x}'"])
        lines = [
            f"(DEFAULT, {self.last_order}, {product}, {self.random.randint(1, 3)}, {self.random.randint(1, 999) / 100})"
            for product in self.random.sample(self.products, self.random.randint(1, 3))
        ]
        return f"""
            INSERT INTO orders VALUES ({self.last_order}, {customer}, {visitor}, now() - interval '{age_hours} hours');
            INSERT INTO lines VALUES {", ".join(lines)};"""

    def choose_order(self, condition: str = "true") -> str:
        """Chooses among the latest orders, so that several changes meet in one.

        It is never an erased order. Only a sum remains of that, so Docent could not follow a change of its amount.
        """
        rows = self.database.sql(f"SELECT id FROM orders WHERE {condition} ORDER BY id")
        orders = [order for (order,) in rows if order not in self.erased_orders]
        return self.random.choice(orders[-15:])

    def update_order(self, order: str, assignment: str) -> None:
        self.database.sql(f"UPDATE orders SET {assignment}, changed = now() WHERE id = {order}")

    def place_order(self) -> None:
        self.database.sql(f"BEGIN; {self.compose_order(age_hours=0)} COMMIT")

    def cancel_or_reopen_order(self) -> None:
        self.update_order(self.choose_order(), "status = CASE status WHEN 'paid' THEN 'cancelled' ELSE 'paid' END")

    def change_quantities(self) -> None:
        order = self.choose_order()
        self.database.sql(f"""
            UPDATE lines SET quantity = {self.random.randint(1, 9)} WHERE order_id = {order};
            UPDATE orders SET changed = now() WHERE id = {order}""")

    def register_guest(self) -> None:
        self.update_order(self.choose_order("customer IS NULL"), f"customer = '{self.random.choice(self.customers)}'")

    def move_order(self) -> None:
        customer = self.random.choice(self.customers)
        self.update_order(self.choose_order("customer IS NOT NULL"), f"customer = '{customer}', visitor = NULL")

    def delete_product(self) -> None:
        order = self.choose_order("id IN (SELECT order_id FROM lines WHERE product IS NOT NULL)")
        [[product]] = self.database.sql(f"SELECT min(product) FROM lines WHERE order_id = {order}")
        self.database.sql(f"DELETE FROM products WHERE id = {product}")
        self.products.remove(int(product))

    def make_changes(self) -> None:
        edits = [self.cancel_or_reopen_order, self.change_quantities, self.register_guest, self.move_order]
        changes = 4 * [self.place_order] + 2 * edits + [self.delete_product]
        self.random.shuffle(changes)
        for change in changes:
            change()

    def erase_customer(self, cluster: LocalCluster) -> None:
        """Erases a customer in Docent. The shop keeps the orders: unchanged, as a guest's, or in a shared account."""
        order = self.choose_order("customer IS NOT NULL")
        [[customer]] = self.database.sql(f"SELECT customer FROM orders WHERE id = {order}")
        cluster.run_cli("users", "erase", customer)
        self.customers.remove(customer)
        self.erased_users.add(customer)
        query = f"SELECT id, visitor FROM orders WHERE customer = '{customer}' ORDER BY id"
        for order, visitor in self.database.sql(query):
            self.erased_users.add(f"publishable:{visitor}")
            self.erased_orders.add(order)
            owner = self.random.choice(["customer", "NULL", "NULL, visitor = NULL", "'archive', visitor = NULL"])
            self.update_order(order, f"customer = {owner}")

    def revenue(self) -> str:
        query = f"SELECT round(sum(quantity * price), 2) FROM {ALL_LINES} WHERE status = 'paid'"
        return self.database.sql(query)[0][0]

    def expected_events(self) -> list[list[str]]:
        lines = self.database.sql(f"""
            SELECT order_id, coalesce(customer, 'publishable:' || visitor, 'session:' || order_id),
                CASE status WHEN 'paid' THEN 'purchase' ELSE 'cancel' END, round(quantity * price, 2)
            FROM {ALL_LINES}""")
        return [line for line in lines if line[0] not in self.erased_orders]


class GeneratedShopTests(unittest.TestCase):
    maxDiff = 4_000

    def test_the_books_balance_and_the_erased_stay_away_through_changes_and_faults(self) -> None:
        self.random = random.Random(SEED)
        self.primary = self.enterContext(start_database(PostgresServer))
        self.shop = GeneratedShop(self.primary, self.random)
        self.standby = self.enterContext(start_database(functools.partial(PostgresStandby, primary=self.primary)))
        self.cluster = self.enterContext(start_cluster(node_count=3))
        # An order's former and new owner must be able to lie in different shards.
        self.cluster.run_cli("shards", "split", "users", "--wait")
        faults = [self.stalled_standby, self.killed_node, self.killed_connector, self.reread, self.deleted_order]
        faults *= ROUND_COUNT
        self.random.shuffle(faults)

        with Connector(self.cluster, self.standby, *CONNECTOR_FLAGS) as self.connector:
            self.assert_books_balance("the first load")
            # The last reread offers every erased order again.
            for number, fault in enumerate([*faults, self.reread], start=1):
                with fault():
                    # This comes first, because an erasure also refuses the orders that Docent has not read yet.
                    self.shop.erase_customer(self.cluster)
                    self.shop.make_changes()
                self.assert_books_balance(f"fault {number}, {fault.__name__}")

    @contextlib.contextmanager
    def stalled_standby(self) -> Iterator[None]:
        self.standby.sql("SELECT pg_wal_replay_pause()")
        yield
        time.sleep(OVERLAP_SECONDS + 1)
        # A first poll records the position. If that came from a clock, it would now lie beyond the changes.
        self.connector.restart()
        self.connector.wait_for_two("failed_polls_total")
        self.standby.sql("SELECT pg_wal_replay_resume()")

    @contextlib.contextmanager
    def killed_node(self) -> Iterator[None]:
        yield
        node = self.random.choice(self.cluster.node_processes)
        time.sleep(self.random.random())
        node.kill()
        self.shop.make_changes()
        self.connector.wait_for_two()
        node.start()
        wait_until("the node is back", self.cluster.is_ready)

    @contextlib.contextmanager
    def killed_connector(self) -> Iterator[None]:
        self.connector.kill()
        yield
        # These kills are meant to meet the poll that catches up.
        for _ in range(4):
            self.connector.start()
            time.sleep(self.random.uniform(0.05, 0.5))
            self.connector.kill()
        self.connector.start()

    @contextlib.contextmanager
    def reread(self) -> Iterator[None]:
        yield
        self.connector.restart("--reconcile")

    @contextlib.contextmanager
    def deleted_order(self) -> Iterator[None]:
        yield
        order = self.shop.choose_order()
        self.primary.sql(f"DELETE FROM orders WHERE id = {order}")
        self.wait_for_standby()
        self.connector.restart("--reconcile")

    def wait_for_standby(self) -> None:
        [[position]] = self.primary.sql("SELECT pg_current_wal_flush_lsn()")
        query = f"SELECT 1 WHERE pg_last_wal_replay_lsn() >= '{position}'"
        wait_until("the standby has caught up", lambda: self.standby.sql(query))

    def reported_revenue(self) -> str:
        return f"{self.cluster.call('GET', '/v1/results')['total']['shop_revenue']:.2f}"

    def assert_books_balance(self, step: str) -> None:
        message = f"with DOCENT_SEED={SEED}, after {step}"
        self.wait_for_standby()
        self.connector.wait_for_two()
        events = export(self.cluster, "events")
        stored = [[event["session_id"], event["user_id"], event["type"], f"{event['value']:.2f}"] for event in events]
        self.assertCountEqual(stored, self.shop.expected_events(), message)
        self.assertFalse(self.shop.erased_users & {user["user_id"] for user in export(self.cluster, "users")}, message)

        revenue = self.shop.revenue()
        # A new leader needs some time to count its shard.
        with contextlib.suppress(TimeoutError):
            wait_until("the revenue is counted", lambda: self.reported_revenue() == revenue, timeout_seconds=60)
        self.assertEqual(self.reported_revenue(), revenue, message)


if __name__ == "__main__":
    unittest.main()
