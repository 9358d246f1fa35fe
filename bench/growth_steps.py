"""The steps that `growth.py` measures, in the order in which they run."""

import json
import shlex
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from growth_shop import AISLE_COUNT, BRAND_COUNT, Shop, item_id, timestamp, user_id

REQUEST_COUNT = 200
DEADLINE = {"deadline_ms": 30_000}
EXPERIMENT = "experiments start trial --scenario home --arm control --arm varied:scenario=varied"

Action = Callable[[Shop], object]
# Makes a text or a JSON object from the shop and the number of a request.
PathBuilder = Callable[[Shop, int], str]
BodyBuilder = Callable[[Shop, int], dict[str, Any]]


@dataclass(frozen=True)
class Step:
    name: str
    action: Action
    # Whether the step should cost the same in a larger shop.
    is_constant: bool
    # The steps that must have run before.
    needs: tuple[str, ...] = ()


def constant(name: str, action: Action, *needs: str) -> Step:
    return Step(name, action, True, needs)


def growing(name: str, action: Action, *needs: str) -> Step:
    return Step(name, action, False, needs)


def after(need: str, steps: list[Step]) -> list[Step]:
    return [replace(step, needs=(need, *step.needs)) for step in steps]


def command(line: str) -> Action:
    return lambda shop: shop.run_cli(*shlex.split(line))


def python(statement: str) -> Action:
    return lambda shop: shop.run_python(statement)


def import_file(name: str, *flags: str) -> Action:
    return lambda shop: shop.import_file(name, *flags)


def undo_import(name: str) -> Action:
    return lambda shop: shop.undo_import(name)


def repeat(action: Callable[[Shop, int], object], count: int = REQUEST_COUNT) -> Action:
    return lambda shop: [action(shop, number) for number in range(count)]


def calls(method: str, path: PathBuilder, count: int = REQUEST_COUNT) -> Action:
    return repeat(lambda shop, number: shop.call(method, path(shop, number)), count)


def recommend(shop: Shop, request: dict[str, Any]) -> Any:
    return shop.call("POST", "/v1/recommend", request | DEADLINE)


def lists(name: str, request: BodyBuilder) -> Step:
    return constant(f"list-{name}", repeat(lambda shop, number: recommend(shop, request(shop, number))))


def personal_lists(name: str, options: BodyBuilder) -> Step:
    return lists(name, lambda shop, number: {"user_id": shop.next_user()} | options(shop, number))


def recommend_rows(shop: Shop, number: int) -> None:
    rows = [{}, {"list": "buy_again"}, {"list": "similar", "item_ids": [item_id(number)]}, {"list": "popular"}]
    shop.call("POST", "/v1/recommend:rows", {"user_id": shop.next_user(), "rows": rows} | DEADLINE)


def recommend_batch(shop: Shop, users: list[str], options: dict[str, Any]) -> list[Any]:
    queries = [{"user_id": user} | options | DEADLINE for user in users]
    return [result["answer"] for result in shop.call("POST", "/v1/recommend:batch", {"queries": queries})["results"]]


def read_twenty_pages(shop: Shop, _: int) -> None:
    request = {"user_id": shop.next_user(), "n": 24}
    for _page in range(20):
        request["cursor"] = recommend(shop, request)["cursor"]


def like_and_recommend(shop: Shop, number: int) -> None:
    user = shop.next_user()
    shop.call("POST", "/v1/events", {"events": [{"user_id": user, "item_id": item_id(number)}]})
    recommend(shop, {"user_id": user})


def reprice_and_recommend(shop: Shop, number: int) -> None:
    shop.call("PATCH", f"/v1/items/{item_id(number)}", {"attributes": {"in_stock": number % 2 == 0, "price": number}})
    recommend(shop, {"user_id": shop.next_user(), "filter": "in_stock and price < 150"})


def add_item_and_recommend(shop: Shop, number: int) -> None:
    title = " ".join(shop.data.words[number : number + 4])
    shop.call("PUT", f"/v1/items/novelty-{number}", {"title": title, "categories": ["Aisle 1 > Rack 1"]})
    recommend(shop, {"user_id": shop.next_user()})


def place_and_cancel_order(shop: Shop, number: int) -> None:
    user = shop.next_user()
    lines = [{"item_id": item, "paid": 19.5} for item in shop.items(number, 3)]
    order = {"order_id": f"web-{number}", "user_id": user, "timestamp": timestamp(time.time()), "lines": lines}
    shop.call("POST", "/v1/orders", {"orders": [order]})
    shop.call("GET", f"/v1/users/{user}/orders/web-{number}")
    shop.call("POST", "/v1/orders", {"orders": [order | {"status": "cancelled"}]})


def plan_experiment(shop: Shop) -> None:
    shop.call("PUT", "/v1/scenarios/home", {"n": 10})
    shop.call("PUT", "/v1/scenarios/varied", {"n": 10, "diversity": 0.2})
    shop.run_cli(*EXPERIMENT.split(), "--dry-run")


def run_experiment(shop: Shop) -> None:
    """A tenth of the users see a list, click on its first item and buy that."""
    shop.run_cli(*EXPERIMENT.split())
    for _ in range(shop.data.user_count // 500):
        users = [shop.next_user() for _ in range(50)]
        events = []
        impressions = []
        for user, response in zip(users, recommend_batch(shop, users, {"scenario": "home"}), strict=True):
            shown = [item["id"] for item in response["items"]]
            source = {"user_id": user, "recommendation_id": response["recommendation_id"]}
            impressions.append(source | {"item_ids": shown})
            events.append(source | {"item_id": shown[0], "type": "click"})
            events.append({"user_id": user, "item_id": shown[0], "type": "purchase", "value": 20})
        shop.call("POST", "/v1/events", {"events": events, "impressions": impressions})


def open_console(shop: Shop) -> None:
    shop.call("GET", "/")
    for path in "caller overview cluster models jobs schema scenarios results?by=day experiments".split():
        shop.call("GET", f"/v1/{path}")


def train_incrementally(shop: Shop) -> None:
    shop.import_file("latest-events.csv")
    shop.run_cli("train", "--incremental", "--wait", "--force")


def extend_schema(shop: Shop, table: str, entries: dict[str, Any], is_dry_run: bool = False) -> None:
    schema = shop.call("GET", "/v1/schema")
    shop.call("PUT", "/v1/schema", schema | {table: schema.get(table, {}) | entries, "dry_run": is_dry_run})


def merge_users(shop: Shop, number: int) -> None:
    shop.call("POST", f"/v1/users/{shop.next_user()}/merge", {"from": user_id(shop.data.user_count - 1 - number)})


def restart(shop: Shop) -> None:
    shop.cluster.stop()
    shop.cluster.start()
    recommend(shop, {"user_id": shop.next_user()})


def verify_backup(shop: Shop) -> None:
    shop.run_cli("backup", "verify", "backups", "--data-key-file", shop.cluster.directory / "data.key")


def imports_of_format(extension: str) -> list[Step]:
    """Returns the steps that import the shop's history into an empty cluster."""
    steps = [growing(f"start-for-{extension}", lambda shop: shop.replace_cluster(extension))]
    for kind in ["items", "events", "orders"]:
        steps.append(growing(f"import-{kind}-{extension}", import_file(f"{kind}.{extension}"), steps[-1].name))
    return steps


# The cluster rests after these steps, because snapshots and recounts follow them.
LOADED = "import-orders"
TRAINED = "train"
REIMPORTED = "undo-feed"
RESTS_AFTER = {LOADED, TRAINED, REIMPORTED}

IMPORTS = [
    growing("import-items", import_file("items.csv")),
    growing("import-users", command("import users.csv"), "import-items"),
    growing("import-events", import_file("events.csv"), "import-users"),
    growing(LOADED, import_file("orders.csv"), "import-events"),
    growing("dry-run-events", command("import events.csv --dry-run")),
    growing(
        "dry-run-sql-join",
        command(
            "import orders.csv items.csv --dry-run --sql "
            "'SELECT order_id, customer_id, sku, quantity, items.price, created_at "
            "FROM orders JOIN items ON sku = item_id'"
        ),
    ),
]

LATER_IMPORTS = [
    *(growing(f"repeat-{kind}", command(f"import {kind}.csv")) for kind in ["items", "events", "orders"]),
    growing("import-feed", import_file("feed.csv", "items", "--whole-catalog")),
    growing(REIMPORTED, undo_import("feed.csv"), "import-feed"),
    constant("import-100-stock-lines", import_file("stock.csv", "items")),
    constant("undo-100-stock-lines", undo_import("stock.csv"), "import-100-stock-lines"),
    constant("import-1000-events", import_file("todays-events.csv")),
    constant("undo-1000-events", undo_import("todays-events.csv"), "import-1000-events"),
    constant("import-100-order-lines", import_file("todays-orders.csv")),
    constant("undo-100-order-lines", undo_import("todays-orders.csv"), "import-100-order-lines"),
    constant("send-and-cancel-orders", repeat(place_and_cancel_order)),
    growing(TRAINED, command("train --wait --force")),
]

LISTS = [
    growing("idle-10-seconds", lambda _: time.sleep(9)),
    personal_lists("personal", lambda *_: {}),
    lists("new-visitor", lambda _, number: {"user_id": f"stranger-{number}"}),
    lists("basket", lambda shop, number: {"item_ids": shop.items(number, 3)}),
    lists("similar", lambda _, number: {"list": "similar", "item_ids": [item_id(number)]}),
    lists("by-content", lambda _, number: {"list": "similar", "item_ids": [item_id(number)], "content_only": True}),
    lists("bought-together", lambda _, number: {"list": "bought_together", "item_ids": [item_id(number)]}),
    lists("popular", lambda *_: {"list": "popular"}),
    lists("popular-this-week", lambda *_: {"list": "popular", "window": "7d"}),
    lists("popular-in-aisle", lambda _, n: {"list": "popular", "filter": f'category under "Aisle {n % AISLE_COUNT}"'}),
    lists("trending", lambda *_: {"list": "trending"}),
    lists("latest", lambda *_: {"list": "latest"}),
    personal_lists("buy-again", lambda *_: {"list": "buy_again"}),
    personal_lists("recently-viewed", lambda *_: {"list": "recently_viewed"}),
    personal_lists("continue", lambda *_: {"list": "continue"}),
    personal_lists("because-you-viewed", lambda *_: {"list": "because_you_viewed"}),
    lists("text", lambda shop, number: {"text": " ".join(shop.data.words[3 * number : 3 * number + 3])}),
    personal_lists("personal-text", lambda shop, number: {"text": shop.data.words[5 * number]}),
    personal_lists("values", lambda *_: {"values": {"by": "category", "items_per_value": 5}}),
    lists("related-values", lambda _, n: {"values": {"by": "brand", "related_to": f"maker-{n % BRAND_COUNT}"}}),
    personal_lists("price-range", lambda _, n: {"filter": f"in_stock and price > {n / 10} and price < {n / 10 + 50}"}),
    personal_lists("title-filter", lambda shop, number: {"filter": f'title contains "{shop.data.words[11 * number]}"'}),
    personal_lists("not-in-history", lambda *_: {"filter": "id not in history"}),
    lists("same-brand", lambda _, n: {"list": "similar", "item_ids": [item_id(n)], "filter": "brand == item.brand"}),
    personal_lists("formula", lambda *_: {"boost_formula": "log(2 + price)"}),
    personal_lists("caps-and-diversity", lambda *_: {"diversity": 0.3, "caps": [{"by": "brand", "max": 1}]}),
    personal_lists("exploration", lambda *_: {"exploration": 0.2}),
    personal_lists("reasons", lambda *_: {"explain": True}),
    personal_lists("filter-of-300-ids", lambda shop, n: {"filter": f"id in {json.dumps(shop.items(n, 300))}"}),
    personal_lists("1000-candidates", lambda shop, number: {"candidates": shop.items(number, 1_000)}),
    personal_lists("1000-exclusions", lambda shop, number: {"exclude_ids": shop.items(number, 1_000)}),
    personal_lists("search", lambda shop, n: {"candidates": shop.items(n, 100), "candidate_scores": list(range(100))}),
    constant(
        "onboarding", calls("GET", lambda shop, _: f"/v1/onboarding?deadline_ms=30000&user_id={shop.next_user()}")
    ),
    constant("why-not", calls("GET", lambda shop, n: f"/v1/explain/{shop.next_user()}/{item_id(n)}?deadline_ms=30000")),
    constant("rows-of-a-page", repeat(recommend_rows)),
    constant("batches", repeat(lambda shop, _: recommend_batch(shop, [shop.next_user() for _ in range(50)], {}), 4)),
    constant("twenty-pages", repeat(read_twenty_pages, 10)),
    constant("event-then-list", repeat(like_and_recommend)),
    constant("price-then-list", repeat(reprice_and_recommend)),
    constant("new-item-then-list", repeat(add_item_and_recommend)),
    growing("export-lists", command("export recommendations --out lists.tsv")),
    growing("audience", command(f"audience {item_id(7)} -n 1000 --out audience.jsonl")),
    growing("experiment-plan", plan_experiment),
    growing("experiment-traffic", run_experiment, "experiment-plan"),
]

REPORTS = [
    growing("experiment-report", command("experiments show trial")),
    constant("results", command("results")),
    growing("results-by-item", command("results --by item,day --csv")),
    constant("console", open_console),
    growing("experiment-end", command("experiments end trial")),
    growing("export-stored-lists", command("export stored-recommendations --out stored.csv")),
]

READS = [
    constant("items-first-page", calls("GET", lambda *_: "/v1/items", 20)),
    constant("items-by-prefix", calls("GET", lambda _, n: f"/v1/items?limit=10&prefix={item_id(70 * n)[:-1]}", 20)),
    growing("items-by-title-first", calls("GET", lambda shop, _: f"/v1/items?limit=10&title={shop.data.words[0]}", 1)),
    constant(
        "items-by-title",
        calls("GET", lambda shop, number: f"/v1/items?limit=10&title={shop.data.words[11 * number][:-1]}"),
        "items-by-title-first",
    ),
    constant("item-fields", calls("GET", lambda *_: "/v1/item-fields", 5)),
    constant("users-first-page", calls("GET", lambda *_: "/v1/users", 20)),
    constant("export-a-person", calls("GET", lambda shop, _: f"/v1/users/{shop.next_user()}/export")),
    constant("data-quality", command("data-quality")),
    constant("status", command("status")),
    constant("metrics", calls("GET", lambda *_: "/metrics", 20)),
    *(growing(f"list-all-{kind}", command(f"{kind} list --all")) for kind in ["items", "users"]),
    *(growing(f"export-{kind}", command(f"export {kind} --out exported-{kind}.jsonl")) for kind in ["items", "users"]),
    *(
        growing(f"export-events-{extension}", command(f"export events --out exported.{extension}"))
        for extension in ["csv", "jsonl", "parquet"]
    ),
]

weigh_carts = partial(extend_schema, table="types", entries={"cart": {"meaning": "positive", "weight": 3}})

CHANGES = [
    growing("train-incrementally", train_incrementally, TRAINED),
    constant("declare-attribute", partial(extend_schema, table="item_attributes", entries={"price": "number"})),
    growing("change-weight-dry-run", partial(weigh_carts, is_dry_run=True)),
    growing("change-weight", weigh_carts),
    constant("merge-users", repeat(merge_users)),
    constant("take-down-items", calls("POST", lambda _, number: f"/v1/items/{item_id(300 + number)}:take-down")),
    constant("delete-items", calls("DELETE", lambda _, number: f"/v1/items/{item_id(600 + number)}")),
    constant("erase-users", calls("DELETE", lambda shop, _: f"/v1/users/{shop.next_user()}")),
    growing("purge", command("purge --wait"), "erase-users"),
    growing("verify-replicas", command("verify --shard-timeout 600")),
    growing("backup", command("backup create backups --name nightly"), TRAINED),
    growing("backup-list", command("backup list backups"), "backup"),
    growing("backup-verify", verify_backup, "backup"),
    growing("restart", restart, TRAINED),
    growing("restore", command("backup restore backups/nightly --collection copy"), "backup"),
]

PYTHON_CLIENT = [
    constant("python-start", python("client.status()")),
    growing("python-put-items", python("client.put_items(pd.read_csv('items.csv'))")),
    growing("python-send-events", python("client.send_events(pd.read_csv('events.csv'))")),
    growing("python-import-orders", python("client.import_file('orders.csv')"), "python-put-items"),
    growing("python-list-items", python("list(client.list_items())"), "python-put-items"),
    constant("python-track", python("[client.track(f'visitor-{n}', f'page-{n}', 'view') for n in range(10_000)]")),
]

STEPS = [
    *IMPORTS,
    *after(LOADED, LATER_IMPORTS),
    *after(TRAINED, LISTS),
    *after("experiment-traffic", REPORTS),
    *after(LOADED, READS + CHANGES),
    *imports_of_format("parquet"),
    *imports_of_format("jsonl"),
    growing("undo-all-events", undo_import("events.jsonl"), "import-orders-jsonl"),
    growing("start-for-python", lambda shop: shop.replace_cluster("python")),
    *after("start-for-python", PYTHON_CLIENT),
]
