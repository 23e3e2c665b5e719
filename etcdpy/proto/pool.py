"""The descriptor pool for our messages.

It is separate from the process's default pool, because other Python etcd clients register messages with the
same names there; see `protos/generate.py`.
"""

from typing import Any

from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message_factory import GetMessageClass
lazy from google.protobuf.descriptor import Descriptor, FileDescriptor

POOL = DescriptorPool()


def define_names(file: FileDescriptor, module_name: str, names: dict[str, Any]) -> None:
    """Add the enums, services and message classes of `file` to the globals of its generated module.

    This replaces protobuf's `BuildTopDescriptorsAndMessages`. In the Python implementation of protobuf,
    which python-etcd3 needs, that function also registers each message in the default pool.
    """
    for name, enum in file.enum_types_by_name.items():
        names[f"_{name.upper()}"] = enum
        names[name] = EnumTypeWrapper(enum)
        names.update(names[name].items())
    for name, service in file.services_by_name.items():
        names[f"_{name.upper()}"] = service
    for name, message in file.message_types_by_name.items():
        names[name] = _message_class(message, module_name, name)


def _message_class(message: Descriptor, module_name: str, qualified_name: str) -> type:
    message_class = GetMessageClass(message)
    message_class.__module__ = module_name
    message_class.__qualname__ = qualified_name
    for name, nested in message.nested_types_by_name.items():
        setattr(message_class, name, _message_class(nested, module_name, f"{qualified_name}.{name}"))
    return message_class
