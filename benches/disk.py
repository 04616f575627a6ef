"""The disk without a broker: its flush latency, its sequential rate, and its counters."""

import mmap
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from tempfile import TemporaryFile

from brokers import device_stat
from fetch import WORK, run
from results import Figures

SECTOR_BYTES = 512
BLOCK_BYTES = 4 << 20
WRITERS = 4


def written_bytes() -> int:
    return int(device_stat(WORK)[6]) * SECTOR_BYTES


def settle(limit_s: float = 3) -> None:
    """Flushes the page cache, and waits until the disk writes and discards less than 5 MB/s. Idle clusters never stop entirely."""

    def sectors() -> int:
        counters = device_stat(WORK)
        return int(counters[6]) + int(counters[13])

    # The brokers may be on loop devices, whose images are in WORK.
    os.sync()
    deadline = time.monotonic() + limit_s
    while time.monotonic() < deadline:
        before = sectors()
        time.sleep(0.1)
        # A long discard is counted only when it completes, so requests in flight matter too.
        if sectors() - before < 1000 and not int(device_stat(WORK)[8]):
            return


def flush_latency(work: Callable[[], object]) -> Figures:
    """Appends 1 KiB and calls fdatasync, repeatedly, until `work` returns."""
    times: list[float] = []
    with TemporaryFile(dir=WORK, buffering=0) as file, ThreadPoolExecutor(1) as pool:
        running = pool.submit(work)
        while not times or not running.done():
            began = time.monotonic()
            file.write(b"x" * 1024)
            os.fdatasync(file.fileno())
            times.append((time.monotonic() - began) * 1000)
        running.result()
    times.sort()
    return {f"{name} ms": times[int(rank * (len(times) - 1))] for name, rank in (("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999), ("longest", 1))}


def own_tail(seconds: float) -> Figures:
    """The tail latency of flushes without any load. A durable broker cannot be faster."""
    settle()
    figures = flush_latency(lambda: time.sleep(seconds))
    return {"disk's p99 ms": figures["p99 ms"], "disk's longest ms": figures["longest ms"]}


def write_sequentially(descriptor: int, seconds: float, limit_bytes: int) -> Figures:
    """Direct writes into a preallocated file. The time includes a final flush."""
    os.posix_fallocate(descriptor, 0, limit_bytes)
    offsets = iter(range(0, limit_bytes, BLOCK_BYTES))

    def write(block: mmap.mmap) -> int:
        written = 0
        while time.monotonic() < began + seconds and (offset := next(offsets, None)) is not None:
            written += os.pwrite(descriptor, block, offset)
        return written

    # Direct I/O needs an aligned buffer.
    with mmap.mmap(-1, BLOCK_BYTES) as block, ThreadPoolExecutor(WRITERS) as pool:
        block.write(os.urandom(BLOCK_BYTES))
        began = time.monotonic()
        total = sum(pool.map(write, [block] * WRITERS))
    os.fdatasync(descriptor)
    elapsed = time.monotonic() - began
    return {"sequential MB/s": total / 1e6 / elapsed, "measured s": elapsed}


def probe(seconds: float, limit_bytes: int, replicas: int) -> Figures:
    """MB/s is the limit for durable brokers that write each replica once."""
    settle()
    figures = flush_latency(lambda: time.sleep(seconds / 4))
    descriptor = os.open(WORK, os.O_TMPFILE | os.O_WRONLY | os.O_DIRECT, 0o600)

    def delete() -> None:
        os.ftruncate(descriptor, 0)
        run("sync", "--file-system", WORK)
        time.sleep(seconds / 10)

    try:
        figures |= write_sequentially(descriptor, seconds, limit_bytes)
        figures["longest ms beside a deletion"] = flush_latency(delete)["longest ms"]
    finally:
        os.close(descriptor)
    return figures | {"MB/s": figures["sequential MB/s"] / replicas}
