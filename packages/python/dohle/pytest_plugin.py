"""The fixtures `kafka` and `session_kafka`, the checks of the marker, and the reports of failed tests. pytest loads this module automatically."""

import inspect
from collections.abc import Generator, Iterator
from typing import Any

import pytest

from ._cluster import Cluster
from ._warnings import warn

# Set on a test whose marker has configured the fixture `kafka`.
APPLIED = pytest.StashKey[bool]()
# The markers that some collected test passes to that fixture, including the tests that are deselected later.
USED_MARKERS = pytest.StashKey[list[pytest.Mark]]()


def pytest_configure(config: pytest.Config) -> None:
    config.stash[USED_MARKERS] = []
    config.addinivalue_line("markers", "kafka(brokers=1, security=..., options=..., timeout=30): the arguments of the kafka fixture")


@pytest.fixture
def kafka(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A new cluster for this test. `@pytest.mark.kafka(...)` takes the arguments of `dohle.Cluster`; the closest marker applies."""
    __tracebackhide__ = True
    marker = request.node.get_closest_marker("kafka")
    request.node.stash[APPLIED] = True
    with Cluster(*marker.args, **marker.kwargs) if marker else Cluster() as cluster:
        yield cluster


@pytest.fixture(scope="session")
def session_kafka() -> Iterator[Cluster]:
    """One broker for the whole session, or for each xdist worker. Its topics, groups and faults persist between tests."""
    with Cluster() as cluster:
        yield cluster


def _clusters(item: pytest.Item) -> dict[str, Cluster]:
    """Every fixture whose value is a cluster, including the user's own."""
    return {name: value for name, value in getattr(item, "funcargs", {}).items() if isinstance(value, Cluster)}


def _has_settings(marker: pytest.Mark) -> bool:
    """A marker without arguments only labels a test, for `pytest -m kafka`."""
    return marker.name == "kafka" and bool(marker.args or marker.kwargs)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    marker = metafunc.definition.get_closest_marker("kafka")
    if marker and "kafka" in metafunc.fixturenames:
        metafunc.config.stash[USED_MARKERS].append(marker)


def _unused_marker_reason(item: pytest.Item) -> str | None:
    """Explains why a marker's settings may have had no effect on a test that has run. A fixture can read a marker unnoticed."""
    markers = [(node, marker) for node, marker in item.iter_markers_with_node("kafka") if _has_settings(marker)]
    if not markers:
        return None
    (node, marker), clusters = markers[0], _clusters(item)
    try:
        settings = inspect.signature(Cluster).bind(*marker.args, **marker.kwargs).arguments
    except TypeError as error:
        # Without a cluster, this is the project's own marker of the same name.
        return f"{error}; use the arguments of dohle.Cluster" if clusters else None
    if sum(other is node for other, _ in markers) > 1:
        return "only one of several markers in the same place applies, and a function's marker hides a parameter's; combine them"
    if marker is not item.get_closest_marker("kafka"):
        return "a closer marker without arguments hides it; remove that marker, or repeat the arguments"
    if item.stash.get(APPLIED, False):
        return None
    # A fixture of the user's can read the marker too. A mock of a cluster has no settings.
    own = [getattr(cluster, "_settings", {}) for name, cluster in clusters.items() if name != "session_kafka"]
    if any(settings.items() <= applied.items() for applied in own):
        return None
    # A marker on a class or a module may be meant for other tests, of which a node id collects only some.
    is_for_others = any(used is marker for used in item.config.stash[USED_MARKERS]) or any("::" in arg for arg in item.config.args)
    if node is not item and is_for_others and not clusters:
        return None
    return f"it configures only the fixture `kafka`, but the test uses {' and '.join(clusters) or 'no cluster'}"


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    report = (yield).get_result()
    if report.when == "call" and not report.skipped and (reason := _unused_marker_reason(item)):
        file, line, _ = item.reportinfo()
        warn(f"@pytest.mark.kafka may have no effect: {reason}", (str(file), (line or 0) + 1))
    if report.failed and report.when != "teardown":
        for name, cluster in _clusters(item).items():
            report.sections.append((f"dohle cluster ({name})", cluster.report()))
