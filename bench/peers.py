"""Compares the lists that Docent serves after a plain training with those of tuned models from LensKit and implicit.

Each peer is tuned on a validation split of the events that Docent gets, and is then fitted to all of them. The best
peer is the one with the highest test score. The exit status is 1 if Docent is clearly below 0.97 of it, by the paired
95 % interval.

The peers' lists are cached until the data, the libraries or the peers' code change.
"""

import argparse
import hashlib
import json
import math
import os
import sys
import time
from dataclasses import asdict, dataclass
from importlib.metadata import version
from pathlib import Path
from statistics import mean, stdev
from typing import Any

from local_cluster import LocalCluster, start_cluster
from more_data import train_first_version
from peer_splits import DataSplit, read_quality_split, read_undated_split

MIN_RATIO = 0.97
ITEMS_PER_PUT = 1_000
QUERIES_PER_BATCH = 25


@dataclass
class EvaluationProtocol:
    metric: str = "NDCG"
    # The section of `make quality` that defines the split. Without one, the folder has ratings.csv and test.csv.
    section: str | None = None


PROTOCOLS = {
    "jester": EvaluationProtocol(),
    "jester-promoted": EvaluationProtocol(),
    "msweb": EvaluationProtocol(),
    "ml-latest-small": EvaluationProtocol("NDCG", "later-visit"),
    "amazon-grocery": EvaluationProtocol("NDCG", "next-days"),
    "ta-feng": EvaluationProtocol("Recall", "next-order"),
    "online-retail": EvaluationProtocol("HR", "complete-order"),
    "diginetica": EvaluationProtocol("HR", "next-click"),
}


@dataclass
class TunedPeer:
    name: str
    settings: dict[str, Any]
    lists: list[list[int]]


def tune_peers(validation: DataSplit, test: DataSplit, metric: str) -> list[TunedPeer]:
    # Importing the libraries takes many seconds, which a run from the cache saves.
    from peer_models import PeerInput, SettingSearch, applicable_peers

    validation_input = PeerInput(validation)
    test_input = PeerInput(test)
    tuned = []
    for peer in applicable_peers(validation_input):
        start = time.process_time()
        settings = SettingSearch(peer, validation_input, metric).run()
        lists = test_input.recommend(peer.fit(test_input, settings), settings)
        tuned.append(TunedPeer(peer.name, settings, lists))
        print(f"  tuned {peer.name} in {time.process_time() - start:.0f} CPU-s")
    return tuned


def cached_peers(cache: Path, validation: DataSplit, test: DataSplit, metric: str) -> list[TunedPeer]:
    sources = [Path(__file__).with_name(name).read_text() for name in ("peer_models.py", "peer_splits.py")]
    inputs = [vars(validation), vars(test), metric, sources, version("lenskit"), version("implicit")]
    digest = hashlib.sha256(json.dumps(inputs, sort_keys=True).encode()).hexdigest()
    path = cache / f"{digest[:16]}.json"
    if not path.exists():
        cache.mkdir(parents=True, exist_ok=True)
        partial_path = path.with_suffix(".part")
        partial_path.write_text(json.dumps([asdict(peer) for peer in tune_peers(validation, test, metric)]))
        partial_path.rename(path)
    return [TunedPeer(**fields) for fields in json.loads(path.read_text())]


def import_split(cluster: LocalCluster, split: DataSplit) -> None:
    """Imports the catalog and the events, shifted so that the requests are due now."""
    items = [metadata | {"item_id": item} for item, metadata in split.catalog.items()]
    for start in range(0, len(items), ITEMS_PER_PUT):
        cluster.call("PUT", "/v1/items", {"items": items[start : start + ITEMS_PER_PUT]})

    now_ms = int(time.time() * 1_000)
    names = ["user_id", "item_id", "timestamp", "type", "session_id", "rating"]
    lines = [",".join(name for name, value in zip(names, split.events[0]) if value is not None)]
    for event in split.events:
        shifted = event if event.time_ms is None else event._replace(time_ms=now_ms + event.time_ms)
        lines.append(",".join(str(value) for value in shifted if value is not None))
    cluster.run_cli("import", "csv", str(cluster.write_file("events.csv", "\n".join(lines))))


def served_lists(binary: Path, split: DataSplit) -> list[list[int]]:
    queries = [case.request | {"n": split.list_length, "deadline_ms": 25_000} for case in split.cases]
    lists = []
    with start_cluster(binary=binary) as cluster:
        import_split(cluster, split)
        train_first_version(cluster)
        for start in range(0, len(queries), QUERIES_PER_BATCH):
            batch = {"queries": queries[start : start + QUERIES_PER_BATCH]}
            for result in cluster.call("POST", "/v1/recommend:batch", batch)["results"]:
                if "answer" not in result or result["answer"]["coverage"]["degraded"]:
                    raise RuntimeError(f"a query failed or was degraded: {result}")
                lists.append([int(item["id"]) for item in result["answer"]["items"]])
        algorithm = cluster.call("GET", "/v1/models")["models"][0]["settings"]["algorithm"]
        print(f"  ran Docent's {algorithm} in {cluster.cpu_seconds():.0f} CPU-s")
    return lists


def paired_difference(ours: list[float], theirs: list[float]) -> tuple[float, float]:
    """Returns the mean difference and the half-width of its 95 % interval."""
    differences = [our - their for our, their in zip(ours, theirs, strict=True)]
    return mean(differences), 1.96 * stdev(differences) / math.sqrt(len(differences))


def read_split(arguments: argparse.Namespace, name: str, section: str | None, is_validation: bool) -> DataSplit:
    if section is None:
        return read_undated_split(arguments.data / name, is_validation)
    docent_bench = arguments.docent.absolute().with_name("docent-bench")
    return read_quality_split(docent_bench, arguments.data, section, is_validation)


def compare(arguments: argparse.Namespace, name: str) -> bool:
    """Prints the scores on one data set, and returns true if Docent meets the requirement."""
    protocol = PROTOCOLS.get(name, EvaluationProtocol())
    validation = read_split(arguments, name, protocol.section, is_validation=True)
    test = read_split(arguments, name, protocol.section, is_validation=False)
    print(f"{name}: {protocol.metric}@{test.list_length} of {len(test.cases)} users or requests")
    peer_scores = {}
    for peer in cached_peers(arguments.cache / name, validation, test, protocol.metric):
        peer_scores[peer.name] = test.score(protocol.metric, peer.lists)
        settings = ", ".join(f"{key}={value}" for key, value in peer.settings.items())
        print(f"  {peer.name:<22} {mean(peer_scores[peer.name]):.4f}   {settings}")
    best_name = max(peer_scores, key=lambda peer_name: mean(peer_scores[peer_name]))
    best = peer_scores[best_name]

    ours = test.score(protocol.metric, served_lists(arguments.binary or arguments.docent, test))
    difference, margin = paired_difference(ours, best)
    surplus, surplus_margin = paired_difference(ours, [MIN_RATIO * value for value in best])
    is_met = surplus + surplus_margin >= 0
    print(f"  {'Docent':<22} {mean(ours):.4f}   {difference:+.4f} ±{margin:.4f} against {best_name}")
    verdict = "ok" if is_met else "MISSED"
    print(f"  {mean(ours) / mean(best):.3f} of the best peer; the interval must reach {MIN_RATIO}: {verdict}")
    return is_met


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("docent", type=Path, help="the docent-bench beside this binary writes the splits")
    parser.add_argument("--binary", type=Path, help="measure this build of docent instead")
    parser.add_argument("--data", type=Path, default=os.environ.get("DOCENT_DATASETS"), help="default: DOCENT_DATASETS")
    sets_help = f"default: {' '.join(PROTOCOLS)}; any other folder needs the files of jester"
    parser.add_argument("--sets", nargs="+", default=list(PROTOCOLS), metavar="NAME", help=sets_help)
    parser.add_argument("--cache", type=Path, default="target/peer-lists", help="default: %(default)s")
    arguments = parser.parse_args()
    if arguments.data is None:
        parser.error("name the folder of the data sets with --data or DOCENT_DATASETS")
    missing = [name for name in arguments.sets if not (arguments.data / name).is_dir()]
    if missing:
        parser.error(f"{arguments.data} lacks {', '.join(missing)}; select the other data sets with --sets")

    sys.stdout.reconfigure(line_buffering=True)
    missed = [name for name in arguments.sets if not compare(arguments, name)]
    if missed:
        sys.exit(f"Docent is clearly below {MIN_RATIO} of the best peer on {', '.join(missed)}")


if __name__ == "__main__":
    main()
