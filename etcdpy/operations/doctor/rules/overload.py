"""The rules about busy members, and about clients that a member throttles. Only etcdpy reports these."""

from collections.abc import Iterator
from typing import Final

from etcdpy.operations.doctor.report import Finding, Severity
from etcdpy.proto.sizes import human_bytes
lazy from etcdpy.operations.doctor.observations import Observations
lazy from etcdpy.proto.overload_pb2 import SlowedClient

_REMEDY: Final = (
    "Its requests are delayed, not rejected, and other clients go first. If that is too slow, make it "
    "send fewer requests at a time, paginate its lists, or use other members too. See all that it "
    "does, and who else causes load: etcdpyctl top"
)
# One thread serves all requests, so they start to queue well before it is busy all the time.
BUSY_RATIO_MIN: Final = 0.5


def check_slowed_clients(seen: Observations) -> Iterator[Finding]:
    """Report the clients whose requests are delayed by backpressure."""
    for member in seen.members:
        if member.contact is None or member.metrics is None or not member.metrics.slowed_clients:
            continue
        count = member.metrics.slowed_clients
        text = f"{member.label} slows down {count} client{'' if count == 1 else 's'}."
        names = [_describe(client) for client in member.contact.slowed] or [
            "Its log names them; so does doctor for root."
        ]
        yield Finding(Severity.WARNING, "slowed-client", " ".join([text, *names]), _REMEDY, (member.id,))


def describe_busy_members(seen: Observations) -> Iterator[str]:
    """Yield a note on the busy members. It is no warning, because a short peak of load needs no action."""
    busy = [
        f"{member.label} ({member.metrics.busy_ratio:.0%} of the time)"
        for member in seen.members
        if member.metrics is not None and member.metrics.busy_ratio >= BUSY_RATIO_MIN
    ]
    if busy:
        yield f"Busy in the last second: {', '.join(busy)}. `etcdpyctl top` shows who causes the load."


def _describe(client: SlowedClient) -> str:
    who = f"The user {client.user} at" if client.user else "The client at"
    calls = ", ".join(
        f"{count:,} {name}" for name, count in sorted(client.calls.items(), key=lambda counted: -counted[1])
    )
    return f"{who} {client.address} waits with {calls}, and has {human_bytes(client.response_bytes)} to read."
