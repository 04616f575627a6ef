"""What it costs to look at a cluster: pages of the console, and commands beside Kafka's tools. Owner: benches."""

import json
import re
import statistics
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from brokers import Dohle
from fetch import WORK, Failed, run
from work import PAGE_CACHE, franz

# Somebody who opens a page this often, with all that its script asks for, browses faster than anybody reads.
CLICK_EVERY_S = 0.5
TURNS = 5
TAILS = 4
TAIL_TURNS = 3


def get(broker, path):
    with urllib.request.urlopen(f"http://{broker.http}{path}", timeout=30) as answer:
        return answer.read()


def timed_ms(job):
    began = time.monotonic()
    job()
    return (time.monotonic() - began) * 1e3


def pages(broker, topics, groups):
    """By name: the page, and the routes that its script asks."""
    franz("leaders", broker, "-topic", "many", "-topics", topics, "-partitions", 1)
    franz("create", broker, "-topic", "read")
    franz("sync", broker, "-topic", "read", "-records", 1000, "-warm-up", 1)
    franz("groups", broker, "-topic", "read", "-groups", groups)
    if json.loads(get(broker, "/overview"))["topics"] < topics:
        raise Failed("the console does not show all topics")
    group = json.loads(get(broker, "/groups"))["groups"][0]["group"]
    return {
        "overview": ["/console", "/explain", "/overview", "/rates"],
        "topics": ["/console/topics"],
        "topics by size": ["/console/topics?sort=size"],
        "topics by traffic": ["/console/topics?sort=bytes_in"],
        "topics by groups": ["/console/topics?sort=groups"],
        "traffic": ["/traffic"],
        "a search for a topic": ["/console/topics?find=read"],
        "messages": ["/console/topics/read"],
        "groups": ["/console/groups"],
        "a group": [f"/console/groups/{group}", f"/groups/{group}", f"/explain/group/{group}"],
        "brokers": ["/console/brokers"],
        "clients": ["/console/clients"],
    }


def browsing(broker, topics, groups, records):
    """A bystander writes one record after the other, in turns alone and while somebody goes from page to page."""
    tour = pages(broker, topics, groups)
    took = {name: [timed_ms(lambda: get(broker, paths[0])) for _ in range(11)] for name, paths in tour.items()}
    franz("create", broker, "-topic", "others")

    def bystander():
        return franz("sync", broker, "-topic", "others", "-records", records, "-warm-up", records // 10)["p99_ms"]

    def browse(ended, failures):
        try:
            while True:
                for paths in tour.values():
                    for path in paths:
                        get(broker, path)
                    if ended.wait(CLICK_EVERY_S):
                        return
        except OSError as failure:
            failures.append(failure)

    quiet, beside, failures = [], [], []
    for _ in range(TURNS):
        quiet.append(bystander())
        ended = threading.Event()
        browser = threading.Thread(target=browse, args=(ended, failures))
        browser.start()
        try:
            beside.append(bystander())
        finally:
            ended.set()
            browser.join()
    if failures:
        raise Failed(f"a page has failed: {failures[0]}")
    figures = {f"{name} ms": statistics.median(times) for name, times in took.items()}
    return figures | {"slowest page ms": max(figures.values()), "p99 ms of others, quiet": statistics.median(quiet),
                      "p99 ms of others, browsed": statistics.median(beside)}


def follow(broker, delay_s, ended):
    """Polls as the browser does: each request continues at the cursor of the previous response. Returns the number of rows."""
    ended.wait(delay_s)
    page, shown = get(broker, "/console/topics/busy").decode(), 0
    while not ended.is_set():
        cursor = re.search(r'data-newer="([^"]+)"', page)
        if not cursor:
            raise Failed(f"the live tail has no cursor:\n{page[-2000:]}")
        page = get(broker, f"/console/topics/busy/tail?after={cursor[1]}").decode()
        shown += page.count("/records/")
    return shown


def live_tail(broker, records):
    """Measures a producer, alternately without and with live tails of its topic."""
    franz("create", broker, "-topic", "busy", "-partitions", 4)

    def produce():
        return franz("spread", broker, "-topic", "busy", "-partitions", 4, "-size", 100, "-records", 20_000, "-most", records)

    quiet, tailed = [], []
    for _ in range(TAIL_TURNS):
        quiet.append(produce())
        ended = threading.Event()
        with ThreadPoolExecutor(TAILS) as pool:
            # The broker responds once a second, so the delays spread the tails over that second.
            tails = [pool.submit(follow, broker, index / TAILS, ended) for index in range(TAILS)]
            try:
                tailed.append(produce())
            finally:
                ended.set()
        if not all(tail.result() for tail in tails):
            raise Failed("a live tail showed no records")
    return {f"{figure}, {name}": statistics.median(turn[key] for turn in turns)
            for figure, key in (("MB/s", "mb_per_s"), ("p99 ms", "p99_ms"))
            for name, turns in (("quiet", quiet), ("tailed", tailed))}


# The script of Kafka's, its class, its words, and a part of the answer.
COMMANDS = {
    "topics listed": ("kafka-topics", "TopicCommand", ["--list"], "asked"),
    "a group described": ("kafka-consumer-groups", "consumer.group.ConsumerGroupCommand", ["--describe", "--all-groups"], "asked"),
    "a record read": ("kafka-console-consumer", "consumer.ConsoleConsumer",
                      ["--topic", "asked", "--partition", 0, "--offset", 0, "--max-messages", 1, "--formatter-property",
                       "print.offset=true", "--formatter-property", "print.value=false"], "Offset:0"),
}


def first_answers(broker):
    """From the start of a command to its end: each broker with its own tools, Kafka's with the JVM options of its scripts."""
    franz("create", broker, "-topic", "asked")
    franz("sync", broker, "-topic", "asked", "-records", 10, "-warm-up", 1)
    franz("groups", broker, "-topic", "asked", "-groups", 1)
    is_ours = isinstance(broker, Dohle)
    if is_ours:
        run(broker.binary, "install-tools", broker.dir / "tools")

    def ask(script, main, words, expected):
        java = ["java", "-Xmx256M", "-server", "-XX:+UseG1GC", "-cp", f"{WORK}/tools/*", f"org.apache.kafka.tools.{main}"]
        said = run(*([broker.dir / "tools" / script] if is_ours else java), "--bootstrap-server", broker.bootstrap, *words)
        if expected not in said:
            raise Failed(f"{script} said:\n{said[-2000:]}")

    try:
        return {f"{name} ms": statistics.median(timed_ms(lambda: ask(*command)) for _ in range(TURNS))
                for name, command in COMMANDS.items()}
    finally:
        # What a broker leaves is emptied file by file, and these are links to the binary.
        for link in (broker.dir / "tools").glob("*"):
            link.unlink()


def rows(few):
    topics, groups, records = int(10_000 * few), int(2_000 * few), int(60_000 * few)
    return [
        ("console with 10,000 topics and 2,000 groups", lambda b: browsing(b, topics, groups, records), PAGE_CACHE, None),
        ("console, live tail", lambda b: live_tail(b, int(4_000_000 * few)), PAGE_CACHE, None),
        ("command line, from start to answer", first_answers, [], []),
    ]
