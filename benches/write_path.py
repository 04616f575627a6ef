"""The options and main loop of `versus.py --write-path`. Each contender keeps one cluster for all rounds. Owner: benches."""

import itertools
import json
import os
import shutil
import sys
import time
from argparse import ArgumentParser, Namespace
from contextlib import ExitStack
from pathlib import Path

import fetch
import report
import secured
from brokers import sweep
from ensembles import VOTERS
from fetch import DOHLE, WORK, Failed, run
from replication_goals import Results
from replication_work import between
from rounds import RIVAL
from warm_clusters import WarmCluster, WarmDohle, WarmKafka
from work import PAGE_CACHE
from write_path_report import TITLES, tables
from write_path_work import SMALL, STAGES, THROUGHPUT, WARM_UP_SHARE, Contender, Load, Row, floor, generated, limits, settle

RESERVED_BYTES = 3e9
DISCARDS_WITHIN_S = 15
OWN_OPTIONS = ("contenders", "disturbed", "old", "skip", "row_seconds", "row_warm_up", "row_mb", "kafka_warm_up")


def add_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument_group("the write path").add_argument
    add("--write-path", action="store_true", help="run the write path's benchmarks instead of the others")
    add("--contenders", nargs="+", choices=list(TITLES), help="relaxed is dohle without durability (default: all; old needs --old)")
    add("--disturbed", nargs="+", choices=["dohle", "relaxed", "old"], default=["dohle", "old"],
        help="the contenders that also run the bystander and kill -9 rows (default: dohle old)")
    add("--old", metavar="BINARY", help="an older dohle binary")
    add("--skip", nargs="+", default=[], metavar="WORD", help="omit benchmarks whose name contains one of these")
    add("--row-seconds", type=between(float, 0.1, 60), default=3, metavar="S", help="time limit of a measurement (default: 3)")
    add("--row-mb", type=between(float, 5, 100_000), default=300, metavar="MB", help="size limit of a measurement (default: 300)")
    add("--row-warm-up", type=between(float, 0.01, 60), default=0.5, metavar="S", help="warm-up of each measurement (default: 0.5)")
    add("--kafka-warm-up", type=between(float, 0, 3600), default=170, metavar="S", help="warm-up of the Kafka cluster (default: 170)")


def check_arguments(parser: ArgumentParser, plan: Namespace) -> None:
    """Rejects options that would have no effect, and completes the defaults."""
    others = ("against", "delay_ms", "rates", "step_seconds", "partitions", "records", "warm_up_limit")
    for option in others if plan.write_path else OWN_OPTIONS:
        if getattr(plan, option) != parser.get_default(option):
            parser.error(f"--{option.replace('_', '-')} {'does not apply to' if plan.write_path else 'needs'} --write-path")
    if not plan.write_path:
        return
    plan.contenders = [name for name in TITLES if (name in plan.contenders if plan.contenders else name != "old" or plan.old)]
    if ("old" in plan.contenders) != bool(plan.old):
        parser.error("--old and the contender old need each other")
    if plan.this == RIVAL:
        parser.error("with --write-path, select Kafka with --contenders")
    for binary in (plan.old, plan.this != "dohle" and plan.this):
        if binary and not Path(binary).is_file():
            parser.error(f"{binary} is not a file")
    if plan.quick:
        plan.row_seconds, plan.row_mb, plan.kafka_warm_up = plan.row_seconds / 5, plan.row_mb / 5, plan.kafka_warm_up / 5


def binary_of(name: str, plan: Namespace) -> Path:
    return Path(plan.old if name == "old" else DOHLE if plan.this == "dohle" else plan.this).resolve()


def prepare(plan: Namespace, rows: list[Row]) -> list[str]:
    """Builds what the rows and contenders need, and returns the versions."""
    WORK.mkdir(parents=True, exist_ok=True)
    versions, names = [], {row.name for row in rows}
    if "client: librdkafka" in names:
        if not shutil.which("kcat"):
            sys.exit("kcat is missing; install it, or pass --skip librdkafka")
        versions.append("librdkafka " + run("kcat", "-V").split(", librdkafka ")[1].split()[0])
    if "client: Java" in names:
        fetch.maven("tools", f"org.apache.kafka:kafka-tools:{fetch.TOOLS}")
        versions.append(f"Kafka tools {fetch.TOOLS}")
    if {"dohle", "relaxed"} & set(plan.contenders):
        if plan.this == "dohle":
            fetch.build_dohle()
        versions.append(" ".join([run(binary_of("dohle", plan), "--version").strip(), *plan.set]))
    if plan.old:
        versions.append("older " + run(binary_of("old", plan), "--version").strip())
    if "kafka" in plan.contenders:
        fetch.maven("kafka", f"org.apache.kafka:kafka_2.13:{fetch.KAFKA}")
        versions.append(f"Apache Kafka {fetch.KAFKA} after {plan.kafka_warm_up:g} s of warm-up")
    if "floor" in plan.contenders:
        fetch.compile_c("floor_replicas.c")
    run("go", "build", "-o", WORK / "franz-go", ".", cwd=fetch.CLIENTS / "franz-go")
    fetch.make_certificate()
    return versions


def cluster_of(name: str, plan: Namespace) -> WarmCluster:
    # The generator does not follow leader changes.
    options = [*secured.TLS, "auto.leader.rebalance.enable=false"]
    if name == "kafka":
        return WarmKafka(options, plan)
    own = {"dohle": plan.set, "relaxed": [*plan.set, *PAGE_CACHE], "old": []}[name]
    # A scrubber would read from the shared disk during another contender's measurement.
    return WarmDohle([*options, "auto.rebalance.enable=false", "log.scrub.max.bytes.per.second=0", *own], plan, binary_of(name, plan))


class Comparison:
    def __init__(self, plan: Namespace, rows: list[Row]) -> None:
        self.plan, self.rows, self.began = plan, rows, time.monotonic()
        self.head = {"load_before": os.getloadavg()[0], "versions": prepare(plan, rows), "machine": report.machine(), "plan": vars(plan)}
        self.running: dict[str, Contender] = {}
        self.results: Results = {}
        self.failures: list[str] = []
        self.row_bytes = plan.row_mb * 1e6 * (1 + WARM_UP_SHARE) * VOTERS

    def log(self, message: str) -> None:
        print(f"{time.monotonic() - self.began:5.0f} s  {message}", file=sys.stderr, flush=True)

    def fail(self, step: str, failure: Exception) -> None:
        self.failures.append(f"{step}: {failure}")
        self.log(f"FAILED {self.failures[-1]}")

    def takes_part(self, name: str, row: Row) -> bool:
        return bool(row.floors) if name == "floor" else row in THROUGHPUT or name in self.plan.disturbed

    def start(self, name: str, cleanup: ExitStack) -> None:
        try:
            side = self.running[name] = Contender(cleanup.enter_context(cluster_of(name, self.plan)))
            self.log(f"started {name}")
            if side.cluster.has_jit:
                self.warm_up_jvm(side)
            else:
                side.flood(side.topic(SMALL.partitions), SMALL, limits(self.plan))
        except (Failed, OSError) as failure:
            self.fail(f"start and warm-up of {name}", failure)

    def warm_up_jvm(self, side: Contender) -> None:
        loads = [(row.name, row.work) for row in self.rows if isinstance(row.work, Load)] or [(THROUGHPUT[0].name, SMALL)]
        end = time.monotonic() + self.plan.kafka_warm_up
        for name, load in itertools.cycle(loads):
            if (remaining := end - time.monotonic()) <= 0:
                break
            self.reserve(self.row_bytes)
            flags = limits(self.plan) | {"warm-up": "0s", "measure": f"{min(remaining, 3):.3f}s"}
            self.log(f"warm-up | {name} | MB/s = {side.flood(side.topic(load.partitions), load, flags)['mb_per_s']:.3g}")
        side.delete_topics()

    def reserve(self, needed: float) -> None:
        """Deletes the topics if less than `needed` is free, and waits for the discards."""
        if shutil.disk_usage(WORK).free >= needed + RESERVED_BYTES:
            return
        self.log("deleting topics to free disk space")
        for name, side in self.running.items():
            try:
                side.delete_topics()
            except Failed as failure:
                self.fail(f"deleting the topics of {name}", failure)
        settle(DISCARDS_WITHIN_S)
        if shutil.disk_usage(WORK).free < self.row_bytes + RESERVED_BYTES:
            sys.exit(f"not enough disk space in {WORK}; lower --row-mb")

    def measure(self, row: Row, name: str, number: int) -> None:
        step, work = f"round {number + 1} | {row.name} | {name}", row.work
        self.reserve(self.row_bytes)
        try:
            if isinstance(work, Load):
                figures = floor(work, row.floors, self.plan) if name == "floor" else generated(work, self.running[name])
            else:
                figures = work(self.running[name])
        except (Failed, OSError) as failure:
            self.fail(step, failure)
        else:
            of_side = self.results.setdefault(row.name, {}).setdefault(name, {})
            for figure, value in figures.items():
                of_side.setdefault(figure, [None] * self.plan.rounds)[number] = value
            self.log(f"{step} | " + ", ".join(f"{figure} = {value:.4g}" for figure, value in figures.items()))
        for other, side in list(self.running.items()):
            if any(member.process.poll() is not None for member in side.cluster.members):
                self.fail(other, Failed(f"a broker exited; skipping the remaining rows\n{side.cluster.last_words()}"))
                self.running.pop(other).cluster.cleanup.close()
        self.save()

    def run_stage(self, rows: list[Row]) -> None:
        for name in [name for name in self.running if not self.takes_part(name, rows[0])]:
            self.running.pop(name).cluster.cleanup.close()
        settle(DISCARDS_WITHIN_S)
        last_round_bytes = 0
        for number in range(self.plan.rounds):
            self.reserve(last_round_bytes + self.row_bytes)
            free = shutil.disk_usage(WORK).free
            for row, name in itertools.product(rows, self.plan.contenders[::-1 if number % 2 else 1]):
                if name in ("floor", *self.running) and self.takes_part(name, row):
                    self.measure(row, name, number)
            last_round_bytes = max(last_round_bytes, free - shutil.disk_usage(WORK).free)

    def save(self) -> str:
        plan, machine = self.plan, self.head["machine"]
        text = (f"{machine['cpu']}, {machine['cores']} cores, {machine['filesystem']}; {'; '.join(self.head['versions'])}. "
                f"Rounds: {plan.rounds}. A measurement ends after {plan.row_seconds:g} s or {plan.row_mb:g} MB. "
                f"Cells show the median (minimum–maximum); ratios are computed within each round.\n\n{tables(self.results, self.rows)}"
                + "".join(f"\n* **failed**: {failure}" for failure in self.failures))
        (WORK / f"{plan.result}.md").write_text(text)
        (WORK / f"{plan.result}.json").write_text(json.dumps(self.head | {"results": self.results, "failures": self.failures}, indent=1))
        return text


def compare(plan: Namespace) -> int:
    """Returns the exit status."""
    names = [row.name for stage in STAGES for row in stage]

    def matches(row: Row, words: list[str]) -> bool:
        return any(word == row.name if word in names else word in row.name for word in words)

    rows = [row for stage in STAGES for row in stage if matches(row, plan.only or names) and not matches(row, plan.skip)]
    if plan.list or not rows:
        print("\n".join(names))
        return int(not plan.list)
    comparison = Comparison(plan, rows)
    sweep()
    with ExitStack() as cleanup:
        cleanup.callback(sweep)
        for name in plan.contenders:
            if name != "floor" and any(comparison.takes_part(name, row) for row in rows):
                comparison.start(name, cleanup)
        for stage in STAGES:
            if chosen := [row for row in stage if row in rows]:
                comparison.run_stage(chosen)
        print(comparison.save(), flush=True)
    return int(bool(comparison.failures))
