#!/usr/bin/env bash
# librdkafka 2.16.0's mock cluster, through confluent-kafka 2.16.2 for Python.
#
# Behaviour: the mock writes the marker that ends a transaction with a checksum of 0. A consumer with check.crcs=true,
# which is off by default in librdkafka, therefore gets an error after the first committed transaction of a valid
# producer.
# Seen: the record at offset 0, and then "MessageSet at offset 1 (66 bytes) failed CRC32C check (original 0x0 != ...)".
# What to do: set check.crcs=false in tests that use transactions.
#
# Needs python3 with pip, and PyPI. Exit status 1 when this is no longer so.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"$(dirname "$0")/../.ci/pip" "$work" confluent-kafka==2.16.2
PYTHONPATH="$work" python3 - <<'PYTHON'
from confluent_kafka import Consumer, Producer, TopicPartition

producer = Producer({"test.mock.num.brokers": 1, "transactional.id": "shop", "log_level": 3})
broker = next(iter(producer.list_topics("clicks", timeout=20).brokers.values()))
producer.init_transactions(20)
producer.begin_transaction()
producer.produce("clicks", b"click", partition=0)
producer.commit_transaction(20)

consumer = Consumer({"bootstrap.servers": f"{broker.host}:{broker.port}", "group.id": "reader", "check.crcs": True})
consumer.assign([TopicPartition("clicks", 0, 0)])
assert consumer.poll(20).value() == b"click"
error = consumer.poll(20).error().str()
consumer.close()
print(error)
assert "failed CRC32C check (original 0x0" in error
PYTHON
