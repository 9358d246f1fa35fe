#!/usr/bin/env python3
"""Checks that Docent scores many kinds of LightGBM and XGBoost models as they do, and refuses the others by name.

An import is accepted only if every sample row gets the library's score. This script needs numpy, pandas, lightgbm and
xgboost. The exit status is 1 if a check fails.

    bench/run ranker-files
"""

import argparse
import base64
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import lightgbm
import numpy as np
import pandas as pd
import xgboost
from local_cluster import wait_until
from small_shop import SmallCluster

FEATURES = ["graph", "popularity", "repeat.count", "content", "repeat.age"]
GROUP_SIZE = 20

# Each case has its parameters, and the words with which it must be refused.
LIGHTGBM_CASES: list[tuple[dict[str, Any], str]] = [
    ({}, ""),
    ({"early_stopping_round": 3}, ""),
    ({"objective": "binary", "use_missing": False}, ""),
    ({"objective": "regression", "boosting": "dart"}, ""),
    ({"objective": "multiclass", "num_class": 2}, "multiclass"),
    ({"linear_tree": True}, "linear_tree"),
    ({"zero_as_missing": True}, "zero_as_missing"),
    ({"boosting": "rf", "bagging_fraction": 0.5, "bagging_freq": 1}, "boosting=rf"),
    ({"categorical": True}, "categorical"),
]
XGBOOST_OBJECTIVES = "binary:logistic binary:logitraw binary:hinge reg:squarederror count:poisson reg:tweedie"
XGBOOST_CASES: list[tuple[dict[str, Any], str]] = [
    ({}, ""),
    ({"early_stopping_rounds": 3, "num_parallel_tree": 2}, ""),
    ({"early_stopping_rounds": 3, "booster": "dart", "rate_drop": 0.3}, ""),
    ({"tree_method": "exact", "gamma": 1}, ""),
    *[({"objective": objective}, "") for objective in XGBOOST_OBJECTIVES.split()],
    ({"objective": "multi:softprob", "num_class": 2}, "multiclass"),
    ({"booster": "gblinear"}, "gblinear"),
    ({"categorical": True}, "categorical"),
]


def make_rows(count: int, seed: int) -> tuple[pd.DataFrame, np.ndarray]:
    """Returns labelled rows with missing values, a discrete feature, and one whose values are neighbours in float32."""
    random = np.random.default_rng(seed)
    values = random.normal(size=(count, len(FEATURES)))
    values[:, 2] = random.integers(0, 4, count)
    labels = values.sum(axis=1) + random.normal(size=count) > 3
    values[:, 4] = 1.7e9 + 5_000 * values[:, 4]
    values[random.random(count) < 0.1 + 0.2 * labels, 0] = np.nan
    return pd.DataFrame(values.astype(np.float32), columns=FEATURES), labels.astype(int)


def train_models(samples: pd.DataFrame, rounds: int) -> Iterator[tuple[str, bytes, np.ndarray, str]]:
    """Yields each model's description, its file, its scores of the samples, and the words of its refusal."""
    splits = [make_rows(100 * GROUP_SIZE, seed) for seed in (1, 2)]
    groups = [GROUP_SIZE] * 100
    for case, refusal in LIGHTGBM_CASES:
        columns = [2] if "categorical" in case else []
        train, validation = [lightgbm.Dataset(*split, group=groups, categorical_feature=columns) for split in splits]
        parameters = {"objective": "lambdarank", "verbose": -1, "num_threads": 1} | case
        model = lightgbm.train(parameters, train, rounds, valid_sets=[validation])
        yield f"LightGBM {case}", model.model_to_string().encode(), model.predict(samples, raw_score=True), refusal
    for case, refusal in XGBOOST_CASES:
        types = ["q", "q", "c", "q", "q"] if "categorical" in case else None
        train, validation = [xgboost.DMatrix(*split, group=groups, feature_types=types) for split in splits]
        parameters = {"objective": "rank:ndcg", "verbosity": 0, "nthread": 1} | case
        stopping = {"evals": [(validation, "validation")], "early_stopping_rounds": case.get("early_stopping_rounds")}
        booster = xgboost.train(parameters, train, rounds, verbose_eval=False, **stopping)
        best_rounds = (0, int(booster.attr("best_iteration") or -1) + 1)
        scores = booster.predict(xgboost.DMatrix(samples), output_margin=True, iteration_range=best_rounds)
        for encoding in ("json", "ubj"):
            yield f"XGBoost {encoding} {case}", bytes(booster.save_raw(encoding)), scores, refusal


def try_import(cluster: SmallCluster, file: bytes, rows: list[list[float | None]], scores: np.ndarray) -> str:
    """Returns the reason why the import was refused, or "" if it was accepted. Its job then fails for lack of data."""
    path = f"/v1/model-uploads/{cluster.call('POST', '/v1/model-uploads', {'kind': 'ranker'})['id']}"
    cluster.call("POST", f"{path}/chunks", {"index": 0, "data": base64.b64encode(file).decode()})
    samples = {"features": FEATURES, "rows": rows, "scores": scores.reshape(len(rows), -1)[:, 0].tolist()}
    try:
        job = cluster.call("POST", f"{path}:import", {"chunks": 1, "samples": samples})
    except RuntimeError as error:
        return str(error)
    wait_until("the job has ended", lambda: cluster.call("GET", f"/v1/jobs/{job['id']}")["state"] == "failed")
    return ""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--rows", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=200)
    arguments = parser.parse_args()
    samples, _ = make_rows(arguments.rows, 3)
    # This feature was never missing in training.
    samples.loc[::10, "content"] = np.nan
    rows = samples.astype(object).where(samples.notna(), None).to_numpy().tolist()

    failures = 0
    with tempfile.TemporaryDirectory() as folder, (cluster := SmallCluster(arguments.binary, Path(folder))).running():
        for description, file, scores, refusal in train_models(samples, arguments.rounds):
            error = try_import(cluster, file, rows, scores)
            is_expected = refusal in error if refusal else not error
            failures += not is_expected
            print("ok    " if is_expected else "FAILED", description, error)
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
