"""Imports one CSV file in several ways, each into a new cluster, and fails unless all store the command's events.

    DOCENT_BINARY=target/release/docent python3 compare_imports.py orders.csv.gz

The upload is the console's. It needs Node.js and `npm run build` in clients/typescript.
"""

import argparse
import json
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import pandas
from local_cluster import LocalCluster, start_cluster

from docent_client import Client

TYPESCRIPT_CLIENT = Path(__file__).resolve().parents[2] / "typescript" / "dist" / "node.js"
UPLOAD_SCRIPT = """
import { readFileSync } from "node:fs";
const [clientPath, node, path] = process.argv.slice(1);
const { DocentClient } = await import(clientPath);
const client = new DocentClient({ nodes: `http://${node}` });
for await (const _ of client.imports.upload(new File([readFileSync(path)], path)));
"""


def command(cluster: LocalCluster, path: str) -> None:
    cluster.run_cli("import", str(Path(path).resolve()))


def upload(cluster: LocalCluster, path: str) -> None:
    arguments = [str(TYPESCRIPT_CLIENT), cluster.nodes[0], path]
    subprocess.run(["node", "--input-type=module", "--eval", UPLOAD_SCRIPT, *arguments], check=True)


def python_file(cluster: LocalCluster, path: str) -> None:
    with Client(cluster.nodes) as docent:
        docent.import_file(path)


def python_frame(cluster: LocalCluster, path: str) -> None:
    with Client(cluster.nodes) as docent:
        docent.import_frame(pandas.read_csv(path))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file")
    path = parser.parse_args().file
    expected = None
    has_differences = False
    for run_import in (command, upload, python_file, python_frame):
        with start_cluster() as cluster:
            started_at = time.monotonic()
            run_import(cluster, path)
            seconds = time.monotonic() - started_at
            events = set(cluster.run_cli("export", "events").splitlines())
        if expected is None:
            expected = events
        differences = sorted(events ^ expected)
        has_differences |= bool(differences)
        counts = Counter(json.loads(event)["type"] for event in events)
        print(f"{run_import.__name__}: {dict(counts)} in {seconds:.1f} s, {len(differences)} differences", flush=True)
        for event in differences[:4]:
            print("  +" if event in events else "  -", event)
    sys.exit(has_differences)


if __name__ == "__main__":
    main()
