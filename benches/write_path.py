"""The options and sessions of `versus.py --write-path`. Both variants of Kafka share their processes, and so their warm-up.

Both systems run without automatic rebalancing, and with `min.insync.replicas=2` on three brokers. Kafka's broker session timeout is 60 s.
"""

import shutil
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path

import disk
import fetch
import secured
from clusters import Cluster, DohleCluster, TunedKafkaCluster
from fetch import run
from generator import FLUSH_EACH, Contender, Load, disk_budget, until_warm
from replication_work import between
from results import Figures, Results, present
from runner import Benchmark, Session, Step, alternating, select
from work import PAGE_CACHE
from write_path_report import DISK, TITLES, key, tables
from write_path_work import HALVED, HEADLINE, ROWS, Row, at_half_rate, generated

OPTIONS = ("contenders", "disturbed", "old", "skip", "brokers", "headline", "row_seconds", "row_warm_up", "row_mb", "disk_gb",
           "kafka_warm_up", "warm_up_limit", "kafka_set")
KAFKAS = ("kafka", "flushing")


def add_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument_group("the write path").add_argument
    add("--write-path", action="store_true", help="run the write path's benchmarks instead of the others")
    add("--brokers", nargs="+", type=int, choices=[1, 3], default=[1, 3], help="cluster sizes (default: 1 3)")
    add("--headline", action="store_true", help="only the rows that benches/README.md shows")
    add("--contenders", nargs="+", metavar="NAME",
        help=f"dohle, kafka, floor (the bare disk), relaxed (dohle without durability), flushing (Kafka with {FLUSH_EACH}) "
             "or old (default: all)")
    add("--disturbed", nargs="+", choices=["dohle", "relaxed", "kafka", "old"], default=["dohle", "old"],
        help="the contenders that also run the bystander and kill -9 rows (default: dohle old)")
    add("--old", metavar="BINARY", help="an older dohle binary, for the contender old")
    add("--skip", nargs="+", default=[], metavar="WORD", help="omit benchmarks whose name contains one of these")
    add("--row-seconds", type=between(float, 0.1, 60), default=20, metavar="S", help="length of a measurement (default: 20)")
    add("--row-mb", type=between(float, 5, 100_000), metavar="MB", help="size limit of a measurement (default: none)")
    add("--disk-gb", type=between(float, 0.1, 10_000), default=25, metavar="GB", help="disk space for all replicas (default: 25)")
    add("--row-warm-up", type=between(float, 0.01, 60), default=0.5, metavar="S", help="load before each measurement (default: 0.5)")
    add("--kafka-warm-up", type=between(float, 0, 3600), default=300, metavar="S",
        help="longest warm-up before Kafka's first row (default: 300); --warm-up-limit applies to each row")
    add("--kafka-set", action="append", default=[], metavar="KEY=VALUE", help="an additional broker option for Kafka")


def check_arguments(parser: ArgumentParser, plan: Namespace, contenders: list[str]) -> None:
    """Also completes the defaults."""
    if unknown := [name for name in plan.contenders or [] if name not in contenders]:
        parser.error(f"unknown contender {unknown[0]}; choose from {', '.join(contenders)}")
    plan.contenders = [name for name in contenders if (name in plan.contenders if plan.contenders else name != "old" or plan.old)]
    if ("old" in plan.contenders) != bool(plan.old):
        parser.error("--old and the contender old need each other")
    if plan.quick:
        plan.row_seconds, plan.kafka_warm_up, plan.warm_up_limit = plan.row_seconds / 5, plan.kafka_warm_up / 5, plan.warm_up_limit / 5


def prepare(plan: Namespace, names: set[str]) -> list[str]:
    versions = []
    if "client: librdkafka" in names:
        if not shutil.which("kcat"):
            sys.exit("kcat is missing; install it, or pass --skip librdkafka")
        versions.append("librdkafka " + run("kcat", "-V").split(", librdkafka ")[1].split()[0])
    if "client: Java" in names:
        fetch.maven("tools", f"org.apache.kafka:kafka-tools:{fetch.TOOLS}")
        versions.append(f"Kafka tools {fetch.TOOLS}")
    if {"dohle", "relaxed"} & set(plan.contenders):
        versions.append(fetch.prepare_dohle(plan))
    if plan.old:
        versions.append("older " + run(Path(plan.old).resolve(), "--version").strip())
    if set(KAFKAS) & set(plan.contenders):
        versions += [" ".join([fetch.prepare_kafka(), *plan.kafka_set]), run("java", "--version").splitlines()[0]]
    fetch.build_franz_go()
    fetch.make_certificate()
    return versions


def new_cluster(name: str, size: int, plan: Namespace) -> Cluster:
    # The generator does not follow leader changes.
    options = [*secured.TLS, "auto.leader.rebalance.enable=false", f"min.insync.replicas={min(size, 2)}"]
    if name in KAFKAS:
        # The controllers share the saturated disk and cores. A late heartbeat must not fence a broker.
        return TunedKafkaCluster([*options, "broker.session.timeout.ms=60000", *plan.kafka_set], size)
    own = {"dohle": plan.set, "relaxed": [*plan.set, *PAGE_CACHE], "old": []}[name]
    binary = Path(plan.old).resolve() if name == "old" else fetch.binary_of(plan)
    return DohleCluster([*options, "auto.rebalance.enable=false", *own], size, binary=binary)


@contextmanager
def started(name: str, size: int, plan: Namespace) -> Iterator[Contender]:
    with new_cluster(name, size, plan) as cluster:
        side = Contender(cluster, plan)
        if cluster.has_jit:
            side.warm_up_jvm()
        yield side


def measure(row: Row, name: str, results: Results, side: Contender) -> Figures:
    side.begin_row([FLUSH_EACH] if name == "flushing" else [])
    tail = disk.own_tail(side.plan.row_seconds / 4) if row.kind == "delivery" else {}
    return tail | measure_work(row, results, side)


def measure_work(row: Row, results: Results, side: Contender) -> Figures:
    work, seconds = row.work, side.plan.row_seconds
    if not isinstance(work, Load):
        if row.kind == "rates":
            # Each step has its own warm-up.
            return work(side)

        def attempt(_: bool) -> Figures:
            side.delete_topics()
            return work(side)

        return until_warm(attempt, side.plan.warm_up_limit)
    if row.name in HALVED:
        # All contenders get the same rate if the reference's is known.
        saturated, reference = HALVED[row.name]
        rates = present(results.get(key(side.cluster.size, saturated.name), {}).get(reference, {}).get("MB/s", []))
        highest = rates[0] if rates else generated(work, seconds, side)["MB/s"]
        side.delete_topics()
        return generated(at_half_rate(work, highest), min(3 * seconds, 120), side) | {"offered MB/s": highest / 2}
    return generated(work, seconds, side)


def probe_disk(size: int, plan: Namespace, _: None) -> Figures:
    budget = disk_budget(plan)
    return disk.probe(plan.row_seconds, int(min(budget, plan.row_mb * 1e6 * size if plan.row_mb else budget)), size)


def takes_part(name: str, row: Row, plan: Namespace) -> bool:
    # A restarted JVM cannot be warm.
    return row.kind not in ("bystander", "recovery") or name in plan.disturbed and (name, row.kind) != ("kafka", "recovery")


def sessions(plan: Namespace, rows: dict[int, list[Row]], results: Results) -> Iterator[Session]:
    """A warm-up takes longer than a round, so Kafka runs all its rounds in the same processes, after the others' first round."""
    def session(size: int, names: tuple[str, ...], numbers: Sequence[int]) -> Session:
        steps = [Step(key(size, row.name), name, number, partial(measure, row, name, results))
                 for name in names for number in numbers for row in rows[size] if name in plan.contenders and takes_part(name, row, plan)]
        # Only a JVM is worth keeping after a failure.
        return Session(partial(started, names[0], size, plan), steps, lambda side: side.cluster.has_jit and side.cluster.is_running())

    for size in rows:
        for number in range(plan.rounds):
            if "floor" in plan.contenders:
                yield Session(nullcontext, [Step(key(size, DISK), "floor", number, partial(probe_disk, size, plan))])
            for name in alternating(["dohle", "relaxed", "old"], number):
                yield session(size, (name,), [number])
            if number == 0:
                yield session(size, KAFKAS, range(plan.rounds))


def benchmark(parser: ArgumentParser, plan: Namespace) -> Benchmark:
    check_arguments(parser, plan, list(TITLES))
    names = select([row.name for row in ROWS], plan)
    rows = {size: [row for row in ROWS if row.name in names and size >= row.min_brokers and (not plan.headline or row in HEADLINE[size])]
            for size in plan.brokers}
    return Benchmark("write path", partial(prepare, plan, {row.name for chosen in rows.values() for row in chosen}),
                     partial(sessions, plan, rows), lambda _, results: tables(results))
