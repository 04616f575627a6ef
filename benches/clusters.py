"""Clusters of dohle or Kafka brokers that are also controllers. A cluster starts on entering a `with`."""

import base64
import os
import struct
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any, Self

import network
import secured
from brokers import TICKS, Kafka, metadata_request
from disk import settle
from ensembles import SERVING_WITHIN_S, VOTERS, DohleMember, Ensemble, Member
from fetch import AUTHORITY, CERTIFICATE, DOHLE, KEY, NAMESPACE_HOSTS, Failed
from probe import Probe
from results import Figures
from work import delay, franz

# The plaintext listener remains, but only for creating and deleting topics.
TLS = [*secured.TLS, "ssl.truststore.type=PEM", f"ssl.truststore.location={AUTHORITY}", "inter.broker.listener.name=SSL"]
# These options shorten the pauses between measurements. They do not affect producing, replicating or consuming.
SHORT_PAUSES = ["log.segment.delete.delay.ms=200", *delay(300)]
REMOVED_WITHIN_S = 120
FLUSHING_IO_THREADS = 32
# A JVM is warm for a workload if its compiler threads use less than this share of its CPU time.
WARM_PERCENT = 3


class Cluster(Ensemble):
    """`namespaced` puts each broker into its namespace of `network`, which the caller has created."""

    has_jit = False

    def __init__(self, options: list[str], size: int = VOTERS, namespaced: bool = False) -> None:
        super().__init__([*SHORT_PAUSES, *options], size)
        self.namespaced, self.tls, self.topic_numbers = namespaced, set(TLS) <= set(options), count()
        # A command prefix for every broker.
        self.wrapper: list[str] = []
        # A mount point for the brokers' directories, which are then named by node id. The brokers' output is written beside it.
        self.volume: Path | None = None

    def broker(self, number: int) -> Any:
        raise NotImplementedError

    def member(self, number: int) -> Any:
        member = self.broker(number)
        if self.namespaced:
            host = NAMESPACE_HOSTS[number - 1]
            member.place(host, network.launcher(host))
        if self.volume:
            member.dir, member.log = self.volume / str(number), self.volume.with_name(f"{number}.log")
        member.launcher += self.wrapper
        return member

    def __enter__(self) -> Self:
        with ExitStack() as cleanup:
            cleanup.push(self)
            self.started = self.grow(self.size)
            self.wait_for_brokers()
            cleanup.pop_all()
        return self

    def grow(self, brokers: int) -> float:
        """Starts more brokers, and returns the time at which the first was spawned."""
        return float(min(member.spawn() for member in self.add_members(brokers)))

    def wait_for_brokers(self) -> None:
        """Waits until every broker's Metadata response lists all brokers."""
        deadline, waiting = time.monotonic() + SERVING_WITHIN_S, list(self.members)
        while waiting:
            with suppress(OSError), closing(Probe(waiting[-1].port, waiting[-1].host)) as probe:
                if struct.unpack_from(">ii", probe.ask(metadata_request(1)[4:]))[1] == len(self.members):
                    waiting.pop()
                    continue
            if time.monotonic() > deadline or not self.is_running():
                raise Failed(f"the cluster did not start:\n{self.last_words()}")
            time.sleep(0.01)

    def is_running(self) -> bool:
        return all(member.process.poll() is None for member in self.members)

    @property
    def bootstrap(self) -> str:
        return self.reached()

    @property
    def load_bootstrap(self) -> str:
        return ",".join(member.secured for member in self.members) if self.tls else self.bootstrap

    def reached(self, without: object = None) -> str:
        return ",".join(member.bootstrap for member in self.members if member is not without)

    def compiler_threads(self) -> dict[int, float]:
        """The CPU seconds of each JIT compiler thread, by thread id."""
        threads = {}
        for member in self.members:
            # A stopped broker has none.
            for thread in Path("/proc").glob(f"{member.process.pid}/task/*"):
                with suppress(FileNotFoundError, ProcessLookupError):
                    name, fields = (thread / "stat").read_text().rsplit(")", 1)
                    if " CompilerThre" in name:
                        threads[int(thread.name)] = sum(map(int, fields.split()[11:13])) / TICKS
        return threads

    def compiler_cpu_s(self) -> float:
        return sum(self.compiler_threads().values())

    def prioritize_compilers(self, enabled: bool) -> None:
        """At full load, the compilers otherwise get too little CPU time to finish soon. Has no effect without root."""
        with suppress(PermissionError):
            for thread in self.compiler_threads():
                os.setpriority(os.PRIO_PROCESS, thread, -15 if enabled else os.getpriority(os.PRIO_PROCESS, 0))

    def with_compiler_share(self, work: Callable[[], Figures]) -> Figures:
        before = self.compiler_cpu_s()
        figures, cpu_s = self.cpu_during(work)
        return dict(figures) | ({"compiler %": (self.compiler_cpu_s() - before) / max(cpu_s, 0.01) * 100} if self.has_jit else {})

    def create(self, purpose: str, partitions: int, *configs: str) -> str:
        """Creates a topic with a replica on every broker, and returns its name."""
        name = f"{purpose}-{next(self.topic_numbers)}"
        franz("create", self, "-topic", name, "-partitions", partitions, "-replicas", self.size, *(f"-config={each}" for each in configs))
        return name

    @contextmanager
    def topic(self, partitions: int) -> Iterator[str]:
        """A new topic, which is deleted afterward. The disk therefore never holds more than one measurement."""
        name = self.create("load", partitions)
        settle()
        yield name
        franz("in-sync", self, "-topic", name, "-count", partitions)
        self.delete(name)

    def delete(self, *names: str) -> None:
        """Deletes topics, and waits until their files are removed."""
        for name in names:
            franz("delete", self, "-topic", name)
        deadline, prefixes = time.monotonic() + REMOVED_WITHIN_S, tuple(f"{name}-" for name in names)
        while any(entry.startswith(prefixes) for member in self.members for entry in os.listdir(member.dir / "data")):
            if time.monotonic() > deadline:
                raise Failed(f"the files of {', '.join(names)} were not removed within {REMOVED_WITHIN_S} s")
            time.sleep(0.1)


class DohleCluster(Cluster):
    def __init__(self, options: list[str], size: int = VOTERS, namespaced: bool = False, binary: Path = DOHLE) -> None:
        super().__init__(options, size, namespaced)
        self.binary = binary

    def broker(self, number: int) -> DohleMember:
        peers = ["ensemble.secret=only for the benchmark's own nodes"]
        if self.tls:
            peers += [f"ensemble.tls.ca.file={AUTHORITY}", f"ensemble.tls.certificate.file={CERTIFICATE}", f"ensemble.tls.key.file={KEY}"]
        return DohleMember([*peers, *self.options], self.binary, number)


class KafkaMember(Member, Kafka):
    others: Any

    def __init__(self, options: list[str], number: int) -> None:
        Kafka.__init__(self, options)
        self.number = number

    def quorum(self) -> str:
        return ",".join(f"{member.number}@{member.host}:{member.controller}" for member in self.others)

    def format(self, properties: Path) -> None:
        """Copies the formatted directory, and gives each log directory this node's id and one of its own."""
        super().format(properties)
        lines = (self.dir / "data" / "meta.properties").read_text().splitlines()
        shared = [line for line in lines if not line.startswith(("node.id=", "directory.id="))]
        *_, log_dirs = (line for line in properties.read_text().splitlines() if line.startswith("log.dirs="))
        for log_dir in map(Path, log_dirs.removeprefix("log.dirs=").split(",")):
            own = [f"node.id={self.number}", "directory.id=" + base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")]
            log_dir.mkdir(exist_ok=True)
            (log_dir / "meta.properties").write_text("\n".join([*shared, *own]) + "\n")


class KafkaCluster(Cluster):
    has_jit = True

    def broker(self, number: int) -> KafkaMember:
        # Without the second option, Kafka removes no files in its first 30 s.
        own = [f"offsets.topic.replication.factor={self.size}", "log.initial.task.delay.ms=0"]
        if self.tls:
            own.append("listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:SSL")
        return KafkaMember([*own, *self.options], number)


class TunedKafkaCluster(KafkaCluster):
    """Kafka as an operator would configure it for throughput. The cluster's options take precedence.

    It has its start script's G1 settings, a pretouched 2 GiB heap with 16 MiB regions, socket buffers sized by the kernel, and one replica
    fetcher per core.
    """

    io_threads = max(8, os.cpu_count() or 1)

    def add_threads_for_flushes(self) -> None:
        """Each flush blocks an I/O thread. Kafka lets the pool at most double in one step."""
        while self.io_threads < FLUSHING_IO_THREADS and not any(option.startswith("num.io.threads=") for option in self.options):
            franz("configure", self, "-name", "num.io.threads", "-value", 2 * self.io_threads)
            self.io_threads *= 2
            # Every broker must apply this step before the next.
            time.sleep(1)

    def broker(self, number: int) -> KafkaMember:
        member, cores = super().broker(number), os.cpu_count() or 1
        # -1 lets the kernel size the socket buffers, which Kafka otherwise limits to 100 KiB or less.
        buffers = [f"{name}.buffer.bytes=-1" for name in ("socket.send", "socket.receive", "replica.socket.receive")]
        member.options[:0] = [*buffers, f"num.replica.fetchers={min(cores, 8)}", f"num.network.threads={max(3, cores // 2)}",
                              f"num.io.threads={self.io_threads}"]
        # Large regions keep fetch responses from becoming humongous objects. Compiler threads must not exit while they are measured.
        member.JVM = [*Kafka.JVM, "-Xms2g", "-Xmx2g", "-XX:G1HeapRegionSize=16M", "-XX:MetaspaceSize=96m", "-XX:+AlwaysPreTouch",
                      "-XX:-UseDynamicNumberOfCompilerThreads"]
        return member
