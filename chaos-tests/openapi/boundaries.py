"""Checks that a node rejects exactly the requests that its OpenAPI document forbids, on a fixed set of requests.

Usage: boundaries.py DOCENT_BINARY. This is the quick counterpart of fuzz.py, and a part of `make test-long`.

Starting from valid requests, it replaces each field and parameter by values of every type and by those on both sides
of each documented limit. It also tries the combinations of fields that depend on each other. No case states its
expected result: a JSON Schema validator gives the document's verdict, and the node must agree.
"""

import copy
import itertools
import json
import math
import pathlib
import sys
import urllib.parse

import jsonschema_rs

from allowances import find_allowance
from local_cluster import start_cluster
from node_client import NodeClient

VALUES_OF_EVERY_TYPE = [None, True, 0, -1, 1.0, 1.5, 2**64, "", "x", "X y", [], [""], {}, {"": "x"}]

# Values near the edges of a pattern or a choice, by the name of their field or parameter.
EDGE_VALUES = {
    "window": ["0h", "01h", "87840h", "87841h", "3660d", "3661d", "522w", "523w"],
    "attribution_window": ["0h", "2160h", "2161h", "90d", "91d", "12w", "13w"],
    "every": ["0s", "1s", "36h30m", "1h 30m 5s", "8783h59m", "8784h", "8784h1m", "8785h", "527040m", "527041m", "1d"],
    "expires_in": ["0s", "1s", "3660d", "3661d", "522w", "523w", "87840h", "87841h", "316224000s", "316224001s"],
    "hides": ["never", "always", "0 days", "1 day", "3650 days", "3651 days", "90", 3650, 3651],
    "size": ["user", "tags", "vector 0", "vector 4096", "vector 4097", "vector"],
    "place": ["90,-180", "90.1,0", "0,180.5", " 52.5, 13.4", "1", [90, -180], [91, 0], [1], [1, 2, 3], ["1,2"]],
    "context.place": ["90,-180", "90.1,0", "0,180.5", "1"],
    "color": ["x" * 2048, "x" * 2049, "x" * 131_072, "x" * 131_073, ["a", "b"], ["a|b"], ["a", 1], [1.5, 2]],
    "at": ["1969-12-31T23:59:59Z", "1970-01-01T00:00:00Z", "2020-13-01T00:00:00Z"],
    "published": ["0000-01-01T00:00:00Z", "9999-12-31T23:59:59Z", "2020-01-01"],
    "value": [3e38, 4e38],
    "weight": [1e-40, 1e-50, 3e38, 4e38],
    "by": ["popularity", "user.city", "user."],
    "exclude_own": ["popularity", "user.city"],
    "name": ["bootstrap", "a\nb"],
    "origins": [[text] for text in ["https://a.example:8443", "https://a.example:443", "https://a/", "http://[::1]"]]
    + [[f"https://{number}.example" for number in range(count)] for count in (32, 33)],
    "scenarios": [["home"] * 32, ["home"] * 33],
    "shard": ["users/65535", "users/65536", "events/1"],
    "data": ["QQ==", "QR==", "QUI=", "QUJ=", "QQ"],
    "delimiter": ['"', "\n", "::"],
    "encoding": ["latin1", "UTF-8", "Shift_JIS", "windows-1251", "iso-8859-12", "iso-8859-16", "koi8-r"],
    "item": ["a.b", "a..b", ".a"],
    "scope": ["item", "user", "user x category", "user x "],
    "product_attribute": ["id", "item_id", "title", "description", "category", "categories"],
    "purchase_types": [["refund"]],
    "event_types": ["a,b", "a,,b", ",".join("a" * 16), ",".join("a" * 17)],
    "collector": [{"?!": {}}, {"é": {}}],
    "currency": ["EUR", "eur", "EURO", "$", "¥", "€"],
    "time_zone": ["Europe/Berlin"],
}

# Valid bodies with nested objects that the document's examples lack, by operation. Their fields are varied too.
NESTED_BODIES = {
    "recommend": [
        {
            "events": [{"item_id": "i7"}],
            "context": {"place": "1,2", "color": "red"},
            "boost": [{"filter": "new", "factor": 2}],
            "pins": [{"item_id": "i7", "position": 1}],
            "reserve": [{"filter": "new", "count": 1}],
        },
        {"list": "popular", "window": "1d", "category": "books"},
        {"list": "buy_again", "user_id": "ann", "event_types": ["view"]},
        {"text": "a red mug", "values": {"by": "category", "items_per_value": 1}},
        {"values": {"by": "category", "related_to": "books"}},
    ],
    "recommend_batch": [
        {"queries": [{"events": [{"item_id": "i7"}], "pins": [{"item_id": "i7", "position": 1}]}]},
    ],
    "put_item": [{"attributes": {"color": "red"}}],
    "put_user": [{"attributes": {"color": "red"}}],
    "put_schema": [
        {
            "types": {"rating": {"meaning": "positive", "scale": [1, 5]}},
            "item_attributes": {"size": "text"},
            "user_attributes": {"size": "text"},
            "features": {"likes": {"scope": "item", "measure": "count", "days": 7}},
            "recommendations": {"keep_days": 7},
            "collector": {"Video Played": {"type": "view"}},
            "dry_run": True,
        }
    ],
    "create_key": [{"kind": "publishable", "origins": ["https://a.example"], "scenarios": ["a"], "attributes": ["a"]}],
    "change_placement": [{"action": "split", "shard": "users/99"}],
}

# Fields that depend on each other, with their values, by operation. Every combination is tried, and None is left out.
COMBINATIONS = {
    "recommend": [
        {
            "list": [None, "recommendations", "bought_together", "buy_again", "similar", "popular", "trending"],
            "user_id": [None, "ann"],
            "item_ids": [None, [], ["i7"], ["i7", "i8"]],
            "events": [None, []],
        },
        {
            "list": [None, "bought_together", "buy_again", "similar", "popular"],
            "session_id": ["s"],
            "item_ids": [None, ["i7"]],
            "event_types": [None, ["view"]],
            "category": [None, "books"],
            "window": [None, "1d"],
        },
        {
            "list": [None, "similar", "recently_viewed", "continue", "because_you_viewed", "latest"],
            "user_id": [None, "ann"],
            "item_ids": [None, ["i7"]],
            "text": [None, "mug"],
            "category": [None, "books"],
            "values": [None, {"by": "category", "related_to": "books"}],
        },
        {"list": [None, "popular"], "user_id": ["ann"], "candidates": [None, ["i7"]], "candidate_scores": [[-1e300]]},
    ],
    "change_placement": [
        {
            "action": ["drain", "move", "split", "cancel"],
            "node": [None, 999],
            "shard": [None, "users", "users/99"],
            "from": [None, 998],
            "to": [None, 999],
            "dry_run": [True],
        }
    ],
    "create_key": [
        {"kind": [None, "secret", "signing"], "roles": [None, [], ["query"]], "scenarios": [None, [], ["home"]]}
    ],
    "import_model": [
        {
            "chunks": [1],
            "samples": [None, {"features": ["graph"], "rows": [[None]], "scores": [1]}],
            "settings": [None, {"dim": 8}, {"algorithm": "hybrid"}, {"incremental": True}, {"ranker_from": 1}],
        }
    ],
    "put_schedule": [{"every": [None, "6h"], "after_events": [None, 10**9]}],
}

# The training settings that depend on each other, or that decide the default algorithm.
DEPENDENT_SETTINGS = [
    {"holdout": 0},
    {"refit": False},
    {"incremental": True},
    {"warm_epochs": 0},
    {"warm_epochs": 2},
    {"full_run_hours": 1},
    {"blend_with": "softmax"},
    {"popularity_bias": 1},
    {"dim": 512},
    {"length_share": 0.5},
    {"item_norm": "length"},
]

PATH_VALUES = {
    "name": "home",
    "key_id": "f" * 16,
    "token_id": "f" * 32,
    "receipt_id": "f" * 32,
    "job": 99,
    "upload": 99,
    "version": 99,
}
# Larger sizes take too long to send. The gateway's own tests cover some of them.
MAX_TRIED_LENGTH = 20_000
MAX_TRIED_ENTRIES = 1_000


class AgreementChecker:
    """Sends requests, and collects those on which the node and its document disagree."""

    def __init__(self, client):
        self.client = client
        self.document = client.call("GET", "/v1/openapi.json")
        self.operations = {}
        for path, methods in self.document["paths"].items():
            for method, operation in methods.items():
                self.operations[operation["operationId"]] = {**operation, "method": method.upper(), "path": path}
        self.validators = {}
        self.varied_schemas = set()
        self.verdict_counts = {True: 0, False: 0}
        self.disagreements = []

    def is_valid(self, schema, value):
        if id(schema) not in self.validators:
            root = {**schema, "components": self.document["components"]}
            self.validators[id(schema)] = jsonschema_rs.Draft202012Validator(root, validate_formats=True)
        return self.validators[id(schema)].is_valid(value)

    def resolve(self, schema):
        """Returns the named schema to which `schema` refers, directly or as its alternative to null."""
        for alternative in [schema, *schema.get("oneOf", [])]:
            if "$ref" in alternative:
                return self.document["components"]["schemas"][alternative["$ref"].rsplit("/", 1)[1]]
        return schema

    def is_first_visit(self, schema):
        """Returns true once for each schema, so that a type that several operations share is varied only once."""
        is_first = id(schema) not in self.varied_schemas
        self.varied_schemas.add(id(schema))
        return is_first

    def compare(self, operation, is_valid, body=None, parameters=None):
        values = {"id": "ann" if "/users/{id}" in operation["path"] else "i7", **PATH_VALUES, **(parameters or {})}
        path = operation["path"]
        query = {}
        headers = {}
        for parameter in operation.get("parameters", []):
            name = parameter["name"]
            text = to_text(values.get(name, "i7"))
            if parameter["in"] == "path":
                path = path.replace(f"{{{name}}}", urllib.parse.quote(text, safe=""))
            elif parameter["required"] or name in (parameters or {}):
                (query if parameter["in"] == "query" else headers)[name] = text
        target = f"{path}?{urllib.parse.urlencode(query)}"

        reply = self.client.send(operation["method"], target, body, headers)
        self.verdict_counts[is_valid] += 1
        if not does_reply_agree(reply, is_valid):
            verdict = "allows" if is_valid else "forbids"
            request = f"{operation['method']} {target:.200} {headers or ''}{json.dumps(body):.500}"
            self.disagreements.append(f"the document {verdict} {request}\n  but got {reply.status} {reply.body!s:.300}")

    def check_body(self, operation_id, body):
        operation = self.operations[operation_id]
        self.compare(operation, self.is_valid(body_content(operation)["schema"], body), body)

    def vary_fields(self, operation_id, body, location, schema):
        """Replaces each field at and below `location`, which is a list of keys and indexes into `body`."""
        value = body
        for key in location:
            value = value[key]
        named_schema = self.resolve(schema)
        if isinstance(value, list):
            children = {0: named_schema["items"]} if value else {}
        elif isinstance(value, dict) and "properties" in named_schema:
            children = named_schema["properties"]
        elif isinstance(value, dict) and "additionalProperties" in named_schema:
            children = dict.fromkeys(value, named_schema["additionalProperties"])
        else:
            return
        for key, child_schema in children.items():
            is_present = isinstance(value, list) or key in value
            if child_schema.get("readOnly") or key == "settings":
                continue
            if self.is_first_visit(child_schema) or (is_present and key in EDGE_VALUES):
                sample = value[key] if is_present else None
                for candidate in self.list_candidates(key, child_schema, sample):
                    self.check_body(operation_id, replace(body, [*location, key], candidate))
            if is_present:
                self.vary_fields(operation_id, body, [*location, key], child_schema)

    def list_candidates(self, name, schema, sample):
        """Returns the values to try for a field or parameter. `sample` is a valid value, if one is known."""
        candidates = VALUES_OF_EVERY_TYPE + EDGE_VALUES.get(name, []) + enum_values(schema)
        named_schema = self.resolve(schema)
        forms = [{"type": named_schema["type"], **limits} for limits in named_schema.get("allOf", [])]
        forms += named_schema.get("then", {}).get("anyOf", [])
        for limits in [{**schema, **schema.get("then", {})}, *forms]:
            candidates += values_at_limits(limits, sample)
        return candidates

    def check_bodies(self):
        for operation_id, operation in self.operations.items():
            # The settings of a job are checked through schedules, which start no training.
            if "requestBody" not in operation or operation_id == "start_training":
                continue
            content = body_content(operation)
            examples = self.resolve(content["schema"]).get("examples", [])
            for body in NESTED_BODIES.get(operation_id, []) + examples:
                self.check_body(operation_id, body)
                self.vary_fields(operation_id, body, [], content["schema"])
            for body in [[], {}, {"unknown": 1}]:
                self.check_body(operation_id, body)
            for fields in COMBINATIONS.get(operation_id, []):
                for values in itertools.product(*fields.values()):
                    self.check_body(
                        operation_id, {name: value for name, value in zip(fields, values) if value is not None}
                    )

    def check_parameters(self):
        varied = set()
        for operation in self.operations.values():
            for parameter in operation.get("parameters", []):
                name, schema = parameter["name"], parameter["schema"]
                description = json.dumps([name, schema])
                if description in varied or "requestBody" in operation:
                    continue
                varied.add(description)
                is_list = schema.get("type") == "array"
                entry_schema = schema["items"] if is_list else schema
                for text in {to_text(value) for value in self.list_candidates(name, entry_schema, None)}:
                    # An empty segment makes another path. Outside JSON, an integer is written without a decimal point.
                    if (text or parameter["in"] != "path") and text != "1.0":
                        is_valid = any(self.is_valid(entry_schema, value) for value in readings_of(text))
                        self.compare(operation, is_valid, parameters={name: text})

    def check_training_settings(self):
        properties = self.document["components"]["schemas"]["TrainSettings"]["properties"]
        variants = [{"algorithm": name} for name in enum_values(properties["algorithm"])]
        for variant in [*variants, {"blend_with": "softmax"}]:
            for key, schema in properties.items():
                values = [schema.get("maximum", 64)] if "string" not in schema["type"] else []
                if key in ("dim", "batch", "popularity_exponent"):
                    values += [1, 2, 16, 24, 128, 144, 512, 513, 2**20 + 1]
                for value in values:
                    self.check_settings({**variant, key: value})
                    self.check_body("start_study", {"settings": variant, "space": {key: {"one_of": [value]}}})
        for variant in [{}, {"algorithm": "blend"}, {"algorithm": "ials"}]:
            for first, second in itertools.combinations_with_replacement(DEPENDENT_SETTINGS, 2):
                self.check_settings({**variant, **first, **second})
        for settings, key in itertools.product(DEPENDENT_SETTINGS, ["dim", "length_share"]):
            self.check_body("start_study", {"settings": settings, "space": {key: {"low": 0.5, "high": 1}}})
        for key, schema in properties.items():
            for value in [None, "x", *values_at_limits(schema, None)]:
                self.check_settings({key: value})
        for settings in [{"unknown": 1}, {"unknown": None}, {"incremental": True, "warm_from": 1}, []]:
            self.check_settings(settings)

    def check_settings(self, settings):
        self.check_body("put_schedule", {"after_events": 10**9, "settings": settings})


def body_content(operation):
    return operation["requestBody"]["content"]["application/json"]


def enum_values(schema):
    """Returns the values of an enumeration, which the document hides from generators behind a double negation."""
    return schema.get("not", {}).get("not", {}).get("enum", [])


def does_reply_agree(reply, is_valid):
    if reply.status >= 500:
        return False
    if is_valid:
        return reply.status not in (400, 412) or find_allowance(reply.status, reply.body["error"], request_text="")
    # A name or a cursor may be looked up before the rest is checked.
    is_looked_up = any(noun in str(reply.body) for noun in ["scenario", "schedule", "receipt", "cursor"])
    return reply.status == 400 or (reply.status in (404, 409) and is_looked_up)


def values_at_limits(schema, sample):
    """Returns the numbers, strings, lists and maps that lie on each limit of `schema`, and just beyond it."""
    values = []
    step = 1 if "integer" in schema.get("type", "") else 0.0001
    for keyword, direction in [("minimum", -1), ("maximum", 1)]:
        if keyword in schema:
            values += [schema[keyword], schema[keyword] + direction * step]
    if schema.get("maxLength", math.inf) <= MAX_TRIED_LENGTH:
        values += ["x" * length for length in sizes_at(schema["maxLength"])]
    if schema.get("maxItems", math.inf) <= MAX_TRIED_ENTRIES:
        entry = sample[0] if sample else "x"
        values += [[entry] * count for count in sizes_at(schema["maxItems"])]

    map_value = next(iter(sample.values())) if isinstance(sample, dict) and sample else "x"
    if "maxProperties" in schema:
        for count in sizes_at(schema["maxProperties"]):
            values.append({f"key{index}": map_value for index in range(count)})
    if "maxLength" in schema.get("propertyNames", {}):
        values += [{"x" * length: map_value} for length in sizes_at(schema["propertyNames"]["maxLength"])]
    return values


def sizes_at(limit):
    return [limit, limit + 1]


def replace(body, location, value):
    """Returns a copy of `body` that has `value` at `location`."""
    changed = copy.deepcopy(body)
    parent = changed
    for key in location[:-1]:
        parent = parent[key]
    parent[location[-1]] = value
    return changed


def to_text(value):
    return value if isinstance(value, str) else json.dumps(value)


def readings_of(text):
    """Returns the values that the text of a parameter can stand for: itself, and perhaps a number or a boolean."""
    try:
        value = json.loads(text)
    except json.JSONDecodeError:
        return [text]
    return [text, value] if isinstance(value, (bool, int, float)) else [text]


def main():
    with start_cluster(binary=pathlib.Path(sys.argv[1])) as cluster:
        client = NodeClient(cluster.url())
        client.call("PUT", "/v1/scenarios/home", {})
        checker = AgreementChecker(client)
        checker.check_training_settings()
        checker.check_bodies()
        checker.check_parameters()

    counts = checker.verdict_counts
    print(*checker.disagreements, sep="\n")
    print(f"{counts[True]} allowed and {counts[False]} forbidden requests, {len(checker.disagreements)} disagreements")
    if checker.disagreements or min(counts.values()) < 1_000:
        sys.exit(1)


if __name__ == "__main__":
    main()
