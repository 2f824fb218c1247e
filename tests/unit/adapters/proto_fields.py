"""Describes generated protobuf messages for the wire contract tests."""

from __future__ import annotations

from google.protobuf.descriptor import Descriptor
from google.protobuf.descriptor_pb2 import FieldDescriptorProto


def field_declarations(message: Descriptor) -> list[str]:
    """Return the fields as a .proto file declares them, ordered by number.

    Named types appear as `message` or `enum`, because their names are not part of the wire format.
    """
    declarations = []
    for field in sorted(message.fields, key=lambda field: field.number):
        label = "repeated " if field.is_repeated else ""
        type_name = FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
        declarations.append(f"{label}{type_name} {field.name} = {field.number}")
    return declarations
