#!/usr/bin/env python3
"""Shows on a small machine what limits a server with many cores, or with cloud volumes. Needs root."""

import os
import struct
import sys
import time
from argparse import ArgumentParser, Namespace
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import quick
from brokers import RUN
from fetch import WORK, run
from generator import Contender, Load
from results import Figures
from runner import Session, Step, alternating, execute_sessions, select
from write_path_work import SMALL

# The name of the counters of `modeled_disk.c`, in each broker's working directory.
DISK_STATS = "disk-stats"
JOURNAL_BYTES = 64 << 20
FLUSH_MS = 4
REPLICAS_SLOWDOWN, VOLUME_SLOWDOWN = 8, 16


def thread_seconds(pid: int) -> tuple[float, dict[str, float]]:
    """The CPU time of a process, and of each of its threads that has no siblings."""
    threads = defaultdict(list)
    for task in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):
            threads[(task / "comm").read_text().strip()].append(int((task / "schedstat").read_text().split()[0]) / 1e9)
    return time.clock_gettime(~pid << 3 | 2), {name: times[0] for name, times in threads.items() if len(times) == 1}


def cores(side: Contender) -> Figures:
    """All CPU time divided by that of the busiest single thread: the number of cores that one log directory can keep busy."""
    topic, pid, figures = side.topic(96), side.cluster.members[0].process.pid, {}
    loads = {"1 KiB": Load(96, 1, connections=96, pipelined=1), "32 × 1 KiB": Load(96, 1, batches=32), "8 × 16 KiB": SMALL}
    for name, load in loads.items():
        side.flood(topic, load, side.limits(1))
        total_before, before = thread_seconds(pid)
        side.flood(topic, load, side.limits(3))
        total, after = thread_seconds(pid)
        seconds, thread = max((after[thread] - before.get(thread, 0), thread) for thread in after)
        figures[f"cores, {name}"] = (total - total_before) / seconds
        print(f"         {name}: limited by {thread}", file=sys.stderr)
    return figures


@contextmanager
def on_modeled_disk(disk: str, slowdown: int, size: int, binary: Path, plan: Namespace) -> Iterator[Contender]:
    """`disk` has the MB/s, the operations per second and the latency in µs."""
    RUN.mkdir(exist_ok=True)
    run("mount", "-t", "tmpfs", "-o", "size=6g", "tmpfs", RUN)
    environment = [f"LD_PRELOAD={WORK}/modeled_disk.so", f"DISK={disk}", f"SLOWDOWN={slowdown}", f"DISK_STATS={DISK_STATS}"]
    try:
        with quick.started(binary, size, environment, plan) as side:
            directories = [member.dir for member in side.cluster.members]
            for _ in range(12):
                side.flood(side.topic(96), replace(SMALL, connections=3, every_ms=36), side.limits(3))
                if all(sum(file.stat().st_size for file in path.glob("data/*.journal")) >= JOURNAL_BYTES for path in directories):
                    break
            for path in directories:
                with open(path / DISK_STATS, "r+b") as stats:
                    stats.write(b"\1")
            yield side
    finally:
        run("umount", "--lazy", RUN)


def replicas(side: Contender) -> Figures:
    """The median latency of 1,000 small requests per second to three replicas."""
    load = Load(96, 1, connections=48, every_ms=48 * REPLICAS_SLOWDOWN)
    seen = side.flood(side.topic(96), load, {"warm-up": f"{REPLICAS_SLOWDOWN // 2}s", "measure": f"{2 * REPLICAS_SLOWDOWN}s"})
    return {"flush times": seen["p50_ms"] / REPLICAS_SLOWDOWN / FLUSH_MS}


def volume(side: Contender) -> Figures:
    """16 KiB × 96 at 70 MB/s."""
    def busy_s() -> float:
        return float(struct.unpack_from("q", (side.cluster.members[0].dir / DISK_STATS).read_bytes(), 8)[0] / 1e9)

    topic, load = side.topic(96), replace(SMALL, connections=48, every_ms=90 * VOLUME_SLOWDOWN)
    began, before = time.monotonic(), busy_s()
    seen = side.flood(topic, load, {"warm-up": f"{VOLUME_SLOWDOWN}s", "measure": f"{4 * VOLUME_SLOWDOWN}s"})
    return {"disk busy %": 100 * (busy_s() - before) / (time.monotonic() - began) * VOLUME_SLOWDOWN,
            "p50 ms": seen["p50_ms"] / VOLUME_SLOWDOWN, "p99.9 ms": seen["p999_ms"] / VOLUME_SLOWDOWN}


def main() -> int:
    parser = ArgumentParser(description=__doc__)
    quick.add_binaries(parser)
    plan = parser.parse_args()
    rows: dict[str, tuple[Callable[..., AbstractContextManager[Contender]], Callable[[Contender], Figures]]] = {
        "cores": (partial(quick.started, size=1, environment=[]), cores),
        "replicas": (partial(on_modeled_disk, f"1000 100000 {FLUSH_MS * 1000}", REPLICAS_SLOWDOWN, 3), replicas),
        "volume": (partial(on_modeled_disk, "125 3000 1000", VOLUME_SLOWDOWN, 1), volume),
    }
    names = select(list(rows), plan)
    if os.geteuid() and names != ["cores"]:
        parser.error("the modeled disks need root; run this with sudo, or with --only cores")
    sessions = [Session(partial(rows[name][0], binary=binary, plan=plan), [Step(name, binary.name, number, rows[name][1])])
                for name in names for number in range(plan.rounds) for binary in alternating(plan.binaries or [quick.BROKER], number)]
    return execute_sessions("large-server", partial(quick.prepare, plan, "modeled_disk"), sessions, plan.rounds)


if __name__ == "__main__":
    sys.exit(main())
