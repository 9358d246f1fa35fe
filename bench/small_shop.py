"""A small generated shop, and a cluster of one coordinator and one node with fixed keys.

`compare_lists.py` and `chaos-tests/fixtures/write_fixtures.py` use them to get lists that depend only on the binary.
"""

import contextlib
import json
import os
import random
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

# The keys of the test clusters in chaos-tests.
DATA_KEY = "42" * 32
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


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {what}")
        time.sleep(0.2)


def free_addresses(count: int) -> list[str]:
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in sockets]


def scored_items(response: dict[str, Any]) -> list[list[Any]]:
    return [[item["id"], item["score"]] for item in response["items"]]


class SmallCluster:
    """A cluster in `directory`. All of its paths are relative, so that its files do not name that directory."""

    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary = binary.resolve()
        self.directory = directory
        self.process_ids: dict[str, int] = {}
        coordinator, internal, self.address = free_addresses(3)
        self.settings: dict[str, dict[str, Any]] = {
            "coordinator": {
                "id": 1,
                "data_dir": "coordinator-1",
                "listen": coordinator,
                "coordinators": [coordinator],
                "secret_file": "secret",
                "expect_nodes": 1,
                "replication": 1,
                "user_shards": 2,
                "item_shards": 1,
                "placement_key": PLACEMENT_KEY,
                "purge_interval_s": 0,
            },
            "node": {
                "data_dir": "node-1",
                "data_key_file": "data.key",
                "internal_listen": internal,
                "query_listen": self.address,
                "coordinators": [coordinator],
                "token_file": "token",
            },
        }
        self.run("secret create secret")
        self.write_file("token", self.run("token create --secret-file secret"))
        self.write_file("data.key", DATA_KEY)

    def write_file(self, name: str, text: str) -> None:
        (self.directory / name).write_text(text)
        (self.directory / name).chmod(0o600)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Starts both members, waits until the node is ready, and stops them at the end."""
        with contextlib.ExitStack() as stack:
            for role, settings in self.settings.items():
                lines = [f"{key} = {json.dumps(value)}\n" for key, value in settings.items()]
                self.write_file(f"{role}.toml", "".join(lines))
                command = [self.binary, role, "--config", f"{role}.toml", "--set", "telemetry.log=warn,openraft=off"]
                process = stack.enter_context(subprocess.Popen(command, cwd=self.directory))
                stack.callback(process.terminate)
                self.process_ids[role] = process.pid
            wait_until("the node is ready", self.is_ready)
            yield

    def is_ready(self) -> bool:
        try:
            with urllib.request.urlopen(f"http://{self.address}/readyz", timeout=10):
                return True
        except OSError:
            return False

    def run(self, arguments: str) -> str:
        """Runs a command of the CLI, and returns its output."""
        command = [self.binary, *arguments.split()]
        environment = os.environ | {"DOCENT_NODES": self.address}
        result = subprocess.run(command, cwd=self.directory, env=environment, capture_output=True, text=True)
        if result.returncode != 0:
            raise RuntimeError(f"docent {arguments}: {result.stdout}{result.stderr}")
        return result.stdout

    def call(self, method: str, path: str, body: object = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self.address}{path}", data, method=method)
        try:
            with urllib.request.urlopen(request, timeout=60) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            raise RuntimeError(f"{method} {path}: {error.read().decode()}") from None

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
