#!/usr/bin/env python3
"""Measures what imported vectors add to the default model as a channel, and what the guard against leakage is worth.

The likes of ml-latest-small are split by each user's time. The oldest 80 % train both Docent and a truncated SVD, whose
vectors have therefore seen Docent's own holdout. The lists are judged on the rest. It needs numpy and scipy.

    bench/run vector-channel DATA_FOLDER
"""

import argparse
import base64
import csv
import tempfile
import time
from collections import defaultdict
from pathlib import Path

import numpy as np
from local_cluster import wait_until
from scipy.sparse import csr_matrix
from scipy.sparse.linalg import svds
from small_shop import SmallCluster

DIM = 16
CUTOFF = 20


def import_vectors(cluster: SmallCluster, ids: list[str], vectors: np.ndarray, trained_until_ms: int) -> int:
    """Returns the new version."""
    upload = {"kind": "vectors", "dim": DIM, "trained_until": trained_until_ms}
    path = f"/v1/model-uploads/{cluster.call('POST', '/v1/model-uploads', upload)['id']}"
    data = base64.b64encode(vectors.astype("<f4").tobytes()).decode()
    cluster.call("POST", f"{path}/chunks", {"index": 0, "ids": ids, "data": data})
    job = cluster.call("POST", f"{path}:import", {"chunks": 1, "settings": {"holdout": 0, "activate": False}})
    wait_until("the import ends", lambda: cluster.call("GET", f"/v1/jobs/{job['id']}").get("version"))
    return cluster.call("GET", f"/v1/jobs/{job['id']}")["version"]


def ndcg_by_user(cluster: SmallCluster, held_out: dict[str, set[str]]) -> np.ndarray:
    discounts = 1 / np.log2(np.arange(2, CUTOFF + 2))
    values = []
    for user, liked in held_out.items():
        rows = cluster.call("POST", "/v1/recommend", {"user_id": user, "n": CUTOFF, "deadline_ms": 10_000})["items"]
        gain = sum(discounts[rank] for rank, row in enumerate(rows) if row["id"] in liked)
        values.append(gain / discounts[: len(liked)].sum())
    return np.array(values)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("data", type=Path, help="the folder that contains ml-latest-small")
    arguments = parser.parse_args()

    likes = defaultdict(list)
    with (arguments.data / "ml-latest-small" / "ratings.csv").open() as file:
        for line in csv.DictReader(file):
            if float(line["rating"]) >= 4:
                likes[line["userId"]].append((1_000 * int(line["timestamp"]), line["movieId"]))
    events = []
    held_out = {}
    for user, history in likes.items():
        history.sort()
        cut = len(history) * 4 // 5
        events += [(user, item, time_ms) for time_ms, item in history[:cut]]
        held_out[user] = {item for _, item in history[cut:]}

    ids, columns = np.unique([item for _, item, _ in events], return_inverse=True)
    matrix = csr_matrix((np.ones(len(events)), ([int(user) for user, _, _ in events], columns)))
    factors = svds(matrix, DIM, random_state=1)[2].T
    noise = np.random.default_rng(1).normal(size=factors.shape)
    now_ms = int(time.time() * 1_000)
    cases = [
        ("SVD, fixed weight", factors, now_ms),
        ("SVD, fitted on events that it has seen", factors, 0),
        ("noise, fixed weight", noise, now_ms),
        ("noise, fitted", noise, 0),
    ]

    with tempfile.TemporaryDirectory() as directory:
        cluster = SmallCluster(arguments.binary, Path(directory))
        with cluster.running():
            lines = [f"{user},{item},like,{time_ms}\n" for user, item, time_ms in events]
            cluster.write_file("events.csv", "user_id,item_id,type,timestamp\n" + "".join(lines))
            cluster.run("import csv events.csv")
            cluster.train("--algorithm hybrid")
            baseline = ndcg_by_user(cluster, held_out)
            print(f"without the channel: NDCG@{CUTOFF} {baseline.mean():.4f}")
            for name, vectors, trained_until_ms in cases:
                cluster.train(f"--vectors-from {import_vectors(cluster, ids.tolist(), vectors, trained_until_ms)}")
                gains = ndcg_by_user(cluster, held_out) - baseline
                print(f"{name}: {gains.mean():+.4f}, standard error {gains.std() / len(gains) ** 0.5:.4f}")


if __name__ == "__main__":
    main()
