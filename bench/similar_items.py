#!/usr/bin/env python3
"""Compares similar items with those of another build, or prints some of their lists with titles.

With --against, both builds train on diginetica. One click of each held-out session is the viewed item, and its list is
judged by the session's other items. The exit status is 1 unless this build finds clearly more next clicks, and does not
show clearly more best sellers. Without it, lists of online-retail and ml-latest-small are printed.

    bench/run similar-items DATA_FOLDER [--against OLD_BINARY]
"""

import argparse
import csv
import random
import statistics
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from pathlib import Path

from formulas import paired_gain
from local_cluster import wait_until
from shop_lists import RetailShop, fetch_rows
from small_shop import DAY_MS, SmallCluster

LIST_LENGTH = 10
NEXT_CLICK = "next click in the list"
BEST_SELLERS = "share of best sellers"


def train_and_fetch(binary: Path, load: Callable[[SmallCluster], None], items: list[str]) -> dict[str, list[str]]:
    """Trains with default settings, and returns the similar items of each item."""
    with tempfile.TemporaryDirectory() as directory:
        cluster = SmallCluster(binary, Path(directory))
        with cluster.running():
            load(cluster)
            cpu_seconds = cluster.cpu_seconds()
            cluster.run("train --wait --force")
            print(f"\n{binary} trained in {cluster.cpu_seconds() - cpu_seconds:.0f} CPU-seconds")
            wait_until("the model serves", lambda: cluster.call("GET", "/v1/popular")["model"]["version"])
            for name, value in cluster.call("GET", "/v1/models")["models"][0]["metrics"].items():
                if name.startswith("similar."):
                    print(f"  {name} {value:.4g}")
            lists = {}
            for item in dict.fromkeys(items):
                request = {"list": "similar", "item_ids": [item], "n": LIST_LENGTH, "explain": False}
                lists[item] = [row["id"] for row in fetch_rows(cluster, request)]
            return lists


def read_held_out_sessions(path: Path) -> list[list[str]]:
    """Returns the distinct items of each session with several. The file has all of its prefixes, longest first."""
    sessions = []
    previous: list[str] = []
    for line in path.read_text().splitlines():
        clicks = line.split()
        if clicks != previous[:-1] and len(set(clicks)) > 1:
            sessions.append(list(dict.fromkeys(clicks)))
        previous = clicks
    return sessions


def compare(binary: Path, old_binary: Path, folder: Path) -> bool:
    training = [line.split() for line in (folder / "train_sessions.txt").read_text().splitlines()]
    counts = Counter(item for session in training for item in dict.fromkeys(session))
    best_sellers = {item for item, _ in counts.most_common(len(counts) // 100)}
    start_ms = int(time.time() * 1_000) - DAY_MS - 20_000 * len(training)

    def load(cluster: SmallCluster) -> None:
        lines = ["user_id,item_id,type,timestamp"]
        for number, session in enumerate(training):
            for step, item in enumerate(session):
                lines.append(f"s{number},{item},view,{start_ms + 20_000 * number + 30_000 * step}")
        cluster.write_file("events.csv", "\n".join(lines))
        cluster.run("import csv events.csv")

    sessions = read_held_out_sessions(folder / "test_prefix_target.txt")
    generator = random.Random(1)
    viewed = [generator.choice(session[:-1]) for session in sessions]

    def measure(build: Path) -> dict[str, list[float]]:
        lists = train_and_fetch(build, load, viewed)
        figures = defaultdict(list)
        for session, item in zip(sessions, viewed, strict=True):
            listed = set(lists[item])
            figures[NEXT_CLICK].append(float(session[session.index(item) + 1] in listed))
            figures["recall of the session"].append(len(listed.intersection(session)) / (len(session) - 1))
            figures[BEST_SELLERS].append(len(listed & best_sellers) / LIST_LENGTH)
        return figures

    old = measure(old_binary)
    new = measure(binary)
    print(f"\n{len(sessions)} sessions, with paired 95 % intervals. Best sellers are the most viewed 1 % of the items.")
    has_risen = {}
    for name, values in new.items():
        gain, margin = paired_gain(values, old[name])
        print(f"{name:24} {statistics.mean(old[name]):.4f} -> {statistics.mean(values):.4f}  {gain:+.4f} ±{margin:.4f}")
        has_risen[name] = gain > margin
    return has_risen[NEXT_CLICK] and not has_risen[BEST_SELLERS]


def print_lists(binary: Path, data: Path, count: int) -> None:
    shop = RetailShop(data / "online-retail" / "transactions.csv.gz")
    movielens = (data / "ml-latest-small").resolve()
    with open(movielens / "movies.csv", encoding="utf-8") as file:
        film_titles = {row["movieId"]: row["title"] for row in csv.DictReader(file)}
    with open(movielens / "ratings.csv", encoding="utf-8") as file:
        rated = [row["movieId"] for row in csv.DictReader(file)]

    def load_films(cluster: SmallCluster) -> None:
        cluster.run_cli("import", "movielens", str(movielens))

    bought = [item for _, item, _ in shop.invoices]
    for load, titles, events in [(shop.load, shop.titles, bought), (load_films, film_titles, rated)]:
        # Items are drawn by their events, as their pages are viewed.
        random.Random(1).shuffle(events)
        for item, similar in train_and_fetch(binary, load, list(dict.fromkeys(events))[:count]).items():
            print(f"\n{titles[item]}", *(titles[other] for other in similar), sep="\n  ")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("data", type=Path, help="the folder of the data sets")
    parser.add_argument("--against", type=Path, help="the binary to compare with")
    parser.add_argument("--lists", type=int, default=20, help="the number of lists to print for each data set")
    arguments = parser.parse_args()
    if arguments.against:
        return 0 if compare(arguments.binary, arguments.against, arguments.data / "diginetica") else 1
    print_lists(arguments.binary, arguments.data, arguments.lists)
    return 0


if __name__ == "__main__":
    sys.exit(main())
