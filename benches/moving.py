"""The move from Apache Kafka: a link beside MirrorMaker 2, the time nobody can write, and imports. Owner: benches.

Every row starts a Kafka of its own as the source. The side under measurement is the target: dohle with its link, or a second Kafka behind MirrorMaker 2.
"""

import os
import shutil
import struct
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

from beside import request, text
from brokers import TICKS, Dohle, Kafka, let_the_disk_rest
from fetch import LIMIT_S, TOOLS, WORK, Failed, maven, run
from probe import Probe, ProduceProbe, Refused
from work import PAGE_CACHE, franz, rdkafka

TOPIC = "moved"


def dohle(broker, *words):
    """A command for a dohle, with the options that it runs with."""
    return run(broker.binary, *words, *broker.process.args[1:])


def end_offset(probe):
    """ListOffsets, version 1, of partition 0; 0 while the broker does not lead it."""
    answer = probe.ask(request(2, 1, struct.pack(">ii", -1, 1) + text(TOPIC) + struct.pack(">iiq", 1, 0, -1)))
    return max(struct.unpack(">q", answer[-8:])[0], 0)


def until_copied(target, count):
    probe, deadline = Probe(target.port), time.monotonic() + LIMIT_S
    while (end := end_offset(probe)) < count:
        if time.monotonic() > deadline:
            raise Failed(f"{end} of {count} records have come")
        time.sleep(0.005)
    probe.close()
    return end


@contextmanager
def copying(source, target):
    """Copies while it lasts; gives the CPU seconds so far of what runs beside the target."""
    if isinstance(target, Dohle):
        dohle(target, "link", "create", "old", "--from", source.bootstrap)
        yield lambda: 0
        return
    maven("mirror", f"org.apache.kafka:connect-mirror:{TOOLS}", f"org.apache.kafka:connect-runtime:{TOOLS}")
    single = ("", "offset-syncs.topic.", "checkpoints.topic.", "heartbeats.topic.", "offset.storage.", "config.storage.", "status.storage.")
    options = target.dir / "mirror.properties"
    options.write_text("\n".join([
        "clusters=old,new", f"old.bootstrap.servers={source.bootstrap}", f"new.bootstrap.servers={target.bootstrap}",
        "old->new.enabled=true", "new->old.emit.heartbeats.enabled=false", f"topics={TOPIC}",
        "replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
        *(f"{prefix}replication.factor=1" for prefix in single)]))
    command = ["java", "-cp", f"{WORK}/mirror/*", *Kafka.JVM, "org.apache.kafka.connect.mirror.MirrorMaker", options]
    with open(target.dir / "mirror.log", "ab") as log:
        process = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT, cwd=target.dir)
    try:
        yield lambda: sum(map(int, Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13])) / TICKS
    finally:
        process.kill()
        process.wait()


def copy(target, records, size):
    """A backlog in one partition. The first fifth does not count: it holds the start, and warms up who needs that."""
    with Kafka([]) as source:
        franz("create", source, "-topic", TOPIC)
        rdkafka("produce", source, TOPIC, records, size)
        let_the_disk_rest()
        with copying(source, target) as cpu_beside:
            first = until_copied(target, records // 5)
            began, cpu_before = time.monotonic(), target.cpu_s() + cpu_beside()
            until_copied(target, records)
            took, cpu_s = time.monotonic() - began, target.cpu_s() + cpu_beside() - cpu_before
    counted = records - first
    if not counted:
        raise Failed("too few records to be timed")
    return {"records/s": counted / took, "CPU s/M records": cpu_s / (counted / 1e6)}


def cutover(target, partitions):
    """From the last record that Kafka acknowledges to the first one that dohle does, with `dohle link promote` between them."""
    with Kafka([]) as source:
        franz("create", source, "-topic", TOPIC, "-partitions", partitions)
        with copying(source, target):
            written = write_for(source, 1)
            until_copied(target, written)
            write_for(source, 1)
            stopped = time.monotonic()
            dohle(target, "link", "promote", "old")
            write_for(target, 0)
            return {"nobody can write s": time.monotonic() - stopped}


def write_for(broker, seconds):
    """At least one record; how many."""
    probe, written, began = ProduceProbe(broker.port, TOPIC), 0, time.monotonic()
    while not written or time.monotonic() < began + seconds:
        try:
            probe.write()
            written += 1
        except Refused:
            if time.monotonic() > began + LIMIT_S:
                raise
            time.sleep(0.001)
    probe.close()
    return written


def imported(target, records, partitions):
    """From a Kafka that has just stopped until dohle answers. Its files are in the page cache as far as there is room."""
    target.stop()
    shutil.rmtree(target.dir / "data")
    with Kafka([]) as source:
        franz("create", source, "-topic", TOPIC, "-partitions", partitions)
        deadline = time.monotonic() + LIMIT_S
        while sum(entry.name.startswith(TOPIC) for entry in os.scandir(source.dir / "data")) < partitions:
            if time.monotonic() > deadline:
                raise Failed("Kafka has not made its logs")
            time.sleep(0.5)
        rdkafka("produce", source, TOPIC, records, 1024)
        # It may take longer to stop in good order than brokers are given.
        source.process.terminate()
        source.process.wait(LIMIT_S)
        let_the_disk_rest()
        began = time.monotonic()
        dohle(target, "import", "--from", source.dir / "data")
        took = time.monotonic() - began
        target.launch()
        # Before the source is emptied: they share files.
        target.stop()
    return {"import s": took, "first Metadata s": target.start_s}


def rows(few):
    """As in `work.rows`."""
    return [
        ("move: a link beside MirrorMaker 2, 1 KiB", lambda b: copy(b, int(2_000_000 * few), 1024), PAGE_CACHE, []),
        ("move: a link beside MirrorMaker 2, 100 B", lambda b: copy(b, int(10_000_000 * few), 100), PAGE_CACHE, []),
        ("move: the cutover of 100 partitions", lambda b: cutover(b, 100), [], None),
        ("move: import of 10 GB", lambda b: imported(b, int(10_000_000 * few), 1), [], None),
        # Kafka writes no more than 10,000 records for one request, and the topic has one, too.
        ("move: import of 10,000 partitions", lambda b: imported(b, 10_000, int(9_999 * few)), [], None),
    ]
