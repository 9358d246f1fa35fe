"""Sends 100 queries a second, without retries, through the client of clients/README.md.

The client is saved as example.py. Each command on standard input gets one line of JSON as its reply:

    send N           waits until N more queries have been sent, and returns the total
    settle           waits until all queries sent so far have finished, and returns the failures since the last `settle`
    health ADDRESS   returns the health status of one node
"""

import contextlib
import functools
import json
import sys
import threading
import time

import grpc
from docent.v1 import docent_pb2
from grpc_health.v1 import health_pb2, health_pb2_grpc

with contextlib.redirect_stdout(sys.stderr):
    from example import client

# Guards the three variables below, and is notified when one of them changes.
state_changed = threading.Condition()
sent_count = 0
in_flight = set()
failures = []


def on_finished(number, call):
    with state_changed:
        if call.code() != grpc.StatusCode.OK or not call.result().items:
            failures.append(
                {"number": number, "code": call.code().name, "details": call.details(), "in_flight": sorted(in_flight)}
            )
        in_flight.remove(number)
        state_changed.notify_all()


def send_queries():
    """Sends queries on a fixed schedule, whether or not earlier ones have finished."""
    global sent_count
    due = time.monotonic()
    while True:
        with state_changed:
            sent_count += 1
            in_flight.add(sent_count)
            state_changed.notify_all()
        # To exercise compression, the request must be compressible and some responses must be long.
        request = docent_pb2.RecommendRequest(
            user_id=f"u{sent_count % 100}",
            n=300 if sent_count % 50 == 0 else 10,
            exclude_ids=[f"sold-out-{i}" for i in range(20)],
        )
        client.Recommend.future(request, timeout=30).add_done_callback(functools.partial(on_finished, sent_count))
        due += 0.01
        time.sleep(max(0, due - time.monotonic()))


def execute(command, argument=None):
    if command == "health":
        with grpc.insecure_channel(argument) as channel:
            response = health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=30)
        return response.ServingStatus.Name(response.status)
    with state_changed:
        sent_before = sent_count
        if command == "send":
            state_changed.wait_for(lambda: sent_count >= sent_before + int(argument))
            return sent_count
        state_changed.wait_for(lambda: all(number > sent_before for number in in_flight))
        reported = failures.copy()
        failures.clear()
        return reported


threading.Thread(target=send_queries, daemon=True).start()
for line in sys.stdin:
    print(json.dumps(execute(*line.split())), flush=True)
