"""Seeded requests in encodings that protobuf allows and usual encoders do not write.

Fields are repeated, reordered, empty, split, unknown or of the wrong wire type, and varints are longer than
necessary.
"""

import random

from google.protobuf.descriptor import FieldDescriptor

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from etcdpy.proto.wire.protobuf import encode_varint

VARINT, FIXED64, BYTES, START_GROUP, END_GROUP, FIXED32 = range(6)

# The methods by path.
METHODS = {
    f"/{service.full_name}/{method.name}": method
    for service in pb.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
_LOGGED_TYPES = {field.message_type for field in InternalRaftRequest.DESCRIPTOR.fields} - {
    pb.RangeRequest.DESCRIPTOR
}
# The methods whose request is written to the log.
LOGGED_PATHS = [path for path, method in METHODS.items() if method.input_type in _LOGGED_TYPES]
WRITE_PATHS = ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/DeleteRange", "/etcdserverpb.KV/Txn"]

KEYS = (b"a", b"b", b"c", b"d", b"e", b"f", b"k" * 130)
NAMES = (b"alice", b"bob", "Jürgen".encode())
NUMBERS = (1, 1, 2, 3, 7, 300, -1)
LEVELS_MAX = 5


class UnusualEncoder:
    """Makes random messages, from all fields or `only` from those with these names.

    `oddness` is the probability of each deviation from the usual encoding.
    """

    def __init__(self, seed, only=None):
        self._only = only
        self.rng = random.Random(seed)
        self.oddness = 0.0

    def request(self, path):
        """Return a request for a method. Some have one deviation or none, so they reach the fast path."""
        self.oddness = self.rng.choice((0.02, 0.05, 0.2, 0.4))
        return b"".join(self._fields(METHODS[path].input_type, 0))

    def _is_odd(self):
        return self.rng.random() < self.oddness

    def _fields(self, descriptor, level):
        rng = self.rng
        used = [field for field in descriptor.fields if self._only is None or field.name in self._only]
        chosen = [rng.choice([one for one in oneof.fields if one in used]) for oneof in descriptor.oneofs]
        fields = []
        for field in sorted(used, key=lambda one: one.number):
            if field.containing_oneof is not None:
                count = int(field in chosen)
            elif field.is_repeated:
                count = rng.choice((0, 1, 1, 1, 2))
            else:
                count = int(rng.random() < _share_with(field))
            for _ in range(count):
                fields += self._field(field, level)
            if self._is_odd():
                fields += self._field(field, level) if rng.random() < 0.3 else [self._surprise(field)]
        if self._is_odd():
            number = rng.choice((15, 16, 1000, 2**29 - 1))
            fields.append(self._any_field(number, rng.choice((VARINT, FIXED64, BYTES, START_GROUP, FIXED32))))
        if self._is_odd():
            rng.shuffle(fields)
        return fields

    def _surprise(self, field):
        """Return the field empty, or with the wrong wire type."""
        right = _wire_type(field)
        if self.rng.random() < 0.6 and not field.is_repeated:
            return self._tag(field.number, right) + self._varint(0)
        others = [one for one in (VARINT, FIXED64, BYTES, START_GROUP, FIXED32) if one != right]
        return self._any_field(field.number, self.rng.choice(others))

    def _field(self, field, level):
        """Return a field with a random value. A message may be split into two fields."""
        rng = self.rng
        if field.message_type is not None:
            if level >= LEVELS_MAX:
                return []
            inner = self._fields(field.message_type, level + 1)
            cut = rng.randint(0, len(inner))
            halves = [inner[:cut], inner[cut:]] if self._is_odd() and not field.is_repeated else [inner]
            return [self._bytes(field.number, b"".join(half)) for half in halves]
        if _wire_type(field) == BYTES:
            texts = NAMES if field.type == FieldDescriptor.TYPE_STRING else KEYS
            return [self._bytes(field.number, rng.choice(texts))]
        if field.enum_type is not None:
            number = rng.randrange(1, len(field.enum_type.values))
        else:
            number = 1 if field.type == FieldDescriptor.TYPE_BOOL else rng.choice(NUMBERS)
        if field.type in (FieldDescriptor.TYPE_ENUM, FieldDescriptor.TYPE_BOOL) and self._is_odd():
            number += 2**32  # bits that these types do not have
        return [self._tag(field.number, VARINT) + self._varint(number)]

    def _any_field(self, number, wire_type):
        if wire_type == BYTES:
            return self._bytes(number, b"\x01")
        if wire_type == START_GROUP:
            depth = self.rng.choice((1, 1, 2, 120))
            start, end = self._tag(number, START_GROUP), self._tag(number, END_GROUP)
            return start * depth + self._bytes(2, b"z") + end * depth
        content = {VARINT: self._varint(48), FIXED64: b"12345678", FIXED32: b"1234"}[wire_type]
        return self._tag(number, wire_type) + content

    def _bytes(self, number, data):
        return self._tag(number, BYTES) + self._varint(len(data)) + data

    def _tag(self, number, wire_type):
        return self._varint(number << 3 | wire_type)

    def _varint(self, number):
        shortest = encode_varint(number)
        if len(shortest) == 10 or self.rng.random() >= self.oddness / 2:
            return shortest
        size = self.rng.choice((len(shortest) + 1, self.rng.randint(len(shortest) + 1, 10)))
        return bytes(byte | 128 for byte in shortest).ljust(size - 1, b"\x80") + b"\0"


def _wire_type(field):
    return BYTES if field.cpp_type in (field.CPPTYPE_STRING, field.CPPTYPE_MESSAGE) else VARINT


def _share_with(field):
    """Return how often a field is set, so that most requests are valid."""
    if field.name in ("key", "name", "user", "role", "perm", "ID", "TTL"):
        return 1.0
    return 0.6 if field.name in ("value", "target", "password", "action", "alarm", "options") else 0.12


def known_fields_of(message):
    """Return a copy of a message without unknown fields, made without `DiscardUnknownFields`."""
    copy = type(message)()
    _copy_known(message, copy)
    return copy


def _copy_known(source, target):
    for field, value in source.ListFields():
        if field.message_type is None and field.is_repeated:
            getattr(target, field.name).extend(value)
        elif field.message_type is None:
            setattr(target, field.name, value)
        elif field.is_repeated:
            for one in value:
                _copy_known(one, getattr(target, field.name).add())
        else:
            getattr(target, field.name).SetInParent()
            _copy_known(value, getattr(target, field.name))


def is_canonical(message_type, data):
    """Return whether a serialized message is in canonical form."""
    return known_fields_of(message_type.FromString(data)).SerializeToString() == data
