"""Measures the queries of a quiet collection on three nodes, alone and while another one is flooded and trains.

The two cases take turns, so that a noisy machine affects both alike. No limits are configured. The flood comes from
`wrk`, which must be installed and needs little processor time. The quiet queries follow a fixed schedule, so that a
slow one does not hide the next. The run takes about two minutes.

    bench/run collection-fairness
"""

import argparse
import contextlib
import http.client
import json
import re
import signal
import statistics
import subprocess
import tempfile
import time
import uuid
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from small_shop import HYBRID_FLAGS, USER_COUNT, SmallCluster, generate_events, generate_items

NODE_COUNT = 3
QUIET_CLIENTS = 12
QUIET_QUERIES_PER_SECOND = 60
TRAIN_COMMAND = f"train --wait --force --algorithm hybrid {HYBRID_FLAGS}"

# The exclusion keeps a node from reusing an earlier search.
FLOOD_SCRIPT = """
wrk.headers["docent-collection"] = "flooded"
math.randomseed(os.time() + tonumber(wrk.port))
function request()
  if wrk.path == "/v1/recommend" then
    local query = '{"user_id":"u%d","exclude_ids":["x%d"]}'
    return wrk.format("POST", nil, nil, query:format(math.random(399), math.random(1e9)))
  end
  local events = {}
  for number = 1, 5 do
    events[number] = ('{"user_id":"f%d","item_id":"i%d","type":"like"}'):format(math.random(1e4), math.random(143))
  end
  return wrk.format("POST", nil, nil, '{"events":[' .. table.concat(events, ",") .. "]}")
end
"""


@dataclass
class QuietResults:
    latencies_ms: list[float] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def percentile(self, percent: int) -> float:
        return statistics.quantiles(self.latencies_ms, n=100, method="inclusive")[percent - 1]

    def __str__(self) -> str:
        percentiles = ", ".join(f"p{percent} {self.percentile(percent):.1f} ms" for percent in (50, 90, 99))
        return f"{len(self.latencies_ms)} queries, {percentiles}, {len(self.failures)} failed or degraded"


def create_shop(cluster: SmallCluster, name: str) -> None:
    cluster.call("POST", "/v1/collections", {"name": name})
    cluster.call("PUT", f"/v1/items?collection={name}", {"items": generate_items()})
    cluster.call("POST", f"/v1/events?collection={name}", {"events": generate_events()})
    cluster.run(f"{TRAIN_COMMAND} --collection {name}")


def send_quiet_queries(address: str, due_times: list[float], results: QuietResults) -> None:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=30)) as connection:
        connection.connect()
        for due in due_times:
            nonce = uuid.uuid4()
            body = json.dumps({"user_id": f"u{nonce.int % USER_COUNT}", "exclude_ids": [nonce.hex]}).encode()
            # The time that the previous query has overrun counts, but not this client's own late wake-up.
            overrun = max(0.0, time.monotonic() - due)
            time.sleep(max(0.0, due - time.monotonic()))
            started = time.monotonic()
            connection.request("POST", "/v1/recommend?collection=quiet", body)
            response = connection.getresponse()
            text = response.read()
            results.latencies_ms.append((time.monotonic() - started + overrun) * 1_000)
            if response.status != 200 or json.loads(text)["coverage"]["degraded"]:
                results.failures.append(text.decode())


def measure(addresses: list[str], seconds: int, results: QuietResults) -> None:
    start = time.monotonic() + 0.1
    due_times = [start + number / QUIET_QUERIES_PER_SECOND for number in range(seconds * QUIET_QUERIES_PER_SECOND)]
    with ThreadPoolExecutor(QUIET_CLIENTS) as pool:
        clients = [
            pool.submit(send_quiet_queries, addresses[client % NODE_COUNT], due_times[client::QUIET_CLIENTS], results)
            for client in range(QUIET_CLIENTS)
        ]
        for client in clients:
            client.result()


@contextlib.contextmanager
def flood(cluster: SmallCluster, addresses: list[str], connections: int, totals: Counter[str]) -> Iterator[None]:
    """Floods every node with queries and events, while a job trains that is too long to finish."""
    cluster.run("train --algorithm ials --dim 256 --epochs 200 --collection flooded")
    generators = []
    try:
        for address in addresses:
            for route in "recommend", "events":
                command = f"wrk -t1 -c{connections} -d1h --timeout 30s -s flood.lua http://{address}/v1/{route}"
                process = subprocess.Popen(command.split(), cwd=cluster.directory, stdout=subprocess.PIPE, text=True)
                generators.append((route, process))
        yield
    finally:
        for _, process in generators:
            process.send_signal(signal.SIGINT)
    for route, process in generators:
        report, _ = process.communicate()
        totals[f"{route} sent"] += sum(map(int, re.findall(r"(\d+) requests in", report)))
        totals[f"{route} refused"] += sum(map(int, re.findall(r"3xx responses: (\d+)", report)))
    for job in cluster.call("GET", "/v1/jobs?collection=flooded")["jobs"]:
        if job["state"] in ("queued", "running"):
            totals[f"rounds that ended with a {job['state']} job"] += 1
            cluster.call("POST", f"/v1/jobs/{job['id']}:cancel?collection=flooded")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=15, help="the length of each turn")
    parser.add_argument("--connections", type=int, default=64, help="for each node, of queries and of events")
    arguments = parser.parse_args()
    alone = QuietResults()
    onset = QuietResults()
    flooded = QuietResults()
    totals: Counter[str] = Counter()
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = SmallCluster(arguments.binary, directory, NODE_COUNT)
        stack.enter_context(cluster.running())
        addresses = cluster.nodes
        cluster.write_file("flood.lua", FLOOD_SCRIPT)
        create_shop(cluster, "quiet")
        create_shop(cluster, "flooded")
        for _ in range(arguments.rounds):
            # This warms the caches, and lets the previous flood drain.
            measure(addresses, 3, QuietResults())
            measure(addresses, arguments.seconds, alone)
            with flood(cluster, addresses, arguments.connections, totals):
                # In the first second, the generators start and connect, and the nodes notice the flood.
                measure(addresses, 1, onset)
                measure(addresses, arguments.seconds, flooded)
    print(f"alone:   {alone}\nonset:   {onset}\nflooded: {flooded}")
    whole = QuietResults(onset.latencies_ms + flooded.latencies_ms)
    for name, results in ("with", whole), ("without", flooded):
        print(f"ratio of the p99 {name} the onset: {results.percentile(99) / alone.percentile(99):.2f}")
    print("the flood: " + ", ".join(f"{name} {count}" for name, count in totals.items()))
    for failure in (alone.failures + onset.failures + flooded.failures)[:3]:
        print(failure)


if __name__ == "__main__":
    main()
