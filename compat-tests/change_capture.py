#!/usr/bin/env python3
"""Runs random statements in PostgreSQL through Debezium, and compares each Iceberg table, as pyiceberg reads it, with its source.

A table named `exact` must equal its source, without a finding. Any other table may differ only if `dohle explain` reports that.
Between phases, topics get more partitions, and the broker is killed. In a replay, the seed decides only the kills.

Needs the packages in clients/python/requirements-tables.txt. A run without --replay also needs Java, Maven and PostgreSQL's server programs.
"""

import argparse
import gzip
import json
import math
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from random import Random
from typing import Any
from urllib.request import ProxyHandler, build_opener

from change_capture_statements import Table
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic
from pyiceberg.table import StaticTable

HERE = Path(__file__).resolve().parent
TIMEOUT_SECONDS = 180
TABLES = ["exact_a", "exact_b", "exact_c", "flat_exact", "lossy_a", "lossy_b", "lossy_c", "flat_lossy"]
# Each connector's last event of a phase is in one of these tables.
MARKERS = ["marker", "flat_marker"]
JAVA_OPTIONS = ["-Xmx400m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
# The partition counts, statements and records of a phase, and the database's rows after it.
Phase = dict[str, Any]


def topic_of(table: str) -> str:
    return f"{'flat' if 'flat' in table else 'shop'}.public.{table}"


def wait(subject: str, is_ready: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with suppress(OSError):
            if is_ready():
                return
        time.sleep(0.3)
    sys.exit(f"timed out waiting for {subject}")


class Run:
    def __init__(self, options: argparse.Namespace, directory: Path, cleanup: ExitStack) -> None:
        self.options, self.directory, self.cleanup = options, directory, cleanup
        self.address, self.http_address = f"127.0.0.1:{options.port}", f"127.0.0.1:{options.port + 1}"
        self.client = {"bootstrap.servers": self.address, "enable.metrics.push": False, "log_level": 0, "reconnect.backoff.max.ms": 200}
        self.partitions: dict[str, int] = {}
        self.ends: dict[tuple[str, int], int] = {}
        self.broker = self.start_broker()

    def spawn(self, name: str, command: list[Any], stop: int = signal.SIGKILL, user: str | None = None) -> subprocess.Popen[bytes]:
        with (self.directory / f"{name}.log").open("a") as log:
            process = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log, user=user)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.send_signal, stop)
        return process

    def properties(self, name: str, values: dict[str, Any]) -> Path:
        path = self.directory / f"{name}.properties"
        path.write_text("".join(f"{key}={value}\n" for key, value in values.items()))
        return path

    def get(self, path: str) -> Any:
        with build_opener(ProxyHandler({})).open(f"http://{self.http_address}{path}", timeout=TIMEOUT_SECONDS) as response:
            return json.load(response)

    def start_broker(self) -> subprocess.Popen[bytes]:
        config = {"listeners": f"PLAINTEXT://{self.address}", "http.listen": self.http_address, "log.dirs": self.directory / "data"}
        broker = self.spawn("broker", [self.options.binary.resolve(), self.properties("broker", config)])
        wait("the broker", lambda: self.get("/tables") is not None)
        return broker

    def set_partitions(self, counts: dict[str, int]) -> None:
        admin = AdminClient(self.client)
        for table, count in counts.items():
            topic = topic_of(table)
            if table not in self.partitions:
                config = {"retention.ms": "-1", "iceberg.enable": str(table in TABLES), "iceberg.commit.interval.ms": "1000"}
                config |= {"iceberg.table.name": table, "iceberg.mode": "upsert" if "flat" in table else "auto"}
                admin.create_topics([NewTopic(topic, count, config=config)])[topic].result()
            elif count > self.partitions[table]:
                admin.create_partitions([NewPartitions(topic, count)])[topic].result()
        self.partitions = counts

    def start_database(self) -> Callable[[str], str]:
        """Returns a function that runs SQL."""
        initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
        programs, data = Path(initdb or sys.exit("initdb is missing; install PostgreSQL")).resolve().parent, self.directory / "postgres"
        data.mkdir()
        # PostgreSQL refuses to run as root.
        if user := "nobody" if os.geteuid() == 0 else None:
            self.directory.chmod(0o755)
            shutil.chown(data, user)
        self.spawn("postgres", [programs / "initdb", "-N", "-Atrust", "-Upostgres", "-EUTF8", "--no-locale", data], user=user).wait()
        address = ["-h127.0.0.1", f"-p{self.options.port + 2}"]
        settings = ["--wal_level=logical", "--fsync=off", "--timezone=UTC", "--unix_socket_directories="]
        self.spawn("postgres", [programs / "postgres", "-D", data, *address, *settings], signal.SIGQUIT, user)

        def sql(text: str) -> str:
            command = [str(programs / "psql"), "-XAtq", "-vON_ERROR_STOP=1", "-Upostgres", *address]
            result = subprocess.run(command, input=text, capture_output=True, encoding="utf-8", check=False)
            if result.returncode:
                raise OSError(result.stderr)
            return result.stdout

        wait("PostgreSQL", lambda: sql("SELECT 1"))
        return sql

    def start_connect(self) -> None:
        jars, pom = HERE.parent / "target/compat/debezium", HERE / "clients/debezium/pom.xml"
        if not (jars / pom.name).exists() or (jars / pom.name).read_text() != pom.read_text():
            shutil.rmtree(jars, ignore_errors=True)
            subprocess.run(["mvn", "-q", "-B", "-f", pom, "dependency:copy-dependencies", f"-DoutputDirectory={jars}"], check=True)
            shutil.copy(pom, jars)
        worker = {f"{part}.converter": "org.apache.kafka.connect.json.JsonConverter" for part in ("key", "value")} | {
            "value.converter.replace.null.with.default": "false",
            "bootstrap.servers": self.address,
            "listeners": f"http://127.0.0.1:{self.options.port + 3}",
            "offset.storage.file.filename": "offsets",
            "plugin.discovery": "service_load",
            "producer.metadata.max.age.ms": "1000",
        }
        files = [self.properties("worker", worker)]
        unwrap = {"transforms": "flat", "transforms.flat.type": "io.debezium.transforms.ExtractNewRecordState"}
        unwrap |= {"transforms.flat.replace.null.with.default": "false", "table.include.list": "public.flat.*"}
        for name, own in {"shop": {"table.exclude.list": "public.flat.*"}, "flat": unwrap}.items():
            connector = dict.fromkeys(["name", "topic.prefix", "slot.name", "publication.name"], name) | {
                "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
                "database.hostname": "127.0.0.1",
                "database.port": self.options.port + 2,
                "database.user": "postgres",
                "database.dbname": "postgres",
                "plugin.name": "pgoutput",
                "skipped.operations": "none",
            }
            files.append(self.properties(name, connector | own))
        self.spawn("connect", ["java", *JAVA_OPTIONS, "-cp", f"{jars}/*", "org.apache.kafka.connect.cli.ConnectStandalone", *files])

    def consume(self) -> list[list[Any]]:
        """Returns the new records, once both connectors have sent a marker."""
        consumer, deadline = Consumer({**self.client, "group.id": "unused", "enable.auto.commit": False}), time.monotonic() + TIMEOUT_SECONDS
        places = [(table, index) for table, count in self.partitions.items() for index in range(count)]
        consumer.assign([TopicPartition(topic_of(table), index, self.ends.get((table, index), 0)) for table, index in places])
        records: list[list[Any]] = []
        while (record := consumer.poll(2)) is not None or not set(MARKERS) <= {entry[0] for entry in records}:
            if time.monotonic() > deadline:
                sys.exit("timed out waiting for Debezium")
            if record is not None and not record.error():
                texts = [data and data.decode() for data in (record.key(), record.value())]
                records.append([record.topic().split(".")[-1], record.partition(), record.timestamp()[1], *texts])
        consumer.close()
        return records

    def live(self) -> Iterator[Phase]:
        random, sql = Random(self.options.seed), self.start_database()
        tables = [Table(random, name) for name in TABLES]
        statements = [table.create() for table in tables] + [f"CREATE TABLE {name} (phase int)" for name in MARKERS]
        counts = {name: random.randint(1, 3) for name in TABLES + MARKERS}
        for phase in range(self.options.phases):
            self.set_partitions(counts)
            markers = [f"INSERT INTO {name} VALUES ({phase})" for name in MARKERS]
            sql(";\n".join([f"SELECT setseed({random.random()})", *statements, *markers]))
            if phase == 0:
                self.start_connect()
            rows = {table.name: sql(table.query()) for table in tables}
            yield {"partitions": counts, "statements": statements, "records": self.consume(), "rows": rows}
            statements = [random.choice(tables).statement() for _ in range(100)]
            counts = {name: count + (random.random() < 0.2) for name, count in counts.items()}

    def replay(self) -> Iterator[Phase]:
        with gzip.open(self.options.replay, "rt") as lines:
            for phase in map(json.loads, lines):
                self.set_partitions(phase["partitions"])
                producer = Producer({**self.client, "enable.idempotence": True, "linger.ms": 100})
                for table in self.partitions:
                    producer.list_topics(topic_of(table), TIMEOUT_SECONDS)
                for table, partition, timestamp, key, value in sorted(phase["records"], key=lambda record: record[2]):
                    producer.produce(topic_of(table), value, key, partition, timestamp=timestamp)
                producer.flush(TIMEOUT_SECONDS)
                yield phase

    def has_caught_up(self) -> bool:
        offsets = {status["table"]: status["offsets"] for status in self.get("/tables")}
        return all(offsets[table].get(str(index), 0) >= end for (table, index), end in self.ends.items() if table in TABLES)

    def difference(self, table: str, source: list[dict[str, Any]]) -> str | None:
        loaded = StaticTable.from_metadata(self.get(f"/iceberg/v1/namespaces/kafka/tables/{table}")["metadata-location"])
        rows = loaded.scan().to_arrow().to_pylist()
        if len(rows) != len(source):
            return f"{len(rows)} rows instead of {len(source)}"
        by_id = {row.get("id"): row for row in rows}
        for expected in source:
            for name, value in expected.items():
                # A change of type adds a sibling column.
                siblings = [found for column, found in by_id.get(expected["id"], {}).items() if column.split("_")[0] == name]
                if (found := next((comparable(found) for found in siblings if found is not None), None)) != value:
                    return f"{name} of row {expected['id']} is {found!r:.60} instead of {value!r:.60}"
        return None

    def check(self, phase: Phase) -> int:
        """Returns the number of failures."""
        for table, partition, *_ in phase["records"]:
            self.ends[table, partition] = self.ends.get((table, partition), 0) + 1
        wait("the tables", self.has_caught_up)
        failures = 0
        for table in TABLES:
            difference = self.difference(table, json.loads(phase["rows"][table], parse_float=Decimal))
            command = [self.options.binary.resolve(), "explain", topic_of(table), "--json", "--bootstrap-server", self.address]
            lines = subprocess.run(command, capture_output=True, text=True, check=False).stdout.splitlines()
            causes = [cause for line in lines if "may differ from their source" in line for cause in json.loads(line)["evidence"]]
            has_failed = bool((difference or causes) if "exact" in table else (difference and not causes))
            failures += has_failed
            if difference or causes:
                print(f"  {'FAILED' if has_failed else 'reported'}: {table}: {difference or 'equal'}", *causes, sep="\n    ")
        return failures


def comparable(value: Any) -> Any:
    if isinstance(value, datetime):
        return (value.replace(tzinfo=UTC) - datetime.fromtimestamp(0, UTC)) // timedelta(microseconds=1)
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, float):
        return Decimal(repr(value)) if math.isfinite(value) else json.dumps(value)
    return value.hex() if isinstance(value, bytes) else value


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--phases", type=int, default=8)
    parser.add_argument("--port", type=int, default=19300, help="the first of four ports")
    parser.add_argument("--save", type=Path, help="a file for the statements, the records and the expected rows")
    parser.add_argument("--replay", type=Path, help="a file from --save")
    options, failures = parser.parse_args(), 0
    directory, random = Path(tempfile.mkdtemp(prefix="dohle-change-capture-")), Random(options.seed)
    print(f"seed {options.seed}; after a failure, the logs remain in {directory}")
    with ExitStack() as cleanup, gzip.open(options.save or directory / "recording.gz", "wt") as recording:
        run = Run(options, directory, cleanup)
        for number, phase in enumerate(run.replay() if options.replay else run.live()):
            print(json.dumps(phase), file=recording)
            print(f"phase {number}: {len(phase['records'])} records", flush=True)
            failures += run.check(phase)
            if random.random() < 0.3:
                run.broker.kill()
                run.broker.wait()
                run.broker = run.start_broker()
    if failures:
        sys.exit(f"{failures} comparisons failed")
    shutil.rmtree(directory)
    print("every table equals its source, or has a finding")


if __name__ == "__main__":
    main()
