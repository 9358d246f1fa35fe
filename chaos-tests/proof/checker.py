#!/usr/bin/env python3
"""Compares what audit_client.py recorded in DIR with what the cluster exported. Exits with 1 if a check fails.

    checker.py DIR

The script shares no code with Docent. audit_client.py describes the files.
"""
import functools
import json
import struct
import sys
from collections import Counter, defaultdict

PAGE_SIZE = 20
FLOAT32 = struct.Struct("f")


def f32(number):
    """Rounds to a 32-bit float."""
    return FLOAT32.unpack(FLOAT32.pack(number))[0]


def read_lines(name):
    with open(f"{sys.argv[1]}/{name}.jsonl") as file:
        return [json.loads(line) for line in file]


def read_vectors(name):
    return {line["id"]: [f32(value) for value in line["values"]] for line in read_lines(name)}


def times_of(kind):
    """Maps each user, item or node with an operation of this kind to the time at which it was acknowledged."""
    return {operation[kind]: operation["at"] for operation in operations if kind in operation}


operations = read_lines("operations")
responses = read_lines("responses")
stored_events = read_lines("events-2")
user_vectors = {version: read_vectors(f"users-{version}") for version in (1, 2)}
item_vectors = {version: read_vectors(f"items-{version}") for version in (1, 2)}

opted_out_at = times_of("opted_out")
taken_down_at = times_of("taken_down")
killed_at = min(times_of("killed").values(), default=1e9)
exported_at = min(times_of("exported").values(), default=0)

sent_events = {}
acked_ids = set()
shard_by_user = {}
for operation in operations:
    for event_id, user, item in operation.get("sent", []):
        sent_events[event_id] = (user, item)
    acked_ids.update(operation.get("acked", []))
    shard_by_user.update(operation.get("shards", {}))
deleted_ids = set(times_of("deleted"))

stored_counts = Counter(event["event_id"] for event in stored_events)
seen_items = defaultdict(set)
for event in stored_events:
    seen_items[event["user_id"]].add(event["item_id"])


@functools.cache
def score(version, user, item):
    """Computes the documented score: a dot product in index order, with each product and sum rounded to f32."""
    total = 0.0
    for user_value, item_value in zip(user_vectors[version][user], item_vectors[version][item]):
        total = f32(total + f32(user_value * item_value))
    return total


@functools.cache
def brute_force_top(user):
    """Returns the user's best unseen items under the second model. Ties are broken by the bytes of the id."""
    unseen = [item for item in item_vectors[2] if item not in seen_items[user]]
    unseen.sort(key=lambda item: (-score(2, user, item), item.encode()))
    return [[item, score(2, user, item), "model"] for item in unseen[:PAGE_SIZE]]


def was_sent(event):
    return sent_events.get(event["event_id"]) == (event["user_id"], event["item_id"])


def is_complete(response):
    return "failed" not in response and len(response["items"]) == PAGE_SIZE


def is_personalized(response):
    return bool(response["version"]) and any(source != "popular" for _, _, source in response["items"])


def has_exported_vector(response):
    """Returns true if the response was computed from the exported user vector, so that its scores can be checked."""
    user = response["user"]
    return user.startswith("quiet") and user not in opted_out_at and response["received_at"] < exported_at


def has_score_of_other_version(response):
    for item, value, source in response["items"]:
        # An item that was taken down has no exported vector.
        if source == "model" and item not in taken_down_at:
            if f32(value) != score(response["version"], response["user"], item):
                return True
    return False


def differs_from_brute_force(response):
    items = [[item, f32(value), source] for item, value, source in response["items"]]
    return items != brute_force_top(response["user"])


def follows_opt_out(response):
    return response["user"] in opted_out_at and response["sent_at"] > opted_out_at[response["user"]]


def has_taken_down_item(response):
    return any(item in taken_down_at and response["sent_at"] > taken_down_at[item] for item, _, _ in response["items"])


complete = list(filter(is_complete, responses))
personalized = list(filter(is_personalized, complete))
score_checked = list(filter(has_exported_vector, personalized))
final = [response for response in complete if response["final"] and response["user"] not in opted_out_at]


def missing_steps():
    """Lists the steps that the run should have included. Without them, the other checks would prove too little."""
    ack_times = [operation["at"] for operation in operations if "acked" in operation]
    versions_after_kill = {response["version"] for response in score_checked if response["sent_at"] > killed_at}
    personalized_users = {response["user"] for response in personalized}
    steps = {
        "events were acked in the second before the kill": any(0 <= killed_at - time < 1 for time in ack_times),
        "the node was killed before the second model went live": versions_after_kill == {1, 2},
        "the final responses came from the second model": {response["version"] for response in final} == {2},
        "the final responses came from three nodes": len({response["node"] for response in final}) >= 3,
        "users opted out": bool(opted_out_at),
        "each of them had personalized responses before": personalized_users.issuperset(opted_out_at),
        "an item was taken down": bool(taken_down_at),
        "events were deleted": len(deleted_ids) >= 10,
        "the schema was changed": any("schema" in operation for operation in operations),
        "a thousand events were acked": len(acked_ids) >= 1000,
    }
    return [step for step, has_happened in steps.items() if not has_happened]


def find_violations():
    """Maps the description of each check to the records that violate it."""
    return {
        "acked events that were lost": [key for key in acked_ids - deleted_ids if not stored_counts[key]],
        "deleted events that are still stored": [key for key in deleted_ids if stored_counts[key]],
        "events that are stored twice": [key for key, count in stored_counts.items() if count > 1],
        "stored events that were never sent": [event for event in stored_events if not was_sent(event)],
        # Only a query to the killed node may fail.
        "queries that failed on a running node": [
            response for response in responses if not response["node_killed"] and not is_complete(response)
        ],
        "responses with a score of another model version": list(filter(has_score_of_other_version, score_checked)),
        "final responses that differ from brute force": list(filter(differs_from_brute_force, final)),
        "personalized responses after an acked opt-out": list(filter(follows_opt_out, personalized)),
        "responses with an item after its take-down": list(filter(has_taken_down_item, complete)),
        "planned steps that did not happen": missing_steps(),
    }


def print_longest_gap(description, times_by_shard):
    longest = 0.0
    for times in times_by_shard.values():
        times = sorted(times)
        for earlier, later in zip(times, times[1:]):
            longest = max(longest, later - earlier)
    print(f"  longest time that users of a shard went without {description}: {longest:.1f} s")


def print_outages():
    response_times = defaultdict(list)
    for response in personalized:
        response_times[shard_by_user[response["user"]]].append(response["received_at"])
    print_longest_gap("a personalized response", response_times)

    ack_times = defaultdict(list)
    for operation in operations:
        for shard in set(operation.get("shards", {}).values()):
            ack_times[shard].append(operation["at"])
    print_longest_gap("an acked event", ack_times)


def main():
    violations = find_violations()
    print(
        f"\n{len(acked_ids)} acked events, {len(responses)} responses, "
        f"{len(score_checked)} of them checked score by score, {len(final)} item by item"
    )
    for description, records in violations.items():
        if records:
            print(f"  FAIL {len(records):6}  {description}, such as {str(records[0])[:300]}")
        else:
            print(f"  ok   {0:6}  {description}")
    print_outages()
    has_failed = any(violations.values())
    print("FAILED" if has_failed else "PASSED", flush=True)
    return 1 if has_failed else 0


sys.exit(main())
