#!/usr/bin/env python3
"""Compares the CPU time of two dohle binaries at equal rates. Both run at once, so the machine's variation affects them equally.

Each row lasts for 10 s or 1 GiB.
"""

import json
import sys
from argparse import ArgumentParser
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path

from brokers import Dohle, let_the_disk_rest
from fetch import WORK, build_franz_go, run
from generator import Load
from results import Figures
from runner import Session, Step, execute_sessions
from work import franz
from write_path_work import SMALL, at_rate, events

LOADS = {"events, lz4, 185 MB/s": at_rate(events("lz4"), 185),
         "1 KiB, 10,000 requests/s": Load(96, 1, connections=96, pipelined=1, every_ms=9.6),
         "16 KiB × 96, 80 MB/s": at_rate(replace(SMALL, connections=48), 80)}
SECONDS = 10


def cpu_s_per_gb(load: Load, broker: Dohle) -> float:
    flags = {"bootstrap": broker.bootstrap, "topic": "load", "records": load.records, "batches": load.batches, "connections": load.connections,
             "pipelined": load.pipelined, "every": f"{load.every_ms:.6f}ms", "codec": load.codec, "readers": load.readers,
             "warm-up": "1s", "measure": f"{SECONDS}s", "pid": broker.process.pid}
    return float(json.loads(run(WORK / "franz-go", "flood", *(f"-{flag}={value}" for flag, value in flags.items())))["cpu_s_per_gb"])


def measure(binaries: list[Path], load: Load, _: None) -> Figures:
    with Dohle([], binaries[0].resolve()) as first, Dohle([], binaries[1].resolve()) as second, ThreadPoolExecutor(2) as threads:
        for broker in first, second:
            franz("create", broker, "-topic", "load", "-partitions", load.partitions)
        let_the_disk_rest()
        above, below = threads.map(partial(cpu_s_per_gb, load), (first, second))
    return {"CPU s/GB of the first": above, "CPU s/GB of the second": below, "ratio": above / below}


def prepare() -> list[str]:
    build_franz_go()
    return []


def main() -> int:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs=2, type=Path, metavar="BINARY")
    parser.add_argument("--rounds", type=int, default=3)
    plan = parser.parse_args()
    steps = [Step(name, "dohle", number, partial(measure, plan.binaries, load)) for number in range(plan.rounds) for name, load in LOADS.items()]
    return execute_sessions("same-rate", prepare, [Session(nullcontext, steps)], plan.rounds)


if __name__ == "__main__":
    sys.exit(main())
