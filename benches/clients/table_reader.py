"""DuckDB and pyiceberg for `versus.py --tables`. Each input line is a JSON request, and each output line is its response."""

import json
import statistics
import sys
import time
from collections.abc import Callable
from functools import cache
from importlib.resources import files
from typing import Any

import duckdb
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.manifest import clear_manifest_cache

# Matches every file, so that a planner must read all manifests and compare all bounds.
FILTER = "id >= 0"
REPETITIONS = 3


@cache
def database() -> Any:
    # The extensions come from Python packages. DuckDB must not download any.
    connection = duckdb.connect(config={"autoinstall_known_extensions": False, "autoload_known_extensions": False,
                                        "custom_extension_repository": sys.prefix, "threads": 1})
    for name in ("avro", "httpfs", "iceberg"):
        path = files(f"duckdb_extension_{name}") / f"extensions/v{duckdb.__version__}/{name}.duckdb_extension"
        connection.execute(f"LOAD '{path}'")
    connection.execute("SET enable_external_file_cache = false; SET enable_progress_bar = false")
    return connection


@cache
def source(catalog: str | None, table: str) -> str:
    """Without a catalog, `table` is a metadata file."""
    if catalog is None:
        return f"iceberg_scan('{table}')"
    alias = f"catalog_{abs(hash(catalog))}"
    options = f"TYPE iceberg, ENDPOINT '{catalog}', AUTHORIZATION_TYPE 'none', ACCESS_DELEGATION_MODE 'none'"
    database().execute(f"ATTACH IF NOT EXISTS '' AS {alias} ({options})")
    return f"{alias}.kafka.{table}"


def totals(catalog: str | None, table: str) -> Any:
    return database().execute(f"SELECT count(*), sum(id), sum(version) FROM {source(catalog, table)}").fetchall()[0]


def plan(catalog: str, tables: list[str]) -> list[dict[str, float]]:
    """Plans a scan of each table in turn, and returns the median times."""
    rest = RestCatalog("bench", uri=catalog)
    planners: dict[str, Callable[[str], object]] = {
        "pyiceberg": lambda table: list(rest.load_table(f"kafka.{table}").scan(FILTER).plan_files()),
        "DuckDB": lambda table: database().execute(f"EXPLAIN SELECT * FROM {source(catalog, table)} WHERE {FILTER}").fetchall(),
    }
    samples: dict[str, dict[str, list[float]]] = {table: {} for table in tables}
    for name, planner in planners.items():
        for table in tables * REPETITIONS:
            clear_manifest_cache()
            cpu_s, wall_s = time.process_time(), time.monotonic()
            planner(table)
            samples[table].setdefault(f"{name} CPU ms", []).append(time.process_time() - cpu_s)
            samples[table].setdefault(f"{name} ms", []).append(time.monotonic() - wall_s)
    return [{figure: statistics.median(times) * 1000 for figure, times in samples[table].items()} for table in tables]


def main() -> None:
    operations: dict[str, Callable[..., object]] = {"totals": totals, "plan": plan}
    database()
    print(json.dumps("ready"), flush=True)
    for line in sys.stdin:
        operation, *arguments = json.loads(line)
        print(json.dumps(operations[operation](*arguments)), flush=True)


if __name__ == "__main__":
    main()
