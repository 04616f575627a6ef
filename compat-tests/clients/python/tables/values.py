"""Edge values of each Iceberg type, and the parts that the schema generators share."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Any
from uuid import UUID

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
INSTANTS = [EPOCH + timedelta(microseconds=n) for n in (0, -1, 3_599_999_999, -(10**16), 1_709_251_199_999_999, 10**17)]
SPECIAL_FLOATS = [math.nan, math.inf, -math.inf, -0.0]


def decimals(precision: int, scale: int) -> list[Decimal]:
    return [Decimal(f"{unscaled}e-{scale}") for unscaled in (0, -1, 127, 128, -129, 10**precision - 1, 1 - 10**precision)]


EDGES: dict[str, list[Any]] = {
    "boolean": [False, True],
    "int": [0, -1, 64, 300, 2**31 - 1, -(2**31)],
    "long": [0, -1, 2**31, 2**53 + 1, 2**63 - 1, -(2**63)],
    "float": [0.0, 1.5, -2.25, 2.0**-149, 2.0**127, *SPECIAL_FLOATS],
    "double": [0.0, 0.1, -1e300, 5e-324, 1.7976931348623157e308, *SPECIAL_FLOATS],
    # Parquet stores these in three physical types.
    "decimal(9, 2)": decimals(9, 2),
    "decimal(18, 0)": decimals(18, 0),
    "decimal(38, 10)": decimals(38, 10),
    "date": [date(1970, 1, 1), date(1969, 12, 31), date(2024, 2, 29), date(1, 1, 1), date(9999, 12, 31)],
    "timestamp": [instant.replace(tzinfo=None) for instant in INSTANTS],
    "timestamptz": INSTANTS,
    # The long values need truncated bounds, and their last characters cannot be incremented.
    "string": ["", "a", "it's \"a\"/b=c\n", "größer", "z" * 300, "日本語" * 30, "\ud7ff" * 70, "😀" + "\U0010ffff" * 70],
    "uuid": [UUID(int=number) for number in (0, 1, 2**127 - 1, 2**127, 2**128 - 1)],
    "fixed[3]": [b"\0\0\0", b"abc", b"\x80\0\1", b"\xff\xff\xff"],
    "binary": [b"", b"\0", b"\x7f", b"\x80" * 100, b"\xfe" + b"\xff" * 100, b"\xff" * 100],
}


@dataclass
class Generated:
    """A schema in the registry's terms."""

    kind: str
    text: str
    # Returns a random encoded value, and the columns that it must produce.
    sample: Callable[[], tuple[bytes, dict[str, Any]]]


@dataclass
class Shape:
    """A part of a schema."""

    schema: Any
    # Returns a random value for the encoder, and the value that the table must have.
    sample: Callable[[Random], tuple[Any, Any]]


def primitive(schema: Any, values: list[Any], to_input: Callable[[Any], Any] = lambda value: value) -> Shape:
    return Shape(schema, lambda random: random.choice([(to_input(value), value) for value in values]))


def nullable(schema: Any, inner: Shape) -> Shape:
    return Shape(schema, lambda random: (None, None) if random.random() < 0.2 else inner.sample(random))


def list_of(schema: Any, element: Shape) -> Shape:
    def sample(random: Random) -> tuple[Any, Any]:
        pairs = [element.sample(random) for _ in range(random.randrange(4))]
        return [given for given, _ in pairs], [expected for _, expected in pairs]

    return Shape(schema, sample)


def map_of(schema: Any, value: Shape) -> Shape:
    def sample(random: Random) -> tuple[Any, Any]:
        pairs = {key: value.sample(random) for key in random.sample(["", "a", "A", "größe"], random.randrange(4))}
        return {key: pair[0] for key, pair in pairs.items()}, [(key, pair[1]) for key, pair in pairs.items()]

    return Shape(schema, sample)


def struct_of(schema: Any, fields: dict[str, Shape]) -> Shape:
    def sample(random: Random) -> tuple[Any, Any]:
        pairs = {name: field.sample(random) for name, field in fields.items()}
        return {name: pair[0] for name, pair in pairs.items()}, {name.lower(): pair[1] for name, pair in pairs.items()}

    return Shape(schema, sample)


def sampler(root: Shape, random: Random, encode: Callable[[Any], bytes]) -> Callable[[], tuple[bytes, dict[str, Any]]]:
    def sample() -> tuple[bytes, dict[str, Any]]:
        given, expected = root.sample(random)
        return encode(given), expected

    return sample
