"""Three-broker clusters that serve several rows, optionally with TLS everywhere or a network delay. Owner: benches."""

import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from typing import Any, Self

import network
import secured
from brokers import let_the_disk_rest
from clusters import KafkaMember
from ensembles import SERVING_WITHIN_S, VOTERS, DohleMember, Ensemble
from fetch import AUTHORITY, CERTIFICATE, DOHLE, KEY, NAMESPACE_HOSTS, Failed
from work import delay, franz

# The plaintext listener remains, but only for creating and deleting topics.
TLS = [*secured.TLS, "ssl.truststore.type=PEM", f"ssl.truststore.location={AUTHORITY}", "inter.broker.listener.name=SSL"]
# These options shorten the pauses between measurements. They do not affect producing, replicating or consuming.
SHORT_PAUSES = ["log.segment.delete.delay.ms=200", *delay(300)]
REMOVED_WITHIN_S = 60


class WarmCluster(Ensemble):
    """Starts on entering a `with`. `replication_work` warms it up before the first row."""

    has_jit = False

    def __init__(self, options: list[str], plan: Namespace) -> None:
        super().__init__([*SHORT_PAUSES, *options])
        self.plan, self.tls, self.is_warm = plan, set(TLS) <= set(options), False
        self.cleanup, self.topic_numbers = ExitStack(), count()
        self.network_figures: dict[str, float] = {}

    def member(self, number: int) -> Any:
        raise NotImplementedError

    def __enter__(self) -> Self:
        with ExitStack() as cleanup:
            if self.plan.delay_ms:
                cleanup.enter_context(network.delayed(self.plan.delay_ms))
                self.network_figures = {"broker round trip ms": network.round_trip_ms(*NAMESPACE_HOSTS[:2]),
                                        "client round trip ms": network.round_trip_ms(network.CLIENT_HOST, NAMESPACE_HOSTS[0])}
            cleanup.callback(super().__exit__)
            self.spawn_members()
            self.wait_for_members()
            self.cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self.cleanup.close()

    def spawn_members(self) -> None:
        self.members = [self.member(number) for number in range(1, VOTERS + 1)]
        for member, host in zip(self.members, NAMESPACE_HOSTS):
            member.dir.mkdir(parents=True)
            member.others = self.members
            if self.plan.delay_ms:
                member.place(host, network.launcher(host))
        self.bootstrap = ",".join(member.bootstrap for member in self.members)
        self.load_bootstrap = ",".join(member.secured for member in self.members) if self.tls else self.bootstrap
        for member in self.members:
            member.spawn()

    def wait_for_members(self) -> None:
        """A topic with three replicas can be created only after all brokers have registered."""
        deadline = time.monotonic() + SERVING_WITHIN_S
        while True:
            try:
                franz("create", self, "-topic", f"ready-{next(self.topic_numbers)}", "-replicas", VOTERS)
                return
            except Failed as failure:
                if time.monotonic() > deadline or any(member.process.poll() is not None for member in self.members):
                    raise Failed(f"the cluster did not start: {failure}\n{self.last_words()}") from failure
            time.sleep(0.25)

    @contextmanager
    def topic(self, partitions: int) -> Iterator[str]:
        """A new topic, which is deleted afterward. The disk therefore never holds more than one measurement."""
        name = f"load-{next(self.topic_numbers)}"
        franz("create", self, "-topic", name, "-partitions", partitions, "-replicas", VOTERS)
        if self.is_warm:
            let_the_disk_rest()
        yield name
        franz("in-sync", self, "-topic", name, "-count", partitions)
        self.delete(name)

    def delete(self, *names: str) -> None:
        """Deletes topics, and waits until their files are removed."""
        for name in names:
            franz("delete", self, "-topic", name)
        deadline = time.monotonic() + REMOVED_WITHIN_S
        while any(path for name in names for member in self.members for path in member.dir.glob(f"data/{name}-*")):
            if time.monotonic() > deadline:
                raise Failed(f"the files of {', '.join(names)} were not removed within {REMOVED_WITHIN_S} s")
            time.sleep(0.05)


class WarmDohle(WarmCluster):
    def __init__(self, options: list[str], plan: Namespace, binary: Path = DOHLE) -> None:
        super().__init__(options, plan)
        self.binary = binary

    def member(self, number: int) -> DohleMember:
        peers = ["ensemble.secret=only for the benchmark's own nodes"]
        if self.tls:
            peers += [f"ensemble.tls.ca.file={AUTHORITY}", f"ensemble.tls.certificate.file={CERTIFICATE}", f"ensemble.tls.key.file={KEY}"]
        return DohleMember([*peers, *self.options], self.binary, number)


class WarmKafka(WarmCluster):
    has_jit = True

    def member(self, number: int) -> KafkaMember:
        # The first option restores Kafka's default. Without the second, Kafka removes no files in its first 30 s.
        own = [f"offsets.topic.replication.factor={VOTERS}", "log.initial.task.delay.ms=0"]
        if self.tls:
            own.append("listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:SSL")
        return KafkaMember([*own, *self.options], number)
