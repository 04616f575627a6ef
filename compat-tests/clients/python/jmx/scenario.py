"""Takes three nodes through a failure, a reassignment and two elections. `record.py` runs this on Kafka, and `compare.py` on dohle."""

import re
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.errors import KafkaError, MessageSizeTooLargeError, NotEnoughReplicasError

RECORDING = Path(__file__).with_name("kafka-4.4.0.json.gz")
NODES = (1, 2, 3)
OPTIONS = {
    "auto.create.topics.enable": "false",
    "auto.leader.rebalance.enable": "false",
    "group.initial.rebalance.delay.ms": "0",
    "offsets.topic.num.partitions": "1",
    "offsets.topic.replication.factor": "2",
    "log.retention.ms": "-1",
}
# The replicas of each partition, and min.insync.replicas.
TOPICS = {
    "orders": ([[1, 2, 3], [2, 3, 1], [3, 1, 2]], 2),
    "pair": ([[1, 2]], 2),
    "risky": ([[1, 2]], 1),
    "moving": ([[1]], 1),
}
PREFERRED, UNCLEAN = 0, 1


def wait(problem: Callable[[], object], seconds: float = 180) -> None:
    """Polls until `problem` returns nothing."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            found = problem()
        except (KafkaError, OSError) as error:
            found = repr(error)
        if not found:
            return
        if time.monotonic() > deadline:
            raise TimeoutError(found)
        time.sleep(0.2)


def shape(series: str) -> str:
    """The series without its label values."""
    return re.sub(r'="[^"]*"', "", series)


class Cluster:
    """Node N has `ports[3 * (N - 1):]` for clients, the quorum and HTTP."""

    def __init__(self, home: Path, ports: list[int], command: Callable[[Cluster, int], list[str]]) -> None:
        self.home, self.ports, self.command = home, ports, command
        self.running: dict[int, subprocess.Popen[bytes]] = {}

    def address(self, node: int, purpose: str = "clients") -> str:
        return f"127.0.0.1:{self.ports[3 * (node - 1) + ['clients', 'quorum', 'http'].index(purpose)]}"

    def voters(self) -> str:
        return ",".join(f"{node}@{self.address(node, 'quorum')}" for node in NODES)

    def start(self, node: int) -> None:
        with (self.home / f"{node}.log").open("ab") as log:
            self.running[node] = subprocess.Popen(self.command(self, node), stdout=log, stderr=log, cwd=self.home)

    def kill(self, node: int) -> None:
        process = self.running.pop(node)
        process.kill()
        process.wait()

    def close(self) -> None:
        for node in list(self.running):
            self.kill(node)

    def scrape(self, node: int, prefix: str = "kafka_") -> dict[str, float]:
        """The values by series, with sorted labels."""
        with urllib.request.urlopen(f"http://{self.address(node, 'http')}/metrics", timeout=300) as response:
            lines = re.findall(rf"^({prefix}\w+)(\{{.*\}})? (\S+)$", response.read().decode(), re.MULTILINE)
        return {
            name + "{" + ",".join(sorted(re.findall(r'\w+="[^"]*"', labels))) + "}": float(value)
            for name, labels, value in lines
        }

    def admin(self, call: Callable[[Any], object]) -> None:
        """Retries with a new client, because an old one may still use a killed node."""

        def attempt() -> None:
            with closing(KafkaAdminClient(bootstrap_servers=self.address(3))) as client:
                call(client)

        wait(attempt)

    def await_isrs(self, **expected: list[list[int]]) -> None:
        """Each list has a partition's leader, followed by its other in-sync replicas."""

        def state(partition: dict[str, Any]) -> list[int]:
            leader = partition["leader_id"]
            return [leader, *sorted(set(partition["isr_nodes"]) - {leader})] if leader >= 0 else []

        def check(client: Any) -> None:
            found = {
                topic["name"]: [state(p) for p in sorted(topic["partitions"], key=lambda p: p["partition_index"])]
                for topic in client.describe_topics(list(expected))
            }
            if found != expected:
                raise KafkaError(f"expected {expected}, found {found}")

        self.admin(check)

    def produce(self, topic: str, count: int, size: int = 100, error: type[Exception] | None = None) -> None:
        """Sends one batch per record, so that the sizes are the same in every run."""
        options = {"acks": "all", "enable_idempotence": False, "retries": 0 if error else 100}
        with closing(KafkaProducer(bootstrap_servers=self.address(3), **options)) as producer:
            for _ in range(count):
                try:
                    producer.send(topic, b"x" * size, partition=0).get(60)
                except KafkaError as raised:
                    if type(raised) is not error:
                        raise


def phases(cluster: Cluster) -> Iterator[str]:
    """Yields the name of each phase while the cluster is in it."""
    for node in NODES:
        cluster.start(node)
    for name, (replicas, min_isr) in TOPICS.items():
        configs = {"min.insync.replicas": str(min_isr), "max.message.bytes": "1000"}
        create(cluster, {name: {"assignments": dict(enumerate(replicas)), "configs": configs}})
    preferred = [[1, 2, 3], [2, 1, 3], [3, 1, 2]]
    cluster.await_isrs(orders=preferred, pair=[[1, 2]], risky=[[1, 2]], moving=[[1]])
    yield "created"

    for name in TOPICS:
        cluster.produce(name, 5)
    cluster.produce("orders", 1, size=2000, error=MessageSizeTooLargeError)
    with closing(KafkaConsumer(bootstrap_servers=cluster.address(3), auto_offset_reset="earliest")) as consumer:
        consumer.assign([TopicPartition("orders", 0)])
        wait(lambda: not consumer.poll(1000))
    yield "healthy"

    cluster.kill(2)
    degraded = [[1, 3], [3, 1], [3, 1]]
    cluster.await_isrs(orders=degraded, pair=[[1]], risky=[[1]])
    cluster.produce("pair", 1, error=NotEnoughReplicasError)
    yield "failure"

    cluster.admin(lambda client: client.alter_partition_reassignments({TopicPartition("moving", 0): [3, 2]}))
    cluster.await_isrs(moving=[[1, 3]])
    yield "reassigning"

    cluster.start(2)
    cluster.await_isrs(orders=[[1, 2, 3], [3, 1, 2], [3, 1, 2]], pair=[[1, 2]], risky=[[1, 2]], moving=[[3, 2]])
    yield "reassigned"

    cluster.admin(lambda client: client.elect_leaders(PREFERRED, {"orders": [1]}))
    cluster.admin(lambda client: client.delete_topics(["pair"]))
    cluster.await_isrs(orders=preferred)
    yield "preferred election"

    cluster.kill(2)
    cluster.await_isrs(orders=degraded, risky=[[1]], moving=[[3]])
    cluster.produce("risky", 3)
    cluster.produce("orders", 3)
    cluster.kill(1)
    cluster.start(2)
    cluster.await_isrs(orders=[[3, 2]] * 3, risky=[[]], moving=[[3, 2]])
    yield "offline"

    cluster.admin(lambda client: client.elect_leaders(UNCLEAN, {"risky": [0]}))
    cluster.await_isrs(risky=[[2]])
    yield "unclean election"


def create(cluster: Cluster, topics: dict[str, Any]) -> None:
    def call(client: Any) -> None:
        if len(client.describe_cluster()["brokers"]) < len(NODES):
            raise KafkaError("a broker has not joined yet")
        client.create_topics(topics)

    cluster.admin(call)
