"""The selection of `versus.py --published`: the tables of benches/README.md, other than those of the write path."""

from argparse import Namespace
from collections.abc import Iterator
from functools import partial
from typing import Any

import report
from fetch import binary_of, prepare_dohle, prepare_tiered
from results import Results
from rounds import Suite, round_sessions
from runner import Benchmark, Session
from work import PAGE_CACHE

# The options of `--write-path` for the headline rows.
HEADLINE = {"headline": True, "contenders": ["dohle", "kafka"], "disturbed": ["dohle", "kafka"], "row_seconds": 15, "disk_gb": 12}
SCALE = 0.2
ONE_BROKER = ("produce 1 KiB", "produce 100 B", "consume 1 KiB", "one at a time", "transactions, one producer", "transactions, 100 producers",
              "TLS produce and consume 1 KiB", "TLS handshakes")
# Only these include Kafka, because a warm-up would not change its result.
FRESH = ("cold start of an empty node",)
DOHLE_ONLY = ("kill -9 of a partition's leader", "a partition's leader falls silent", "3 replicas, by idle partitions",
              "tiered, catch-up read", "tiered, restore of one topic")


def rows_of(suite: Suite) -> list[Any]:
    rows = []
    for name, work, ours, theirs in suite.rows(SCALE):
        if name in ONE_BROKER:
            rows.append((name, work, [option for option in ours if option not in PAGE_CACHE], None))
        elif name in FRESH + DOHLE_ONLY:
            rows.append((name, work, ours, theirs if name in FRESH else None))
    # The name of this row states its full size.
    return rows + [(name, work, ours, None) for name, work, ours, _ in suite.rows(1) if name == "10,000 partitions failed over"]


def sessions(plan: Namespace, suites: list[Suite], _: Results) -> Iterator[Session]:
    for suite in suites:
        sides: list[Any] = [("dohle", partial(suite.ours, binary=binary_of(plan)), []), (suite.rival, suite.theirs, [])]
        for number in range(plan.rounds):
            yield from round_sessions(suite, rows_of(suite), sides, number)


def benchmark(plan: Namespace, suites: list[Suite]) -> Benchmark:
    plan.scale = SCALE
    columns = [([name for name, *_ in rows_of(suite)], "dohle", suite.rival) for suite in suites]
    return Benchmark("published", lambda: [prepare_dohle(plan), *prepare_tiered(True)],
                     partial(sessions, plan, suites), partial(report.render, columns, plan.result))
