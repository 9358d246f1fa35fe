"""Runs the members of a small cluster with TLS and API keys, one process each, so that a test can stop any of them."""

import itertools
import json
import os
import ssl
import subprocess
import time
import urllib.request

TIMEOUT_SECONDS = 300
# The test has a network namespace of its own, so every port is free.
FREE_PORTS = itertools.count(7400)


class Member:
    """A coordinator or a node. `address` is where it serves its metrics."""

    def __init__(self, command, log_path, address):
        self.command = command
        self.log_path = log_path
        self.address = address
        self.process = None

    def start(self):
        with open(self.log_path, "a") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()


class Cluster:
    """A cluster whose files are in `directory`, and whose members log to `log_directory`."""

    def __init__(self, binary, directory, log_directory):
        self.binary = binary
        self.name = directory.name
        self.directory = directory
        self.log_directory = log_directory
        self.coordinators = []
        self.nodes = []
        self.id = None

        self.secret_file = directory / "secret"
        self.data_key_file = directory / "data.key"
        self.ca_file = directory / "docent-ca.pem"
        self.admin_key_file = directory / "admin.key"
        self.metrics_key_file = directory / "docent-metrics.key"
        self.run("secret", "create", self.secret_file)
        self.run("data-key", "create", self.data_key_file)
        self.ca_file.write_text(self.run("secret", "ca", self.secret_file))
        self.admin_key_file.write_text(self.run("keys", "bootstrap", "--secret-file", self.secret_file))

    @property
    def members(self):
        return self.coordinators + self.nodes

    def start(self, size, coordinator_settings=None, node_settings=None):
        """Starts `size` coordinators and as many nodes, and waits until they are ready."""
        addresses = [new_address() for _ in range(size)]
        for number, address in enumerate(addresses, start=1):
            settings = {
                "id": number,
                "listen": address,
                "coordinators": addresses,
                "secret_file": self.secret_file,
                "expect_nodes": size,
                "replication": size,
                "user_shards": 2,
                "item_shards": 1,
                **(coordinator_settings or {}),
            }
            self.coordinators.append(self.start_member("coordinator", number, address, settings))

        for number in range(1, size + 1):
            token_file = self.directory / f"token-{number}"
            token_file.write_text(self.run("token", "create", "--secret-file", self.secret_file))
            address = new_address()
            settings = {
                "internal_listen": new_address(),
                "query_listen": address,
                "coordinators": addresses,
                "token_file": token_file,
                "data_key_file": self.data_key_file,
                "journal.segment_bytes_max": 4 << 20,
                "gateway.tls": True,
                "gateway.require_keys": True,
                **(node_settings or {}),
            }
            self.nodes.append(self.start_member("node", number, address, settings))

        status = self.call("status", "--wait", f"--wait-timeout={TIMEOUT_SECONDS}", "--output=json")
        self.id = json.loads(status)["cluster_id"]
        self.metrics_key_file.write_text(self.call("keys", "create", "--role=metrics"))

    def start_member(self, role, number, address, settings):
        name = f"{role}-{number}"
        settings = {**settings, "data_dir": self.directory / name}
        # JSON and TOML write strings, numbers, booleans and lists in the same way.
        lines = [f"{key} = {json.dumps(value, default=str)}\n" for key, value in settings.items()]
        settings_file = self.directory / f"{name}.toml"
        settings_file.write_text("".join(lines))
        log_path = self.log_directory / f"{self.name}-{name}.log"
        member = Member([self.binary, role, "--config", settings_file], log_path, address)
        member.start()
        return member

    def stop(self):
        for member in self.members:
            member.kill()

    def run(self, *arguments):
        """Runs a command of the CLI without the user's profiles, and returns its output."""
        environment = {"PATH": os.environ["PATH"], "XDG_CONFIG_HOME": str(self.directory)}
        result = subprocess.run([self.binary, *arguments], env=environment, capture_output=True, text=True)
        if result.returncode != 0:
            raise RuntimeError(f"docent {arguments[0]} exited with {result.returncode}: {result.stderr.strip()}")
        return result.stdout

    def call(self, *arguments):
        """Runs a command of the CLI against this cluster, and returns its output."""
        node = f"--node=https://{self.nodes[0].address}"
        return self.run(*arguments, node, "--ca-file", self.ca_file, "--key-file", self.admin_key_file)

    def post(self, node, path, body):
        """Sends `body` as JSON to a node, and returns the decoded response."""
        headers = {"Authorization": f"Bearer {self.admin_key_file.read_text().strip()}"}
        request = urllib.request.Request(f"https://{node.address}{path}", json.dumps(body).encode(), headers)
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca_file))
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)
        with opener.open(request, timeout=TIMEOUT_SECONDS) as response:
            return json.load(response)


def new_address():
    return f"127.0.0.1:{next(FREE_PORTS)}"


def wait_until(goal, is_reached, timeout_seconds=TIMEOUT_SECONDS):
    """Polls `is_reached` until it returns true. `goal` completes the message "timed out waiting until"."""
    deadline = time.monotonic() + timeout_seconds
    while not is_reached():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {goal}")
        time.sleep(2)
