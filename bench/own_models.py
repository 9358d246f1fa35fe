#!/usr/bin/env python3
"""Compares imported models with the libraries that trained them. The exit status is 1 if a check fails.

`vectors` fits ALS and BPR of implicit on gowalla, and compares the top 20 of exact and approximate search with its own.
`rankers` fits LightGBM and XGBoost on the examples of a generated shop, and compares the scores of exported rows.
`features` compares the served features with the exported ones, on the likes and dislikes of ml-latest-small.

    bench/run own-models rankers
    bench/run own-models features DATA_FOLDER
    bench/run own-models [--nodes 3] vectors DATA_FOLDER
"""

import argparse
import base64
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import lightgbm
import numpy
import pandas
import xgboost
from docent_client import ApiError, Client, Model
from docent_client._ranker_import import RankerFile, read_ranker
from implicit.cpu.als import AlternatingLeastSquares
from implicit.cpu.bpr import BayesianPersonalizedRanking
from local_cluster import LocalCluster, start_cluster, wait_until
from scipy.sparse import csr_matrix

LIST_SIZE = 20
MIN_RECALL = 0.95
# Scores that differ by less than this share of a user's best one are tied, because sums of 32-bit floats are rounded.
TIE_TOLERANCE = 2e-6
MAX_SCORE_ERROR = 1e-5
# What an import accepts, relative to a score above 1.
IMPORT_TOLERANCE = 1e-5
ROWS_PER_IMPORT = 2_500
MISSING_SHARE = 0.1
MAX_ROUNDS = 300
LIVE_COUNT_DELAY_S = 15


def report(has_passed: bool, description: str) -> bool:
    print("ok    " if has_passed else "FAILED", description, flush=True)
    return has_passed


def read_likes(path: Path) -> pandas.DataFrame:
    """Reads lines of a user's number and the numbers of their items."""
    lines = [list(map(int, line.split())) for line in path.read_text().splitlines()]
    return pandas.DataFrame([(user, item) for user, *items in lines for item in items], columns=["user_id", "item_id"])


def make_live(docent: Client, model: Model) -> None:
    docent.activate_model(model.version, force=True)
    wait_until("the version serves", lambda: docent.popular().model_version == model.version)


def compare_lists(docent: Client, fitted: Any, matrix: csr_matrix, users: numpy.ndarray) -> tuple[int, float]:
    """Returns the number of lists that have the library's order except for ties, and the recall of its items."""
    expected_items, expected_scores = fitted.recommend(users, matrix[users], N=LIST_SIZE)
    lists = docent.recommend_batch({"user_id": user, "n": LIST_SIZE, "deadline_ms": 10_000} for user in users)
    equal_count = 0
    shared_count = 0
    for user, served, items, scores in zip(users, lists, expected_items, expected_scores, strict=True):
        if isinstance(served, ApiError):
            raise served
        served_items = list(map(int, served.ids))
        shared_count += len(set(served_items) & set(items))
        if len(set(served_items) - set(matrix[user].indices)) == LIST_SIZE:
            differences = fitted.item_factors[served_items] @ fitted.user_factors[user] - scores
            equal_count += abs(differences).max() <= TIE_TOLERANCE * abs(scores).max()
    return equal_count, shared_count / expected_items.size


def uses_faiss(cluster: LocalCluster) -> bool:
    """Returns false if a replica has replaced approximate with exact search, whose recall would prove nothing."""
    logs = "".join(path.read_text() for path in cluster.directory.glob("node-*.log"))
    return "uses an IVF index" in logs and "falling back to the exact search engine" not in logs


def check_vectors(cluster: LocalCluster, docent: Client, arguments: argparse.Namespace) -> list[bool]:
    likes = read_likes(arguments.data / "gowalla" / "train.txt")
    print(docent.send_events(likes, type="like"))
    matrix = csr_matrix((numpy.ones(len(likes), "float32"), (likes["user_id"], likes["item_id"])))
    user_count, item_count = matrix.shape
    users = numpy.random.default_rng(1).permutation(user_count)[: arguments.users]
    models = {
        "ALS": AlternatingLeastSquares(factors=64, alpha=20, random_state=1),
        "BPR": BayesianPersonalizedRanking(factors=64, random_state=1),
    }
    results = []
    for name, fitted in models.items():
        fitted.fit(matrix, show_progress=False)
        for search in ["exact", "approximate"]:
            start = time.monotonic()
            model = docent.import_vectors(
                fitted, range(item_count), user_ids=range(user_count), search=search, activate=False
            )
            import_s = time.monotonic() - start
            make_live(docent, model)
            equal_count, recall = compare_lists(docent, fitted, matrix, users)
            has_passed = equal_count == len(users) if search == "exact" else recall >= MIN_RECALL
            figures = f"{equal_count} of {len(users)} lists equal, recall {recall:.4f}, imported in {import_s:.0f} s"
            results.append(report(has_passed, f"{name}, {search}, cluster of {len(cluster.nodes)}: {figures}"))
    results.append(report(uses_faiss(cluster), "every approximate index used faiss"))
    return results


def fit_lightgbm(train: pandas.DataFrame, validation: pandas.DataFrame, features: list[str]) -> tuple[Any, int]:
    """Returns the ranker, and its number of rounds after early stopping."""
    ranker = lightgbm.LGBMRanker(n_estimators=MAX_ROUNDS, early_stopping_round=20, verbose=-1)
    ranker.fit(
        train[features],
        train["label"],
        group=train.groupby("group").size(),
        eval_X=validation[features],
        eval_y=validation["label"],
        eval_group=[validation.groupby("group").size()],
        eval_at=[LIST_SIZE],
    )
    return ranker, ranker.best_iteration_


def fit_xgboost(train: pandas.DataFrame, validation: pandas.DataFrame, features: list[str]) -> tuple[Any, int]:
    """Like `fit_lightgbm`."""
    ranker = xgboost.XGBRanker(n_estimators=MAX_ROUNDS, early_stopping_rounds=20, learning_rate=0.1)
    ranker.fit(
        train[features],
        train["label"],
        qid=train["group"],
        eval_set=[(validation[features], validation["label"])],
        eval_qid=[validation["group"]],
        verbose=False,
    )
    return ranker, ranker.best_iteration + 1


def accepts_scores(docent: Client, ranker: RankerFile, scores: numpy.ndarray) -> bool:
    """Returns whether the cluster accepts these scores for the ranker's sample rows."""
    upload = docent.request("POST", "/v1/model-uploads", json={"kind": "ranker"}).json()
    path = f"/v1/model-uploads/{upload['id']}"
    chunks = list(ranker.chunks(upload))
    for index, (_, data) in enumerate(chunks):
        docent.request("POST", f"{path}/chunks", json={"index": index, "data": base64.b64encode(data).decode()})
    body = {"chunks": len(chunks), "settings": {"activate": False}, "samples": ranker.samples | {"scores": scores}}
    try:
        job = docent.request("POST", f"{path}:import", json=body).json()
    except ApiError as error:
        if not (error.field or "").startswith("samples"):
            raise
        return False
    docent.cancel_job(job["id"])
    return True


def scores_agree(docent: Client, fitted: Any, rows: pandas.DataFrame) -> bool:
    """Returns whether the cluster scores each row within `MAX_SCORE_ERROR` of `predict`.

    Only an import scores arbitrary rows, and its tolerance grows with the score. Shifting the expected scores up and
    then down by that excess leaves an absolute bound. One wrong score must be refused, or nothing was compared.
    """
    ranker = read_ranker(fitted, rows)
    scores = fitted.predict(rows).astype("float64")
    tolerances = IMPORT_TOLERANCE * numpy.maximum(abs(scores), 1)
    excess = tolerances - MAX_SCORE_ERROR
    wrong_scores = scores.copy()
    wrong_scores[-1] += 3 * tolerances[-1]
    if accepts_scores(docent, ranker, wrong_scores):
        return False
    return accepts_scores(docent, ranker, scores + excess) and accepts_scores(docent, ranker, scores - excess)


def check_rankers(cluster: LocalCluster, docent: Client, arguments: argparse.Namespace) -> list[bool]:
    with tempfile.TemporaryDirectory() as directory:
        sizes = [
            f"--events={arguments.events}",
            f"--users={arguments.events // 30}",
            f"--items={arguments.events // 50}",
        ]
        cluster.run_cli("generate", *sizes, f"--out={directory}")
        cluster.run_cli("import", f"{directory}/items.jsonl", f"{directory}/events.jsonl")
    examples = docent.export_examples(replay_points=1_024)
    print(examples)
    features = examples.features
    rows = examples.to_pandas()

    # Exported values are never missing, so some are removed. Every second feature lacks them only in the test split,
    # because the libraries have another rule for a feature that was complete in training.
    is_missing = numpy.random.default_rng(1).random((len(rows), len(features))) < MISSING_SHARE
    is_missing[rows["split"] != "test", ::2] = False
    rows[features] = rows[features].mask(is_missing)
    train, validation, test = (rows[rows["split"] == split] for split in ["train", "validation", "test"])
    sample = test[features].sample(arguments.rows, random_state=1)
    slices = [sample[start : start + ROWS_PER_IMPORT] for start in range(0, len(sample), ROWS_PER_IMPORT)]

    results = []
    for name, fit in {"LightGBM": fit_lightgbm, "XGBoost": fit_xgboost}.items():
        fitted, rounds = fit(train, validation, features)
        results.append(report(rounds < MAX_ROUNDS, f"{name}: stopped early, with {rounds} rounds"))
        do_all_agree = all(scores_agree(docent, fitted, each) for each in slices)
        results.append(report(do_all_agree, f"{name}: {len(sample):,} exported rows within {MAX_SCORE_ERROR}"))

        make_live(docent, docent.import_ranker(fitted, sample, replay_points=1_024, activate=False))
        users = test["user_id"].unique()[:20]
        served = pandas.concat(docent.recommend(user, features=True, deadline_ms=10_000).to_pandas() for user in users)
        errors = served["ranker.imported"].to_numpy() - fitted.predict(served[features].astype("float32"))
        error = abs(errors).max()
        results.append(report(error <= MAX_SCORE_ERROR, f"{name}: {len(served)} served rows within {error:.1e}"))
    return results


def check_features(cluster: LocalCluster, docent: Client, arguments: argparse.Namespace) -> list[bool]:
    """Moves each user's last like to the present, exports its example, deletes it, and makes that request."""
    folder = arguments.data / "ml-latest-small"
    movies = pandas.read_csv(folder / "movies.csv").rename(columns={"movieId": "item_id"})
    movies["categories"] = movies.pop("genres").str.split("|")
    print(docent.put_items(movies))
    events = pandas.read_csv(folder / "ratings.csv").rename(columns={"userId": "user_id", "movieId": "item_id"})
    events = events[(events["rating"] >= 4) | (events["rating"] <= 2)].sort_values("timestamp")
    events["type"] = numpy.where(events.pop("rating") >= 4, "like", "dislike")
    events["event_id"] = events["item_id"]

    # Live counts merge their buckets on the hour, which must not pass between the like and the request.
    seconds_left = 3_600 - time.time() % 3_600
    if seconds_left < 300:
        time.sleep(seconds_left + 1)
    now_ms = int(time.time()) * 1_000
    events["timestamp"] = (events["timestamp"] - events["timestamp"].max() - 600) * 1_000 + now_ms
    last_likes = events[events["type"] == "like"].groupby("user_id").tail(1)
    events.loc[last_likes.index, "timestamp"] = now_ms
    print(docent.send_events(events))
    cluster.run_cli("train", "--wait", "--force", "--no-refit", "--keep-examples=true", "--replay-points=2048")
    examples = docent.export_examples(job_id=1)
    rows = examples.to_pandas()
    rows = rows[(rows["timestamp"] == rows["timestamp"].max()) & (rows["kind"] == "replayed")]

    for like in last_likes.itertuples():
        docent.request("DELETE", f"/v1/users/{like.user_id}/events/{like.event_id}")
    time.sleep(LIVE_COUNT_DELAY_S)
    differences = []
    for user, group in rows.groupby("user_id", observed=True):
        exported = group.sample(LIST_SIZE, random_state=1).set_index("item_id")[examples.features]
        options = {"n": LIST_SIZE, "at": now_ms, "features": True, "deadline_ms": 10_000}
        served = docent.recommend(user, candidates=list(exported.index), **options)
        differences.append(abs(exported - served.to_pandas()[examples.features].set_axis(served.ids)))
    errors = pandas.concat(differences).fillna(numpy.inf)
    largest = errors.max()
    figures = f"{len(errors):,} rows of {len(largest)} features within {largest.max():.1e}"
    differing = largest[largest > MAX_SCORE_ERROR].to_dict()
    return [report(not differing, f"{figures}; differing: {differing or 'none'}")]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--nodes", type=int, default=1)
    commands = parser.add_subparsers(required=True)
    vectors = commands.add_parser("vectors")
    vectors.add_argument("data", type=Path, help="the folder that contains gowalla")
    vectors.add_argument("--users", type=int, default=2_000, help="the number of lists to compare")
    vectors.set_defaults(check=check_vectors)
    rankers = commands.add_parser("rankers")
    rankers.add_argument("--events", type=int, default=45_000, help="the size of the shop")
    rankers.add_argument("--rows", type=int, default=10_000, help="the number of exported rows to compare")
    rankers.set_defaults(check=check_rankers)
    features = commands.add_parser("features")
    features.add_argument("data", type=Path, help="the folder that contains ml-latest-small")
    features.set_defaults(check=check_features)
    arguments = parser.parse_args()

    with start_cluster(arguments.nodes, binary=arguments.binary) as cluster, Client(cluster.nodes) as docent:
        return 0 if all(arguments.check(cluster, docent, arguments)) else 1


if __name__ == "__main__":
    sys.exit(main())
