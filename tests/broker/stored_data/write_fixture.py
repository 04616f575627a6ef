#!/usr/bin/env python3
"""Writes a known state with a dohle binary, kills the node, and packs its log directory as format-FORMAT.tar.gz beside this script.

    write_fixture.py BINARY FORMAT

Needs the Python package confluent-kafka, the program faketime, and a dynamically linked binary. ../stored_data.rs checks the state.

The node's clock is in the year 2100, so that no transaction, producer, offset, tombstone or grace period expires as the fixture ages.
The records are from 2020, so only the stored configs retain them.
"""

import json
import os
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from urllib.request import Request, urlopen

from confluent_kafka import Consumer, Producer, TopicPartition

HTTP_TOKEN = "the-token-of-the-fixtures"
JOURNAL_BYTES = 1 << 20
OPTIONS = [
    "log.dirs=data",
    "log.level=warn",
    f"http.token={HTTP_TOKEN}",
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS",
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    f"log.durable.journal.bytes={JOURNAL_BYTES}",
    "log.index.size.max.bytes=4096",
    "metadata.log.max.record.bytes.between.snapshots=1024",
    "log.cleaner.backoff.ms=100",
    "group.initial.rebalance.delay.ms=0",
]
FIRST_TIMESTAMP_MS = 1_600_000_000_000
TIMEOUT_SECONDS = 60


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def wait_until(description: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting until {description}")
        time.sleep(0.1)


def send(producer: Producer, topic: str, number: int, key: str, value: str | None) -> None:
    """Writes a batch of one record, whose timestamp is `number` seconds after the first."""
    errors: list[object] = []
    timestamp = FIRST_TIMESTAMP_MS + 1000 * number
    producer.produce(topic, value, key, timestamp=timestamp, on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT_SECONDS)
    if errors != [None]:
        sys.exit(f"cannot write to {topic}: {errors}")


class Node:
    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary, self.data, self.address, self.http = binary, directory / "data", free_address(), free_address()
        # A producer that is dropped might end its transaction.
        self.clients: list[Producer] = []
        # The program faketime would start the node as its child, out of the reach of SIGKILL.
        library = subprocess.check_output(["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True).strip()
        environment = {"LD_PRELOAD": library, "FAKETIME": "@2100-01-01 00:00:00", "FAKETIME_DONT_FAKE_MONOTONIC": "1", "NO_FAKE_STAT": "1"}
        options = [f"listeners=PLAINTEXT://{self.address}", f"http.listen={self.http}", *OPTIONS]
        self.process = subprocess.Popen([binary, *(f"--set={option}" for option in options)], cwd=directory, env=environment)

    def is_ready(self) -> bool:
        return subprocess.run([self.binary, "health", f"--set=http.listen={self.http}"], capture_output=True, check=False).returncode == 0

    def run(self, line: str, stdin: str = "") -> str:
        return subprocess.check_output([self.binary, *line.split(), "--bootstrap-server", self.address], input=stdin, text=True)

    def producer(self, transactional_id: str | None = None) -> Producer:
        config = {"bootstrap.servers": self.address, "enable.idempotence": "true", "linger.ms": "0", "log_level": "0"}
        if transactional_id:
            config |= {"transactional.id": transactional_id, "transaction.timeout.ms": "900000"}
        self.clients.append(producer := Producer(config))
        if transactional_id:
            producer.init_transactions(TIMEOUT_SECONDS)
            producer.begin_transaction()
        return producer


def write_metadata(node: Node, storage_format: int) -> None:
    node.run("configs set broker log.retention.ms=-1")
    node.run("configs set broker/1 message.max.bytes=500000")
    node.run("topics create plain --config segment.ms=4500")
    node.run("topics create compacted --config segment.ms=4500 --config cleanup.policy=compact --config min.cleanable.dirty.ratio=0")
    for topic in ("transactions", "journaled", "deleted"):
        node.run(f"topics create {topic}")
    node.run("users set alice", "alice-secret\n")
    node.run("acls allow User:alice read topic/plain")
    node.run("acls deny User:bob write topic/plain")
    node.run("quotas set --user alice produce=1000000")
    if storage_format >= 2:
        schema = json.dumps({"schema": '{"type":"array","items":"long"}'}).encode()
        headers = {"Authorization": f"Bearer {HTTP_TOKEN}", "Content-Type": "application/json"}
        urlopen(Request(f"http://{node.http}/subjects/plain-value/versions", schema, headers), timeout=TIMEOUT_SECONDS).close()
    if storage_format >= 4:
        node.run("configs set broker log.deletion.grace.ms=3600000")


def write_records(node: Node) -> None:
    producer = node.producer()
    for topic, count in (("plain", 18), ("deleted", 3)):
        for number in range(count):
            send(producer, topic, number, f"k{number}", f"{topic}-{number}")
    node.run("log trim plain --before 7")
    node.run("topics delete deleted")

    for number, (key, value) in enumerate([("a", "old"), ("b", "old"), ("c", "only"), ("a", "new"), ("b", None), ("d", "active")]):
        send(producer, "compacted", number, key, value)
    wait_until("the topic is compacted", lambda: "old" not in node.run("consume compacted --raw"))

    for name, end in (("committed", Producer.commit_transaction), ("aborted", Producer.abort_transaction), ("open", None)):
        transaction = node.producer(name)
        send(transaction, "transactions", 0, "k", name)
        if end:
            end(transaction, TIMEOUT_SECONDS)
            wait_until("the marker is written", lambda: "Prepare" not in node.run("transactions list"))
    send(producer, "transactions", 0, "k", "after")

    consumer = Consumer({"bootstrap.servers": node.address, "group.id": "readers", "enable.auto.commit": "false", "log_level": "0"})
    consumer.subscribe(["plain"])
    wait_until("the consumer has joined", lambda: consumer.poll(0.1) or consumer.assignment())
    consumer.commit(offsets=[TopicPartition("plain", 0, 12, "a note")], asynchronous=False)
    consumer.close()


def crash(node: Node) -> None:
    """Leaves the newest records only in the journal. A node creates its journal in the background, after 64 flushes."""
    producer, segment = node.producer(), node.data / "journaled-0" / f"{0:020}.log"
    for number in range(100):
        if number == 70:
            wait_until("the journal exists", lambda: any(path.stat().st_size >= JOURNAL_BYTES for path in node.data.glob("*.journal")))
        if number == 90:
            size = segment.stat().st_size
        send(producer, "journaled", number, f"k{number}", f"journaled-{number}")
    node.process.kill()
    node.process.wait()
    # Unflushed writes survive SIGKILL in the page cache, but not a power failure.
    if b"journaled-99" in segment.read_bytes():
        os.truncate(segment, size)
    holders = [path.suffix for path in node.data.rglob("*") if path.is_file() and b"journaled-99" in path.read_bytes()]
    if holders != [".journal"]:
        sys.exit(f"the newest record must be only in the journal, but is in {holders}")


def without_owner(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
    return entry


def pack(data: Path, archive: Path, binary: Path) -> None:
    # A short name occurs in checksums by chance.
    names = [name for name in (data.parent.name, str(binary.parent), socket.gethostname()) if len(name) > 3]
    for path in filter(Path.is_file, data.rglob("*")):
        for name in names:
            if name.encode() in path.read_bytes():
                sys.exit(f"{path} contains {name}")
    with tarfile.open(archive, "w:gz", format=tarfile.GNU_FORMAT) as tar:
        tar.add(data, data.name, filter=without_owner)


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    binary, storage_format = Path(sys.argv[1]).resolve(), int(sys.argv[2])
    with tempfile.TemporaryDirectory() as directory:
        node = Node(binary, Path(directory))
        try:
            wait_until("the node is ready", node.is_ready)
            write_metadata(node, storage_format)
            write_records(node)
            crash(node)
        finally:
            node.process.kill()
        pack(node.data, Path(__file__).with_name(f"format-{storage_format}.tar.gz"), binary)


if __name__ == "__main__":
    main()
