"""The rows of `versus.py --write-path` that measure an unrelated producer's latency while the brokers do other work."""

import os
import time
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryFile

from disk import settle
from ensembles import SERVING_WITHIN_S
from fetch import WORK, Failed
from generator import Contender, Load, until_warm
from results import Figures
from work import forget, franz

BYSTANDER = Load(3, 1, connections=3, every_ms=5)
# Its connections can be divided among two leaders or three.
BYSTANDER_OF_COPIES = Load(6, 1, connections=6, every_ms=10)
# The size of a copy, per second of the row: 1.5 GB in 20 s.
COPIED_BYTES_PER_S = 75e6
# dohle verifies records again if it has not read or written them for this long.
TRUSTED_S = 60


def bystander_latency(side: Contender, work: Callable[[], Figures], load: Load = BYSTANDER) -> Figures:
    """The latency of an unrelated producer during `work`, and for the rest of the row's time, which includes deferred work."""
    def whole_row() -> Figures:
        end = time.monotonic() + side.plan.row_seconds
        figures = work()
        time.sleep(max(end - time.monotonic(), 0))
        return figures

    # `topic` waits for the preferred leaders, which a stopped broker would prevent.
    topic = side.topics.get(("bystander", load.partitions)) or side.topic(load.partitions, "bystander")
    settle()
    return side.observe(topic, load, whole_row)


def usual(figures: Figures) -> Figures:
    return {f"usual {name}": value for name, value in figures.items() if name.endswith(" ms")}


def undisturbed(side: Contender) -> Figures:
    """Measured once per cluster, before a row prepares its disturbance."""
    if not side.usual_latency:
        side.usual_latency = usual(until_warm(lambda _: bystander_latency(side, dict), side.plan.warm_up_limit))
    return side.usual_latency


def backlog(side: Contender) -> str:
    topic = side.topic(1, "backlog")
    side.flood(topic, Load(1, 256), side.limits(side.plan.row_seconds / 5))
    return topic


def deletion(side: Contender) -> Figures:
    baseline, topic = undisturbed(side), backlog(side)

    def delete() -> Figures:
        del side.topics["backlog", 1]
        side.cluster.delete(topic)
        return {"deleted GB": side.stored * side.cluster.size / 1e9}

    return baseline | bystander_latency(side, delete)


def catch_up_read(side: Contender) -> Figures:
    members, baseline, topic = side.cluster.members, undisturbed(side), backlog(side)

    def disk_reads() -> int:
        return sum(int(Path(f"/proc/{member.process.pid}/io").read_text().split("read_bytes:")[1].split()[0]) for member in members)

    def read() -> Figures:
        began, before, fetched = time.monotonic(), disk_reads(), 0
        while not fetched or time.monotonic() - began < side.plan.row_seconds:
            for member in members:
                forget(member, topic)
            fetched += franz("catch-up", side.cluster, "-topic", topic)["bytes"]
        share = (disk_reads() - before) / fetched
        if share < 0.5:
            raise Failed(f"only {share:.0%} of the catch-up read came from disk; raise --row-seconds")
        return {"read MB/s": fetched / 1e6 / (time.monotonic() - began), "share from disk": share}

    return baseline | bystander_latency(side, read)


def segment_rolls(side: Contender) -> Figures:
    load = Load(3, 64, connections=3, every_ms=10)
    steady, rolling = side.topic(3, "steady"), side.topic(3, "rolling", f"segment.bytes={4 << 20}")
    # Each partition fills a segment in 0.64 s.
    flags: dict[str, object] = {"measure": f"{max(side.plan.row_seconds, 1)}s"}

    def segments() -> int:
        return sum(1 for member in side.cluster.members for _ in member.dir.glob(f"data/{rolling}-*/*.log"))

    def write(topic: str) -> Figures:
        return bystander_latency(side, lambda: {"MB/s": side.flood(topic, load, flags)["mb_per_s"]})

    before = segments()
    figures = usual(write(steady)) | write(rolling)
    if segments() == before:
        raise Failed("no segment was rolled; raise --row-seconds")
    return figures | {"rolls": segments() - before}


def first_writes(side: Contender) -> Figures:
    baseline, topic = undisturbed(side), side.empty_topic(3_000, "first")
    return baseline | bystander_latency(side, lambda: {"acknowledged s": side.write_once(topic, 3_000, side.cluster.size)["seconds"]})


def replay(side: Contender) -> Figures:
    baseline, topic = undisturbed(side), backlog(side)
    time.sleep(TRUSTED_S + 1)

    def read() -> Figures:
        began = time.monotonic()
        fetched = franz("catch-up", side.cluster, "-topic", topic)["bytes"]
        return {"read MB/s": fetched / 1e6 / (time.monotonic() - began)}

    return baseline | bystander_latency(side, read)


def paced(side: Contender, topic: str, load: Load) -> Figures:
    flags: dict[str, object] = {"measure": f"{max(side.plan.row_seconds, 1)}s"}
    return undisturbed(side) | bystander_latency(side, lambda: {"MB/s": side.flood(topic, load, flags)["mb_per_s"]})


def compaction(side: Contender) -> Figures:
    topic = side.empty_topic(3, "table", "cleanup.policy=compact", f"segment.bytes={16 << 20}")
    return paced(side, topic, Load(3, 256, connections=3, every_ms=15, codec="none"))


def recompression(side: Contender) -> Figures:
    return paced(side, side.topic(3, "recompressed", "compression.type=gzip"), Load(3, 2048, connections=6, codec="lz4"))


def write_and_flush(side: Contender) -> Figures:
    """Writes and flushes 500 MB at a time on the brokers' disk."""
    end, block = time.monotonic() + side.plan.row_seconds, os.urandom(1_000_000)
    while time.monotonic() < end:
        with TemporaryFile(dir=side.cluster.volume or WORK) as file:
            file.writelines([block] * 500)
            os.fsync(file.fileno())
            time.sleep(min(3, max(end - time.monotonic(), 0)))
    return {}


def other_program(side: Contender) -> Figures:
    return undisturbed(side) | bystander_latency(side, lambda: write_and_flush(side))


def fill_for_copy(side: Contender, topic: str) -> None:
    size = int(min(COPIED_BYTES_PER_S * side.plan.row_seconds, side.capacity * 0.9))
    side.flood(topic, Load(6, 64, batches=2), {"warm-up": "0s", "measure": "120s", "measure-bytes": size})
    for member in side.cluster.members:
        forget(member, topic)


def beside_copy(side: Contender, topic: str, start: Callable[[], object]) -> Figures:
    def copy() -> Figures:
        began = time.monotonic()
        start()
        franz("in-sync", side.cluster, "-topic", topic, "-count", 6)
        return {"in sync s": time.monotonic() - began}

    return bystander_latency(side, copy, BYSTANDER_OF_COPIES)


def move(side: Contender) -> Figures:
    """A topic with one replica gets two more, without a throttle."""
    baseline, topic = undisturbed(side), side.topic(6, "moved")
    franz("replicate", side.cluster, "-topic", topic, "-replicas", 1)
    fill_for_copy(side, topic)
    return baseline | beside_copy(side, topic, lambda: franz("replicate", side.cluster, "-topic", topic, "-replicas", side.cluster.size))


def returning_broker(side: Contender) -> Figures:
    baseline, topic, absent = undisturbed(side), side.topic(6, "missed"), side.cluster.members[-1]
    side.topic(BYSTANDER_OF_COPIES.partitions, "bystander")
    absent.stop()

    def restart() -> None:
        absent.until_metadata(absent.spawn() + SERVING_WITHIN_S)

    fill_for_copy(side, topic)
    return baseline | beside_copy(side, topic, restart)
