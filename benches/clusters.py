"""Clusters under measurement: three brokers that are controllers, too. Owner: benches."""

import base64
import uuid

from brokers import Kafka, free_port
from ensembles import DohleEnsemble, Ensemble, Member
from fetch import DOHLE
from probe import KafkaProbe


class Cluster(Ensemble):
    @property
    def bootstrap(self):
        return self.reached()

    def reached(self, without=None):
        """The addresses of all its brokers but one."""
        return ",".join(member.bootstrap for member in self.members if member is not without)

    def start(self, observers=0):
        super().start(observers)
        self.leader()


class DohleCluster(DohleEnsemble, Cluster):
    def __init__(self, options, binary=DOHLE):
        DohleEnsemble.__init__(self, options, binary)

    def grow(self, count):
        """Starts so many brokers more."""
        new = [self.member(len(self.members) + 1 + more) for more in range(count)]
        self.members += new
        for member in new:
            member.dir.mkdir(parents=True)
            member.others, member.is_observer = self.members, True
            member.spawn()


class KafkaMember(Member, Kafka):
    def __init__(self, options, number):
        Kafka.__init__(self, options)
        self.number, self.controller = number, free_port()

    def quorum(self):
        return ",".join(f"{member.number}@{member.host}:{member.controller}" for member in self.others)

    def format(self, properties):
        """The directory of another node, with an id of its own."""
        super().format(properties)
        own = {"node.id": self.number, "directory.id": base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")}
        path = self.dir / "data" / "meta.properties"
        lines = [line for line in path.read_text().splitlines() if line.split("=")[0] not in own]
        path.write_text("\n".join([*lines, *(f"{key}={value}" for key, value in own.items())]) + "\n")


class KafkaCluster(Cluster):
    probe, backend = KafkaProbe, "kafka"

    def member(self, number):
        return KafkaMember(self.options, number)

    def leader(self):
        """Nobody asks which it is."""
