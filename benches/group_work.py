"""The rows of share groups and streams groups. Owner: benches."""

import json

from fetch import CLIENTS, TOOLS, WORK, maven, run
from work import PAGE_CACHE, franz

# Kafka wants three brokers for what became of the records.
ALONE = ["share.coordinator.state.topic.replication.factor=1", "share.coordinator.state.topic.min.isr=1"]


def share(broker, members, partitions, records):
    """Members of a share group accept a backlog of records of 100 bytes."""

    def once(topic, count):
        franz("create", broker, "-topic", topic, "-partitions", partitions)
        franz("backlog", broker, "-topic", topic, "-records", count)
        seen, cpu_s = broker.cpu_during(lambda: franz("share", broker, "-topic", topic, "-members", members, "-records", count))
        return {"records/s": seen["per_s"], "CPU s/M records": cpu_s / (count / 1e6), "first record s": seen["first_s"]}

    once("warm", records // 3)
    return once("queue", records)


def streams(broker, members, tasks):
    """All threads of an application start at once: until its changelog is made and the tasks are even."""

    def once(topic, members, tasks):
        franz("create", broker, "-topic", topic, "-partitions", tasks)
        seen, cpu_s = broker.cpu_during(lambda: franz("streams", broker, "-topic", topic, "-members", members, "-partitions", tasks))
        return {"balanced s": seen["balanced_s"], "CPU s": cpu_s}

    once("warm", 1, 1)
    return once("lines", members, tasks)


def application(broker, instances, tasks):
    """The same with Kafka Streams itself, all instances in one JVM: until each one runs its share of the tasks."""
    maven("streams", f"org.apache.kafka:kafka-streams:{TOOLS}")

    def once(topic, instances, tasks):
        franz("create", broker, "-topic", topic, "-partitions", tasks)
        command = ["java", "-cp", f"{WORK}/streams/*", CLIENTS / "StreamsTasks.java", broker.bootstrap, topic, instances, tasks, broker.dir]
        seen, cpu_s = broker.cpu_during(lambda: json.loads(run(*command)))
        return {"balanced s": seen["balanced_s"], "CPU s": cpu_s}

    once("warm", 1, 1)
    return once("lines", instances, tasks)


def rows(few):
    records = int(2_000_000 * few)
    return [
        ("share group of 1", lambda b: share(b, 1, 10, records), PAGE_CACHE, ALONE),
        ("share group of 10", lambda b: share(b, 10, 10, records), PAGE_CACHE, ALONE),
        ("share group of 100", lambda b: share(b, 100, 10, records), PAGE_CACHE, ALONE),
        ("share group over 1,000 partitions", lambda b: share(b, 10, 1000, records), PAGE_CACHE, ALONE),
        ("streams group with 100 tasks", lambda b: streams(b, 10, 100), PAGE_CACHE, []),
        ("Streams application with 100 tasks", lambda b: application(b, 10, 100), PAGE_CACHE, []),
    ]
