"""Checks how often `docent evaluate` names a winner by chance, and whether it finds a real loss.

The events are the newest 40,000 reviews of amazon-grocery. Each of 40 comparisons has the default settings under two
seeds, and a further one leaves a random half of the events out of one candidate's training. The exit status is 1 if
more than a tenth of the former name a winner, or if the latter is not found worse.
"""

import argparse
import json
import random
import sys
import time
from pathlib import Path
from typing import Any

from local_cluster import LocalCluster, start_cluster

EVENT_COUNT = 40_000
WEEK_SECONDS = 7 * 86_400
MAX_WINNER_SHARE = 0.1
# Both types mean the same, so that a weight of 0 removes half of the events and changes nothing else.
EVENT_TYPES = ["like", "other_like"]


def import_newest_events(cluster: LocalCluster, path: Path) -> None:
    rows = [line.split() for line in path.read_text().splitlines()[1:]]
    events = sorted((int(at), user, item) for user, item, at in rows)[-EVENT_COUNT:]
    shift_seconds = (int(time.time()) - events[-1][0]) // WEEK_SECONDS * WEEK_SECONDS
    rng = random.Random(1)
    lines = ["user_id,item_id,type,timestamp\n"]
    lines += [f"{user},{item},{rng.choice(EVENT_TYPES)},{at + shift_seconds}\n" for at, user, item in events]
    types = {name: {"meaning": "positive", "weight": 1} for name in EVENT_TYPES}
    cluster.call("PUT", "/v1/schema", {"types": types})
    cluster.run_cli("import", str(cluster.write_file("events.csv", "".join(lines))))


def compare(cluster: LocalCluster, first: str, second: str) -> dict[str, Any]:
    output = cluster.run_cli("evaluate", "--output=json", "--candidate", first, "--candidate", second)
    report: dict[str, Any] = json.loads(output)["job"]["comparison"]["report"]
    print(f"{first} against {second}: {report['summary']}", flush=True)
    return report


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("data", type=Path, help="the folder of the data sets")
    parser.add_argument("--pairs", type=int, default=40, help="the number of comparisons of two seeds")
    args = parser.parse_args()

    with start_cluster(binary=args.binary) as cluster:
        import_newest_events(cluster, args.data / "amazon-grocery/interactions.csv")
        halved = compare(cluster, "default", f"weights.{EVENT_TYPES[1]}=0")
        reports = [compare(cluster, f"seed={2 * pair}", f"seed={2 * pair + 1}") for pair in range(args.pairs)]
    winner_count = sum(report.get("winner") is not None for report in reports)
    print(f"{winner_count} of {args.pairs} comparisons of two seeds name a winner")
    return 0 if winner_count <= MAX_WINNER_SHARE * args.pairs and halved["verdicts"] == {"B": "worse"} else 1


if __name__ == "__main__":
    sys.exit(main())
