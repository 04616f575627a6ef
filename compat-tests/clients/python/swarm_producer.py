"""The swarm test's producer with an old librdkafka. src/swarm/workloads/real_producers.rs describes the protocol."""

import base64
import functools
import json
import os
import sys

from confluent_kafka import Producer

topic, id_header, options = sys.argv[1:]
producer = Producer(json.loads(options))
reports = []


def report(record_id, error, message):
    offset = message.offset()
    reports.append([record_id, -1 if offset is None else offset, None if error is None else str(error)])


for line in sys.stdin:
    for record in json.loads(line):
        producer.produce(
            topic,
            base64.b64decode(record["value"]),
            partition=record["partition"],
            headers=[(id_header, record["id"].to_bytes(8, "big"))],
            on_delivery=functools.partial(report, record["id"]),
        )
    producer.poll(0)
    print(json.dumps(reports), flush=True)
    reports.clear()
# Records in flight must not be sent after the test has stopped this client.
os._exit(0)
