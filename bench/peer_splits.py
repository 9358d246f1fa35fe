"""The training events and test cases on which peers.py compares Docent with libraries, and their metrics."""

import csv
import json
import math
import os
import random
import subprocess
import tempfile
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

MIN_LIKE_RATING = 4
MAX_DISLIKE_RATING = 2
MAX_VALIDATION_USERS = 4_000


class TrainingEvent(NamedTuple):
    user: int
    item: int
    # The time is relative to the requests, and so never above 0.
    time_ms: int | None = None
    event_type: str | None = None
    session: int | None = None
    rating: int | None = None

    @property
    def is_like(self) -> bool:
        return self.rating is None or self.rating >= MIN_LIKE_RATING


class TestCase(NamedTuple):
    request: dict[str, Any]
    relevant_items: list[int]


@dataclass
class DataSplit:
    events: list[TrainingEvent]
    cases: list[TestCase]
    list_length: int
    # The metadata of each item id, which only Docent can use.
    catalog: dict[str, dict[str, Any]] = field(default_factory=dict)
    # Items that the protocol never counts as hits, and that therefore take no place in a peer's lists.
    ignored_items: list[int] = field(default_factory=list)

    def score(self, metric: str, lists: list[list[int]]) -> list[float]:
        """Returns the HR, Recall or NDCG of each case."""
        values = []
        for case, items in zip(self.cases, lists, strict=True):
            hit_ranks = [rank for rank, item in enumerate(items[: self.list_length]) if item in case.relevant_items]
            ideal_ranks = list(range(min(self.list_length, len(case.relevant_items))))
            metrics = {
                "HR": float(bool(hit_ranks)),
                "Recall": len(hit_ranks) / len(case.relevant_items),
                "NDCG": discounted_gain(hit_ranks) / discounted_gain(ideal_ranks),
            }
            values.append(metrics[metric])
        return values


def discounted_gain(ranks: list[int]) -> float:
    return sum(1 / math.log2(rank + 2) for rank in ranks)


def group_by_user(events: list[TrainingEvent]) -> dict[int, list[TrainingEvent]]:
    histories = defaultdict(list)
    for event in events:
        histories[event.user].append(event)
    return histories


def read_quality_split(docent_bench: Path, data: Path, section: str, is_validation: bool) -> DataSplit:
    """Returns exactly the events and cases of a section of `make quality`."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "split.json"
        command = [docent_bench, "quality", "--only", section, "--write-split", path]
        if is_validation:
            command.append("--validation")
        environment = os.environ | {"DOCENT_DATASETS": str(data)}
        result = subprocess.run(command, env=environment, capture_output=True, text=True)
        if result.returncode != 0:
            raise RuntimeError(f"{docent_bench} could not write the split of {section}:\n{result.stderr}")
        fields = json.loads(path.read_text())
    fields["events"] = [TrainingEvent(*row) for row in fields["events"]]
    fields["cases"] = [TestCase(*row) for row in fields["cases"]]
    return DataSplit(**fields)


def read_ratings(path: Path) -> list[TrainingEvent]:
    rows = csv.DictReader(path.read_text().splitlines())
    return [TrainingEvent(int(row["user_id"]), int(row["item_id"]), rating=int(row["rating"])) for row in rows]


def hold_out(events: list[TrainingEvent], count: int) -> tuple[list[TrainingEvent], list[TrainingEvent]]:
    """Hides `count` random events of some users who have more. Returns the remaining events and the hidden ones."""
    generator = random.Random(1)
    histories = [history for history in group_by_user(events).values() if len(history) > count]
    generator.shuffle(histories)
    hidden = {event for history in histories[:MAX_VALIDATION_USERS] for event in generator.sample(history, count)}
    return [event for event in events if event not in hidden], sorted(hidden)


def read_undated_split(folder: Path, is_validation: bool) -> DataSplit:
    """Reads ratings.csv and test.csv. Validation holds out a part of ratings.csv, because Docent gets nothing else.

    If all ratings are likes, a list of ten is chosen from the catalog. Otherwise, a list of five is chosen from the
    user's hidden ratings, so that guessing what somebody will rate earns nothing.
    """
    events = read_ratings(folder / "ratings.csv")
    has_only_likes = all(event.is_like for event in events)
    if is_validation:
        events, hidden = hold_out(events, 1 if has_only_likes else 5)
    else:
        hidden = read_ratings(folder / "test.csv")
    cases = []
    for user, ratings in group_by_user(hidden).items():
        request: dict[str, Any] = {"user_id": str(user)}
        if not has_only_likes:
            request["candidates"] = [str(event.item) for event in ratings]
        liked_items = [event.item for event in ratings if event.is_like]
        if liked_items:
            cases.append(TestCase(request, liked_items))
    if has_only_likes:
        return DataSplit([event._replace(rating=None) for event in events], cases, list_length=10)
    return DataSplit(events, cases, list_length=5, catalog={str(event.item): {} for event in events + hidden})
