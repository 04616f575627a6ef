"""The cost of the audit log for producers and consumers. Runs on dohle only."""

import statistics
from collections import defaultdict
from functools import partial
from typing import Any

from brokers import Dohle
from fetch import Failed, run
from work import PAGE_CACHE, rdkafka

TURNS = 3


def overhead(broker: Dohle, records: int, size: int) -> dict[str, float]:
    """Restarts one broker with the audit log off and on, in alternation."""
    log, options = broker.dir / "audit.log", list(broker.options)
    figures: dict[str, list[float]] = defaultdict(list)
    # The first turn is the warm-up.
    for turn in range(TURNS + 1):
        for state in ("off", "on") if turn % 2 else ("on", "off"):
            broker.stop()
            broker.options = options + ([f"audit.log.file={log}"] if state == "on" else [])
            broker.launch()
            topic, server = f"{state}-{turn}", ("--bootstrap-server", broker.bootstrap)
            run(broker.binary, "topics", "create", topic, "--partitions", 1, *server)
            for command in ("produce", "consume"):
                result, cpu_s = broker.cpu_during(partial(rdkafka, command, broker, topic, records, size))
                figures[f"{command} {state} MB/s"].append(result["mb_per_s"])
                figures[f"{command} {state} CPU s/M records"].append(cpu_s / (records / 1e6))
    broker.stop()
    if '"operation":"WRITE"' not in log.read_text():
        raise Failed("the audit log has not recorded the producer")
    broker.launch()
    return {name: statistics.median(values[1:]) for name, values in sorted(figures.items())}


def rows(few: float) -> list[Any]:
    return [("audit log, produce and consume", partial(overhead, records=int(2_000_000 * few), size=100), PAGE_CACHE, None)]
