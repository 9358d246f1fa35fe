"""Schemathesis hooks for fuzz.py, which passes the node and the path of the report in the environment.

Random ids, filters and tokens are almost never valid, so left alone the fuzzer would test little but errors. The hooks
therefore point most valid requests at things that exist, and keep the fuzzer from ruining the cluster. They never
change a request that is meant to be invalid.
"""

import atexit
import collections
import json
import os
import pathlib
import random
import re
import time
import urllib.parse
import uuid

import schemathesis
from schemathesis.core.failures import AcceptedNegativeData
from schemathesis.openapi.checks import EnsureResourceAvailability, RejectedPositiveData, UseAfterFree

import shop
from allowances import find_allowance
from node_client import NodeClient

# The share of valid requests that are pointed at things that exist.
REALISTIC_SHARE = 0.7
CLEANUP_INTERVAL_SECONDS = 5
MAX_URL_BYTES = 65_535

# These succeed for an id that does not exist, and so also after a deletion: a list falls back to popular items, a user
# has no events, and a change creates the user. OpenAPI does not claim otherwise; the check assumes it of every path.
OPERATIONS_FOR_ANY_ID = {
    "get_recommendations",
    "get_recommendation_history",
    "get_buy_again_items",
    "get_bought_together_items",
    "get_user_events",
    "patch_user",
    # It reports the mark that an erasure leaves.
    "get_user_export",
}

client = NodeClient(*json.loads(os.environ["DOCENT_FUZZ_NODE"]))
generator = random.Random()
statuses = collections.defaultdict(collections.Counter)
allowed_failures = collections.Counter()
last_cleanup = time.monotonic()


def operation_id(case):
    return case.operation.definition.raw["operationId"]


def create_user():
    """Returns the id of a new user, who has the event `first` on the first item."""
    user_id = uuid.uuid4().hex
    client.call("POST", "/v1/events", {"events": [{"event_id": "first", "user_id": user_id, "item_id": shop.ITEMS[0]}]})
    return user_id


def create_item():
    item_id = uuid.uuid4().hex
    client.call("PUT", f"/v1/items/{item_id}", {})
    return item_id


def create_named(kind, body):
    client.send("PUT", f"/v1/{kind}/target", body)
    return "target"


def create_experiment(is_ended):
    end_experiments()
    client.call("POST", "/v1/experiments", {"name": "target", "arms": [{"name": "a"}, {"name": "b"}]})
    if is_ended:
        client.call("POST", "/v1/experiments/target/end")
    return "target"


def end_experiments():
    for experiment in client.call("GET", "/v1/experiments")["experiments"]:
        client.send("POST", f"/v1/experiments/{experiment['name']}/end")
        client.send("DELETE", f"/v1/experiments/{experiment['name']}")


def existing_path_parameters(case):
    """Returns path parameters that name something that exists. What a request may change is created for it."""
    path = case.operation.path
    is_read = case.operation.method.upper() == "GET" or path.endswith(":check")
    if path.startswith("/v1/users/"):
        return {"id": generator.choice(shop.USERS) if is_read else create_user(), "event_id": "first"}
    if path.startswith("/v1/items/"):
        return {"id": generator.choice(shop.ITEMS) if is_read else create_item()}
    match operation_id(case):
        case "explain":
            return {"user": generator.choice(shop.USERS), "item": generator.choice(shop.ITEMS)}
        case "get_erasure_receipt":
            return {"receipt_id": client.call("DELETE", f"/v1/users/{create_user()}")["receipt_id"]}
        case "get_scenario" | "get_scenario_history" | "put_scenario" | "delete_scenario":
            return {"name": create_named("scenarios", {})}
        case "delete_schedule":
            return {"name": create_named("schedules", {"every": "24h"})}
        case "delete_study":
            study = {"space": {"dim": {"one_of": [8]}}, "settings": {"activate": False}}
            return {"name": create_named("studies", study)}
        case "get_experiment" | "end_experiment" | "roll_out_experiment" | "delete_experiment":
            return {"name": create_experiment(is_ended=operation_id(case) == "delete_experiment")}
        case "revoke_key":
            reply = client.send("POST", "/v1/keys", {"roles": ["query"]})
            return {"key_id": reply.body["key"]["id"]} if reply.status == 200 else {}
        case "get_job" | "cancel_job":
            reply = client.send("POST", "/v1/jobs", {"activate": False})
            return {"job": reply.body["id"]} if reply.status == 200 else {}
        case "activate_model":
            return {"version": generator.choice(client.call("GET", "/v1/models")["models"])["version"]}
    return {}


def with_realistic_values(value):
    """Returns a copy of a body or a query in which names and filters are valid, and opaque tokens are left out."""
    if isinstance(value, list):
        return [with_realistic_values(entry) for entry in value]
    if not isinstance(value, dict):
        return value
    replacements = {
        "filter": shop.FILTER,
        "condition": "has(item.id)",
        "boost_formula": "log(2 + popularity)",
        "scenario": shop.SCENARIO,
        "exclude_own": shop.OWNER_ATTRIBUTE,
        "user_id": generator.choice(shop.USERS),
        "at": int(time.time() * 1_000),
    }
    changed = {}
    for name, field in value.items():
        if name in ("cursor", "session", "version", "if_revision"):
            continue
        is_replaced = name in replacements and field is not None
        is_free_form = name in ("context", "attributes")
        changed[name] = replacements[name] if is_replaced else field if is_free_form else with_realistic_values(field)
    return changed


def make_realistic(case):
    existing = existing_path_parameters(case)
    if case.path_parameters:
        case.path_parameters = {name: existing.get(name, value) for name, value in case.path_parameters.items()}
    if case.headers and "If-Match" in case.headers:
        del case.headers["If-Match"]
    if case.query:
        case.query = with_realistic_values(case.query)

    match operation_id(case):
        case "delete_item_events":
            case.query = {"item_id": shop.ITEMS[0]}
        case "start_upload" | "preview_import":
            case.body = {**case.body, **shop.UPLOAD}
        case "upload_chunk":
            cursor = client.call("POST", "/v1/imports:start", shop.UPLOAD)["next"]["cursor"]
            case.body = {**case.body, "cursor": cursor}
        case "undo_import":
            case.body = {"number": client.call("POST", "/v1/imports:start", shop.UPLOAD)["import"]}
        case "explain_preview":
            case.body = {**with_realistic_values(case.body), "item_id": generator.choice(shop.ITEMS)}
        case "change_placement" if case.body["action"] == "split":
            case.body = {**case.body, "shard": "users/0"}
        case "roll_out_experiment":
            case.query = {"arm": "b"}
        case "post_experiments":
            end_experiments()
            case.body = with_realistic_values(case.body)
        case "recommend" | "recommend_batch" | "recommend_rows" | "preview_recommendations" | "put_scenario":
            case.body = with_realistic_values(case.body)


@schemathesis.hook
def before_call(context, case, kwargs):
    is_own_method = case.method.upper() == case.operation.method.upper()
    if case.meta is None or not case.meta.generation.mode.is_positive or not is_own_method:
        return
    # The requests of a sequence refer to each other, and must keep their ids.
    if case.meta.phase.name != "stateful" and generator.random() < REALISTIC_SHARE:
        make_realistic(case)
    # A real drain or removal of the only node would end the test in all but name.
    if operation_id(case) == "change_placement":
        case.body = {**case.body, "dry_run": True}
    # A model that was trained with random settings must not replace that of the shop.
    if operation_id(case) == "start_training":
        case.body = {**case.body, "activate": False}
    if operation_id(case) in ("put_schedule", "start_study"):
        case.body = {**case.body, "settings": {**case.body.get("settings", {}), "activate": False}}


@schemathesis.hook
def after_call(context, case, response):
    global last_cleanup
    statuses[operation_id(case)][response.status_code] += 1
    if operation_id(case) in ("activate_model", "roll_back_model") and response.status_code == 200:
        shop.restore_model(client)
    has_replaced_schema = operation_id(case) == "put_schema" and response.status_code == 200
    if has_replaced_schema or time.monotonic() - last_cleanup > CLEANUP_INTERVAL_SECONDS:
        shop.restore_catalog(client)
        shop.stop_training(client)
        last_cleanup = time.monotonic()


@schemathesis.hook
def filter_failure(context, failure, case, response):
    """Returns false for a failure that is allowed."""
    reason = find_reason_to_allow(failure, case, response)
    if reason:
        allowed_failures[reason] += 1
    return not reason


def find_reason_to_allow(failure, case, response):
    url = response.request.url
    is_url_too_long = len(url) >= MAX_URL_BYTES and response.status_code in (414, 431)
    if isinstance(failure, (RejectedPositiveData, AcceptedNegativeData)) and is_url_too_long:
        return "OpenAPI cannot limit the length of a URL, and such a request is rejected with a status of its own"
    if isinstance(failure, UseAfterFree) and operation_id(case) in OPERATIONS_FOR_ANY_ID:
        return "the operation succeeds for any id, and so after a deletion"
    if isinstance(failure, UseAfterFree) and operation_id(case) == "get_scenario_history":
        return "the history outlives its scenario, so that a removal can be undone"
    if isinstance(failure, EnsureResourceAvailability) and re.search(r"/-?\d+\.0([/:?]|$)", url):
        return "Schemathesis has put the integer id 42.0 into a path, where it is a text other than 42"
    if not isinstance(failure, RejectedPositiveData):
        return None
    if response.status_code == 400 and response.request.headers.get("If-Match") == "":
        return "Schemathesis cannot generate a header with quotes, and takes an empty one for valid"
    request_text = urllib.parse.unquote(url) + json.dumps(case.body, ensure_ascii=False, default=str)
    allowance = find_allowance(response.status_code, response.json()["error"], request_text)
    return allowance and allowance.reason


@atexit.register
def write_report():
    report = {"statuses": statuses, "allowed_failures": allowed_failures}
    pathlib.Path(os.environ["DOCENT_FUZZ_REPORT"]).write_text(json.dumps(report))
