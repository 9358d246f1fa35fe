"""Measures the built-in text encoder. It downloads all-MiniLM-L6-v2, and exits with 1 if a figure misses its goal.

bench/run text-encoder runtime DATA        the cosine with ONNX Runtime's vectors, and the titles per CPU-second of both
bench/run text-encoder new-products DATA   how online-retail's new products are ranked, with and without the encoder
bench/run text-encoder feed DATA           Deskdrop's feed for the next two days, with and without the encoder
bench/run text-encoder load DATA           the median list while 100,000 items are encoded, and otherwise
bench/run text-encoder reference           writes the vectors with which a test compares the encoder
"""

import argparse
import csv
import gzip
import html
import os
import random
import statistics
import subprocess
import sys
import time
from collections import Counter, defaultdict
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import numpy as np
from huggingface_hub import hf_hub_download
from local_cluster import LocalCluster, start_cluster
from onnxruntime import InferenceSession, SessionOptions
from tokenizers import Tokenizer

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
MODEL_FILES = ["modules.json", "sentence_bert_config.json", "1_Pooling/config.json", "model.safetensors", "config.json"]
MAX_TOKENS = 256
ONNX_BATCH_SIZE = 32
DAY_SECONDS = 86_400
LIST_LENGTH = 10
LOAD_ITEMS = 100_000
# Five months bring about 400 products. The few dozen of one month would be decided by the ranks of some best sellers.
NEW_PRODUCTS_START = int(datetime(2011, 7, 1, tzinfo=UTC).timestamp())
REFERENCE_TEXTS = [
    "I want to become a better manager of people",
    "WHITE HANGING HEART T-LIGHT HOLDER, 2 for £5.90",
    "Inteligência artificial não é mágica: 人工知能",
    " ".join(f"item {number} of a long list," for number in range(60)),
]


@dataclass(frozen=True)
class Like:
    user: str
    item: str
    kind: str
    seconds: int


def encode_with_onnx(texts: list[str]) -> tuple[np.ndarray, float]:
    """Returns the unit vectors, and the CPU-seconds of one thread. Texts of like length share a batch, as is usual."""
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.enable_truncation(MAX_TOKENS)
    tokenizer.enable_padding()
    options = SessionOptions()
    options.intra_op_num_threads = 1
    session = InferenceSession(hf_hub_download("Xenova/all-MiniLM-L6-v2", "onnx/model.onnx"), options)
    start = time.process_time()
    lengths = [len(tokenizer.encode(text).ids) for text in texts]
    vectors = np.zeros((len(texts), 384))
    for batch in np.array_split(np.argsort(lengths), -(-len(texts) // ONNX_BATCH_SIZE)):
        encodings = tokenizer.encode_batch([texts[index] for index in batch])
        ids = np.array([encoding.ids for encoding in encodings])
        mask = np.array([encoding.attention_mask for encoding in encodings])
        tokens = session.run(None, {"input_ids": ids, "attention_mask": mask, "token_type_ids": 0 * ids})[0]
        vectors[batch] = (tokens * mask[:, :, None]).sum(axis=1)
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True), time.process_time() - start


def encode_with_docent(binary: Path, texts: list[str]) -> tuple[np.ndarray, float]:
    """Returns the vectors, and the CPU-seconds including those for loading the model."""
    paths = [hf_hub_download(MODEL, name) for name in ["tokenizer.json", *MODEL_FILES]]
    start = os.times()
    command = [binary.parent / "examples/encode", Path(paths[0]).parent]
    output = subprocess.run(command, input="\n".join(texts).encode(), stdout=subprocess.PIPE, check=True).stdout
    end = os.times()
    seconds = end.children_user + end.children_system - start.children_user - start.children_system
    return np.frombuffer(output, "<f4").reshape(len(texts), -1), seconds


def read_deskdrop(data: Path) -> tuple[dict[str, str], list[Like]]:
    with (data / "deskdrop/articles.csv").open() as articles, (data / "deskdrop/events.csv").open() as events:
        titles = {row["item_id"]: " ".join(row["title"].split()) for row in csv.DictReader(articles)}
        rows = csv.DictReader(events)
        return titles, [Like(row["user_id"], row["item_id"], row["type"], int(row["timestamp"])) for row in rows]


def read_online_retail(data: Path) -> tuple[dict[str, str], list[Like]]:
    """Returns the most frequent title of each product, and the purchases of known customers."""
    descriptions: dict[str, Counter[str]] = defaultdict(Counter)
    likes = []
    with gzip.open(data / "online-retail/transactions.csv.gz", "rt") as file:
        for row in csv.DictReader(file):
            if row["CustomerID"] and int(row["Quantity"]) > 0 and row["StockCode"][0].isdigit():
                descriptions[row["StockCode"]][row["Description"].strip()] += 1
                seconds = int(datetime.fromisoformat(row["InvoiceDate"]).replace(tzinfo=UTC).timestamp())
                likes.append(Like(row["CustomerID"], row["StockCode"], "purchase", seconds))
    return {item: counts.most_common(1)[0][0] for item, counts in descriptions.items()}, likes


def import_rows(cluster: LocalCluster, kind: str, rows: list[tuple[object, ...]]) -> None:
    with (cluster.directory / "rows.csv").open("w") as file:
        csv.writer(file).writerows(rows)
    cluster.run_cli("import", kind, "rows.csv")


def import_likes(cluster: LocalCluster, likes: list[Like], shift_seconds: int) -> None:
    rows = [(like.user, like.item, like.kind, 1_000 * (like.seconds + shift_seconds)) for like in likes]
    import_rows(cluster, "csv", [("user_id", "item_id", "type", "timestamp"), *rows])


def ndcg_of_users(cluster: LocalCluster, wanted: dict[str, set[str]], options: dict[str, object]) -> np.ndarray:
    discounts = 1 / np.log2(np.arange(LIST_LENGTH) + 2)
    figures = []
    for user, items in wanted.items():
        request = {"user_id": user, "n": LIST_LENGTH, "deadline_ms": 30_000} | options
        rows = cluster.call("POST", "/v1/recommend", request)["items"]
        gain = sum(discounts[rank] for rank, row in enumerate(rows) if row["id"] in items)
        figures.append(gain / discounts[: len(items)].sum())
    return np.array(figures)


def measure_period(binary: Path, titles: dict[str, str], likes: list[Like], cut: int, is_feed: bool) -> np.ndarray:
    """Trains on the likes before `cut`, and returns each user's NDCG without and with the encoder.

    A feed is judged by the next two days' first reads of the articles that exist at the cut. New products are those
    that are first sold after the cut, and only they are ranked.
    """
    first_seconds: dict[str, int] = {}
    for like in sorted(likes, key=lambda like: like.seconds):
        first_seconds.setdefault(like.item, like.seconds)
    end = cut + 2 * DAY_SECONDS if is_feed else max(like.seconds for like in likes) + 1
    known = [like for like in likes if like.seconds < cut]
    known_pairs = {(like.user, like.item) for like in known}
    known_users = {like.user for like in known}
    wanted = defaultdict(set)
    for like in likes:
        is_first = cut <= like.seconds < end and like.user in known_users and (like.user, like.item) not in known_pairs
        if is_first and (first_seconds[like.item] < cut) == is_feed:
            wanted[like.user].add(like.item)
    new_items = [] if is_feed else [item for item, seconds in first_seconds.items() if cut <= seconds < end]
    options: dict[str, object] = {"filter": "id not in history"} if is_feed else {"candidates": new_items}

    shift_seconds = int(time.time()) - cut
    catalog: list[tuple[object, ...]] = [("item_id", "title", "published")]
    for item, seconds in first_seconds.items():
        if seconds < cut or item in new_items:
            catalog.append((item, titles[item], 1_000 * (min(seconds, cut) - 60 + shift_seconds)))
    figures = []
    with start_cluster(binary=binary) as cluster:
        import_rows(cluster, "items", catalog)
        import_likes(cluster, known, shift_seconds)
        for has_encoder in [False, True]:
            if has_encoder:
                cluster.run_cli("encoder", "set", MODEL)
            cluster.run_cli("train", "--wait", "--force")
            figures.append(ndcg_of_users(cluster, wanted, options))
    print(f"{datetime.fromtimestamp(cut, UTC).date()}: {len(wanted)} users, {np.mean(figures, axis=1).round(4)}")
    return np.array(figures)


def compare_lists(binary: Path, data: Path, is_feed: bool) -> bool:
    titles, likes = read_deskdrop(data) if is_feed else read_online_retail(data)
    last_seconds = max(like.seconds for like in likes)
    # Deskdrop ends on a Sunday, and hardly anybody reads it at weekends.
    cuts = [last_seconds - days * DAY_SECONDS for days in [6, 13]] if is_feed else [NEW_PRODUCTS_START]
    without, with_encoder = np.hstack([measure_period(binary, titles, likes, cut, is_feed) for cut in cuts])
    gains = with_encoder - without
    margin = 2 * gains.std() / np.sqrt(len(gains))
    print(f"NDCG@{LIST_LENGTH}: {without.mean():.4f} without, {with_encoder.mean():.4f} with the encoder")
    print(f"difference: {gains.mean():+.4f} ± {margin:.4f} on {len(gains)} lists")
    return bool(gains.mean() > (-margin if is_feed else margin))


def compare_runtimes(binary: Path, data: Path) -> bool:
    # Docent decodes character references such as &amp; before it tokenizes a text.
    titles = [*map(html.unescape, read_deskdrop(data)[0].values()), *REFERENCE_TEXTS]
    expected, onnx_seconds = encode_with_onnx(titles)
    vectors, seconds = encode_with_docent(binary, titles)
    stored = np.round(vectors / np.abs(vectors).max(axis=1, keepdims=True) * 127)
    cosine = (vectors * expected).sum(axis=1).min()
    stored_cosine = ((stored * expected).sum(axis=1) / np.linalg.norm(stored, axis=1)).min()
    print(f"lowest cosine of {len(titles)} titles: {cosine:.6f}, and {stored_cosine:.6f} as stored")
    print(f"titles per CPU-second: {len(titles) / seconds:.0f}; ONNX Runtime: {len(titles) / onnx_seconds:.0f}")
    return bool(stored_cosine >= 0.999 and seconds <= 2 * onnx_seconds)


def list_durations_ms(cluster: LocalCluster, users: list[str]) -> list[float]:
    durations = []
    for user in users:
        start = time.perf_counter()
        cluster.call("POST", "/v1/recommend", {"user_id": user, "n": LIST_LENGTH, "deadline_ms": 30_000})
        durations.append(1_000 * (time.perf_counter() - start))
        time.sleep(0.02)
    return durations


def alternate_encoding(cluster: LocalCluster, users: list[str]) -> bool:
    """Takes turns without and with the encoder, so that other load on the machine affects both alike."""
    random.shuffle(users)
    idle_ms = []
    encoding_ms = []
    for start in range(0, 1_200, 400):
        cluster.run_cli("encoder", "remove")
        time.sleep(10)
        idle_ms += list_durations_ms(cluster, users[start : start + 200])
        cluster.run_cli("encoder", "set", MODEL)
        time.sleep(10)
        encoding_ms += list_durations_ms(cluster, users[start + 200 : start + 400])
        print(f"{cluster.call('GET', '/v1/encoder')['waiting_items']} items were left", flush=True)
    idle_median_ms = statistics.median(idle_ms)
    encoding_median_ms = statistics.median(encoding_ms)
    print(f"median list: {idle_median_ms:.2f} ms, and {encoding_median_ms:.2f} ms while encoding")
    return encoding_median_ms <= 2 * idle_median_ms


def measure_load(binary: Path, data: Path) -> bool:
    """Fills Deskdrop's catalog up with random titles. No user is asked twice, so that no list comes from a cache."""
    titles, likes = read_deskdrop(data)
    random.seed(1)
    words = " ".join(titles.values()).split()
    titles |= {f"filler-{number}": " ".join(random.sample(words, 8)) for number in range(LOAD_ITEMS - len(titles))}
    with start_cluster(binary=binary) as cluster:
        import_rows(cluster, "items", [("item_id", "title"), *titles.items()])
        import_likes(cluster, likes, int(time.time()) - max(like.seconds for like in likes))
        cluster.run_cli("train", "--wait")
        return alternate_encoding(cluster, sorted({like.user for like in likes}))


def write_reference() -> None:
    vectors, _ = encode_with_onnx(REFERENCE_TEXTS)
    with (Path(__file__).parent.parent / "node/encoder/tests/reference.tsv").open("w") as file:
        for text, vector in zip(REFERENCE_TEXTS, vectors, strict=True):
            print(text, " ".join(str(round(1_000 * value)) for value in vector), sep="\t", file=file)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("question", choices=["runtime", "new-products", "feed", "load", "reference"])
    parser.add_argument("data", type=Path, nargs="?")
    arguments = parser.parse_args()
    if arguments.question == "reference":
        write_reference()
    elif arguments.data is None:
        parser.error("name the folder of the data sets")
    elif arguments.question == "runtime":
        sys.exit(not compare_runtimes(arguments.binary, arguments.data))
    elif arguments.question == "load":
        sys.exit(not measure_load(arguments.binary, arguments.data))
    else:
        sys.exit(not compare_lists(arguments.binary, arguments.data, arguments.question == "feed"))


if __name__ == "__main__":
    main()
