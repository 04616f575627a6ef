"""Checks Iceberg tables with outside readers. The arguments are the command that starts clients/iceberg.

Unlike other drivers, this one contains the checks, because the expected values must not depend on dohle's code.
"""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from decimal import Decimal
from random import Random
from typing import Any

from serve import serve
from tables import avro_schemas, json_schemas, protobuf_schemas
from tables.avro_schemas import encode, record_schema
from tables.catalog_proxy import CLIENT, FAULTS, SECRET, CatalogProxy
from tables.checks import check_filters, check_rows
from tables.readers import S3, DuckDB, Java, PyIceberg, Table
from tables.topic import Broker, Record, Topic
from tables.values import Generated

COMPACTED = {"cleanup.policy": "compact"}
ACCOUNT = record_schema("Account", {"region": ["null", "string"], "balance": "long"})
# Iceberg allows one time transform per column. The columns are those of avro_schemas.PRIMITIVES.
PARTITIONINGS = [
    "c_boolean,c_int,c_long,c_string,c_date,c_decimal_9,c_timestamptz,hour(kafka_timestamp)",
    "year(c_date),month(c_timestamp),day(c_timestamptz),truncate(2,c_string),truncate(16,c_int),truncate(16,c_long)",
    "month(c_date),hour(c_timestamp),year(c_timestamptz),truncate(3,c_decimal_9),truncate(2,c_binary)",
    "bucket(7,c_int),bucket(7,c_long),bucket(7,c_string),bucket(7,c_binary),bucket(7,c_decimal_38),bucket(7,c_date),bucket(7,c_timestamptz)",
]


def accounts(topic: Topic, random: Random) -> list[Record]:
    """Updates that move rows between regions, and tombstones."""
    prefix, records = topic.register(json.dumps(ACCOUNT)), []
    for number in range(20):
        key = str(random.randrange(60)).encode()
        row = {"region": random.choice(["eu", "us", None]), "balance": random.randrange(-1000, 1000)}
        tombstone = Record(None, None if topic.is_upsert else {}, key)
        records.append(Record(prefix + encode(ACCOUNT, row), row, key) if number % 5 else tombstone)
    return records


def account_topics(broker: Broker, name: str) -> list[Topic]:
    upserts = Topic(broker, f"{name}_upsert", {**COMPACTED, "iceberg.partition.by": "region"}, is_upsert=True)
    return [Topic(broker, f"{name}_append"), upserts]


def commit_accounts(topics: list[Topic], commits: int) -> None:
    for _ in range(commits):
        for topic in topics:
            topic.produce(accounts(topic, topic.broker.random))
        for topic in topics:
            topic.wait()


def generated_records(topic: Topic, schema: Generated, count: int) -> list[Record]:
    prefix, random = topic.register(schema.text, schema.kind), topic.broker.random
    samples = [schema.sample() for _ in range(count)]
    return [Record(prefix + value, row, random.choice([None, b"", b"key", b"\xff"])) for value, row in samples]


class Operations:
    def __init__(self) -> None:
        self.java, self.pyiceberg, self.duckdb = Java(sys.argv[1:]), PyIceberg(), DuckDB()
        self.readers = [self.java, self.pyiceberg, self.duckdb]
        self.proxy: CatalogProxy | None = None

    def info(self, _request: dict[str, Any]) -> None:
        pass

    def close(self) -> None:
        self.java.close()

    def check(self, request: dict[str, Any]) -> None:
        getattr(self, f"check_{request['name']}")(Broker(request))

    def start_catalog(self, request: dict[str, Any]) -> dict[str, Any]:
        """Returns the broker options for the catalog."""
        catalog = self.proxy.catalog if self.proxy else self.java.call("start_catalog", directory=request["directory"])
        self.proxy = CatalogProxy(catalog, request["authentication"])
        oauth = {"iceberg.catalog.oauth.client.id": CLIENT, "iceberg.catalog.oauth.client.secret": SECRET}
        sigv4 = {
            "iceberg.catalog.sigv4.service": "glue",
            "iceberg.catalog.warehouse": "arn:aws:s3tables:bucket/a b",
            "remote.log.storage.endpoint": self.proxy.url,
            "remote.log.storage.region": "us-east-1",
            "remote.log.storage.access.key.id": CLIENT,
            "remote.log.storage.secret.access.key": SECRET,
        }
        options = {"iceberg.catalog.url": self.proxy.url, "iceberg.warehouse.url": f"file://{request['directory']}"}
        return {"options": list((options | (oauth if request["authentication"] == "oauth" else sigv4)).items())}

    def compare(self, topic: Topic, filtered: list[str]) -> None:
        rows = topic.expected()
        check_rows(self.readers, topic.table, rows)
        check_filters(self.readers, topic.table, rows, filtered, topic.broker.random)

    def compare_generated(self, broker: Broker, schema: Generated, filtered: list[str]) -> None:
        """Covers a backfill, an aborted transaction, a tombstone, and a file with narrow bounds."""
        topic = Topic(broker, f"generated_{schema.kind.lower()}", {"iceberg.enable": "false"})
        topic.produce(generated_records(topic, schema, 5), commit=False)
        topic.produce([*generated_records(topic, schema, 80), Record(None, {})])
        topic.set("iceberg.enable", "true")
        topic.wait()
        topic.produce(generated_records(topic, schema, 2))
        self.compare(topic, filtered)

    def check_avro(self, broker: Broker) -> None:
        self.compare_generated(broker, avro_schemas.generate(broker.random), [*avro_schemas.PRIMITIVES, "kafka_offset", "kafka_key"])

    def check_protobuf(self, broker: Broker) -> None:
        self.compare_generated(broker, protobuf_schemas.generate(broker.random), ["c_uint32", "c_uint64"])

    def check_json_schema(self, broker: Broker) -> None:
        self.compare_generated(broker, json_schemas.generate(broker.random), ["c_integer", "c_number"])

    def check_transforms(self, broker: Broker) -> None:
        for number, partitioning in enumerate(PARTITIONINGS):
            topic = Topic(broker, f"partitioned_{number}", {"iceberg.partition.by": partitioning})
            records = [*generated_records(topic, avro_schemas.generate(broker.random, nested_fields=0), 10), Record(None, {})]
            for index, record in enumerate(records):
                record.timestamp_ms += index * 1_000_000
            topic.produce(records)
            rows, table = topic.expected(), self.pyiceberg.load(topic.table)
            columns = [table.schema().find_column_name(field.source_id) for field in table.spec().fields]
            assert len(columns) == partitioning.count("c_") + partitioning.count("kafka_"), f"{partitioning}: {table.spec()}"
            assert self.java.call("check_partitions", topic.table) == len(rows), partitioning
            check_rows(self.readers, topic.table, rows)
            # DuckDB fails with an internal error if it truncates a negative decimal literal.
            filtered = [column for column in columns if column != "c_decimal_9"]
            check_filters(self.readers, topic.table, rows, broker.random.sample(filtered, 2), broker.random)

    def check_evolution(self, broker: Broker) -> None:
        """Promotes, adds, removes and reorders fields. An old producer continues, and the partitioning changes."""
        topic = Topic(broker, "evolving", {"iceberg.partition.by": "bucket(4,id)"})
        optional = ["null", "string"]
        inner, wider = record_schema("Inner", {"a": "int"}), record_schema("Inner", {"b": optional, "a": "long"})
        first = record_schema("Event", {"id": "int", "ratio": "float", "removed": "string", "nested": inner})
        second = record_schema("Event", {"added": optional, "nested": wider, "ratio": "double", "id": "long"})
        old = first, {"id": -7, "ratio": 1.5, "removed": "old", "nested": {"a": 1}}
        new = second, {"id": 2**40, "ratio": 0.1, "added": "new", "nested": {"a": -(2**40), "b": "b"}}
        for step, versions in enumerate([[old], [old, new, old], [new, old]]):
            if step == 2:
                topic.set("iceberg.partition.by", "added")
            topic.produce([Record(topic.register(json.dumps(schema)) + encode(schema, row), row) for schema, row in versions])
            self.compare(topic, ["id", "ratio", "added", "removed"] if step == 2 else [])

    def check_merges(self, broker: Broker) -> None:
        topics = account_topics(broker, "merged")
        commit_accounts(topics, 3)
        assert any(task.delete_files for task in self.pyiceberg.load(topics[1].table).scan().plan_files()), "no position deletes"
        self.compare(topics[1], ["region", "balance"])
        commit_accounts(topics, 9)
        for topic in topics:
            operations = {snapshot.summary.operation.value for snapshot in self.pyiceberg.load(topic.table).snapshots()}
            assert "replace" in operations, f"{topic.name} was not merged: {operations}"
            self.compare(topic, ["region", "balance", "kafka_offset"])

    def check_debezium(self, broker: Broker) -> None:
        topic = Topic(broker, "customers", {"iceberg.partition.by": "region"}, is_upsert=True)
        born = {"type": "int", "connect.name": "io.debezium.time.Date"}
        credit = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
        value = record_schema("Value", {"id": "int", "region": ["null", "string"], "born": born, "credit": credit})
        source = record_schema("Source", {"connector": "string"})
        fields = {"before": ["null", value], "after": ["null", "Value"], "source": source, "op": "string", "ts_ms": ["null", "long"]}
        envelope, key_schema = record_schema("shop.customers.Envelope", fields), record_schema("Key", {"id": "int"})
        prefix, key_prefix = topic.register(json.dumps(envelope)), topic.register(json.dumps(key_schema), part="key")

        def change(op: str, number: int, region: str | None = None) -> Record:
            row = {"id": number, "region": region, "born": -1, "credit": Decimal("-1.50")}
            event = {"before" if op == "d" else "after": row, "source": {"connector": "postgresql"}, "op": op}
            columns = None if op == "d" else row | {"born": date(1969, 12, 31), "kafka_decoded_key": {"id": number}}
            return Record(prefix + encode(envelope, event), columns, key_prefix + encode(key_schema, {"id": number}))

        topic.produce([change("r", number, "eu") for number in range(6)])
        topic.wait()
        topic.produce([change("d", 0)], commit=False)
        topic.produce([change("u", 1, "us"), change("d", 2), change("d", 3), Record(None, None, change("d", 3).key), change("c", 3, "us")])
        self.compare(topic, ["region"])

    def check_pasted_query(self, broker: Broker) -> None:
        """Runs the query of the console and of `dohle tables describe`, on a topic without a schema."""
        topic = Topic(broker, "raw")
        topic.produce([Record(value, {"kafka_value": value}) for value in (b"text", b"", b"\xff\0", None)])
        self.compare(topic, ["kafka_value"])
        query = topic.wait()["query"]
        assert "INSTALL" not in query and broker.url in query, query
        assert self.duckdb.connection.execute(query).to_arrow_table().num_rows == 4, query

    def check_object_store(self, broker: Broker) -> None:
        """Java is left out, because it would need the AWS SDK."""
        s3 = S3(*(broker.options[f"remote.log.storage.{name}"] for name in ("endpoint", "access.key.id", "secret.access.key")))
        readers, topics = [PyIceberg(s3), DuckDB(s3)], account_topics(broker, "stored")
        commit_accounts(topics, 10)
        for topic in topics:
            assert topic.wait()["location"].startswith("s3://")
            check_rows(readers, topic.table, topic.expected())

    def check_outside_catalog(self, broker: Broker) -> None:
        proxy = self.proxy
        topics = account_topics(broker, proxy.authentication)
        for topic in topics:
            topic.table = Table(topic.table.name, proxy.catalog)
        commit_accounts(topics, 2)
        assert proxy.counts["rejected"] == 0, proxy.counts
        if proxy.authentication == "oauth":
            proxy.token = "second-token"
            for operation in ("rewrite_files", "rewrite_manifests", "expire_snapshots"):
                with ThreadPoolExecutor(1) as executor:
                    maintenance = [executor.submit(self.maintain, operation, topic.table) for topic in topics]
                    commit_accounts(topics, 1)
                for task in maintenance:
                    task.result()
            # Only a snapshot by Java remains, so the offsets and the row positions cannot come from an earlier one.
            for topic in topics:
                self.maintain("rewrite_files", topic.table)
                self.maintain("expire_snapshots", topic.table)
        commit_accounts(topics, 2)
        assert all(proxy.counts[fault] for fault in FAULTS), proxy.counts
        for topic in topics:
            self.compare(topic, ["region"])

    def maintain(self, operation: str, table: Table) -> None:
        """Retries after conflicts with the broker's commits."""
        for remaining in reversed(range(20)):
            try:
                self.java.call(operation, table)
                return
            except RuntimeError as error:
                if not remaining or not any(name in str(error) for name in ("ValidationException", "CommitFailedException")):
                    raise


if __name__ == "__main__":
    serve(Operations())
