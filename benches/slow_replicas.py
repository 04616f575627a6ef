"""`versus.py --slow-replicas`: latency while one of three replicas is faulty, and failover, with and without quorum.acks."""

import os
import signal
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import cluster_work
import fetch
import network
from clusters import Cluster, DohleCluster, TunedKafkaCluster
from disk import settle
from fetch import WORK
from generator import FLUSH_EACH, Contender, Load, until_warm
from results import Figures, Results, cell, markdown, meets, ratios
from rounds import RIVAL
from runner import Benchmark, Head, Session, Step, alternating, select
from work import franz
from write_path_report import marked, with_legend
from write_path_work import SMALL, generated

# Applies a fault, given the leader and a follower, and registers its repair.
Fault = Callable[[Any, Any, ExitStack], None]

OPTIONS = ("against", "skip", "row_seconds", "row_warm_up", "row_mb", "disk_gb", "kafka_warm_up", "warm_up_limit", "kafka_set")
PLAIN, QUORUM, KAFKA, FLUSHING = "dohle", "dohle, quorum.acks", "Kafka, not durable", "Kafka, durable"
TOPIC_OPTIONS = {PLAIN: [], QUORUM: ["quorum.acks=true"], KAFKA: [], FLUSHING: [FLUSH_EACH]}
FLUSH_DELAY_MS = 200
# 200 records per second. Each connection's interval exceeds the delay, so one slow flush does not hold up its next request.
PACED = Load(1, 1, connections=50, every_ms=250)
HEALTHY, FULL_SPEED = "healthy", "healthy, 16 KiB × 96"
SHOWN = ["p50 ms", "p99 ms", "longest ms", "MB/s", "compiler %", "median gap ms", "every leader answers s", "idle CPU %"]


def add_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("--slow-replicas", action="store_true", help="measure latency with one faulty replica, and failover; needs root")


def slow_disk(broker: Any, repairs: ExitStack) -> None:
    (broker.dir / "slow").touch()
    repairs.callback((broker.dir / "slow").unlink)


def pause(_: Any, follower: Any, repairs: ExitStack) -> None:
    follower.signal(signal.SIGSTOP)
    repairs.callback(follower.signal, signal.SIGCONT)


def cut_off(leader: Any, follower: Any, repairs: ExitStack) -> None:
    """A wrong hardware address drops the follower's packets silently. Both brokers still reach the controller."""
    neighbor = f"{leader.host} dev to-{leader.host}"
    network.ip(follower.host, f"neighbor replace {neighbor} lladdr 02:00:00:00:00:01 nud permanent")
    repairs.callback(network.ip, follower.host, f"neighbor delete {neighbor}")


FAULTS: dict[str, Fault] = {
    HEALTHY: lambda *_: None,
    "slow follower": lambda _, follower, repairs: slow_disk(follower, repairs),
    "slow leader disk": lambda leader, _, repairs: slow_disk(leader, repairs),
    "paused follower": pause,
    "cut-off follower": cut_off,
}


def latency(fault: Fault, side: Contender) -> Figures:
    cluster = side.cluster
    cluster.wait_for_brokers()
    topic = f"paced-{next(cluster.topic_numbers)}"
    # The follower has the higher id, so it is never broker 1, whose namespace the generator shares.
    placed = franz("place", cluster, "-topic", topic, "-controller-last", *(f"-config={option}" for option in side.topic_options))
    leader, follower = (cluster.members[int(placed[role]) - 1] for role in ("leader", "follower"))
    franz("prefer", cluster, "-topic", topic)
    side.write_once(topic, 1, 1)
    settle()

    def disturb() -> None:
        with ExitStack() as repairs:
            fault(leader, follower, repairs)
            time.sleep(side.plan.row_seconds)

    figures = side.observe(topic, PACED, disturb)
    franz("in-sync", cluster, "-topic", topic)
    cluster.delete(topic)
    return {name: value for name, value in figures.items() if name != "MB/s"}


def measure(row: str, name: str, side: Contender) -> Figures:
    side.begin_row(TOPIC_OPTIONS[name])
    if row == FULL_SPEED:
        return generated(SMALL, side.plan.row_seconds, side)
    return until_warm(lambda _: latency(FAULTS[row], side), side.plan.warm_up_limit)


def idle(cluster: Cluster, partitions: int, seconds: float, configs: list[str]) -> Figures:
    franz("in-sync", cluster, "-topic", cluster.create("idle", partitions, *configs), "-count", partitions)
    # Brokers create the directories of new partitions in the background.
    time.sleep(seconds)
    _, cpu_s = cluster.cpu_during(lambda: time.sleep(seconds))
    return {"idle CPU %": cpu_s / seconds / cluster.size * 100}


def fresh_rows(plan: Namespace) -> dict[str, Callable[..., Figures]]:
    """Each needs a new cluster. Kafka creates at most 9,999 partitions per request."""
    times, partitions = (1, 2_000) if plan.quick else (3, 9_999)
    return {"failover after kill -9": partial(cluster_work.killed, times=times),
            "failover of a paused leader": partial(cluster_work.stopped, times=times),
            "failover of 10,000 partitions": partial(cluster_work.many_failed_over, partitions=partitions),
            "10,000 idle partitions": partial(idle, partitions=partitions, seconds=plan.row_seconds)}


def cluster_of(name: str, plan: Namespace, namespaced: bool = False) -> Cluster:
    options = ["min.insync.replicas=2", "auto.leader.rebalance.enable=false"]
    if name == KAFKA:
        return TunedKafkaCluster([*options, *plan.kafka_set], namespaced=namespaced)
    return DohleCluster([*options, "auto.rebalance.enable=false", *plan.set], namespaced=namespaced, binary=fetch.binary_of(plan))


@contextmanager
def started(name: str, plan: Namespace) -> Iterator[Contender]:
    cluster = cluster_of(name, plan, namespaced=True)
    # The path is relative to each broker's directory.
    cluster.wrapper = [str(WORK / "slow_flushes"), "slow", str(FLUSH_DELAY_MS)]
    with network.zoned(), cluster:
        side = Contender(cluster, plan)
        if cluster.has_jit:
            side.warm_up_jvm()
        yield side


def sessions(plan: Namespace, rows: list[str], _: Results) -> Iterator[Session]:
    fresh, groups = fresh_rows(plan), [[PLAIN], [QUORUM], *([[KAFKA, FLUSHING]] if plan.against == RIVAL else [])]
    for number in range(plan.rounds):
        for names in alternating(groups, number):
            first = names[0]
            # The wrapper intercepts every flush, which would lower the throughput of a Kafka that flushes each batch.
            steps = [Step(row, name, number, partial(measure, row, name)) for name in names for row in rows
                     if row not in fresh and (name, row) != (FLUSHING, FULL_SPEED)]
            yield Session(partial(started, first, plan), steps, lambda side: side.cluster.has_jit and side.cluster.is_running())
            for row in (row for row in rows if row in fresh):
                yield Session(partial(cluster_of, first, plan), [Step(row, first, number, partial(fresh[row], configs=TOPIC_OPTIONS[first]))])


def goals_table(results: Results) -> str:
    lines = []
    for row, sides in results.items():
        base, label = sides.get(PLAIN, {}), "without the option"
        goals = [("median gap ms", "≤", 2.0), ("every leader answers s", "≤", 2), ("idle CPU %", "≤", 1.1), ("MB/s", "≥", 1)]
        if row == HEALTHY:
            goals = [("p99 ms", "≤", 1)]
        elif row in FAULTS:
            base, label, goals = results.get(HEALTHY, {}).get(QUORUM, {}), HEALTHY, [("p99 ms", "≤", 2)]
        for figure, sign, bound in goals:
            if values := ratios(sides.get(QUORUM, {}).get(figure, []), base.get(figure, [])):
                lines.append([row, f"{figure} / {label}", cell(values), f"{sign} {bound:g}", "yes" if meets(values, sign, bound) else "no"])
    return markdown([QUORUM, "comparison", "ratio", "goal", "met"], lines)


def render(_: Head, results: Results) -> str:
    lines = [[row, figure, *(marked(sides[name], [figure]) if figure in sides.get(name, {}) else "" for name in TOPIC_OPTIONS)]
             for row, sides in results.items() for figure in SHOWN if any(figure in figures for figures in sides.values())]
    return (f"{with_legend(markdown(['workload', 'figure', *TOPIC_OPTIONS], lines))}\n"
            "A fault is repaired at the end of its row, so the row's length limits the latencies. A slow disk delays only flushes.\n"
            f"Failover and idle partitions are measured on new processes, so Kafka is not warm for them.\n\n{goals_table(results)}")


def benchmark(parser: ArgumentParser, plan: Namespace) -> Benchmark:
    if plan.against not in (RIVAL, "none"):
        parser.error(f"with --slow-replicas, --against is {RIVAL} (Kafka) or none")
    if plan.quick:
        plan.row_seconds, plan.kafka_warm_up, plan.warm_up_limit = plan.row_seconds / 5, plan.kafka_warm_up / 5, plan.warm_up_limit / 5
    rows = select([FULL_SPEED, *FAULTS, *fresh_rows(plan)], plan)

    def prepare() -> list[str]:
        if os.geteuid():
            parser.error("--slow-replicas creates network namespaces; run the script as root")
        fetch.build_franz_go()
        fetch.compile_c("slow_flushes.c")
        return [fetch.prepare_dohle(plan), *([fetch.prepare_kafka()] if plan.against == RIVAL else [])]

    return Benchmark("slow replicas", prepare, partial(sessions, plan, rows), render)
