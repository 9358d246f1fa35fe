"""Measures on MovieLens whether the items that reasons name really raised their rows.

    bench/run reasons path/to/ml-latest-small

Each sampled user gets a list of ten, half of them within their last visit and half a day later. Each named film is then
removed from the history, and so is a random other liked film. The exit status is 1 unless the named film lowers the
row's score more in nine cases of ten, and half of the rows name a film. Histories are sent as sessions, so that
removing a film changes nothing else.
"""

import argparse
import collections
import csv
import random
import sys
import tempfile
from pathlib import Path
from typing import Any

from local_cluster import wait_until
from small_shop import DAY_MS, MINUTE_MS, SmallCluster

MAX_SESSION_EVENTS = 200
MIN_LIKED_RATING = 3.5
# The random films of one list come from a pool of this size, which saves requests.
RANDOM_POOL_SIZE = 5

History = list[dict[str, Any]]


def liked_films(history: History) -> list[str]:
    return [event["item_id"] for event in history if event["value"] >= MIN_LIKED_RATING]


def read_histories(folder: Path) -> list[History]:
    """Returns the newest ratings of each user who has enough likes, oldest first."""
    by_user = collections.defaultdict(list)
    with open(folder / "ratings.csv", newline="") as file:
        for row in csv.DictReader(file):
            event = {"item_id": row["movieId"], "type": "rating", "value": float(row["rating"])}
            by_user[row["userId"]].append(event | {"timestamp": int(row["timestamp"]) * 1_000})
    ordered = (sorted(events, key=lambda event: event["timestamp"]) for events in by_user.values())
    histories = [events[-MAX_SESSION_EVENTS:] for events in ordered]
    return [history for history in histories if len(liked_films(history)) >= RANDOM_POOL_SIZE]


def recommend(cluster: SmallCluster, history: History, **options: Any) -> list[dict[str, Any]]:
    return cluster.call("POST", "/v1/recommend", {"events": history, "deadline_ms": 30_000, **options})["items"]


def compare_removals(
    cluster: SmallCluster, history: History, at_ms: int, rows: list[dict[str, Any]], generator: random.Random
) -> list[bool]:
    """Returns, for each reason of each row, whether removing its film lowers the score more than a random film."""
    pool = generator.sample(liked_films(history), RANDOM_POOL_SIZE)
    pairs = [(row["id"], reason["item_id"]) for row in rows for reason in row["reasons"]]
    scores_without = {}
    for film in {*pool, *(named for _, named in pairs)}:
        reduced = [event for event in history if event["item_id"] != film]
        rescored = recommend(cluster, reduced, at=at_ms, candidates=[row["id"] for row in rows])
        scores_without[film] = {row["id"]: row["score"] for row in rescored}

    outcomes = []
    for row_id, named in pairs:
        other = generator.choice([film for film in pool if film != named])
        outcomes.append(scores_without[named][row_id] < scores_without[other][row_id])
    return outcomes


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--users", type=int, default=40)
    arguments = parser.parse_args()
    generator = random.Random(1)
    histories = generator.sample(read_histories(arguments.folder), arguments.users)

    lists = []
    outcomes = []
    with tempfile.TemporaryDirectory() as directory:
        cluster = SmallCluster(arguments.binary, Path(directory))
        (cluster.directory / "movielens").symlink_to(arguments.folder.resolve())
        with cluster.running():
            cluster.run("import movielens movielens")
            cluster.run("train --wait --force --seed 7")
            wait_until("the model serves", lambda: recommend(cluster, histories[0])[0]["source"] == "model")
            for index, history in enumerate(histories):
                at_ms = history[-1]["timestamp"] + (DAY_MS if index % 2 else MINUTE_MS)
                rows = recommend(cluster, history, at=at_ms, explain=True)
                lists.append(rows)
                outcomes += compare_removals(cluster, history, at_ms, rows, generator)

    all_rows = [row for rows in lists for row in rows]
    named_share = sum(bool(row["reasons"]) for row in all_rows) / len(all_rows)
    true_share = sum(outcomes) / max(len(outcomes), 1)
    different = sum(len({row["reasons"][0]["item_id"] for row in rows if row["reasons"]}) for rows in lists)
    kinds = collections.Counter(row.get("main_reason", {}).get("kind", "absent") for row in all_rows)
    print(f"rows that name a film: {named_share:.3f} of {len(all_rows)}")
    print(f"named films that matter more than a random one: {true_share:.3f} of {len(outcomes)}")
    print(f"different first films in a list: {different / len(lists):.1f}")
    print("kinds:", ", ".join(f"{kind} {count}" for kind, count in kinds.most_common()))
    return int(true_share < 0.9 or named_share < 0.5)


if __name__ == "__main__":
    sys.exit(main())
