"""Generates Protobuf schemas, as text for the registry and as descriptors for Google's encoder."""

from decimal import Decimal
from random import Random
from typing import Any

from google.protobuf import descriptor_pool, message_factory, timestamp_pb2
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from tables.values import EDGES, Generated, Shape, list_of, map_of, nullable, primitive, sampler, struct_of

SCALARS = [
    *(primitive(name, EDGES[name]) for name in ("float", "double", "string")),
    *(primitive(name, EDGES["int"]) for name in ("int32", "sint32", "sfixed32")),
    *(primitive(name, EDGES["long"]) for name in ("int64", "sint64", "sfixed64")),
    *(primitive(name, [0, 2**31, 2**32 - 1]) for name in ("uint32", "fixed32")),
    *(primitive(name, [Decimal(n) for n in (0, 2**63, 2**64 - 1)], int) for name in ("uint64", "fixed64")),
    primitive("bool", EDGES["boolean"]),
    primitive("bytes", EDGES["binary"]),
    primitive("Color", ["RED", "GREEN"]),
]
TIMESTAMP = primitive("google.protobuf.Timestamp", EDGES["timestamptz"])
# The label of a field is "", "optional", "repeated" or "map".
Field = tuple[str, Shape]


def add_field(message: Any, name: str, number: int, kind: str, is_repeated: bool = False) -> Any:
    scalar = f"TYPE_{kind.upper()}"
    declared = {"type": scalar} if hasattr(FieldDescriptorProto, scalar) else {"type_name": f".{kind}"}
    return message.field.add(name=name, number=number, label="LABEL_REPEATED" if is_repeated else "LABEL_OPTIONAL", **declared)


class File:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.lines = ['syntax = "proto3";', 'import "google/protobuf/timestamp.proto";', "enum Color { RED = 0; GREEN = 5; }"]
        self.descriptor = FileDescriptorProto(name="generated.proto", syntax="proto3", dependency=["google/protobuf/timestamp.proto"])
        self.descriptor.enum_type.add(name="Color", value=[{"name": "RED", "number": 0}, {"name": "GREEN", "number": 5}])

    def message(self, fields: dict[str, Field]) -> Shape:
        message = self.descriptor.message_type.add(name=f"Message{len(self.descriptor.message_type)}")
        self.lines.append(f"message {message.name} {{")
        shapes = {}
        for (name, (label, shape)), number in zip(fields.items(), self.random.sample(range(1, 3000), len(fields)), strict=True):
            if label == "map":
                entry = message.nested_type.add(name=f"{name.capitalize()}Entry", options={"map_entry": True})
                add_field(entry, "key", 1, "string")
                add_field(entry, "value", 2, shape.schema)
                add_field(message, name, number, f"{message.name}.{entry.name}", is_repeated=True)
                self.lines.append(f"  map<string, {shape.schema}> {name} = {number};")
            else:
                field = add_field(message, name, number, shape.schema, label == "repeated")
                if label == "optional":
                    field.proto3_optional, field.oneof_index = True, len(message.oneof_decl)
                    message.oneof_decl.add(name=f"_{name}")
                self.lines.append(f"  {label} {shape.schema} {name} = {number};")
            shapes[name] = {"optional": nullable, "repeated": list_of, "map": map_of}[label](None, shape) if label else shape
        self.lines.append("}")
        return struct_of(message.name, shapes)

    def nested(self, depth: int) -> Field:
        shape = self.message({"first": self.nested(depth - 1), "second": self.nested(0)}) if depth else self.random.choice(SCALARS)
        return self.random.choice(["", "optional", "repeated", "map"]), shape


def generate(random: Random) -> Generated:
    file = File(random)
    fields = {f"c_{shape.schema}": (random.choice(["", "optional"]), shape) for shape in SCALARS}
    root = file.message(fields | {"c_instant": ("optional", TIMESTAMP)} | {f"nested{n}": file.nested(n % 3) for n in range(9)})
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    pool.Add(file.descriptor)
    message = message_factory.GetMessageClass(pool.FindMessageTypeByName(root.schema))
    # The path to the file's last message: its length and one index, as zigzag varints.
    path = bytes([2, 2 * (len(file.descriptor.message_type) - 1)])
    return Generated("PROTOBUF", "\n".join(file.lines), sampler(root, random, lambda value: path + message(**value).SerializeToString()))
