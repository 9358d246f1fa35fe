"""Counts the lists that stay complete and personal while every sync of three nodes is slow and writes go on.

It needs a C compiler, for the library with which the chaos tests delay syncs.

    bench/run slow-disks --sync-ms 5000
"""

import argparse
import collections
import contextlib
import itertools
import os
import random
import struct
import subprocess
import tempfile
import threading
import time
from pathlib import Path

from local_cluster import LocalCluster

NODES = range(3)
USER_COUNT = 100
ITEM_COUNT = 60
SHIM_SOURCE = Path(__file__).parent.parent / "chaos-tests/shim/shim.c"


def set_sync_delay(controls: Path, milliseconds: int) -> None:
    """Writes the library's `struct controls` in place, because the members have mapped the file."""
    with controls.open("r+b") as file:
        file.write(struct.pack("7q", 0, 0, 0, 1_000 * milliseconds, 0, 0, 0))


def random_like() -> dict[str, str]:
    user, item = random.randrange(USER_COUNT), random.randrange(ITEM_COUNT)
    return {"user_id": f"u{user}", "item_id": f"i{item}", "type": "like"}


def keep_writing(cluster: LocalCluster, node: int, writes_items: bool, stopped: threading.Event) -> None:
    while not stopped.wait(random.random()):
        like = random_like()
        with contextlib.suppress(OSError, RuntimeError):
            if writes_items:
                cluster.call("PUT", f"/v1/items/{like['item_id']}", {"title": str(time.time())}, node)
            else:
                cluster.call("POST", "/v1/events", {"events": [like]}, node)


def describe_list(cluster: LocalCluster, node: int) -> str:
    try:
        response = cluster.call("POST", "/v1/recommend", {"user_id": random_like()["user_id"]}, node)
    except (OSError, RuntimeError):
        return "failed"
    if response["coverage"]["degraded"] or response["backfilled"] == len(response["items"]):
        return f"degraded or not personal: {response['coverage']['degraded']}"
    return "complete and personal"


def measure(cluster: LocalCluster, seconds: float) -> collections.Counter[str]:
    stopped = threading.Event()
    for node, writes_items in itertools.product(NODES, (False, False, True)):
        threading.Thread(target=keep_writing, args=(cluster, node, writes_items, stopped), daemon=True).start()
    threading.Timer(seconds, stopped.set).start()
    outcomes: collections.Counter[str] = collections.Counter()
    while not stopped.wait(0.1):
        outcomes.update(describe_list(cluster, node) for node in NODES)
    return outcomes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--sync-ms", type=int, default=5_000)
    parser.add_argument("--seconds", type=float, default=60)
    arguments = parser.parse_args()

    with tempfile.TemporaryDirectory() as name:
        library, controls = Path(name, "shim.so"), Path(name, "controls")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, SHIM_SOURCE], check=True)
        controls.touch()
        set_sync_delay(controls, 0)
        os.environ.update(LD_PRELOAD=str(library), DOCENT_SHIM=str(controls))
        cluster = LocalCluster(arguments.binary, Path(name), len(NODES))
        with cluster.running():
            cluster.call("POST", "/v1/events", {"events": [random_like() for _ in range(15 * USER_COUNT)]})
            cluster.run_cli("train", "--algorithm=graph", "--holdout=0", "--wait")
            set_sync_delay(controls, arguments.sync_ms)
            outcomes = measure(cluster, arguments.seconds)
            print("the nodes are ready" if cluster.is_ready() else "some node is not ready")
            cluster.kill()
    for outcome, count in outcomes.most_common():
        print(f"{count:6} {count / outcomes.total():7.1%}  {outcome}")


if __name__ == "__main__":
    main()
