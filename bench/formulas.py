#!/usr/bin/env python3
"""Measures what boost formulas earn and cost on online-retail, and prints some lists with and without one.

It trains the default model without the last month, and values a list by the ten items' purchases in that month: as
invoiced, and at one unit each. The two differ much, because these customers buy cheap items by the dozen. The exit status
is 1 unless `price` clearly raises the value at one unit each, or if a formula of ten terms adds more than 20 % to the
node's CPU time for a query that misses the search cache.

    bench/run formulas DATA_FOLDER
"""

import argparse
import csv
import gzip
import http.client
import json
import random
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

from local_cluster import wait_until
from shop_lists import BATCH_SIZE, TRAINING_END, Json, RetailShop
from small_shop import DAY_MS, MINUTE_MS, SmallCluster

TEN_TERMS = (
    "0.1 * price + 0.5 * margin + log(1 + stock) + min(rating, 4) + max(price - 5, 0) + if(on_sale, 2, 0)"
    " + if(stock < 10, 0, 1) + margin / (1 + price) + decay(age(published), 30d)"
    " + decay(distance(depot, 51.5, -0.1), 100km)"
)
MAX_CPU_RATIO = 1.2
QUERIES_PER_TURN = 50
RECALL_CUSTOMERS = 100

Spending = dict[str, dict[str, float]]


@dataclass
class Sales:
    """Each item's median price and quantity before the end of training, and each customer's spending afterwards."""

    prices: dict[str, float]
    quantities: dict[str, float]
    spending: Spending


def read_sales(path: Path) -> Sales:
    prices = defaultdict(list)
    quantities = defaultdict(list)
    spending: Spending = defaultdict(lambda: defaultdict(float))
    with gzip.open(path, "rt", encoding="utf-8", newline="") as file:
        for line in csv.DictReader(file):
            if not line["CustomerID"] or int(line["Quantity"]) <= 0:
                continue
            if line["InvoiceDate"] < TRAINING_END:
                prices[line["StockCode"]].append(float(line["UnitPrice"]))
                quantities[line["StockCode"]].append(int(line["Quantity"]))
            else:
                spending[line["CustomerID"]][line["StockCode"]] += int(line["Quantity"]) * float(line["UnitPrice"])
    median_prices = {item: statistics.median(paid) for item, paid in prices.items()}
    median_quantities = {item: statistics.median(bought) for item, bought in quantities.items()}
    return Sales(median_prices, median_quantities, spending)


def write_attributes(cluster: SmallCluster, shop: RetailShop, sales: Sales, has_invented: bool) -> None:
    """Gives each item its price and usual quantity, and optionally invented values for the other terms."""
    generator = random.Random(1)
    items = []
    for item_id, title in shop.titles.items():
        attributes = {"price": sales.prices[item_id], "quantity": sales.quantities[item_id]}
        item: Json = {"item_id": item_id, "title": title, "attributes": attributes}
        if has_invented:
            item["published"] = int(time.time() * 1_000) - generator.randrange(30, 365) * DAY_MS
            item["attributes"] |= {
                "margin": round(sales.prices[item_id] * generator.random(), 2),
                "stock": generator.randrange(100),
                "rating": generator.randrange(10, 51) / 10,
                "on_sale": generator.random() < 0.2,
                "depot": f"{generator.uniform(50, 55):.3f},{generator.uniform(-4, 1):.3f}",
            }
        items.append(item)
    for start in range(0, len(items), BATCH_SIZE):
        cluster.call("PUT", "/v1/items", {"items": items[start : start + BATCH_SIZE]})


def recommend(connection: http.client.HTTPConnection, customer: str, formula: str | None, **options: int) -> list[str]:
    request = {"user_id": customer, "boost_formula": formula, "deadline_ms": 10_000} | options
    connection.request("POST", "/v1/recommend", json.dumps(request))
    return [item["id"] for item in json.load(connection.getresponse())["items"]]


def paired_gain(values: list[float], baseline: list[float]) -> tuple[float, float]:
    """Returns the mean difference, and half the width of its 95 % interval."""
    gains = [value - plain for value, plain in zip(values, baseline, strict=True)]
    return statistics.mean(gains), 1.96 * statistics.stdev(gains) / len(gains) ** 0.5


def measure_revenue(connection: http.client.HTTPConnection, customers: list[str], sales: Sales) -> bool:
    """Prints a row for each formula. Returns true if `price` clearly raises the value at one unit each."""
    print(f"\n{len(customers)} customers: purchases, value as invoiced, at one unit each, recall against n = 1,000")
    invoiced = defaultdict(list)
    single_units = defaultdict(list)
    for formula in [None, "sqrt(price)", "price", "price * quantity"]:
        hit_count = 0
        for customer in customers:
            bought = [item for item in recommend(connection, customer, formula) if item in sales.spending[customer]]
            hit_count += len(bought)
            invoiced[formula].append(sum(sales.spending[customer][item] for item in bought))
            single_units[formula].append(sum(sales.prices[item] for item in bought))
        row = f"{formula or 'none':16} {hit_count / len(customers):5.2f}"
        for values in invoiced, single_units:
            gain, margin = paired_gain(values[formula], values[None])
            row += f" {statistics.mean(values[formula]):7.2f} ({gain:+.2f} ± {margin:.2f})"
        recalls = [measure_recall(connection, customer, formula) for customer in customers[:RECALL_CUSTOMERS]]
        print(f"{row}  {statistics.mean(recalls):.3f}")
    gain, margin = paired_gain(single_units["price"], single_units[None])
    return gain > margin


def measure_recall(connection: http.client.HTTPConnection, customer: str, formula: str | None) -> float:
    # Without `include_seen`, the number of earlier purchases in a list would depend on its length.
    short, long = (recommend(connection, customer, formula, n=n, include_seen=True) for n in [10, 1_000])
    return len(set(short) & set(long[:10])) / 10


def measure_cpu_ratio(cluster: SmallCluster, connection: http.client.HTTPConnection, customers: list[str]) -> float:
    """Asks for each group of customers with and without the formula, in alternating order."""
    [node] = cluster.node_processes
    seconds = {None: 0.0, TEN_TERMS: 0.0}
    order = list(seconds)
    for start in range(0, len(customers), QUERIES_PER_TURN):
        order.reverse()
        for turn, formula in enumerate(order, start=1):
            # Requests whose times differ by more than a minute share no search results.
            at_ms = int(time.time() * 1_000) + turn * 5 * MINUTE_MS
            before = node.cpu_seconds()
            for customer in customers[start : start + QUERIES_PER_TURN]:
                recommend(connection, customer, formula, at=at_ms)
            seconds[formula] += node.cpu_seconds() - before
    plain_ms, formula_ms = (1_000 * total / len(customers) for total in seconds.values())
    print(f"\nCPU time: {plain_ms:.3f} ms without, {formula_ms:.3f} ms with ten terms ({formula_ms / plain_ms:.2f})")
    return formula_ms / plain_ms


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("data", type=Path, help="the folder that contains online-retail")
    parser.add_argument("--lists", type=int, default=3, help="the number of customers whose lists are printed")
    parser.add_argument("--item-shards", type=int, default=4)
    parser.add_argument("--train-args", default="", help="flags for `docent train`")
    arguments = parser.parse_args()

    path = arguments.data / "online-retail" / "transactions.csv.gz"
    shop = RetailShop(path)
    sales = read_sales(path)
    customers = sorted(sales.spending.keys() & shop.countries.keys())
    with tempfile.TemporaryDirectory() as directory:
        cluster = SmallCluster(arguments.binary, Path(directory))
        cluster.settings["coordinator"]["item_shards"] = arguments.item_shards
        with cluster.running():
            shop.load(cluster)
            write_attributes(cluster, shop, sales, has_invented=False)
            print(cluster.run(f"train --wait --force {arguments.train_args}"))
            wait_until("the model serves", lambda: cluster.call("GET", "/v1/popular")["model"]["version"])
            connection = http.client.HTTPConnection(cluster.nodes[0])
            for customer in customers[: arguments.lists]:
                print(f"\ncustomer {customer}, without a formula and with `price`")
                lists = [recommend(connection, customer, formula) for formula in [None, "price"]]
                for pair in zip(*lists, strict=True):
                    print("".join(f"  {sales.prices[item]:7.2f} {shop.titles[item]:36}" for item in pair))
            has_gain = measure_revenue(connection, customers, sales)
            write_attributes(cluster, shop, sales, has_invented=True)
            cpu_ratio = measure_cpu_ratio(cluster, connection, sorted(shop.countries))
    return 0 if has_gain and cpu_ratio <= MAX_CPU_RATIO else 1


if __name__ == "__main__":
    sys.exit(main())
