"""Generates JSON schemas and their values."""

import json
import math
from datetime import date, timedelta, timezone
from random import Random
from typing import Any

from tables.values import EDGES, Generated, Shape, list_of, map_of, nullable, primitive, sampler, struct_of

ZONE = timezone(timedelta(hours=5, minutes=30))
PRIMITIVES = {
    "c_boolean": primitive({"type": "boolean"}, EDGES["boolean"]),
    "c_integer": primitive({"type": "integer"}, EDGES["long"]),
    "c_number": primitive({"type": "number"}, [value for value in EDGES["double"] if math.isfinite(value) and value != 0]),
    "c_string": primitive({"type": "string"}, EDGES["string"]),
    "c_date": primitive({"type": "string", "format": "date"}, EDGES["date"], date.isoformat),
    "c_instant": primitive({"type": "string", "format": "date-time"}, EDGES["timestamptz"], lambda at: at.astimezone(ZONE).isoformat()),
}


def closed_object(fields: dict[str, Shape]) -> Shape:
    properties = {name: shape.schema for name, shape in fields.items()}
    return struct_of({"type": "object", "properties": properties, "additionalProperties": False}, fields)


def maybe_optional(shape: Shape, random: Random) -> Shape:
    spellings = [shape.schema | {"type": [shape.schema["type"], "null"]}, {"oneOf": [{"type": "null"}, shape.schema]}]
    return nullable(random.choice(spellings), shape) if random.random() < 0.5 else shape


def nested(random: Random, depth: int) -> Shape:
    if depth == 0:
        return maybe_optional(random.choice(list(PRIMITIVES.values())), random)
    inner = nested(random, depth - 1)
    shapes = [
        list_of({"type": "array", "items": inner.schema}, inner),
        map_of({"type": "object", "additionalProperties": inner.schema}, inner),
        closed_object({"first": inner, "second": nested(random, 0)}),
    ]
    return maybe_optional(random.choice(shapes), random)


def generate(random: Random) -> Generated:
    def encode(value: dict[str, Any]) -> bytes:
        present = {name: field for name, field in value.items() if field is not None or random.random() < 0.5}
        return json.dumps(present, ensure_ascii=random.random() < 0.5, sort_keys=random.random() < 0.5).encode()

    fields = {name: maybe_optional(shape, random) for name, shape in PRIMITIVES.items()}
    root = closed_object(fields | {f"Nested{n}": nested(random, 1 + n % 3) for n in range(9)})
    return Generated("JSON", json.dumps(root.schema), sampler(root, random, encode))
