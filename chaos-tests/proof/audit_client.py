#!/usr/bin/env python3
"""A client that puts a Docent cluster under load and records everything it observes, for checker.py to verify.

    DOCENT_CA_FILE=ca.pem DOCENT_KEY=KEY audit_client.py DIR DOCENT node-1=HOST:PORT ...

The script shares no code with Docent. It sends events, queries, opt-outs and a take-down to every node over HTTPS, and
uses the DOCENT binary only to export the stored events and the model's vectors. It writes these files to DIR:

    operations.jsonl   every write that was sent or acknowledged, and the time at which a node was killed
    responses.jsonl    every recommendation response
    events-2.jsonl     the events that the cluster has stored at the end
    users-V.jsonl      the user vectors of model version V, and likewise items-V.jsonl

The parent process controls the cluster. A printed line that starts with "!" is a command to it, such as training a
model or killing a node. The reply arrives as one line on standard input.
"""
import http.client
import json
import os
import random
import signal
import ssl
import subprocess
import sys
import threading
import time

IS_SHORT_RUN = bool(os.environ.get("SHORT"))
USER_COUNT = 80 if IS_SHORT_RUN else 300
ITEM_COUNT = 200 if IS_SHORT_RUN else 500
LIKES_PER_USER = 12 if IS_SHORT_RUN else 20
# The second model trains for so many epochs that the job is still running when the node is killed.
SECOND_MODEL_EPOCHS = 300 if IS_SHORT_RUN else 1000
# The load runs without faults for this long before the kill, and again after the recovery.
UNDISTURBED_S = 1 if IS_SHORT_RUN else 8

PAGE_SIZE = 20
WRITER_COUNT = 8
READER_COUNT = 6
BATCH_SIZE = 10
PAUSE_S = 0.05
# A node closes a connection after 90 idle seconds, and a request on that one would count as a failure of the node.
MAX_IDLE_S = 30
TASTE_GROUPS = 5

# Quiet users send no events under load. Their vectors therefore stay equal to the exported ones.
QUIET_USERS = [f"quiet-{number}" for number in range(USER_COUNT // 4)]
BUSY_USERS = [f"busy-{number}" for number in range(USER_COUNT - len(QUIET_USERS))]


def items_for(user):
    """Returns the items of the user's taste group, which are a fifth of all items."""
    group = int(user.split("-")[1]) % TASTE_GROUPS
    return [f"item-{number}" for number in range(ITEM_COUNT) if number % TASTE_GROUPS == group]


def event_json(event):
    event_id, user, item = event
    event_type = "view" if event_id.startswith("view-") else "like"
    return {"event_id": event_id, "user_id": user, "item_id": item, "type": event_type}


def control_cluster(command):
    """Has the parent process run a command on the cluster, and returns its reply."""
    print(f"!{command}", flush=True)
    reply = sys.stdin.readline().strip()
    if not reply:
        sys.exit(f"the cluster command `{command}` failed")
    return reply


def start_threads(target, count):
    threads = [threading.Thread(target=target, args=(number,), daemon=True) for number in range(count)]
    for thread in threads:
        thread.start()
    return threads


class AuditClient:
    def __init__(self, directory, docent, addresses):
        self.directory = directory
        self.docent = docent
        self.addresses = addresses
        self.tls = ssl.create_default_context(cafile=os.environ["DOCENT_CA_FILE"])
        self.headers = {"content-type": "application/json", "authorization": f"Bearer {os.environ['DOCENT_KEY']}"}
        self.killed_nodes = set()
        self.operations_file = open(f"{directory}/operations.jsonl", "w")
        self.responses_file = open(f"{directory}/responses.jsonl", "w")
        self.files_lock = threading.Lock()
        self.connections = threading.local()
        self.last_used_at = threading.local()
        self.start_time = time.monotonic()
        self.should_stop_writers = False
        self.should_stop_readers = False

    def close(self):
        self.operations_file.close()
        self.responses_file.close()

    def now(self):
        return round(time.monotonic() - self.start_time, 6)

    def log(self, text):
        print(f"{self.now():6.1f} s  {text}", flush=True)

    def record(self, **operation):
        """Appends to operations.jsonl. An acknowledgement is synced to disk before the caller continues."""
        with self.files_lock:
            self.operations_file.write(json.dumps({**operation, "at": self.now()}) + "\n")
            self.operations_file.flush()
            if "sent" not in operation:
                os.fsync(self.operations_file.fileno())

    def running_nodes(self):
        return [node for node in self.addresses if node not in self.killed_nodes]

    def pick_node(self, number):
        nodes = self.running_nodes()
        return nodes[number % len(nodes)]

    def request(self, node, method, path, body=None):
        """Sends one request on this thread's connection. Returns the status, or 0 without a response, and the body."""
        connections = vars(self.connections)
        if node not in connections:
            connections[node] = http.client.HTTPSConnection(self.addresses[node], timeout=20, context=self.tls)
        connection = connections[node]
        last_used_at = vars(self.last_used_at)
        if self.now() - last_used_at.get(node, 0) > MAX_IDLE_S:
            connection.close()  # The request opens it again.
        last_used_at[node] = self.now()
        try:
            connection.request(method, path, body and json.dumps(body), self.headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read())
        except (OSError, http.client.HTTPException, ValueError) as error:
            connection.close()
            return 0, repr(error)

    def retry_until_ok(self, node, method, path, body=None):
        deadline = time.monotonic() + 60
        while True:
            status, response = self.request(node, method, path, body)
            if status == 200:
                return
            if time.monotonic() >= deadline:
                sys.exit(f"{method} {path} was not acknowledged in 60 s: {status} {response}")
            time.sleep(PAUSE_S)

    def send_events(self, events, node_number):
        """Sends (id, user, item) events, and resends them to the next node with the same ids until all are stored."""
        self.record(sent=events)
        while events and not self.should_stop_writers:
            body = {"events": [event_json(event) for event in events]}
            status, response = self.request(self.pick_node(node_number), "POST", "/v1/events", body)
            results = response["results"] if status == 200 else []
            acked_ids = []
            shard_by_user = {}
            for (event_id, user, _), result in zip(events, results):
                if result["outcome"] in ("accepted", "duplicate"):
                    acked_ids.append(event_id)
                if result.get("log_position"):
                    shard_by_user[user] = result["log_position"].split("@")[0]
            if acked_ids:
                self.record(acked=acked_ids, shards=shard_by_user)

            events = [event for event in events if event[0] not in acked_ids]
            node_number += 1
            if events:
                time.sleep(PAUSE_S)

    def recommend(self, node, user, is_final=False):
        """Requests recommendations, appends the result to responses.jsonl and returns it."""
        sent_at = self.now()
        status, response = self.request(node, "POST", "/v1/recommend", {"user_id": user, "n": PAGE_SIZE})
        record = {
            "node": node,
            "user": user,
            "sent_at": sent_at,
            "received_at": self.now(),
            "final": is_final,
            "node_killed": node in self.killed_nodes,
        }
        if status == 200:
            record["version"] = response["model"]["version"]
            record["degraded"] = response["coverage"]["degraded"]
            record["items"] = [[item["id"], item["score"], item["source"]] for item in response["items"]]
        else:
            record["failed"] = f"{status} {response}"
        with self.files_lock:
            self.responses_file.write(json.dumps(record) + "\n")
        return record

    def recommend_on_every_node(self, users, is_final=False):
        for user in users:
            for node in self.running_nodes():
                self.recommend(node, user, is_final)

    def run_writer(self, thread_number):
        """Sends batches of likes, and deletes one event of every tenth batch."""
        rng = random.Random(thread_number)
        batch_number = 0
        while not self.should_stop_writers:
            batch_number += 1
            user = rng.choice(BUSY_USERS)
            id_prefix = f"{thread_number}-{batch_number}"
            events = [(f"{id_prefix}-{index}", user, rng.choice(items_for(user))) for index in range(BATCH_SIZE)]
            self.send_events(events, thread_number + batch_number)
            if batch_number % 10 == 0 and not self.should_stop_writers:
                self.delete_event(f"{id_prefix}-0", user, thread_number + batch_number)
            time.sleep(PAUSE_S)

    def run_reader(self, thread_number):
        rng = random.Random(thread_number)
        while not self.should_stop_readers:
            node = rng.choice(self.running_nodes())
            users = QUIET_USERS if rng.random() < 0.5 else BUSY_USERS
            self.recommend(node, rng.choice(users))
            time.sleep(PAUSE_S)

    def delete_event(self, event_id, user, node_number):
        """Retries until a node confirms the deletion. Status 404 means that an earlier attempt has succeeded."""
        while True:
            status, _ = self.request(self.pick_node(node_number), "DELETE", f"/v1/users/{user}/events/{event_id}")
            if status in (200, 404):
                break
            node_number += 1
            time.sleep(PAUSE_S)
        self.record(deleted=event_id)

    def hide_viewed_items(self, node):
        """Changes the schema so that a view hides its item. This also applies to earlier views."""
        _, schema = self.request(node, "GET", "/v1/schema")
        types = schema["types"]
        types["view"]["hides"] = "always"
        self.retry_until_ok(node, "PUT", "/v1/schema", {"types": types})
        self.record(schema="views hide")

    def opt_out(self, user, node):
        """Opts a user out through one node, and immediately queries every node twice."""
        self.recommend(node, user)
        consent = {"collect": True, "recommend": False, "train": True}
        self.retry_until_ok(node, "PUT", f"/v1/users/{user}/consent", consent)
        self.record(opted_out=user)
        self.recommend_on_every_node([user, user])

    def take_down(self, item, node):
        """Takes an item down through one node, and immediately queries every node."""
        self.retry_until_ok(node, "POST", f"/v1/items/{item}:take-down")
        self.record(taken_down=item)
        self.recommend_on_every_node(QUIET_USERS)

    def export(self, version, *kinds):
        addresses = ",".join(self.addresses[node] for node in self.running_nodes())
        for kind in kinds:
            arguments = ["events"] if kind == "events" else ["vectors", "--keyspace", kind]
            path = f"{self.directory}/{kind}-{version}.jsonl"
            command = [self.docent, "export", *arguments, "--node", addresses, "--out", path]
            subprocess.run(command, check=True, stderr=subprocess.DEVNULL)

    def train_first_model(self):
        self.log(f"sending {USER_COUNT * LIKES_PER_USER} likes of {USER_COUNT} users and training a first model")
        for number, user in enumerate(QUIET_USERS + BUSY_USERS):
            *liked_items, viewed_item = random.Random(user).sample(items_for(user), LIKES_PER_USER + 1)
            likes = [(f"history-{user}-{item}", user, item) for item in liked_items]
            self.send_events(likes + [(f"view-{user}", user, viewed_item)], number)
        control_cluster("train 3")
        self.export(1, "users", "items")
        self.recommend_on_every_node(QUIET_USERS)

    def kill_and_replace_during_training(self, victim):
        """Returns the name of the new node."""
        self.log("a second model is being trained: " + control_cluster(f"begin training {SECOND_MODEL_EPOCHS}"))
        self.killed_nodes.add(victim)
        control_cluster(f"kill {victim}")
        self.record(killed=victim)
        self.log(f"{victim} was killed with `kill -9` during the training, and its disk was wiped")
        self.opt_out("quiet-2", self.running_nodes()[0])

        new_node, address = control_cluster(f"replace {victim}").split("=")
        # Other threads iterate over the dictionary, so it is replaced and not modified.
        self.addresses = {**self.addresses, new_node: address}
        self.log(f"{victim} was removed, and {new_node} has joined with an empty disk")
        return new_node

    def run(self):
        self.train_first_model()

        self.log(f"{WRITER_COUNT} writers and {READER_COUNT} readers are sending requests to every node")
        writers = start_threads(self.run_writer, WRITER_COUNT)
        readers = start_threads(self.run_reader, READER_COUNT)
        victim = control_cluster("choose a victim")
        time.sleep(UNDISTURBED_S)
        self.opt_out("quiet-1", self.running_nodes()[0])

        new_node = self.kill_and_replace_during_training(victim)
        self.hide_viewed_items(new_node)
        self.log("the schema now hides viewed items; " + control_cluster("finish training"))
        for number, node in enumerate(self.running_nodes()):
            self.opt_out(f"quiet-{3 + number}", node)
            self.opt_out(f"busy-{number}", node)
        self.log("users opted out through one node each, and every node was queried")
        time.sleep(UNDISTURBED_S)

        self.should_stop_writers = True
        for thread in writers:
            thread.join()
        top_item, _, _ = self.recommend(new_node, QUIET_USERS[0])["items"][0]
        self.take_down(top_item, self.running_nodes()[0])
        self.recommend_on_every_node(QUIET_USERS + BUSY_USERS, is_final=True)
        self.export(2, "events", "users", "items")
        self.record(exported=2)

        self.should_stop_readers = True
        for thread in readers:
            thread.join()
        self.log("an item was taken down, every node was queried, and the events and vectors were exported")


if __name__ == "__main__":
    # The parent blocks Ctrl-C so that it can shut the cluster down after this script has exited.
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
    client = AuditClient(sys.argv[1], sys.argv[2], dict(node.split("=") for node in sys.argv[3:]))
    client.run()
    client.close()
