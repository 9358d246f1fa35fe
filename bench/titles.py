"""Measures the look-up of items by title on one node with four item shards. The exit status is 1 if a target is missed.

    bench/run titles recall DATA_FOLDER
    bench/run titles cost DATA_FOLDER [--items 1000000]

`recall` looks up words of online-retail's titles. A title is relevant if it has all the intended words, and Recall@10
is the number of relevant results over the lesser of 10 and the number of relevant titles.

`cost` compares the node's CPU time for a look-up and for an uncached personal list. Its titles are those of
online-retail with generated brands, series and model numbers. The model is trained on few events to save time.
"""

import argparse
import itertools
import json
import math
import random
import re
import statistics
import string
import sys
import tempfile
import time
import urllib.parse
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path

from local_cluster import wait_until
from shop_lists import RetailShop
from small_feed import recommend, unique_exclusion
from small_shop import DAY_MS, SmallCluster

MIN_RECALL = 0.95
MAX_PERSONAL_LISTS = 5
RECALL_QUERIES = 1_000
COST_QUERIES = 200
MIN_TYPO_LETTERS = 4
USER_COUNT = 5_000
EVENTS_PER_USER = 20

generator = random.Random(1)


def words_of(title: str) -> list[str]:
    return list(dict.fromkeys(re.findall("[a-z0-9]+", title.lower())))


def mistype(word: str) -> str:
    """Makes one random insertion, deletion, replacement or swap."""
    while True:
        position = generator.randrange(len(word) + 1)
        head, tail = word[:position], word[position:]
        letter = generator.choice(string.ascii_lowercase)
        typed = head + generator.choice([letter + tail, tail[1:], letter + tail[1:], tail[:2][::-1] + tail[2:]])
        if typed != word:
            return typed


def draw_query(titles: list[str], word_count: int, has_error: bool) -> tuple[set[str], str]:
    """Returns some words of a random title, and the text that is typed for them."""
    while True:
        words = words_of(generator.choice(titles))
        intended = generator.sample(words, word_count) if len(words) >= word_count else []
        long_words = [word for word in intended if len(word) >= MIN_TYPO_LETTERS and word.isalpha()]
        if long_words:
            mistyped = generator.choice(long_words) if has_error else None
            return set(intended), " ".join(mistype(word) if word == mistyped else word for word in intended)


def look_up(cluster: SmallCluster, text: str) -> list[str]:
    page = cluster.call("GET", f"/v1/items?limit=10&title={urllib.parse.quote(text)}")
    return [item["title"] for item in page["items"]]


def import_titles(cluster: SmallCluster, titles: list[str]) -> None:
    lines = (json.dumps({"item_id": f"i{number}", "title": title}) for number, title in enumerate(titles))
    cluster.write_file("items.jsonl", "\n".join(lines))
    cluster.run("import items items.jsonl")


def measure_recall(cluster: SmallCluster, titles: list[str], word_count: int, has_error: bool) -> float:
    title_words = [set(words_of(title)) for title in titles]
    recalls = []
    for _ in range(RECALL_QUERIES):
        intended, text = draw_query(titles, word_count, has_error)
        hit_count = sum(intended.issubset(words_of(title)) for title in look_up(cluster, text))
        recalls.append(hit_count / min(10, sum(intended <= words for words in title_words)))
    recall = statistics.mean(recalls)
    margin = 1.96 * statistics.stdev(recalls) / math.sqrt(len(recalls))
    print(f"{len(titles)} titles, words: {word_count}, errors: {has_error:d}, Recall@10: {recall:.3f} ± {margin:.3f}")
    return recall


def check_recall(cluster: SmallCluster, titles: list[str]) -> bool:
    import_titles(cluster, titles)
    measure_recall(cluster, titles, 1, has_error=False)
    measure_recall(cluster, titles, 1, has_error=True)
    return measure_recall(cluster, titles, 2, has_error=True) >= MIN_RECALL


def draw_by_zipf(population: int, count: int) -> list[int]:
    weights = list(itertools.accumulate(1 / (rank + 1) for rank in range(population)))
    return generator.choices(range(population), cum_weights=weights, k=count)


def generate_titles(real_titles: list[str], count: int) -> list[str]:
    words = sorted({word for title in real_titles for word in words_of(title) if word.isalpha()})
    names = [generator.choice(words)[:4] + generator.choice(words)[-4:] for _ in range(count // 2)]
    titles = []
    for brand, series in zip(draw_by_zipf(len(names), count), draw_by_zipf(len(names), count), strict=True):
        model = "".join(generator.choices(string.ascii_uppercase, k=2)) + f"-{generator.randrange(100_000)}"
        titles.append(f"{names[brand]} {names[series]} {generator.choice(real_titles)} {model}")
    return titles


def has_index(cluster: SmallCluster) -> bool:
    try:
        return bool(look_up(cluster, "s"))
    except RuntimeError as error:
        print(error)
        return False


def resident_mib(cluster: SmallCluster) -> int:
    return cluster.node_processes[0].memory_bytes("VmRSS") >> 20


def measure_cpu_ms(cluster: SmallCluster, name: str, requests: list[Callable[[], object]]) -> float:
    wait_until("the node is idle", cluster.is_idle)
    before = cluster.node_processes[0].cpu_seconds()
    for request in requests:
        request()
    cpu_ms = (cluster.node_processes[0].cpu_seconds() - before) / len(requests) * 1e3
    print(f"{name}: {cpu_ms:.2f} CPU-ms; the node has {resident_mib(cluster)} MiB", flush=True)
    return cpu_ms


def train(cluster: SmallCluster, item_count: int) -> None:
    now_ms = int(time.time() * 1_000)
    lines = ["user_id,item_id,timestamp"]
    for number, item in enumerate(draw_by_zipf(item_count, USER_COUNT * EVENTS_PER_USER)):
        lines.append(f"u{number % USER_COUNT},i{item},{now_ms - generator.randrange(90 * DAY_MS)}")
    cluster.write_file("events.csv", "\n".join(lines))
    cluster.run("import csv events.csv")
    cluster.train("--sequence-budget 0")


def check_cost(cluster: SmallCluster, titles: list[str]) -> bool:
    counts = Counter(word for title in titles for word in words_of(title))
    common = [word for word, _ in counts.most_common(20)]
    import_titles(cluster, titles)
    wait_until("the node is idle", cluster.is_idle)
    print(f"{len(titles)} titles with {len(counts)} distinct words; the node has {resident_mib(cluster)} MiB")
    measure_cpu_ms(cluster, "the first look-up", [lambda: wait_until("the index exists", lambda: has_index(cluster))])

    kinds: dict[str, Callable[[], str]] = {
        "two words with an error": lambda: draw_query(titles, 2, has_error=True)[1],
        "a common word": lambda: generator.choice(common),
        "a common letter": lambda: generator.choice("bcps"),
        "two common words and a letter": lambda: " ".join(generator.sample(common, 2)) + " s",
        "a whole title": lambda: generator.choice(titles),
    }
    costs_ms = []
    for name, draw_text in kinds.items():
        requests = [partial(look_up, cluster, draw_text()) for _ in range(COST_QUERIES)]
        costs_ms.append(measure_cpu_ms(cluster, name, requests))

    train(cluster, len(titles))
    requests = [partial(recommend, cluster, user, n=10, exclude_ids=unique_exclusion()) for user in range(COST_QUERIES)]
    ratio = max(costs_ms) / measure_cpu_ms(cluster, "a personal list", requests)
    print(f"the most expensive kind of look-up costs {ratio:.1f} personal lists")
    return ratio <= MAX_PERSONAL_LISTS


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("figure", choices=["recall", "cost"])
    parser.add_argument("data", type=Path)
    parser.add_argument("--items", type=int, default=1_000_000)
    arguments = parser.parse_args()
    titles = sorted(set(RetailShop(arguments.data / "online-retail/transactions.csv.gz").titles.values()))
    with tempfile.TemporaryDirectory() as directory:
        cluster = SmallCluster(arguments.binary, Path(directory))
        cluster.settings["coordinator"]["item_shards"] = 4
        with cluster.running():
            if arguments.figure == "recall":
                is_met = check_recall(cluster, titles)
            else:
                is_met = check_cost(cluster, generate_titles(titles, arguments.items))
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
