"""The tables and goals of `versus.py --write-path`."""

from collections.abc import Iterator

from clusters import WARM_PERCENT
from results import Results, Values, cell, markdown, meets, present, ratios
from write_path_work import DELIVERY, EVENTS, FEW, FEW_WIDE, LARGE, MANY, MANY_WIDE, REQUESTS, ROWS, UNSATURATED, Row

# The figures of one row, by contender.
Sides = dict[str, dict[str, Values]]

TITLES = {"floor": "disk limit", "dohle": "dohle, durable", "flushing": "Kafka, durable", "relaxed": "dohle, not durable",
          "kafka": "Kafka, not durable", "old": "older dohle"}
SIZES = {1: "one broker", 3: "three brokers"}
DISK = "the disk"
MINIMUM_S = 10
MARKS = {"†": f"Not warm: the JVM's compilers used {WARM_PERCENT}% of its CPU time or more.",
         "‡": f"Measured for less than {MINIMUM_S} s.", "§": "The rate was not sustained, so latencies are lower bounds."}
LATENCY = ["MB/s", "p50 ms", "p99.9 ms"]
# By kind of row. The first figure of a throughput row is its rate, and the second its CPU time.
SHOWN = {"bytes": ["MB/s", "CPU s/GB", "disk B/B"], "requests": ["requests/s", "CPU µs/request", "disk B/B"],
         "client": ["MB/s", "CPU s/GB"], "half": LATENCY, "paced": LATENCY,
         "delivery": ["delivery p50 ms", "delivery p99 ms", "CPU µs/request", "disk's longest ms"],
         "bystander": ["usual p99 ms", "p99 ms", "p99.9 ms", "longest ms"], "recovery": ["writable s", "in sync s"],
         "rates": ["highest sustained MB/s"]}
SHARE_OF_LIMIT = {MANY: 0.9, MANY_WIDE: 0.8, FEW: 0.7, FEW_WIDE: 0.55}
# Fixed in advance, so that the summary shows losses as well as wins.
SUMMARY = [
    *((1, row, "MB/s", f"JSON events, {codec}, read twice") for codec, row in EVENTS.items()),
    *((1, UNSATURATED, f"delivery {rank} ms", "600 small requests/s, from producer to consumer") for rank in ("p50", "p99")),
    (1, DELIVERY, "delivery p99 ms", "5,000 small requests/s, from producer to consumer"),
    (1, REQUESTS, "requests/s", "single 1 KiB records"), (1, MANY, "MB/s", "16 KiB batches, 96 partitions, 48 producers"),
    (1, MANY_WIDE, "MB/s", "16 KiB batches, 960 partitions, 48 producers"), (1, LARGE, "MB/s", "256 KiB batches"),
    (3, EVENTS["lz4"], "MB/s", "JSON events, lz4, read twice"),
]


def key(size: int, name: str) -> str:
    return f"{SIZES[size]}: {name}"


def marks(figures: dict[str, Values]) -> str:
    shares, seconds, unsent = (present(figures.get(name, [])) for name in ("compiler %", "measured s", "unsent"))
    return "†" * any(share >= WARM_PERCENT for share in shares) + "‡" * any(length < MINIMUM_S for length in seconds) + "§" * any(unsent)


def marked(figures: dict[str, Values], names: list[str]) -> str:
    return "; ".join(cell(figures[name]) for name in names if name in figures) + marks(figures)


def with_legend(text: str) -> str:
    legend = " ".join(f"{mark} {meaning}" for mark, meaning in MARKS.items() if mark in text)
    return f"{text}\n{legend}\n" if legend else text


def contenders(rows: list[Sides]) -> list[str]:
    return [name for name in TITLES if any(name in sides for sides in rows)]


def summary(results: Results) -> str:
    """Omits the figures of a Kafka that was not warm, unless it won anyway."""
    def shown(sides: Sides, name: str, figure: str) -> str:
        figures = sides.get(name, {})
        relative = ratios(figures.get(figure, []), sides.get("dohle", {}).get(figure, []))
        has_won = relative and meets(relative, "≥" if figure.endswith("/s") else "≤", 1)
        return "not warm" if "†" in marks(figures) and not has_won else marked(figures, [figure])

    rows = [(size, label, figure, sides) for size, row, figure, label in SUMMARY if (sides := results.get(key(size, row.name)))]
    names = contenders([sides for *_, sides in rows])
    return markdown(["brokers", "workload", *(TITLES[name] for name in names)],
                    [[str(size), f"{label}: {figure}", *(shown(sides, name, figure) for name in names)]
                     for size, label, figure, sides in rows])


def details(results: Results, size: int) -> str:
    """One table for each set of units."""
    parts, by_units = [], dict[tuple[str, ...], dict[str, Sides]]()
    if disk := results.get(key(size, DISK), {}).get("floor"):
        parts.append(f"The disk's limit was {marked(disk, ['MB/s'])} MB/s. A bare `fdatasync` took {cell(disk['p50 ms'])} ms, at most "
                     f"{cell(disk['longest ms'])} ms, and up to {cell(disk['longest ms beside a deletion'])} ms beside a deletion.\n")
    for row in ROWS:
        if sides := results.get(key(size, row.name)):
            by_units.setdefault(tuple(SHOWN[row.kind]), {})[row.name] = sides

    def shown(figures: dict[str, Values], units: list[str]) -> str:
        shares = present(figures.get("compiler %", []))
        return marked(figures, units) + (f" ({max(shares):.1f}%)" if shares else "")

    for units, rows in by_units.items():
        names = contenders(list(rows.values()))
        parts.append(markdown(["; ".join(units), *(TITLES[name] for name in names)],
                              [[row, *(shown(sides.get(name, {}), list(units)) for name in names)] for row, sides in rows.items()]))
    return "\n".join(parts)


def goals(row: Row) -> Iterator[tuple[str, str, str, str, str, float]]:
    """Yields the contender and figure of a numerator, those of its denominator (if any), and the bound."""
    if row in SHARE_OF_LIMIT:
        yield "dohle", "MB/s", "floor", "MB/s", "≥", SHARE_OF_LIMIT[row]
    if row in (MANY, MANY_WIDE):
        yield "dohle", "MB/s", "kafka", "MB/s", "≥", 1
        yield "dohle", "disk B/B", "", "", "≤", 1.2
    if row.kind in ("bytes", "requests"):
        rate, cpu, _ = SHOWN[row.kind]
        yield "dohle", cpu, "kafka", cpu, "≤", 1 / 3
        yield "relaxed", rate, "kafka", rate, "≥", 1.5
    if row.kind == "half":
        yield "dohle", "p99.9 ms", "dohle", "p50 ms", "≤", 5
        yield "dohle", "p99.9 ms", "kafka", "p99.9 ms", "≤", 1
    if row.kind == "bystander":
        yield "dohle", "p99 ms", "dohle", "usual p99 ms", "≤", 3


def goals_table(results: Results) -> str:
    lines = []
    for size, row in ((size, row) for size in SIZES for row in ROWS):
        sides = results.get(key(size, row.name), {}) | results.get(key(size, DISK), {})
        for name, figure, base, base_figure, sign, bound in goals(row):
            above, below = sides.get(name, {}), sides.get(base, {})
            values = ratios(above.get(figure, []), below.get(base_figure, [])) if base else above.get(figure, [])
            if present(values):
                divisor = f" / {base_figure if base == name else TITLES[base]}" if base else ""
                flags = "".join(dict.fromkeys(marks(above) + marks(below)))
                lines.append([key(size, row.name), f"{TITLES[name]}: {figure}{divisor}", cell(values) + flags, f"{sign} {bound:.2g}",
                              "no" if not meets(values, sign, bound) else "unknown" if "†" in flags else "yes"])
    return markdown(["workload", "comparison", "result", "goal", "met"], lines)


def tables(results: Results) -> str:
    parts = {"Summary for README.md": summary(results), "One broker": details(results, 1),
             "Three brokers with three replicas": details(results, 3), "Goals": goals_table(results)}
    return "\n".join(f"### {title}\n\n{with_legend(text)}" for title, text in parts.items() if text)
