#!/usr/bin/python3
"""Compares personalized search hits with the engine's order and with Docent's order, on online-retail.

The model is trained on the purchases before a period of 30 days. Each query is one to three words from the title of a
product that a known customer bought in that period. Xapian returns the 100 best titles with any of the words, by BM25.
A hit is relevant if the customer bought it in the period and its title has all of the words. The exit status is 1 unless
the default beats both other orders. It needs Debian's python3-xapian.

    bench/run personal-search DATA_FOLDER
"""

import argparse
import csv
import gzip
import math
import random
import re
import statistics
import sys
import tempfile
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

import xapian
from local_cluster import wait_until
from shop_lists import RetailShop
from small_shop import SmallCluster

# Settings are chosen on the validation period only.
PERIODS = {"validation": ("2011-10-11", "2011-11-10"), "test": ("2011-11-10", "2011-12-10")}
HIT_COUNT = 100
PAGE_SIZE = 10
WORD_COUNTS = [1, 2, 3]


@dataclass
class Search:
    customer: str
    word_count: int
    hits: dict[str, float]
    relevant: set[str]

    def ndcg(self, ranking: list[str]) -> float:
        discounts = [1 / math.log2(rank + 2) for rank in range(PAGE_SIZE)]
        gain = sum(discount for item, discount in zip(ranking, discounts, strict=False) if item in self.relevant)
        return gain / sum(discounts[: len(self.relevant)])


def words_of(title: str) -> set[str]:
    return set(re.findall(r"[a-z]{3,}", title.lower()))


class TitleIndex:
    def __init__(self, titles: dict[str, str]) -> None:
        self.items = sorted(titles)
        self.database = xapian.WritableDatabase("", xapian.DB_BACKEND_INMEMORY)
        for item in self.items:
            document = xapian.Document()
            for word in words_of(titles[item]):
                document.add_term(word)
            self.database.add_document(document)

    def search(self, words: list[str], operator: int) -> dict[str, float]:
        enquire = xapian.Enquire(self.database)
        enquire.set_query(xapian.Query(operator, words))
        return {self.items[hit.docid - 1]: hit.weight for hit in enquire.get_mset(0, HIT_COUNT)}


def make_searches(path: Path, shop: RetailShop, period: str, customer_count: int, operator: int) -> list[Search]:
    """Returns one search for each customer of a sample, so that the searches are independent."""
    start, end = PERIODS[period]
    words = {item: words_of(title) for item, title in shop.titles.items()}
    purchases = defaultdict(set)
    with gzip.open(path, "rt", encoding="utf-8", newline="") as file:
        for line in csv.DictReader(file):
            customer, item = line["CustomerID"], line["StockCode"]
            # Postage and fees have codes that start with a letter.
            is_known = customer in shop.countries and item[0].isdigit() and words.get(item)
            if is_known and int(line["Quantity"]) > 0 and start <= line["InvoiceDate"] < end:
                purchases[customer].add(item)

    index = TitleIndex(shop.titles)
    generator = random.Random(1)
    searches = []
    for customer in generator.sample(sorted(purchases), min(customer_count, len(purchases))):
        title = sorted(words[generator.choice(sorted(purchases[customer]))])
        query = generator.sample(title, min(generator.choice(WORD_COUNTS), len(title)))
        relevant = {item for item in purchases[customer] if words[item].issuperset(query)}
        searches.append(Search(customer, len(query), index.search(query, operator), relevant))
    return searches


def rank(cluster: SmallCluster, search: Search, **options: object) -> list[str]:
    request = {"user_id": search.customer, "candidates": list(search.hits), "n": PAGE_SIZE, "deadline_ms": 10_000}
    return [item["id"] for item in cluster.call("POST", "/v1/recommend", request | options)["items"]]


def compare_orders(cluster: SmallCluster, searches: list[Search], strengths: list[float]) -> bool:
    ndcgs = defaultdict(list)
    for search in searches:
        scores = list(search.hits.values())
        rankings = {"engine": list(search.hits), "docent": rank(cluster, search)}
        rankings["default"] = rank(cluster, search, candidate_scores=scores)
        for strength in strengths:
            rankings[str(strength)] = rank(cluster, search, candidate_scores=scores, personalization=strength)
        for order, ranking in rankings.items():
            ndcgs[order].append(search.ndcg(ranking))

    print(f"NDCG@{PAGE_SIZE} of {len(searches)} searches: all, and those of {WORD_COUNTS} words")
    for order, values in ndcgs.items():
        by_length = defaultdict(list)
        for search, value in zip(searches, values, strict=True):
            by_length[search.word_count].append(value)
        columns = [values] + [by_length[count] or [math.nan] for count in WORD_COUNTS]
        print(f"{order:8}", *(f"{statistics.mean(column):.3f}" for column in columns))

    is_better = True
    for order in ["engine", "docent"]:
        gains = [ours - other for ours, other in zip(ndcgs["default"], ndcgs[order], strict=True)]
        margin = 1.96 * statistics.stdev(gains) / math.sqrt(len(gains))
        print(f"default minus {order}: {statistics.mean(gains):+.3f} ± {margin:.3f}")
        is_better &= statistics.mean(gains) > margin
    return is_better


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("data", type=Path, help="the folder that contains online-retail")
    parser.add_argument("--period", choices=PERIODS, default="test")
    parser.add_argument("--customers", type=int, default=2_000)
    parser.add_argument("--personalization", type=float, nargs="*", default=[], help="values beside the default")
    arguments = parser.parse_args()

    path = arguments.data / "online-retail" / "transactions.csv.gz"
    shop = RetailShop(path, training_end=f"{PERIODS[arguments.period][0]} 00:00:00")
    searches = make_searches(path, shop, arguments.period, arguments.customers, xapian.Query.OP_OR)
    strict_searches = make_searches(path, shop, arguments.period, arguments.customers, xapian.Query.OP_AND)
    with tempfile.TemporaryDirectory() as directory:
        cluster = SmallCluster(arguments.binary, Path(directory))
        with cluster.running():
            shop.load(cluster)
            cluster.run("train --wait --force")
            wait_until("the model serves", lambda: cluster.call("GET", "/v1/popular")["model"]["version"])
            print("Hits that have all of the words, so that their scores say nothing about relevance")
            compare_orders(cluster, strict_searches, arguments.personalization)
            print("\nHits that have any of the words")
            return 0 if compare_orders(cluster, searches, arguments.personalization) else 1


if __name__ == "__main__":
    sys.exit(main())
