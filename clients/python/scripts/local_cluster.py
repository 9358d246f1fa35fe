"""Runs `docent up` in a temporary directory, for the tests, the benchmark and the generator of the types."""

import json
import os
import random
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

BINARY = Path(os.environ.get("DOCENT_BINARY") or Path(__file__).parents[3] / "target" / "debug" / "docent")

# Another process may hold one of the ports that were drawn, so a start is tried with several sets of ports.
MAX_START_ATTEMPTS = 5


@dataclass(frozen=True)
class LocalCluster:
    """A cluster of real processes on loopback, with one coordinator. `ca_file` and `key` are set if it is secure."""

    nodes: list[str]
    member_pids: list[int]
    ca_file: str | None
    key: str | None

    def environment(self) -> dict[str, str]:
        """Returns this process's environment, changed so that a client or the `docent` command calls this cluster."""
        variables = {name: value for name, value in os.environ.items() if not name.startswith("DOCENT_")}
        variables["DOCENT_NODES"] = ",".join(self.nodes)
        if self.ca_file and self.key:
            variables |= {"DOCENT_CA_FILE": self.ca_file, "DOCENT_KEY": self.key}
        return variables

    def run_cli(self, *arguments: str) -> str:
        """Runs the `docent` command, and returns its output."""
        result = subprocess.run([BINARY, *arguments], env=self.environment(), capture_output=True, text=True)
        if result.returncode != 0:
            raise RuntimeError(f"docent {arguments} failed:\n{result.stdout}{result.stderr}")
        return result.stdout


@contextmanager
def start_cluster(node_count: int = 1, is_secure: bool = False) -> Iterator[LocalCluster]:
    """Starts a cluster and waits until it is ready. At the end, stops it and deletes its data."""
    for _ in range(MAX_START_ATTEMPTS):
        with tempfile.TemporaryDirectory(prefix="docent-") as directory:
            # Linux gives outgoing connections ports from 32768 upwards.
            flags = [f"--base-port={random.randrange(10_000, 32_000)}", f"--data-dir={directory}/data"]
            flags += [f"--nodes={node_count}", "--coordinators=1", "--wait-timeout=300", "--output=json"]
            flags += ["--secure"] if is_secure else []
            log_path = Path(directory, "up.log")
            with log_path.open("w") as log:
                process = subprocess.Popen([BINARY, "up", *flags], stdout=subprocess.PIPE, stderr=log, text=True)
            with process:
                try:
                    assert process.stdout is not None
                    description = read_json_document(process.stdout)
                    if "members" in description:
                        yield to_cluster(description)
                        return
                finally:
                    process.terminate()
            failure = f"{description}\n{log_path.read_text()}"
            if "Address already in use" not in failure:
                break
    raise RuntimeError(f"docent up failed: {failure}")


def read_json_document(output: IO[str]) -> dict[str, Any]:
    """Reads what `docent up` prints when the cluster is ready or has failed to start."""
    text = ""
    for line in output:
        text += line
        try:
            return dict(json.loads(text))
        except ValueError:
            continue
    return {}


def to_cluster(description: dict[str, Any]) -> LocalCluster:
    members = description["members"]
    key_file = description.get("key_file")
    return LocalCluster(
        nodes=[member["query"] for member in members if member["query"]],
        member_pids=[member["pid"] for member in members],
        ca_file=description.get("ca_file"),
        key=Path(key_file).read_text().strip() if key_file else None,
    )
