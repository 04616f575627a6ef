"""Iceberg Java, pyiceberg and DuckDB behind one interface. Rows are dictionaries of Python values, and maps are lists of pairs."""

import json
import os
import subprocess
import sys
from dataclasses import dataclass
from datetime import date, datetime, time
from decimal import Decimal
from importlib.resources import files
from typing import Any
from uuid import UUID

import duckdb
from pyiceberg import expressions
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.table import StaticTable

# Arrow's S3 client would otherwise query the instance metadata service.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

Row = dict[str, Any]
# A column, an operator and a literal. A scan with a filter needs to return only the POSITION columns.
Filter = tuple[str, str, Any]
POSITION = ("kafka_partition", "kafka_offset")


@dataclass(frozen=True)
class Table:
    # NAMESPACE.NAME, or the path of a metadata file if there is no catalog.
    name: str
    catalog: str | None = None


@dataclass(frozen=True)
class S3:
    endpoint: str
    key: str
    secret: str


def json_literal(value: Any) -> Any:
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, (date, time)):
        return value.isoformat()
    return format(value, "f") if isinstance(value, Decimal) else str(value)


JAVA_TYPES = {
    "FLOAT": float.fromhex,
    "DOUBLE": float.fromhex,
    "BINARY": bytes.fromhex,
    "FIXED": bytes.fromhex,
    "DECIMAL": Decimal,
    "UUID": UUID,
    "DATE": date.fromisoformat,
    "TIME": time.fromisoformat,
    "TIMESTAMP": datetime.fromisoformat,
    "MAP": lambda pairs: [tuple(pair) for pair in pairs],
}


class Java:
    def __init__(self, command: list[str]) -> None:
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8")

    def call(self, op: str, table: Table | None = None, **arguments: Any) -> Any:
        if table:
            arguments.update(table=table.name, catalog=table.catalog)
        print(json.dumps({"op": op, **arguments}, default=json_literal), file=self.process.stdin, flush=True)
        line = self.process.stdout.readline()
        response = json.loads(line, object_hook=lambda fields: JAVA_TYPES[fields["$"]](fields["value"]) if "$" in fields else fields)
        if not response["ok"]:
            raise RuntimeError(response["error"])
        return response["result"]

    def scan(self, table: Table, where: Filter | None = None) -> list[Row]:
        return self.call("scan", table, filter=where)

    def close(self) -> None:
        self.process.communicate()


class PyIceberg:
    def __init__(self, s3: S3 | None = None) -> None:
        self.catalogs: dict[str, RestCatalog] = {}
        # Without a region, pyiceberg requests the bucket's region from AWS.
        self.properties = {"s3.region": "us-east-1"}
        if s3:
            self.properties |= {"s3.endpoint": s3.endpoint, "s3.access-key-id": s3.key, "s3.secret-access-key": s3.secret}

    def load(self, table: Table) -> Any:
        if table.catalog is None:
            return StaticTable.from_metadata(table.name, self.properties)
        if table.catalog not in self.catalogs:
            self.catalogs[table.catalog] = RestCatalog("rest", uri=table.catalog, **self.properties)
        return self.catalogs[table.catalog].load_table(table.name)

    def scan(self, table: Table, where: Filter | None = None) -> list[Row]:
        scan = self.load(table).scan()
        if where:
            column, operator, value = where
            kinds = {"=": expressions.EqualTo, "<=": expressions.LessThanOrEqual, ">=": expressions.GreaterThanOrEqual}
            scan = scan.filter(expressions.IsNull(column) if value is None else kinds[operator](column, value)).select(*POSITION)
        return scan.to_arrow().to_pylist()


class DuckDB:
    def __init__(self, s3: S3 | None = None) -> None:
        # The extensions come from Python packages, and DuckDB verifies their signatures. It must not download any.
        config = {"autoinstall_known_extensions": False, "autoload_known_extensions": False, "custom_extension_repository": sys.prefix}
        self.connection = duckdb.connect(config={**config, "threads": 1})
        for name in ("avro", "httpfs", "iceberg"):
            path = files(f"duckdb_extension_{name}") / f"extensions/v{duckdb.__version__}/{name}.duckdb_extension"
            self.connection.execute(f"LOAD '{path}'")
        self.connection.execute("SET TimeZone = 'UTC'")
        if s3:
            self.connection.execute(
                f"CREATE SECRET (TYPE s3, KEY_ID '{s3.key}', SECRET '{s3.secret}', ENDPOINT '{s3.endpoint.removeprefix('http://')}', "
                "REGION 'us-east-1', URL_STYLE 'path', USE_SSL false)"
            )

    def scan(self, table: Table, where: Filter | None = None) -> list[Row]:
        source = f"iceberg_scan('{table.name}')"
        if table.catalog:
            alias = f"catalog_{abs(hash(table.catalog))}"
            options = f"TYPE iceberg, ENDPOINT '{table.catalog}', AUTHORIZATION_TYPE 'none', ACCESS_DELEGATION_MODE 'none'"
            self.connection.execute(f"ATTACH IF NOT EXISTS '' AS {alias} ({options})")
            source = f"{alias}.{table.name}"
        query, parameters = f"SELECT * FROM {source}", []
        if where:
            column, operator, value = where
            parameters = [] if value is None else [value]
            query = f"SELECT {', '.join(POSITION)} FROM {source} WHERE {column} {operator} {'?' * len(parameters)}"
        return self.connection.execute(query, parameters).to_arrow_table().to_pylist()


Reader = Java | PyIceberg | DuckDB
