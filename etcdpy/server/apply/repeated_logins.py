"""Writes each login to the log three times, so that etcd members up to 3.5.2 accept its token.

A simple token has the form `word.index` (`auth.tokens`), and etcd members accept only an exact match. The
word comes from the login's log entry. Up to 3.5.2, the index is the entry's own index; later releases use the
previous index. The two groups therefore derive different tokens from one entry. Three consecutive entries
with the same word make the tokens overlap:

| entry | token up to 3.5.2 | token since 3.5.3 |
|-------|-------------------|-------------------|
| N - 1 | word.N-1          | word.N-2          |
| N     | word.N            | word.N-1          |
| N + 1 | word.N+1          | word.N            |

Only the middle entry carries the request ID that the proposing member is waiting for. That member returns
`word.N` or `word.N-1`, and both groups accept both tokens.

An etcdpy leader also repeats the logins that Go followers forward to it. A Go leader does not.
"""

from typing import Final

from etcdpy.raft.messages import Entry, EntryType, Message
from etcdpy.server.apply.requests import encode_request, split_request

# A request ID that no member waits for.
_NO_ID: Final = 0


def repeat_login(data: bytes) -> list[bytes]:
    """Return the data for three entries if `data` is a login, and `[data]` for any other request."""
    parts = split_request(data)
    if parts is None or parts[0] != "authenticate":
        return [data]
    kind, body, user = parts
    copy = encode_request(kind, body, _NO_ID, user.username, user.revision)
    return [copy, data, copy]


def repeat_forwarded_login(message: Message) -> Message:
    """Return a follower's PROP message with its login repeated.

    Go members forward one request per message. A message with several entries comes from an etcdpy member,
    which has already repeated its logins.
    """
    if len(message.entries) != 1 or message.entries[0].type is not EntryType.NORMAL:
        return message
    datas = repeat_login(message.entries[0].data)
    if len(datas) == 1:
        return message
    entries = [Entry(0, 0, EntryType.NORMAL, data) for data in datas]
    return Message(message.type, message.to, message.from_, message.term, entries=entries)
