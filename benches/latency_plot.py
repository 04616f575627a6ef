#!/usr/bin/env python3
"""Plots latency against throughput from the row "events at rising rates" of `versus.py --write-path`."""

import argparse
import html
import json
import math
import statistics
import sys
from dataclasses import dataclass
from pathlib import Path

from results import Results, Values
from write_path_report import TITLES, key, marks
from write_path_work import RISING

PERCENTILES = ("p50", "p99")
WIDTH, HEIGHT, LEFT, TOP, PANEL_WIDTH, PANEL_HEIGHT, GAP = 840, 350, 62, 62, 370, 210, 26
# The background is transparent. These colors have enough contrast on both white and dark pages.
INK, COLORS = "#768390", {"dohle": "#2f81f7", "kafka": "#d9700f"}


@dataclass
class Series:
    label: str
    color: str
    # MB/s and milliseconds, by percentile.
    points: dict[str, list[tuple[float, float]]]


def median(values: Values) -> float | None:
    """None unless the rate was sustained in most rounds."""
    present = [value for value in values if value]
    return statistics.median(present) if 2 * len(present) > len(values) else None


def read_series(results: Results) -> list[Series]:
    found = []
    for side, color in COLORS.items():
        figures = results.get(key(3, RISING.name), {}).get(side, {})
        rates = [figure.removeprefix("MB/s at ") for figure in figures if figure.startswith("MB/s at ")]
        points = {percentile: [(x, y) for rate in rates if (x := median(figures[f"MB/s at {rate}"]))
                               and (y := median(figures[f"delivery {percentile} ms at {rate}"]))] for percentile in PERCENTILES}
        if points["p50"]:
            found.append(Series(TITLES[side] + (" (not warm)" if "†" in marks(figures) else ""), color, points))
    return found


def text(x: float, y: float, words: str, more: str = 'text-anchor="middle"') -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {more}>{html.escape(words)}</text>'


def grid_line(x: float, y: float, path: str) -> str:
    return f'<path d="M{x:.1f} {y:.1f}{path}" stroke="{INK}" stroke-opacity=".3"/>'


def curve(series: Series, points: list[tuple[float, float]], markers: list[tuple[float, float]]) -> str:
    path = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    dots = "".join(f'<circle cx="{x:.1f}" cy="{y:.1f}" r="2.5"/>' for x, y in markers)
    return (f'<g stroke="{series.color}" fill="{series.color}">'
            f'<polyline points="{path}" fill="none" stroke-width="2"/>{dots}</g>')


def panel(number: int, all_series: list[Series]) -> list[str]:
    """All panels have the same axes."""
    every = [point for series in all_series for points in series.points.values() for point in points]
    low = math.floor(math.log10(min(y for _, y in every)))
    high = max(math.ceil(math.log10(max(y for _, y in every))), low + 1)
    fastest = max(x for x, _ in every)
    step = next(factor * 10.0 ** power for power in range(-3, 6) for factor in (1, 2, 5) if factor * 10.0 ** power * 6 >= fastest)
    left = LEFT + number * (PANEL_WIDTH + GAP)

    def place(x: float, y: float) -> tuple[float, float]:
        return left + x / (fastest * 1.04) * PANEL_WIDTH, TOP + (high - math.log10(y)) / (high - low) * PANEL_HEIGHT

    parts = [text(left + PANEL_WIDTH / 2, TOP - 10, PERCENTILES[number], 'text-anchor="middle" font-weight="bold" font-size="15"')]
    for power in range(low, high + 1):
        _, y = place(0, 10.0 ** power)
        parts.append(grid_line(left, y, f"h{PANEL_WIDTH}"))
        if number == 0:
            parts.append(text(left - 6, y + 4, f"{10.0 ** power:,g}", 'text-anchor="end"'))
    for tick in range(int(fastest * 1.04 / step) + 1):
        x, _ = place(tick * step, 1)
        parts += [grid_line(x, TOP, f"v{PANEL_HEIGHT}"), text(x, TOP + PANEL_HEIGHT + 17, f"{tick * step:g}")]
    for series in all_series:
        points = [place(x, y) for x, y in series.points[PERCENTILES[number]]]
        parts.append(curve(series, points, points))
    return parts


def svg(all_series: list[Series], caption: str) -> str:
    parts = ["<title>End-to-end latency against throughput, with three replicas</title>"]
    for number, series in enumerate(all_series):
        x = LEFT + number * 190
        parts += [curve(series, [(x, 18), (x + 32, 18)], [(x + 16, 18)]), text(x + 38, 22, series.label, 'text-anchor="start"')]
    for number in range(len(PERCENTILES)):
        parts += panel(number, all_series)
    middle = LEFT + PANEL_WIDTH + GAP / 2
    parts += [text(-TOP - PANEL_HEIGHT / 2, 15, "producer to consumer (ms)", 'text-anchor="middle" transform="rotate(-90)"'),
              text(middle, TOP + PANEL_HEIGHT + 38, "throughput (MB/s); only sustained rates are shown"),
              text(middle, HEIGHT - 14, caption, 'text-anchor="middle" font-size="12"')]
    return (f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" viewBox="0 0 {WIDTH} {HEIGHT}" '
            f'font-family="sans-serif" font-size="13" fill="{INK}">\n' + "\n".join(parts) + "\n</svg>\n")


def main() -> None:
    parser = argparse.ArgumentParser(description="Plots latency against throughput from a result file of versus.py.")
    parser.add_argument("result", type=Path, help="for example target/bench/result.json")
    parser.add_argument("svg", type=Path, help="the file to write")
    options = parser.parse_args()
    try:
        run = json.loads(options.result.read_text())
    except (OSError, ValueError) as error:
        sys.exit(f"cannot read {options.result}: {error}")
    all_series = read_series(run["results"])
    if not all_series:
        sys.exit(f'{options.result} has no sustained fixed rate; run versus.py --write-path --brokers 3 --only "rising rates" first')
    caption = f"JSON events with lz4, each read twice. Three replicas, acks=all. The brokers and clients share {run['machine']['cores']} cores."
    options.svg.write_text(svg(all_series, caption))


if __name__ == "__main__":
    main()
