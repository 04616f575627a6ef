"""The workloads and goals of `versus.py --zones`. Each zone is a network namespace. The published rows last 2 s, or 5 s with the bucket.

Costs use AWS list prices, whose GB is a GiB: 2 cents per GB between zones, $5 per million PUTs and $0.40 per million GETs.
Seven days of storage are calculated. Direct pays 7.89 cents for three gp3 disks that are 70% full. The others assume tiered storage:
0.19 cents for four hours on such disks, 0.53 for S3 and 0.07 for requests.
"""

import os
from argparse import ArgumentParser, Namespace
from dataclasses import replace
from functools import partial

import network
from fetch import ROOT, WORK, binary_of, build_franz_go, prepare_dohle, run
from results import Figures, Results, Values, cell, markdown, meets, present, ratios
from runner import Benchmark, Head, Session, Step, alternating, select
from zones_work import BUCKET, DIRECT, FOLLOWERS, Case, measure

# By case and figure.
Cases = dict[str, dict[str, Values]]

OPTIONS = ()
FIXED_DIRECT = Case("40 MiB/s", DIRECT, 40, measure_s=2)
FIXED = replace(FIXED_DIRECT, path=BUCKET, measure_s=5)
FAST_STORE = Case("10 ms store", BUCKET, 10, linger_ms=15, store_ms=10, options=("zone.bucket.interval.ms=25",))
NARROW = Case("12 partitions", BUCKET, 10, linger_ms=200)
WIDE = replace(NARROW, workload="300 partitions", partitions=300)
FULL_DIRECT = Case("full speed", DIRECT, 0, warm_up_s=2, measure_s=4)
FULL = replace(FULL_DIRECT, path=BUCKET)
CASES = [FIXED_DIRECT, replace(FIXED_DIRECT, path=FOLLOWERS), FIXED, FAST_STORE, NARROW, WIDE, FULL_DIRECT, FULL]

TABLES = [
    ["MiB/s", "cross-zone bytes per byte", "p50 ms", "p99 ms", "broker CPU s/GB"],
    ["PUT/s", "GET/s", "DELETE/s", "requests per GB", "fallback MiB", "leftover objects"],
    ["traffic cents", "request cents", "storage cents", "cents per GB"],
]
# A bound for a figure, or for its ratio to the same figure of another case.
GOALS: list[tuple[Case, str, Case | None, str, float]] = [
    (FIXED, "cross-zone bytes per byte", FIXED_DIRECT, "≤", 0.02),
    (FIXED, "p50 ms", None, "≤", 500),
    (FIXED, "p99 ms", None, "≤", 1000),
    (FAST_STORE, "p50 ms", None, "≤", 80),
    (FULL, "MiB/s", FULL_DIRECT, "≥", 0.7),
    # The margin covers the objects at both ends of a short measurement.
    (WIDE, "requests per GB", NARROW, "≤", 1.2),
    (FIXED, "cents per GB", None, "≤", 1),
]


def add_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("--zones", action="store_true", help="compare direct replication with the bucket transport in three zones")


def goals_table(results: Cases) -> str:
    lines = []
    for case, figure, base, sign, bound in GOALS:
        values = results.get(case.name, {}).get(figure, [])
        if base:
            values = ratios(values, results.get(base.name, {}).get(figure, []))
        verdict = "not measured"
        if present(values):
            verdict = "yes" if meets(values, sign, bound) else "no"
            # The direct path is faster and sends no store requests, so a fallback can improve a figure.
            if any(results[case.name]["fallback MiB"]):
                verdict += ", with fallback"
        lines.append([case.name, f"{figure}, relative to {base.name}" if base else figure, cell(values), f"{sign} {bound:g}", verdict])
    for figure in ("fallback MiB", "leftover objects"):
        if found := [value for figures in results.values() for value in present(figures.get(figure, []))]:
            lines.append(["all", f"{figure}, in total", f"{sum(found):g}", "0", "no" if any(found) else "yes"])
    return markdown(["workload", "figure", "result", "goal", "met"], lines)


def figures_table(results: Cases, columns: list[str]) -> str:
    return markdown(["workload", *columns], [[name, *(cell(figures.get(column, [])) for column in columns)]
                                             for name, figures in results.items() if columns[0] in figures])


def render(_: Head, results: Results) -> str:
    cases = {name: sides["dohle"] for name, sides in results.items()}
    return "\n".join([*(figures_table(cases, columns) for columns in TABLES), goals_table(cases)])


def benchmark(parser: ArgumentParser, plan: Namespace) -> Benchmark:
    names = select([case.name for case in CASES], plan)
    # A period of less than half could fall between two acknowledgments.
    cases = [replace(case, measure_s=case.measure_s / (2 if plan.quick else 1)) for case in CASES if case.name in names]

    def prepare() -> list[str]:
        if os.geteuid():
            parser.error("--zones creates network namespaces; run the script as root")
        build_franz_go()
        run("go", "build", "-o", WORK / "object_store", ROOT / "benches" / "object_store.go")
        return [prepare_dohle(plan)]

    def work(case: Case, _: None) -> Figures:
        return measure(case, plan, binary_of(plan))

    steps = [Step(case.name, "dohle", number, partial(work, case)) for number in range(plan.rounds) for case in alternating(cases, number)]
    return Benchmark("zones", prepare, lambda _: [Session(network.zoned, steps)], render)
