"""The typed API. Each method sends one command to the launcher, which has all the logic."""

import asyncio
import base64
import inspect
import os
import re
from collections.abc import Callable, Mapping
from concurrent import futures
from dataclasses import dataclass
from typing import Any, Literal, Self

from ._launcher import Error, Launcher, find_program
from ._options import Options, as_text
from ._warnings import warn

# pytest then shows the test's own line as the source of an error.
__tracebackhide__ = True

Poll = Callable[[], object]
# The properties of confluent-kafka whose names contain underscores.
UNDOTTED = re.compile(r".*_cb|on_.*|log_level")
# The waits that can depend on a client. `AsyncWaits` has a method with each name.
CLIENT_WAITS = {"records", "wait_until_stable", "wait_until_consumed", "rebalance", "evict", "compact", "wait_for_fault"}
POLL_INTERVAL_S = 0.0001
# How long an asynchronous `poll` may continue after its wait has ended.
LAST_POLL_TIMEOUT_S = 1


def _milliseconds(name: str, seconds: float) -> int:
    if not isinstance(seconds, int | float) or not 0 <= seconds < 1e15:
        raise Error(f"{name}: expected a finite number of seconds that is not negative, not {seconds!r}")
    return round(seconds * 1000)


def _startup_error(message: str) -> Error:
    """Replaces the launcher's flags with the arguments of `Cluster`."""
    for flag, argument in (("nodes", "brokers"), ("security", "security"), ("set", "options")):
        message = re.sub(rf"^(error: |dohle: )?--{flag}\b|--{flag} <\S+>", rf"\1{argument}", message)
    return Error(message.partition("\n\nFor more information")[0])


def _bytes(encoded: str | None) -> bytes | None:
    return None if encoded is None else base64.b64decode(encoded)


def _records(items: list[dict[str, Any]]) -> list[Record]:
    records = []
    for item in items:
        key, value = _bytes(item["key"]), _bytes(item["value"])
        headers = [(name, _bytes(encoded)) for name, encoded in item["headers"]]
        records.append(Record(item["partition"], item["offset"], item["timestamp_ms"], key, value, headers))
    return records


def _is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


@dataclass(frozen=True)
class Broker:
    id: int
    address: str
    http_url: str
    """Serves the schema registry, /metrics and /console."""


@dataclass(frozen=True)
class Record:
    partition: int
    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]]


class Fault:
    """An injected fault. As a context manager, it is cleared at the end of the block."""

    def __init__(self, cluster: Cluster, command: str, **arguments: object) -> None:
        self._cluster = cluster
        self._id = cluster._call(command, None, **arguments)

    @property
    def hits(self) -> int:
        """The number of requests that the fault has affected."""
        return int(self._cluster._call("fault_hits", fault=self._id))

    def wait(self, *, poll: Poll | None = None, timeout: float | None = None) -> None:
        """Waits until the fault has affected all of its requests, or one request if `times` is None."""
        self._cluster._wait("wait_for_fault", timeout, poll, fault=self._id)

    def clear(self) -> None:
        """Ends the fault, and releases the requests that it is delaying."""
        self._cluster._call("clear_fault", fault=self._id)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.clear()


class Cluster:
    """Starts a cluster on free loopback ports. `close`, the end of a `with` block or the exit of this process deletes it.

    `options` are broker options. `timeout` is the default limit for waits, in seconds. A method with the argument `poll` calls
    that function repeatedly while it waits, so that a consumer in the same thread can make progress. With asyncio, use the waits in `aio`.
    """

    def __init__(
        self,
        brokers: int = 1,
        *,
        security: Literal["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"] = "PLAINTEXT",
        options: Options | None = None,
        timeout: float = 30,
        binary: str | os.PathLike[str] | None = None,
    ) -> None:
        _milliseconds("timeout", timeout)
        self._settings = {"brokers": brokers, "security": security, "options": options, "timeout": timeout, "binary": binary}
        command = [find_program(binary), "cluster", "--test", f"--nodes={brokers}", f"--security={security}"]
        self._launcher = Launcher(command + [f"--set={key}={value}" for key, value in as_text(options).items()])
        self._ready = ready = self._launcher.ready.result()
        if "error" in ready:
            raise _startup_error(ready["error"])
        self.timeout = timeout
        self.aio = AsyncWaits(self)
        self.bootstrap_servers: str = ready["bootstrap_servers"]
        self.brokers = [Broker(broker["id"], broker["address"], broker["http_url"]) for broker in ready["brokers"]]
        self.schema_registry_url: str = ready["schema_registry_url"]
        self.schema_registry_config: dict[str, Any] = ready["schema_registry_config"]
        self.username: str | None = ready["username"]
        self.password: str | None = ready["password"]
        self.ca_file: str | None = ready["ca_file"]

    def config(self, properties: Mapping[str, object] | None = None, /, **keywords: object) -> dict[str, Any]:
        """Returns the configuration of a confluent-kafka client. In keywords, underscores stand for dots, as in `group_id="g"`.

        With a group id, `auto.offset.reset` defaults to `earliest`, so the consumer also reads the records produced before it joined.
        None removes a setting: a share consumer needs `auto_offset_reset=None`.
        """
        dotted = {key if UNDOTTED.fullmatch(key) else key.replace("_", "."): value for key, value in keywords.items()}
        config = {**self._ready["librdkafka_config"], **(properties or {}), **dotted}
        if config.get("group.id"):
            config.setdefault("auto.offset.reset", "earliest")
        return {key: value for key, value in config.items() if value is not None}

    def create_topic(self, topic: str, partitions: int = 1, config: Options | None = None) -> None:
        """Creates a topic, and waits until its partitions have leaders."""
        self._wait("create_topic", topic=topic, partitions=partitions, config=as_text(config))

    def configure_group(self, group: str, config: Options) -> None:
        """Sets group configs, such as `share.auto.offset.reset`. The group need not exist yet."""
        self._wait("configure_group", group=group, config=as_text(config))

    def records(self, topic: str, *, at_least: int = 0, poll: Poll | None = None, timeout: float | None = None) -> list[Record]:
        """Waits for `at_least` committed records, and returns all acknowledged ones, ordered by partition and offset."""
        return _records(self._wait("records", timeout, poll, topic=topic, at_least=at_least))

    def compact(self, topic: str, *, poll: Poll | None = None, timeout: float | None = None) -> None:
        """Compacts all acknowledged records of a topic, and waits until all running replicas are done."""
        self._wait("compact", timeout, poll, topic=topic)

    def wait_until_stable(self, group: str, *, members: int | None = None, poll: Poll | None = None, timeout: float | None = None) -> None:
        """Waits until the group has finished rebalancing and has exactly `members` members, or by default at least one.

        The group then receives every later record, even with `auto.offset.reset=latest`.
        """
        self._wait("wait_until_stable", timeout, poll, group=group, members=members)

    def wait_until_consumed(self, group: str, *topics: str, poll: Poll | None = None, timeout: float | None = None) -> None:
        """Waits until the group has committed the offsets of all records in `topics`, by default in all topics that it reads."""
        self._wait("wait_until_consumed", timeout, poll, group=group, topics=topics)

    def wait_until_in_sync(self, *, timeout: float | None = None) -> None:
        """Waits until all replicas are in sync, except those on stopped or paused brokers."""
        self._wait("wait_until_in_sync", timeout)

    def kill(self, broker: int) -> None:
        """Crashes a broker: its connections close, and it does not hand over leadership."""
        self._call("kill", broker=broker)

    def stop(self, broker: int) -> None:
        """Shuts a broker down cleanly."""
        self._call("stop", broker=broker)

    def pause(self, broker: int) -> None:
        """Freezes a broker until `resume`. Its connections stay open."""
        self._call("pause", broker=broker)

    def resume(self, broker: int) -> None:
        """Resumes a paused broker."""
        self._call("resume", broker=broker)

    def restart(self, broker: int) -> None:
        """Starts a broker again with its data and address, and waits until it has rejoined."""
        self._call("restart", broker=broker)

    def restart_all(self) -> None:
        """Restarts all brokers together, for example after a majority was killed."""
        self._call("restart_all")

    def leader(self, topic: str, partition: int = 0) -> int:
        """Returns the leader's id. If the leader is stopped or paused, waits for the election of another one."""
        return int(self._wait("leader", topic=topic, partition=partition))

    def move_leader(self, topic: str, partition: int = 0, *, to: int | None = None) -> int:
        """Makes the broker `to`, or any other broker, the leader, and returns its id."""
        return int(self._wait("move_leader", topic=topic, partition=partition, to=to))

    def coordinator(self, group: str | None = None, *, transactional_id: str | None = None) -> int:
        """Like `leader`, for the coordinator of a group or a transactional id."""
        return int(self._wait("coordinator", group=group, transactional_id=transactional_id))

    def move_coordinator(self, group: str | None = None, *, transactional_id: str | None = None, to: int | None = None) -> int:
        """Like `move_leader`, for the coordinator of a group or a transactional id."""
        return int(self._wait("move_coordinator", group=group, transactional_id=transactional_id, to=to))

    def rebalance(self, group: str, *, poll: Poll | None = None, timeout: float | None = None) -> None:
        """Waits until the group is stable, and then starts a rebalance, in which every member revokes its partitions."""
        self._wait("rebalance", timeout, poll, group=group)

    def evict(self, group: str, *, poll: Poll | None = None, timeout: float | None = None) -> None:
        """Waits until the group is stable, and then removes its members, which lose their partitions and rejoin."""
        self._wait("evict", timeout, poll, group=group)

    def fail(
        self,
        api: str,
        error: str,
        *,
        times: int | None = 1,
        broker: int | None = None,
        client_id: str | None = None,
        topic: str | None = None,
        partition: int | None = None,
    ) -> Fault:
        """Rejects the next requests, as in `fail("Produce", "NOT_ENOUGH_REPLICAS")`. `times=None` means until cleared.

        With `topic` or `partition`, the other partitions of a request succeed.
        """
        return Fault(self, "fail", api=api, error=error, times=times, broker=broker, client_id=client_id, topic=topic, partition=partition)

    def delay(
        self,
        api: str,
        seconds: float,
        *,
        times: int | None = None,
        broker: int | None = None,
        client_id: str | None = None,
        topic: str | None = None,
        partition: int | None = None,
    ) -> Fault:
        """Delays requests before executing them, by default until cleared."""
        ms = _milliseconds("seconds", seconds)
        return Fault(self, "delay", api=api, ms=ms, times=times, broker=broker, client_id=client_id, topic=topic, partition=partition)

    def lose_response(
        self,
        api: str,
        *,
        times: int | None = 1,
        broker: int | None = None,
        client_id: str | None = None,
        topic: str | None = None,
        partition: int | None = None,
    ) -> Fault:
        """Executes the next requests, and closes their connections instead of reporting success."""
        return Fault(self, "lose_response", api=api, times=times, broker=broker, client_id=client_id, topic=topic, partition=partition)

    def clear_faults(self) -> None:
        """Clears all faults from `fail`, `delay` and `lose_response`."""
        self._call("clear_faults")

    def report(self) -> str:
        """Returns the brokers' warnings and denials, the injected faults, the findings of `dohle explain` and the state of each group."""
        try:
            return str(self._call("report"))
        except Error as error:
            return str(error)

    def close(self) -> None:
        """Stops the cluster and deletes its data."""
        self._launcher.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        try:
            # The failures of pytest.fail and pytest.raises do not derive from Exception.
            if error is not None and not isinstance(error, KeyboardInterrupt | SystemExit | GeneratorExit):
                error.add_note(f"\n{self!r}\n{self.report()}")
        finally:
            self.close()

    def __repr__(self) -> str:
        return f"<dohle.Cluster {self.bootstrap_servers}>"

    def _timeout_ms(self, timeout: float | None) -> int:
        return _milliseconds("timeout", self.timeout if timeout is None else timeout)

    def _wait(self, command: str, timeout: float | None = None, poll: Poll | None = None, /, **arguments: object) -> Any:
        return self._call(command, poll, timeout_ms=self._timeout_ms(timeout), **arguments)

    def _call(self, command: str, poll: Poll | None = None, /, **arguments: object) -> Any:
        advice = f"with asyncio, use `await cluster.aio.{command}(...)`"
        has_warned = False
        pending = self._launcher.send({"command": command, **arguments})
        try:
            while poll and not futures.wait([pending], timeout=POLL_INTERVAL_S).done:
                if inspect.isawaitable(polled := poll()):
                    if inspect.iscoroutine(polled):
                        polled.close()
                    if not has_warned:
                        warn(f"poll: a blocking wait cannot await an asynchronous function; {advice}")
                        has_warned = True
            response = pending.result()
        finally:
            self._launcher.abandon(pending)
        # A client in another thread or process is unaffected, so only a timeout shows that blocking was a mistake.
        if response.get("error", "").startswith("timed out") and command in CLIENT_WAITS and _is_in_event_loop():
            raise Error(f"this call blocked the event loop, so no client in that loop could run; {advice}. It {response['error']}")
        return _result(response)


class AsyncWaits:
    """The waits of a `Cluster` as coroutines, so that clients in the same event loop keep running. `poll` may be asynchronous."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def records(self, topic: str, *, at_least: int = 0, poll: Poll | None = None, timeout: float | None = None) -> list[Record]:
        return _records(await self._wait("records", timeout, poll, topic=topic, at_least=at_least))

    async def wait_until_stable(
        self, group: str, *, members: int | None = None, poll: Poll | None = None, timeout: float | None = None
    ) -> None:
        await self._wait("wait_until_stable", timeout, poll, group=group, members=members)

    async def wait_until_consumed(self, group: str, *topics: str, poll: Poll | None = None, timeout: float | None = None) -> None:
        await self._wait("wait_until_consumed", timeout, poll, group=group, topics=topics)

    async def wait_until_in_sync(self, *, timeout: float | None = None) -> None:
        await self._wait("wait_until_in_sync", timeout, None)

    async def wait_for_fault(self, fault: Fault, *, poll: Poll | None = None, timeout: float | None = None) -> None:
        """Like `Fault.wait`."""
        await fault._cluster.aio._wait("wait_for_fault", timeout, poll, fault=fault._id)

    async def rebalance(self, group: str, *, poll: Poll | None = None, timeout: float | None = None) -> None:
        await self._wait("rebalance", timeout, poll, group=group)

    async def evict(self, group: str, *, poll: Poll | None = None, timeout: float | None = None) -> None:
        await self._wait("evict", timeout, poll, group=group)

    async def compact(self, topic: str, *, poll: Poll | None = None, timeout: float | None = None) -> None:
        await self._wait("compact", timeout, poll, topic=topic)

    async def _wait(self, command: str, timeout: float | None, poll: Poll | None, /, **arguments: object) -> Any:
        message = {"command": command, "timeout_ms": self._cluster._timeout_ms(timeout), **arguments}
        sent = self._cluster._launcher.send(message)
        pending = asyncio.wrap_future(sent)
        try:
            while poll and not pending.done():
                if inspect.isawaitable(polled := poll()):
                    await _finish_poll(asyncio.ensure_future(polled), pending)
                await asyncio.wait([pending], timeout=POLL_INTERVAL_S)
            return _result(await pending)
        finally:
            pending.cancel()
            self._cluster._launcher.abandon(sent)


async def _finish_poll(poll: asyncio.Future[Any], response: asyncio.Future[Any]) -> None:
    """A poll may be processing the last record, or waiting for one that never arrives."""
    try:
        await asyncio.wait([poll, response], return_when=asyncio.FIRST_COMPLETED)
        await asyncio.wait([poll], timeout=LAST_POLL_TIMEOUT_S)
    finally:
        if poll.cancel():
            await asyncio.wait([poll])
    if not poll.cancelled():
        poll.result()


def _result(response: dict[str, Any]) -> Any:
    if "error" in response:
        raise Error(response["error"])
    return response["result"]
