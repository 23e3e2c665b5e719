"""Seeded random protobuf messages of every type that can be converted to JSON."""

from google.protobuf.descriptor import FieldDescriptor

from etcdpy.proto import election_pb2, kv_pb2, lock_pb2, rpc_pb2, usage_pb2

MESSAGE_TYPES = [
    descriptor._concrete_class
    for module in (rpc_pb2, kv_pb2, lock_pb2, election_pb2, usage_pb2)
    for descriptor in module.DESCRIPTOR.message_types_by_name.values()
]
SIGNED_32 = (0, 1, 127, 128, -1, (1 << 31) - 1, -(1 << 31))
SCALARS = {
    FieldDescriptor.TYPE_INT32: SIGNED_32,
    FieldDescriptor.TYPE_UINT32: (0, 1, 300, (1 << 32) - 1),
    FieldDescriptor.TYPE_INT64: (*SIGNED_32, 1 << 62, (1 << 63) - 1, -(1 << 63)),
    FieldDescriptor.TYPE_UINT64: (0, 1, 20_000, 1 << 63, (1 << 64) - 1),
    FieldDescriptor.TYPE_ENUM: (0, 1, 2, 77, -1),
    FieldDescriptor.TYPE_BOOL: (False, True),
    FieldDescriptor.TYPE_STRING: ("", "a", 'é"\\\n\0<\U0001f600', "x" * 130),
    FieldDescriptor.TYPE_BYTES: (b"", b"a", b"\xfb\xff", b"abc", bytes(range(200))),
}


def random_message(kind, chance):
    """Return a message in which about two thirds of the fields are set."""
    message = kind()
    _fill(message, chance, 5)
    return message


def _fill(message, chance, levels):
    fields = list(message.DESCRIPTOR.fields)
    for field in chance.sample(fields, len(fields)):  # the last field of a oneof wins
        if chance.random() < 0.3 or (field.message_type and not levels):
            continue
        target = getattr(message, field.name)
        for _ in range(chance.randrange(4) if field.is_repeated else 1):
            if field.message_type:
                child = target.add() if field.is_repeated else target
                child.SetInParent()
                _fill(child, chance, levels - 1)
            elif field.is_repeated:
                target.append(chance.choice(SCALARS[field.type]))
            else:
                setattr(message, field.name, chance.choice(SCALARS[field.type]))
