"""Generates Avro schemas. fastavro encodes their values."""

import io
import json
from datetime import timedelta
from random import Random
from typing import Any

import fastavro
from tables.values import EDGES, EPOCH, Generated, Shape, list_of, map_of, nullable, primitive, sampler, struct_of


def logical(base: str, name: str, **attributes: Any) -> dict[str, Any]:
    return {"type": base, "logicalType": name, **attributes}


PRIMITIVES = {
    **{f"c_{name}": primitive(name, EDGES[name]) for name in ("boolean", "int", "long", "float", "double", "string")},
    "c_binary": primitive("bytes", EDGES["binary"]),
    "c_fixed": primitive({"type": "fixed", "name": "Three", "size": 3}, EDGES["fixed[3]"]),
    "c_enum": primitive({"type": "enum", "name": "Color", "symbols": ["RED", "GREEN"]}, ["RED", "GREEN"]),
    "c_uuid": primitive(logical("string", "uuid"), [str(value) for value in EDGES["uuid"]]),
    "c_decimal_9": primitive(logical("bytes", "decimal", precision=9, scale=2), EDGES["decimal(9, 2)"]),
    "c_decimal_18": primitive(logical("fixed", "decimal", precision=18, scale=0, size=8) | {"name": "Amount"}, EDGES["decimal(18, 0)"]),
    "c_decimal_38": primitive(logical("bytes", "decimal", precision=38, scale=10), EDGES["decimal(38, 10)"]),
    "c_date": primitive(logical("int", "date"), EDGES["date"]),
    "c_time": primitive(logical("long", "time-micros"), [0, 1, 86_399_999_999]),
    "c_timestamp": primitive(logical("long", "local-timestamp-micros"), EDGES["timestamp"]),
    "c_timestamptz": primitive(logical("long", "timestamp-micros"), EDGES["timestamptz"]),
    "c_millis": primitive(logical("long", "timestamp-millis"), [EPOCH + timedelta(milliseconds=n) for n in (-1, 0, 2**41)]),
}
UNION = Shape(["null", "long", "string"], lambda random: random.choice([(None, None), (-5, {"long": -5}), ("", {"string": ""})]))


def record_schema(name: str, fields: dict[str, Any]) -> dict[str, Any]:
    """Unions must start with null, which becomes their default."""
    declared = [{"name": field, "type": kind} | ({"default": None} if isinstance(kind, list) else {}) for field, kind in fields.items()]
    return {"type": "record", "name": name, "fields": declared}


def encode(schema: Any, value: Any) -> bytes:
    output = io.BytesIO()
    fastavro.schemaless_writer(output, schema, value)
    return output.getvalue()


def record(name: str, fields: dict[str, Shape]) -> Shape:
    return struct_of(record_schema(name, {field: shape.schema for field, shape in fields.items()}), fields)


def maybe_optional(shape: Shape, random: Random) -> Shape:
    return nullable(["null", shape.schema], shape) if random.random() < 0.5 else shape


def nested(random: Random, depth: int) -> Shape:
    if depth == 0:
        # The top-level fields have already defined the named types.
        leaf = random.choice(list(PRIMITIVES.values()))
        return maybe_optional(Shape(leaf.schema["name"], leaf.sample) if "name" in leaf.schema else leaf, random)
    inner = nested(random, depth - 1)
    shapes = [
        list_of({"type": "array", "items": inner.schema}, inner),
        map_of({"type": "map", "values": inner.schema}, inner),
        record(f"Record{random.getrandbits(48)}", {"first": inner, "second": nested(random, 0)}),
    ]
    return maybe_optional(random.choice(shapes), random)


def generate(random: Random, nested_fields: int = 9) -> Generated:
    fields = {name: maybe_optional(shape, random) for name, shape in PRIMITIVES.items()}
    root = record("Root", fields | {"c_union": UNION} | {f"Nested{n}": nested(random, 1 + n % 3) for n in range(nested_fields)})
    return Generated("AVRO", json.dumps(root.schema), sampler(root, random, lambda value: encode(root.schema, value)))
