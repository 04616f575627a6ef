"""Compares the readers' results with the expected rows."""

import math
import operator
from datetime import date, time
from decimal import Decimal
from random import Random
from typing import Any
from uuid import UUID

from tables.readers import POSITION, Filter, PyIceberg, Reader, Row, Table

COMPARISONS = {"=": operator.eq, "<=": operator.le, ">=": operator.ge}


def comparable(value: Any) -> Any:
    """Distinguishes types and the two zeros, equates NaNs, and ignores null fields and the order of maps."""
    if isinstance(value, dict):
        return {name: comparable(field) for name, field in value.items() if field is not None}
    if isinstance(value, (list, tuple)):
        elements = [comparable(element) for element in value]
        return sorted(elements, key=lambda pair: pair[0]) if value and isinstance(value[0], tuple) else elements
    if isinstance(value, (bool, float, Decimal, date, time)):
        return type(value).__name__, str(value)
    return str(value) if isinstance(value, UUID) else value


def restore_nulls(actual: Any, expected: Any) -> Any:
    """pyiceberg returns a null list or map of structs as an empty one. The other readers check the difference."""
    if isinstance(actual, dict) and isinstance(expected, dict):
        return {name: restore_nulls(field, expected.get(name)) for name, field in actual.items()}
    if isinstance(actual, list) and isinstance(expected, list) and len(actual) == len(expected):
        if actual and isinstance(actual[0], tuple):
            return [(key, restore_nulls(value, dict(expected).get(key))) for key, value in actual]
        return list(map(restore_nulls, actual, expected))
    return None if actual == [] and expected is None else actual


def position(row: Row) -> tuple[int, ...]:
    return tuple(row[column] for column in POSITION)


def check_rows(readers: list[Reader], table: Table, expected: list[Row]) -> None:
    expected = sorted(expected, key=position)
    assert expected, f"{table.name}: the test expects no rows"
    for reader in readers:
        context = f"{type(reader).__name__}, {table.name}"
        actual = sorted(reader.scan(table), key=position)
        difference = sorted(set(map(position, actual)) ^ set(map(position, expected)))
        assert len(actual) == len(expected) and not difference, f"{context}: {len(actual)} of {len(expected)} rows; see {difference}"
        if isinstance(reader, PyIceberg):
            actual = restore_nulls(actual, expected)
        for found, wanted in zip(actual, expected, strict=True):
            for column in found | wanted:
                got, want = comparable(found.get(column)), comparable(wanted.get(column))
                assert got == want, f"{context}, row {position(wanted)}, {column}: expected {want!r}, got {got!r}"


def check_filter(readers: list[Reader], table: Table, rows: list[Row], where: Filter) -> None:
    column, comparison, literal = where
    values = {position(row): row.get(column) for row in rows}
    # Readers disagree on the order of NaN.
    ignored = {at for at, value in values.items() if isinstance(value, float) and math.isnan(value)}
    if literal is None:
        expected = sorted(at for at, value in values.items() if value is None)
    else:
        expected = sorted(at for at, value in values.items() if value is not None and COMPARISONS[comparison](value, literal))
    for reader in readers:
        actual = sorted(at for at in map(position, reader.scan(table, where)) if at not in ignored)
        assert actual == expected, f"{type(reader).__name__}, {table.name}, {where!r}: expected {expected}, got {actual}"


def filters(rows: list[Row], column: str, random: Random) -> list[Filter]:
    """The extreme values of a column are the first that wrong bounds hide."""
    values = [row[column] for row in rows if row.get(column) is not None]
    # Readers disagree on whether the two zeros are equal, and JSON has no literal for infinity.
    values = [value for value in values if not isinstance(value, float) or (math.isfinite(value) and value != 0)]
    if not values or isinstance(values[0], (list, dict)):
        return []
    found = [(column, "<=", min(values)), (column, ">=", max(values)), (column, "=", random.choice(values))]
    return found + [(column, "IS NULL", None)] * any(row.get(column) is None for row in rows)


def check_filters(readers: list[Reader], table: Table, rows: list[Row], columns: list[str], random: Random) -> None:
    for column in columns:
        for where in filters(rows, column, random):
            check_filter(readers, table, rows, where)
