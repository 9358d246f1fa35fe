"""The generated shop of `growth.py`: its files, and a cluster of one node that serves it."""

import contextlib
import itertools
import json
import random
import re
import resource
import subprocess
import sys
import time
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pandas as pd
from local_cluster import TIMEOUT_SECONDS, LocalCluster

AISLE_COUNT = 40
WORDS_PER_AISLE = 60
BRAND_COUNT = 250
HISTORY_DAYS = 180
DAY_SECONDS = 86_400
EVENTS_PER_VISIT = 5
LINES_PER_ORDER = 4
# The share of a customer's choices that come from their favourite aisle.
LOYALTY = 0.8
# This prime visits every user once before it returns to one.
USER_STRIDE = 7_919


def item_id(number: int) -> str:
    return f"product-{number:07}"


def user_id(number: int) -> str:
    return f"customer-{number}"


def timestamp(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))


class ShopData:
    """Generates a catalog, and customers who mostly stay in one aisle. Low numbers are popular items and busy users."""

    def __init__(self, item_count: int) -> None:
        self.item_count = item_count
        self.user_count = item_count // 2
        self.generator = random.Random(1)
        self.now = time.time()
        syllables = [consonant + vowel for consonant in "bdklmnprst" for vowel in "aeiou"]
        self.words = ["".join(self.generator.choices(syllables, k=3)) for _ in range(AISLE_COUNT * WORDS_PER_AISLE)]
        self.items = [self._generate_item(number) for number in range(item_count)]

    def _generate_item(self, number: int) -> dict[str, Any]:
        aisle = number % AISLE_COUNT
        aisle_words = self.words[aisle * WORDS_PER_AISLE : (aisle + 1) * WORDS_PER_AISLE]
        return {
            "item_id": item_id(number),
            "title": " ".join(self.generator.sample(aisle_words, 4)),
            "categories": f"Aisle {aisle} > Rack {self.generator.randrange(8)}",
            "brand": f"maker-{self.generator.randrange(BRAND_COUNT)}",
            "price": self.generator.randrange(100, 20_000) / 100,
            "in_stock": self.generator.random() < 0.9,
            "published": timestamp(self.now - DAY_SECONDS * self.generator.uniform(HISTORY_DAYS, 2 * HISTORY_DAYS)),
        }

    def _choose_user(self) -> int:
        return int(self.user_count * self.generator.random() ** 1.5)

    def _choose_item(self, user: int) -> dict[str, Any]:
        aisle = user % AISLE_COUNT if self.generator.random() < LOYALTY else self.generator.randrange(AISLE_COUNT)
        rank = int(self.item_count // AISLE_COUNT * self.generator.random() ** 3)
        return self.items[rank * AISLE_COUNT + aisle]

    def _start_times(self, count: int, days: float) -> list[float]:
        """Returns ascending times in the last `days`, the latest of which leaves room for a visit."""
        return sorted(self.now - 600 - self.generator.uniform(0, days * DAY_SECONDS) for _ in range(count))

    def events(self, count: int, days: float) -> list[dict[str, Any]]:
        events = []
        for start in self._start_times(count // EVENTS_PER_VISIT, days):
            user = self._choose_user()
            visit = {"user_id": user_id(user), "session_id": f"visit-{self.generator.getrandbits(48):x}"}
            for step in range(EVENTS_PER_VISIT):
                event = {"item_id": self._choose_item(user)["item_id"], "timestamp": timestamp(start + 30 * step)}
                events.append(visit | event | {"type": "cart" if step == EVENTS_PER_VISIT - 1 else "view"})
        return events

    def order_lines(self, count: int, days: float) -> list[dict[str, Any]]:
        lines = []
        for start in self._start_times(count // LINES_PER_ORDER, days):
            user = self._choose_user()
            number = f"order-{self.generator.getrandbits(48):x}"
            order = {"order_id": number, "customer_id": user_id(user), "created_at": timestamp(start)}
            for position in range(LINES_PER_ORDER):
                item = self._choose_item(user)
                line = {"line_id": f"{number}-{position}", "sku": item["item_id"], "price": item["price"]}
                lines.append(order | line | {"quantity": self.generator.randint(1, 2)})
        return lines

    def write_files(self, directory: Path) -> None:
        """Writes the shop's history in three formats, and the small files of its next day as CSV."""
        history = {
            "items": self.items,
            "events": self.events(10 * self.item_count, HISTORY_DAYS),
            "orders": self.order_lines(2 * self.item_count, HISTORY_DAYS),
        }
        for name, rows in history.items():
            frame = pd.DataFrame(rows)
            frame.to_csv(directory / f"{name}.csv", index=False)
            frame.to_json(directory / f"{name}.jsonl", orient="records", lines=True)
            frame.to_parquet(directory / f"{name}.parquet")

        # The next feed has another price for one item in a hundred, and lacks the last ten.
        feed = pd.DataFrame(self.items[:-10])
        feed.loc[::100, "price"] += 1
        feed.round(2).to_csv(directory / "feed.csv", index=False)
        others: dict[str, list[dict[str, Any]]] = {
            "users": [{"user_id": user_id(user), "country": f"land-{user % 12}"} for user in range(self.user_count)],
            "stock": [{"item_id": item_id(self.item_count // 2 + step), "in_stock": False} for step in range(100)],
            "todays-events": self.events(1_000, 1),
            "todays-orders": self.order_lines(100, 1),
            "latest-events": self.events(1_000, 0.001),
        }
        for name, rows in others.items():
            pd.DataFrame(rows).to_csv(directory / f"{name}.csv", index=False)


class Shop:
    """Runs commands and requests against a shop's cluster, and counts the CPU time of the cluster and the commands."""

    def __init__(self, binary: Path, directory: Path, item_count: int) -> None:
        self.binary = binary
        self.directory = directory
        self.data = ShopData(item_count)
        self.data.write_files(directory)
        self.cluster = self._new_cluster("shop")
        self.import_numbers: dict[str, str] = {}
        self._connection: HTTPConnection | None = None
        self._user_draws = itertools.count()

    def _new_cluster(self, name: str) -> LocalCluster:
        cluster = LocalCluster(self.binary, self.directory / name)
        cluster.settings["node"]["gateway.write_deadline_ms"] = 60_000
        return cluster

    def replace_cluster(self, name: str) -> None:
        """Continues with an empty cluster."""
        self.cluster.stop()
        self.cluster = self._new_cluster(name)
        self.cluster.start()

    def cpu_seconds(self) -> float:
        # Members that have stopped count as children too.
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return self.cluster.cpu_seconds() + children.ru_utime + children.ru_stime

    def run_program(self, *command: str | Path) -> str:
        """Runs a program in the folder of the shop's files, and returns all that it has printed."""
        # A connection may be closed while it is idle.
        self.disconnect()
        environment = self.cluster.environment()
        result = subprocess.run(command, cwd=self.directory, env=environment, capture_output=True, text=True)
        if result.returncode != 0:
            raise RuntimeError(f"{command} failed:\n{result.stdout}{result.stderr}")
        return result.stdout + result.stderr

    def run_cli(self, *arguments: str | Path) -> str:
        return self.run_program(self.cluster.binary, "--timeout=600", *arguments)

    def run_python(self, statement: str) -> None:
        """Runs a statement that can use `pd` and the Python `client`."""
        preamble = "import docent_client, pandas as pd; client = docent_client.Client(timeout=600)"
        self.run_program(sys.executable, "-c", f"{preamble}; {statement}; client.close()")

    def import_file(self, name: str, *flags: str) -> None:
        match = re.search(r"imports undo (\d+)", self.run_cli("import", *flags, name))
        assert match, f"the import of {name} did not print its number"
        self.import_numbers[name] = match[1]

    def undo_import(self, name: str) -> None:
        self.run_cli("imports", "undo", self.import_numbers[name])

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Like `LocalCluster.call`, but keeps its connection, because a new one costs about as much as a list."""
        if self._connection is None:
            self._connection = HTTPConnection(self.cluster.nodes[0], timeout=TIMEOUT_SECONDS)
        self._connection.request(method, path, None if body is None else json.dumps(body))
        response = self._connection.getresponse()
        content = response.read()
        if response.status >= 300:
            raise RuntimeError(f"{method} {path}: {content.decode()}")
        with contextlib.suppress(ValueError):
            return json.loads(content)
        return content

    def disconnect(self) -> None:
        if self._connection:
            self._connection.close()
            self._connection = None

    def next_user(self) -> str:
        """Returns another user each time, so that no list is cached, but none of the busiest or of the last fifth."""
        first = self.data.user_count // 20
        return user_id(first + next(self._user_draws) * USER_STRIDE % (self.data.user_count * 3 // 4))

    def items(self, first: int, count: int) -> list[str]:
        return [item_id(number % self.data.item_count) for number in range(first, first + count)]
