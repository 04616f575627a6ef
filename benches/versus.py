#!/usr/bin/env python3
"""dohle against Apache Kafka, and its ensemble against Apache ZooKeeper, row by row, in alternation.

Fetches and builds its dependencies into target/bench, prints the tables, and saves them there. benches/README.md has the method.

`runner.py` has the main loop, `clusters.py` starts clusters, and `generator.py` drives the load generator in `clients/franz-go`.
To add a benchmark, extend a `rows` function, or `ROWS` in `write_path_work.py`. `python3 -m unittest discover -s benches` tests the scripts.
"""

import signal
import sys
from argparse import Namespace
from functools import partial
from pathlib import Path

import audit_work
import beside
import cluster_work
import ensemble_work
import group_work
import idle_work
import operating
import published
import registry_work
import replication_work
import rounds
import scaling
import slow_replicas
import tables
import tiered_work
import volumes
import work
import write_path
import zones
from brokers import Dohle, Kafka
from clusters import DohleCluster, KafkaCluster, TunedKafkaCluster
from ensembles import DohleEnsemble, ZooKeeper
from fetch import prepare_brokers, prepare_ensembles, prepare_tiered
from rounds import Suite, argument_parser
from runner import execute

MODES = {"tables": tables, "zones": zones, "write_path": write_path, "slow_replicas": slow_replicas, "volumes": volumes}
COMMON_OPTIONS = ("this", "rounds", "result", "resume", "redo", "report")
SELECTION_OPTIONS = ("quick", "only", "set", "list")
SUITE_OPTIONS = ("against", "delay_ms", "rates", "step_seconds", "partitions", "records", "warm_up_limit")
EPILOG = """After each row, the script saves result.md and result.json in target/bench. A failed row is listed and makes the exit status 1,
but the run continues. A row is marked with † if Kafka was not warm, and with ‡ if it ended within 10 s, as when it reaches --disk-gb.
"The disk's longest ms" is its slowest bare flush, measured directly before each row with a fixed rate of deliveries.
Of the default suites, only "3 replicas" checks that Kafka is warm. Elsewhere, Kafka may be several times slower than a warm one.
Their single-broker rows mostly run dohle with log.durable.acks=false, unless the name says "durable".
"""


def selected_mode(parser, options):
    """Returns None for the default suites. Rejects options that would have no effect."""
    def flag(option):
        return "--" + option.replace("_", "-")

    mode = next((mode for mode in ("published", *MODES) if getattr(options, mode)), None)
    own = () if mode == "published" else SELECTION_OPTIONS + (MODES[mode].OPTIONS if mode else SUITE_OPTIONS)
    for option, value in vars(options).items():
        if option not in (mode, *COMMON_OPTIONS, *own) and value != parser.get_default(option):
            needed = " or ".join(flag(name) for name, module in MODES.items() if option in module.OPTIONS)
            parser.error(f"{flag(option)} does not apply to {flag(mode)}" if mode else f"{flag(option)} needs {needed}")
    for binary in (options.old, options.before, mode and options.this != "dohle" and options.this):
        if binary and not Path(binary).is_file():
            parser.error(f"{binary} is not a file")
    return mode


def suites(options):
    brokers = Suite("kafka", Dohle, Kafka,
                    lambda few: [row for part in (work, group_work, scaling, beside, operating, registry_work, audit_work)
                                 for row in part.rows(few)],
                    work.floor, prepare_brokers)
    replicas = Suite("kafka", *(partial(replication_work.started, kind, options) for kind in (DohleCluster, TunedKafkaCluster)),
                     partial(replication_work.rows, options), replication_work.disk_rate, prepare_brokers, shares_servers=True)
    baseline = Suite("kafka", Dohle, Kafka, partial(replication_work.baseline_rows, options), lambda _: {}, prepare_brokers)
    # What one broker shows of the machine holds for three.
    clusters = Suite("kafka", DohleCluster, KafkaCluster, cluster_work.rows, lambda _: {}, prepare_brokers)
    idle = Suite("kafka", DohleCluster, KafkaCluster, idle_work.rows, lambda _: {}, lambda _: [])
    tiered = Suite("kafka", Dohle, Kafka, tiered_work.rows, lambda _: {}, prepare_tiered)
    ensembles = Suite("zookeeper", DohleEnsemble, ZooKeeper, ensemble_work.rows, ensemble_work.floor,
                      prepare_ensembles)
    return [brokers, replicas, baseline, clusters, idle, tiered, ensembles]


def main():
    # Exiting by an exception stops the child processes, which a signal alone would not.
    for ending in (signal.SIGINT, signal.SIGTERM):
        signal.signal(ending, lambda number, _: sys.exit(128 + number))
    parser = argument_parser(__doc__.splitlines()[0])
    parser.epilog = EPILOG
    for module in (replication_work, *MODES.values()):
        module.add_arguments(parser)
    parser.add_argument("--published", action="store_true", help="measure the tables of benches/README.md")
    options = parser.parse_args()
    mode = selected_mode(parser, options)
    if mode == "published":
        plan = Namespace(**vars(options) | published.HEADLINE | {"result": f"{options.result}-write-path"})
        sys.exit(execute(write_path.benchmark(parser, plan), plan) | execute(published.benchmark(options, suites(options)), options))
    sys.exit(execute(MODES[mode].benchmark(parser, options) if mode else rounds.benchmark(options, suites(options)), options))


if __name__ == "__main__":
    main()
