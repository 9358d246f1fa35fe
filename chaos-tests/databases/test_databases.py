"""Tests `docent import database` and `docent connect database` between real servers and a real cluster."""

import contextlib
import itertools
import json
import random
import re
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from database_recipe import ADDED_TO_SHOP, BLOCKS, RecipeShell
from local_cluster import LocalCluster, start_cluster, wait_until
from local_databases import PASSWORD, Connector, DatabaseServer, MariadbServer, PostgresServer, start_database

PRODUCT_COUNT = 40
WRITER_COUNT = 8
SCHEMA = f"""
    DROP TABLE IF EXISTS products, order_lines;
    CREATE TABLE products (id int PRIMARY KEY, name text, price int, active boolean);
    CREATE TABLE order_lines (
        id int PRIMARY KEY, order_id int, customer int, product int, quantity int, state text, changed timestamp(6));
    INSERT INTO products VALUES {", ".join(f"({n}, 'Tea {n}', 5, true)" for n in range(1, PRODUCT_COUNT + 1))};
"""
ITEMS = "SELECT id AS item_id, name AS title, price FROM products WHERE active"
ORDERS = """
    SELECT id AS line_id, order_id, customer AS user_id, product AS item_id, quantity, 3 AS price, state AS status,
        CAST('2026-01-01' AS date) AS timestamp
    FROM order_lines WHERE changed >= :since;"""
QUERIES = [f"--items-query={ITEMS}", f"--events-query={ORDERS}"]


def export(cluster: LocalCluster, kind: str) -> list[Any]:
    return [json.loads(line) for line in cluster.run_cli("export", kind).splitlines()]


def shown_items(cluster: LocalCluster) -> list[list[str]]:
    shown = [item for item in export(cluster, "items") if "expires_ms" not in item]
    return sorted([item["item_id"], item["title"], str(item["attributes"]["price"])] for item in shown)


class PostgresTests(unittest.TestCase):
    kind: type[DatabaseServer] = PostgresServer
    sleep_function = "pg_sleep"
    set_western_time_zone = "ALTER DATABASE postgres SET timezone = 'Etc/GMT+8'"
    call_next_value = "nextval('counter')"
    local_time_type = "timestamp"
    binary_id = "repeat('ff', 16)"
    two_categories = "ARRAY['green', 'loose']"

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(start_database(cls.kind))

    def setUp(self) -> None:
        self.server.sql(f"{SCHEMA} {self.set_western_time_zone}")

    def run_import(self, cluster: LocalCluster, *flags: str, parameters: str = "") -> None:
        cluster.write_file("password", f"{PASSWORD}\n")
        cluster.run_cli("import", "database", self.server.url + parameters, "--password-file=password", *flags)

    def assert_in_step(self, cluster: LocalCluster) -> None:
        self.assertEqual(shown_items(cluster), sorted(self.server.sql(ITEMS)))
        lines = self.server.sql("SELECT order_id, customer, product, state, 3 * quantity FROM order_lines")
        types = {"paid": "purchase", "cancelled": "cancel"}
        expected = [(*ids, types[state], float(total)) for *ids, state, total in lines if total != "0"]
        fields = ["session_id", "user_id", "item_id", "type", "value"]
        self.assertCountEqual([tuple(event[name] for name in fields) for event in export(cluster, "events")], expected)

    def write_until(self, stopped: threading.Event, writer: int) -> None:
        """Places, edits and cancels orders and changes products, in transactions that commit after their time."""
        draw = random.Random(writer).randint
        first_order = (writer + 1) * 100_000
        for order in itertools.count(first_order):
            if stopped.is_set():
                return
            line = f"{order}, {draw(1, 20)}, {draw(1, PRODUCT_COUNT)}, 1, 'paid', now()"
            edit = "state = 'cancelled'" if draw(0, 2) == 0 else f"quantity = {draw(0, 9)}, state = 'paid'"
            edited_line = draw(2 * first_order, 2 * order)
            # The server is killed meanwhile, and whatever it has kept is the truth.
            with contextlib.suppress(ChildProcessError):
                self.server.sql(f"""
                    BEGIN;
                    INSERT INTO order_lines VALUES ({2 * order}, {line}), ({2 * order + 1}, {line});
                    UPDATE order_lines SET {edit}, changed = now() WHERE id = {edited_line} AND quantity > 0;
                    UPDATE products SET price = {draw(1, 99)}, active = id > {draw(0, 10)} WHERE id = {draw(1, 30)};
                    SELECT {self.sleep_function}({draw(0, 1_500) / 1_000});
                    COMMIT;""")
            time.sleep(0.1)

    def test_the_cluster_equals_the_database_after_kills_of_the_connector_a_node_and_the_database(self) -> None:
        stopped = threading.Event()
        with start_cluster(node_count=3) as cluster, Connector(cluster, self.server, *QUERIES) as connector:
            with ThreadPoolExecutor(WRITER_COUNT) as pool:
                writers = [pool.submit(self.write_until, stopped, writer) for writer in range(WRITER_COUNT)]
                try:
                    connector.wait_for_two()
                    cluster.node_processes[0].kill()
                    time.sleep(1.2)  # so that the next kill probably meets a poll that waits for a leader
                    connector.kill()
                    connector.start()
                    connector.wait_for_two()
                    cluster.node_processes[0].start()
                    self.server.kill()
                    connector.wait_for_two("failed_polls_total")
                    self.server.start()
                    connector.wait_for_two()
                finally:
                    stopped.set()
            for writer in writers:
                writer.result()
            connector.wait_for_two()
            self.assertTrue(self.server.sql("SELECT id FROM order_lines WHERE state = 'cancelled'"))
            self.assert_in_step(cluster)
            self.assertNotIn("horse", connector.log_path.read_text())

    def test_a_connector_keeps_its_place_writes_only_changes_and_empties_no_catalog(self) -> None:
        self.server.sql("INSERT INTO order_lines VALUES (1, 1, 1, 1, 2, 'paid', '2026-01-01')")
        with start_cluster() as cluster, Connector(cluster, self.server, *QUERIES) as connector:
            connector.wait_for_two()
            connector.kill()
            connector.start()
            connector.wait_for_two()
            self.assertEqual(connector.metric("writes_total"), 0)
            self.assertRegex(cluster.run_cli("status"), rf"follows  {self.server.scheme}://.* lag \d+ s")

            # The line is stamped before the position, as that of a long transaction is.
            self.server.sql("""
                UPDATE order_lines SET quantity = 3, changed = now() - INTERVAL '2' MINUTE;
                UPDATE products SET active = false WHERE id = 2""")
            connector.wait_for_two()
            self.assert_in_step(cluster)
            self.assertEqual(connector.metric("writes_total"), 2)

            catalog = shown_items(cluster)
            self.server.sql("UPDATE products SET active = id < 4")
            connector.wait_for_two("failed_polls_total")
            self.assertEqual(shown_items(cluster), catalog)
            self.assertGreater(connector.metric("lag_seconds"), 0)
            connector.wait_for_two("failed_polls_total")
            self.assertIn("keeps failing", cluster.run_cli("status"))

            cluster.call("DELETE", "/v1/users/1")
            self.server.sql("UPDATE order_lines SET quantity = 4, changed = now(); UPDATE products SET active = true")
            connector.wait_for_two()
            self.assertEqual(len(shown_items(cluster)), PRODUCT_COUNT)
            self.assertEqual(export(cluster, "events"), [])

    def test_a_reconciliation_removes_only_its_own_deleted_lines_and_one_fault_stops_nothing_else(self) -> None:
        lines = [f"({n}, {n}, {n}, {n}, 1, 'paid', '2026-01-{n:02} 12:00')" for n in range(1, 31)]
        self.server.sql(f"INSERT INTO order_lines VALUES {', '.join(lines)}; DELETE FROM products WHERE id = 1")
        orders = ORDERS.replace("'2026-01-01' AS date", f"changed AS {self.local_time_type}")
        with start_cluster() as cluster:
            cluster.write_file("password", PASSWORD)

            def poll(*flags: str, items: str = ITEMS, events: str = orders) -> None:
                flags += ("--password-file=password", f"--items-query={items}", f"--events-query={events}")
                cluster.run_cli("connect", "database", self.server.url, "--once", *flags)

            def stored(field: str) -> dict[int, Any]:
                return {int(event["session_id"]): event[field] for event in export(cluster, "events")}

            poll("--time-zone=America/Bogota")
            self.assertEqual(shown_items(cluster), sorted(self.server.sql(ITEMS)))
            in_bogota_ms = stored("timestamp")[9]
            poll()
            self.assertEqual(stored("timestamp")[9], in_bogota_ms)
            poll("--time-zone=UTC")
            self.assertEqual(in_bogota_ms - stored("timestamp")[9], 5 * 3_600_000)
            poll(events=orders.replace("WHERE", "WHERE id = 12 AND"))
            self.assertEqual(cluster.run_cli("status").count("follows "), 1)

            # The first five are archived, and line 12 now belongs to the other query.
            self.server.sql("""
                DELETE FROM order_lines WHERE id <= 5 OR id IN (10, 12);
                UPDATE order_lines SET state = 'cancelled', changed = changed WHERE id = 9""")
            with self.assertRaisesRegex(RuntimeError, "items-query failed"):
                poll(items="SELECT id FROM nowhere")
            self.assertEqual(set(stored("type")), set(range(1, 31)) - {10})
            self.assertEqual(stored("type")[9], "cancel")

            self.server.sql("DELETE FROM order_lines WHERE id > 18")
            with self.assertRaisesRegex(RuntimeError, "--confirm-removal"):
                poll()
            self.assertEqual(len(stored("type")), 29)
            poll("--confirm-removal", "--max-errors=1", items=f"{ITEMS} UNION ALL SELECT NULL, 'No id', 1")
            self.assertEqual(len(stored("type")), 17)

            self.run_import(cluster, f"--items-query=SELECT {self.binary_id} AS item_id, 'Cup' AS title")
            self.assertEqual(cluster.call("GET", f"/v1/items/{'ff' * 16}")["title"], "Cup")

    def test_a_reconciliation_removes_a_keyed_row_that_was_deleted_or_has_another_user(self) -> None:
        self.server.sql("""
            DROP TABLE IF EXISTS wishes;
            CREATE TABLE wishes (id int, owner varchar(9), product varchar(9));
            INSERT INTO wishes VALUES (1, 'ann', 'a'), (2, 'ann', 'b'), (3, 'ann', 'c')""")
        wishes = "SELECT id AS event_id, owner AS user_id, product AS item_id, 'add_to_wishlist' AS type FROM wishes"
        with start_cluster() as cluster:
            cluster.write_file("password", PASSWORD)

            def poll() -> list[tuple[str, str]]:
                flags = ("--once", "--password-file=password", f"--events-query={wishes}")
                cluster.run_cli("connect", "database", self.server.url, *flags)
                return sorted((event["user_id"], event["item_id"]) for event in export(cluster, "events"))

            self.assertEqual(poll(), [("ann", "a"), ("ann", "b"), ("ann", "c")])
            self.server.sql("DELETE FROM wishes WHERE id = 1; UPDATE wishes SET owner = 'bob' WHERE id = 2")
            self.assertEqual(poll(), [("ann", "c"), ("bob", "b")])
            self.server.sql("UPDATE wishes SET owner = 'ann'")
            self.assertEqual(poll(), [("ann", "b"), ("ann", "c")])

    def test_a_connector_holds_back_the_orders_of_an_unknown_status_until_the_schema_explains_it(self) -> None:
        self.server.sql("""
            INSERT INTO order_lines
            VALUES (1, 1, 1, 1, 1, 'paid', '2026-01-01'), (2, 2, 2, 2, 1, 'ready', '2026-01-01')""")
        with start_cluster() as cluster, Connector(cluster, self.server, *QUERIES):
            wait_until("the status names the problem", lambda: "holds back" in cluster.run_cli("status"))
            self.assertEqual([event["session_id"] for event in export(cluster, "events")], ["1"])
            cluster.call("PUT", "/v1/schema", cluster.call("GET", "/v1/schema") | {"order_statuses": {"Ready": "sale"}})
            wait_until("the second order is stored", lambda: len(export(cluster, "events")) == 2)

    def test_a_poll_shares_a_discount_among_all_lines_of_an_order_although_one_has_changed(self) -> None:
        self.server.sql(f"""
            DROP TABLE IF EXISTS sales;
            CREATE TABLE sales (
                id int, number int, product int, price int, discount int, cancelled bit(1),
                changed {self.local_time_type});
            INSERT INTO sales VALUES
                (1, 1, 1, 60, 20, b'0', '2026-01-01'), (2, 1, 2, 40, 20, b'0', '2026-01-01'),
                (3, 2, 3, 50, 0, b'0', '2026-01-01'), (4, 2, 4, 10, 0, b'1', '2026-01-01'),
                (5, 2, 5, 20, 0, b'0', '2026-01-01'), (6, NULL, 6, 7, 0, b'0', '2026-01-01')""")
        query = """--events-query=
            SELECT id AS line_id, number AS order_id, 'ann' AS user_id, product AS item_id, 1 AS quantity, price,
                discount AS order_discount, cancelled, CAST('2026-01-01' AS date) AS timestamp
            FROM sales WHERE changed >= :since -- the end"""
        with start_cluster() as cluster, Connector(cluster, self.server, query):

            def paid() -> dict[str, float]:
                sales = [event for event in export(cluster, "events") if event["type"] == "purchase"]
                return {event["item_id"]: event["value"] for event in sales}

            wait_until("the first poll is recorded", lambda: "follows " in cluster.run_cli("status"))
            self.assertEqual(paid(), {"1": 48, "2": 32, "3": 50, "5": 20, "6": 7})
            self.server.sql("""
                BEGIN;
                DELETE FROM sales WHERE id = 5;
                UPDATE sales SET price = price + 100, changed = now() WHERE id IN (2, 3, 6);
                COMMIT;""")
            expected = {"1": 54, "2": 126, "3": 150, "6": 107}
            with contextlib.suppress(TimeoutError):
                wait_until("the change is stored", lambda: paid() == expected, timeout_seconds=30)
            self.assertEqual(paid(), expected)

    def test_orders_without_a_number_count_once_when_their_zone_is_named_later(self) -> None:
        self.server.sql("""
            INSERT INTO order_lines
            VALUES (1, 1, 1, 1, 1, 'paid', '2026-01-01'), (2, 1, 1, 2, 1, 'paid', '2026-01-01')""")
        noon = f"CAST('2026-01-01 12:00' AS {self.local_time_type})"
        query = f"""--events-query=
            SELECT id AS line_id, customer AS user_id, product AS item_id, quantity, 3 AS price, {noon} AS timestamp
            FROM order_lines"""
        with start_cluster() as cluster:
            for flags, hour in [([], 12), (["--time-zone=America/Bogota"], 17), (["--time-zone=Asia/Tokyo"], 3)]:
                self.run_import(cluster, query, *flags)
                hours = [time.gmtime(event["timestamp"] / 1_000).tm_hour for event in export(cluster, "events")]
                self.assertEqual(hours, [hour, hour])

    def test_an_import_verifies_tls_cannot_write_and_stores_nothing_of_a_failed_query(self) -> None:
        title = 'Thé "vert", 🍵'
        self.server.sql(f"CREATE SEQUENCE counter; UPDATE products SET name = '{title}', price = NULL WHERE id = 1")
        fails_halfway = "SELECT id, (SELECT name FROM products WHERE id > 38 AND p.id > 30) AS title FROM products p"
        with start_cluster() as cluster:
            for query, message in [
                (f"SELECT {self.call_next_value} AS item_id", "(?i)read.only transaction"),
                ("SELECT 1; COMMIT; DELETE FROM products", "multiple commands|SQL syntax"),
                (fails_halfway, "more than (one|1) row"),
            ]:
                with self.assertRaisesRegex(RuntimeError, message):
                    self.run_import(cluster, f"--items-query={query}")
            with self.assertRaisesRegex(RuntimeError, "sslrootcert"):
                self.run_import(cluster, *QUERIES, parameters="?sslmode=verify-full")
            with self.assertRaisesRegex(RuntimeError, "list of processes"):
                cluster.run_cli("import", "database", self.server.url.replace("@", ":secret@"), *QUERIES)
            self.run_import(cluster, *QUERIES, "--dry-run", parameters="?sslmode=require")
            by_other_name = self.server.url.replace("127.0.0.1", "localhost") + "?sslmode=verify-ca&sslrootcert="
            dry_run = ["import", "database", "--password-file=password", "--dry-run", *QUERIES]
            cluster.run_cli(*dry_run, f"{by_other_name}{self.server.directory}/ca.pem")
            with self.assertRaisesRegex(RuntimeError, "UnknownIssuer"):
                cluster.run_cli(*dry_run, f"{by_other_name}/etc/ssl/certs/ca-certificates.crt")
            self.assertEqual(export(cluster, "items"), [])

            items = f"--items-query=SELECT id, name, price, {self.two_categories} AS categories FROM products"
            users = "--users-query=SELECT 'ada' AS user_id, 'UK' AS country"
            self.run_import(cluster, items, users, parameters=f"?sslrootcert={self.server.directory}/ca.pem")
            item = cluster.call("GET", "/v1/items/1")
            self.assertEqual((item["title"], item["categories"]), (title, ["green", "loose"]))
            self.assertFalse(item.get("attributes"))
            self.assertEqual(cluster.call("GET", "/v1/users/ada")["attributes"], {"country": "UK"})

            self.server.sql("""INSERT INTO order_lines
                VALUES (1, 1, 1, 1, 1, 'paid', now()), (2, 2, 1, 2, 1, 'cancelled', now())""")
            with self.assertRaisesRegex(RuntimeError, "phase AS status"):
                self.run_import(cluster, f"--events-query={ORDERS.replace('AS status', 'AS phase')}")


class MariadbTests(PostgresTests):
    kind = MariadbServer
    sleep_function = "sleep"
    set_western_time_zone = "SET GLOBAL time_zone = '-08:00'"
    call_next_value = "nextval(counter)"
    local_time_type = "datetime"
    binary_id = "CAST(unhex(repeat('ff', 16)) AS binary(16))"
    two_categories = "JSON_ARRAY('green', 'loose')"

    def test_a_timestamp_is_an_instant_whatever_the_zone_of_the_collection(self) -> None:
        self.server.sql("""
            SET time_zone = '+00:00';
            INSERT INTO order_lines VALUES (1, 1, 1, 1, 1, 'paid', '2026-01-01 12:00')""")
        with start_cluster() as cluster:
            orders = ORDERS.replace("CAST('2026-01-01' AS date)", "changed")
            self.run_import(cluster, f"--events-query={orders}", "--time-zone=Asia/Tokyo")
            [event] = export(cluster, "events")
            self.assertEqual(time.gmtime(event["timestamp"] / 1_000).tm_hour, 12)

    def test_a_certificate_of_version_1_is_verified(self) -> None:
        with start_database(MariadbServer) as server, start_cluster() as cluster:
            for words in [
                "req -new -key server.key -subj /CN=localhost -out request",
                "x509 -req -in request -CA ca.pem -CAkey ca.key -set_serial 1 -out server.pem",
            ]:
                server.run_tool(["openssl", *words.split()])
            server.sql("FLUSH SSL")
            cluster.write_file("password", PASSWORD)
            command = ["import", "database", "--password-file=password", "--items-query=SELECT 1 AS item_id"]
            verified = f"?sslrootcert={server.directory}/ca.pem"
            cluster.run_cli(*command, f"{server.url}?sslmode=require")
            cluster.run_cli(*command, server.url.replace("127.0.0.1", "localhost") + verified)
            with self.assertRaisesRegex(RuntimeError, "NotValidForName|not valid for name"):
                cluster.run_cli(*command, server.url + verified)


class PostgresManualTests(unittest.TestCase):
    """What PostgreSQL's manual describes and MariaDB lacks."""

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(start_database(PostgresServer))
        cls.cluster = cls.enterClassContext(start_cluster())
        cls.cluster.write_file("password", PASSWORD)

    def run_import(self, query: str, *flags: str, url: str = "") -> None:
        flags += ("--password-file=password", f"--items-query={query}")
        self.cluster.run_cli("import", "database", url or self.server.url, *flags)

    def openssl(self, words: str) -> None:
        self.server.run_tool(["openssl", *words.split()])

    def configure(self, setting: str, value: str) -> None:
        """Sets a parameter, and has the server read its certificate again."""
        self.server.sql(f"ALTER SYSTEM SET {setting} = '{value}'; SELECT pg_reload_conf()")
        wait_until(f"{setting} is {value}", lambda: self.server.sql(f"SHOW {setting}") == [[value]])

    def test_own_types_infinities_and_zones_are_read_and_leave_no_statement_behind_for_a_pooler(self) -> None:
        self.server.sql("CREATE TYPE mood AS ENUM ('calm'); CREATE DOMAIN local_time AS timestamp")
        query = """
            SELECT 'tea' AS item_id, ARRAY['calm'::mood] AS categories,
                (SELECT count(*) FROM pg_prepared_statements WHERE statement !~ '^COPY') || ' left' AS title,
                '2026-07-15 12:00'::local_time AS published,
                '-infinity'::date AS available_from, 'infinity'::timestamptz AS expires_at"""
        self.run_import(query, "--time-zone=CET")
        [item] = export(self.cluster, "items")
        self.assertEqual((item["title"], item["categories"]), ("0 left", ["calm"]))
        self.assertEqual(time.gmtime(item["published_ms"] / 1_000)[:4], (2026, 7, 15, 10))
        self.assertEqual(time.gmtime(item["expires_ms"] / 1_000).tm_year, 9999)

    def test_a_certificate_without_extensions_is_verified_by_its_issuer_its_period_and_its_common_name(self) -> None:
        def connect(mode: str, trusted: str = "", host: str = "localhost") -> None:
            url = f"{self.server.url.replace('127.0.0.1', host)}?sslmode={mode}"
            url += f"&sslrootcert={self.server.directory / trusted}" if trusted else ""
            self.run_import("SELECT 1 AS item_id, 'Tea' AS title", "--dry-run", url=url)

        self.openssl("req -x509 -key server.key -subj /CN=ca -out namesake.pem")
        self.openssl("req -new -key server.key -subj /CN=localhost -out request")
        signing = "x509 -req -in request -CA ca.pem -CAkey ca.key -set_serial 1 -out server.pem"
        self.openssl(signing)
        self.configure("ssl_max_protocol_version", "TLSv1.2")
        connect("require")
        self.configure("ssl_max_protocol_version", "TLSv1.3")
        connect("verify-full", "ca.pem")
        connect("verify-ca", "ca.pem", host="127.0.0.1")
        with self.assertRaisesRegex(RuntimeError, "NotValidForName|not valid for name"):
            connect("verify-full", "ca.pem", host="127.0.0.1")
        with self.assertRaisesRegex(RuntimeError, "UnknownIssuer|BadSignature"):
            connect("verify-ca", "namesake.pem")

        self.openssl(f"{signing} -days -1")
        self.configure("work_mem", "5MB")
        with self.assertRaisesRegex(RuntimeError, "(?i)expired"):
            connect("verify-ca", "ca.pem")

        self.openssl("req -x509 -key server.key -subj /CN=localhost -out server.pem")
        self.configure("work_mem", "6MB")
        connect("verify-full", "server.pem")
        with self.assertRaisesRegex(RuntimeError, "invalid peer certificate"):
            connect("verify-ca", "ca.pem")


class RecipeTests(unittest.TestCase):
    def test_the_recipe_leads_from_tables_to_a_list_that_follows_them(self) -> None:
        # The test's own cluster and database replace the first two blocks, and follow_oscar.py runs the shop's.
        shop_blocks = ["items", "orders", *ADDED_TO_SHOP]
        steps = ["tables", "prepare", "connect", "train", "rows"]
        self.assertCountEqual(BLOCKS, ["up", "skip", *shop_blocks, *steps, "results", "change"])
        title_in_list = re.compile(r"│ \d ┆ \d +┆ (.+?) +┆")
        with start_database(PostgresServer) as server, start_cluster() as cluster:
            shell = RecipeShell(cluster, server)
            for step in steps:
                shell.run(BLOCKS[step])
            printed = shell.run("docent bought-together 1")
            self.assertCountEqual(title_in_list.findall(printed), ["Green Tea", "Strainer"], printed)
            [[revenue]] = server.sql("SELECT sum(price) FROM sample_lines JOIN sample_products p ON p.id = product_id")
            wait_until(f"the revenue is {revenue}", lambda: f" {revenue}.00 " in shell.run(BLOCKS["results"]))

            shell.run(BLOCKS["change"] + BLOCKS["connect"])
            printed = shell.run("docent bought-together 1")
            self.assertEqual(title_in_list.findall(printed), ["Green Tea"], printed)


if __name__ == "__main__":
    unittest.main()
