"""Runs a cluster of real processes on loopback, for all tests, benchmarks and tools that are written in Python.

This file is in chaos-tests/python. Each folder whose scripts use it has a symbolic link, and so needs no PYTHONPATH.
"""

import contextlib
import itertools
import json
import os
import random
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any

BINARY = Path(os.environ.get("DOCENT_BINARY") or Path(__file__).resolve().parents[2] / "target/debug/docent")
TIMEOUT_SECONDS = 300
# The data key of the test clusters in chaos-tests.
DATA_KEY = "42" * 32
# Linux gives outgoing connections ports from 32768 upwards.
PORTS = itertools.count(random.SystemRandom().randrange(10_000, 31_000))
# Another process may take a port before its member does, so a start is tried with several sets of ports.
MAX_START_ATTEMPTS = 5


def free_address() -> str:
    while True:
        port = next(PORTS)
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) != 0:
                return f"127.0.0.1:{port}"


def wait_until(goal: str, is_reached: Callable[[], object], timeout_seconds: float = TIMEOUT_SECONDS) -> None:
    """Polls `is_reached` until it returns true. `goal` completes the message "timed out waiting until"."""
    deadline = time.monotonic() + timeout_seconds
    while not is_reached():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {goal}")
        time.sleep(0.2)


@dataclass
class ServerProcess:
    """A server that answers HTTP at `address`. Without a `log_path`, it logs to this program's output."""

    command: list[str | Path]
    directory: Path
    log_path: Path | None
    address: str
    process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self.log_path.open("a") if self.log_path else contextlib.nullcontext() as log:
            self.process = subprocess.Popen(self.command, cwd=self.directory, stdout=log, stderr=log)

    def stop(self) -> None:
        if self.process:
            self.process.terminate()
            self.process.wait()
            self.process = None

    def kill(self) -> None:
        if self.process:
            self.process.kill()
        self.stop()

    def check_running(self) -> None:
        """Raises an error if the server has exited by itself."""
        if self.process and self.process.poll() is not None:
            log = self.log_path.read_text()[-4_000:] if self.log_path else ""
            raise ChildProcessError(f"{self.command} exited with status {self.process.returncode}\n{log}")

    def is_ready(self) -> bool:
        """Returns true if /readyz succeeds, which needs no TLS."""
        self.check_running()
        with contextlib.closing(HTTPConnection(self.address, timeout=TIMEOUT_SECONDS)) as connection:
            try:
                connection.request("GET", "/readyz")
                return connection.getresponse().status == 200
            except OSError:
                return False

    @property
    def pid(self) -> int:
        assert self.process, "the server is not running"
        return self.process.pid

    def cpu_seconds(self) -> float:
        # This is the id that clock_getcpuclockid(3) returns on Linux, which Python does not wrap.
        return time.clock_gettime((~self.pid << 3) | 2)

    def memory_bytes(self, field: str) -> int:
        """Returns a field of /proc/PID/status, such as VmRSS."""
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(status.split(f"{field}:")[1].split()[0]) * 1_024


class LocalCluster:
    """A cluster in `directory`. All paths in its settings are relative, so that its files do not name that directory.

    The counts, `settings` and `log_directory` may be changed before the first start. A secure cluster requires TLS and
    API keys, and has a `ca_file` and an administrator's `key`.
    """

    def __init__(self, binary: Path, directory: Path, node_count: int = 1, is_secure: bool = False) -> None:
        self.binary = binary.resolve()
        self.directory = directory
        self.log_directory: Path | None = directory
        self.coordinator_count = 1
        self.node_count = node_count
        self.settings: dict[str, dict[str, Any]] = {"coordinator": {}, "node": {}}
        self.coordinator_processes: list[ServerProcess] = []
        self.node_processes: list[ServerProcess] = []
        self.ca_file: str | None = None
        self.key: str | None = None

        directory.mkdir(exist_ok=True)
        if not (directory / "secret").exists():
            self.run_cli("secret", "create", "secret")
        self.write_file("data.key", DATA_KEY)
        if is_secure:
            self.settings["node"] |= {"gateway.tls": True, "gateway.require_keys": True}
            self.ca_file = str(self.write_file("ca.pem", self.run_cli("secret", "ca", "secret")))
            self.key = self.run_cli("keys", "bootstrap", "--secret-file=secret").strip()

    @property
    def members(self) -> list[ServerProcess]:
        return self.coordinator_processes + self.node_processes

    @property
    def nodes(self) -> list[str]:
        """The addresses at which the nodes serve clients."""
        return [node.address for node in self.node_processes]

    def url(self, node: int = 0) -> str:
        return f"{'https' if self.ca_file else 'http'}://{self.nodes[node]}"

    def write_file(self, name: str, text: str) -> Path:
        path = self.directory / name
        path.write_text(text)
        # Members refuse secrets that others can read.
        path.chmod(0o600)
        return path

    def _configure_members(self) -> None:
        coordinators = [free_address() for _ in range(self.coordinator_count)]
        for number, address in enumerate(coordinators, start=1):
            settings = {"id": number, "listen": address, "coordinators": coordinators, "secret_file": "secret"}
            settings |= {"expect_nodes": self.node_count, "replication": min(self.node_count, 3)}
            self.coordinator_processes.append(self._configure_member("coordinator", number, address, settings))
        for number in range(1, self.node_count + 1):
            token_file = self.write_file(f"token-{number}", self.run_cli("token", "create", "--secret-file=secret"))
            address = free_address()
            settings = {"query_listen": address, "internal_listen": free_address(), "coordinators": coordinators}
            settings |= {"token_file": token_file.name, "data_key_file": "data.key", "gateway.require_keys": False}
            self.node_processes.append(self._configure_member("node", number, address, settings))

    def _configure_member(self, role: str, number: int, address: str, settings: dict[str, Any]) -> ServerProcess:
        name = f"{role}-{number}"
        settings = {"data_dir": name} | settings | self.settings[role]
        # JSON and TOML write strings, numbers, booleans and lists in the same way.
        lines = [f"{key} = {json.dumps(value, default=str)}\n" for key, value in settings.items()]
        self.write_file(f"{name}.toml", "".join(lines))
        log_path = self.log_directory / f"{name}.log" if self.log_directory else None
        return ServerProcess([self.binary, role, "--config", f"{name}.toml"], self.directory, log_path, address)

    def start(self) -> None:
        """Starts all members, and waits until they are ready. A stopped cluster keeps its data and its addresses."""
        if not self.members:
            self._configure_members()
        for member in self.members:
            member.start()
        wait_until("the nodes are ready", self.is_ready)
        self.run_cli("status", "--wait", f"--wait-timeout={TIMEOUT_SECONDS}")

    def stop(self) -> None:
        for member in reversed(self.members):
            member.stop()

    def kill(self) -> None:
        for member in self.members:
            member.kill()

    def check_running(self) -> None:
        for member in self.members:
            member.check_running()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Runs the cluster during a block. Raises an error at the end if a member has exited by itself."""
        try:
            self.start()
            yield
            self.check_running()
        finally:
            self.stop()

    def is_ready(self) -> bool:
        self.check_running()
        try:
            for node in range(self.node_count):
                self._send("GET", "/readyz", None, node)
        except (OSError, RuntimeError):
            return False
        return True

    def cpu_seconds(self) -> float:
        """Returns the CPU time of the members that are running."""
        return sum(member.cpu_seconds() for member in self.members if member.process)

    def is_idle(self) -> bool:
        before = self.cpu_seconds()
        time.sleep(1)
        return self.cpu_seconds() - before < 0.1 * self.node_count

    def environment(self) -> dict[str, str]:
        """Returns this process's environment, changed so that a client or the `docent` command calls this cluster."""
        variables = {name: value for name, value in os.environ.items() if not name.startswith("DOCENT_")}
        # An empty configuration folder keeps the user's profiles, and thus their clusters, out of reach.
        variables["XDG_CONFIG_HOME"] = str(self.directory / "config")
        if self.nodes:
            variables["DOCENT_NODES"] = ",".join(self.nodes)
        if self.ca_file and self.key:
            variables |= {"DOCENT_CA_FILE": self.ca_file, "DOCENT_KEY": self.key}
        return variables

    def run_cli(self, *arguments: str) -> str:
        """Runs the `docent` command in the cluster's directory, and returns its output."""
        command = [str(self.binary), *arguments]
        result = subprocess.run(command, cwd=self.directory, env=self.environment(), capture_output=True, text=True)
        if result.returncode != 0:
            raise RuntimeError(f"docent {' '.join(arguments)} failed:\n{result.stdout}{result.stderr}")
        return result.stdout

    def call(self, method: str, path: str, body: object = None, node: int = 0) -> Any:
        """Sends `body` as JSON and returns the decoded response. Raises a `RuntimeError` if the node refuses it."""
        return json.loads(self._send(method, path, None if body is None else json.dumps(body).encode(), node))

    def _send(self, method: str, path: str, content: bytes | None, node: int) -> bytes:
        connection: HTTPConnection
        if self.ca_file:
            context = ssl.create_default_context(cafile=self.ca_file)
            connection = HTTPSConnection(self.nodes[node], timeout=TIMEOUT_SECONDS, context=context)
        else:
            connection = HTTPConnection(self.nodes[node], timeout=TIMEOUT_SECONDS)
        with contextlib.closing(connection):
            connection.request(method, path, content, {"Authorization": f"Bearer {self.key}"} if self.key else {})
            response = connection.getresponse()
            if response.status >= 300:
                raise RuntimeError(f"{method} {path}: {response.read().decode()}")
            return response.read()


@contextlib.contextmanager
def start_cluster(
    node_count: int = 1, is_secure: bool = False, binary: Path = BINARY, log_directory: Path | None = None
) -> Iterator[LocalCluster]:
    """Runs a new cluster with default settings during a block, and then deletes its data.

    The members' logs are deleted too, unless they go to a `log_directory`.
    """
    for attempt in range(1, MAX_START_ATTEMPTS + 1):
        with tempfile.TemporaryDirectory(prefix="docent-") as directory, contextlib.ExitStack() as stack:
            cluster = LocalCluster(binary, Path(directory), node_count, is_secure)
            cluster.log_directory = log_directory or cluster.directory
            try:
                stack.enter_context(cluster.running())
            except ChildProcessError as error:
                if "Address already in use" in str(error) and attempt < MAX_START_ATTEMPTS:
                    continue
                raise
            yield cluster
            return
