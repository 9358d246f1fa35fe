"""A small generated shop, and a cluster with fixed keys.

`compare_lists.py` and `chaos-tests/fixtures/write_fixtures.py` use them to get lists that depend only on the binary.
"""

import random
from pathlib import Path
from typing import Any

from local_cluster import LocalCluster, wait_until

# The placement key of the test clusters in chaos-tests.
PLACEMENT_KEY = "000102030405060708090a0b0c0d0e0f"

MINUTE_MS = 60_000
DAY_MS = 86_400_000
# 2020-01-01. Live counts get coarser with age, and those of such old events no longer change with the clock.
START_MS = 1_577_836_800_000
END_MS = START_MS + 64 * DAY_MS

GROUP_COUNT = 12
GROUP_SIZE = 12
USER_COUNT = 400

WINDOW_FEATURES = """
[features]
bestseller = { scope = "item", measure = "count", days = 7 }
category_today = { scope = "user x category", measure = "count", days = 1 }
category_share = { scope = "user x category", measure = "rate", days = 90 }
"""

# The flags with which a hybrid keeps a sequence model and trees even on so little data.
HYBRID_FLAGS = "--dim 8 --epochs 3 --horizon 1 --holdout 0.3 --trees 8 --replay-points 1024 "
HYBRID_FLAGS += "--sequence-min-events 1 --sequence-budget 6"


def generate_items() -> list[dict[str, Any]]:
    colours = ["red", "green", "blue", "black", "white"]
    return [
        {"item_id": f"i{number}", "title": f"{colours[number % 5]} cup", "categories": [f"c{number % 7}"]}
        for number in range(GROUP_COUNT * GROUP_SIZE)
    ]


def generate_events() -> list[dict[str, Any]]:
    """Returns events in which users walk from one group of items to the next, and prefer one category."""
    generator = random.Random(1)
    events = []
    for user in range(USER_COUNT):
        time_ms = START_MS + generator.randrange(60 * DAY_MS)
        for step in range(9):
            first = (user + step) % GROUP_COUNT * GROUP_SIZE
            numbers = range(first, first + GROUP_SIZE)
            [item] = generator.choices(numbers, [6 if number % 7 == user % 7 else 1 for number in numbers])
            time_ms += 2 * DAY_MS if step == 5 else MINUTE_MS
            event = {"event_id": f"e{step}", "user_id": f"u{user}", "item_id": f"i{item}", "timestamp": time_ms}
            events.append(event | {"type": "purchase" if step >= 7 else "like"})
    return events


def scored_items(response: dict[str, Any]) -> list[list[Any]]:
    return [[item["id"], item["score"]] for item in response["items"]]


class SmallCluster(LocalCluster):
    """A cluster with few shards and a fixed placement, which prints its members' warnings."""

    def __init__(self, binary: Path, directory: Path, node_count: int = 1) -> None:
        super().__init__(binary, directory, node_count)
        self.settings["coordinator"] |= {"user_shards": 2, "item_shards": 1}
        self.settings["coordinator"] |= {"placement_key": PLACEMENT_KEY, "purge_interval_s": 0}
        self.log_directory = None
        for settings in self.settings.values():
            settings["telemetry.log"] = "warn,openraft=off"

    def run(self, command_line: str) -> str:
        return self.run_cli(*command_line.split())

    def extend_schema(self, text: str) -> None:
        self.write_file("schema.toml", self.run("schema show") + text)
        self.run("schema apply schema.toml")

    def load_shop(self) -> None:
        self.extend_schema(WINDOW_FEATURES)
        self.call("PUT", "/v1/items", {"items": generate_items()})
        events = generate_events()
        for start in range(0, len(events), 1_000):
            self.call("POST", "/v1/events", {"events": events[start : start + 1_000]})
        countries = ["Italy", "Peru", "Japan"]
        users = [{"user_id": f"u{user}", "attributes": {"country": countries[user % 3]}} for user in range(USER_COUNT)]
        self.call("PUT", "/v1/users", {"users": users})

    def train(self, flags: str) -> dict[str, Any]:
        """Trains a version, waits until it serves, and returns its record."""
        self.run(f"train --wait --force --seed 7 {flags}")
        model = max(self.call("GET", "/v1/models")["models"], key=lambda model: model["version"])

        def is_served() -> bool:
            served = self.call("POST", "/v1/recommend", {"item_ids": ["i0"]}).get("model") or {}
            return served.get("version") == model["version"]

        wait_until("the new version serves", is_served)
        return model
