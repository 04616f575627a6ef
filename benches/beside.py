"""What somebody's large job costs everybody else, over two decades of its size. Owner: benches.

Beside the job a bystander writes one record after the other to a topic of its own: `others` is what it sees. The jobs are those that look
at, or make, one thing after another: records of one time, topics, partitions, offsets, ACLs, connections.
"""

import multiprocessing
import resource
import socket
import struct
import subprocess
import time
from contextlib import contextmanager, suppress
from threading import Event, Thread

from brokers import metadata_request
from fetch import Failed
from probe import KafkaProbe, Probe, ProduceProbe, Refused, one_record
from scaling import over
from work import PAGE_CACHE, franz

CLIENTS = 8
# Requests that are under way while a log is filled.
AT_ONCE = 500
# How long clients ask, and how long what a job leaves to be done is waited for.
ASKING_S, AFTERWARDS_S = 1, 0.5
# Between two writes of a bystander: it is to see the broker, not to load it.
PAUSE_S = 0.001
FILE_LIMIT = 1_024
WITH_ACLS = ["authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:ANONYMOUS"]
# Kafka's codes: the coordinator is loading, not there, or another one.
NO_COORDINATOR_YET = (14, 15, 16)


def request(key, version, body):
    """With a client id of no letters."""
    return struct.pack(">hhih", key, version, 0, 0) + body


def text(name):
    return struct.pack(f">h{len(name)}s", len(name), name.encode())


def array(items):
    items = list(items)
    return struct.pack(">i", len(items)) + b"".join(items)


def ask(broker, body):
    """On a connection of its own."""
    connection = Probe(broker.port)
    try:
        return connection.ask(body)
    finally:
        connection.close()


def make_topics(broker, name, count, partitions=1):
    """Their names, once every leader answers."""
    franz("leaders", broker, "-topic", name, "-topics", count, "-partitions", partitions)
    return [f"{name}-{number}" for number in range(count)]


@contextmanager
def asking(broker, body):
    """Clients who ask the same again and again; how long each answer took."""
    ended, took = Event(), []

    def again_and_again():
        connection = Probe(broker.port)
        while not (ended.is_set() and took):
            asked = time.monotonic()
            connection.ask(body)
            took.append(time.monotonic() - asked)
        connection.close()

    clients = [Thread(target=again_and_again) for _ in range(CLIENTS)]
    for client in clients:
        client.start()
    try:
        yield took
    finally:
        ended.set()
        for client in clients:
            client.join()


def stand_by(connect, pipe):
    """Writes until it is told to end, and says how long each took. What is refused is tried again, and that counts."""
    probe, took = connect(), []
    probe.write()
    pipe.send(None)
    began = time.monotonic()
    while not pipe.poll(PAUSE_S):
        began = began or time.monotonic()
        try:
            probe.write()
        except Refused:
            continue
        took.append(time.monotonic() - began)
        began = None
    pipe.send(sorted(took + ([time.monotonic() - began] if began else [])))


@contextmanager
def bystander(connect, what):
    """Its figures are there when the `with` has ended. A process of its own: the job may keep this interpreter busy."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(target=stand_by, args=(connect, theirs))
    process.start()
    theirs.close()
    figures = {}
    try:
        ours.recv()
        yield figures
        ours.send(None)
        took = ours.recv()
    except EOFError as ended:
        raise Failed("a bystander has lost its connection") from ended
    finally:
        process.kill()
        process.join()
    figures |= {f"p99 ms of {what}": took[len(took) * 99 // 100] * 1e3, f"longest ms of {what}": took[-1] * 1e3}


def producer_beside(broker, name):
    others = make_topics(broker, f"{name}-others", 1)[0]
    return bystander(lambda: ProduceProbe(broker.port, others), "others")


def beside_clients(broker, name, body):
    def keep_asking():
        with asking(broker, body) as took:
            time.sleep(ASKING_S)
        return sorted(took)

    with producer_beside(broker, name) as others:
        took, cpu_s = broker.cpu_during(keep_asking)
    if not took:
        raise Failed("no client was answered")
    return {"answer ms": took[len(took) // 2] * 1e3, "CPU ms each": cpu_s * 1e3 / len(took)} | others


def beside_once(broker, name, job):
    """What the bystander sees from the beginning of a job to its end, and how long that takes."""
    with producer_beside(broker, name) as others:
        began = time.monotonic()
        job()
        job_s = time.monotonic() - began
        time.sleep(AFTERWARDS_S)
    return {"job s": job_s} | others


def beside_a_change(broker, name, job):
    """The same for a job of the controller's: a second bystander changes metadata."""
    with bystander(lambda: KafkaProbe(broker.port), "other changes") as changes:
        figures = beside_once(broker, name, job)
    return figures | changes


def check(answer, at, what):
    """The error code at a place in an answer is none."""
    if error := struct.unpack_from(">h", answer, at)[0]:
        raise Failed(f"{what}: error {error}")


def commit(broker, groups, topics, partitions):
    """OffsetCommit, version 2, of every partition for each group."""
    offsets = array(struct.pack(">iqh", index, 1, 0) for index in range(partitions))
    offsets = array(text(topic) + offsets for topic in topics)
    connection, deadline = Probe(broker.port), time.monotonic() + 60
    for group in groups:
        body = request(8, 2, text(group) + struct.pack(">ihq", -1, 0, -1) + offsets)
        # The last partition's error ends the answer.
        while struct.unpack(">h", (answer := connection.ask(body))[-2:])[0] in NO_COORDINATOR_YET and time.monotonic() < deadline:
            # FindCoordinator makes the topic of the offsets.
            connection.ask(request(10, 0, text(group)))
            time.sleep(0.05)
        check(answer, -2, "OffsetCommit")
    connection.close()


def produce_to_all(broker, topic, partitions):
    """One request with a record for each partition."""
    batch = one_record(b"first")
    records = array(struct.pack(">ii", index, len(batch)) + batch for index in range(partitions))
    answer = ask(broker, request(0, 7, struct.pack(">hhi", -1, -1, 60_000) + array([text(topic) + records])))
    # Behind the last partition's error come three numbers, and the throttle time.
    check(answer, -30, "Produce")


def fill(broker, topic, count):
    """So many batches of one record, all with the same timestamp."""
    batch = one_record(b"of one time")
    body = struct.pack(">hhii", -1, 1, 30_000, 1) + text(topic) + struct.pack(">iii", 1, 0, len(batch)) + batch
    asked = request(0, 7, body)
    asked = struct.pack(">i", len(asked)) + asked
    probe = Probe(broker.port)
    for begun in range(0, count, AT_ONCE):
        round_of = min(AT_ONCE, count - begun)
        probe.socket.sendall(asked * round_of)
        for _ in range(round_of):
            probe.exactly(struct.unpack(">i", probe.exactly(4))[0])
    probe.close()


def look_ups(broker, name, count):
    """Who looks for what came after a time that very many records have."""
    topic = make_topics(broker, name, 1)[0]
    fill(broker, topic, count)
    after = time.time_ns() // 1_000_000
    franz("sync", broker, "-topic", topic, "-records", 10, "-warm-up", 1)
    body = struct.pack(">ii", -1, 1) + text(topic) + struct.pack(">iiq", 1, 0, after)
    return beside_clients(broker, name, request(2, 1, body))


def many_topics(broker, name, count):
    """Topics are dear to make, so one row has four jobs: they are made, listed and described, and a group commits in all of them."""
    topics = []
    figures = {"creating": beside_once(broker, f"{name}-creating", lambda: topics.extend(make_topics(broker, name, count)))}
    # Metadata of all topics, and DescribeConfigs with synonyms: version 1 of both.
    figures["listing"] = beside_clients(broker, f"{name}-listing", request(3, 1, struct.pack(">i", -1)))
    described = request(32, 1, array(b"\2" + text(topic) + struct.pack(">i", -1) for topic in topics) + b"\1")
    figures["describing"] = beside_once(broker, f"{name}-describing", lambda: ask(broker, described))
    commit(broker, [name], topics[:1], 1)
    figures["committing"] = beside_once(broker, f"{name}-committing", lambda: commit(broker, [name], topics, 1))
    return {f"{job}: {figure}": value for job, of_job in figures.items() for figure, value in of_job.items()}


def many_partitions(broker, name, count):
    """Partitions that get their first record all at once, so that each log makes its files. Then a fetch session forgets them."""
    topic = make_topics(broker, name, 1, count)[0]
    figures = beside_once(broker, name, lambda: produce_to_all(broker, topic, count))

    def fetch(session, epoch, wanted, forgotten):
        """Version 7; the session's id."""
        head = struct.pack(">iiiibii", -1, 0, 0, 1, 0, session, epoch)
        answer = ask(broker, request(1, 7, head + array(wanted) + array(forgotten)))
        check(answer, 8, "Fetch")
        return struct.unpack_from(">i", answer, 10)[0]

    session = fetch(0, 0, [text(topic) + array(struct.pack(">iqqi", index, 1, 0, 1) for index in range(count))], [])
    began = time.monotonic()
    fetch(session, 1, [], [text(topic) + array(struct.pack(">i", index) for index in range(count))])
    figures["forgotten by a fetch ms"] = (time.monotonic() - began) * 1e3
    return figures


def partitions_and_a_stop(sizes):
    def row(broker):
        figures = over(sizes, many_partitions)(broker)
        began = time.monotonic()
        if not broker.stop():
            raise Failed("no clean stop within 60 s")
        return figures | {"clean stop s": time.monotonic() - began}
    return row


def deletions(broker, name, count):
    """A hundred topics of ten partitions, in which so many offsets are committed."""
    topics = make_topics(broker, name, 100, 10)
    commit(broker, [f"{name}-{number}" for number in range(count // 1_000)], topics, 10)
    deleted = request(20, 1, array(map(text, topics)) + struct.pack(">i", 60_000))
    return beside_a_change(broker, name, lambda: check(ask(broker, deleted), -2, "DeleteTopics"))


def acls(broker, name, count):
    """So many are deleted by one request, each by its topic's name. Version 1 has the same words for an entry and for its filter."""
    entries = array(b"\2" + text(f"{name}-{number}") + b"\3" + text("User:reader") + text("*") + b"\3\3" for number in range(count))
    # Correlation, throttle time, a count, the first one's error.
    check(ask(broker, request(30, 1, entries)), 12, "CreateAcls")
    return beside_a_change(broker, name, lambda: check(ask(broker, request(31, 1, entries)), 12, "DeleteAcls"))


def beyond_the_file_limit(broker):
    """The broker may open 1,024 files. While so many clients try to stay connected, one that was there before writes to partitions that have no files yet."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    broker.stop()
    command = broker.command
    broker.command = lambda: ["prlimit", f"--nofile={FILE_LIMIT}", *command()]
    broker.launch()
    return over((20, 200, 2_000), crowded)(broker)


def crowded(broker, name, count):
    writers = [ProduceProbe(broker.port, topic) for topic in make_topics(broker, name, 10)]
    clients, written, others = [], 0, {}
    try:
        with producer_beside(broker, name) as others:
            for _ in range(count):
                clients.append(socket.socket())
                # One that finds no room in the backlog is not waited for.
                clients[-1].settimeout(0.002)
                with suppress(OSError):
                    clients[-1].connect(("127.0.0.1", broker.port))
                    clients[-1].sendall(metadata_request(1))
            time.sleep(AFTERWARDS_S)
            for writer in writers:
                writer.socket.settimeout(2)
                with suppress(OSError):
                    writer.write()
                    written += 1
    except (Failed, BrokenPipeError):
        # A broker that ends for want of files is a result, too.
        with suppress(subprocess.TimeoutExpired):
            broker.process.wait(10)
        if broker.process.poll() is None:
            raise
    finally:
        for client in clients + writers:
            client.close()
    return {"first writes refused": len(writers) - written, "broker ended": int(broker.process.poll() is not None)} | others


def rows(few):
    def sizes(largest):
        """Two decades; less work has smaller ones."""
        return [max(int(largest * few) // part, 1) for part in (100, 10, 1)]

    return [
        ("beside look-ups, by records of one time", over(sizes(300_000), look_ups), PAGE_CACHE, []),
        ("beside creating, listing, describing and committing, by topics", over(sizes(5_000), many_topics), [], []),
        ("beside first writes, by partitions", partitions_and_a_stop(sizes(3_000)), [], []),
        ("beside deleting topics, by committed offsets", over(sizes(1_000_000), deletions), [], []),
        ("beside deleting ACLs, by ACLs", over(sizes(5_000), acls), WITH_ACLS, WITH_ACLS),
        ("beside connections beyond the file limit", beyond_the_file_limit, [], []),
    ]
