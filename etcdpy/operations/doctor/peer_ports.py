"""Finds out what runs at a member's peer URLs, without sending the client's credentials."""

from etcdpy.foundation import threads
from etcdpy.operations.doctor.observations import PeerAnswer
from etcdpy.operations.doctor.sockets import PageNotFound
from etcdpy.state.cluster.founding import FOUNDING_PATH
lazy from etcdpy.operations.doctor.observations import Metrics
lazy from etcdpy.operations.doctor.sockets import Dialer


def ask_peer_port(dialers: list[Dialer]) -> PeerAnswer | None:
    """Probe a member's peer port, the only port that a waiting member serves."""
    return next(filter(None, threads.map_at_once(_ask, dialers)), None)


def _ask(dialer: Dialer) -> PeerAnswer | None:
    try:
        if dialer.is_secure:  # any further request needs a peer certificate
            return PeerAnswer() if dialer.inspect(as_stranger=True) else None
        try:
            return PeerAnswer(cluster_id=dialer.get("/members", dialer.timeout_s).cluster_id)
        except ConnectionError:  # a member without data closes the connection on all other paths
            dialer.get(FOUNDING_PATH, dialer.timeout_s)
            return PeerAnswer(is_empty=True)
    except OSError:
        return None


def is_at_other_server(dialers: list[Dialer], metrics: Metrics | None, cluster_id: int) -> bool:
    """Return whether all of a member's peer URLs lead to other servers.

    etcd reports such a URL as connected. A firewall can make the probe slow, so the URLs are probed only
    if their ports differ from the ports that the member listens on.
    """
    listening = metrics.flags.get("listen-peer-urls", "") if metrics else ""
    ports = {url.rpartition(":")[2] for url in listening.split(",")}
    if not listening or any(dialer.is_secure or str(dialer.endpoint.port) in ports for dialer in dialers):
        return False

    def is_other(dialer: Dialer) -> bool:
        try:
            return dialer.get("/members", dialer.timeout_s).cluster_id != cluster_id
        except OSError as error:
            return isinstance(error, PageNotFound)

    return bool(dialers and cluster_id) and all(threads.map_at_once(is_other, dialers))
