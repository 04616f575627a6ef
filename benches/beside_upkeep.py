"""What a broker's own work costs everybody else, over two decades of its size. Owner: benches.

As in `beside`, but the job goes on after the request that began it: markers of transactions, look-ups of regular expressions, the removal of logs, recovery.
"""

import os
import struct
import time
from functools import partial

from beside import (AT_ONCE, NO_COORDINATOR_YET, array, ask, beside_once, bystander, check, commit, make_topics, produce_to_all, request,
                    text)
from fetch import Failed
from probe import Probe, ProduceProbe, Refused
from scaling import over

LIMIT_S = 120
CONCURRENT_TRANSACTIONS = 51
TOPICS_TO_MATCH = 5_000
ABORT_SOON = ["transaction.abort.timed.out.transaction.cleanup.interval.ms=200"]
REMOVE_SOON = ["log.segment.delete.delay.ms=0", "log.initial.task.delay.ms=0"]


def until(is_so, what):
    deadline = time.monotonic() + LIMIT_S
    while not (found := is_so()):
        if time.monotonic() > deadline:
            raise Failed(f"{what}: not within {LIMIT_S} s")
        time.sleep(0.01)
    return found


def all_at_once(connection, bodies):
    """The answers, in order."""
    answers = []
    for begun in range(0, len(bodies), AT_ONCE):
        some = bodies[begun:begun + AT_ONCE]
        connection.socket.sendall(b"".join(struct.pack(">i", len(body)) + body for body in some))
        answers += [connection.exactly(struct.unpack(">i", connection.exactly(4))[0]) for _ in some]
    return answers


def producer(connection, name, timeout_ms):
    """InitProducerId, version 1, until the transaction before is over. What every later request of it begins with."""
    def answered():
        answer = connection.ask(request(22, 1, text(name) + struct.pack(">i", timeout_ms)))
        if struct.unpack_from(">h", answer, 8)[0] in (*NO_COORDINATOR_YET, CONCURRENT_TRANSACTIONS):
            # FindCoordinator makes the topic of the transactions.
            connection.ask(request(10, 1, text(name) + b"\1"))
            return None
        check(answer, 8, "InitProducerId")
        return text(name) + answer[10:20]
    return until(answered, "InitProducerId")


def add_partitions(who, topic, count):
    return request(24, 1, who + array([text(topic) + array(struct.pack(">i", index) for index in range(count))]))


def wide_transaction(broker, name, count):
    """One commit writes a marker into each of so many partitions, which have no files yet."""
    topic, connection = make_topics(broker, name, 1, count)[0], Probe(broker.port)
    who = producer(connection, name, 60_000)

    def transaction():
        check(connection.ask(add_partitions(who, topic, count)), -2, "AddPartitionsToTxn")
        check(connection.ask(request(26, 1, who + b"\1")), 8, "EndTxn")
        producer(connection, name, 60_000)

    figures = beside_once(broker, name, transaction)
    connection.close()
    return figures


def abandoned_transactions(broker, name, count):
    """So many are begun together and left to time out."""
    topic, connection = make_topics(broker, name, 1)[0], Probe(broker.port)
    begin = [add_partitions(producer(connection, f"{name}-{number}", 1_000), topic, 1) for number in range(count)]
    end_offset = request(2, 1, struct.pack(">ii", -1, 1) + text(topic) + struct.pack(">iiq", 1, 0, -1))

    def abandon():
        for answer in all_at_once(connection, begin):
            check(answer, -2, "AddPartitionsToTxn")
        until(lambda: struct.unpack(">q", connection.ask(end_offset)[-8:])[0] >= count, "the markers")

    figures = beside_once(broker, name, abandon)
    connection.close()
    return figures


class CommitProbe(Probe):
    """OffsetCommit, version 2, of one partition."""

    def __init__(self, port, topic):
        super().__init__(port)
        self.topic = topic

    def write(self):
        offsets = array([text(self.topic) + array([struct.pack(">iqh", 0, next(self.number), 0)])])
        if error := struct.unpack(">h", self.ask(request(8, 2, text("others") + struct.pack(">ihq", -1, 0, -1) + offsets))[-2:])[0]:
            raise Refused(f"error {error}")


def heartbeat(group, epoch, pattern):
    """ConsumerGroupHeartbeat, version 1, of a member that has no partitions. Texts are shorter than 127 bytes."""
    def compact(word):
        return bytes([len(word) + 1]) + word.encode()
    head = b"\0" + compact(group) + compact("member") + struct.pack(">ibbi", epoch, 0, 0, 60_000)
    return request(68, 1, head + b"\0" + compact(pattern) + b"\0\1\0")


def groups_by_pattern(sizes):
    def row(broker):
        topic = make_topics(broker, "to-match", TOPICS_TO_MATCH)[0]
        commit(broker, ["others"], [topic], 1)
        return over(sizes, partial(matching_again, topic))(broker)
    return row


def matching_again(topic, broker, name, count):
    """So many groups subscribe by an expression of their own. After a topic is made, all of them send a heartbeat at once."""
    connection, epochs = Probe(broker.port), [0] * count

    def beat():
        bodies = [heartbeat(f"{name}-{number}", epoch, f".*-of-{number}") for number, epoch in enumerate(epochs)]
        for number, answer in enumerate(all_at_once(connection, bodies)):
            if struct.unpack_from(">h", answer, 9)[0] not in NO_COORDINATOR_YET:
                check(answer, 9, "ConsumerGroupHeartbeat")
                # Behind the error come no message and the member's id, if it is repeated.
                epochs[number] = struct.unpack_from(">i", answer, 12 + max(answer[12], 1))[0]
        return all(epochs)

    until(beat, "the groups")
    make_topics(broker, f"{name}-new", 1)
    time.sleep(1)
    with bystander(lambda: CommitProbe(broker.port, topic), "other commits") as others:
        began = time.monotonic()
        beat()
        job_s = time.monotonic() - began
        time.sleep(0.5)
    connection.close()
    return {"job s": job_s} | others


def killed_and_removed(broker, name, count):
    """So many partitions with a record each are recovered after a kill. Then their topic is deleted, and their directories go."""
    topic, others = make_topics(broker, name, 1, count)[0], make_topics(broker, f"{name}-first", 1)[0]
    produce_to_all(broker, topic, count)
    broker.process.kill()
    broker.process.wait()
    began = time.monotonic()
    broker.launch()
    probe = ProduceProbe(broker.port, others)

    def is_written():
        try:
            probe.write()
        except Refused:
            return False
        return True

    until(is_written, "the first write")
    figures = {"first write after a kill s": time.monotonic() - began}
    probe.close()

    def remove():
        check(ask(broker, request(20, 1, array([text(topic)]) + struct.pack(">i", 60_000))), -2, "DeleteTopics")
        while any(entry.startswith(f"{topic}-") for entry in os.listdir(broker.dir / "data")):
            if time.monotonic() > began + LIMIT_S:
                raise Failed("the logs stay")
            time.sleep(0.1)

    return figures | {f"removing: {figure}": value for figure, value in beside_once(broker, name, remove).items()}


def rows(few):
    def sizes(largest):
        return [max(int(largest * few) // part, 1) for part in (100, 10, 1)]

    return [
        ("beside a transaction, by partitions", over(sizes(3_000), wide_transaction), [], []),
        ("beside transactions that time out, by transactions", over(sizes(3_000), abandoned_transactions), ABORT_SOON, ABORT_SOON),
        ("beside groups that subscribe by pattern, by groups", groups_by_pattern(sizes(1_000)), [], []),
        ("beside recovery and the removal of logs, by partitions", over(sizes(3_000), killed_and_removed), REMOVE_SOON[:1], REMOVE_SOON),
    ]
