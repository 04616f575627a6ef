"""Network namespaces for the brokers, with a delay or with byte counters between them. Owner: benches.

With a delay, the script and its clients move into a namespace of their own, which has an undelayed veth pair to each broker's namespace.
Packets between brokers pass through `delay_relay.c`. The host's interfaces and routes are not changed.
"""

import ctypes
import itertools
import os
import socket
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from fetch import NAMESPACE_HOSTS, WORK, Failed, run

CLIENT_HOST = "10.43.0.100"
# Close to loopback's MTU, so that the delay is the main difference from a run on loopback.
MTU = 65000
# The MTU between the zones of an AWS region.
ZONE_MTU = 9001
CLONE_NEWNET = 0x40000000


def namespace(host: str) -> str:
    return f"dohle-bench-{os.getpid()}-{host}"


def launcher(host: str) -> list[str]:
    """The command prefix that runs a program on `host`."""
    return ["ip", "netns", "exec", namespace(host)]


def ip(host: str, *commands: str) -> None:
    run("ip", "-n", namespace(host), "-batch", "-", input="\n".join(commands) + "\n")


@contextmanager
def entered(host: str) -> Iterator[None]:
    """Moves this thread, and the processes that it starts, to the namespace of `host`."""

    def move(descriptor: int) -> None:
        if ctypes.CDLL(None, use_errno=True).setns(descriptor, CLONE_NEWNET):
            raise Failed(f"cannot change the network namespace: {os.strerror(ctypes.get_errno())}")

    with open("/proc/thread-self/ns/net") as previous, open(f"/run/netns/{namespace(host)}") as wanted:
        move(wanted.fileno())
        try:
            yield
        finally:
            move(previous.fileno())


def create_namespaces(hosts: list[str], cleanup: ExitStack) -> None:
    for host in hosts:
        run("ip", "netns", "add", namespace(host))
        cleanup.callback(run, "ip", "netns", "delete", namespace(host))
        ip(host, "link set lo up")


@contextmanager
def delayed(one_way_ms: float) -> Iterator[None]:
    """Creates the namespaces and enters the clients' namespace. Removes all of them afterward."""
    if os.geteuid():
        raise Failed("--delay-ms creates network namespaces; run the script as root")
    with ExitStack() as cleanup:
        create_namespaces([CLIENT_HOST, *NAMESPACE_HOSTS], cleanup)
        cleanup.enter_context(entered(CLIENT_HOST))
        devices = [f"delay{number}" for number in range(len(NAMESPACE_HOSTS))]
        relay = cleanup.enter_context(subprocess.Popen([WORK / "delay_relay", str(round(one_way_ms * 1000)), *devices],
                                                       stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        if not relay.stdout or not relay.stdout.readline():
            raise Failed("the delay relay did not start; its error is printed above")
        for host, device in zip(NAMESPACE_HOSTS, devices):
            ip(CLIENT_HOST, f"link set {device} netns {namespace(host)}",
               f"link add to-{device} mtu {MTU} type veth peer name clients mtu {MTU} netns {namespace(host)}",
               f"address add {CLIENT_HOST} peer {host} dev to-{device}", f"link set to-{device} up")
            ip(host, f"address add {host} peer {CLIENT_HOST} dev clients", "link set clients up",
               f"address add {host}/24 dev {device}", f"link set {device} mtu {MTU} txqueuelen 10000 up")
        yield


@contextmanager
def zoned() -> Iterator[None]:
    """Creates a namespace per zone and a veth pair between every two, and enters the first. Removes all of them afterward."""
    with ExitStack() as cleanup:
        create_namespaces(NAMESPACE_HOSTS, cleanup)
        for host, peer in itertools.combinations(NAMESPACE_HOSTS, 2):
            ip(host, f"link add to-{peer} type veth peer name to-{host} netns {namespace(peer)}")
        for host, peer in itertools.permutations(NAMESPACE_HOSTS, 2):
            ip(host, f"address add {host} peer {peer} dev to-{peer}", f"link set to-{peer} mtu {ZONE_MTU} up")
        cleanup.enter_context(entered(NAMESPACE_HOSTS[0]))
        yield


def bytes_between_zones() -> int:
    """The bytes that all zones have received from other zones, including packet headers."""
    total = 0
    for host in NAMESPACE_HOSTS:
        with entered(host), open("/proc/thread-self/net/dev") as devices:
            total += sum(int(line.split(":")[1].split()[0]) for line in devices if line.lstrip().startswith("to-"))
    return total


def round_trip_ms(source: str, target: str) -> float:
    """The median time of a TCP handshake between two hosts."""
    with entered(target):
        server = socket.create_server((target, 0))
    times = []
    with server, entered(source):
        for _ in range(51):
            with socket.socket() as client:
                client.settimeout(5)
                began = time.monotonic()
                client.connect(server.getsockname())
                times.append(time.monotonic() - began)
    return statistics.median(times) * 1000
