"""Measures how far several models lead co-occurrence on the task of `make quality`'s section `complete-order`.

It scores the orders channel, variants of it, and EASE, without Docent. Untuned boosted trees also rerank the channel's
candidates by all of these scores. Each period of 30 days is predicted from the orders before it, and the trees learn
from the earlier periods. The section's test period is never used.

Unlike the section, it makes several cases of each order, and removes postage everywhere. The channel's exponents were
chosen on the last period.
"""

import argparse
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import lightgbm
import numpy as np
import pandas as pd
from scipy import sparse

TEST_START = np.datetime64("2011-11-10")
PERIOD = np.timedelta64(30, "D")
PERIOD_COUNT = 8
# The first periods only give the trees their examples.
REPORTED_PERIOD_COUNT = 4
CASES_PER_ORDER = 3
MAX_BASKET_ITEMS = 3
LIST_LENGTH = 10
CANDIDATE_COUNT = 80
# The power of an item's sales trend by which its score is multiplied.
TREND_EXPONENT = 0.25
# The weight that an order keeps however old it is. A new one has 1 more.
MIN_AGE_WEIGHT = 0.15


@dataclass
class Period:
    """The orders before a period, and the cases from the orders within it."""

    # Orders by items, with 1 for each line.
    orders: sparse.csr_matrix
    age_days: np.ndarray
    # Cases by items. Each row sums to 1.
    baskets: sparse.csr_matrix
    hidden_items: np.ndarray


def read_orders(path: Path) -> tuple[sparse.csr_matrix, np.ndarray]:
    """Returns the orders of known customers by items, without postage, and the time of each order."""
    lines = pd.read_csv(path, dtype={"InvoiceNo": str, "StockCode": str}, parse_dates=["InvoiceDate"])
    lines = lines[(lines.Quantity > 0) & lines.CustomerID.notna() & (lines.StockCode != "POST")]
    lines = lines[lines.InvoiceDate < TEST_START].drop_duplicates(["InvoiceNo", "StockCode"])
    order_numbers, _ = pd.factorize(lines.InvoiceNo)
    item_numbers, _ = pd.factorize(lines.StockCode)
    orders = sparse.csr_matrix((np.ones(len(lines), np.float32), (order_numbers, item_numbers)))
    return orders, lines.InvoiceDate.groupby(order_numbers).min().to_numpy()


def split_period(orders: sparse.csr_matrix, times: np.ndarray, start: np.datetime64) -> Period:
    """Returns the period that begins at `start`. Each case hides one line of an order, and shows a few others."""
    random = np.random.default_rng(1)
    hidden_items = []
    basket_items = []
    for order in orders[(times >= start) & (times < start + PERIOD)]:
        if order.nnz < 2:
            continue
        for _ in range(CASES_PER_ORDER):
            hidden_item, *others = random.permutation(order.indices)
            hidden_items.append(hidden_item)
            basket_items.append(others[:MAX_BASKET_ITEMS])
    baskets = sparse.lil_matrix((len(basket_items), orders.shape[1]), dtype=np.float32)
    for case, items in enumerate(basket_items):
        baskets[case, items] = 1 / len(items)
    is_earlier = times < start
    age_days = (start - times[is_earlier]) / np.timedelta64(1, "D")
    return Period(orders[is_earlier], age_days, baskets.tocsr(), np.array(hidden_items))


def count_pairs(period: Period, order_weights: np.ndarray) -> np.ndarray:
    """Returns the summed weights of the orders that contain both items, as items by items."""
    return (period.orders.T @ sparse.diags(order_weights.astype(np.float32)) @ period.orders).toarray()


def normalize_pairs(pairs: np.ndarray, source_exponent: float, target_exponent: float) -> np.ndarray:
    norms = pairs.diagonal() + 1e-6
    return pairs * norms[:, None] ** -source_exponent * norms[None, :] ** -target_exponent


def fit_ease(pairs: np.ndarray, regularization: float) -> np.ndarray:
    """Steck, "Embarrassingly shallow autoencoders for sparse data", 2019."""
    inverse = np.linalg.inv(pairs + regularization * np.eye(len(pairs), dtype=np.float32))
    return -inverse / inverse.diagonal()[None, :]


def sales_trend(period: Period, half_life_days: float) -> np.ndarray:
    """Returns each item's recent sales, divided by those that its share of all sales predicts."""
    recent = period.orders.T @ 0.5 ** (period.age_days / half_life_days)
    total = period.orders.getnnz(axis=0)
    expected = total * recent.sum() / total.sum()
    return ((recent + 1) / (expected + 1)).astype(np.float32)


def item_models(period: Period) -> Iterator[tuple[str, np.ndarray]]:
    """Yields each model's name and its weights, as source items by target items."""
    order_sizes = period.orders.getnnz(axis=1)
    yield "co-occurrence", normalize_pairs(count_pairs(period, np.ones(len(order_sizes))), 0.5, 0.5)

    # These exponents are those of Docent's orders channel, whose limits on neighbours and on an order's size are left out.
    size_weights = order_sizes**-0.7
    pairs = count_pairs(period, size_weights)
    channel = normalize_pairs(pairs, 0.7, 0.3)
    yield "orders channel", channel
    for power in (0.7, 1.5):
        yield f"channel to the power {power}", channel**power
    for days in (7, 21):
        yield f"channel with the trend of {days} days", channel * sales_trend(period, days) ** TREND_EXPONENT
    for days in (30, 90):
        age_weights = MIN_AGE_WEIGHT + 0.5 ** (period.age_days / days)
        weighted_pairs = count_pairs(period, size_weights * age_weights)
        yield f"channel with a half-life of {days} days", normalize_pairs(weighted_pairs, 0.7, 0.3)
    for regularization in (10, 30, 150):
        yield f"EASE, regularization {regularization}", fit_ease(pairs, regularization)


def top_items(scores: np.ndarray, count: int) -> np.ndarray:
    return np.argpartition(-scores, count, axis=1)[:, :count]


def score_period(period: Period) -> tuple[dict[str, float], np.ndarray, np.ndarray]:
    """Returns each model's hit rate, and the features and labels of the orders channel's candidates.

    The labels have the shape (cases, candidates), and the features (cases, candidates, features).
    """
    hidden_items = period.hidden_items[:, None]
    scores_by_model = {}
    hit_rates = {}
    for name, weights in item_models(period):
        scores = period.baskets @ weights
        scores[period.baskets.nonzero()] = -np.inf
        scores_by_model[name] = scores
        hit_rates[name] = (top_items(scores, LIST_LENGTH) == hidden_items).any(axis=1).mean()

    candidates = top_items(scores_by_model["orders channel"], CANDIDATE_COUNT)
    features = [np.take_along_axis(scores, candidates, axis=1) for scores in scores_by_model.values()]
    features.append(period.orders.getnnz(axis=0)[candidates])
    features.extend(sales_trend(period, days)[candidates] for days in (1, 7, 21, 60))
    return hit_rates, np.stack(features, axis=-1), candidates == hidden_items


def fit_trees(features: np.ndarray, labels: np.ndarray) -> lightgbm.Booster:
    has_hit = labels.any(axis=1)
    rows = features[has_hit].reshape(-1, features.shape[-1])
    examples = lightgbm.Dataset(rows, labels[has_hit].ravel().astype(int), group=[CANDIDATE_COUNT] * has_hit.sum())
    settings = {
        "objective": "lambdarank",
        "learning_rate": 0.05,
        "num_leaves": 15,
        "min_data_in_leaf": 200,
        "num_threads": 1,
        "verbose": -1,
    }
    return lightgbm.train(settings, examples, num_boost_round=150)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("docent", type=Path, help="not used; bench/run passes it to every benchmark")
    parser.add_argument("data", type=Path, help="the folder of the data sets")
    arguments = parser.parse_args()
    orders, times = read_orders(arguments.data / "online-retail" / "transactions.csv.gz")

    earlier_features = []
    earlier_labels = []
    hit_rates_by_start = {}
    for periods_left in range(PERIOD_COUNT, 0, -1):
        start = TEST_START - periods_left * PERIOD
        hit_rates, features, labels = score_period(split_period(orders, times, start))
        if periods_left <= REPORTED_PERIOD_COUNT:
            trees = fit_trees(np.concatenate(earlier_features), np.concatenate(earlier_labels))
            scores = trees.predict(features.reshape(-1, features.shape[-1])).reshape(labels.shape)
            hits = np.take_along_axis(labels, top_items(scores, LIST_LENGTH), axis=1)
            hit_rates["channel reranked by trees"] = hits.any(axis=1).mean()
            hit_rates_by_start[str(start)] = hit_rates
        earlier_features.append(features)
        earlier_labels.append(labels)

    table = pd.DataFrame(hit_rates_by_start)
    table["mean lead"] = (table - table.loc["co-occurrence"]).mean(axis=1)
    print(f"HR@{LIST_LENGTH} in the period from each date")
    print(table.to_string(float_format="{:.4f}".format))


if __name__ == "__main__":
    main()
