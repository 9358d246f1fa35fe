"""Applies docs/recipes/database.md to django-oscar, shops there in Chromium, and checks the revenue after each step.

Usage: follow_oscar.py DIRECTORY_OF_MYSQLD
"""

import contextlib
import functools
import importlib
import json
import os
import re
import shutil
import sys
from collections import Counter
from decimal import Decimal
from pathlib import Path
from typing import Any

import oscar_shop
from database_recipe import ADDED_TO_SHOP, BLOCKS, RecipeShell
from local_cluster import LocalCluster, free_address, start_cluster, wait_until
from local_databases import PASSWORD, MysqlServer, start_database
from oscar_shop import records
from playwright.sync_api import Browser, sync_playwright
from test_databases import export

MAX_ADDED_LINES = 15
SCENARIOS = ["together", "similar"]


def apply_recipe(shell: RecipeShell, cluster: LocalCluster, shop_address: str) -> None:
    """Follows the recipe, in which only the addresses and the key are replaced."""
    added_lines = [line for name in ADDED_TO_SHOP for line in BLOCKS[name].splitlines() if line]
    assert len(added_lines) <= MAX_ADDED_LINES, f"the recipe adds {len(added_lines)} lines to the shop"
    for query in ["items", "orders"]:
        cluster.write_file(f"{query}.sql", BLOCKS[query])
    for step in ["prepare", "connect", "train"]:
        shell.run(BLOCKS[step])
    printed = shell.run(BLOCKS["rows"].replace("127.0.0.1:8000", shop_address))
    [key] = re.findall(r"docent_pk_\S+", printed)

    (cluster.directory / "oscar/catalogue").mkdir(parents=True)
    template = BLOCKS["template"].replace("127.0.0.1:7501", cluster.nodes[0]).replace("docent_pk_...", key)
    cluster.write_file("oscar/catalogue/detail.html", template)
    cluster.write_file("recipe_checkout.py", BLOCKS["checkout"])
    sys.path.append(str(cluster.directory))
    importlib.import_module("recipe_checkout")


class RevenueChecker:
    """Compares Docent's results with Oscar's own records."""

    def __init__(self, shell: RecipeShell) -> None:
        self.shell = shell
        # The scenario of the row that was clicked, by the id of the order line that followed.
        self.credited_lines: dict[int, str] = {}

    def expected(self) -> Counter[str]:
        revenue: Counter[str] = Counter()
        for order in records("order.Order").exclude(status="Cancelled"):
            revenue["shop"] += order.basket_total_incl_tax
        for line in records("order.Line").filter(id__in=self.credited_lines).exclude(order__status="Cancelled"):
            revenue[self.credited_lines[line.id]] += line.line_price_incl_tax
        return revenue

    def reported(self) -> Counter[str]:
        report = json.loads(self.shell.run(f"{BLOCKS['results'].strip()} --output json"), parse_float=Decimal)
        assert report["currency"] == "GBP", report
        revenue = Counter(shop=round(report["total"]["shop_revenue"], 2))
        for row in report["rows"]:
            revenue[row["scenario"]] += round(row["revenue"], 2)
        return revenue

    def check(self, step: str) -> None:
        """Checks the revenue after an ordinary poll, and again after one that reads all rows."""
        expected = self.expected()
        for flag in ["--reconcile-interval=3600", "--reconcile"]:
            self.shell.run(f"{BLOCKS['connect'].strip()} {flag}")
            # The tag's events are stored with a delay.
            with contextlib.suppress(TimeoutError):
                wait_until("the revenue is counted", lambda: self.reported() == expected, timeout_seconds=30)
            assert self.reported() == expected, f"{step}, with {flag}: {self.reported()} instead of {expected}"
        print(f"{step}: {', '.join(f'{name} {expected[name]:.2f}' for name in ['shop', *SCENARIOS])}", flush=True)


class Shopper:
    """A person with a browser of their own."""

    def __init__(self, browser: Browser, address: str, checker: RevenueChecker, name: str) -> None:
        self.page = browser.new_page(base_url=f"http://{address}")
        self.page.set_default_timeout(120_000)
        self.checker = checker
        self.email = f"{name}@example.com"
        self.has_consented = False
        self.clicked_scenarios: dict[int, str] = {}

    def consent(self) -> None:
        self.page.add_init_script(f"addEventListener('DOMContentLoaded', () => {{ {BLOCKS['consent']} }})")
        self.has_consented = True

    def follow(self, selector: str) -> None:
        with self.page.expect_navigation():
            self.page.locator(selector).first.click()

    def register(self) -> Any:
        self.page.goto("/accounts/register/")
        for field, text in [("email", self.email), ("password1", PASSWORD), ("password2", PASSWORD)]:
            self.page.fill(f"#id_{field}", text)
        self.follow("#register_form button")
        return records("auth.User").get(email=self.email)

    def log_in(self) -> None:
        self.page.goto("/accounts/login/")
        self.page.fill("#id_login-username", self.email)
        self.page.fill("#id_login-password", PASSWORD)
        self.follow("#login_form button")

    def delete_account(self) -> None:
        self.page.goto("/accounts/profile/delete/")
        self.page.fill("#id_password", PASSWORD)
        self.follow("#delete_profile_form button")
        assert not records("auth.User").filter(email=self.email)

    def open_product(self, title: str) -> dict[str, list[Any]]:
        """Returns the products of each row, which must all be on offer and differ from each other and the page's."""
        self.page.goto(records("catalogue.Product").get(title=title).get_absolute_url())
        rows = {}
        for scenario in SCENARIOS:
            links = self.page.locator(f"docent-row[data-scenario={scenario}][data-state=ready] a")
            links.first.wait_for()
            addresses = links.evaluate_all("links => links.map(link => link.href)")
            ids = [address.rstrip("/").split("_")[-1] for address in addresses]
            rows[scenario] = [records("catalogue.Product").get(id=product_id, is_public=True) for product_id in ids]
        titles = [title] + [product.get_title() for row in rows.values() for product in row]
        assert len(set(titles)) == len(titles), titles
        return rows

    def add_to_basket(self) -> None:
        self.follow("#add_to_basket_form button")

    def add_from_row(self, title: str, scenario: str) -> Any:
        """Clicks the first product of a row on the page of `title`, puts it into the basket, and returns it."""
        product = self.open_product(title)[scenario][0]
        self.follow(f"docent-row[data-scenario={scenario}] a[href$='_{product.id}/']")
        self.add_to_basket()
        if self.has_consented:
            self.clicked_scenarios[product.id] = scenario
        return product

    def check_out(self) -> Any:
        self.page.goto("/checkout/")
        is_guest = self.page.url.endswith("/checkout/")
        if is_guest:
            self.page.fill("#id_username", self.email)
            self.follow("form:has(#id_username) button")
        self.follow("#view_preview")
        self.follow("#place-order")
        assert "thank-you" in self.page.url, self.page.inner_text("body")
        order = records("order.Order").latest("id")
        for line in order.lines.filter(product_id__in=self.clicked_scenarios):
            self.checker.credited_lines[line.id] = self.clicked_scenarios[line.product_id]
        return order


def owners_of(cluster: LocalCluster, order: Any) -> set[str]:
    return {event["user_id"] for event in export(cluster, "events") if event.get("session_id") == order.number}


def check_steps(cluster: LocalCluster, checker: RevenueChecker, browser: Browser, address: str) -> None:
    ada, ben, cleo = [Shopper(browser, address, checker, name) for name in ["ada", "ben", "cleo"]]
    checker.check("The first load")

    # Products with odd numbers have variants, so their pages name no item.
    ada.consent()
    ada.open_product("Mug 4")
    ada.add_to_basket()
    adas_product = ada.add_from_row("Mug 4", "similar")
    adas_order = ada.check_out()
    checker.check("A guest buys two products, one of them from a row")

    bens_account = records("auth.User").create_user("ben", ben.email, PASSWORD)
    ben.consent()
    ben.add_from_row("Tea 3", "together")
    ben.log_in()
    bens_order = ben.check_out()
    checker.check("A customer clicks, logs in and buys")
    ben.add_from_row("Pot 5", "similar")
    bens_second_order = ben.check_out()
    checker.check("The customer clicks and buys again")

    cleo.add_from_row("Mug 7", "similar")
    cleo.check_out()
    checker.check("A guest buys without consent")

    # Oscar leaves it to each shop to give a new account its earlier orders.
    adas_order.user = ada.register()
    adas_order.save()
    checker.check("The first guest registers")
    assert owners_of(cluster, adas_order) == {str(adas_order.user_id)}
    ada.add_from_row("Tea 6", "together")
    ada.check_out()
    checker.check("The new customer clicks and buys")

    bens_second_order.set_status("Cancelled")
    records("order.Order").filter(status="Paid").earliest("date_placed").set_status("Cancelled")
    checker.check("A new and an old order are cancelled")

    (adas_product.parent or adas_product).delete()
    checker.check("A product that a row has sold is deleted")
    cleo.open_product("Mug 4")
    adas_order.set_status("Cancelled")
    checker.check("Its order is cancelled")

    ben.delete_account()
    checker.check("A customer is deleted")
    cluster.run_cli("users", "erase", str(bens_account.id))
    checker.check("That customer is erased")
    assert not owners_of(cluster, bens_order) and not owners_of(cluster, bens_second_order)
    visitors = [f"publishable:{order.notes.get().message}" for order in [bens_order, bens_second_order]]
    assert not {str(bens_account.id), *visitors} & {event["user_id"] for event in export(cluster, "events")}


def main() -> None:
    # Django mistakes Playwright's event loop for an asynchronous caller.
    os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "true"
    mysql = functools.partial(MysqlServer, programs=Path(sys.argv[1]))
    with start_database(mysql) as server, start_cluster() as cluster, sync_playwright() as playwright:
        address = free_address()
        oscar_shop.configure(server, cluster.directory)
        oscar_shop.create_history()
        shell = RecipeShell(cluster, server)
        apply_recipe(shell, cluster, address)
        oscar_shop.serve(address)
        # Oscar's pages ask a CDN for jQuery, and otherwise use their own copy.
        only_loopback = ["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=only_loopback)
        check_steps(cluster, RevenueChecker(shell), browser, address)


if __name__ == "__main__":
    main()
