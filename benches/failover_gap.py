#!/usr/bin/env python3
"""Measures how long idempotent Java and librdkafka producers get no acknowledgment after their leader is killed or paused.

Needs a JDK and the package confluent-kafka. Each fault gets a new cluster of three nodes, and each producer sends 20 records per second.
"""

import argparse
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from itertools import pairwise
from pathlib import Path

from clusters import DohleCluster
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from fetch import Failed
from results import Figures
from runner import Session, Step, execute_sessions

TOPIC = "gap"
FAULTS = {"killed": signal.SIGKILL, "paused": signal.SIGSTOP}
CLIENTS = [
    ("Java", {}),
    ("Java", {"request.timeout.ms": "3000"}),
    ("librdkafka", {}),
    ("librdkafka", {"request.timeout.ms": "3000", "socket.timeout.ms": "3000"}),
]


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 180
    while not condition():
        if time.monotonic() > deadline:
            raise Failed(f"timed out waiting until {what}")
        time.sleep(0.1)


def start_java(stack: ExitStack, jars: Path, options: dict[str, str]) -> list[float]:
    """Returns a growing list with the time of each acknowledgment."""
    source = Path(__file__).parent / "clients" / "FailoverGap.java"
    command = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
    command += ["-cp", f"{jars}/*", str(source), TOPIC, *(f"{key}={value}" for key, value in options.items())]
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    times: list[float] = []

    def read() -> None:
        for line in process.stdout or ():
            if line == "ok\n":
                times.append(time.monotonic())

    thread = threading.Thread(target=read)
    thread.start()
    stack.callback(thread.join)
    stack.callback(process.kill)
    return times


def start_librdkafka(stack: ExitStack, options: dict[str, str]) -> list[float]:
    producer = Producer({**options, "enable.idempotence": True, "log_level": 0})
    times: list[float] = []
    stop = threading.Event()

    def send() -> None:
        while not stop.wait(0.05):
            producer.produce(TOPIC, "x", on_delivery=lambda error, _: None if error else times.append(time.monotonic()))
            producer.poll(0)

    thread = threading.Thread(target=send)
    thread.start()
    stack.callback(thread.join)
    stack.callback(stop.set)
    return times


def measure(jars: Path, fault: str, cluster: DohleCluster) -> Iterator[tuple[str, Figures]]:
    common = {"bootstrap.servers": cluster.bootstrap}
    admin = AdminClient({**common, "log_level": 0})
    admin.create_topics([NewTopic(TOPIC, 1, replica_assignment=[[1, 2, 3]])])[TOPIC].result()
    with ExitStack() as stack:
        acks = [
            start_java(stack, jars, common | options) if name == "Java" else start_librdkafka(stack, common | options)
            for name, options in CLIENTS
        ]
        wait_until("all producers run", lambda: all(len(times) > 60 for times in acks))
        leader = cluster.members[admin.list_topics(TOPIC, 30).topics[TOPIC].partitions[0].leader - 1]
        failed = time.monotonic()
        leader.signal(FAULTS[fault])
        wait_until("all producers resume", lambda: all(times[-1] > failed + 2 for times in acks))
    for (name, options), times in zip(CLIENTS, acks, strict=True):
        gap = max(after - before for before, after in pairwise(times) if after > failed and before < failed + 2)
        yield f"{name} {options or 'with defaults'}", {"gap s": gap}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the dohle binary")
    parser.add_argument("jars", type=Path, help="a directory with kafka-clients and its dependencies")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a broker option")
    args = parser.parse_args()
    start = partial(DohleCluster, ["min.insync.replicas=2", *args.set], binary=args.binary.resolve())
    sessions = [Session(start, [Step(f"leader {fault}", "", 0, partial(measure, args.jars, fault))]) for fault in FAULTS]
    sys.exit(execute_sessions("failover-gap", list, sessions, 1))


if __name__ == "__main__":
    main()
