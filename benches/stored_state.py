#!/usr/bin/env python3
"""Fills one broker in a cgroup of 512 MB with each kind of stored state, until it rejects an entry, stalls or exits. Needs permission to create cgroups."""

import itertools
import struct
import sys
import tempfile
import time
from argparse import ArgumentParser
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import fetch
from brokers import Broker, Dohle, Kafka, sweep
from probe import Probe, Refused, crc32c

LIMIT_BYTES = 512 << 20
PARTITIONS = 1000
OFFSETS_PER_GROUP = 10
MEMBERS_PER_GROUP = 10
STEP = 500
CONNECTIONS = 4
# A broker that has not completed a step within this time is full.
STEP_LIMIT_S = 30
OPTIONS = ["offsets.topic.num.partitions=10", "transaction.state.log.num.partitions=10", "share.coordinator.state.topic.num.partitions=10",
           "group.consumer.max.session.timeout.ms=3600000", "group.consumer.session.timeout.ms=3600000",
           "group.share.max.session.timeout.ms=3600000", "group.share.session.timeout.ms=3600000", "group.share.assignment.interval.ms=0"]


class SmallKafka(Kafka):
    """With the default buffer for compaction, half of this heap would be unavailable."""

    def __init__(self) -> None:
        super().__init__([*OPTIONS, "log.cleaner.dedupe.buffer.size=8388608", "share.coordinator.state.topic.replication.factor=1",
                          "share.coordinator.state.topic.min.isr=1"])
        self.JVM = ["-Xms256m", "-Xmx256m", "-XX:+UseG1GC", "-XX:+ExitOnOutOfMemoryError"]


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def compact(text: str) -> bytes:
    return bytes([len(text) + 1]) + text.encode()


def array(items: list[bytes]) -> bytes:
    return struct.pack(">i", len(items)) + b"".join(items)


class Client(Probe):
    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.socket.settimeout(STEP_LIMIT_S)

    def call(self, key: int, version: int, body: bytes, flexible: bool = False) -> bytes:
        """Returns the response without its header."""
        tags = bytes(flexible)
        return bytes(self.ask(struct.pack(">hhi", key, version, 0) + string("application") + tags + body)[4 + len(tags):])

    def retry(self, attempt: Callable[[], bool]) -> None:
        deadline = time.monotonic() + STEP_LIMIT_S
        while not attempt():
            if time.monotonic() > deadline:
                raise Refused("the broker rejects the entry")
            time.sleep(0.05)

    def succeed(self, key: int, version: int, body: bytes, error_at: int, flexible: bool = False) -> None:
        self.retry(lambda: struct.unpack_from(">h", self.call(key, version, body, flexible), error_at)[0] == 0)


def producer(client: Client, number: int) -> int:
    """Writes one batch to every partition."""
    now = time.time_ns() // 1_000_000
    covered = struct.pack(">hiqqqhii", 0, 0, now, now, number, 0, 0, 1) + bytes([12, 0, 0, 0, 1, 1, 0])
    batch = struct.pack(">qiibI", 0, 9 + len(covered), -1, 2, crc32c(covered)) + covered
    batches = [struct.pack(">ii", index, len(batch)) + batch for index in range(PARTITIONS)]
    body = struct.pack(">hhi", -1, 1, 30_000) + array([string("t") + array(batches)])
    client.retry(lambda: not any(error for _, error, *_ in struct.iter_unpack(">ihqqq", client.call(0, 7, body)[11:-4])))
    return PARTITIONS


def transactional_id(client: Client, number: int) -> int:
    client.succeed(22, 1, string(f"application-{number}") + struct.pack(">i", 60_000), 4)
    return 1


def group(client: Client, number: int) -> int:
    offsets = [struct.pack(">iq", index, 0) + string("") for index in range(OFFSETS_PER_GROUP)]
    client.succeed(8, 2, string(f"application-{number}") + struct.pack(">ihq", -1, 0, -1) + array([string("t") + array(offsets)]), -2)
    return 1


def member(client: Client, number: int) -> int:
    names = compact(f"application-{number // MEMBERS_PER_GROUP}") + compact(f"member-{number:015}")
    client.succeed(68, 1, names + struct.pack(">ihi", 0, 0, 300_000) + b"\2" + compact("small") + b"\0\0\1\0", 4, flexible=True)
    return 1


def share_partitions(client: Client, number: int) -> int:
    """A new group with one member, which fetches from every partition."""
    names, response = compact(f"application-{number}") + compact(f"member-{number:015}"), b""

    def is_assigned() -> bool:
        nonlocal response
        response = client.call(76, 1, names + bytes(5) + b"\2" + compact("t") + b"\0", flexible=True)
        return len(response) > 4 * PARTITIONS

    client.retry(is_assigned)
    # The assignment ends with the topic id, an array of the partitions, and three empty sets of tags.
    topic = response[-(16 + 2 + 4 * PARTITIONS + 3):][:16 + 2]
    partitions = b"".join(struct.pack(">i", index) + b"\1\0" for index in range(PARTITIONS))
    client.succeed(78, 1, names + struct.pack(">6i", 0, 200, 1, 1 << 20, 500, 500) + b"\2" + topic + partitions + b"\0\1\0", 4, flexible=True)
    return PARTITIONS


KINDS = {"producers": (producer, 5), "transactional-ids": (transactional_id, STEP), "groups": (group, STEP), "members": (member, STEP),
         "share-partitions": (share_partitions, 1)}


@contextmanager
def cgroup(parent: Path) -> Iterator[Path]:
    path = Path(tempfile.mkdtemp(prefix="dohle-bench-", dir=parent))
    try:
        next(file for file in (path / "memory.max", path / "memory.limit_in_bytes") if file.exists()).write_text(str(LIMIT_BYTES))
        yield path
    finally:
        path.rmdir()


def fill(broker: Broker, kind: str) -> str:
    (add, step), count, heap_mb = KINDS[kind], 0, 0.0
    clients = [Client(broker.port) for _ in range(CONNECTIONS if step > 1 else 1)]
    for topic, partitions in ("t", PARTITIONS if kind in ("producers", "share-partitions") else OFFSETS_PER_GROUP), ("small", MEMBERS_PER_GROUP):
        clients[0].call(19, 2, array([string(topic) + struct.pack(">ihii", partitions, 1, 0, 0)]) + struct.pack(">i?", 60_000, False))
    for key_type in b"\0", b"\1":
        clients[0].succeed(10, 1, string("first") + key_type, 4)

    def add_share(first: int, position: int) -> int:
        return sum(add(clients[position], number) for number in range(first + position, first + step, len(clients)))

    with suppress(OSError), ThreadPoolExecutor(len(clients)) as threads:
        for first in itertools.count(0, step):
            began = time.monotonic()
            count += sum(threads.map(add_share, itertools.repeat(first), range(len(clients))))
            heap_mb = broker.memory_mb("RssAnon")
            if first and time.monotonic() - began > STEP_LIMIT_S:
                break
    for client in clients:
        client.close()
    return f"{count:,} with {heap_mb:.0f} MB; {'still running' if broker.process.poll() is None else 'exited'}"


def main() -> int:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("broker", help="a dohle binary, or the word kafka")
    parser.add_argument("--only", nargs="+", choices=list(KINDS), default=list(KINDS))
    parser.add_argument("--cgroup", type=Path, required=True, help="a parent cgroup with the memory controller")
    plan = parser.parse_args()
    if plan.broker == "kafka":
        fetch.prepare_kafka()
    for kind in plan.only:
        broker = SmallKafka() if plan.broker == "kafka" else Dohle([*OPTIONS, "log.durable.acks=false"], Path(plan.broker).resolve())
        with cgroup(plan.cgroup) as path:
            broker.place("127.0.0.1", ["sh", "-c", 'echo $$ > "$0" && exec "$@"', path / "cgroup.procs"])
            with broker:
                print(f"{kind}: {fill(broker, kind)}", flush=True)
                broker.process.kill()
    sweep()
    return 0


if __name__ == "__main__":
    sys.exit(main())
