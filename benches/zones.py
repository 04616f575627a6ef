"""The workloads, goals and main loop of `versus.py --zones`. Owner: benches."""

import json
import os
import statistics
import sys
import time
from argparse import ArgumentParser, Namespace
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import network
from brokers import sweep
from fetch import CLIENTS, DOHLE, ROOT, WORK, Failed, build_dohle, run
from replication_goals import Values
from report import machine, present, ratios
from write_path_report import cell, markdown
from zones_work import BUCKET, DIRECT, FOLLOWERS, Case, measure

# By case and figure.
Results = dict[str, dict[str, Values]]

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


def goals_table(results: Results) -> str:
    lines = []
    for case, figure, base, sign, bound in GOALS:
        values = results.get(case.name, {}).get(figure, [])
        if base:
            values = ratios(values, results.get(base.name, {}).get(figure, []))
        verdict = "not measured"
        if found := present(values):
            is_met = statistics.median(found) >= bound if sign == "≥" else statistics.median(found) <= bound
            verdict = "yes" if is_met else "no"
            # The direct path is faster and sends no store requests, so a fallback can improve a figure.
            if any(results[case.name]["fallback MiB"]):
                verdict += ", with fallback"
        lines.append([case.name, f"{figure}, relative to {base.name}" if base else figure, cell(values), f"{sign} {bound:g}", verdict])
    for figure in ("fallback MiB", "leftover objects"):
        if found := [value for figures in results.values() for value in present(figures.get(figure, []))]:
            lines.append(["all", f"{figure}, in total", f"{sum(found):g}", "0", "no" if any(found) else "yes"])
    return markdown(["workload", "figure", "result", "goal", "met"], lines)


def figures_table(results: Results, columns: list[str]) -> str:
    return markdown(["workload", *columns], [[name, *(cell(figures.get(column, [])) for column in columns)]
                                             for name, figures in results.items() if columns[0] in figures])


def save(plan: Namespace, version: str, results: Results, failures: list[str]) -> str:
    host = machine()
    head = (f"{host['cpu']}, {host['cores']} cores, {host['filesystem']}; {version}. Rounds: {plan.rounds}. "
            "Cells show the median (minimum–maximum); ratios are computed within each round. Full speed has no consumers.\n")
    text = "\n".join([head, *(figures_table(results, columns) for columns in TABLES), goals_table(results),
                      *(f"* **failed**: {failure}" for failure in failures)])
    (WORK / f"{plan.result}.md").write_text(text)
    data = {"machine": host, "versions": [version], "plan": vars(plan), "results": results, "failures": failures}
    (WORK / f"{plan.result}.json").write_text(json.dumps(data, indent=1))
    return text


def prepare(parser: ArgumentParser, plan: Namespace) -> Path:
    """Checks the options, builds the programs, and returns the broker's binary."""
    for option, value in vars(plan).items():
        if option not in ("zones", "this", "rounds", "quick", "only", "set", "result") and value != parser.get_default(option):
            parser.error(f"--{option.replace('_', '-')} does not apply to --zones")
    if os.geteuid():
        parser.error("--zones creates network namespaces; run the script as root")
    if plan.this == "dohle":
        build_dohle()
    elif not Path(plan.this).is_file():
        parser.error(f"{plan.this} is not a file")
    WORK.mkdir(parents=True, exist_ok=True)
    run("go", "build", "-o", WORK / "franz-go", ".", cwd=CLIENTS / "franz-go")
    run("go", "build", "-o", WORK / "object_store", ROOT / "benches" / "object_store.go")
    return DOHLE if plan.this == "dohle" else Path(plan.this).resolve()


def compare(parser: ArgumentParser, plan: Namespace) -> int:
    """Returns the exit status."""
    cases = [case for case in CASES if not plan.only or any(word in case.name for word in plan.only)]
    if plan.list or not cases:
        print("\n".join(case.name for case in CASES))
        return int(not plan.list)
    if plan.quick:
        # A shorter period could fall between two acknowledgments.
        cases = [replace(case, measure_s=case.measure_s / 2) for case in cases]
    binary, began = prepare(parser, plan), time.monotonic()
    version = " ".join([run(binary, "--version").strip(), *plan.set])
    results: Results = {case.name: {} for case in cases}
    failures: list[str] = []
    sweep()
    with network.zoned(), ExitStack() as cleanup:
        cleanup.callback(sweep)
        for number in range(plan.rounds):
            for case in cases[::-1 if number % 2 else 1]:
                step = f"round {number + 1} | {case.name}"
                try:
                    figures = measure(case, plan, binary)
                except (Failed, OSError) as failure:
                    failures.append(f"{step}: {failure}")
                    outcome = f"FAILED {failure}"
                else:
                    for figure, value in figures.items():
                        results[case.name].setdefault(figure, [None] * plan.rounds)[number] = value
                    outcome = ", ".join(f"{figure} = {value:.4g}" for figure, value in figures.items())
                print(f"{time.monotonic() - began:5.0f} s  {step} | {outcome}", file=sys.stderr, flush=True)
                save(plan, version, results, failures)
    print(save(plan, version, results, failures))
    return int(bool(failures))
