"""The tables and goals of `versus.py --write-path`. Owner: benches."""

import statistics

from replication_goals import Results, Values
from report import present, ratios
from write_path_work import Row

TITLES = {"floor": "floor", "dohle": "dohle", "relaxed": "dohle, not durable", "kafka": "Kafka, not durable", "old": "older dohle"}
# By kind of row.
THROUGHPUT = {"small": ["MB/s"], "large": ["MB/s"], "client": ["MB/s"], "requests": ["requests/s"], "paced": ["p99 ms", "MB/s"]}
COSTS = {kind: ["CPU s/GB"] for kind in THROUGHPUT}
DISTURBANCES = {"bystander": ["usual p99 ms", "p99 ms", "longest ms"], "recovery": ["writable s", "in sync s"]}
# Bounds for dohle's figure divided by another contender's, or by its own usual value.
GOALS: dict[str, list[tuple[str, str, str, float]]] = {
    "small": [("MB/s", "floor", "≥", 0.7), ("CPU s/GB", "floor", "≤", 2), ("MB/s", "kafka", "≥", 5)],
    "large": [("MB/s", "floor", "≥", 0.8), ("MB/s", "kafka", "≥", 5)],
    "requests": [("requests/s", "relaxed", "≥", 0.8), ("requests/s", "kafka", "≥", 5)],
    "paced": [("p99 ms", "relaxed", "≤", 2)],
    "bystander": [("p99 ms", "usual", "≤", 2)],
}


def cell(values: Values) -> str:
    found = present(values)
    if not found:
        return ""
    low, middle, high = (f"{float(f'{value:.3g}'):,g}" for value in (min(found), statistics.median(found), max(found)))
    text = middle if len(found) == 1 else f"{middle} ({low}–{high})"
    return text if len(found) == len(values) else f"{text} [{len(found)} of {len(values)} rounds]"


def markdown(head: list[str], lines: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(line)} |\n" for line in [head, ["---"] * len(head), *lines]) if lines else ""


def figures_table(results: Results, rows: list[Row], shown: dict[str, list[str]]) -> str:
    rows = [row for row in rows if row.kind in shown]
    sides = [side for side in TITLES if any(side in results[row.name] for row in rows)]
    return markdown(["workload", "unit", *(TITLES[side] for side in sides)],
                    [[row.name, figure, *(cell(results[row.name].get(side, {}).get(figure, [])) for side in sides)]
                     for row in rows for figure in shown[row.kind]])


def goals_table(results: Results, rows: list[Row]) -> str:
    lines = []
    for row in rows:
        ours = results[row.name].get("dohle", {})
        for figure, base, sign, bound in GOALS.get(row.kind, []):
            below = ours.get(f"usual {figure}", []) if base == "usual" else results[row.name].get(base, {}).get(figure, [])
            if found := ratios(ours.get(figure, []), below):
                met = statistics.median(found) >= bound if sign == "≥" else statistics.median(found) <= bound
                lines.append([row.name, f"{figure}: dohle / {TITLES.get(base, base)}", cell(found), f"{sign} {bound:g}",
                              "yes" if met else "no"])
    return markdown(["workload", "comparison", "ratio", "goal", "met"], lines)


def tables(results: Results, rows: list[Row]) -> str:
    rows = [row for row in rows if row.name in results]
    parts = [*(figures_table(results, rows, shown) for shown in (THROUGHPUT, COSTS, DISTURBANCES)), goals_table(results, rows)]
    return "\n".join(part for part in parts if part)
