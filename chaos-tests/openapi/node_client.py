"""Calls the HTTP API of a node for the tests of the OpenAPI document."""

import dataclasses
import http.client
import json
import ssl
import time
import urllib.parse

from local_cluster import TIMEOUT_SECONDS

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
