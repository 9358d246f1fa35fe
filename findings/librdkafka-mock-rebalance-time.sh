#!/usr/bin/env bash
# librdkafka 2.16.0's mock cluster, through confluent-kafka 2.16.2 for Python.
#
# Behaviour: every rebalance of a classic consumer group after the first takes session.timeout.ms less one second, even
# when the only other member has left cleanly and nobody is missing. Kafka ends a rebalance as soon as all known members
# have joined. With the default session timeout, a consumer that is restarted against the mock gets nothing for 44 s,
# and looks as if it hung.
# Seen: the first consumer has its partitions after 3 s whatever the timeout. Its successor waits 5 s with a timeout of
# 6 s, and 13 s with one of 14 s.
# What to do: set session.timeout.ms to 3500 in tests, or use a new group for each run.
#
# Needs python3 with pip, and PyPI. Exit status 1 when this is no longer so.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"$(dirname "$0")/../.ci/pip" "$work" confluent-kafka==2.16.2
PYTHONPATH="$work" python3 - <<'PYTHON'
import time

from confluent_kafka import Consumer, Producer

holder = Producer({"test.mock.num.brokers": 1, "log_level": 3})
broker = next(iter(holder.list_topics("clicks", timeout=20).brokers.values()))


def seconds_until_assigned(session_seconds):
    """Joins the group for this timeout, waits for partitions, and leaves."""
    consumer = Consumer({
        "bootstrap.servers": f"{broker.host}:{broker.port}",
        "group.id": f"timeout-{session_seconds}",
        "session.timeout.ms": session_seconds * 1000,
    })
    started = time.monotonic()
    consumer.subscribe(["clicks"])
    while not consumer.assignment():
        consumer.poll(0.1)
    seconds = time.monotonic() - started
    consumer.close()
    return seconds


for session_seconds in (6, 14):
    first = seconds_until_assigned(session_seconds)
    second = seconds_until_assigned(session_seconds)
    print(f"session timeout {session_seconds} s: the first consumer waited {first:.1f} s, the second {second:.1f} s")
    assert second > session_seconds - 2
PYTHON
