#!/usr/bin/env python3
"""Checks that the lists of a real shop can be shown unedited, and prints some of each kind with titles and reasons.

It loads online-retail as `make quality` does, but with titles and countries, and trains with default settings. The exit
status is 1 if a check fails.

    bench/run shop-lists DATA_FOLDER
"""

import argparse
import csv
import gzip
import random
import sys
import tempfile
import time
from collections import Counter
from datetime import datetime
from pathlib import Path
from typing import Any

from local_cluster import wait_until
from small_shop import SmallCluster

TRAINING_END = "2011-11-10 00:00:00"
POSTAGE = "POST"
BEST_SELLER_COUNT = 50
CUSTOMER_COUNT = 100
BATCH_SIZE = 1_000

Json = dict[str, Any]


def utc_ms(text: str) -> int:
    return int(datetime.fromisoformat(f"{text}+00:00").timestamp() * 1_000)


class RetailShop:
    """The orders of known customers without cancellations, shifted so that they end now."""

    def __init__(self, path: Path, training_end: str = TRAINING_END) -> None:
        self.titles: dict[str, str] = {}
        self.countries: dict[str, str] = {}
        self.invoices: dict[tuple[str, str, int], str] = {}
        shift_ms = int(time.time() * 1_000) - utc_ms(training_end)
        with gzip.open(path, "rt", encoding="utf-8", newline="") as file:
            for line in csv.DictReader(file):
                customer, item = line["CustomerID"], line["StockCode"]
                if customer and int(line["Quantity"]) > 0 and line["InvoiceDate"] < training_end:
                    self.titles.setdefault(item, line["Description"].strip())
                    self.countries[customer] = line["Country"]
                    self.invoices[customer, item, utc_ms(line["InvoiceDate"]) + shift_ms] = line["InvoiceNo"]

    def load(self, cluster: SmallCluster) -> None:
        items = [{"item_id": item, "title": title} for item, title in self.titles.items()]
        for start in range(0, len(items), BATCH_SIZE):
            cluster.call("PUT", "/v1/items", {"items": items[start : start + BATCH_SIZE]})
        users = [f"{customer},{country}\n" for customer, country in self.countries.items()]
        cluster.write_file("users.csv", "user_id,country\n" + "".join(users))
        cluster.run("import users users.csv")
        events = [f"{user},{item},purchase,{ms},{invoice}\n" for (user, item, ms), invoice in self.invoices.items()]
        cluster.write_file("events.csv", "user_id,item_id,type,timestamp,session_id\n" + "".join(events))
        cluster.run("import csv events.csv")

    def best_selling_products(self) -> list[str]:
        counts = Counter(item for _, item, _ in self.invoices)
        return [item for item, _ in counts.most_common(BEST_SELLER_COUNT) if item != POSTAGE]

    def sample_customers(self) -> list[str]:
        """Returns customers of whom every second one has paid postage."""
        paying = {customer for customer, item, _ in self.invoices if item == POSTAGE}
        groups = [paying, self.countries.keys() - paying]
        samples = [random.Random(1).sample(sorted(group), CUSTOMER_COUNT // 2) for group in groups]
        return [customer for pair in zip(*samples, strict=True) for customer in pair]

    def print_list(self, kind: str, request: Json, rows: list[Json]) -> None:
        subjects = [self.titles[item] for item in request.get("item_ids", [])]
        if customer := request.get("user_id"):
            subjects.append(f"customer {customer} ({self.countries.get(customer, 'unknown')})")
        print(f"\n{kind}: {', '.join(subjects) or request.get('window', 'all time')}")
        for row in rows:
            reason = row.get("main_reason", {}).get("text") or ", ".join(map(self.titles.__getitem__, reason_ids(row)))
            print(f"  {self.titles[row['id']]:36}  {reason}")


def reason_ids(row: Json) -> list[str]:
    return [reason["item_id"] for reason in row.get("reasons", [])] + row.get("main_reason", {}).get("item_ids", [])


def fetch_rows(cluster: SmallCluster, request: Json) -> list[Json]:
    return cluster.call("POST", "/v1/recommend", {"explain": True, "deadline_ms": 10_000} | request)["items"]


def shared_fraction(lists: list[list[Json]], others: list[list[Json]]) -> float:
    """Returns the share of the entries of `lists` that the corresponding one of `others` has too."""
    shared = 0
    for rows, other_rows in zip(lists, others, strict=True):
        shared += len({row["id"] for row in rows} & {row["id"] for row in other_rows})
    return shared / max(1, sum(map(len, lists)))


def check_lists(cluster: SmallCluster, shop: RetailShop, printed_count: int) -> bool:
    products = shop.best_selling_products()
    customers = shop.sample_customers()
    requests: dict[str, list[Json]] = {
        "personal": [{"user_id": customer} for customer in customers],
        "next order": [{"user_id": customer, "include_seen": True} for customer in customers],
        "buy again": [{"list": "buy_again", "user_id": customer} for customer in customers],
        "similar": [{"list": "similar", "item_ids": [item]} for item in products],
        "bought together": [{"list": "bought_together", "item_ids": [item]} for item in products],
        "basket": [{"item_ids": [item, POSTAGE]} for item in products],
        "new visitor": [{"user_id": "new"}],
        "popular": [{"list": "popular"}, {"list": "popular", "window": "7d"}],
        "trending": [{"list": "trending", "window": "7d"}],
    }
    lists = {kind: [fetch_rows(cluster, request) for request in of_kind] for kind, of_kind in requests.items()}
    for kind, of_kind in requests.items():
        for request, rows in zip(of_kind[:printed_count], lists[kind], strict=False):
            shop.print_list(kind, request, rows)

    popular = fetch_rows(cluster, {"list": "popular", "n": 1_000, "explain": False})
    all_rows = popular + [row for of_kind in lists.values() for rows in of_kind for row in rows]
    postage_rows = sum(row["id"] == POSTAGE for row in all_rows)
    postage_reasons = sum(POSTAGE in reason_ids(row) for row in all_rows)
    missing = sorted(set(products) - {row["id"] for row in popular})
    empty_count = sum(not rows for kind in ["personal", "similar", "bought together"] for rows in lists[kind])
    complements = shared_fraction(lists["similar"], lists["bought together"])
    repeats = shared_fraction(lists["personal"], lists["buy again"])
    checks = {
        f"rows that are postage: {postage_rows}": postage_rows == 0,
        f"rows with postage as a reason: {postage_reasons}": postage_reasons == 0,
        f"best sellers that are left out: {missing}": not missing,
        f"empty lists: {empty_count}": empty_count == 0,
        f"share of similar that is in bought together: {complements:.2f}": complements <= 0.5,
        f"share of personal lists that is in buy again: {repeats:.2f}": repeats <= 0.25,
    }
    print()
    for description, has_passed in checks.items():
        print("ok    " if has_passed else "FAILED", description)
    return all(checks.values())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("data", type=Path, help="the folder that contains online-retail")
    parser.add_argument("--lists", type=int, default=20, help="the number of lists of each kind to print")
    parser.add_argument("--train-args", default="", help="flags for `docent train`")
    arguments = parser.parse_args()

    shop = RetailShop(arguments.data / "online-retail" / "transactions.csv.gz")
    with tempfile.TemporaryDirectory() as directory:
        cluster = SmallCluster(arguments.binary, Path(directory))
        with cluster.running():
            shop.load(cluster)
            print(cluster.run(f"train --wait --force {arguments.train_args}"))
            wait_until("the model serves", lambda: cluster.call("GET", "/v1/popular")["model"]["version"])
            return 0 if check_lists(cluster, shop, arguments.lists) else 1


if __name__ == "__main__":
    sys.exit(main())
