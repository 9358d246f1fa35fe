"""Checks that two binaries give the same top 20, with the same scores, for every algorithm.

Each binary trains on the same small shop with the same keys and seed. Use it after a change that must not affect any
list. It exits with status 1 if a list differs.

    python3 -B bench/compare_lists.py path/to/old/docent target/debug/docent
"""

import argparse
import sys
import tempfile
from pathlib import Path
from typing import Any

from small_shop import END_MS, HYBRID_FLAGS, USER_COUNT, SmallCluster, scored_items

JOBS = {
    "ials": "--algorithm ials --dim 8 --epochs 3",
    "graph": "--algorithm graph",
    "softmax": "--algorithm softmax --dim 8 --epochs 3",
    "sequence": "--algorithm sequence --dim 16 --epochs 3",
    "transitions": "--algorithm transitions",
    "blend": "--algorithm blend --dim 8 --epochs 3",
    "hybrid": f"--algorithm hybrid {HYBRID_FLAGS}",
    "incremental hybrid": f"--algorithm hybrid {HYBRID_FLAGS} --incremental",
}
PATHS = [f"/v1/users/u{user}/recommendations?n=20&at={END_MS}" for user in range(0, USER_COUNT, 5)]
PATHS += [f"/v1/items/i{item}/similar?n=20" for item in range(0, 100, 5)]


def collect_lists(binary: Path) -> dict[str, list[Any]]:
    """Returns the list for each of `PATHS`, by job."""
    lists = {}
    with tempfile.TemporaryDirectory() as directory:
        cluster = SmallCluster(binary, Path(directory))
        with cluster.running():
            cluster.load_shop()
        # A restarted node is ready only once its live counts include all events.
        with cluster.running():
            for name, flags in JOBS.items():
                cluster.train(flags)
                query = "&backfill=false&deadline_ms=30000"
                lists[name] = [scored_items(cluster.call("GET", path + query)) for path in PATHS]
                if not all(lists[name]):
                    raise RuntimeError(f"{binary} returned an empty list for {name}")
    return lists


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old_binary", type=Path)
    parser.add_argument("new_binary", type=Path)
    arguments = parser.parse_args()
    old_lists = collect_lists(arguments.old_binary)
    new_lists = collect_lists(arguments.new_binary)

    for name in JOBS:
        different = [(path, old, new) for path, old, new in zip(PATHS, old_lists[name], new_lists[name]) if old != new]
        print(f"{name}: {len(PATHS) - len(different)} of {len(PATHS)} lists are identical")
        if different:
            path, old, new = different[0]
            print(f"  {path}\n    old: {old}\n    new: {new}")
    return 0 if old_lists == new_lists else 1


if __name__ == "__main__":
    sys.exit(main())
