#!/usr/bin/env python3
"""Measures test clusters beside Apache Kafka: the time to a group's first record, and memory and disk space. Needs confluent-kafka.

Times count from the start of the process, and that of the first record includes 0.1 s of librdkafka's own waiting.
Kafka gets dohle's test defaults and a formatted directory. Memory is the proportional set size.
"""

import argparse
import importlib
import re
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from brokers import START_S
from clusters import KafkaCluster
from confluent_kafka import Consumer, Producer
from fetch import KAFKA, ROOT, prepare_kafka
from results import Figures
from runner import Session, Step, alternating, execute_sessions

sys.path.insert(0, str(ROOT / "packages" / "python"))
dohle = importlib.import_module("dohle")

PARALLEL = 20
# Short retry timers keep the client's waiting out of the result.
CLIENT = {"log_level": 0, "retry.backoff.ms": 5, "retry.backoff.max.ms": 20, "reconnect.backoff.ms": 5}
CONSUMER = {"group.id": "g", "auto.offset.reset": "earliest", "fetch.wait.max.ms": 10, "fetch.error.backoff.ms": 5}


@dataclass
class Running:
    servers: str
    started: float
    pids: list[int]
    dirs: list[Path]

    def first_record_s(self) -> float:
        config = {**CLIENT, "bootstrap.servers": self.servers}
        with Producer({**config, "linger.ms": 0}) as producer:
            # Otherwise, librdkafka may wait for its scan of unknown topics, which runs once per second.
            while not producer.list_topics("t", START_S).topics["t"].partitions:
                time.sleep(0.002)
            producer.produce("t", b"one")
            producer.flush(START_S)
            with Consumer(config | CONSUMER) as consumer:
                consumer.subscribe(["t"])
                record = consumer.poll(START_S)
                assert record and record.value() == b"one", "the group did not consume the record"
                return time.monotonic() - self.started

    def memory_mb(self) -> float:
        """The proportional set size, because the clusters share the pages of one binary."""
        usages = [Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in self.pids]
        return sum(int(re.findall(r"Pss:\s*(\d+)", usage)[0]) for usage in usages) * 1024 / 1e6

    def disk_mb(self) -> float:
        return sum(path.stat().st_blocks for top in self.dirs for path in top.rglob("*")) * 512 / 1e6


Start = Callable[[], AbstractContextManager[Running]]


@contextmanager
def start_dohle(binary: Path, brokers: int) -> Iterator[Running]:
    started = time.monotonic()
    with dohle.Cluster(brokers, binary=binary) as kafka:
        yield Running(kafka.bootstrap_servers, started, [kafka._ready["pid"]], [Path(kafka._ready["dir"])])


@contextmanager
def start_kafka(brokers: int) -> Iterator[Running]:
    """Kafka gets the same test defaults. Formatting its directories is not timed."""
    options = ["group.initial.rebalance.delay.ms=0", "offsets.topic.num.partitions=1", f"min.insync.replicas={min(brokers, 2)}"]
    options += [f"{prefix}.replication.factor={brokers}" for prefix in ("default", "offsets.topic")]
    with KafkaCluster(options, brokers) as kafka:
        yield Running(kafka.bootstrap, kafka.started, [each.process.pid for each in kafka.members], [each.dir / "data" for each in kafka.members])


def measure(start: Start, count: int, _: None) -> Figures:
    """Starts `count` clusters at once. Returns the slowest one's times, and the total memory and disk space."""
    with ExitStack() as stack, ThreadPoolExecutor(count) as pool:

        def run(_: int) -> tuple[Running, float, float]:
            cluster = stack.enter_context(start())
            return cluster, time.monotonic() - cluster.started, cluster.first_record_s()

        clusters, ready, first = zip(*pool.map(run, range(count)), strict=True)
        return {"ready s": max(ready), "first record s": max(first),
                "memory MB": sum(map(Running.memory_mb, clusters)), "disk MB": sum(map(Running.disk_mb, clusters))}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--no-kafka", action="store_true")
    args = parser.parse_args()
    steps = []
    for brokers in (1, 3):
        rows: list[tuple[str, Start, int]] = [("dohle", partial(start_dohle, args.binary.resolve(), brokers), n) for n in (1, PARALLEL)]
        if not args.no_kafka:
            rows.insert(1, (f"Kafka {KAFKA}", partial(start_kafka, brokers), 1))
        steps += [Step(f"brokers: {brokers}, clusters: {count}", name, number, partial(measure, start, count))
                  for number in range(args.rounds) for name, start, count in alternating(rows, number)]
    sys.exit(execute_sessions("startup", lambda: [] if args.no_kafka else [prepare_kafka()], [Session(nullcontext, steps)], args.rounds))


if __name__ == "__main__":
    main()
