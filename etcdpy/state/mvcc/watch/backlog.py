"""The rule for a *backlog*, which allows merging several revisions into one response.

Many programs read only the first event of a response. That works with etcd, which merges revisions only for a
watcher that starts in the past, or whose stream has 128 unsent responses.

That number alone proves no backlog here. etcd sends while it applies, whereas we apply all concurrent writes
first. So the rule follows what a client that keeps up sees of etcd: a response for each of two revisions, or
for up to 300 at once. From about 500 on, or if many streams compete, etcd's queue overflows.
"""

from typing import Final

# The unsent revisions of a watch, and responses of a stream, that are a backlog.
BACKLOG_REVISIONS: Final = 5
BACKLOG_RESPONSES: Final = 512
# How long the revisions for a group with a backlog are collected. etcd serves lagging watchers that often.
PAUSE_S: Final = 0.1
# etcd sends about this many responses during a pause, and Go's client reads few more.
HEAVY_RESPONSES: Final = 8192
# With this many watchers on each stream, a few revisions overflow etcd's queue. So it merges any heavy load.
CROWD_WATCHERS: Final = 32


def is_backlog(revisions: int, watchers: int, on_a_stream: int) -> bool:
    """Return whether `watchers` have a backlog, if each of their streams has at least `on_a_stream` of them.

    A single response costs less than its write. So a watch that is alone on its stream needs a heavy load.
    """
    if revisions < BACKLOG_REVISIONS:
        return False
    if revisions * watchers > HEAVY_RESPONSES:
        return revisions * on_a_stream >= BACKLOG_RESPONSES // 4
    return on_a_stream > 1 and revisions * on_a_stream >= BACKLOG_RESPONSES


class UnsentResponses:
    """The number of responses that a stream has queued since it last had almost nothing to send.

    Unsent bytes alone do not show that a client lags, because a few large values have many bytes.
    """

    def __init__(self) -> None:
        self._count = 0

    def add(self, responses: int, was_empty: bool) -> None:
        self._count = responses if was_empty else self._count + responses

    def are_backlog(self, watches: int) -> bool:
        """Return whether the responses are a backlog for a stream with `watches`."""
        return self._count >= max(BACKLOG_RESPONSES, BACKLOG_REVISIONS * watches)
