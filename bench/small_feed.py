"""A generated feed with thousands of items, whose users have recent likes, impressions and clicks.

`compare_lists.py` uses it to compare the lists of two binaries and their cost.
"""

import random
import uuid
from typing import Any

from local_cluster import wait_until
from small_shop import DAY_MS, MINUTE_MS, SmallCluster

ITEM_COUNT = 4_000
CATEGORY_COUNT = 20
USER_COUNT = 1_500
# Only these users get lists. A query's cost depends on its own user's exposure, so loading more would only take longer.
ACTIVE_USER_COUNT = 200
LIKES_PER_USER = 20
EXPOSURE_DAYS = 5
BATCH_SIZE = 1_000


def send_events(cluster: SmallCluster, events: list[dict[str, Any]]) -> None:
    for start in range(0, len(events), BATCH_SIZE):
        for result in cluster.call("POST", "/v1/events", {"events": events[start : start + BATCH_SIZE]})["results"]:
            if result["outcome"] != "accepted":
                raise RuntimeError(f"an event was not accepted: {result}")


def generate_item(number: int) -> dict[str, Any]:
    """Returns an item. Up to three of one category are variants of a product, if the schema says so."""
    rank_in_category, category = divmod(number, CATEGORY_COUNT)
    attributes = {"price": 1 + number * 37 % 97, "product": f"p{category}x{rank_in_category // 3}"}
    return {"item_id": f"i{number}", "categories": [f"c{category}"], "attributes": attributes}


def load_likes(cluster: SmallCluster, now_ms: int) -> None:
    """Writes the items and a month of likes, most of which are in their user's favourite category."""
    items = [generate_item(number) for number in range(ITEM_COUNT)]
    for start in range(0, ITEM_COUNT, BATCH_SIZE):
        cluster.call("PUT", "/v1/items", {"items": items[start : start + BATCH_SIZE]})

    generator = random.Random(1)
    events = []
    for user in range(USER_COUNT):
        for _ in range(LIKES_PER_USER):
            category = user % CATEGORY_COUNT if generator.random() < 0.7 else generator.randrange(CATEGORY_COUNT)
            rank_in_category = int(generator.random() ** 2 * ITEM_COUNT / CATEGORY_COUNT)
            item = rank_in_category * CATEGORY_COUNT + category
            time_ms = now_ms - EXPOSURE_DAYS * DAY_MS - generator.randrange(30 * DAY_MS)
            events.append({"user_id": f"u{user}", "item_id": f"i{item}", "type": "read", "timestamp": time_ms})
    send_events(cluster, events)


def unique_exclusion() -> list[str]:
    """Returns an exclusion that changes no list, but keeps a node from reusing an earlier search."""
    return [uuid.uuid4().hex]


def recommend(cluster: SmallCluster, user: int, **options: Any) -> Any:
    return cluster.call("POST", "/v1/recommend", {"user_id": f"u{user}", "n": 20, "deadline_ms": 30_000} | options)


def show_lists(cluster: SmallCluster, now_ms: int) -> None:
    """Serves each active user a list on each of the last days, and reports its impressions and clicks."""
    generator = random.Random(2)
    for days_ago in range(EXPOSURE_DAYS, 0, -1):
        events = []
        for user in range(ACTIVE_USER_COUNT):
            time_ms = now_ms - days_ago * DAY_MS + user * MINUTE_MS
            response = recommend(cluster, user, at=time_ms)
            for position, item in enumerate(response["items"], start=1):
                event = {"user_id": f"u{user}", "item_id": item["id"], "position": position}
                event["recommendation_id"] = response["recommendation_id"]
                events.append(event | {"type": "impression", "timestamp": time_ms})
                if generator.random() < 0.15 / position**0.5:
                    events.append(event | {"type": "read", "timestamp": time_ms + 1_000 * position})
        send_events(cluster, events)
        # The click model is fitted only to lists that it has ranked itself.
        wait_until("lists have trials", lambda: has_trial(cluster, generator.randrange(ACTIVE_USER_COUNT, USER_COUNT)))


def has_trial(cluster: SmallCluster, user: int) -> bool:
    return any(item["source"] == "trial" for item in recommend(cluster, user)["items"])
