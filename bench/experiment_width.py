"""Compares the width of an experiment's interval of total revenue with that of another build, on real customers.

For each of three months of online-retail, the customers who buy in its first 28 days take part in an A/A test. Their
orders of the 90 days before are stored first, and then once more they are left out. The exit status is 1 unless the
mean ratio of the widths is at most 0.8 with that history, and at most 1 without.
"""

import argparse
import csv
import gzip
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

from local_cluster import wait_until
from shop_lists import utc_ms
from small_shop import DAY_MS, SmallCluster

MONTHS = ["2011-05-01", "2011-08-01", "2011-11-01"]
MAX_RATIO_WITH_HISTORY = 0.8
# Both builds get the same orders in the same arms, so only rounding can differ.
MAX_RATIO_WITHOUT_HISTORY = 1 + 1e-9
QUERIES_PER_BATCH = 50
EVENTS_PER_CALL = 1_000


@dataclass
class Order:
    customer: str
    time_ms: int
    revenue: float


def read_orders(path: Path) -> list[Order]:
    revenues: dict[tuple[str, str], float] = defaultdict(float)
    with gzip.open(path, "rt", encoding="utf-8", newline="") as file:
        for line in csv.DictReader(file):
            if line["CustomerID"] and int(line["Quantity"]) > 0:
                revenues[line["CustomerID"], line["InvoiceDate"]] += int(line["Quantity"]) * float(line["UnitPrice"])
    return [Order(customer, utc_ms(date), revenue) for (customer, date), revenue in revenues.items()]


def request_arms(cluster: SmallCluster, user_ids: list[str], is_shown: bool) -> list[str]:
    """Returns each user's arm. A list that is not shown enrolls nobody."""
    arms = []
    for start in range(0, len(user_ids), QUERIES_PER_BATCH):
        batch = user_ids[start : start + QUERIES_PER_BATCH]
        queries = [{"user_id": user_id, "shown": is_shown, "deadline_ms": 25_000} for user_id in batch]
        for result in cluster.call("POST", "/v1/recommend:batch", {"queries": queries})["results"]:
            arms.append(result["answer"]["experiment"]["arm"])
    return arms


def choose_user_ids(cluster: SmallCluster, customers: list[str]) -> dict[str, str]:
    """Returns an id for each customer that puts them into alternating arms. Each experiment hashes ids differently."""
    candidates = [f"u{number}" for number in range(2 * len(customers))]
    ids_by_arm = defaultdict(list)
    for user_id, arm in zip(candidates, request_arms(cluster, candidates, is_shown=False), strict=True):
        ids_by_arm[arm].append(user_id)
    return {customer: ids_by_arm["ab"[index % 2]].pop() for index, customer in enumerate(customers)}


def send_orders(cluster: SmallCluster, orders: list[Order], user_ids: dict[str, str], shift_ms: int | None) -> None:
    """Sends each order as one purchase. Without a shift, the orders happen now."""
    events = []
    for order in orders:
        user_id = user_ids.get(order.customer, order.customer)
        event = {"user_id": user_id, "item_id": "goods", "type": "purchase", "value": order.revenue}
        events.append(event if shift_ms is None else event | {"timestamp": order.time_ms + shift_ms})
    for start in range(0, len(events), EVENTS_PER_CALL):
        cluster.call("POST", "/v1/events", {"events": events[start : start + EVENTS_PER_CALL]})


def interval_width(binary: Path, earlier: list[Order], during: list[Order], start_ms: int) -> float:
    customers = sorted({order.customer for order in during})
    with tempfile.TemporaryDirectory() as directory:
        cluster = SmallCluster(binary, Path(directory))
        with cluster.running():
            cluster.run("experiments start width --arm a --arm b --metric total_revenue")
            user_ids = choose_user_ids(cluster, customers)
            send_orders(cluster, earlier, user_ids, int(time.time() * 1_000) - start_ms)
            request_arms(cluster, list(user_ids.values()), is_shown=True)
            send_orders(cluster, during, user_ids, None)
            cluster.run("experiments end width")
            wait_until("the results are final", lambda: cluster.call("GET", "/v1/experiments/width")["is_final"])
            arms = cluster.call("GET", "/v1/experiments/width")["arms"]
    if sum(arm["users"] for arm in arms) != len(customers):
        raise RuntimeError("some customers were not enrolled")
    interval = arms[1]["total_revenue"]["comparison"]["interval"]
    return interval["high"] - interval["low"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("data", type=Path, help="the folder of the data sets")
    parser.add_argument("--against", type=Path, required=True, help="the binary to compare with")
    arguments = parser.parse_args()
    orders = read_orders(arguments.data / "online-retail" / "transactions.csv.gz")

    is_met = True
    for history_days, max_ratio in [(90, MAX_RATIO_WITH_HISTORY), (0, MAX_RATIO_WITHOUT_HISTORY)]:
        ratios = []
        for month in MONTHS:
            start_ms = utc_ms(month)
            earlier = [order for order in orders if 0 < start_ms - order.time_ms <= history_days * DAY_MS]
            during = [order for order in orders if 0 <= order.time_ms - start_ms <= 28 * DAY_MS]
            old = interval_width(arguments.against, earlier, during, start_ms)
            new = interval_width(arguments.binary, earlier, during, start_ms)
            print(f"{month}, {history_days} days of history: {old:.1f} -> {new:.1f}, ratio {new / old:.3f}", flush=True)
            ratios.append(new / old)
        print(f"mean ratio {statistics.mean(ratios):.3f}; at most {max_ratio:.1f} is required")
        is_met &= statistics.mean(ratios) <= max_ratio
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
