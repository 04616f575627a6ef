"""The workloads of `versus.py --write-path`, and their floors. Owner: benches."""

import base64
import json
import os
import re
import signal
import subprocess
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from brokers import RUN, device_stat
from ensembles import SERVING_WITHIN_S, VOTERS
from fetch import AUTHORITY, WORK, Failed, run
from warm_clusters import WarmCluster
from work import forget, franz

Figures = dict[str, float]

SIZE = 1024
FIGURES = {"MB/s": "mb_per_s", "requests/s": "per_s", "p50 ms": "p50_ms", "p99 ms": "p99_ms", "longest ms": "max_ms",
           "CPU s/GB": "cpu_s_per_gb", "measured s": "seconds", "generator cores": "client_cpu_share"}
# The size limit of a row's warm-up, relative to that of its measurement.
WARM_UP_SHARE = 1 / 3


@dataclass(frozen=True)
class Load:
    """A workload of the generator: `records` per batch, `batches` per request, and `pipelined` requests per connection."""

    partitions: int
    records: int
    batches: int = 1
    connections: int = 6
    pipelined: int = 5
    every_ms: int = 0
    consumers: int = 0
    tls: bool = False

    @property
    def request_bytes(self) -> int:
        return self.records * self.batches * SIZE

    @property
    def requests_in_flight(self) -> int:
        return self.connections * self.pipelined


SMALL = Load(96, 16, batches=8)
BYSTANDER = Load(3, 1, connections=3, every_ms=5)


def settle(limit_s: float = 3) -> None:
    """Flushes the page cache, and waits until the disk writes and discards less than 5 MB/s. Idle clusters never stop entirely."""

    def sectors() -> int:
        counters = device_stat(WORK)
        return int(counters[6]) + int(counters[13])

    run("sync", "--file-system", WORK)
    deadline = time.monotonic() + limit_s
    while time.monotonic() < deadline:
        before = sectors()
        time.sleep(0.1)
        if sectors() - before < 1000:
            return


def limits(plan: Namespace) -> dict[str, object]:
    return {"warm-up": f"{plan.row_warm_up}s", "warm-up-bytes": int(plan.row_mb * 1e6 * WARM_UP_SHARE),
            "measure": f"{plan.row_seconds}s", "measure-bytes": int(plan.row_mb * 1e6)}


class Contender:
    """A running cluster, and the topics that its rows share."""

    def __init__(self, cluster: WarmCluster) -> None:
        self.cluster, self.plan = cluster, cluster.plan
        self.topics: dict[tuple[str, int], str] = {}

    def create(self, purpose: str, partitions: int, *configs: str) -> str:
        name = f"{purpose}-{next(self.cluster.topic_numbers)}"
        franz("create", self.cluster, "-topic", name, "-partitions", partitions, "-replicas", VOTERS,
              *(f"-config={config}" for config in configs))
        return name

    def topic(self, partitions: int, purpose: str = "load", *configs: str) -> str:
        """A topic whose files exist, with all replicas in sync and evenly spread leaders."""
        if (purpose, partitions) not in self.topics:
            name = self.create(purpose, partitions, *configs)
            self.write_once(name, partitions)
            self.topics[purpose, partitions] = name
        franz("prefer", self.cluster, "-topic", self.topics[purpose, partitions], "-count", partitions)
        return self.topics[purpose, partitions]

    def delete_topics(self) -> None:
        # Kafka's widest topic holds little data, and takes long to create.
        keys = [key for key in self.topics if not self.cluster.has_jit or key[1] <= SMALL.partitions]
        self.cluster.delete(*(self.topics.pop(key) for key in keys))

    def command(self, topic: str, load: Load, flags: dict[str, object]) -> list[str]:
        members = self.cluster.members
        flags = {"bootstrap": ",".join(member.secured if load.tls else member.bootstrap for member in members), "topic": topic,
                 "records": load.records, "batches": load.batches, "connections": load.connections, "pipelined": load.pipelined,
                 "every": f"{load.every_ms}ms", "consumers": load.consumers, "authority": AUTHORITY if load.tls else "", **flags}
        return [str(WORK / "franz-go"), "flood", *(f"-{flag}={value}" for flag, value in flags.items()),
                *(f"-pid={member.process.pid}" for member in members)]

    def flood(self, topic: str, load: Load, flags: dict[str, object]) -> Figures:
        seen: Figures = json.loads(run(*self.command(topic, load, flags)))
        return seen

    def write_once(self, topic: str, partitions: int, connections: int = VOTERS) -> Figures:
        return self.flood(topic, Load(partitions, 1, batches=8, connections=connections), {"once": True})

    @contextmanager
    def background(self, topic: str, load: Load, flags: dict[str, object]) -> Iterator[subprocess.Popen[str]]:
        """A generator that has finished its warm-up."""
        with subprocess.Popen(self.command(topic, load, {"supervised": True, **flags}), text=True,
                              stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as generator:
            try:
                if not generator.stdout or not generator.stdout.readline():
                    raise Failed(f"the load generator failed: {generator.communicate()[1]}")
                yield generator
            finally:
                generator.kill()


def named(seen: Figures) -> Figures:
    return {name: seen[key] for name, key in FIGURES.items() if key in seen}


def generated(load: Load, side: Contender) -> Figures:
    topic = side.topic(load.partitions)
    settle()
    seen = side.flood(topic, load, limits(side.plan))
    if seen["bytes_in_flight"] != load.request_bytes * load.requests_in_flight:
        raise Failed(f"the generator had only {seen['bytes_in_flight']} bytes in flight, because a broker leads too few partitions")
    if load.consumers:
        produced, consumed = seen["mb_per_s"], seen["consumed_mb_per_s"]
        return named(seen) | {"MB/s": min(produced, consumed), "produced MB/s": produced, "consumed MB/s": consumed}
    return named(seen)


def floor(load: Load, modes: tuple[str, ...], plan: Namespace) -> Figures:
    """The figures of the fastest mode."""
    directory, by_mode = RUN / "floor", {}
    directory.mkdir(parents=True, exist_ok=True)
    for mode in modes:
        settle()
        by_mode[mode] = named(json.loads(run(
            WORK / "floor_replicas", directory, mode, load.request_bytes, load.requests_in_flight, load.partitions,
            plan.row_warm_up, plan.row_mb * 1e6 * WARM_UP_SHARE, plan.row_seconds, plan.row_mb * 1e6)))
    return max(by_mode.values(), key=lambda seen: seen["MB/s"]) | {f"{mode} MB/s": seen["MB/s"] for mode, seen in by_mode.items()}


def franz_go(cluster: WarmCluster, topic: str, records: int) -> float:
    return float(franz("bulk", cluster, "-topic", topic, "-records", records)["mb_per_s"])


def librdkafka(cluster: WarmCluster, topic: str, records: int) -> float:
    lines = RUN / "lines"
    lines.write_bytes((base64.b64encode(os.urandom(SIZE))[:SIZE] + b"\n") * records)
    began = time.monotonic()
    run("kcat", "-F", os.devnull, "-P", "-b", cluster.bootstrap, "-t", topic, "-X", "acks=all", "-l", lines)
    seconds = time.monotonic() - began
    lines.unlink()
    return records * SIZE / 1e6 / seconds


def java(cluster: WarmCluster, topic: str, records: int) -> float:
    output = run("java", "-cp", f"{WORK}/tools/*", "org.apache.kafka.tools.ProducerPerformance", "--topic", topic,
                 "--num-records", records, "--record-size", SIZE, "--throughput", -1,
                 "--producer-props", f"bootstrap.servers={cluster.bootstrap}", "acks=all")
    total = re.search(rf"^{records} records sent, ([\d.]+) records/sec", output, re.MULTILINE)
    if not total:
        raise Failed(f"ProducerPerformance did not send all records:\n{output[-2000:]}")
    return float(total[1]) * SIZE / 1e6


def real_client(produce: Callable[[WarmCluster, str, int], float], side: Contender) -> Figures:
    topic, records = side.topic(SMALL.partitions), int(side.plan.row_mb * 1e6 / SIZE)
    own = limits(side.plan)
    side.flood(topic, SMALL, {"measure": own["warm-up"], "measure-bytes": own["warm-up-bytes"]})
    settle()
    rate, cpu_s = side.cluster.cpu_during(lambda: produce(side.cluster, topic, records))
    return {"MB/s": rate, "CPU s/GB": cpu_s / (records * SIZE / 1e9)}


def bystander(side: Contender, disturb: Callable[[], Figures], usual: Callable[[], object] | None = None) -> Figures:
    """The latency of an unrelated producer during `usual` (default: no other load), and then during `disturb`."""
    topic = side.topic(BYSTANDER.partitions, "bystander")
    figures: Figures = {}

    def observe(prefix: str, work: Callable[[], object]) -> None:
        settle()
        with side.background(topic, BYSTANDER, {"warm-up": f"{side.plan.row_warm_up}s"}) as generator:
            work()
            output, errors = generator.communicate()
            if generator.returncode:
                raise Failed(f"the bystander failed: {errors}")
        seen = named(json.loads(output))
        figures.update({prefix + name: seen[name] for name in ("p50 ms", "p99 ms", "longest ms", "measured s")})

    observe("usual ", usual or (lambda: time.sleep(side.plan.row_seconds)))
    observe("", lambda: figures.update(disturb()))
    return figures


def catch_up_read(side: Contender) -> Figures:
    members, is_new = side.cluster.members, ("backlog", 1) not in side.topics
    topic = side.topic(1, "backlog")
    if is_new:
        side.flood(topic, Load(1, 256), {"measure-bytes": limits(side.plan)["measure-bytes"]})

    def disk_reads() -> int:
        return sum(int(Path(f"/proc/{member.process.pid}/io").read_text().split("read_bytes:")[1].split()[0]) for member in members)

    def read() -> Figures:
        began, before, fetched = time.monotonic(), disk_reads(), 0
        while not fetched or time.monotonic() - began < side.plan.row_seconds:
            for member in members:
                forget(member, topic)
            fetched += franz("catch-up", side.cluster, "-topic", topic)["bytes"]
        share = (disk_reads() - before) / fetched
        if share < 0.5:
            raise Failed(f"only {share:.0%} of the catch-up read came from disk; raise --row-mb")
        return {"read MB/s": fetched / 1e6 / (time.monotonic() - began), "share from disk": share}

    return bystander(side, read)


def segment_rolls(side: Contender) -> Figures:
    load = Load(3, 64, connections=3, every_ms=10)
    steady, rolling = side.topic(3, "steady"), side.topic(3, "rolling", f"segment.bytes={4 << 20}")
    # Each partition fills a segment in 0.64 s.
    flags: dict[str, object] = {"measure": f"{max(side.plan.row_seconds, 1)}s"}

    def segments() -> int:
        return sum(1 for member in side.cluster.members for _ in member.dir.glob(f"data/{rolling}-*/*.log"))

    before = segments()
    figures = bystander(side, lambda: {"MB/s": side.flood(rolling, load, flags)["mb_per_s"]}, lambda: side.flood(steady, load, flags))
    if segments() == before:
        raise Failed("no segment was rolled; raise --row-seconds")
    return figures | {"rolls": segments() - before}


def first_writes(side: Contender) -> Figures:
    topic = side.create("first", 3_000)

    def write() -> Figures:
        seconds = side.write_once(topic, 3_000)["seconds"]
        # A broker may create and flush the files after it has acknowledged the records.
        time.sleep(side.plan.row_seconds)
        return {"acknowledged s": seconds}

    return bystander(side, write)


def recovery(side: Contender) -> Figures:
    """Kills all brokers, so that no failover hides the time of log recovery."""
    cluster, topic, own = side.cluster, side.topic(SMALL.partitions), limits(side.plan)
    settle()
    with side.background(topic, SMALL, {"warm-up": own["measure"], "warm-up-bytes": own["measure-bytes"]}):
        for member in cluster.members:
            member.process.send_signal(signal.SIGKILL)
    for member in cluster.members:
        member.process.wait()
    began = time.monotonic()
    for member in cluster.members:
        member.spawn()
    for member in cluster.members:
        member.until_metadata(began + SERVING_WITHIN_S)
    while True:
        try:
            # Six connections can be divided among one, two or three leaders.
            side.write_once(topic, SMALL.partitions, connections=6)
            break
        except Failed:
            if time.monotonic() - began > SERVING_WITHIN_S:
                raise
            time.sleep(0.05)
    writable = time.monotonic() - began
    franz("in-sync", cluster, "-topic", topic, "-count", SMALL.partitions)
    return {"writable s": writable, "in sync s": time.monotonic() - began}


@dataclass(frozen=True)
class Row:
    """`kind` selects the row's figures and goals in the report."""

    name: str
    kind: str
    work: Load | Callable[[Contender], Figures]
    floors: tuple[str, ...] = ()


THROUGHPUT = [
    Row("16 KiB × 96", "small", SMALL, ("journal",)),
    Row("16 KiB × 960", "small", replace(SMALL, partitions=960), ("journal",)),
    Row("256 KiB × 1", "large", Load(1, 256), ("direct", "buffered")),
    Row("256 KiB × 12", "large", Load(12, 256), ("direct", "buffered")),
    Row("1 KiB from 96 connections", "requests", Load(96, 1, connections=96, pipelined=1)),
    Row("a fixed 20 MB/s", "paced", Load(96, 16, batches=2, every_ms=10)),
    Row("16 KiB × 96 with a consumer group", "small", replace(SMALL, consumers=2)),
    Row("16 KiB × 96 with TLS", "small", replace(SMALL, tls=True)),
    Row("client: librdkafka", "client", lambda side: real_client(librdkafka, side)),
    Row("client: franz-go", "client", lambda side: real_client(franz_go, side)),
    Row("client: Java", "client", lambda side: real_client(java, side)),
]
# All rounds of a stage precede the next stage. The first writes are last, because their partitions remain.
STAGES = [
    THROUGHPUT,
    [Row("bystander of a catch-up read", "bystander", catch_up_read), Row("bystander of segment rolls", "bystander", segment_rolls)],
    [Row("kill -9 under load", "recovery", recovery)],
    [Row("bystander of first writes to 3,000 partitions", "bystander", first_writes)],
]
