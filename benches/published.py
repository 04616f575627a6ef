"""The run behind the tables of benches/README.md. Owner: benches.

A JVM needs minutes to warm up, so each comparison starts its servers once and keeps them for all rounds.
"""

import os
import sys
import time
from argparse import Namespace
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import cluster_work
import ensemble_work
import group_work
import replication_work
import report
import secured
import work
import write_path
from brokers import Broker, Dohle, Kafka, let_the_disk_rest, sweep
from ensembles import DohleEnsemble, Ensemble, ZooKeeper
from fetch import Failed, build_dohle, prepare_ensembles, prepare_tiered, run
from replication_goals import FIXED_RATES
from rounds import Results, Suite
from warm_clusters import SHORT_PAUSES, WarmDohle, WarmKafka

Figures = dict[str, float]
Work = Callable[[Any], Figures]

SCALE = 0.2
RATES = [250, 1_000, 4_000, 10_000, 25_000]
ONE_BROKER = ("1,000 clients connect", "produce 1 KiB", "produce 100 B", "consume 1 KiB", "one at a time", "produce to consume, 1,000/s",
              "transactions, one producer", "transactions, 100 producers", "TLS produce and consume 1 KiB", "TLS handshakes", "share group of 10")
# These need new processes in each round. A warm-up would not change Kafka's result.
FRESH = ("cold start of an empty node", "command line, from start to answer", "kill -9 of a partition's leader")
DOHLE_ONLY = ("a partition's leader falls silent", "from three brokers to five", "3 replicas, by idle partitions", "compaction",
              "memory per offset, topics of 10 partitions", "registry, lookups by id", "registry, registrations", "registry, start with 10,000 schemas",
              "registry, produce with validation", "audit log, produce and consume", "tiered, catch-up read", "tiered, 100 ms per store request")


@dataclass
class Comparison:
    """`sides` has dohle first. `warm_up` runs once on dohle, and repeatedly on its rival."""

    sides: dict[str, Callable[[], Any]]
    rows: dict[str, Work]
    warm_up: list[Work] = field(default_factory=list)
    start: Callable[[Any], object] = lambda _: None


def then_delete_topics(measure: Work, broker: Broker) -> Figures:
    """Rows use fixed topic names."""
    def topics() -> set[str]:
        return {path.name.removesuffix("-0") for path in broker.dir.glob("data/[a-zA-Z]*-0") if path.is_dir()}

    try:
        return measure(broker)
    finally:
        for topic in topics():
            work.franz("delete", broker, "-topic", topic)
        time.sleep(0.5)


def start_ensemble(ensemble: Ensemble) -> None:
    ensemble.start()
    with ensemble.load() as load:
        load.create(ensemble_work.KEYS, ensemble_work.SMALL)


def metadata_rates(ensemble: Ensemble) -> Figures:
    shape = (2, ensemble_work.KEYS, ensemble_work.SIZE)
    leader = ensemble.leader()
    before = ensemble.members[leader].transactions()
    with ensemble.load() as load:
        writes = {outstanding: load.write(outstanding, *shape) for outstanding in ensemble_work.OUTSTANDING}
        reads = load.read(leader, ensemble_work.MOST_OUTSTANDING, *shape)
    if ensemble.members[leader].transactions() - before < sum(seen["count"] for seen in writes.values()):
        raise Failed("the leader committed fewer transactions than were acknowledged")
    return {f"writes/s, {outstanding} outstanding": seen["per_s"] for outstanding, seen in writes.items()} | {"reads/s": reads["per_s"]}


def comparisons(plan: Namespace) -> list[Comparison]:
    binary = write_path.binary_of("dohle", plan)
    options = [*secured.TLS, *SHORT_PAUSES]
    rows: dict[str, Work] = {name: partial(then_delete_topics, measure) for name, measure, *_ in work.rows(SCALE) + group_work.rows(SCALE) if name in ONE_BROKER}
    return [
        Comparison({"dohle": partial(Dohle, options, binary), "kafka": partial(Kafka, [*options, *group_work.ALONE, "log.initial.task.delay.ms=0"])},
                   rows, list(rows.values())),
        Comparison({"dohle": partial(DohleEnsemble, [], binary), "zookeeper": partial(ZooKeeper, [])},
                   {"metadata": metadata_rates}, [metadata_rates], start_ensemble),
        Comparison({"dohle": partial(WarmDohle, [], plan, binary), "kafka": partial(WarmKafka, [], plan)},
                   {FIXED_RATES: replication_work.fixed_rates}, [replication_work.warm_up_pass]),
    ]


def measure_warm(comparison: Comparison, results: Results, warm_up_s: float) -> None:
    with ExitStack() as cleanup:
        sides = []
        for name, create in comparison.sides.items():
            side = cleanup.enter_context(create())
            comparison.start(side)
            deadline = time.monotonic() + (0 if name == "dohle" else warm_up_s)
            passes = 0
            while not passes or time.monotonic() < deadline:
                comparison.warm_up[passes % len(comparison.warm_up)](side)
                passes += 1
            sides.append((name, side))
        for number in range(results.rounds):
            results.number = number
            for row, measure in comparison.rows.items():
                for name, side in sides[::-1] if results.number % 2 else sides:
                    let_the_disk_rest()
                    results.note(row, name, measure(side))


def measure_fresh(suite: Suite, results: Results, plan: Namespace) -> list[str]:
    """Returns the names of the measured rows."""
    rows = [(name, measure, ours, theirs if name in FRESH else None) for name, measure, ours, theirs in suite.rows(SCALE) if name in FRESH + DOHLE_ONLY]
    if suite.rows is cluster_work.rows:
        # The name of this row states its full size.
        rows += [(name, measure, ours, None) for name, measure, ours, _ in suite.rows(1) if name == "1,000 partitions failed over"]
    sides: list[Any] = [("dohle", partial(suite.ours, binary=write_path.binary_of("dohle", plan)), []), (suite.rival, suite.theirs, [])]
    for number in range(results.rounds):
        results.number = number
        results.measure_all(suite, rows, sides)
    return [name for name, *_ in rows]


def compare(plan: Namespace, suites: list[Suite]) -> int:
    """Returns the exit status."""
    plan.rates, plan.step_seconds, plan.row_seconds, plan.row_mb = RATES, 3, 2.5, 250
    plan.contenders = ["floor", "dohle", "relaxed", "kafka"]
    load_before = os.getloadavg()[0]
    if plan.this == "dohle":
        build_dohle()
    versions = [run(write_path.binary_of("dohle", plan), "--version").strip(), *prepare_tiered(True), *prepare_ensembles(True)]
    head = {"machine": report.machine(), "versions": versions, "rounds": plan.rounds, "scale": SCALE, "load_before": load_before, "delay_ms": 0}
    results, columns = Results(plan.rounds), []
    sweep()
    for number in range(plan.rounds):
        results.number = number
        results.note(report.FLOOR, "floor", work.floor(SCALE))
    for comparison in comparisons(plan):
        try:
            measure_warm(comparison, results, plan.kafka_warm_up)
        except (Failed, OSError) as failure:
            results.failures.append(f"{', '.join(comparison.rows)}: {failure}")
            print(results.failures[-1], file=sys.stderr, flush=True)
        columns.append((list(comparison.rows), *comparison.sides))
        report.write(head, results.figures, results.failures, columns, plan.result)
    failed = write_path.compare(Namespace(**vars(plan) | {"result": f"{plan.result}-write-path"}))
    for suite in suites:
        if rows := measure_fresh(suite, results, plan):
            columns.append((rows, "dohle", suite.rival))
    print(report.write(head, results.figures, results.failures, columns, plan.result), flush=True)
    sweep()
    return int(bool(failed or results.failures))
