"""Collects real responses of a node, for the test of generated clients, and changes them as a later release might."""

import shop

LARGE_INTEGER = 2**53 + 1
TIME = "2024-05-06T07:08:09Z"
USER = shop.USERS[0]
ITEM = shop.ITEMS[1]
ORDER = "1001"
ATTRIBUTES = {"price": 9.5, "in_stock": True, "color": "red"}
QUERY = {"user_id": USER, "explain": True, "features": True, "profile": True, "deadline_ms": 20_000}

# The requests with bodies, by operation. They also create what the GET requests then read.
BODIES = {
    "put_item": {"title": "Thé", "published": TIME, "attributes": ATTRIBUTES},
    "patch_items": {"items": [{"item_id": ITEM, "categories": ["tea"]}]},
    "put_user": {"attributes": {"city": "Oslo"}},
    "put_blocks": {"item_ids": [7]},
    "post_events": {"events": [{"user_id": USER, "item_id": 42, "context": ATTRIBUTES}, {"item_id": ""}]},
    "post_orders": {
        "orders": [
            {
                "order_id": ORDER,
                "user_id": USER,
                "timestamp": TIME,
                "currency": "EUR",
                "lines": [{"item_id": ITEM, "quantity": 2, "paid": 19.5}],
                "refunds": [{"refund_id": "1", "item_id": ITEM, "amount": 9.75}],
            }
        ]
    },
    "put_scenario": {"pins": [{"item_id": ITEM, "position": 1, "when": {"from": TIME}}]},
    "put_schema": shop.SCHEMA,
    "put_schedule": {"after_events": LARGE_INTEGER, "settings": {"seed": LARGE_INTEGER}},
    "post_experiments": {"name": shop.SCENARIO, "arms": [{"name": "a"}, {"name": "b"}]},
    "create_collection": {"name": shop.SCENARIO},
    "create_key": {"roles": ["query"]},
    "preview_import": shop.UPLOAD,
    "start_upload": shop.UPLOAD,
    "recommend": QUERY,
    "recommend_batch": {"queries": [QUERY, {}]},
    "start_purge": None,
}
# These need a credential of a browser, a job that keeps its examples, or a comparison.
SKIPPED_READS = {"get_browser_sdk_settings", "export_examples", "list_compared_users"}


def collect(client, document):
    """Returns pairs of a type's name and a response, for `BODIES` and for the GET operations that return a type."""
    operations = {}
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            operations[operation["operationId"]] = (method.upper(), path, operation)
    reads = [name for name, (method, _, _) in operations.items() if method == "GET" and name not in SKIPPED_READS]
    receipt_id = client.call("DELETE", f"/v1/users/{shop.USERS[-1]}")["receipt_id"]
    values = {"user": USER, "item": ITEM, "name": shop.SCENARIO, "job": shop.HYBRID_VERSION, "receipt_id": receipt_id}

    samples = []
    schemas = document["components"]["schemas"]
    for name in [*BODIES, *reads]:
        method, path, operation = operations[name]
        target = path.format(id=USER if "/users/" in path else ITEM, order_id=ORDER, **values)
        response = client.call(method, target, BODIES.get(name))
        schema = operation["responses"]["200"]["content"].get("application/json", {}).get("schema", {})
        if "properties" in resolve(schema, schemas):
            samples.append((schema["$ref"].rsplit("/", 1)[1], response))
    return samples


def resolve(schema, schemas):
    """Returns the named schema to which `schema` refers, directly or as its alternative to null."""
    for alternative in [schema, *schema.get("oneOf", [])]:
        if "$ref" in alternative:
            return schemas[alternative["$ref"].rsplit("/", 1)[1]]
    return schema


def from_later_release(value, schema, schemas):
    """Returns a copy of `value` with an unknown field in each object and an unknown value in each enumeration."""
    schema = resolve(schema, schemas)
    if "enum" in schema or "enum" in schema.get("not", {}).get("not", {}):
        return "new_value"
    if isinstance(value, list):
        return [from_later_release(entry, schema.get("items", {}), schemas) for entry in value]
    if not isinstance(value, dict):
        return value
    fields = schema.get("properties") or dict.fromkeys(value, schema.get("additionalProperties", {}))
    changed = {name: from_later_release(field, fields[name], schemas) for name, field in value.items()}
    return changed | {"new_field": [1]} if "properties" in schema else changed
