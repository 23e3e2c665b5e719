"""The command `make-mirror`: copies keys to another cluster and keeps the copy up to date."""

import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import TEXT_COMPACTED
from etcdpy.client.etcdctl_settings import TlsOptions
from etcdpy.client.paging import read_pages
from etcdpy.client.sync_async import iterate_sync
from etcdpy.commands.ctl.client import (
    CommandClient,
    command_errors,
    create_client,
    open_client,
    read_credentials,
)
from etcdpy.commands.ctl.mirror_writer import MirrorWriter
from etcdpy.commands.ctl.printer import write
from etcdpy.foundation.escaping import printable
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError, check_argument_count
from etcdpy.proto import kv_pb2 as kv
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.tools.history.keys import Selection
from etcdpy.tools.resuming_watch import ResumingWatch
lazy from etcdpy.operations.invocation.options import Options

PAGE_KEYS: Final = 1000
REPORT_SECONDS: Final = 30.0
# Several revisions share a transaction only if more than this many are waiting. etcdctl never merges them.
WAITING_REVISIONS_MAX: Final = 16


class Mirror:
    """Copies keys with a prefix from one cluster to another."""

    def __init__(
        self, source: CommandClient, target: CommandClient, prefixes: tuple[bytes, bytes], ops_max: int
    ) -> None:
        self._source = source
        self._prefix, self._new_prefix = prefixes
        self._keys = Selection(self._prefix, is_prefix=True)
        self._ops_max = max(ops_max, 1)
        self._writer = MirrorWriter(target, self._ops_max)

    @property
    def copied(self) -> int:
        """The number of copied keys and events."""
        return self._writer.written

    def _target_key(self, key: bytes) -> bytes:
        return key.replace(self._prefix, self._new_prefix, 1)

    def copy_all(self) -> int:
        """Copy a consistent snapshot of all keys with the prefix, and return its revision."""
        request = pb.RangeRequest(key=self._keys.start, range_end=self._keys.end, limit=PAGE_KEYS)
        revision = 0
        read = partial(self._source.caller.call, rpcs.RANGE, timeout=None)
        with command_errors():
            for page in iterate_sync(read_pages(read, request)):
                revision = revision or page.header.revision
                self._writer.write([[self._put(pair)] for pair in page.kvs])
        return revision

    def follow(self, revision: int) -> None:
        """Copy all changes starting at `revision`, until the watch ends. Raises CommandError."""
        watch = ResumingWatch(self._source, self._keys.watch_request(after=revision - 1))
        with command_errors(), closing(watch):
            for responses in iter(watch.take, []):
                self._copy_events(event for response in responses for event in response.events)
                if (last := responses[-1]).canceled:
                    raise CommandError(
                        TEXT_COMPACTED if last.compact_revision else printable(last.cancel_reason)
                    )

    def _copy_events(self, events: Iterable[kv.Event]) -> None:
        groups = list(self._transactions(events))
        if len(groups) > WAITING_REVISIONS_MAX:
            self._writer.write(groups)
            return
        for group in groups:
            self._writer.write([group])

    def _transactions(self, events: Iterable[kv.Event]) -> Iterator[list[pb.RequestOp]]:
        """Group events into transactions and yield the operations of each.

        Each revision becomes one transaction, or several if the revision has more than `ops_max` events.
        """
        batch: list[pb.RequestOp] = []
        revision = 0
        for event in events:
            if batch and (event.kv.mod_revision > revision or len(batch) == self._ops_max):
                yield batch
                batch = []
            revision = event.kv.mod_revision
            batch.append(self._operation(event))
        if batch:
            yield batch

    def _operation(self, event: kv.Event) -> pb.RequestOp:
        if event.type == kv.Event.DELETE:
            return pb.RequestOp(
                request_delete_range=pb.DeleteRangeRequest(key=self._target_key(event.kv.key))
            )
        return self._put(event.kv)

    def _put(self, pair: kv.KeyValue) -> pb.RequestOp:
        return pb.RequestOp(request_put=pb.PutRequest(key=self._target_key(pair.key), value=pair.value))


def make_mirror(arguments: Sequence[str], options: Options) -> None:
    """Mirror keys until an error occurs. Print the number of copied keys every 30 seconds."""
    check_argument_count(arguments, 1, "make-mirror takes one destination argument")
    source = open_client(options)
    tls = TlsOptions(
        cert=options.text("dest-cert"),
        key=options.text("dest-key"),
        cacert=options.text("dest-cacert"),
        insecure_transport=options.is_set("dest-insecure-transport"),
    )
    user = read_credentials(options, "dest-user", "dest-password")
    target = create_client(source.options, (arguments[0],), tls, user, source.printer)
    target.authenticate()
    prefix = options.text("prefix")
    new_prefix = options.text("dest-prefix")
    if options.is_set("no-dest-prefix"):
        if new_prefix:
            text = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one"
            raise CommandError(text, EXIT_BAD_ARGUMENTS)
    elif not new_prefix:
        new_prefix = prefix
    prefixes = (prefix.encode("utf-8", "surrogateescape"), new_prefix.encode("utf-8", "surrogateescape"))
    mirror = Mirror(source, target, prefixes, options.number("max-txn-ops"))
    has_ended = threading.Event()
    threading.Thread(target=_report_progress, args=(mirror, has_ended), daemon=True).start()
    try:
        revision = options.number("rev") or mirror.copy_all() + 1
        mirror.follow(revision)
    finally:
        has_ended.set()


def _report_progress(mirror: Mirror, has_ended: threading.Event) -> None:
    while not has_ended.wait(REPORT_SECONDS):
        write(f"{mirror.copied}\n")
