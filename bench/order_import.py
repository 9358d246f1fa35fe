"""Compares the CPU time that two builds need to import online-retail as orders, in the command and in one node.

    bench/run order-import --against OLD

The builds take turns on new clusters. The exit status is 1 if the ratio of their medians exceeds 1.3.
"""

import argparse
import os
import resource
import statistics
import sys
import tempfile
from pathlib import Path

from local_cluster import LocalCluster, wait_until

ROUNDS = 3
MAX_RATIO = 1.3


def used_cpu_seconds(cluster: LocalCluster) -> float:
    """Returns the CPU time of the cluster's members, and of the commands that have ended."""
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return cluster.cpu_seconds() + commands.ru_utime + commands.ru_stime


def measure_import(binary: Path, orders: Path) -> float:
    with tempfile.TemporaryDirectory(prefix="docent-order-import-") as directory:
        cluster = LocalCluster(binary, Path(directory), 1)
        with cluster.running():
            before = used_cpu_seconds(cluster)
            cluster.run_cli("import", str(orders))
            wait_until("the node is idle", cluster.is_idle)
            return used_cpu_seconds(cluster) - before


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--against", type=Path, metavar="OLD", required=True)
    parser.add_argument("--data", type=Path, default=os.environ.get("DOCENT_DATASETS"), help="default: DOCENT_DATASETS")
    arguments = parser.parse_args()
    if arguments.data is None:
        parser.error("name the folder of the data sets with --data or DOCENT_DATASETS")
    orders = (arguments.data / "online-retail/transactions.csv.gz").resolve()

    new_seconds = []
    old_seconds = []
    for _ in range(ROUNDS):
        new_seconds.append(measure_import(arguments.binary, orders))
        old_seconds.append(measure_import(arguments.against, orders))
        print(f"this build {new_seconds[-1]:.1f} CPU-s, the old build {old_seconds[-1]:.1f}", flush=True)
    ratio = statistics.median(new_seconds) / statistics.median(old_seconds)
    print(f"ratio of the medians: {ratio:.2f}, which may be at most {MAX_RATIO}")
    return 0 if ratio <= MAX_RATIO else 1


if __name__ == "__main__":
    sys.exit(main())
