"""Measures what a text encoder's vectors of online-retail's titles add to similar items, in a cluster without events.

The measure is NDCG@10 against the ten items with the most similar buyers. The exit status is 1 if the vectors gain less
than 3 %. `encode_titles` and `load_catalog` also show how to give a catalog such vectors.

    bench/run text-vectors DATA_FOLDER
"""

import argparse
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

import numpy as np
from huggingface_hub import hf_hub_download
from onnxruntime import InferenceSession
from shop_lists import RetailShop
from small_shop import SmallCluster
from tokenizers import Tokenizer

ENCODER = "Xenova/all-MiniLM-L6-v2"
MIN_BUYERS = 20
LIST_LENGTH = 10
MIN_GAIN = 0.03
BATCH_SIZE = 100


def encode_titles(titles: dict[str, str]) -> dict[str, str]:
    """Returns each item's vector as the value of an attribute of the type `vector 384`."""
    tokenizer = Tokenizer.from_file(hf_hub_download(ENCODER, "tokenizer.json"))
    tokenizer.no_padding()
    session = InferenceSession(hf_hub_download(ENCODER, "onnx/model.onnx"))
    vectors = {}
    for item, title in titles.items():
        # Encoders that tell the cases apart do much worse on titles in capitals.
        tokens = tokenizer.encode(title.lower())
        inputs = {"input_ids": tokens.ids, "attention_mask": tokens.attention_mask, "token_type_ids": tokens.type_ids}
        token_vectors = session.run(None, {name: np.array([values]) for name, values in inputs.items()})[0][0]
        vectors[item] = ",".join(f"{value:.4f}" for value in token_vectors.mean(axis=0))
    return vectors


def load_catalog(cluster: SmallCluster, titles: dict[str, str], vectors: dict[str, str]) -> None:
    schema = cluster.call("GET", "/v1/schema")
    cluster.call("PUT", "/v1/schema", schema | {"item_attributes": {"text": "vector 384"}})
    items = []
    for item, title in titles.items():
        items.append({"item_id": item, "title": title, "attributes": {"text": vectors[item]} if vectors else {}})
    for start in range(0, len(items), BATCH_SIZE):
        cluster.call("PUT", "/v1/items", {"items": items[start : start + BATCH_SIZE]})
    cluster.run("train --wait")


def nearest_by_buyers(shop: RetailShop) -> dict[str, set[str]]:
    """Returns the neighbours of each item that has enough buyers, by the cosine of their sets of buyers."""
    buyers = defaultdict(set)
    for customer, item, _ in shop.invoices:
        buyers[item].add(customer)
    items = sorted(item for item in buyers if len(buyers[item]) >= MIN_BUYERS)
    rows = np.array([[customer in buyers[item] for customer in shop.countries] for item in items], np.float32)
    rows /= np.linalg.norm(rows, axis=1, keepdims=True)
    cosines = rows @ rows.T
    np.fill_diagonal(cosines, -1)
    nearest = np.argsort(-cosines)[:, :LIST_LENGTH]
    return {item: {items[index] for index in indexes} for item, indexes in zip(items, nearest, strict=True)}


def measure(binary: Path, titles: dict[str, str], vectors: dict[str, str], nearest: dict[str, set[str]]) -> np.ndarray:
    """Returns each item's NDCG, and prints a few lists."""
    discounts = 1 / np.log2(np.arange(LIST_LENGTH) + 2)
    lists = {}
    with tempfile.TemporaryDirectory() as directory:
        cluster = SmallCluster(binary, Path(directory))
        with cluster.running():
            load_catalog(cluster, titles, vectors)
            for item in titles:
                request = {"list": "similar", "item_ids": [item], "n": LIST_LENGTH, "deadline_ms": 10_000}
                lists[item] = [row["id"] for row in cluster.call("POST", "/v1/recommend", request)["items"]]
    for item in list(lists)[::300]:
        print(f"  {titles[item]}: {'; '.join(titles[other] for other in lists[item][:4])}")
    hit_ranks = [[rank for rank, other in enumerate(lists[item]) if other in nearest[item]] for item in lists]
    return np.array([discounts[ranks].sum() for ranks in hit_ranks]) / discounts.sum()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("data", type=Path)
    arguments = parser.parse_args()
    shop = RetailShop(arguments.data / "online-retail/transactions.csv.gz", training_end="2012-01-01 00:00:00")
    nearest = nearest_by_buyers(shop)
    titles = {item: shop.titles[item] for item in nearest}

    print("titles alone")
    without_vectors = measure(arguments.binary, titles, {}, nearest)
    print("with vectors")
    with_vectors = measure(arguments.binary, titles, encode_titles(titles), nearest)
    gains = (with_vectors - without_vectors) / without_vectors.mean()
    margin = 1.96 * gains.std() / np.sqrt(len(gains))
    print(f"{len(gains)} items: {without_vectors.mean():.4f} alone, {with_vectors.mean():.4f} with vectors")
    print(f"gain: {gains.mean():+.1%} ± {margin:.1%}")
    sys.exit(int(gains.mean() < MIN_GAIN))


if __name__ == "__main__":
    main()
