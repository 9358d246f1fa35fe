"""The data on which the fuzzer works: a small shop with a schema, a scenario and two trained models."""

import base64
import random
import time

from local_cluster import wait_until

USERS = [f"user-{number}" for number in range(60)]
ITEMS = [f"item-{number}" for number in range(40)]
SCENARIO = "home"
FILTER = "price < 30 or in_stock"
OWNER_ATTRIBUTE = "seller"
CSV_FILE = b"user_id,item_id,type\nuser-1,item-1,view\n"
UPLOAD = {
    "file": {"name": "events.csv", "size_bytes": len(CSV_FILE), "modified_ms": 1_700_000_000_000},
    "data": base64.b64encode(CSV_FILE).decode(),
}
SCHEMA = {
    "types": {"view": {"meaning": "positive"}, "purchase": {"meaning": "positive", "weight": 4}},
    "item_attributes": {"price": "number", "in_stock": "flag", OWNER_ATTRIBUTE: "user"},
    "recommendations": {"keep_days": 7},
}
HYBRID_VERSION = 2
HOUR_MS = 3_600_000


def create(client):
    restore_catalog(client)
    client.call("POST", "/v1/events", {"events": generate_events()})
    # A rollback needs an earlier version.
    train(client, {"algorithm": "ials", "dim": 8, "epochs": 2, "holdout": 0})
    train(client, {"algorithm": "hybrid", "dim": 8, "epochs": 2, "trees": 4})
    restore_model(client)


def restore_model(client):
    client.call("POST", f"/v1/models/{HYBRID_VERSION}:activate?force=true")


def restore_catalog(client):
    """Writes the schema, the items and the scenario, which undoes what the fuzzer has done to them."""
    client.call("PUT", "/v1/schema", SCHEMA)
    items = []
    for number, item_id in enumerate(ITEMS):
        attributes = {"price": number, "in_stock": number % 3 > 0, OWNER_ATTRIBUTE: USERS[number]}
        items.append({"item_id": item_id, "title": item_id, "categories": [f"c{number % 4}"], "attributes": attributes})
    client.call("PUT", "/v1/items", {"items": items})
    client.call("PUT", f"/v1/scenarios/{SCENARIO}", {"filter": "in_stock"})


def generate_events():
    """Each user views half of the items of their own half of the catalog, and buys the last three in one order."""
    generator = random.Random(1)
    now_ms = int(time.time() * 1_000)
    events = []
    for number, user_id in enumerate(USERS):
        for position, item_id in enumerate(generator.sample(ITEMS[number % 2 :: 2], 10)):
            event_type = "purchase" if position >= 7 else "view"
            timestamp = now_ms - (number + 1) * HOUR_MS + min(position, 7) * 60_000
            events.append({"user_id": user_id, "item_id": item_id, "type": event_type, "timestamp": timestamp})
    return events


def train(client, settings):
    """Trains a version, and waits until it can serve."""
    path = f"/v1/jobs/{client.call('POST', '/v1/jobs', settings)['id']}"
    wait_until("the job has ended", lambda: client.call("GET", path)["state"] not in ("queued", "running"))
    job = client.call("GET", path)
    if job["state"] != "succeeded":
        raise RuntimeError(f"the training has failed: {job}")

    def can_serve():
        models = client.call("GET", "/v1/models")["models"]
        return any(model["version"] == job["version"] and model["state"] in ("staged", "live") for model in models)

    wait_until("the version is loaded", can_serve)


def stop_training(client):
    """Ends the studies, schedules and jobs that the fuzzer has started, some of which would compute for hours."""
    for kind in ["studies", "schedules"]:
        for entry in client.call("GET", f"/v1/{kind}")[kind]:
            client.send("DELETE", f"/v1/{kind}/{entry['name']}")
    for job in client.call("GET", "/v1/jobs")["jobs"]:
        if job["state"] in ("queued", "running"):
            client.send("POST", f"/v1/jobs/{job['id']}:cancel")
