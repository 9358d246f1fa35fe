"""Checks that more data does not make the lists worse that users are served. `make quality` runs it.

Each world hides a part of real users' likes, and prints a ratio of the lists' quality with and without further data:

    launch-day  MovieLens, before and after the first clicks on Docent's lists
    shop        amazon-grocery and citeulike as past orders, with impressions and clicks and with new orders alone
    titles      Last.fm, with and without the artists' names

The exit status is 1 if a ratio misses its requirement. A world that fails leaves its logs in target/failure-logs.
"""

import argparse
import csv
import math
import os
import random
import shutil
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from statistics import mean
from typing import Any

from local_cluster import LocalCluster, start_cluster, wait_until

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
SHOP_DAYS = 8
DAILY_VISITORS = 1_500
# The probabilities that a user clicks on a wanted item after looking at it, and that they then buy it.
CLICK_PROBABILITY = 0.6
PURCHASE_PROBABILITY = 0.5
# Live counts are refreshed every two seconds.
REFRESH_SECONDS = 5
# No seed may have a lower ratio, whatever the mean.
MIN_SEED_RATIO = 0.9
FAILURE_LOGS = Path("target/failure-logs")

Event = dict[str, Any]
ItemsByUser = dict[str, set[str]]


def read_rows(path: Path) -> list[list[str]]:
    """Returns the rows after the header of a file with commas or tabs."""
    header, *lines = path.read_text().splitlines()
    return list(csv.reader(lines, delimiter="\t" if "\t" in header else ","))


def hide(rows: Iterable[list[str]], share: float, generator: random.Random) -> tuple[list[list[str]], ItemsByUser]:
    """Returns the rows that remain, and the hidden items. Each row starts with a user and an item."""
    known = []
    hidden = defaultdict(set)
    for row in rows:
        if generator.random() < share:
            hidden[row[0]].add(row[1])
        else:
            known.append(row)
    return known, hidden


def start_logged_cluster(arguments: argparse.Namespace) -> AbstractContextManager[LocalCluster]:
    """Starts a cluster whose members log to the next numbered folder in that of the current world."""
    log_directory = arguments.log_directory / f"cluster-{len(list(arguments.log_directory.iterdir())) + 1}"
    log_directory.mkdir()
    return start_cluster(binary=arguments.binary, log_directory=log_directory)


def import_events(cluster: LocalCluster, header: str, lines: Iterable[str]) -> None:
    cluster.run_cli("import", "csv", str(cluster.write_file("events.csv", "\n".join([header, *lines]))))


def send_and_wait(cluster: LocalCluster, events: list[Event]) -> None:
    for start in range(0, len(events), 1_000):
        cluster.call("POST", "/v1/events", {"events": events[start : start + 1_000]})
    time.sleep(REFRESH_SECONDS)
    wait_until("the events are counted", cluster.is_idle)


def train_first_version(cluster: LocalCluster, *flags: str) -> None:
    cluster.run_cli("train", "--wait", "--force", *flags)
    send_and_wait(cluster, [])


def serve(cluster: LocalCluster, user: str, **options: object) -> list[Event]:
    """Requests a list of ten, and returns its impressions."""
    response = cluster.call("POST", "/v1/recommend", {"user_id": user, "n": 10, "deadline_ms": 30_000} | options)
    shared = {"user_id": user, "type": "impression", "recommendation_id": response["recommendation_id"]}
    items = response["items"]
    return [shared | {"item_id": item["id"], "position": position} for position, item in enumerate(items, 1)]


def without_list(event: Event) -> Event:
    return {key: value for key, value in event.items() if key not in ("recommendation_id", "position")}


def served_ndcg(cluster: LocalCluster, users: list[str], hidden: ItemsByUser, cutoff: int) -> float:
    values = []
    for user in users:
        shown = serve(cluster, user, n=cutoff, shown=False, trials=0)
        gain = sum(1 / math.log2(1 + row["position"]) for row in shown if row["item_id"] in hidden[user])
        values.append(gain / sum(1 / math.log2(2 + rank) for rank in range(min(cutoff, len(hidden[user])))))
    return mean(values)


def launch_day(arguments: argparse.Namespace, seed: int) -> float:
    """Returns the lowest NDCG@10 of the users who do not click, relative to that before the first click."""
    generator = random.Random(seed)
    folder = arguments.data / "ml-latest-small"
    ratings = read_rows(folder / "ratings.csv")
    known, hidden = hide((row for row in ratings if float(row[2]) >= 3.5), 0.2, generator)
    known += [row for row in ratings if float(row[2]) < 3.5]
    offset_seconds = int(time.time()) - arguments.gap_days * 86_400 - max(int(row[3]) for row in ratings)
    users = sorted(hidden)
    generator.shuffle(users)
    with start_logged_cluster(arguments) as cluster:
        cluster.run_cli("import", "items", str(folder / "movies.csv"))
        lines = (f"{user},{film},{stars},{int(seconds) + offset_seconds}" for user, film, stars, seconds in known)
        import_events(cluster, "user_id,item_id,rating,timestamp", lines)
        train_first_version(cluster)
        before = served_ndcg(cluster, users[400:], hidden, 10)
        after = []
        for visitors in users[:25], users[25:100], users[100:225], users[225:400]:
            impressions = [shown for user in visitors for shown in serve(cluster, user)]
            clicks = []
            for shown in impressions:
                appeal = CLICK_PROBABILITY if shown["item_id"] in hidden[shown["user_id"]] else 0.05
                if generator.random() < appeal / shown["position"] ** 0.7:
                    clicks.append(shown | {"type": "click"})
            send_and_wait(cluster, list(map(without_list, clicks)) if arguments.bare_clicks else impressions + clicks)
            after.append(served_ndcg(cluster, users[400:], hidden, 10))
    return min(after) / before


class SimulatedShop:
    """Customers who buy only their hidden items, and open others out of curiosity. A seed fixes their choices."""

    def __init__(self, path: Path, seed: int, delay_hours: int) -> None:
        self.generator = random.Random(seed)
        pairs = sorted({(row[0], row[1]) for row in read_rows(path)})
        self.orders, self.wanted = hide(map(list, pairs), 0.3, self.generator)
        self.users = sorted({user for user, _ in pairs})
        items = sorted({item for _, item in pairs})
        self.curiosity = {item: min(0.3, 0.01 * self.generator.lognormvariate(0, 1)) for item in items}
        self.opened: ItemsByUser = defaultdict(set)
        self.delay_ms = delay_hours * HOUR_MS
        self.start_ms = int(time.time()) * 1_000 - SHOP_DAYS * DAY_MS

    def react(self, shown: Event, events: list[Event]) -> float:
        """Appends an impression and what follows it to `events`, and returns the expected number of purchases."""
        user, item = shown["user_id"], shown["item_id"]
        draw = self.generator.random()
        events.append(shown)
        if item in self.opened[user]:
            return 0
        is_wanted = item in self.wanted[user]
        click_chance = (CLICK_PROBABILITY if is_wanted else self.curiosity[item]) / math.sqrt(shown["position"])
        purchase_chance = click_chance * PURCHASE_PROBABILITY if is_wanted else 0
        if draw < click_chance:
            self.opened[user].add(item)
            events.append(shown | {"type": "click", "timestamp": shown["timestamp"] + 1_000 * shown["position"]})
        if draw < purchase_chance:
            purchase = shown | {"type": "purchase", "timestamp": shown["timestamp"] + (self.delay_ms or 120_000)}
            events.append(without_list(purchase) if self.delay_ms else purchase)
        return purchase_chance

    def run_day(self, cluster: LocalCluster, day: int, sends_feedback: bool) -> float:
        """Returns the expected purchases in 100 lists."""
        day_ms = self.start_ms + day * DAY_MS
        events: list[Event] = []
        purchases = 0.0
        for number, user in enumerate(self.generator.sample(self.users, DAILY_VISITORS)):
            for shown in serve(cluster, user, at=day_ms):
                purchases += self.react(shown | {"timestamp": day_ms + 40_000 * number}, events)
        orders = [without_list(event) for event in events if event["type"] == "purchase"]
        send_and_wait(cluster, events if sends_feedback else orders)
        return 100 * purchases / DAILY_VISITORS

    def run(self, arguments: argparse.Namespace, sends_feedback: bool) -> float:
        """Returns the mean of the days after the retraining."""
        lines = []
        for user, item in self.orders:
            lines.append(f"{user},{item},purchase,{self.start_ms - self.generator.randrange(HOUR_MS, 180 * DAY_MS)}")
        with start_logged_cluster(arguments) as cluster:
            import_events(cluster, "user_id,item_id,type,timestamp", lines)
            # The order of the past purchases is random.
            train_first_version(cluster, "--sequence-budget", "0")
            for day in range(SHOP_DAYS // 2):
                self.run_day(cluster, day, sends_feedback)
            try:
                cluster.run_cli("train", "--wait", "--sequence-budget", "0")
            except RuntimeError:
                if len(cluster.call("GET", "/v1/models")["models"]) < 2:
                    raise
                print("  the second version was held back")
            return mean(self.run_day(cluster, day, sends_feedback) for day in range(SHOP_DAYS // 2, SHOP_DAYS))


def shop(arguments: argparse.Namespace, seed: int) -> float:
    """Returns the purchases with feedback relative to those with orders alone, as the mean of the data sets."""
    ratios = []
    for name in "amazon-grocery/interactions.csv", "citeulike/warm_emb.csv":
        orders_alone, with_feedback = (
            SimulatedShop(arguments.data / name, seed, arguments.delay_hours).run(arguments, sends_feedback)
            for sends_feedback in (False, True)
        )
        print(f"  {name}: {with_feedback:.2f} purchases in 100 lists, and {orders_alone:.2f} with orders alone")
        ratios.append(with_feedback / orders_alone)
    return mean(ratios)


def titles(arguments: argparse.Namespace, seed: int) -> float:
    """Returns the NDCG@20 of 600 listeners with titles, relative to that with ids alone."""
    plays = read_rows(arguments.data / "lastfm/plays.csv")
    listeners = set(sorted({row[0] for row in plays})[:600])
    known, hidden = hide((row for row in plays if row[0] in listeners), 0.15, random.Random(seed))
    ndcg = {}
    for has_titles in False, True:
        with start_logged_cluster(arguments) as cluster:
            if has_titles:
                cluster.run_cli("import", "items", str(arguments.data / "lastfm/items.csv"))
            import_events(cluster, "user_id,item_id", (f"{row[0]},{row[1]}" for row in known))
            train_first_version(cluster)
            ndcg[has_titles] = served_ndcg(cluster, sorted(hidden), hidden, 20)
    return ndcg[True] / ndcg[False]


@dataclass(frozen=True)
class World:
    measure: Callable[[argparse.Namespace, int], float]
    min_mean_ratio: float
    default_seeds: tuple[int, ...] = (1,)


WORLDS = {
    # One seed scores only 200 users, so its ratio has a standard error of about 0.025.
    "launch-day": World(launch_day, 0.95, default_seeds=(1, 2, 3)),
    "shop": World(shop, 0.97),
    "titles": World(titles, 0.98),
}


def check_world(arguments: argparse.Namespace, name: str) -> bool:
    """Prints a world's ratios, and returns false if they miss the requirement."""
    world = WORLDS[name]
    try:
        ratios = [world.measure(arguments, seed) for seed in arguments.seeds or world.default_seeds]
    except FileNotFoundError as error:
        print(f"{name}: skipped, because {error.filename} is missing")
        return True
    is_missed = mean(ratios) < world.min_mean_ratio or min(ratios) < MIN_SEED_RATIO
    figures = ", ".join(f"{ratio:.3f}" for ratio in ratios)
    requirement = f"the mean must reach {world.min_mean_ratio}, and each seed {MIN_SEED_RATIO}"
    print(f"{name}: {figures}; {requirement}: {'MISSED' if is_missed else 'ok'}", flush=True)
    return not is_missed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--data", type=Path, default=os.environ.get("DOCENT_DATASETS"), help="default: DOCENT_DATASETS")
    parser.add_argument("--worlds", nargs="+", choices=WORLDS, default=list(WORLDS))
    parser.add_argument("--seeds", nargs="+", type=int, help="default: 1 2 3 for launch-day, and otherwise 1")
    parser.add_argument("--gap-days", type=int, default=1, help="launch-day: the age of the newest imported rating")
    parser.add_argument("--bare-clicks", action="store_true", help="launch-day: send no impressions and no list ids")
    parser.add_argument("--delay-hours", type=int, default=0, help="shop: send purchases later, and without list ids")
    arguments = parser.parse_args()
    if arguments.data is None:
        parser.error("name the folder of the data sets with --data or DOCENT_DATASETS")
    arguments.data = arguments.data.resolve()

    FAILURE_LOGS.mkdir(parents=True, exist_ok=True)
    has_missed = False
    for name in arguments.worlds:
        arguments.log_directory = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=FAILURE_LOGS))
        has_passed = False
        try:
            has_passed = check_world(arguments, name)
        finally:
            if has_passed:
                shutil.rmtree(arguments.log_directory)
            else:
                print(f"{name}: the members' logs are in {arguments.log_directory}", flush=True)
        has_missed |= not has_passed
    sys.exit(int(has_missed))


if __name__ == "__main__":
    main()
