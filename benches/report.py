"""The table: medians, spreads, ratios and goals. Owner: benches."""

import os
import platform
import statistics

import plot
import replication_goals
from fetch import ROOT, WORK, run
from results import present, ratios

FLOOR = "the floor"
RIVALS = ("kafka", "zookeeper")
# What dohle means to reach, by row and figure: at most or at least `factor` times what is named (1 when nothing is):
# the rival's figure, its figure of another row, or the floor's. A row's goal is that of like for like.
GOALS = {
    ("cold start of an empty node", "first Metadata s"): ("≤", 0.05, None),
    ("cold start of an empty node", "RSS empty MB"): ("≤", 10, None),
    ("1,000 clients connect", "CPU s"): ("≤", 0.1, None),
    ("produce 1 KiB", "CPU s/GB"): ("≤", 1.1, (FLOOR, "floor", "receive CPU s/GB")),
    ("produce 1 KiB", "MB/s"): ("≥", 2.5, ("produce 1 KiB", "kafka", "MB/s")),
    ("produce 1 KiB", "peak RSS MB"): ("≤", 40, None),
    ("produce 100 B", "CPU s/M records"): ("≤", 0.15, None),
    ("consume 1 KiB", "CPU s/GB"): ("≤", 1.2, (FLOOR, "floor", "send CPU s/GB")),
    ("consume 1 KiB", "peak RSS MB"): ("≤", 40, None),
    ("consume 100 B", "MB/s"): ("≥", 1.5, ("consume 100 B", "kafka", "MB/s")),
    ("one at a time", "p50 ms"): ("≤", 1 / 3, ("one at a time", "kafka", "p50 ms")),
    ("one at a time", "p99 ms"): ("≤", 1 / 3, ("one at a time", "kafka", "p99 ms")),
    ("one at a time, durable", "p50 ms"): ("≤", 1 / 2, ("one at a time, durable", "kafka", "p50 ms")),
    ("one at a time, durable", "p99 ms"): ("≤", 1, ("one at a time", "kafka", "p99 ms")),
    ("one at a time after 2 GB, durable", "p99 ms right after"):
        ("≤", 3, ("one at a time after 2 GB, durable", "dohle", "p99 ms at rest")),
    ("1,000 partitions, durable", "p99 ms"): ("≤", 10, None),
    ("1,000 partitions, durable", "MB/s"): ("≥", 0.8, ("1,000 partitions", "dohle", "MB/s")),
    ("produce to consume, 1,000/s", "p50 ms"): ("≤", 0.4, None),
    ("produce to consume, 1,000/s", "p99 ms"): ("≤", 1.5, None),
    ("beside the scrubber", "p99 ms scrubbing"): ("≤", 1.1, ("beside the scrubber", "dohle", "p99 ms alone")),
    ("compaction", "CPU s/GB"): ("≤", 1, ("compaction", "kafka", "CPU s/GB")),
    ("compaction", "until clean s"): ("≤", 1, ("compaction", "kafka", "until clean s")),
    ("100,000 partitions at rest", "RSS MB"): ("≤", 512, None),
    ("100,000 partitions at rest", "RSS after restart MB"): ("≤", 512, None),
    ("100,000 partitions at rest", "clean restart s"): ("≤", 3, None),
    ("100,000 partitions at rest", "idle CPU %"): ("≤", 1, None),
    ("100,000 partitions at rest", "idle CPU after restart %"): ("≤", 1, None),
    **{("3 replicas, by idle partitions", f"{figure} at 100,000"): ("≤", limit, None)
       for figure, limit in (("idle CPU %", 2), ("start CPU s", 5), ("stop s", 8), ("unclean stops", 0))},
    ("3 replicas, by idle partitions", "busy p99 ms at 100,000"):
        ("≤", 1.1, ("3 replicas, by idle partitions", "dohle", "busy p99 ms, empty")),
    ("beside 10,000 slow handshakes", "p99 ms beside them"): ("≤", 2, ("beside 10,000 slow handshakes", "dohle", "p99 ms alone")),
    ("console with 10,000 topics and 2,000 groups", "slowest page ms"): ("≤", 100, None),
    ("console with 10,000 topics and 2,000 groups", "p99 ms of others, browsed"):
        ("≤", 1.1, ("console with 10,000 topics and 2,000 groups", "dohle", "p99 ms of others, quiet")),
    ("console, live tail", "MB/s, tailed"): ("≥", 0.9, ("console, live tail", "dohle", "MB/s, quiet")),
    ("200 topics of 10 partitions", "every leader answers s"): ("≤", 0.3, None),
    ("50 members over 100 partitions", "balanced s"): ("≤", 0.3, None),
    **{(f"writes, {outstanding} outstanding", "writes/s"):
       ("≥", 3, (f"writes, {outstanding} outstanding", "zookeeper", "writes/s")) for outstanding in (1, 16, 256)},
    ("3 replicas, one at a time", "p50 ms"): ("≤", 1 / 4, ("3 replicas, one at a time", "kafka", "p50 ms")),
    ("3 replicas, one at a time", "p99 ms"): ("≤", 1 / 4, ("3 replicas, one at a time", "kafka", "p99 ms")),
    ("3 replicas, one at a time, durable", "p50 ms"): ("≤", 1, ("3 replicas, one at a time", "kafka", "p50 ms")),
    **{("3 replicas, produce 1 KiB", f"{figure} at {partitions}"):
       (sign, factor, ("3 replicas, produce 1 KiB", "kafka", f"{figure} at {partitions}"))
       for partitions in (1, 12, 100) for figure, sign, factor in (("MB/s", "≥", 2), ("CPU s/GB", "≤", 1 / 5))},
    **{(row, figure): ("≤", 1, (row, "kafka", figure))
       for row, figure in (("beside groups that subscribe by pattern, by groups", "longest ms of other commits at 1,000"),
                           ("beside a transaction, by partitions", "p99 ms of others at 3,000"),
                           ("beside first writes, by partitions", "p99 ms of others at 3,000"))},
    ("by members, KIP-848", "balanced s at 1,000"): ("≤", 1, None),
    **{(f"memory per offset, topics of {size}", "RSS bytes each"): ("≤", 150, None) for size in ("1 partition", "10 partitions")},
    ("kill -9 of a partition's leader", "longest gap ms"): ("≤", 500, None),
    ("a partition's leader falls silent", "median gap ms"): ("≤", 2500, None),
    ("1,000 partitions failed over", "every leader answers s"): ("≤", 1, None),
    ("10,000 partitions failed over", "every leader answers s"): ("≤", 1, None),
    ("10,000 partitions failed over", "all in sync again s"): ("≤", 3, None),
    ("tiered, catch-up read", "MB/s"): ("≥", 2, ("tiered, catch-up read", "kafka", "MB/s")),
    ("tiered, catch-up read", "CPU s/GB"): ("≤", 1 / 2, ("tiered, catch-up read", "kafka", "CPU s/GB")),
    ("tiered, 100 ms per store request", "MB/s"): ("≥", 100, None),
    ("tiered, 100 ms per store request", "first record s"): ("≤", 0.5, None),
    ("tiered, producer during uploads", "p99 ms uploading"): ("≤", 1.1, ("tiered, producer during uploads", "dohle", "p99 ms local")),
    **{("tiered, by remote segments", f"{figure} at 100,000"): ("≤", 1.1, ("tiered, by remote segments", "dohle", f"{figure} at 1,000"))
       for figure in ("RSS MB", "metadata kB")},
    ("kill -9 of the leader", "median gap ms"): ("≤", 300, None),
    ("kill -9 of the leader", "longest gap ms"): ("≤", 300, None),
}


def machine():
    with open("/proc/cpuinfo") as cpus:
        model = next((line.split(":")[1].strip() for line in cpus if line.startswith("model name")), "unknown CPU")
    with open("/proc/meminfo") as memory:
        kib = next(int(line.split()[1]) for line in memory if line.startswith("MemTotal"))
    return {"cpu": model, "cores": os.cpu_count(), "memory_mib": kib // 1024, "kernel": platform.release(),
            "filesystem": run("df", "--output=fstype", ROOT).split()[-1]}


def spread(values, digits=3):
    values = present(values)
    if not values:
        return ""
    low, middle, high = (f"{pick(values):.{digits}g}" for pick in (min, statistics.median, max))
    return middle if len(values) == 1 else f"{middle} ({low}–{high})"


def goal(row, figure, this, results):
    """The goal in words, and whether the median meets it."""
    if (row, figure) not in GOALS:
        return ""
    sign, factor, of = GOALS[row, figure]
    bound, words = factor, f"{sign} {factor:.3g}"
    if of:
        base = results.get(of[0], {}).get(this if of[1] == "dohle" else of[1], {}).get(of[2])
        words += f" × {of[1]}" + ("" if of[0] in (row, FLOOR) else f" ({of[0]})")
        if not base:
            return words
        bound = factor * statistics.median(present(base))
    middle = statistics.median(present(results[row][this][figure]))
    met = middle <= bound if sign == "≤" else middle >= bound
    return f"{words}: {'met' if met else 'not met'}"


def floors(results):
    lines = [f"| {FLOOR} | |", "| --- | --- |"]
    lines += [f"| {figure} | {spread(values)} |" for figure, values in results.get(FLOOR, {}).get("floor", {}).items()]
    return "\n".join(lines)


def table(results, rows, this, against):
    """`results` by row, side and figure: a list with a value of each round (None where it failed)."""
    lines = [f"| row | figure | {this} | {against} | {this} / {against} | goal |", "| --- | --- | --- | --- | --- | --- |"]
    for row in rows:
        sides = results.get(row, {})
        first, second = sides.get(this, {}), sides.get(against, {})
        for figure in dict.fromkeys([*first, *second]):
            ours, theirs = first.get(figure, []), second.get(figure, [])
            lines.append(f"| {row} | {figure} | {spread(ours)} | {spread(theirs)} | {spread(ratios(ours, theirs))} | "
                         f"{goal(row, figure, this, results) if ours and not this.startswith(RIVALS) else ''} |")
    return "\n".join(lines)


def render(columns, name, head, results):
    """Returns a table for each of `columns` (its rows, and the names of both sides), and writes the plot `name`.svg."""
    columns = [(measured, *sides) for rows, *sides in columns if (measured := [row for row in rows if row in results])]
    tables = [floors(results), *[table(results, *of_suite) for of_suite in columns]]
    sides = dict.fromkeys(side for _, *pair in columns for side in pair if not side.startswith((*RIVALS, "none")))
    tables += replication_goals.tables(results, list(sides))
    (WORK / f"{name}.svg").write_text(plot.svg(head, results, columns))
    return "\n\n".join(tables) + "\n"
