"""Sends 100 queries a second through the channel of docs/clients.md, saved as example.py, and repeats none.

Each line on stdin gets a line of JSON. "send N" waits until N more queries have been sent. "settle" waits until all sent so far
have ended, and reports the failures since the last report. "health ADDRESS" asks one node for its health.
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

changed = threading.Condition()
sent, in_flight, failures = 0, set(), []


def ended(number, call):
    with changed:
        if call.code() != grpc.StatusCode.OK or not call.result().items:
            failures.append({"number": number, "code": call.code().name, "details": call.details(), "in_flight": sorted(in_flight)})
        in_flight.remove(number)
        changed.notify_all()


def send():
    global sent
    due = time.monotonic()
    while True:
        with changed:
            sent += 1
            in_flight.add(sent)
            changed.notify_all()
        # grpcio compresses only a request that shrinks, and a node only a long answer.
        request = docent_pb2.RecommendRequest(
            user_id=f"u{sent % 100}", n=300 if sent % 50 == 0 else 10, exclude_ids=[f"sold-out-{i}" for i in range(20)]
        )
        client.Recommend.future(request, timeout=30).add_done_callback(functools.partial(ended, sent))
        due += 0.01
        time.sleep(max(0, due - time.monotonic()))  # the pace, whether or not answers come


def obey(command, argument=None):
    global failures
    if command == "health":
        with grpc.insecure_channel(argument) as channel:
            answer = health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=30)
        return answer.ServingStatus.Name(answer.status)
    with changed:
        before = sent
        if command == "send":
            changed.wait_for(lambda: sent >= before + int(argument))
            return sent
        changed.wait_for(lambda: all(number > before for number in in_flight))
        reported, failures = failures, []
        return reported


threading.Thread(target=send, daemon=True).start()
for line in sys.stdin:
    print(json.dumps(obey(*line.split())), flush=True)
