"""Measures an import from PostgreSQL beside that of the same CSV, and a poll of a catalog that has not changed.

Fails if the command and the cluster need more than 1.3 times the CPU time of the file, or if the poll writes an item.
PostgreSQL's own time is not counted, because it writes the file too.

    bench/run databases
"""

import argparse
import json
import os
import statistics
import sys
from dataclasses import dataclass
from pathlib import Path

from local_cluster import LocalCluster, start_cluster
from local_databases import PASSWORD, DatabaseServer, PostgresServer, start_database

MAX_CPU_RATIO = 1.3


@dataclass
class CommandCost:
    command_seconds: float
    total_seconds: float
    written_count: int


def children_cpu_seconds() -> float:
    times = os.times()
    return times.children_user + times.children_system


def measure(cluster: LocalCluster, label: str, arguments: list[str]) -> CommandCost:
    cluster.write_file("password", PASSWORD)
    command_before = children_cpu_seconds()
    cluster_before = cluster.cpu_seconds()
    summary = json.loads(cluster.run_cli(*arguments, "--output=json"))
    command = children_cpu_seconds() - command_before
    total = command + cluster.cpu_seconds() - cluster_before
    written = sum(source["accepted"] for source in summary["sources"])
    print(f"{label:16} {written:9,} written; CPU: {command:6.2f} s in the command, {total:6.2f} s in all", flush=True)
    return CommandCost(command, total, written)


def compare_imports(server: DatabaseServer, args: argparse.Namespace) -> float:
    """Returns the median ratio of the CPU times."""
    file = server.directory / "orders.csv"
    server.sql(f"""
        CREATE TABLE orders AS SELECT n AS line_id, n / 4 AS order_id, 1 + n / 4 % 50000 AS user_id,
            1 + n::int8 * 7919 % 20000 AS item_id, 1 + n % 3 AS quantity, 9.95 AS price,
            timestamp '2026-01-01' + n / 4 * interval '1 second' AS timestamp
        FROM generate_series(1, {args.rows}) n;
        COPY orders TO '{file}' (FORMAT csv, HEADER)""")
    query = ["import", "database", server.url, "--password-file=password", "--events-query=SELECT * FROM orders"]
    ratios = []
    for _ in range(args.rounds):
        with start_cluster(binary=args.binary) as cluster:
            csv = measure(cluster, "CSV", ["import", "csv", str(file)])
        with start_cluster(binary=args.binary) as cluster:
            database = measure(cluster, "PostgreSQL", query)
        assert csv.written_count == database.written_count
        ratios.append(database.total_seconds / csv.total_seconds)
        print(f"ratio: {database.command_seconds / csv.command_seconds:.2f} in the command, {ratios[-1]:.2f} in all")
    return statistics.median(ratios)


def count_idle_writes(server: DatabaseServer, args: argparse.Namespace) -> int:
    query = f"""SELECT n AS item_id, 'Product ' || n AS title, ARRAY['Group ' || n % 50] AS categories,
        n % 90 + 0.95 AS price, n % 7 > 0 AS in_stock FROM generate_series(1, {args.items}) n"""
    poll = ["connect", "database", server.url, "--password-file=password", "--once", f"--items-query={query}"]
    with start_cluster(binary=args.binary) as cluster:
        assert measure(cluster, "first poll", poll).written_count == args.items
        return measure(cluster, "unchanged poll", poll).written_count


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--items", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    with start_database(PostgresServer) as server:
        ratio = compare_imports(server, args)
        idle_writes = count_idle_writes(server, args)
    if ratio > MAX_CPU_RATIO or idle_writes > 0:
        sys.exit(f"missed: the median ratio is {ratio:.2f}, and the unchanged poll wrote {idle_writes} items")


if __name__ == "__main__":
    main()
