"""One measurement of `versus.py --zones`: a new store, a new cluster, and clients in every zone. Owner: benches."""

import json
import socket
import subprocess
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import network
from brokers import free_port
from clusters import DohleCluster
from disk import settle
from ensembles import VOTERS, DohleMember
from fetch import NAMESPACE_HOSTS, WORK, Failed
from results import Figures
from tiered_work import request
from work import franz

ZONES = dict(zip(NAMESPACE_HOSTS, "abc"))
TOPIC = "zones"
DELETED_WITHIN_S = 3
FALLBACK_REASONS = ("quiet", "store", "memory", "timeout")
DIRECT, FOLLOWERS, BUCKET = "direct", "follower fetching", "bucket"

# AWS list prices. AWS bills a GiB as a GB.
MIB, GB = 1 << 20, 1 << 30
CROSSING_CENTS_PER_GB = 2
REQUEST_CENTS = {"put": 500 / 1e6, "list": 500 / 1e6, "get": 40 / 1e6, "delete": 0.0}
# Not measured. The docstring of zones.py has the calculation.
LOCAL_STORAGE_CENTS_PER_GB, TIERED_STORAGE_CENTS_PER_GB = 7.89, 0.79


@dataclass(frozen=True)
class Case:
    workload: str
    path: str
    # For all zones together. 0 means full speed, without consumers.
    mib_per_s: int
    partitions: int = 12
    # franz-go has four requests in flight per broker. Together they must span the time until an acknowledgment.
    linger_ms: int = 100
    store_ms: int = 100
    options: tuple[str, ...] = ()
    warm_up_s: float = 1
    measure_s: float = 3

    @property
    def name(self) -> str:
        return f"{self.workload}: {self.path}"


class ZonedCluster(DohleCluster):
    def broker(self, number: int) -> DohleMember:
        member = super().broker(number)
        member.options.append(f"broker.rack={ZONES[NAMESPACE_HOSTS[number - 1]]}")
        return member

    def fallback_bytes(self) -> Figures:
        lines: list[str] = []
        for member in self.members:
            with network.entered(member.host):
                lines += member.get("/metrics").splitlines()
        samples = [line for line in lines if line.startswith("dohle_zone_fallback_bytes_total{")]
        return {reason: sum(float(line.split()[-1]) for line in samples if f'reason="{reason}"' in line) for reason in FALLBACK_REASONS}


@contextmanager
def object_store(delay_ms: int) -> Iterator[str]:
    """Starts one store that listens on the loopback interface of every zone, and yields its address."""
    port = free_port()
    with ExitStack() as cleanup:
        with ExitStack() as listeners:
            descriptors = []
            for host in ZONES:
                with network.entered(host):
                    descriptors.append(listeners.enter_context(socket.create_server(("127.0.0.1", port))).fileno())
            command = [str(WORK / "object_store"), "-inherit", *map(str, descriptors)]
            server = cleanup.enter_context(subprocess.Popen(command, pass_fds=descriptors))
            cleanup.callback(server.kill)
        address = f"127.0.0.1:{port}"
        request(address, "PUT", f"/?delay={delay_ms}ms")
        yield address


def store_counts(store: str) -> Figures:
    counts: Figures = json.loads(request(store, "GET", "/?counts"))
    return counts


def leftover_objects(store: str) -> float:
    deadline = time.monotonic() + DELETED_WITHIN_S
    while (objects := store_counts(store)["objects"]) and time.monotonic() < deadline:
        time.sleep(0.05)
    return objects


def broker_options(case: Case, store: str) -> list[str]:
    if case.path == BUCKET:
        access = [f"endpoint=http://{store}", "region=us-east-1", "access.key.id=dummy", "secret.access.key=dummy"]
        return ["zone.bucket.url=s3://bench", *(f"remote.log.storage.{option}" for option in access)]
    return ["replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector"] if case.path == FOLLOWERS else []


class Clients:
    """The process with the producer and the consumer of one zone. It has its own timeout."""

    def __init__(self, case: Case, broker: DohleMember, cleanup: ExitStack) -> None:
        self.zone = ZONES[broker.host]
        flags = {"bootstrap": broker.bootstrap, "topic": TOPIC, "rate": case.mib_per_s * 1024 // len(ZONES),
                 "linger": f"{case.linger_ms}ms", "warm-up": f"{case.warm_up_s}s", "measure": f"{case.measure_s}s",
                 "client-id": f"bench,zone={self.zone}" if case.path == BUCKET else "bench",
                 "rack": self.zone if case.path == FOLLOWERS else ""}
        command = [*network.launcher(broker.host), str(WORK / "franz-go"), "zone", *(f"-{flag}={value}" for flag, value in flags.items())]
        process = cleanup.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
        cleanup.callback(process.kill)
        assert process.stdin is not None
        assert process.stdout is not None
        self.input, self.output = process.stdin, process.stdout

    def start_load(self) -> None:
        self.input.close()

    def expect(self, prefix: str) -> str:
        line: str = self.output.readline()
        if not line.startswith(prefix):
            raise Failed(f"the clients in zone {self.zone} failed: {line}{self.output.read(2000)}")
        return line


def run_load(case: Case, cluster: ZonedCluster, store: str) -> tuple[list[Figures], Figures]:
    """Returns the results of each zone's clients, and the increase of every counter during the measured period."""

    def counters_at(due: float) -> Figures:
        time.sleep(max(due - time.monotonic(), 0))
        return {"crossing": network.bytes_between_zones(), "cpu_s": sum(member.cpu_s() for member in cluster.members),
                **store_counts(store), **cluster.fallback_bytes()}

    with ExitStack() as cleanup:
        zones = [Clients(case, member, cleanup) for member in cluster.members]
        for clients in zones:
            clients.expect("ready")
        start = time.monotonic() + case.warm_up_s
        for clients in zones:
            clients.start_load()
        before, after = counters_at(start), counters_at(start + case.measure_s)
        return [json.loads(clients.expect("{")) for clients in zones], {name: value - before[name] for name, value in after.items()}


def figures_of(case: Case, zones: list[Figures], counted: Figures) -> Figures:
    produced = sum(zone["bytes"] for zone in zones)
    gigabytes, crossing = produced / GB, counted["crossing"] / produced
    cents = {"traffic cents": crossing * CROSSING_CENTS_PER_GB,
             "request cents": sum(counted[operation] * price for operation, price in REQUEST_CENTS.items()) / gigabytes,
             "storage cents": LOCAL_STORAGE_CENTS_PER_GB if case.path == DIRECT else TIERED_STORAGE_CENTS_PER_GB}
    figures = {"MiB/s": produced / MIB / case.measure_s, "broker CPU s/GB": counted["cpu_s"] / gigabytes,
               "cross-zone bytes per byte": crossing, "cents per GB": sum(cents.values()), **cents}
    if case.mib_per_s:
        figures |= {f"{rank} ms": max(zone[f"{rank}_ms"] for zone in zones) for rank in ("p50", "p99")}
    if case.path == BUCKET:
        figures |= {f"{operation.upper()}/s": counted[operation] / case.measure_s for operation in REQUEST_CENTS}
        figures |= {f"fallback MiB ({reason})": counted[reason] / MIB for reason in FALLBACK_REASONS if counted[reason]}
        figures["fallback MiB"] = sum(counted[reason] for reason in FALLBACK_REASONS) / MIB
        figures["requests per GB"] = sum(counted[operation] for operation in REQUEST_CENTS) / gigabytes
    return figures


def measure(case: Case, plan: Namespace, binary: Path) -> Figures:
    """Must be called within `network.zoned`."""
    with (
        object_store(case.store_ms) as store,
        ZonedCluster([*broker_options(case, store), *case.options, *plan.set], namespaced=True, binary=binary) as cluster,
    ):
        try:
            config = ["-config", "replication.transport=bucket"] if case.path == BUCKET else []
            franz("create", cluster, "-topic", TOPIC, "-partitions", case.partitions, "-replicas", VOTERS, *config)
            settle(2)
            figures = figures_of(case, *run_load(case, cluster, store))
        except (Failed, OSError) as failure:
            raise Failed(f"{failure}\n{cluster.last_words()}") from failure
        if case.path == BUCKET:
            figures["leftover objects"] = leftover_objects(store)
        return figures
