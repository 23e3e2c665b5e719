"""Reads many single keys at one revision, with one transaction for each batch of keys."""

from collections.abc import Sequence
from typing import Final

from etcdpy.client import op
from etcdpy.client.errors import EtcdError
from etcdpy.client.results import GetResult
from etcdpy.client.transport.retry import exceeds_limit
lazy from etcdpy.client.base import Calls

# The default of a server's `--max-txn-ops`.
BATCH_KEYS_MAX: Final = 128


async def read_keys(
    client: Calls, keys: Sequence[bytes], *, revision: int = 0, count_only: bool = False
) -> tuple[int, list[GetResult]]:
    """Return the revision of the reads and one result for each key. Raises EtcdError.

    Args:
        revision: the revision to read; 0 for the current one.
    """
    results: list[GetResult] = []
    batch_keys = BATCH_KEYS_MAX
    while batch := keys[len(results) : len(results) + batch_keys]:
        reads = [op.get(key, revision=revision, count_only=count_only) for key in batch]
        try:
            header_revision, found = await _run_reads(client, reads)
        except EtcdError as error:
            if len(batch) == 1 or not exceeds_limit(error):
                raise
            batch_keys = len(batch) // 2
        else:
            revision = revision or header_revision
            results += found
    return revision, results


async def _run_reads(client: Calls, reads: list[op.KeyOperation[GetResult]]) -> tuple[int, list[GetResult]]:
    if len(reads) == 1:  # a transaction's response would be larger, and could exceed `max_message_bytes`
        found = await client._run(reads[0])
        return found.header.revision, [found]
    done = await client._run(op.txn((), reads))
    return done.header.revision, [result for result in done if isinstance(result, GetResult)]
