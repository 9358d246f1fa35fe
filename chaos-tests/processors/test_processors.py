"""Compares Docent on this x86 machine with Docent on emulated processors: Arm, and x86 without AVX2.

`make test-arm` runs it. The Arm programs are those of the packages in target/packages. The tests on MovieLens take
ml-latest-small from the folder that DOCENT_DATASETS names, and use generated data if that variable is not set.
"""

import contextlib
import functools
import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
import unittest
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from local_cluster import BINARY, LocalCluster, ServerProcess, wait_until

PACKAGE_DIR = Path(__file__).resolve().parents[2] / "target/packages"
DATASETS = os.environ.get("DOCENT_DATASETS")
# This processor has only Armv8.0, so any newer instruction fails on it.
ARM_EMULATOR = ["qemu-aarch64", "-cpu", "cortex-a72"]
ALGORITHMS = ["hybrid", "blend", "ials", "graph", "softmax", "sequence", "transitions"]
# Emulated members are slow, and must not be taken for dead.
RAFT_SETTINGS = {
    "raft.heartbeat_interval_ms": 1_000,
    "raft.read_lease_ms": 1_000,
    "raft.election_timeout_min_ms": 4_000,
    "raft.election_timeout_max_ms": 8_000,
}
COORDINATOR_SETTINGS = {
    "placement_key": "17" * 16,
    "user_shards": 3,
    "item_shards": 3,
    "node_timeout_ms": 60_000,
    "stage_timeout_ms": 600_000,
}
NODE_SETTINGS = {"gateway.deadline_ms_default": 30_000, "gateway.write_deadline_ms": 30_000}

WORK_DIR = Path(unittest.enterModuleContext(tempfile.TemporaryDirectory(prefix="docent-")))
UNPACKED_DEB = WORK_DIR / "deb"
X86 = BINARY.resolve()
ARM = WORK_DIR / "docent-arm"
X86_WITHOUT_AVX2 = WORK_DIR / "docent-nehalem"


def output_of(*command: str | Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def find_package(pattern: str) -> Path:
    [package] = PACKAGE_DIR.glob(pattern)
    return package


def write_launcher(path: Path, emulator: list[str], program: Path) -> None:
    path.write_text(f'#!/bin/sh\nexec {shlex.join([*emulator, str(program)])} "$@"\n')
    path.chmod(0o755)


def setUpModule() -> None:
    output_of("dpkg-deb", "--extract", find_package("docent_*_arm64.deb"), UNPACKED_DEB)
    write_launcher(ARM, ARM_EMULATOR, UNPACKED_DEB / "usr/bin/docent")
    write_launcher(X86_WITHOUT_AVX2, ["qemu-x86_64", "-cpu", "Nehalem"], X86)
    output_of(X86, "generate", "--users=200", "--items=150", "--events=4000", "--out", WORK_DIR / "generated")
    if not DATASETS:
        print("DOCENT_DATASETS is not set, so generated data takes the place of ml-latest-small.", file=sys.stderr)


class MixedCluster(LocalCluster):
    """A cluster with one coordinator and one node for each of `programs`. The first is also the command line."""

    def __init__(self, *programs: Path) -> None:
        super().__init__(programs[0], Path(tempfile.mkdtemp(dir=WORK_DIR)), len(programs))
        self.programs = programs
        self.coordinator_count = len(programs)
        self.settings = {"coordinator": RAFT_SETTINGS | COORDINATOR_SETTINGS, "node": RAFT_SETTINGS | NODE_SETTINGS}

    def _configure_member(self, role: str, number: int, address: str, settings: dict[str, Any]) -> ServerProcess:
        member = super()._configure_member(role, number, address, settings)
        member.command[0] = self.programs[number - 1]
        return member

    def every_node_leads_users(self) -> bool:
        shards = self.call("GET", "/v1/cluster")["shards"]
        leaders = {shard.get("leader") for shard in shards if shard["id"].startswith("users/")}
        return len(leaders - {None}) == self.node_count

    def import_generated(self) -> None:
        self.run_cli("import", str(WORK_DIR / "generated"))

    def import_movielens(self) -> None:
        if DATASETS:
            self.run_cli("import", "movielens", str(Path(DATASETS, "ml-latest-small").resolve()))
        else:
            self.import_generated()

    def train(self, algorithm: str) -> list[str]:
        """Trains a model, makes it live, and returns the hashes of all its files."""
        command = [self.binary, "train", f"--algorithm={algorithm}", "--force", "--wait"]
        process = subprocess.Popen(command, env=self.environment(), stdout=subprocess.DEVNULL)
        try:
            # The command would keep waiting for a node that an illegal instruction has ended.
            while process.poll() is None:
                self.check_running()
                time.sleep(0.5)
        finally:
            process.kill()
        assert process.returncode == 0, f"training {algorithm} failed"
        model = max(self.call("GET", "/v1/models")["models"], key=lambda model: model["version"])
        return [part["hash"] for part in [model["global"], *model["parts"]]]

    def users(self) -> list[str]:
        """Returns the ids of five users who have events."""
        events = [json.loads(line) for line in self.run_cli("export", "events").splitlines()]
        return sorted({event["user_id"] for event in events})[:5]

    def recommend(self, user: str, node: int = 0, is_shown: bool = False) -> Any:
        options = ["--node", self.nodes[node], "--backfill=false", f"--shown={json.dumps(is_shown)}", "--output=json"]
        return json.loads(self.run_cli("recommend", user, *options))

    def recommended_items(self, users: list[str], node: int = 0) -> list[list[str]]:
        lists = [[item["id"] for item in self.recommend(user, node)["items"]] for user in users]
        assert any(lists), "the model recommends nothing"
        return lists

    def node_log(self) -> str:
        return (self.directory / "node-1.log").read_text()


@contextlib.contextmanager
def running_cluster(*programs: Path, node_settings: dict[str, Any] | None = None) -> Iterator[MixedCluster]:
    cluster = MixedCluster(*programs)
    cluster.settings["node"] |= node_settings or {}
    with cluster.running():
        yield cluster


@functools.cache
def movielens_hashes_on_x86() -> list[str]:
    with running_cluster(X86) as cluster:
        cluster.import_movielens()
        return cluster.train("hybrid")


class ArmPackageTest(unittest.TestCase):
    def test_the_debian_package_names_its_architecture_and_libraries(self) -> None:
        fields = output_of("dpkg-deb", "--field", find_package("docent_*_arm64.deb"), "Architecture", "Depends")
        for expected in ["Architecture: arm64", "libc6 (>=", "libssl3", "libstdc++6"]:
            self.assertIn(expected, fields)
        self.assertNotIn("cross", fields)

    def test_the_programs_of_both_packages_run(self) -> None:
        tarball = find_package("docent-*-linux-aarch64.tar.gz")
        output_of("tar", "--extract", "--file", tarball, "--directory", WORK_DIR)
        for prefix in [UNPACKED_DEB / "usr", WORK_DIR / tarball.name.removesuffix(".tar.gz")]:
            for program in ["docent", "docent-chaos"]:
                self.assertIn(f"Usage: {program}", output_of(*ARM_EMULATOR, prefix / "bin" / program, "--help"))

    def test_the_allocator_is_built_for_pages_of_64_kib(self) -> None:
        environment = os.environ | {"_RJEM_MALLOC_CONF": "stats_print:true"}
        result = subprocess.run([ARM, "--version"], env=environment, check=True, capture_output=True, text=True)
        self.assertIn("Page size: 65536", result.stderr)


class ProcessorTest(unittest.TestCase):
    def assert_same_results(self, expected: MixedCluster, actual: MixedCluster, algorithms: list[str]) -> None:
        expected.import_generated()
        actual.import_generated()
        users = expected.users()
        for algorithm in algorithms:
            with self.subTest(algorithm):
                self.assertEqual(actual.train(algorithm), expected.train(algorithm))
                self.assertEqual(actual.recommended_items(users), expected.recommended_items(users))

    def test_arm_trains_the_same_bytes_on_movielens(self) -> None:
        with running_cluster(ARM) as cluster:
            self.assertRegex(cluster.node_log(), r"kernel\W+neon")
            cluster.import_movielens()
            self.assertEqual(cluster.train("hybrid"), movielens_hashes_on_x86())

    def test_every_algorithm_gives_the_same_bytes_and_lists_on_arm(self) -> None:
        with running_cluster(X86) as x86, running_cluster(ARM) as arm:
            self.assert_same_results(x86, arm, ALGORITHMS)

    def test_x86_without_avx2_gives_the_same_bytes_and_searches_without_faiss(self) -> None:
        prefer_hnsw = {"index.hnsw_rows_min": 1}
        with running_cluster(X86) as x86, running_cluster(X86_WITHOUT_AVX2, node_settings=prefer_hnsw) as old_x86:
            self.assert_same_results(x86, old_x86, ["hybrid", "ials"])
            self.assertIn("needs a processor with AVX2", old_x86.node_log())

    def test_a_mixed_cluster_trains_serves_and_has_equal_replicas(self) -> None:
        with running_cluster(X86, ARM, X86) as cluster:
            cluster.import_movielens()
            wait_until("every node leads a user shard, and so takes part in training", cluster.every_node_leads_users)
            self.assertEqual(cluster.train("hybrid"), movielens_hashes_on_x86())
            history = cluster.call("GET", "/v1/jobs/1")["progress_history"]
            self.assertEqual(history[-1]["workers"], 3, "the Arm node must have taken part in training")

            users = cluster.users()
            self.assertEqual(cluster.recommended_items(users, node=1), cluster.recommended_items(users, node=0))
            # Each replica computes logarithms and exponentials when it applies a click on a list.
            for node in range(cluster.node_count):
                for user in users:
                    self.click_on_a_list(cluster, user, node)
            cluster.run_cli("verify", "--shard-timeout=300")

            # The first two nodes and coordinators now read the files that the other architecture wrote.
            cluster.stop()
            for members in [cluster.coordinator_processes, cluster.node_processes]:
                members[0].command[0] = ARM
                members[1].command[0] = X86
            cluster.start()
            cluster.run_cli("verify", "--shard-timeout=300")
            self.click_on_a_list(cluster, users[0], node=0)

    def click_on_a_list(self, cluster: MixedCluster, user: str, node: int) -> None:
        shown = cluster.recommend(user, node, is_shown=True)
        event = {"user_id": user, "item_id": shown["items"][2]["id"], "recommendation_id": shown["recommendation_id"]}
        events = [event | {"type": "click"}, event | {"type": "purchase", "value": 19.99}]
        results = cluster.call("POST", "/v1/events", {"events": events}, node)["results"]
        self.assertEqual([result["outcome"] for result in results], ["accepted", "accepted"], results)


if __name__ == "__main__":
    unittest.main()
