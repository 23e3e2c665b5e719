"""Protobuf messages, generated from `protos/` by `protos/generate.py`, and helpers for names and versions.

Only the modules `names`, `pool`, `sizes` and `version` and the codecs in `wire` are written by hand.
"""
