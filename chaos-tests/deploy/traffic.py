"""A client that sends events and queries without pause, and checks afterwards that no acknowledged event is lost."""

import collections
import http.client
import itertools
import json
import random
import ssl
import threading
import time
import urllib.parse

from support import wait_until

USER_COUNT = 40
ITEM_COUNT = 200
EVENTS_PER_BATCH = 10
PAUSE_SECONDS = 0.1
CALL_TIMEOUT_SECONDS = 30


class ApiClient:
    """Calls over HTTPS, on a new connection each time. It reads the CA file anew, so that a test can replace it."""

    def __init__(self, host, port, ca_file, key, server_name=None, origin=None):
        self.host = host
        self.port = port
        self.ca_file = ca_file
        self.key = key.strip()
        self.server_name = server_name or host
        self.extra_headers = {"Origin": origin} if origin else {}

    def request(self, method, path, body=None):
        """Returns the response's body. Raises `OSError` unless the status is 200."""
        connection = http.client.HTTPConnection(self.host, self.port, timeout=CALL_TIMEOUT_SECONDS)
        try:
            connection.connect()
            context = ssl.create_default_context(cafile=self.ca_file)
            connection.sock = context.wrap_socket(connection.sock, server_hostname=self.server_name)
            content = None if body is None else json.dumps(body)
            connection.request(method, path, content, {"Authorization": f"Bearer {self.key}", **self.extra_headers})
            response = connection.getresponse()
            text = response.read().decode()
        except http.client.HTTPException as error:
            raise OSError(f"{method} {path}: {error!r}") from error
        finally:
            connection.close()
        if response.status != 200:
            raise OSError(f"{method} {path} returned {response.status}: {text}")
        return text

    def call(self, method, path, body=None):
        return json.loads(self.request(method, path, body))


class Traffic:
    """Runs on a thread until `stop`. No call is retried, so `failures` lists every call that a client saw fail."""

    def __init__(self, client):
        self.client = client
        self.acknowledged_ids_by_user = collections.defaultdict(set)
        self.acknowledged_count = 0
        self.call_count = 0
        self.failures = []
        self.random = random.Random(1)
        self.event_numbers = itertools.count()
        self.is_stopped = False
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        while not self.is_stopped:
            for send in [self.send_events, self.send_query]:
                self.call_count += 1
                try:
                    send()
                except OSError as error:
                    self.failures.append(f"{time.strftime('%H:%M:%S', time.gmtime())} {error}")
            time.sleep(PAUSE_SECONDS)

    def send_events(self):
        events = [self.next_event() for _ in range(EVENTS_PER_BATCH)]
        results = self.client.call("POST", "/v1/events", {"events": events})["results"]
        refusals = []
        for event, result in zip(events, results, strict=True):
            if result["outcome"] == "accepted":
                self.acknowledged_ids_by_user[event["user_id"]].add(event["event_id"])
                self.acknowledged_count += 1
            else:
                refusals.append(result)
        if refusals:
            raise OSError(f"an event was not accepted: {refusals[0]}")

    def next_event(self):
        user = self.random.randrange(USER_COUNT)
        # Each user likes a tenth of the items, which gives a model something to learn.
        item = self.random.randrange(user % 10, ITEM_COUNT, 10)
        event_id = f"event-{next(self.event_numbers)}"
        return {"event_id": event_id, "user_id": f"user-{user}", "item_id": f"item-{item}", "type": "like"}

    def send_query(self):
        self.client.call("GET", f"/v1/users/user-{self.random.randrange(USER_COUNT)}/recommendations?n=5")

    def wait_for_more_events(self, count=100):
        goal = self.acknowledged_count + count
        wait_until(f"{count} more events are acknowledged", lambda: self.acknowledged_count >= goal)

    def stop(self):
        self.is_stopped = True
        self.thread.join()

    def lost_event_ids(self):
        """Returns the acknowledged events that the cluster does not list. The traffic must be stopped."""
        lost = set()
        for user, acknowledged_ids in self.acknowledged_ids_by_user.items():
            lost |= acknowledged_ids - self.stored_event_ids(user)
        return lost

    def stored_event_ids(self, user):
        stored = set()
        query = {"n": 100}
        while True:
            page = self.client.call("GET", f"/v1/users/{user}/events?{urllib.parse.urlencode(query)}")
            stored.update(event["event_id"] for event in page["events"])
            if "next" not in page:
                return stored
            query["after"] = page["next"]

    def summary(self):
        return f"{self.call_count} calls, {len(self.failures)} failed; {self.acknowledged_count} events acknowledged"


def healthy_cluster(client, node_count):
    """Waits until `node_count` nodes hold three replicas of every shard without a problem, and returns the status."""
    statuses = []

    def is_healthy():
        status = client.call("GET", "/v1/cluster")
        statuses.append(status)
        members = status["nodes"] + status["coordinators"]
        has_all_members = len(status["nodes"]) == node_count and all(member["is_alive"] for member in members)
        has_all_replicas = all(len(shard["nodes"]) == 3 and "move" not in shard for shard in status["shards"])
        used_nodes = {node for shard in status["shards"] for node in shard["nodes"]}
        return has_all_members and has_all_replicas and len(used_nodes) == node_count and not status["problems"]

    try:
        wait_until(f"the cluster is healthy with {node_count} nodes", is_healthy)
    except TimeoutError as error:
        error.add_note(f"the last status: {statuses[-1:]}")
        raise
    return statuses[-1]


def node_ids_by_name(status):
    """Maps the first label of each node's host name, which is its pod or its Compose service, to the node's id."""
    return {node["internal_addr"].split(":")[0].split(".")[0]: node["id"] for node in status["nodes"]}
