"""The descriptor pool for our messages.

It is separate from the process's default pool, because other Python etcd clients register messages with the
same names there; see `protos/generate.py`.
"""

from google.protobuf.descriptor_pool import DescriptorPool

POOL = DescriptorPool()
