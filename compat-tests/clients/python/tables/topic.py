"""A topic whose expected rows come from a read_committed consumer, and from the values before their encoding."""

import json
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from random import Random
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from tables.readers import Row, Table
from tables.values import EPOCH

TIMEOUT_SECONDS = 60
PARTITIONS = 2
CONSUMER_OPTIONS = {"enable.partition.eof": True, "enable.auto.commit": False, "fetch.wait.max.ms": 10}
HTTP = build_opener(ProxyHandler({}))


@dataclass
class Record:
    value: bytes | None
    # The columns that the record must produce. None if the record deletes its key's row.
    columns: Row | None
    key: bytes | None = None
    timestamp_ms: int = 1_700_000_000_000


class Broker:
    def __init__(self, request: dict[str, Any]) -> None:
        self.url = f"http://{request['http']}"
        self.options = dict(request["options"])
        self.random = Random(f"{request['seed']} {request['name']}")
        self.config = {"bootstrap.servers": request["bootstrap"], "enable.metrics.push": False}
        self.admin = AdminClient(self.config)
        self.producer = Producer({**self.config, "transactional.id": request["name"], "compression.type": "zstd", "retry.backoff.ms": 10})
        self.producer.init_transactions(TIMEOUT_SECONDS)

    def http(self, path: str, body: Any = None) -> Any:
        request = Request(self.url + path, body and json.dumps(body).encode(), {"Content-Type": "application/json"})
        with HTTP.open(request, timeout=TIMEOUT_SECONDS) as response:
            return json.load(response)


class Topic:
    def __init__(self, broker: Broker, name: str, options: dict[str, str] | None = None, is_upsert: bool = False) -> None:
        self.broker, self.name, self.is_upsert = broker, name, is_upsert
        self.table = Table(f"kafka.{name}", f"{broker.url}/iceberg")
        # The header `index` of a record is its index in this list.
        self.sent: list[Record] = []
        self.committed_ends: dict[int, int] = {}
        config = {"iceberg.enable": "true", "iceberg.commit.interval.ms": "100", "retention.ms": "-1", **(options or {})}
        broker.admin.create_topics([NewTopic(name, PARTITIONS, config=config)])[name].result()
        # The producer would otherwise request the new topic's metadata only after a second.
        broker.producer.list_topics(name, TIMEOUT_SECONDS)

    def set(self, name: str, value: str) -> None:
        entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", self.name, incremental_configs=[entry])
        self.broker.admin.incremental_alter_configs([resource])[resource].result()

    def register(self, schema: str, kind: str = "AVRO", part: str = "value") -> bytes:
        """Returns the prefix of records with this schema."""
        response = self.broker.http(f"/subjects/{self.name}-{part}/versions", {"schema": schema, "schemaType": kind})
        return b"\0" + response["id"].to_bytes(4, "big")

    def produce(self, records: list[Record], commit: bool = True) -> None:
        def delivered(error: KafkaError | None, record: Any) -> None:
            assert error is None, error
            if commit:
                self.committed_ends[record.partition()] = record.offset() + 1

        producer = self.broker.producer
        producer.begin_transaction()
        for record in records:
            headers = [("index", str(len(self.sent))), ("größe", None), ("größe", b"")]
            partition = (len(self.sent) if record.key is None else sum(record.key)) % PARTITIONS
            producer.produce(self.name, record.value, record.key, partition, delivered, timestamp=record.timestamp_ms, headers=headers)
            self.sent.append(record)
        producer.flush(TIMEOUT_SECONDS)
        (producer.commit_transaction if commit else producer.abort_transaction)(TIMEOUT_SECONDS)

    def wait_for_status(self, is_expected: Callable[[dict[str, Any]], bool]) -> dict[str, Any]:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not ((statuses := self.broker.http(f"/tables?name={self.name}")) and is_expected(statuses[0])):
            assert time.monotonic() < deadline, f"{self.name} has an unexpected status: {statuses}"
            time.sleep(0.03)
        return statuses[0]

    def wait(self) -> dict[str, Any]:
        """Waits until the table has all committed records, and returns its status."""
        ends = self.committed_ends.items()
        status = self.wait_for_status(lambda status: all(status["offsets"].get(str(partition), 0) >= end for partition, end in ends))
        assert status["dead_letters"] == 0, status
        return status

    def expected(self) -> list[Row]:
        """Waits for the table, and returns the rows that it must have."""
        self.wait()
        consumer = Consumer({**self.broker.config, "group.id": "unused", "isolation.level": "read_committed", **CONSUMER_OPTIONS})
        consumer.assign([TopicPartition(self.name, partition, 0) for partition in range(PARTITIONS)])
        rows, finished = {}, set()
        while len(finished) < PARTITIONS:
            record = consumer.poll(TIMEOUT_SECONDS)
            assert record is not None, f"cannot consume {self.name}"
            if record.error():
                assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
                finished.add(record.partition())
            else:
                rows[record.partition(), record.key() if self.is_upsert else record.offset()] = self.row(record)
        consumer.close()
        return [row for row in rows.values() if row]

    def row(self, record: Any) -> Row | None:
        sent = self.sent[int(record.headers()[0][1])]
        assert (record.key(), record.value()) == (sent.key, sent.value)
        if sent.columns is None:
            return None
        return sent.columns | {
            "kafka_partition": record.partition(),
            "kafka_offset": record.offset(),
            "kafka_timestamp": EPOCH + timedelta(milliseconds=record.timestamp()[1]),
            "kafka_headers": [{"key": key, "value": value} for key, value in record.headers()],
            "kafka_key": record.key(),
        }
