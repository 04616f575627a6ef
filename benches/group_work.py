"""The rows of share groups, streams groups and committed offsets. Owner: benches."""

import json
import time

from beside import commit, make_topics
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


def committed_offsets(broker, groups, partitions):
    """Each group commits an offset for 1,000 partitions, in topics of `partitions` each. Measures the growth of resident memory."""
    topics = make_topics(broker, "read", 1000 // partitions, partitions)
    # These groups create the offsets topic and the files of most of its partitions.
    commit(broker, [f"warm-{number}" for number in range(200)], topics[:1], 1)
    time.sleep(2)
    before = broker.memory_mb("VmRSS")
    commit(broker, [f"group-{number}" for number in range(groups)], topics, partitions)
    time.sleep(5)
    return {"RSS bytes each": (broker.memory_mb("VmRSS") - before) * 1e6 / (groups * 1000)}


def rows(few):
    records = int(2_000_000 * few)
    return [
        ("share group of 1", lambda b: share(b, 1, 10, records), PAGE_CACHE, ALONE),
        ("share group of 10", lambda b: share(b, 10, 10, records), PAGE_CACHE, ALONE),
        ("share group of 100", lambda b: share(b, 100, 10, records), PAGE_CACHE, ALONE),
        ("share group over 1,000 partitions", lambda b: share(b, 10, 1000, records), PAGE_CACHE, ALONE),
        ("streams group with 100 tasks", lambda b: streams(b, 10, 100), PAGE_CACHE, []),
        ("Streams application with 100 tasks", lambda b: application(b, 10, 100), PAGE_CACHE, []),
        # A JVM with a fixed heap does not show the cost in its resident memory.
        ("memory per offset, topics of 1 partition", lambda b: committed_offsets(b, int(1000 * few), 1), [], None),
        ("memory per offset, topics of 10 partitions", lambda b: committed_offsets(b, int(1000 * few), 10), [], None),
    ]
