"""Publishes this member's name and client URLs to the cluster each time the member starts."""

from collections.abc import Callable

from etcdpy.proto.membership_pb2 import ClusterMemberAttrSetRequest
lazy from etcdpy.server.interfaces.proposals import Result
lazy from etcdpy.server.member.member import Member


class Publishing:
    """Proposes a member's attributes, retrying until the proposal succeeds.

    Args:
        on_published: called when `is_published` becomes true.

    Attributes:
        is_published: whether this member's name and client URLs have been applied.
    """

    def __init__(self, member: Member, on_published: Callable[[], None] | None) -> None:
        self._member = member
        self._is_publishing = False
        self._attempts = 0
        self.is_published = False
        self._on_published = on_published

    def maybe_publish(self) -> None:
        """Propose the attributes if there is a leader and they are not yet published or in flight."""
        member = self._member
        if self.is_published or self._is_publishing or not member.leader_id:
            return
        self._is_publishing = True
        attempt = self._attempts + 1
        self._attempts = attempt
        self.propose(lambda result: self._published(attempt, result))

    def propose(self, done: Callable[[Result], None]) -> None:
        """Propose the attributes. This is idempotent."""
        member = self._member
        request = ClusterMemberAttrSetRequest(member_ID=member.member_id)
        request.member_attributes.name = member.config.name
        request.member_attributes.client_urls.extend(member.config.advertise_client_urls)
        member.propose_internal("cluster_member_attr_set", request, done)

    def forget_attempt(self) -> None:
        """Abandon the pending proposal, which would only time out if a received snapshot includes it."""
        self._is_publishing = False
        self._attempts += 1

    def _published(self, attempt: int, result: Result) -> None:
        if attempt != self._attempts:
            return
        member = self._member
        self._is_publishing = False
        if result.error is not None:
            member.log.warn("failed to publish local member to cluster through raft", error=result.error)
            return
        self.is_published = True
        ids = {"local-member-id": f"{member.member_id:x}", "cluster-id": f"{member.cluster_id:x}"}
        member.log.info("published local member to cluster through raft", **ids)
        if self._on_published is not None:
            self._on_published()
