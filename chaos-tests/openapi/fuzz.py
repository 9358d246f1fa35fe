"""Runs Schemathesis with all its checks against a secure cluster that has data and a trained model.

It fails on any server error, and on any disagreement with the OpenAPI document that allowances.py does not list. It
also fails if the run has shown too little: every operation must have succeeded, and the cluster must still serve.
"""

import argparse
import collections
import json
import os
import pathlib
import subprocess
import sys
import tempfile

import shop
from local_cluster import start_cluster
from node_client import NodeClient

# About half of all requests are meant to be invalid.
MIN_SUCCESS_SHARE = 0.2
MAX_NOT_FOUND_SHARE = 0.2


def run_schemathesis(client, seconds, further_arguments):
    """Returns the exit code of Schemathesis and the report of hooks.py."""
    with tempfile.TemporaryDirectory(prefix="docent-") as directory:
        report_path = pathlib.Path(directory) / "report.json"
        search_path = [pathlib.Path(entry).resolve() for entry in sys.path]
        environment = {
            **os.environ,
            "PYTHONPATH": os.pathsep.join(map(str, search_path)),
            "SCHEMATHESIS_HOOKS": "hooks",
            "DOCENT_FUZZ_NODE": json.dumps([client.url, client.key, client.ca_file]),
            "DOCENT_FUZZ_REPORT": str(report_path),
        }
        command = [sys.executable, "-B", "-m", "schemathesis.cli", "run", f"{client.url}/v1/openapi.json"]
        command += ["--checks=all", f"--max-time={seconds}", "--continue-on-failure", "--no-shrink"]
        command += [f"--header=Authorization: Bearer {client.key}", f"--tls-verify={client.ca_file}"]
        # How fast the machine generates requests says nothing about the server.
        command += ["--suppress-health-check=too_slow", "--request-timeout=60"]
        exit_code = subprocess.run(command + further_arguments, env=environment, cwd=directory).returncode
        return exit_code, json.loads(report_path.read_text())


def find_gaps(statuses, operation_ids):
    """Returns the reasons why a run proves too little. `statuses` counts the responses by operation and status."""
    gaps = []
    for operation_id in operation_ids:
        counts = statuses.get(operation_id, {})
        if not any(status.startswith("2") for status in counts):
            gaps.append(f"{operation_id} never succeeded; its statuses were {counts}")
    totals = count_statuses(statuses)
    if totals["200"] < MIN_SUCCESS_SHARE * totals.total():
        gaps.append(f"fewer than {MIN_SUCCESS_SHARE:.0%} of the requests succeeded")
    if totals["404"] > MAX_NOT_FOUND_SHARE * totals.total():
        gaps.append(f"more than {MAX_NOT_FOUND_SHARE:.0%} of the requests found nothing")
    return gaps


def count_statuses(statuses):
    return sum(map(collections.Counter, statuses.values()), collections.Counter())


def find_damage(client):
    """Returns the reasons why the cluster no longer serves as it did at the start."""
    damage = []
    cluster = client.call("GET", "/v1/cluster")
    if not cluster["is_ready"] or any(node["state"] != "active" for node in cluster["nodes"]):
        damage.append(f"the cluster is not ready: {cluster['nodes']} {cluster['problems']}")
    basket = client.call("POST", "/v1/recommend", {"item_ids": shop.ITEMS[:4], "deadline_ms": 20_000})
    if not any(item["source"] == "model" for item in basket["items"]):
        damage.append(f"no model serves recommendations: {basket}")
    return damage


def main():
    parser = argparse.ArgumentParser(description=__doc__, epilog="Further arguments go to `schemathesis run`.")
    parser.add_argument("binary", help="the path of docent")
    parser.add_argument("--seconds", type=int, default=600, help="how long Schemathesis runs")
    arguments, further_arguments = parser.parse_known_args()

    with start_cluster(is_secure=True, binary=pathlib.Path(arguments.binary)) as cluster:
        client = NodeClient(cluster.url(), cluster.key, cluster.ca_file)
        shop.create(client)
        paths = client.call("GET", "/v1/openapi.json")["paths"]
        operation_ids = [operation["operationId"] for methods in paths.values() for operation in methods.values()]
        exit_code, report = run_schemathesis(client, arguments.seconds, further_arguments)
        # Schemathesis leaves out the operation from which it has loaded the document.
        operation_ids.remove("get_openapi")
        problems = find_gaps(report["statuses"], operation_ids) + find_damage(client)

    totals = count_statuses(report["statuses"])
    print(
        f"{totals.total()} requests to {len(report['statuses'])} operations, by status: {dict(sorted(totals.items()))}"
    )
    for reason, count in sorted(report["allowed_failures"].items()):
        print(f"allowed {count} times: {reason}")
    for problem in problems:
        print(f"error: {problem}")
    if exit_code != 0 or problems:
        sys.exit(1)


if __name__ == "__main__":
    main()
