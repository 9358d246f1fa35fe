"""Runs a cluster of one coordinator and one node for the tests of the OpenAPI document, and calls its HTTP API."""

import contextlib
import dataclasses
import http.client
import json
import pathlib
import random
import ssl
import subprocess
import tempfile
import time
import urllib.parse

# Another process may hold one of the ports that were drawn, so a start is tried with several sets of ports.
MAX_START_ATTEMPTS = 5
TIMEOUT_SECONDS = 300
# The node closes idle connections, so the client opens a new one after this time.
MAX_IDLE_SECONDS = 5


@dataclasses.dataclass
class Reply:
    status: int
    body: object


class NodeClient:
    """Calls a node over one connection. Only a secure cluster has a key and a CA."""

    def __init__(self, url, key=None, ca_file=None):
        self.url = url
        self.key = key
        self.ca_file = ca_file
        self.last_use = time.monotonic()
        address = urllib.parse.urlsplit(url).netloc
        if key:
            context = ssl.create_default_context(cafile=ca_file)
            self.connection = http.client.HTTPSConnection(address, timeout=TIMEOUT_SECONDS, context=context)
        else:
            self.connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)

    def send(self, method, path, body=None, headers=None):
        """Sends `body` as JSON, unless it is None, and returns the reply whatever its status."""
        if time.monotonic() - self.last_use > MAX_IDLE_SECONDS:
            self.connection.close()
        headers = dict(headers or {})
        if self.key:
            headers["Authorization"] = f"Bearer {self.key}"
        self.connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = self.connection.getresponse()
        content = response.read()
        self.last_use = time.monotonic()
        is_json = response.getheader("Content-Type") == "application/json"
        return Reply(response.status, json.loads(content) if is_json else content.decode())

    def call(self, method, path, body=None):
        """Returns the body of the reply, and raises an error unless the request succeeded."""
        reply = self.send(method, path, body)
        if reply.status != 200:
            raise RuntimeError(f"{method} {path} returned {reply.status}: {reply.body}")
        return reply.body


def wait_until(goal, is_reached):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not is_reached():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {goal}")
        time.sleep(0.2)


@contextlib.contextmanager
def running_cluster(binary, is_secure):
    """Yields a `NodeClient` for a new cluster. Raises an error at the end if a member has exited in the meantime."""
    with tempfile.TemporaryDirectory(prefix="docent-") as directory:
        process, description = start_cluster(binary, pathlib.Path(directory), is_secure)
        try:
            address = next(member["query"] for member in description["members"] if member.get("query"))
            if is_secure:
                key = pathlib.Path(description["key_file"]).read_text().strip()
                yield NodeClient(f"https://{address}", key, description["ca_file"])
            else:
                yield NodeClient(f"http://{address}")
        finally:
            process.terminate()
            process.communicate()
        if process.returncode != 0:
            raise RuntimeError(f"a member of the cluster has failed:\n{read_log(pathlib.Path(directory))}")


def start_cluster(binary, directory, is_secure):
    for attempt in range(MAX_START_ATTEMPTS):
        # Linux gives outgoing connections ports from 32768 upwards.
        base_port = random.SystemRandom().randrange(10_000, 32_000)
        command = [binary, "up", "--nodes=1", "--coordinators=1", f"--base-port={base_port}", "--output=json"]
        command += [f"--data-dir={directory / f'data-{attempt}'}", f"--wait-timeout={TIMEOUT_SECONDS}"]
        if is_secure:
            command.append("--secure")
        with open(directory / "up.log", "w") as log:
            process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True)
        description = read_json(process.stdout)
        if "members" in description:
            return process, description
        process.communicate()
        if "Address already in use" not in f"{description}{read_log(directory)}":
            break
    raise RuntimeError(f"the cluster did not start: {description}\n{read_log(directory)}")


def read_json(lines):
    """Reads lines until they are a JSON document. Returns an empty one if they end before that."""
    text = ""
    for line in lines:
        text += line
        with contextlib.suppress(json.JSONDecodeError):
            return json.loads(text)
    return {}


def read_log(directory):
    return (directory / "up.log").read_text()
