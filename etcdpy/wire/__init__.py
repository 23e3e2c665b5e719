"""Protobuf's wire format and big-endian integers, for what is encoded and decoded without message objects."""
