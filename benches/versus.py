#!/usr/bin/env python3
"""dohle against Apache Kafka, and its ensemble against Apache ZooKeeper, row by row, in alternation.

Fetches and builds what it needs into target/bench, starts everything afresh for each row and round, and prints a
table of medians with the spread, the ratio and the goal. The same goes to target/bench/result.md, result.json and
result.svg. benches/README.md says how to read it.
"""

import signal
import sys
from functools import partial

import audit_work
import beside
import beside_upkeep
import cluster_work
import ensemble_work
import group_work
import idle_work
import moving
import operating
import published
import registry_work
import replication_work
import scaling
import tables
import tiered_work
import work
import write_path
import zones
from brokers import Dohle, Kafka
from clusters import DohleCluster, KafkaCluster
from ensembles import DohleEnsemble, ZooKeeper
from fetch import prepare_brokers, prepare_ensembles, prepare_tiered
from rounds import Suite, argument_parser, compare
from warm_clusters import WarmDohle, WarmKafka


def main():
    # What was started is stopped: by unwinding, which a signal alone does not do.
    for ending in (signal.SIGINT, signal.SIGTERM):
        signal.signal(ending, lambda number, _: sys.exit(128 + number))
    parser = argument_parser(__doc__.splitlines()[0])
    zones.add_arguments(parser)
    tables.add_arguments(parser)
    replication_work.add_arguments(parser)
    write_path.add_arguments(parser)
    parser.add_argument("--published", action="store_true", help="measure the tables of benches/README.md; takes only --this, --rounds and --result")
    options = parser.parse_args()
    if options.published:
        for option, value in vars(options).items():
            if option not in ("published", "this", "rounds", "result") and value != parser.get_default(option):
                parser.error(f"--{option.replace('_', '-')} does not apply to --published")
    tables.check_arguments(parser, options)
    write_path.check_arguments(parser, options)
    if options.tables:
        sys.exit(tables.compare(options))
    if options.zones:
        sys.exit(zones.compare(parser, options))
    if options.write_path:
        sys.exit(write_path.compare(options))
    brokers = Suite("kafka", Dohle, Kafka,
                    lambda few: [row for part in (work, group_work, scaling, beside, beside_upkeep, operating, registry_work,
                                                  audit_work)
                                 for row in part.rows(few)],
                    work.floor, prepare_brokers)
    replicas = Suite("kafka", partial(WarmDohle, plan=options), partial(WarmKafka, plan=options),
                     partial(replication_work.rows, options), replication_work.disk_rate, prepare_brokers, shares_servers=True)
    baseline = Suite("kafka", Dohle, Kafka, partial(replication_work.baseline_rows, options), lambda _: {}, prepare_brokers)
    # What one broker shows of the machine holds for three.
    clusters = Suite("kafka", DohleCluster, KafkaCluster, cluster_work.rows, lambda _: {}, prepare_brokers)
    idle = Suite("kafka", DohleCluster, KafkaCluster, idle_work.rows, lambda _: {}, lambda _: [])
    # Kafka is the source of every row, whoever is measured.
    moves = Suite("kafka", Dohle, Kafka, moving.rows, lambda _: {}, lambda _: prepare_brokers(True))
    tiered = Suite("kafka", Dohle, Kafka, tiered_work.rows, lambda _: {}, prepare_tiered)
    ensembles = Suite("zookeeper", DohleEnsemble, ZooKeeper, ensemble_work.rows, ensemble_work.floor,
                      prepare_ensembles)
    if options.published:
        sys.exit(published.compare(options, [brokers, tiered, clusters, idle]))
    compare(options, [brokers, replicas, baseline, clusters, idle, moves, tiered, ensembles])


if __name__ == "__main__":
    main()
