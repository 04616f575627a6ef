#!/usr/bin/env python3
"""Measures what the grace period costs a test suite that deletes topics, and an application that trims its partitions as Kafka Streams does."""

import os
import statistics
import struct
import sys
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Callable
from functools import partial
from pathlib import Path

from brokers import Dohle, let_the_disk_rest, sweep
from fetch import WORK, Failed
from probe import crc32c
from stored_state import Client, array, string

PERIODS = {"off": 0, "a day": 86_400_000}
# Kafka Streams uses 50 MB. Smaller segments and shorter pauses let one run stand for hours.
SEGMENT_BYTES = 1 << 20
OPTIONS = ["log.retention.check.interval.ms=1000", "log.segment.delete.delay.ms=0"]
SETTLE_S = 5
IDLE_S = 5
TIMEOUT = struct.pack(">i", 30_000)

# The seconds that each request of one kind has taken.
Times = dict[str, list[float]]


def batch(records: int) -> bytes:
    """At most 64 records of 57 bytes."""
    now = time.time_ns() // 1_000_000
    body = b"".join(bytes([112, 0, 0, 2 * delta, 1, 100]) + bytes(51) for delta in range(records))
    covered = struct.pack(">hiqqqhii", 0, records - 1, now, now, -1, -1, -1, records) + body
    return struct.pack(">qiibI", 0, 9 + len(covered), -1, 2, crc32c(covered)) + covered


def timed(times: Times, kind: str, request: Callable[[], None]) -> None:
    began = time.monotonic()
    request()
    times.setdefault(kind, []).append(time.monotonic() - began)


def create(client: Client, topic: str, partitions: int) -> None:
    config = array([string("segment.bytes") + string(str(SEGMENT_BYTES))])
    client.succeed(19, 0, array([string(topic) + struct.pack(">ihi", partitions, 1, 0) + config]) + TIMEOUT, -2)


def write(client: Client, topic: str, partitions: int, records: bytes) -> None:
    batches = [struct.pack(">ii", index, len(records)) + records for index in range(partitions)]
    body = struct.pack(">hh", -1, -1) + TIMEOUT + array([string(topic) + array(batches)])
    client.retry(lambda: not any(error for _, error, *_ in struct.iter_unpack(">ihqqq", client.call(0, 7, body)[10 + len(topic):-4])))


def churn(client: Client, times: Times, names: list[str]) -> None:
    """Each topic has three partitions, of which one gets a record."""
    record = batch(1)
    for topic in names:
        timed(times, "create", partial(create, client, topic, 3))
        write(client, topic, 1, record)
        timed(times, "delete", partial(client.succeed, 20, 0, array([string(topic)]) + TIMEOUT, -2))


def many_topics(client: Client, times: Times, plan: Namespace) -> None:
    churn(client, times, [f"test-{number}" for number in range(plan.topics)])


def one_name(client: Client, times: Times, plan: Namespace) -> None:
    churn(client, times, ["test"] * plan.topics)


def streams(client: Client, times: Times, plan: Namespace) -> None:
    topic, partitions, records = "app-repartition", 12, batch(64)
    create(client, topic, partitions)
    to_end = array([string(topic) + array([struct.pack(">iq", index, -1) for index in range(partitions)])]) + TIMEOUT

    def trim() -> None:
        if any(error for *_, error in struct.iter_unpack(">iqh", client.call(21, 0, to_end)[14 + len(topic):])):
            raise Failed("DeleteRecords has failed")

    for _ in range(plan.trims):
        for _ in range(10):
            timed(times, "produce", lambda: write(client, topic, partitions, records))
        timed(times, "trim", trim)


WORKLOADS = {"many-topics": many_topics, "one-name": one_name, "streams": streams}


def disk_use(directory: Path) -> tuple[int, float]:
    """The number of inodes, and their megabytes."""
    sizes = {}
    for parent, folders, files in os.walk(directory):
        for name in folders + files:
            try:
                status = os.stat(Path(parent, name))
            except FileNotFoundError:
                continue
            sizes[status.st_ino] = status.st_blocks * 512
    return len(sizes), sum(sizes.values()) / 1e6


def measure(plan: Namespace, workload: str, period: str) -> None:
    let_the_disk_rest()
    with Dohle([*OPTIONS, f"log.deletion.grace.ms={PERIODS[period]}"], plan.broker.resolve()) as broker:
        times: Times = {}
        client, began = Client(broker.port), time.monotonic()
        WORKLOADS[workload](client, times, plan)
        elapsed_s, cpu_s = time.monotonic() - began, broker.cpu_s()
        client.close()
        time.sleep(SETTLE_S)
        before_s = broker.cpu_s()
        time.sleep(IDLE_S)
        idle_percent = 100 * (broker.cpu_s() - before_s) / IDLE_S
        (inodes, disk_mb), (_, metadata_mb) = disk_use(broker.dir / "data"), disk_use(broker.dir / "data" / "zab")
        latencies = ", ".join(f"{kind} {1e3 * statistics.median(each):.1f}; {1e3 * statistics.quantiles(each, n=100)[-1]:.1f}" for kind, each in times.items())
        open_files = len(os.listdir(f"/proc/{broker.process.pid}/fd"))
        print(f"| {workload} | {period} | {elapsed_s:.1f} | {cpu_s:.1f} | {latencies} | {idle_percent:.1f} | {broker.memory_mb('RssAnon'):.0f} | {open_files} "
              f"| {inodes:,} | {disk_mb:.0f} | {metadata_mb:.1f} |", flush=True)


def main() -> int:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("broker", type=Path, help="a dohle binary")
    parser.add_argument("--only", nargs="+", choices=list(WORKLOADS), default=list(WORKLOADS))
    parser.add_argument("--topics", type=int, default=5000, help="the number of topics that are created and deleted")
    parser.add_argument("--trims", type=int, default=2880, help="the number of DeleteRecords requests; Kafka Streams sends 2,880 in a day")
    plan = parser.parse_args()
    WORK.mkdir(parents=True, exist_ok=True)
    print("| workload | period | s | CPU s | p50; p99 ms | idle CPU % | heap MB | open files | inodes | disk MB | metadata MB |")
    print("| --- " * 11 + "|")
    for workload in plan.only:
        for period in PERIODS:
            measure(plan, workload, period)
    sweep()
    return 0


if __name__ == "__main__":
    sys.exit(main())
