"""Network namespaces with a delay between the brokers. Owner: benches.

The script and its clients move into a namespace of their own, which has an undelayed veth pair to each broker's namespace.
Packets between brokers pass through `delay_relay.c`. The host's interfaces and routes are not changed.
"""

import ctypes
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


@contextmanager
def delayed(one_way_ms: float) -> Iterator[None]:
    """Creates the namespaces and enters the clients' namespace. Removes all of them afterward."""
    if os.geteuid():
        raise Failed("--delay-ms creates network namespaces; run the script as root")
    with ExitStack() as cleanup:
        for host in [CLIENT_HOST, *NAMESPACE_HOSTS]:
            run("ip", "netns", "add", namespace(host))
            cleanup.callback(run, "ip", "netns", "delete", namespace(host))
            ip(host, "link set lo up")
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
