"""The options, goals and main loop of `versus.py --tables`. Owner: benches."""

import json
import statistics
import sys
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Callable
from pathlib import Path

import tables_work
from fetch import CLIENTS, DOHLE, WORK, Failed, build_dohle, run
from replication_goals import Values
from replication_work import between
from report import machine, present, ratios
from rounds import RIVAL
from tables_broker import Reader, install_readers, start_reader
from tables_sink import ICEBERG, install_sink
from tables_work import Measurements, Setup
from write_path_report import cell, markdown

# By workload and figure.
Results = dict[str, dict[str, Values]]

PARTS: dict[str, Callable[[Setup, Reader], Measurements]] = {
    "backfill": tables_work.backfill, "freshness": tables_work.freshness, "producer": tables_work.producer_latency,
    "idle": tables_work.idle, "memory-tables": tables_work.many_tables, "memory-keys": tables_work.many_keys,
    "planning": tables_work.planning,
}
# A bound for a workload's figure, or for its ratio to the same figure of another workload of the part.
GOALS: list[tuple[str, str, str, str | None, str, float]] = [
    ("backfill", "append", "MB/s per core", None, "≥", 50),
    ("backfill", "upsert", "MB/s per core", None, "≥", 50),
    ("freshness", "5 s interval", "longest s", None, "≤", 15),
    ("producer", "with a table", "p99 ms", "without a table", "≤", 1.1),
    # The margin covers the difference between two processes of the same build.
    ("idle", "this build", "CPU ms/s", "older build", "≤", 1.1),
    ("idle", "this build", "threads", "older build", "≤", 1),
    ("memory-tables", "active tables", "peak / budget", None, "≤", 1),
    ("memory-keys", "inserts and updates", "peak / budget", None, "≤", 1),
    ("planning", "many commits", "pyiceberg CPU ms", "few commits", "≤", 2),
    ("planning", "many commits", "DuckDB CPU ms", "few commits", "≤", 2),
]
OWN_OPTIONS = ("scale", "before")
SHARED_OPTIONS = ("this", "against", "rounds", "quick", "only", "set", "list", "result")


def add_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument_group("Iceberg tables").add_argument
    add("--tables", action="store_true", help=f"measure Iceberg tables; --only selects from {', '.join(PARTS)}")
    add("--scale", type=between(float, 0.0001, 5), default=1, metavar="FACTOR",
        help="multiplies the numbers of records, tables, keys and commits (default: 1)")
    add("--before", metavar="BINARY", help="an older dohle binary for the part idle")


def selected_parts(plan: Namespace) -> list[str]:
    return [part for part in PARTS if not plan.only or any(word in part for word in plan.only)]


def check_arguments(parser: ArgumentParser, plan: Namespace) -> None:
    """Rejects options that would have no effect."""
    for option in sorted(vars(plan).keys() - {"tables", *OWN_OPTIONS, *SHARED_OPTIONS}) if plan.tables else OWN_OPTIONS:
        if getattr(plan, option) != parser.get_default(option):
            parser.error(f"--{option.replace('_', '-')} {'does not apply to' if plan.tables else 'needs'} --tables")
    if not plan.tables:
        return
    for word in plan.only:
        if not any(word in part for part in PARTS):
            parser.error(f"no part matches {word}; the parts are {', '.join(PARTS)}")
    if plan.against not in (RIVAL, "none"):
        parser.error(f"with --tables, --against is {RIVAL} (the Connect sink) or none; use --before for an older binary")
    if plan.before and "idle" not in selected_parts(plan):
        parser.error("--before applies only to the part idle")
    for binary in (plan.before, plan.this != "dohle" and plan.this):
        if binary and not Path(binary).is_file():
            parser.error(f"{binary} is not a file")


def goals_table(results: dict[str, Results], scale: float) -> str:
    lines = []
    for part, name, figure, base, sign, bound in (goal for goal in GOALS if goal[0] in results):
        values = results[part].get(name, {}).get(figure, [])
        if base:
            values = ratios(values, results[part].get(base, {}).get(figure, []))
        verdict = "not measured"
        if found := present(values):
            is_met = statistics.median(found) >= bound if sign == "≥" else statistics.median(found) <= bound
            verdict = ("yes" if is_met else "no") + (", at reduced scale" if scale < 1 else "")
        lines.append([f"{part}: {name}", f"{figure}, relative to {base}" if base else figure, cell(values), f"{sign} {bound:g}", verdict])
    return markdown(["workload", "figure", "result", "goal", "met"], lines)


def figures_table(part: str, results: Results) -> str:
    columns = list(dict.fromkeys(figure for figures in results.values() for figure in figures))
    return markdown([part, *columns], [[name, *(cell(figures.get(column, [])) for column in columns)] for name, figures in results.items()])


def save(plan: Namespace, setup: Setup, versions: list[str], results: dict[str, Results], failures: list[str]) -> str:
    host = machine()
    head = (f"{host['cpu']}, {host['cores']} cores, {host['filesystem']}; {'; '.join(versions)}. Rounds: {plan.rounds}. "
            f"Scale: {setup.scale:g}. Cells show the median (minimum–maximum); ratios are computed within each round.\n")
    text = "\n".join([head, *(figures_table(part, rows) for part, rows in results.items()), goals_table(results, setup.scale),
                      *(f"* **failed**: {failure}" for failure in failures)])
    (WORK / f"{plan.result}.md").write_text(text)
    data = {"machine": host, "versions": versions, "plan": vars(plan), "results": results, "failures": failures}
    (WORK / f"{plan.result}.json").write_text(json.dumps(data, indent=1))
    return text


def prepare(plan: Namespace) -> Setup:
    setup = Setup(binary=DOHLE if plan.this == "dohle" else Path(plan.this).resolve(),
                  older=Path(plan.before).resolve() if plan.before else None, options=plan.set, rounds=plan.rounds,
                  scale=plan.scale / (5 if plan.quick else 1), has_sink=plan.against == RIVAL and "backfill" in selected_parts(plan))
    if plan.this == "dohle":
        build_dohle()
    WORK.mkdir(parents=True, exist_ok=True)
    run("go", "build", "-o", WORK / "franz-go", ".", cwd=CLIENTS / "franz-go")
    install_readers()
    if setup.has_sink:
        install_sink()
    return setup


def compare(plan: Namespace) -> int:
    """Returns the exit status."""
    if plan.list:
        print("\n".join(PARTS))
        return 0
    setup, began = prepare(plan), time.monotonic()
    versions = [" ".join([run(setup.binary, "--version").strip(), *plan.set])]
    if setup.has_sink:
        versions.append(f"Iceberg's Connect sink {ICEBERG}")
    results: dict[str, Results] = {part: {} for part in selected_parts(plan)}
    failures: list[str] = []

    def report(line: str) -> None:
        print(f"{time.monotonic() - began:5.0f} s  {line}", file=sys.stderr, flush=True)
        save(plan, setup, versions, results, failures)

    for part, rows in results.items():
        try:
            with start_reader() as reader:
                for name, figures in PARTS[part](setup, reader):
                    for figure, value in figures.items():
                        rows.setdefault(name, {}).setdefault(figure, []).append(value)
                    report(f"{part} | {name} | " + ", ".join(f"{figure} = {value:.4g}" for figure, value in figures.items()))
        except (Failed, OSError) as failure:
            failures.append(f"{part}: {failure}")
            report(f"{part} | FAILED {failure}")
    print(save(plan, setup, versions, results, failures))
    return int(bool(failures))
