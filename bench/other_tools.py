"""Measures Docent's costs on gowalla beside the tools that a team would otherwise combine.

PostgreSQL copies the events into a table with a primary key, which also refuses duplicates and finds a user's events.
implicit's ALS trains and lists in this process, on one thread. Docent's CPU time is that of its command, one node and
the coordinator, until they are idle. The tools take turns in each round, and each ratio is Docent's figure over theirs.

    bench/run other-tools DATA
"""

import argparse
import contextlib
import os
import random
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from http.client import HTTPConnection
from pathlib import Path

import numpy as np
from databases import children_cpu_seconds
from implicit.cpu.als import AlternatingLeastSquares
from local_cluster import LocalCluster, start_cluster, wait_until
from local_databases import DatabaseServer, PostgresServer, start_database
from peer_splits import DataSplit, TestCase
from scipy.sparse import csr_matrix

LIST_LENGTH = 20
SINGLE_LIST_COUNT = 2_000
SECONDS_PER_YEAR = 365 * 86_400
EVENT_TYPE_WEIGHTS = {"view": 7, "cart": 2, "purchase": 1}

# The items of each user.
Histories = dict[int, list[int]]
# The figures of one tool in one round, by their labels.
Figures = dict[str, float]

IMPORT_TIME = "import, CPU-µs for each event"
DISK_SPACE = "disk at rest, bytes for each event"
TRAINING_TIME = "training, CPU-s"
ALL_LISTS_TIME = "lists for everybody, CPU-s"
SINGLE_LIST_TIME = "one list, CPU-ms"
QUALITY = f"NDCG@{LIST_LENGTH}, where more is better"


class LoadingPostgresServer(PostgresServer):
    """A server whose buffers hold the whole table and its index."""

    def server_command(self) -> list[str]:
        return [*super().server_command(), "--shared_buffers=1GB"]


def read_histories(path: Path) -> Histories:
    lines = (list(map(int, line.split())) for line in path.read_text().splitlines())
    return {user: items for user, *items in lines if items}


def write_dated_events(train: Histories, path: Path) -> int:
    """Gives each pair an invented type and a time in the last year, and writes them by time. Returns their number."""
    generator = random.Random(1)
    pairs = [(user, item) for user, items in train.items() for item in items]
    generator.shuffle(pairs)
    types = generator.choices(list(EVENT_TYPE_WEIGHTS), list(EVENT_TYPE_WEIGHTS.values()), k=len(pairs))
    start = time.time() - SECONDS_PER_YEAR
    times = sorted(start + generator.randrange(SECONDS_PER_YEAR) for _ in pairs)
    with path.open("w") as file:
        file.write("user_id,item_id,type,timestamp\n")
        for (user, item), event_type, seconds in zip(pairs, types, times, strict=True):
            timestamp = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))
            file.write(f"customer-{user},product-{item},{event_type},{timestamp}\n")
    return len(pairs)


def process_tree_cpu_seconds(pid: int) -> float:
    """Returns the CPU time of a process and its children, including those that have exited."""
    ticks = 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            # After the name come the state and the parent. Fields 12 to 15 are its own and its reaped children's times.
            fields = (process / "stat").read_text().rpartition(")")[2].split()
            if str(pid) in (process.name, fields[1]):
                ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def import_into_postgres(server: DatabaseServer, file: Path, event_count: int) -> Figures:
    assert server.process
    server.sql("""CREATE TABLE events (user_id text, item_id text, type text, timestamp timestamptz,
        PRIMARY KEY (user_id, timestamp, item_id, type))""")
    time.sleep(1)  # The backend of the last statement exits meanwhile.
    before = process_tree_cpu_seconds(server.process.pid)
    server.sql(f"COPY events FROM '{file}' (FORMAT csv, HEADER); CHECKPOINT")
    time.sleep(1)
    seconds = process_tree_cpu_seconds(server.process.pid) - before
    [[stored_count, size]] = server.sql("SELECT count(*), pg_total_relation_size('events') FROM events")
    assert int(stored_count) == event_count
    return {IMPORT_TIME: 1e6 * seconds / event_count, DISK_SPACE: int(size) / event_count}


def command_cpu_seconds(cluster: LocalCluster, *arguments: str, rest_seconds: float = 0) -> float:
    """Returns the CPU time of a command and of the cluster's work for it, of which some may follow during a rest."""
    before = children_cpu_seconds() + cluster.cpu_seconds()
    cluster.run_cli(*arguments)
    time.sleep(rest_seconds)
    wait_until("the cluster is idle", cluster.is_idle)
    return children_cpu_seconds() + cluster.cpu_seconds() - before


def node_disk_bytes(cluster: LocalCluster) -> int:
    return sum(512 * path.stat().st_blocks for path in (cluster.directory / "node-1").rglob("*"))


def import_into_docent(cluster: LocalCluster, file: Path, event_count: int, rest_seconds: float) -> Figures:
    empty_bytes = node_disk_bytes(cluster)
    seconds = command_cpu_seconds(cluster, "import", "csv", str(file), rest_seconds=rest_seconds)
    size = node_disk_bytes(cluster) - empty_bytes
    # A second rest gives the cost of the cluster's heartbeats during the first.
    before = cluster.cpu_seconds()
    time.sleep(rest_seconds / 10)
    seconds -= 10 * (cluster.cpu_seconds() - before)
    return {IMPORT_TIME: 1e6 * seconds / event_count, DISK_SPACE: size / event_count}


def mean_ndcg(test: Histories, lists: Histories) -> float:
    split = DataSplit([], [TestCase({}, items) for items in test.values()], LIST_LENGTH)
    return statistics.mean(split.score("NDCG", [lists.get(user, []) for user in test]))


def recommend_with_implicit(train: Histories, test: Histories, sampled_users: list[int]) -> Figures:
    users, items = zip(*((user, item) for user, items in train.items() for item in items), strict=True)
    matrix = csr_matrix((np.ones(len(users), np.float32), (users, items)))
    model = AlternatingLeastSquares(factors=64, regularization=0.05, alpha=20, num_threads=1, random_state=1)
    start = time.process_time()
    model.fit(matrix, show_progress=False)
    trained = time.process_time()
    best_items, _ = model.recommend(np.arange(matrix.shape[0]), matrix, N=LIST_LENGTH)
    listed = time.process_time()
    for user in sampled_users:
        model.recommend(user, matrix[user], N=LIST_LENGTH)
    return {
        TRAINING_TIME: trained - start,
        ALL_LISTS_TIME: listed - trained,
        SINGLE_LIST_TIME: 1e3 * (time.process_time() - listed) / len(sampled_users),
        QUALITY: mean_ndcg(test, dict(enumerate(best_items.tolist()))),
    }


def single_list_cpu_seconds(cluster: LocalCluster, users: list[int]) -> float:
    connection = HTTPConnection(cluster.nodes[0])
    before = cluster.cpu_seconds()
    for user in users:
        connection.request("GET", f"/v1/users/{user}/recommendations?n={LIST_LENGTH}&deadline_ms=30000")
        response = connection.getresponse()
        body = response.read()
        assert response.status == 200, body
    connection.close()
    return (cluster.cpu_seconds() - before) / len(users)


def recommend_with_docent(
    cluster: LocalCluster, train: Histories, test: Histories, sampled_users: list[int]
) -> Figures:
    rows = (f"{user},{item}\n" for user, items in train.items() for item in items)
    cluster.write_file("pairs.csv", "user_id,item_id\n" + "".join(rows))
    command_cpu_seconds(cluster, "import", "csv", "pairs.csv")
    training_seconds = command_cpu_seconds(cluster, "train", "--wait")
    # The single lists come before the export, which could leave their users in a cache.
    single_seconds = single_list_cpu_seconds(cluster, sampled_users)
    export_seconds = command_cpu_seconds(cluster, "export", "recommendations", f"-n{LIST_LENGTH}", "--out=lists.txt")
    return {
        TRAINING_TIME: training_seconds,
        ALL_LISTS_TIME: export_seconds,
        SINGLE_LIST_TIME: 1e3 * single_seconds,
        QUALITY: mean_ndcg(test, read_histories(cluster.directory / "lists.txt")),
    }


def compare(tool: str, round_count: int, run_round: Callable[[], tuple[Figures, Figures]]) -> None:
    """Prints the medians of Docent's figures and of the other tool's, which `run_round` returns in that order."""
    pairs_by_label = defaultdict(list)
    for _ in range(round_count):
        ours, theirs = run_round()
        for label, value in ours.items():
            pairs_by_label[label].append((value, theirs[label]))
    for label, pairs in pairs_by_label.items():
        our_median, their_median = map(statistics.median, zip(*pairs, strict=True))
        ratios = [our_value / their_value for our_value, their_value in pairs]
        ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        print(f"{label}: Docent {our_median:.3g}, {tool} {their_median:.3g}, ratio {ratio}", flush=True)


def compare_imports(arguments: argparse.Namespace, train: Histories) -> None:
    # PostgreSQL's account must be able to read the file.
    with tempfile.NamedTemporaryFile(prefix="docent-events-", suffix=".csv", dir="/tmp") as temporary:
        file = Path(temporary.name)
        file.chmod(0o644)
        event_count = write_dated_events(train, file)

        def run_round() -> tuple[Figures, Figures]:
            with start_database(LoadingPostgresServer) as server:
                theirs = import_into_postgres(server, file, event_count)
            with start_cluster(binary=arguments.binary) as cluster:
                return import_into_docent(cluster, file, event_count, arguments.rest_seconds), theirs

        compare("PostgreSQL", arguments.rounds, run_round)


def compare_recommendations(arguments: argparse.Namespace, train: Histories, test: Histories) -> None:
    sampled_users = random.Random(1).sample(list(train), min(SINGLE_LIST_COUNT, len(train)))

    def run_round() -> tuple[Figures, Figures]:
        theirs = recommend_with_implicit(train, test, sampled_users)
        with start_cluster(binary=arguments.binary) as cluster:
            return recommend_with_docent(cluster, train, test, sampled_users), theirs

    compare("implicit", arguments.rounds, run_round)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("data", type=Path, help="the folder of the data sets")
    parser.add_argument("--only", choices=["postgresql", "implicit"])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rest-seconds", type=float, default=120, help="the time in which a node compacts its log")
    arguments = parser.parse_args()
    train = read_histories(arguments.data / "gowalla/train.txt")
    if arguments.only != "implicit":
        compare_imports(arguments, train)
    if arguments.only != "postgresql":
        compare_recommendations(arguments, train, read_histories(arguments.data / "gowalla/test.txt"))


if __name__ == "__main__":
    main()
