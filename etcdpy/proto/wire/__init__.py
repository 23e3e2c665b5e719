"""Helpers for protobuf's wire format and big-endian integers, for code that avoids message objects."""
