"""The rule about clients that a member throttles. Only etcdpy reports such clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.operations.doctor.report import Finding, Severity
from etcdpy.proto.sizes import human_bytes

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.operations.doctor.observations import Observations
    from etcdpy.proto.overload_pb2 import SlowedClient

_REMEDY: Final = (
    "Its requests are delayed, not rejected, and other clients go first. If that is too slow, make it "
    "send fewer requests at a time, paginate its lists, or use other members too."
)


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


def _describe(client: SlowedClient) -> str:
    who = f"The user {client.user} at" if client.user else "The client at"
    calls = ", ".join(
        f"{count:,} {name}" for name, count in sorted(client.calls.items(), key=lambda counted: -counted[1])
    )
    return f"{who} {client.address} waits with {calls}, and has {human_bytes(client.response_bytes)} to read."
